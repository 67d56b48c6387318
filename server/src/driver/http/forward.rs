//! Chooses the node that serves a request: this node, the metadata primary, or the partition's
//! primary (chapter 08 section 6).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_metadata_plane::Freshness;
use biplane_wire::{ErrorCode, ReplicaId};
use futures::FutureExt as _;
use trillium_http::Method;

use super::answer::Answer;
use super::call::{Call, Caller, Head};
use super::peer::{PeerOutcome, PeerRequest};
use super::route::{Endpoint, Route, ServedBy};
use super::{Tokens, Web, audit};
use crate::config::Member;
use crate::core::audit::AuditResult;
use crate::driver::os::runtime;

/// Requests being forwarded at once.
pub(super) const FORWARDS_MAX: usize = 128;
/// How long a request is tried until a node takes it.
const BUDGET: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a node that has lost the lead may still take to answer. No less than a connection may
/// take, so that a request which has not left is tried elsewhere.
const DEPOSED_LIMIT: Duration = Duration::from_secs(2);
/// The time between two checks of which node is the primary, while a forwarded request is
/// unanswered.
const WATCH_PERIOD: Duration = Duration::from_millis(200);

/// Whether the query has `consistency=linearizable`. A follower compares the pair without decoding
/// it.
fn asks_for_linearizable(head: &Head) -> bool {
    head.query
        .split('&')
        .any(|pair| pair == "consistency=linearizable")
}

/// A poll with auto-commit writes to its partition, although its method is GET.
fn place_of(route: Route, head: &Head) -> ServedBy {
    match route.endpoint {
        Endpoint::Poll if matches!(head.query_parsed("auto_commit"), Ok(Some(true))) => {
            ServedBy::Partition
        }
        _ => route.served_by,
    }
}

/// True for answers after which another node may be tried.
fn is_retryable(answer: &Answer) -> bool {
    answer.status == 307 || answer.is_not_accepted()
}

/// Gives a forwarded request up when its node has lost the lead and stays silent. The request may
/// have committed, so it is not repeated. `leads` yields `None` while the primary is not known.
pub(super) async fn unless_deposed<F: Future<Output = Option<bool>>>(
    outcome: impl Future<Output = PeerOutcome>,
    leads: impl Fn() -> F,
) -> PeerOutcome {
    let deposed = async {
        let mut deposed_at: Option<Instant> = None;
        while deposed_at.is_none_or(|since| since.elapsed() < DEPOSED_LIMIT) {
            runtime::sleep(WATCH_PERIOD).await;
            match leads().await {
                Some(true) => deposed_at = None,
                Some(false) => _ = deposed_at.get_or_insert_with(Instant::now),
                None => {}
            }
        }
    };
    futures::select_biased! {
        outcome = outcome.fuse() => outcome,
        () = deposed.fuse() => PeerOutcome::Late,
    }
}

impl Web {
    fn is_follower(&self) -> bool {
        self.identity.clustered && !self.status.is_primary()
    }

