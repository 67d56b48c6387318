//! Where the nodes of the roster are: an IP address, or a name that is looked up whenever it is
//! needed, so that a node may come back at another address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use biplane_wire::ReplicaId;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;

use crate::config::Config;
use crate::driver::os::runtime;

/// How long a caller waits for a lookup: enough for the system to try a second name server.
const LOOKUP_LIMIT: Duration = Duration::from_secs(7);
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
    /// At most one runs, so a name server that hangs costs one thread.
    lookup: Mutex<Option<Shared<BoxFuture<'static, Found>>>>,
    /// Of the last lookup that succeeded.
    known: Mutex<Vec<IpAddr>>,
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
            lookup: Mutex::default(),
            known: Mutex::default(),
        }))
    }

    /// Its addresses now, in the order to try them. The lookup runs outside the executor.
    pub(crate) async fn resolve(&self) -> Found {
        let name = match self {
            Self::Address(address) => return Ok(vec![*address]),
            Self::Name(name) => name,
        };
        let start = || {
            let name = Arc::clone(name);
            let lookup = runtime::spawn_blocking(move || name.look_up());
            lookup.boxed().shared()
        };
        let lookup = name.lookup.lock().get_or_insert_with(start).clone();
        let found = runtime::timeout(LOOKUP_LIMIT, lookup).await;
        found.unwrap_or_else(|| Err(format!("no answer in {LOOKUP_LIMIT:?}")))
    }

    /// True when it had `address` at its last lookup.
    pub(crate) fn was_at(&self, address: IpAddr) -> bool {
        let is_same = |known: &IpAddr| known.to_canonical() == address.to_canonical();
        match self {
            Self::Address(known) => is_same(known),
            Self::Name(name) => name.known.lock().iter().any(is_same),
        }
    }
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
    fn look_up(&self) -> Found {
        let found = (self.resolver)(&self.text).and_then(in_order);
        if let Ok(addresses) = &found {
            self.known.lock().clone_from(addresses);
        }
        *self.lookup.lock() = None;
        found.map_err(|error| error.to_string())
    }
}

fn ask_system(name: &str) -> io::Result<Vec<IpAddr>> {
    let found: Vec<_> = (name, 0).to_socket_addrs()?.map(|it| it.ip()).collect();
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
    match addresses.is_empty() {
        true => Err(io::Error::other("the name has no address")),
        false => Ok(addresses),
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
    let parts = text.rsplit_once(':');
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
        let mut waiting = [Box::pin(host.resolve()), Box::pin(host.resolve())];
        for caller in &mut waiting {
            assert!(caller.now_or_never().is_none(), "it does not block");
        }
        answers.send(vec![v6, first]).unwrap();
        for caller in waiting {
            assert_eq!(runtime::block_on(caller), Ok(vec![first, v6]));
        }
        answers.send(vec![second]).unwrap();
        assert_eq!(runtime::block_on(host.resolve()), Ok(vec![second]));
        answers.send(Vec::new()).unwrap();
        assert!(runtime::block_on(host.resolve()).is_err());
        assert!(host.was_at(second) && !host.was_at(first));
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
