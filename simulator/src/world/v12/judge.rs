//! Shows the oracles what arrives over links and what nodes reply. Those of 0.11 get each request
//! as the calls that it stands for.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::response::LoginReply;
use biplane_wire::{ClientId, Codec as _, GroupId, Operation, PrepareHeader};

use crate::machine::{Answer, Call, PollCall, Reader};
use crate::options::{FaultOptions, Profile};
use crate::oracle::messages::polled_body;
use crate::oracle::v12::reads::{self, Waiting};
use crate::oracle::v12::sessions::Sessions;
use crate::oracle::v12::writes::{Attempt, Writes};
use crate::oracle::{GroupKey, Violation};
use crate::v12::{Intent, Link, Order, Reply, Request, status};
use crate::world::{Phase, World};

/// A request that a node has not answered.
struct Open {
    request: Request,
    /// The tokens of the calls that the request stands for.
    tokens: Vec<u64>,
    waiting: Option<Waiting>,
    may_bind: bool,
}

/// A node's end of a link.
#[derive(Default)]
struct Accepted {
    key: Option<ClientId>,
    bind_number: u64,
    open: Vec<Open>,
    /// The numbers of the writes that were refused for good.
    refused: BTreeSet<u64>,
}

#[derive(Default)]
pub(super) struct Judge {
    links: BTreeMap<Link, Accepted>,
    pub(super) sessions: Sessions,
    writes: Writes,
    /// Each write is a process of the history, because it can be abandoned.
    processes: BTreeMap<(ClientId, u64), usize>,
}

/// Above those of 0.11 clients.
const FIRST_PROCESS: usize = 1 << 10;

impl Judge {
    pub(super) fn crashed(&mut self, node: u8) {
        self.links.retain(|link, _| link.node != node);
        self.sessions.crashed(node);
    }

    fn attempt<'a>(&self, link: Link, request: &'a Request) -> Option<Attempt<'a>> {
        let Intent::Write(group, first_id) = request.intent else {
            return None;
        };
        let key = self.sessions.login(request.header().session())?.client();
        let is_link_older = self.links[&link].bind_number < request.number();
        Some(Attempt {
            key,
            group,
            request,
            first_id,
            is_link_older,
        })
    }
}

fn mark_of(intent: &Intent, status: u32) -> &'static str {
    match (intent, status) {
        (Intent::Bind { .. }, 0) => "0.12: binds",
        (
            Intent::Bind {
                has_secret: false, ..
            },
            status::UNAUTHENTICATED,
        ) => "0.12: wrong secrets",
        (Intent::Bind { .. }, status::UNAUTHENTICATED) => "0.12: binds after the end",
        (Intent::Write(..), 0) => "0.12: writes confirmed",
        (Intent::Read(read), 0) if read.query.as_group => "0.12: reads of members",
        (Intent::Read(_), 0) => "0.12: reads",
        (_, status::REQUEST_TOO_OLD) => "0.12: writes too old",
        (_, status::HISTORY_UNAVAILABLE) => "0.12: old incarnations",
        (_, status::LIFECYCLE_BUSY) => "0.12: sends older than their link",
        (_, status::NOT_PRIMARY) => "0.12: fetches at a backup",
        (_, status::TOO_MANY_WAITING) => "0.12: too many reads",
        (_, status::PRODUCER_OUT_OF_ORDER) => "0.12: batches out of order",
        (_, status::PRODUCER_UNKNOWN) => "0.12: unknown producers",
        (_, status::END_MISMATCH) => "0.12: other ends than expected",
        (_, status::NOT_OWNED) => "0.12: partitions not owned",
        _ => "0.12: other replies",
    }
}

impl World {
    pub(super) fn judge_arrival(&mut self, order: Order) {
        match order {
            Order::Dial(link) => _ = self.v12.judge.links.insert(link, Accepted::default()),
            Order::Close(link) => self.judge_reply(link, None),
            Order::Send(link, request) => _ = self.judge_request(link, request),
            Order::Mark(_) => {}
        }
    }

