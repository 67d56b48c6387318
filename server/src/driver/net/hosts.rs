//! Where the nodes of the roster are: an IP address, or a name that is looked up again and again,
//! so that a node may come back at another address. While the name servers fail or are slow, the
//! last known addresses stay in use.

mod search;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io, mem};

use biplane_wire::ReplicaId;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tracing::warn;

use crate::config::Config;
use crate::driver::os::runtime;

/// How long a caller waits for a lookup: enough for the system to try a second name server.
const LOOKUP_LIMIT: Duration = Duration::from_secs(7);
/// The same, from the start of the lookup, for a caller that has earlier addresses to fall back on.
const REFRESH_LIMIT: Duration = Duration::from_millis(250);
/// Least time between the lookups that requests to a linked peer start.
const REFRESH_PERIOD: Duration = Duration::from_secs(1);
/// For how long a lookup's answer serves requests to a peer whose address no link confirms.
const ANSWER_LIFETIME: Duration = Duration::from_secs(10);
/// Addresses of one name that are used.
const ADDRESSES_MAX: usize = 8;

/// The last answer for each name. Names come from the roster and the command line only.
static LOOKED_UP: Mutex<BTreeMap<String, Vec<IpAddr>>> = Mutex::new(BTreeMap::new());

/// The addresses of a name, at least one, or why there is none.
type Found = Result<Vec<IpAddr>, String>;
/// Looks a name up; it may block.
type Resolver = Box<dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync>;

/// An IP address or a host name. Clones share their lookups.
#[derive(Clone)]
pub(crate) enum Host {
    Address(IpAddr),
    Name(Arc<Name>),
}

/// A host name and its lookups.
pub(crate) struct Name {
    text: String,
    resolver: Resolver,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The running lookup, which all callers share.
    lookup: Option<Shared<BoxFuture<'static, Found>>>,
    /// When the latest lookup began.
    began: Option<Instant>,
    /// The addresses from the last lookup that succeeded.
    known: Vec<IpAddr>,
    /// Why the last lookup failed, if it did.
    failure: Option<String>,
    /// Replica links to the host. A new link may begin before the old one has ended.
    links: usize,
    /// Until when requests may go to `known` without a link.
    fresh_until: Option<Instant>,
    /// The latest link, if it came from outside `known` and no lookup has confirmed it since.
    unconfirmed: Option<UnconfirmedLink>,
}

/// A link whose peer may have moved. Behind address translation the far end stays the same when
/// the peer moves, so only the name servers can tell.
struct UnconfirmedLink {
    far_end: IpAddr,
    /// The running lookup began before the link, so its answer may predate the move.
    is_newer_than_lookup: bool,
}

/// Marks a host as linked, until dropped.
pub(crate) struct Linked(Arc<Name>);

impl Drop for Linked {
    fn drop(&mut self) {
        self.0.state.lock().links -= 1;
    }
}

impl Host {
    pub(crate) fn new(text: &str) -> Self {
        match text.parse() {
            Ok(address) => Self::Address(address),
            Err(_) => Self::named(text, ask_system),
        }
    }

    /// A name that `resolver` looks up.
    pub(crate) fn named(
        text: &str,
        resolver: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self::Name(Arc::new(Name {
            text: text.to_owned(),
            resolver: Box::new(resolver),
            state: Mutex::default(),
        }))
    }

    /// Waits for the name servers' answer. The lookup runs outside the executor.
    pub(crate) async fn look_up(&self) -> Found {
        match self {
            Self::Address(address) => Ok(vec![*address]),
            Self::Name(name) => {
                let found = runtime::timeout(LOOKUP_LIMIT, name.refresh()).await;
                found.unwrap_or_else(|| Err(format!("no answer in {LOOKUP_LIMIT:?}")))
            }
        }
    }

    /// The addresses to dial, in order: new ones if they come quickly, else the last known.
    pub(crate) async fn resolve(&self) -> Found {
        let name = match self {
            Self::Name(name) if !name.state.lock().known.is_empty() => name,
            _ => return self.look_up().await,
        };
        let lookup = name.refresh();
        runtime::timeout(REFRESH_LIMIT.saturating_sub(name.lookup_age()), lookup).await;
        Ok(name.state.lock().known.clone())
    }

    /// The addresses for a client's request, which waits for no lookup while the peer is linked.
    ///
    /// A peer without a link, or with an [`UnconfirmedLink`], needs a recent answer of the name
    /// servers: another host may have its old address by now, and would get the client's token.
    pub(crate) async fn resolve_for_request(&self) -> Found {
        let Self::Name(name) = self else {
            return self.look_up().await;
        };
        if let Some(known) = name.known_if_linked() {
            if name.lookup_age() >= REFRESH_PERIOD {
                drop(name.refresh());
            }
            return Ok(known);
        }
        self.resolve().await?;
        let state = name.state.lock();
        match (&state.failure, state.fresh_until) {
            (Some(failure), _) => Err(failure.clone()),
            (None, Some(end)) if Instant::now() < end => Ok(state.known.clone()),
            (None, _) => Err("the name servers have not answered yet".to_owned()),
        }
    }

