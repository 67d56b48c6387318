//! One HTTP request to one address, with a login where that is needed.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use biplane_wire::ErrorCode;
use futures::future::{pending, select_all, select_ok};
use futures_rustls::pki_types::ServerName;
use futures_rustls::rustls::ClientConfig;
use parking_lot::Mutex;
use serde_json::json;

use super::address::Given;
use super::balancers::{Balancers, RetryBudget};
use super::error::Silence;
use super::stored_login::StoredLogin;
use super::{ClearText, Credential, Error, Outcome, Settings, frozen, parsed, random};
use crate::driver::http::{Opening, PeerOutcome, PeerRequest, Peers};
use crate::driver::net::tls::{self, TlsError};
use crate::driver::os::runtime;

/// How long a node may take to answer. A frozen process accepts connections and says nothing.
const READ_LIMIT: Duration = Duration::from_secs(5);
/// The timeout for a login, which waits for a password hash, and for a change, which a node repeats
/// through an election.
const CHANGE_LIMIT: Duration = Duration::from_secs(35);
/// The timeout for a request that needs no login and no work.
pub(super) const PROBE_LIMIT: Duration = Duration::from_secs(2);
/// Logins that wait side by side at an address that may be a load balancer.
const PARALLEL_LOGINS_MAX: u32 = 4;
/// Characters of an answer without JSON that an error repeats.
const REASON_LENGTH_MAX: usize = 200;

#[derive(Clone, Copy)]
pub(in crate::tools) struct Request<'a> {
    method: &'static str,
    pub(super) target: &'a str,
    body: &'a [u8],
    limit: Duration,
    /// Sending it twice does no harm.
    is_repeatable: bool,
}

impl<'a> Request<'a> {
    pub(in crate::tools) fn get(target: &'a str) -> Self {
        Self {
            limit: READ_LIMIT,
            ..Self::query(target, &[])
        }
    }

    /// A read that may take long; a POST if it has a body.
    pub(in crate::tools) fn query(target: &'a str, body: &'a [u8]) -> Self {
        Self {
            is_repeatable: true,
            ..Self::change(if body.is_empty() { "GET" } else { "POST" }, target, body)
        }
    }

    pub(in crate::tools) fn change(method: &'static str, target: &'a str, body: &'a [u8]) -> Self {
        Self {
            method,
            target,
            body,
            limit: CHANGE_LIMIT,
            is_repeatable: method == "PUT",
        }
    }

    /// Whether the request only asks for a node's identity or health, so that any cluster may
    /// answer it.
    fn is_probe(&self) -> bool {
        self.target.starts_with("/health/")
    }

    pub(super) fn to(self, target: &'a str) -> Self {
        Self { target, ..self }
    }
}

pub(super) struct HttpClient {
    peers: Peers,
    given: Given,
    pub(super) balancers: Balancers,
    pub(super) has_tls: bool,
    trust: OnceLock<Arc<ClientConfig>>,
    credential: Credential,
    stored_login: Option<StoredLogin>,
    clear_text: ClearText,
    /// The token from the login at each address. Nodes without a common key refuse each other's
    /// tokens.
    tokens: Mutex<HashMap<SocketAddr, String>>,
    /// The host name that led to an address; `None` where it goes by its IP address.
    names: Mutex<HashMap<SocketAddr, Option<String>>>,
    /// The cluster identity that one of the user's addresses reported first. Every later request
    /// names it.
    pub(super) identity: OnceLock<String>,
    limit_max: Duration,
}

impl HttpClient {
    pub(super) fn new(settings: &Settings) -> Outcome<Self> {
        let pinned = settings
            .cert_file
            .as_deref()
            .map(tls::pinned_to)
            .transpose()?;
        let mut web = Self {
            peers: Peers::over(None),
            given: Given::new(&settings.addresses),
            balancers: Balancers::among(
                settings.addresses.len() + settings.other_nodes.addresses.len(),
            ),
            has_tls: settings.has_tls()?,
            trust: pinned
                .map(Arc::new)
                .map_or_else(OnceLock::new, OnceLock::from),
            credential: settings.credential.clone(),
            stored_login: settings.stored_login.clone(),
            clear_text: settings.clear_text,
            tokens: Mutex::default(),
            names: Mutex::default(),
            identity: OnceLock::new(),
            limit_max: CHANGE_LIMIT,
        };
        web.peers = Peers::over(web.has_tls.then(|| web.trust()));
        Ok(web)
    }