    fn judge_request(&mut self, link: Link, request: Request) -> Option<()> {
        let node = link.node;
        let number = request.number();
        let header = *request.header();
        self.log(|| {
            format!(
                "n{node} link {:x} < {number} {:?} {} {:x?}",
                link.id,
                header.operation(),
                header.code(),
                request.intent
            )
        });
        let judge = &mut self.v12.judge;
        let accepted = judge.links.get_mut(&link)?;
        if let Some(key) = accepted.key {
            judge.sessions.heard(node, key);
        }
        let login = judge.sessions.login(header.session());
        let (client, user_id) = login.map_or((ClientId(0), 0), |it| (it.client(), it.user_id()));
        let mut tokens = Vec::new();
        let mut waiting = None;
        let mut may_bind = false;
        match &request.intent {
            Intent::Cancel => {
                let open = accepted
                    .open
                    .iter_mut()
                    .find(|it| it.request.number() == number)?;
                self.counters.add("0.12: reads cancelled", 1);
                return open.waiting.as_mut().map(Waiting::cancel);
            }
            Intent::Bind { epoch, has_secret } => {
                may_bind = *has_secret && !judge.sessions.logged_out.contains(epoch)
            }
            Intent::Write(group, _) => {
                judge.writes.arrived(judge.attempt(link, &request)?);
                let call = Call::Request {
                    group: *group,
                    client,
                    user_id,
                    session: header.session(),
                    request: number,
                    operation: header.operation(),
                    body: request.frame.body().to_vec(),
                };
                let process = FIRST_PROCESS + judge.processes.len();
                if *judge.processes.entry((client, number)).or_insert(process) == process {
                    self.history.invoked(process, self.queue.now(), &call)
                } else {
                    self.counters.add("0.12: writes repeated", 1)
                }
                tokens.push(self.stand_in(node, &call));
            }
            Intent::Read(read) => {
                waiting = Some(Waiting::new(self.machine(node)?, client, read.clone()));
                for target in &read.targets {
                    let (reader, query) = (
                        Reader { client, user_id },
                        PollCall {
                            from: target.from,
                            ..read.query
                        },
                    );
                    tokens.push(self.stand_in(
                        node,
                        &Call::Poll {
                            group: target.group,
                            reader,
                            query,
                        },
                    ));
                }
            }
            Intent::Login | Intent::Logout | Intent::Other => {}
        }
        if matches!(request.intent, Intent::Write(..)) {
            self.date_back(link, number, &tokens);
        }
        self.v12.judge.links.get_mut(&link)?.open.push(Open {
            request,
            tokens,
            waiting,
            may_bind,
        });
        Some(())
    }

    /// No reply says which copy of a request it answers. So a copy that meets an unanswered one is
    /// judged by what the node knew when that one arrived.
    fn date_back(&mut self, link: Link, number: u64, tokens: &[u64]) -> Option<()> {
        let mut unanswered = self.v12.judge.links.get(&link)?.open.iter();
        let earlier = unanswered.find(|open| open.request.number() == number)?;
        let known = self.calls.get(earlier.tokens.first()?)?.facts.clone()?;
        let facts = self.calls.get_mut(tokens.first()?)?.facts.as_mut()?;
        if facts.incarnation == known.incarnation {
            facts.purges = known.purges;
        }
        Some(())
    }

    fn stand_in(&mut self, node: u8, call: &Call) -> u64 {
        let token = self.note_call(None, call);
        self.note_arrival(node, token, call);
        token
    }