    /// Records a new replica link, and starts a lookup: the peer may have dialed from a new
    /// address.
    pub(crate) fn record_link(&self, far_end: IpAddr) -> Option<Linked> {
        let Self::Name(name) = self else {
            return None;
        };
        let mut state = name.state.lock();
        state.links += 1;
        if includes(&state.known, far_end) {
            state.unconfirmed = None;
        } else {
            state.unconfirmed = Some(UnconfirmedLink {
                far_end,
                is_newer_than_lookup: state.lookup.is_some(),
            });
            state.fresh_until = None;
        }
        drop(state);
        drop(name.refresh());
        Some(Linked(Arc::clone(name)))
    }

    /// True when it had `address` at its last lookup.
    pub(crate) fn was_at(&self, address: IpAddr) -> bool {
        match self {
            Self::Address(known) => includes(&[*known], address),
            Self::Name(name) => includes(&name.state.lock().known, address),
        }
    }
}

fn includes(addresses: &[IpAddr], address: IpAddr) -> bool {
    let is_same = |known: &IpAddr| known.to_canonical() == address.to_canonical();
    addresses.iter().any(is_same)
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name(name) => f.write_str(&name.text),
        }
    }
}

impl Name {
    /// Starts a lookup unless one runs. It goes on when the caller drops the result.
    fn refresh(self: &Arc<Self>) -> Shared<BoxFuture<'static, Found>> {
        let State { lookup, began, .. } = &mut *self.state.lock();
        let start = || {
            let name = Arc::clone(self);
            *began = Some(Instant::now());
            runtime::spawn_blocking(move || name.ask()).boxed().shared()
        };
        lookup.get_or_insert_with(start).clone()
    }

    fn lookup_age(&self) -> Duration {
        self.state
            .lock()
            .began
            .map_or(Duration::MAX, |began| began.elapsed())
    }

    fn known_if_linked(&self) -> Option<Vec<IpAddr>> {
        let state = self.state.lock();
        (state.links > 0 && state.unconfirmed.is_none()).then(|| state.known.clone())
    }

    fn ask(self: &Arc<Self>) -> Found {
        let found = (self.resolver)(&self.text).and_then(in_order);
        let found = found.map_err(|error| error.to_string());
        let mut state = self.state.lock();
        let is_outdated = state.unconfirmed.as_mut().is_some_and(|link| {
            let has_far_end = matches!(&found, Ok(addresses) if includes(addresses, link.far_end));
            mem::take(&mut link.is_newer_than_lookup) && !has_far_end
        });
        match &found {
            Ok(addresses) if is_outdated => state.known.clone_from(addresses),
            Ok(addresses) => {
                state.known.clone_from(addresses);
                state.fresh_until = Some(Instant::now() + ANSWER_LIFETIME);
                state.unconfirmed = None;
            }
            Err(error) if state.failure.is_none() && !state.known.is_empty() => warn!(
                host = self.text,
                error, "a replica's host name no longer resolves; keeping its last address"
            ),
            Err(_) => {}
        }
        state.failure = found.clone().err();
        state.lookup = None;
        drop(state);
        if is_outdated {
            drop(self.refresh());
        }
        found
    }
}

fn ask_system(name: &str) -> io::Result<Vec<IpAddr>> {
    let found = search::look_up(name, |query| {
        Ok((query, 0)
            .to_socket_addrs()?
            .map(|address| address.ip())
            .collect())
    })?;
    LOOKED_UP.lock().insert(name.to_owned(), found.clone());
    Ok(found)
}

/// The names by which this process has found `address`; a certificate may have one of them.
pub(crate) fn names_of(address: IpAddr) -> Vec<String> {
    let all = LOOKED_UP.lock();
    let found = all.iter().filter(|(_, it)| it.contains(&address));
    found.map(|(name, _)| name.clone()).collect()
}

/// IPv4 first: listeners bind that unless they are configured otherwise.
fn in_order(mut addresses: Vec<IpAddr>) -> io::Result<Vec<IpAddr>> {
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses.dedup();
    addresses.truncate(ADDRESSES_MAX);
    if addresses.is_empty() {
        Err(io::Error::other("the name has no address"))
    } else {
        Ok(addresses)
    }
}

/// A node of the roster, as other nodes reach it.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) replica: ReplicaId,
    pub(crate) host: Host,
    /// Its replica port.
    pub(crate) port: u16,
}