    /// Serves an admitted request, on this node or by forwarding it.
    pub(crate) async fn place(
        self: &Arc<Self>,
        route: Route,
        call: &Call,
        caller: &Caller,
    ) -> Answer {
        let linearizable = match (route.method, call.head.is_linearizable()) {
            (Method::Get, Err(answer)) => return answer,
            (Method::Get, Ok(linearizable)) => linearizable,
            _ => false,
        };
        // Here it is neither repeated nor tried at other nodes, and `ack=none` gets no 202.
        if self.status.is_frozen() && route.is_for_applications() {
            return Answer::frozen();
        }
        let get = route.method == Method::Get;
        let is_for_primary = route.served_by == ServedBy::Primary && (!get || linearizable);
        let is_behind = caller.freshness == Freshness::Behind && !is_for_primary;
        if (is_behind || caller.is_provisional) && !route.endpoint.is_diagnostic() {
            return Answer::error(ErrorCode::TransientNotAccepted);
        }
        if let Err(refusal) = self.refuse_beside_iggy(route.endpoint, call).await {
            return refusal;
        }
        match place_of(route, &call.head) {
            ServedBy::Primary if self.is_follower() && is_for_primary => {
                let forwards = self.forwards() && (!get || asks_for_linearizable(&call.head));
                match (forwards, get) {
                    (true, _) => self.to_primary(route, call, caller).await,
                    (false, true) => self.redirect(&call.head),
                    (false, false) => Answer::error(ErrorCode::TransientNotAccepted),
                }
            }
            ServedBy::Local if linearizable && self.is_follower() => self.redirect(&call.head),
            ServedBy::Primary | ServedBy::Local => self.here(route, call, caller).await,
            ServedBy::Partition => {
                let answer = self.here(route, call, caller).await;
                let asked = call.head.query_value("ack");
                let elsewhere = answer.is_not_accepted()
                    && self.forwards()
                    && !call.head.forwarded
                    && asked.as_deref() != Some("none");
                if elsewhere {
                    let answer = self
                        .to_partition(route.endpoint, call, caller, answer)
                        .await;
                    if matches!(route.endpoint, Endpoint::Acknowledge | Endpoint::Extend) {
                        self.recheck(call, caller).await;
                    }
                    answer
                } else {
                    answer
                }
            }
        }
    }

    async fn here(self: &Arc<Self>, route: Route, call: &Call, caller: &Caller) -> Answer {
        let (Ok(answer) | Err(answer)) = self.serve(route.endpoint, call, caller).await;
        if answer.status == 403
            && let Some(right) = audit::right_for(route.endpoint)
        {
            self.audit(
                route.endpoint,
                call,
                caller,
                String::new(),
                AuditResult::Forbidden(right),
            )
            .await;
        }
        answer
    }

    fn member(&self, replica: u8) -> Option<&Member> {
        self.identity.member(ReplicaId(replica))
    }

    /// Sends the caller to the primary, by the address meant for the caller.
    fn redirect(&self, head: &Head) -> Answer {
        let primary = self.status.primary().and_then(|id| self.member(id));
        let Some(primary) = primary.filter(|member| member.ports.http != 0) else {
            let reason = "The primary is not known yet";
            return Answer::transport(503, "not_primary", reason);
        };
        let scheme = if self.config.tls.enabled {
            "https"
        } else {
            "http"
        };
        let host = primary.address_for(head.peer.ip());
        let host = match host.parse::<std::net::Ipv6Addr>() {
            Ok(address) => format!("[{address}]"),
            Err(_) => host.to_owned(),
        };
        let location = format!(
            "{scheme}://{host}:{}{}",
            primary.ports.http,
            target_of(head)
        );
        Answer::empty(307).with("location", location)
    }

    /// Forwards a request to another node, at the first address of its host that connects.
    pub(super) async fn send_to_peer(
        &self,
        to: ReplicaId,
        request: &PeerRequest<'_>,
    ) -> PeerOutcome {
        let port = self.member(to.0).map_or(0, |member| member.ports.http);
        let Some(peer) = self.roster.iter().find(|it| it.replica == to && port != 0) else {
            return PeerOutcome::NotConnected;
        };
        for ip in peer.host.resolve_for_request().await.unwrap_or_default() {
            match self.peers.send(SocketAddr::new(ip, port), request).await {
                PeerOutcome::NotConnected | PeerOutcome::Rejected => {}
                outcome => return outcome,
            }
        }
        PeerOutcome::NotConnected
    }