    /// `None` ends the link.
    pub(super) fn judge_reply(&mut self, link: Link, reply: Option<&Reply>) {
        self.log(|| {
            format!(
                "n{} link {:x} > {:?}",
                link.node,
                link.id,
                reply.map(|it| (it.header().request().0, it.status))
            )
        });
        let Some((reply, accepted)) = reply.zip(self.v12.judge.links.get_mut(&link)) else {
            self.v12.judge.links.remove(&link);
            return;
        };
        let number = reply.header().request().0;
        let found = accepted
            .open
            .iter()
            .position(|it| it.request.number() == number);
        // After that status the client would accept only a higher view.
        let judged = match found.filter(|_| reply.status != status::NOT_PRIMARY) {
            Some(index) => {
                let open = accepted.open.remove(index);
                self.judge_open(link, &open, reply).unwrap_or(Ok(()))
            }
            None => {
                let text = format!(
                    "n{} answers request {number} once too often, or with status 89",
                    link.node
                );
                Err(Violation::new(reads::NAME, GroupId::METADATA, text))
            }
        };
        self.judge(judged);
    }

    fn judge_open(
        &mut self,
        link: Link,
        open: &Open,
        reply: &Reply,
    ) -> Option<Result<(), Violation>> {
        let node = link.node;
        let intent = &open.request.intent;
        if let Intent::Read(read) = intent {
            for (token, (entry, records)) in open
                .tokens
                .iter()
                .zip(reply.entries(read).unwrap_or_default())
            {
                self.counters.add(mark_of(intent, entry.status), 1);
                self.answer(
                    node,
                    *token,
                    Answer::Polled {
                        status: entry.status,
                        body: polled_body(&entry, records),
                    },
                );
            }
            return Some(open.waiting.as_ref()?.answered(
                self.machine(node)?,
                reply,
                &self.oracles.messages,
            ));
        }
        self.counters.add(mark_of(intent, reply.status), 1);
        let Judge {
            links, sessions, ..
        } = &mut self.v12.judge;
        let accepted = links.get_mut(&link)?;
        let told = || LoginReply::decode(&reply.payload).ok();
        let key = || Some(sessions.login(told()?.session)?.client());
        match *intent {
            Intent::Login => {
                accepted.key = key();
                let client = accepted.key.unwrap_or(ClientId(0));
                let told = told()?;
                let token = self.stand_in(
                    node,
                    &Call::Register {
                        client,
                        user_id: told.user_id,
                    },
                );
                self.answer(
                    node,
                    token,
                    Answer::Registered {
                        session: told.session,
                        watermark: 0,
                    },
                );
            }
            Intent::Bind { epoch, .. } => {
                accepted.key = key();
                accepted.bind_number = open.request.number();
                let metadata = self.nodes[usize::from(node)].planes()?.metadata_plane();
                return Some(sessions.bind_answered(metadata, epoch, open.may_bind, reply));
            }
            Intent::Logout if reply.status == 0 => {
                accepted.key = None;
                sessions.logged_out.insert(open.request.header().session());
            }
            Intent::Write(..) => {
                let is_final = !reply.is_committed()
                    && !matches!(
                        reply.status,
                        status::NOT_COMMITTED | status::NOT_ACCEPTED | status::HISTORY_UNAVAILABLE
                    );
                if is_final && !accepted.refused.insert(open.request.number()) {
                    self.counters.add("0.12: lanes blocked", 1);
                    sessions.may_end.extend(accepted.key);
                }
                let attempt = self.v12.judge.attempt(link, &open.request)?;
                return Some(self.judge_write(node, attempt, open.tokens[0], reply));
            }
            _ => {}
        }
        None
    }

