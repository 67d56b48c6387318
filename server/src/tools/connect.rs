//! The one way from a command to a cluster.
//!
//! ```text
//!   flags, variables, profile, `biplane dev` ─► Settings ─► Cluster ─┬─ ask: any node
//!                                                                    ├─ read: a current node
//!                                                                    ├─ of: one node
//!                                                                    └─ Session: messages
//! ```
//!
//! One address that answers is enough. That node names the others, and relays requests to those
//! that the command cannot reach itself. It also tells the cluster's identity, which every other
//! connection must have.

mod access;
mod address;
mod balancers;
mod changes;
mod clear_text;
mod error;
mod frozen;
pub(super) mod home;
mod http;
pub(super) mod link;
mod logins;
mod name_tracker;
mod nodes;
mod other_nodes;
mod session;
mod stored_login;
mod tunnel;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

pub(super) use self::access::{Access, Credential, Settings};
pub(super) use self::address::{Address, unresolved};
pub(super) use self::changes::of_incarnation;
pub(super) use self::clear_text::ClearText;
use self::error::Silence;
pub(super) use self::error::{Error, NOT_ASKED, Outcome};
use self::http::HttpClient;
pub(super) use self::http::Request;
use self::logins::Logins;
use self::nodes::{LIST, NodePath};
use self::other_nodes::OtherNodes;
pub(super) use self::session::{Attempts, Session};
pub(super) use self::tunnel::Ports;
pub(super) use crate::driver::http::{NodeEntry as Node, NodeList};
use crate::driver::os::runtime::block_on;

/// How long a request is repeated while the cluster cannot serve it, as during an election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a read looks for a node whose figures are current.
const CURRENT_NODE_TIMEOUT: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(200);

/// A client of all nodes of one cluster.
pub(super) struct Cluster {
    settings: Settings,
    web: HttpClient,
    logins: Logins,
    known: Mutex<Known>,
    /// Whether a link has bypassed a proxy that does not pass HTTP upgrades, by using a TCP port.
    has_passed_proxy: AtomicBool,
}

struct Known {
    /// The address that is asked first.
    entry: SocketAddr,
    /// The cluster's nodes; empty until one has answered.
    list: Arc<NodeList>,
    /// How each node is reached, by replica id.
    paths: HashMap<u8, NodePath>,
    /// The refusal of the certificate at a node's address, for when no other way leads to it.
    untrusted: HashMap<u8, Error>,
}

impl Cluster {
    /// Finds the cluster, and waits while it has no node that takes a login.
    pub(super) fn connect(access: &Access) -> Outcome<Self> {
        Self::connect_with(access.settings()?)
    }

    pub(super) fn connect_with(settings: Settings) -> Outcome<Self> {
        let cluster = Self::open(settings)?;
        cluster.with_retries(RETRY_TIMEOUT, || cluster.learn())?;
        Ok(cluster)
    }

    /// Connects to the same cluster as the user with this password.
    pub(super) fn connect_as(&self, username: &str, password: &str) -> Outcome<Self> {
        let mut settings = self.settings.clone();
        settings.credential = Credential::Password {
            username: username.to_owned(),
            password: password.to_owned(),
        };
        Self::connect_with(settings)
    }

    /// Looks the addresses up, and sends no credential yet.
    pub(super) fn open(settings: Settings) -> Outcome<Self> {
        let web = HttpClient::new(&settings)?;
        let entry = match block_on(web.resolve()) {
            Ok(seeds) => {
                seeds.iter().try_for_each(|seed| web.check_privacy(*seed))?;
                block_on(web.first_serving(&seeds))
            }
            // In a container network, the name of a node that is down does not resolve.
            Err(error) => *block_on(settings.other_nodes.confirmed(&web))
                .first()
                .ok_or(error)?,
        };
        let known = Known {
            entry,
            list: Arc::default(),
            paths: HashMap::new(),
            untrusted: HashMap::new(),
        };
        Ok(Self {
            settings,
            web,
            logins: Logins::default(),
            known: Mutex::new(known),
            has_passed_proxy: AtomicBool::new(false),
        })
    }