    /// Forwards a request to the metadata primary, and follows a change of primary.
    async fn to_primary(self: &Arc<Self>, route: Route, call: &Call, caller: &Caller) -> Answer {
        if call.head.forwarded {
            // One hop only: the node that forwarded it tries again.
            return Answer::error(ErrorCode::TransientNotAccepted);
        }
        let Some(_slot) = self.forwards_in_flight.take(route.endpoint, caller) else {
            let reason = "Too many requests are being forwarded";
            return Answer::transport(503, "forward_busy", reason);
        };
        let target = target_of(&call.head);
        let request = peer_request(&self.tokens, call, &target);
        let started = Instant::now();
        while started.elapsed() < BUDGET {
            match self.status.primary() {
                Some(_) if self.status.is_primary() => {
                    return self.here(route, call, caller).await;
                }
                // This node is the primary of the view, but does not serve yet.
                Some(id) if id == self.identity.replica.0 => {}
                Some(id) => {
                    let leads = || async move { Some(self.status.primary()? == id) };
                    let outcome =
                        unless_deposed(self.send_to_peer(ReplicaId(id), &request), leads).await;
                    if let Some(answer) = settled(outcome) {
                        return answer;
                    }
                }
                None => {}
            }
            runtime::sleep(PAUSE).await;
        }
        let reason = "No primary could be reached";
        Answer::transport(503, "no_reachable_primary", reason)
    }

    /// Asks the other nodes, each once; `own` is what this node said. A node that hangs would keep
    /// the request, so the partition's primary comes first, and then the metadata primary, which
    /// normally leads the partitions too.
    pub(super) async fn to_partition(
        &self,
        endpoint: Endpoint,
        call: &Call,
        caller: &Caller,
        mut own: Answer,
    ) -> Answer {
        let Some(_slot) = self.forwards_in_flight.take(endpoint, caller) else {
            return own;
        };
        let target = target_of(&call.head);
        let request = peer_request(&self.tokens, call, &target);
        let started = Instant::now();
        let primary = self.status.primary();
        let mut members = Vec::from_iter(&self.identity.roster);
        let leaders = match call.partition.get() {
            Some(_) => self.primaries(call).await.unwrap_or_default(),
            None => BTreeSet::new(),
        };
        members.sort_by_key(|member| {
            (
                !leaders.contains(&member.replica),
                Some(member.replica.0) != primary,
            )
        });
        for member in members {
            if member.replica == self.identity.replica || started.elapsed() >= BUDGET {
                continue;
            }
            let leads = || async { Some(self.primaries(call).await?.contains(&member.replica)) };
            let outcome = unless_deposed(self.send_to_peer(member.replica, &request), leads).await;
            let is_untrusted = matches!(outcome, PeerOutcome::Untrusted(_));
            match settled(outcome) {
                // The primary may be a later node.
                Some(answer) if is_untrusted => own = answer,
                Some(answer) => return answer,
                None => {}
            }
        }
        own
    }
}

/// The answer to give, unless another node may be asked.
fn settled(outcome: PeerOutcome) -> Option<Answer> {
    match outcome {
        PeerOutcome::Answered(answer) if is_retryable(&answer) => None,
        PeerOutcome::Answered(answer) => Some(answer),
        PeerOutcome::NotConnected | PeerOutcome::Rejected => None,
        PeerOutcome::Untrusted(why) => {
            let reason =
                format!("Another node's certificate is refused ({why}); see http.tls.ca_file");
            Some(Answer::transport(502, "untrusted_node", &reason))
        }
        PeerOutcome::Broken => Some(Answer::transport(
            502,
            "forward_failed",
            "The connection to the other node broke; the outcome is not known",
        )),
        PeerOutcome::Late => Some(Answer::transport(
            504,
            "forward_timeout",
            "The other node did not answer in time; the outcome is not known",
        )),
    }
}

fn target_of(head: &Head) -> String {
    if head.query.is_empty() {
        head.path.clone()
    } else {
        format!("{}?{}", head.path, head.query)
    }
}

pub(super) fn peer_request<'a>(
    tokens: &Tokens,
    call: &'a Call,
    target: &'a str,
) -> PeerRequest<'a> {
    PeerRequest {
        method: call.head.method.as_str(),
        target,
        authorization: call.head.authorization.as_deref(),
        content_type: call.head.content_type.as_deref(),
        traceparent: call.head.traceparent.as_deref(),
        cluster: call.head.cluster.as_deref(),
        body: &call.body,
        forwarded: true,
        signed_client: Some(
            tokens.sign_client_address(call.head.client, call.head.authorization.as_deref()),
        ),
    }
}