    fn judge_write(
        &mut self,
        node: u8,
        attempt: Attempt<'_>,
        token: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let (key, has_lost_ops) = (
            self.key_on(node, attempt.group),
            self.has_lost_ops(node, attempt.group),
        );
        let generation = attempt.request.incarnation() >> 40;
        let offsets = |id| {
            Some(
                self.oracles
                    .messages
                    .partition(key?)
                    .map(|it| it.places_of(generation, id, has_lost_ops))
                    .unwrap_or_default(),
            )
        };
        self.v12.judge.writes.answered(attempt, reply, offsets)?;
        if !reply.is_committed() {
            self.answer(node, token, Answer::Refused(reply.status));
            return Ok(());
        }
        // The batch of an idempotent producer may have been stored under another key and number.
        let own = (attempt.key, reply.header().request());
        let stored = attempt
            .first_id
            .and_then(|id| self.v12.judge.writes.request_of(id, reply.header().op()));
        let (mut header, (client, request)) = (
            *reply.header(),
            stored.filter(|_| !reply.payload.is_empty()).unwrap_or(own),
        );
        self.counters.add(
            "0.12: batches recognised under a new number",
            ((client, request) != own).into(),
        );
        header.set_client(client);
        header.set_request(request);
        let answer = Answer::Replied {
            code: reply.status,
            message: reply.frame.clone().with_header(&header),
        };
        self.history.completed(
            self.v12.judge.processes[&(client, request.0)],
            self.queue.now(),
            &answer,
        );
        self.answer(node, token, answer);
        Ok(())
    }

    /// A node is the first to commit a prepare.
    pub(in crate::world) fn judge_v12_commit(
        &mut self,
        node: u8,
        key: GroupKey,
        header: &PrepareHeader,
    ) {
        let Judge {
            sessions, writes, ..
        } = &mut self.v12.judge;
        let judged = sessions.committed(header);
        if let (Operation::Register | Operation::UpdateUser | Operation::DeleteUser, Some(planes)) =
            (header.operation(), self.nodes[usize::from(node)].planes())
        {
            sessions.note_users(planes.metadata_plane());
        }
        let judged =
            judged.and(writes.committed(key, header, self.oracles.messages.partition(key)));
        self.judge(judged);
    }

    /// Whether news of a group may let a link go on to other groups: to the next target of a fetch,
    /// or to the requests behind one that is served in order.
    pub(in crate::world) fn holds_up_link(&mut self, node: u8, group: GroupId) -> bool {
        let planes = self.nodes[usize::from(node)].planes();
        if planes.is_some_and(|planes| planes.awaits_poll(group)) || self.sdks.awaits(node, group) {
            return true;
        }
        let own = self
            .v12
            .judge
            .links
            .iter()
            .filter(|(link, _)| link.node == node);
        own.flat_map(|(_, it)| &it.open)
            .any(|it| match &it.request.intent {
                Intent::Read(read) => read.targets.iter().any(|it| it.group == group),
                Intent::Write(written, _) => written.is_metadata() && group.is_metadata(),
                _ => group.is_metadata(),
            })
    }

    /// Leases and waiting reads age.
    pub(in crate::world) fn judge_v12_tick(&mut self, node: u8) {
        if self.v12.count() == 0 {
            return;
        }
        let is_calm = self.options.profile == Profile::Calm
            && self.options.faults == FaultOptions::default()
            && !self.script.is_running;
        let is_healed = self.phase == Phase::Liveness && !self.core.contains(&false);
        let is_healthy = (is_calm || is_healed)
            && !self.has_node_fault()
            && (0..self.options.replicas)
                .all(|it| self.machine(it).is_some_and(|it| it.is_ready()));
        let Some(planes) = self.nodes[usize::from(node)].planes() else {
            return;
        };
        let Judge {
            links, sessions, ..
        } = &mut self.v12.judge;
        let has_link = |key| {
            links
                .iter()
                .any(|(link, it)| link.node == node && it.key == Some(key))
        };
        let seats = crate::planes::sessions_max(self.options.tiny_limits) as usize;
        sessions.note_crowding(node, planes.metadata_plane(), seats);
        let expired = sessions.tick(node, planes.metadata_plane(), is_healthy, has_link);
        let judged = expired.map(|count| self.counters.add("0.12: leases run out", count));
        let own = links
            .iter_mut()
            .filter(|(link, _)| is_healthy && link.node == node);
        let mut reads = own
            .flat_map(|(_, it)| &mut it.open)
            .filter_map(|it| it.waiting.as_mut());
        let judged = judged.and(reads.try_for_each(|it| it.tick(planes, &self.oracles.messages)));
        self.judge(judged);
    }
}