    /// For a command with other limits on the size of an answer and the time for it.
    pub(super) fn with_limits(mut self, answer_max: usize, limit_max: Duration) -> Self {
        self.web.set_limits(answer_max, limit_max);
        self
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether the command logs in with a password, and not with a token.
    pub(super) fn has_password(&self) -> bool {
        self.web.has_password()
    }

    /// Whether the command logs in with the token of a profile.
    pub(super) fn uses_profile(&self) -> bool {
        self.settings.stored_login.is_some() && !self.has_password()
    }

    /// How a prompt names the cluster. Many clusters have the same name.
    pub(super) fn title(&self) -> String {
        let identity = self
            .web
            .identity
            .get()
            .map(|identity| format!(" ({identity})"));
        let address = match &self.settings.addresses[..] {
            [only] if self.settings.other_nodes.addresses.is_empty() => only.to_string(),
            // The first may be one that does not answer.
            _ => self.entry().to_string(),
        };
        format!(
            "Cluster {:?}{} at {address}",
            self.list().cluster,
            identity.unwrap_or_default(),
        )
    }

    pub(super) fn entry(&self) -> SocketAddr {
        self.known.lock().entry
    }

    /// The nodes as they were last learned.
    pub(super) fn list(&self) -> Arc<NodeList> {
        Arc::clone(&self.known.lock().list)
    }

    /// For a command about the node at `--address`, which must be unambiguous.
    pub(super) fn only_address(&self) -> Outcome<SocketAddr> {
        let only = (self.settings.addresses.len() == 1).then(|| block_on(self.sole_node()));
        only.flatten()
            .filter(|only| block_on(self.examine(*only)) != Some(true))
            .ok_or_else(|| "this is about one node: name it, and no other, with --address".into())
    }

    /// What the addresses that the user gave last resolved to.
    fn seeds(&self) -> Vec<SocketAddr> {
        self.web.balancers.given()
    }

    /// One request to the node at `address`.
    pub(super) async fn at(&self, address: SocketAddr, request: Request<'_>) -> Outcome<Value> {
        Ok(parsed(&self.web.send(address, request).await?))
    }

    /// Sends a change to any node that accepts it. Only a PUT is repeated after a lost answer;
    /// other changes need [`Self::settle`].
    pub(super) fn ask(&self, method: &'static str, target: &str, body: &Value) -> Outcome<Value> {
        let body = match body {
            Value::Null => Vec::new(),
            body => body.to_string().into_bytes(),
        };
        let request = Request::change(method, target, &body);
        let attempt = |address| block_on(self.change_at(address, request));
        let mut answer = self.with_retries(RETRY_TIMEOUT, || self.at_each_address(attempt));
        if !answer.as_ref().is_err_and(Error::is_frozen)
            && let Err(Error::Refused {
                status: 503,
                reason,
                ..
            }) = &mut answer
            && self.is_primary_relayed()
        {
            reason.push_str(
                ". Nodes that share no key for tokens forward no change: add the primary's \
                 address to --address",
            );
        }
        answer
    }

    /// Nodes that share no key forward no change, so behind a load balancer a change may need a
    /// login at the primary.
    async fn change_at(&self, address: SocketAddr, request: Request<'_>) -> Outcome<Value> {
        let refusal = match self.at(address, request).await {
            Err(error)
                if error.has_status(503)
                    && !error.is_frozen()
                    && self.web.logs_in_at_balancer(address) =>
            {
                error
            }
            answer => return answer,
        };
        let list = self
            .at(address, Request::get(LIST))
            .await
            .unwrap_or_default();
        let primary = list["primary"].as_u64().and_then(|id| id.try_into().ok());
        let answer = self
            .logins
            .send(&self.web, address, primary.ok_or(refusal)?, request);
        Ok(parsed(&answer.await?))
    }

    /// A read that misses nothing that was acknowledged before.
    pub(super) fn read(&self, target: &str) -> Outcome<Value> {
        self.at_current_node(|node| block_on(self.get(node, target)))
    }

    /// Calls `read` for the nodes that a majority confirms, the primary first, until it finds one
    /// that is not [`Error::Stale`] either.
    pub(super) fn at_current_node<T>(&self, read: impl Fn(&Node) -> Outcome<T>) -> Outcome<T> {
        self.with_retries(CURRENT_NODE_TIMEOUT, || {
            let list = self.list();
            let mut nodes: Vec<&Node> = list.nodes.iter().collect();
            nodes.sort_by_key(|node| Some(node.replica_id) != list.primary);
            let mut troubles = Vec::new();
            for node in nodes {
                let name = &node.name;
                match block_on(self.confirm(node)).and_then(|()| read(node)) {
                    Err(Error::Stale(_)) => troubles.push(format!("{name:?} is cut off or behind")),
                    Err(Error::NoAnswer(_)) => troubles.push(format!("{name:?} does not answer")),
                    Err(error @ Error::OutOfReach(_)) => troubles.push(error.to_string()),
                    Err(error) if error.is_transient() => {
                        troubles.push(format!("{name:?}: {error}"))
                    }
                    outcome => return outcome,
                }
            }
            Err(Error::Stale(troubles.join(", ")))
        })
    }

    /// Repeats `attempt` after transient errors, until `timeout`. A wrong address fails at once.
    pub(super) fn with_retries<T>(
        &self,
        timeout: Duration,
        attempt: impl Fn() -> Outcome<T>,
    ) -> Outcome<T> {
        let began = Instant::now();
        loop {
            let is_there = self.settings.is_dev || !self.list().nodes.is_empty();
            match attempt() {
                Err(error @ Error::NoAnswer(_)) if !is_there => return Err(error),
                Err(error) if error.is_transient() && began.elapsed() < timeout => {}
                outcome => return outcome,
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Tries the entry, the other addresses given, the nodes that those have named, wherever
    /// the given names lead now, and last the nodes that the profile remembers.
    fn at_each_address<T>(&self, attempt: impl Fn(SocketAddr) -> Outcome<T>) -> Outcome<T> {
        let named = std::iter::once_with(|| block_on(self.direct_addresses())).flatten();
        let given = std::iter::once(self.entry()).chain(self.seeds());
        let moved = std::iter::once_with(|| block_on(self.web.resolve()).unwrap_or_default());
        // Once a node has answered, its list is newer than the profile's.
        let remembered = std::iter::once(&self.settings.other_nodes)
            .filter(|_| self.list().nodes.is_empty())
            .flat_map(|nodes| block_on(nodes.confirmed(&self.web)));
        let mut tried = Vec::new();
        let mut silence = Silence::default();
        let mut refusal = None;
        let mut stranger = None;
        for address in given.chain(named).chain(moved.flatten()).chain(remembered) {
            if tried.contains(&address) {
                continue;
            }
            tried.push(address);
            match attempt(address) {
                Err(Error::NoAnswer(more)) => silence.add(more),
                Err(error) if error.is_other_cluster() => stranger = Some(error),
                Err(error) if error.is_transient() => refusal = refusal.or(Some(error)),
                outcome => {
                    self.known.lock().entry = address;
                    return outcome;
                }
            }
        }
        Err(refusal.or(stranger).unwrap_or(Error::NoAnswer(silence)))
    }
}

/// A name as one segment of a path.
pub(super) fn segment(name: &str) -> impl std::fmt::Display {
    utf8_percent_encode(name, NON_ALPHANUMERIC)
}

/// Parses a body as JSON; null if it is not JSON.
fn parsed(body: &[u8]) -> Value {
    serde_json::from_slice(body).unwrap_or_default()
}

pub(super) fn random<const N: usize>() -> Outcome<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| format!("cannot get random bytes: {error}"))?;
    Ok(bytes)
}

/// Returns `N` random bytes in hexadecimal.
pub(super) fn random_text<const N: usize>() -> Outcome<String> {
    Ok(random::<N>()?.map(|byte| format!("{byte:02x}")).concat())
}