    pub(super) fn set_limits(&mut self, answer_max: usize, limit_max: Duration) {
        self.peers.answer_max = answer_max;
        self.limit_max = limit_max;
    }

    /// Resolves the user's addresses, and returns all their current IP addresses.
    pub(super) async fn resolve(&self) -> Outcome<Vec<SocketAddr>> {
        let mut seeds = Vec::new();
        for (address, host) in self.given.resolve().await? {
            self.record_name(address, host);
            seeds.push(address);
        }
        self.balancers.set_given(seeds.clone());
        Ok(seeds)
    }

    /// Records the host name of an address. The first name is kept, which is the user's if they
    /// gave one.
    pub(super) fn record_name(&self, address: SocketAddr, host: &str) {
        let is_name = matches!(ServerName::try_from(host), Ok(ServerName::DnsName(_)));
        self.names
            .lock()
            .entry(address)
            .or_insert_with(|| is_name.then(|| host.to_owned()));
    }

    pub(super) fn name_of(&self, address: SocketAddr) -> Option<String> {
        self.names.lock().get(&address).cloned().flatten()
    }

    /// Returns the names of `address` for the `Host` header and for the TLS handshake.
    pub(super) fn names(&self, address: SocketAddr) -> (String, ServerName<'static>) {
        self.peers.names(address, self.name_of(address).as_deref())
    }

    async fn send_to(
        &self,
        address: SocketAddr,
        opening: Opening,
        request: &PeerRequest<'_>,
    ) -> PeerOutcome {
        let name = self.name_of(address);
        let by_name = self
            .peers
            .send_by_name(address, name.as_deref(), opening, request)
            .await;
        if name.is_none() || !matches!(by_name, PeerOutcome::Untrusted(_)) {
            return by_name;
        }
        // A node's certificate may name only its IP address.
        match self
            .peers
            .send_by_name(address, None, opening, request)
            .await
        {
            PeerOutcome::Untrusted(_) | PeerOutcome::NotConnected | PeerOutcome::Rejected => {
                by_name
            }
            by_address => {
                self.names.lock().insert(address, None);
                by_address
            }
        }
    }

    /// `--cert-file`, else the authorities of this machine.
    pub(super) fn trust(&self) -> Arc<ClientConfig> {
        Arc::clone(
            self.trust
                .get_or_init(|| Arc::new(tls::trusting_the_system())),
        )
    }

    /// Picks an address that answers, so that a command does not wait for a hung node that happens
    /// to be listed first.
    pub(super) async fn first_serving(&self, seeds: &[SocketAddr]) -> SocketAddr {
        if seeds.len() == 1 {
            return seeds[0];
        }
        let serves = |&address| {
            Box::pin(async move {
                match self.public(address, "/health/serving", PROBE_LIMIT).await {
                    Ok((200, _)) => Ok(address),
                    _ => Err(()),
                }
            })
        };
        let first = select_ok(seeds.iter().map(serves)).await;
        first.map_or(seeds[0], |(address, _)| address)
    }

    /// Status and body of a route that takes no login.
    pub(super) async fn public(
        &self,
        address: SocketAddr,
        target: &str,
        limit: Duration,
    ) -> Outcome<(u16, Vec<u8>)> {
        let request = Request {
            limit,
            ..Request::get(target)
        };
        self.exchange(address, request, None).await
    }

    /// The token to try at `address`.
    pub(super) fn bearer(&self, address: SocketAddr) -> Option<String> {
        let tokens = self.tokens.lock();
        match &self.credential {
            Credential::Token(token) => Some(token.clone()),
            Credential::Password { .. } => tokens.get(&address).or(tokens.values().next()).cloned(),
        }
    }

    /// Tries the token at hand, and logs in at this node if that is refused or has expired.
    pub(super) async fn send(&self, address: SocketAddr, request: Request<'_>) -> Outcome<Vec<u8>> {
        let token = self.bearer(address);
        if !self.has_password() {
            let mut answer = self.succeed(address, request, token.as_deref()).await;
            if let Err(Error::Refused {
                status: 401,
                reason,
                ..
            }) = &mut answer
            {
                reason.push_str(". The token has expired, was deleted, or is not of this cluster");
                if self.stored_login.is_some() {
                    reason.push_str(". Log in again with `biplane login`");
                }
            }
            return answer;
        }
        if let Some(token) = token {
            match self.succeed(address, request, Some(&token)).await {
                Err(error) if error.has_status(401) => {}
                answer => return answer,
            }
        } else {
            // Another protocol's port stays silent, and a login would wait long for it.
            self.public(address, "/ping", READ_LIMIT).await?;
        }
        let token = self.log_in(address).await?;
        self.tokens.lock().insert(address, token.clone());
        self.succeed(address, request, Some(&token)).await
    }