/// The nodes of the roster other than `own`; none when clustering is off.
pub(crate) fn peers(config: &Config, own: ReplicaId) -> Vec<Peer> {
    let nodes = config.cluster.nodes.iter();
    let others = nodes.filter(|node| config.cluster.enabled && node.replica_id != own.0);
    others
        .map(|node| Peer {
            replica: ReplicaId(node.replica_id),
            host: Host::new(&node.ip),
            port: node.ports.tcp_replica,
        })
        .collect()
}

/// The address of `host` for a command-line tool. It blocks.
pub(crate) fn first_address(host: &str, port: u16) -> io::Result<SocketAddr> {
    Ok(SocketAddr::new(in_order(ask_system(host)?)?[0], port))
}

/// Reads the `HOST:PORT` of a command line.
pub(crate) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    // A user and password must reach neither a name server nor an error.
    let parts = text.rsplit_once(':').filter(|_| !text.contains('@'));
    let parts = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or("is not HOST:PORT")?;
    first_address(host, port).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn callers_share_a_running_lookup_and_never_get_a_finished_one() {
        let [v6, first, second] = ["::1", "127.0.0.1", "127.0.0.2"].map(|it| it.parse().unwrap());
        let (answers, asked) = mpsc::channel();
        let asked = Mutex::new(asked);
        let host = Host::named("node", move |_| Ok(asked.lock().recv().unwrap()));
        let mut waiting = [Box::pin(host.look_up()), Box::pin(host.look_up())];
        for caller in &mut waiting {
            assert!(caller.now_or_never().is_none(), "it does not block");
        }
        answers.send(vec![v6, first]).unwrap();
        for caller in waiting {
            assert_eq!(runtime::block_on(caller), Ok(vec![first, v6]));
        }
        answers.send(vec![second]).unwrap();
        assert_eq!(runtime::block_on(host.look_up()), Ok(vec![second]));
        answers.send(Vec::new()).unwrap();
        assert!(runtime::block_on(host.look_up()).is_err());
        assert!(host.was_at(second) && !host.was_at(first));
    }

    #[test]
    fn a_lost_name_is_still_dialed_but_gets_requests_only_while_linked() {
        let known = vec![IpAddr::from([127, 0, 0, 1])];
        let once = Mutex::new(known.clone());
        let host = Host::named("node", move |_| Ok(mem::take(&mut *once.lock())));
        runtime::block_on(async {
            assert!(host.look_up().await.is_ok());
            assert!(host.look_up().await.is_err());
            let link = host.record_link(known[0]);
            assert_eq!(
                host.resolve_for_request().now_or_never(),
                Some(Ok(known.clone()))
            );
            drop(link);
            assert!(host.resolve_for_request().await.is_err());
            assert_eq!(host.resolve().await, Ok(known));
        });
    }

    #[test]
    fn no_request_goes_to_an_address_that_the_peer_may_have_left() {
        let [old, new, newest, gateway] = [1, 2, 3, 4].map(|last| IpAddr::from([127, 0, 0, last]));
        let (answers, asked) = mpsc::channel();
        let asked = Mutex::new(asked);
        let host = Host::named("node", move |_| {
            asked.lock().recv().map_err(io::Error::other)
        });
        let Host::Name(name) = &host else {
            panic!("a name");
        };
        // Until this is called, the name servers are silent.
        let answer = |address: IpAddr| {
            let lookup = name.refresh();
            answers.send(vec![address]).unwrap();
            runtime::block_on(lookup).unwrap();
        };
        let target = || runtime::block_on(host.resolve_for_request()).ok();
        answer(old);
        let link = host.record_link(gateway);
        assert_eq!(target(), None, "the peer has dialed from elsewhere");
        answer(new);
        assert_eq!(target(), Some(vec![new]));

        drop(link);
        name.state.lock().fresh_until = Some(Instant::now());
        assert_eq!(target(), None, "no link, and no recent answer");
        let _link = host.record_link(gateway);
        assert_eq!(target(), None, "the peer may have moved behind its gateway");
        answer(new);
        assert_eq!(target(), None, "that lookup began before the link");
        answer(newest);
        assert_eq!(target(), Some(vec![newest]));

        let _link = host.record_link(gateway);
        assert_eq!(target(), None, "the former link has yet to time out");
        let _link = host.record_link(newest);
        assert_eq!(target(), Some(vec![newest]), "the peer is where it was");
        let _link = host.record_link(old);
        answer(old);
        assert_eq!(target(), Some(vec![old]), "an earlier lookup agrees");
    }

    #[test]
    fn a_command_line_takes_names_and_addresses() {
        let parsed = |text| parse_address(text).map(|it| it.to_string());
        assert_eq!(parsed("localhost:30").unwrap(), "127.0.0.1:30");
        assert_eq!(parsed("[::1]:30").unwrap(), "[::1]:30");
        for text in ["localhost", "localhost:", "localhost:65536"] {
            assert_eq!(parsed(text).unwrap_err(), "is not HOST:PORT");
        }
    }
}