    /// A token that the node which answers at `address` accepts.
    pub(super) async fn log_in(&self, address: SocketAddr) -> Outcome<String> {
        let body = match &self.credential {
            Credential::Token(token) => return Ok(token.clone()),
            Credential::Password { username, password } => {
                json!({ "username": username, "password": password }).to_string()
            }
        };
        let login = Request::query("/users/login", body.as_bytes());
        // An HTTP balancer may give the login to a frozen node, whichever node answered the ping.
        // That looks like a slow password hash, so further logins begin beside the first.
        let attempt = |number: u32| {
            Box::pin(async move {
                if number > 0 {
                    runtime::sleep(READ_LIMIT * number).await;
                }
                match self.succeed(address, login, None).await {
                    Err(error) if number > 0 && error.is_transient() => pending().await,
                    answer => answer,
                }
            })
        };
        let count = match self.opening(address, login) {
            Opening::Ping(_) => PARALLEL_LOGINS_MAX,
            Opening::Request => 1,
        };
        let (answer, ..) = select_all((0..count).map(attempt)).await;
        let answer = parsed(&answer?);
        let token = answer["access_token"]["token"].as_str().map(str::to_owned);
        token.ok_or_else(|| Error::NoAnswer(Silence::at([address])))
    }

    pub(super) fn has_password(&self) -> bool {
        matches!(self.credential, Credential::Password { .. })
    }

    pub(super) fn logs_in_at_balancer(&self, address: SocketAddr) -> bool {
        self.has_password() && self.balancers.has(address)
    }

    /// How often a token is tried before its refusal counts.
    pub(super) fn token_attempts(&self, address: SocketAddr) -> usize {
        if self.has_password() {
            self.balancers.token_attempts(address)
        } else {
            1
        }
    }

    pub(super) fn retry_budget(&self, address: SocketAddr) -> RetryBudget {
        self.balancers.retry_budget(address, self.limit_max)
    }

    pub(super) async fn succeed(
        &self,
        address: SocketAddr,
        request: Request<'_>,
        token: Option<&str>,
    ) -> Outcome<Vec<u8>> {
        let (status, body) = self.exchange(address, request, token).await?;
        if (200..300).contains(&status) {
            return Ok(body);
        }
        let refusal = refusal(address, status, &body);
        if refusal.is_frozen() {
            frozen::announce();
        }
        let is_open =
            matches!(status, 502 | 504) || refusal.code() == Some(ErrorCode::TransientNotCommitted);
        if is_open && !request.is_repeatable {
            Err(Error::Uncertain(address))
        } else {
            Err(refusal)
        }
    }

    /// Status and body. Behind a load balancer, perhaps only the node that issued a login's token
    /// accepts it, so a refusal of such a token is repeated.
    pub(super) async fn exchange(
        &self,
        address: SocketAddr,
        request: Request<'_>,
        token: Option<&str>,
    ) -> Outcome<(u16, Vec<u8>)> {
        // The body of a login has the password.
        if token.is_some() || !request.body.is_empty() {
            self.check_privacy(address)?;
            self.check_identity(address).await?;
        }
        for _ in (1..self.token_attempts(address)).filter(|_| token.is_some()) {
            match self
                .exchange_with_live_node(address, request, token)
                .await?
            {
                (401, body) if parsed(&body)["id"] == ErrorCode::Unauthenticated.as_u32() => {}
                answer => return Ok(answer),
            }
        }
        self.exchange_with_live_node(address, request, token).await
    }

    /// Fails if no credential may go to `address`.
    pub(super) fn check_privacy(&self, address: SocketAddr) -> Outcome<()> {
        if self.has_tls {
            return Ok(());
        }
        let remedy = "For TLS, write https://HOST:PORT or pass a certificate file; to do without, \
                      write http://HOST:PORT";
        self.clear_text.check(address, remedy)
    }

    async fn check_identity(&self, address: SocketAddr) -> Outcome<()> {
        let login = self.stored_login.as_ref();
        let Some(login) = login.filter(|it| !self.has_tls && it.must_check(address)) else {
            return Ok(());
        };
        let request = Request::get("/health/node");
        let (status, body) = self.exchange_with_live_node(address, request, None).await?;
        login.check(address, status, &body)
    }

    /// Repeats a request that a load balancer may have given to a dead node, if that is safe.
    async fn exchange_with_live_node(
        &self,
        address: SocketAddr,
        request: Request<'_>,
        token: Option<&str>,
    ) -> Outcome<(u16, Vec<u8>)> {
        let mut retries = self.retry_budget(address);
        let mut opening = self.opening(address, request);
        if opening != Opening::Request && self.balancers.has(address) && random::<1>()?[0] < 128 {
            // A round-robin HTTP balancer counts each ping as a request, so alternating pings and
            // requests would reach only every second node. An extra ping, half of the time, breaks
            // that pattern.
            let ping = Request {
                limit: PROBE_LIMIT,
                ..Request::get("/ping")
            };
            let _ = self
                .exchange_once(address, Opening::Request, ping, None)
                .await;
        }
        loop {
            let answer = self.exchange_once(address, opening, request, token).await;
            match &answer {
                Err(Error::NoAnswer(_)) => {}
                Ok((503, body)) if !request.is_repeatable && tells_of_reset(body) => {
                    return Err(Error::Uncertain(address));
                }
                // Unlike a node, an HTTP balancer gives no reason. With another 503 it has sent
                // nothing.
                Ok((status @ 502..=504, body))
                    if parsed(body)["reason"].is_null()
                        && (request.is_repeatable || *status == 503) =>
                {
                    opening = Opening::Request;
                }
                _ => return answer,
            }
            if !retries.allows_retry() {
                return answer;
            }
        }
    }

    /// A ping comes first where a dead node would leave the outcome of a change unknown, or cost a
    /// long wait.
    fn opening(&self, address: SocketAddr, request: Request<'_>) -> Opening {
        let may_wait =
            request.limit > READ_LIMIT && self.balancers.known_as_balancer(address) != Some(false);
        if self.balancers.may_have(address) && (may_wait || !request.is_repeatable) {
            Opening::Ping(READ_LIMIT)
        } else {
            Opening::Request
        }
    }

    async fn exchange_once(
        &self,
        address: SocketAddr,
        opening: Opening,
        request: Request<'_>,
        token: Option<&str>,
    ) -> Outcome<(u16, Vec<u8>)> {
        let authorization = token.map(|token| format!("Bearer {token}"));
        let peer_request = PeerRequest {
            method: request.method,
            authorization: authorization.as_deref(),
            content_type: (!request.body.is_empty()).then_some("application/json"),
            cluster: self
                .identity
                .get()
                .filter(|_| !request.is_probe())
                .map(String::as_str),
            body: request.body,
            ..PeerRequest::get(request.target)
        };
        let limit = request.limit.min(self.limit_max);
        match runtime::timeout(limit, self.send_to(address, opening, &peer_request)).await {
            Some(PeerOutcome::Answered(answer)) => Ok((answer.status, answer.body)),
            Some(PeerOutcome::Untrusted(reason)) => {
                let key = "--cert-file";
                let source = reason.into();
                Err(TlsError::Refused { key, source }.into())
            }
            Some(PeerOutcome::Broken | PeerOutcome::Late) | None if !request.is_repeatable => {
                Err(Error::Uncertain(address))
            }
            Some(PeerOutcome::Rejected | PeerOutcome::Broken) => {
                Err(Error::NoAnswer(Silence::rejected_at(address)))
            }
            _ => Err(Error::NoAnswer(Silence::at([address]))),
        }
    }
}

/// Whether a proxy's 503 says that its connection to the node broke, as Envoy's does. The node may
/// have the request, unless the connection was never made.
fn tells_of_reset(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body);
    let is_unsent = ["connection failure", "connection timeout", "overflow"]
        .iter()
        .any(|words| text.contains(words));
    text.starts_with("upstream") && text.contains("reset") && !is_unsent
}

pub(super) fn refusal(address: SocketAddr, status: u16, body: &[u8]) -> Error {
    let json = parsed(body);
    let reason = match json["reason"].as_str() {
        Some(reason) => reason.to_owned(),
        None if body.is_empty() => "no reason given".to_owned(),
        None => String::from_utf8_lossy(body)
            .chars()
            .take(REASON_LENGTH_MAX)
            .collect(),
    };
    let id = json["id"].as_u64().and_then(|id| id.try_into().ok());
    Error::Refused {
        address,
        status,
        id: id.unwrap_or(0),
        reason,
    }
}
