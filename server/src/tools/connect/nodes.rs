//! The nodes of the cluster, and the way to each of them from here.
//!
//! The address that a node advertises may be wrong for this caller: inside a container 127.0.0.1 is
//! the container, and behind a forwarded port only that port is open. So each candidate address is
//! asked for its node's *mark*, a value that identifies the node. If none matches, another node,
//! the *carrier*, relays the requests. A load balancer's address belongs to no node, and serves
//! only as a carrier.
//!
//! Node names prove nothing, since every `biplane dev` has the same ones. An address that the user
//! did not give must show the cluster's identity.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::future::{join_all, select_ok};
use futures::stream::FuturesUnordered;
use serde_json::Value;

use super::address::look_up;
use super::balancers::ATTEMPTS_MAX;
use super::error::Silence;
use super::http::PROBE_LIMIT;
use super::{Cluster, Error, Node, NodeList, Outcome, Request, parsed};
use crate::core::cluster_identity::is_same;
use crate::driver::os::runtime::{block_on, timeout};

pub(super) const LIST: &str = "/cluster/nodes";
const READY: &str = "/health/ready";
/// How long a node may take to say why it is not ready.
const HEALTH_LIMIT: Duration = Duration::from_secs(5);
/// How often an address is asked who it is, to tell a load balancer from a forwarded port.
const BALANCER_PROBES: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodePath {
    Direct(SocketAddr),
    /// Through another node.
    Relayed,
}

/// The target at which another node hands `target` to `node`.
fn relayed(node: &Node, target: &str) -> String {
    let query: String = form_urlencoded::byte_serialize(target.as_bytes()).collect();
    format!("{LIST}/{}/http?target={query}", node.replica_id)
}

fn reasons_in((_, body): (u16, Vec<u8>)) -> Vec<Value> {
    parsed(&body)["reasons"]
        .as_array()
        .cloned()
        .unwrap_or_default()
}

impl Cluster {
    /// Reads the list of nodes anew, from a current node if there is one.
    pub(in crate::tools) fn learn(&self) -> Outcome<Arc<NodeList>> {
        let has_answer = std::cell::Cell::new(false);
        let outcome = self.at_each_address(|address| {
            let list = block_on(self.list_at(address))?;
            if let Some(identity) = &list.identity
                && self.web.identity.set(identity.clone()).is_ok()
            {
                // The nodes' own addresses can be checked now.
                self.known.lock().paths.clear();
            }
            if let Some((login, identity)) = self
                .settings
                .stored_login
                .as_ref()
                .zip(list.identity.as_ref())
            {
                login.learn(identity);
            }
            let is_current = list.current;
            let answering = list.nodes.iter().find(|node| node.replica_id == list.node);
            let is_own = list.nodes.len() == 1
                || answering.is_none_or(|node| block_on(self.leads_only_to(node, address)));
            let mut known = self.known.lock();
            // A load balancer may have led to another node before.
            known
                .paths
                .retain(|_, node_path| *node_path != NodePath::Direct(address));
            if is_own {
                self.web.balancers.record(address, false);
                known.paths.insert(list.node, NodePath::Direct(address));
            }
            known.entry = address;
            known.list = Arc::new(list);
            has_answer.set(true);
            is_current.then_some(()).ok_or(Error::Stale(String::new()))
        });
        match outcome {
            Err(error) if !has_answer.get() => Err(error),
            _ => Ok(self.list()),
        }
    }

    /// Whether an address at which `node` has just answered leads to no other node.
    async fn leads_only_to(&self, node: &Node, address: SocketAddr) -> bool {
        let host = self
            .web
            .name_of(address)
            .unwrap_or_else(|| address.ip().to_string());
        if address.port() == node.http && node.hosts.contains(&host) {
            self.web.balancers.record(address, false);
            return true;
        }
        self.examine(address).await == Some(false)
    }

    /// Whether several nodes answer at an address; `None` if answers are missing to tell.
    pub(super) async fn examine(&self, address: SocketAddr) -> Option<bool> {
        if let Some(is_balanced) = self.web.balancers.known_as_balancer(address) {
            return Some(is_balanced);
        }
        let probe = |_| self.web.public(address, "/health/node", HEALTH_LIMIT);
        let mut answers: FuturesUnordered<_> = (0..BALANCER_PROBES).map(probe).collect();
        let mut first = None;
        let mut saw_two_nodes = Some(false);
        // Two different marks prove a balancer, so the command does not wait for a silent node
        // behind it.
        while saw_two_nodes != Some(true)
            && let Some(answer) = answers.next().await
        {
            match answer.map(|(_, body)| parsed(&body)["mark"].clone()) {
                Ok(mark) if *first.get_or_insert_with(|| mark.clone()) == mark => {}
                Ok(_) => saw_two_nodes = Some(true),
                Err(_) => saw_two_nodes = None,
            }
        }
        self.web.balancers.record(address, saw_two_nodes?);
        saw_two_nodes
    }

    /// An IP address of the given name, unless it may stand for several nodes. One node may have
    /// an address of each family, and listen on only one of them.
    pub(super) async fn sole_node(&self) -> Option<SocketAddr> {
        let seeds = self.seeds();
        if let [only] = seeds[..] {
            return Some(only);
        }
        let ask = |seed: &SocketAddr| self.web.public(*seed, "/health/node", PROBE_LIMIT);
        let answers = join_all(seeds.iter().map(ask)).await;
        let Some(first) = answers.iter().position(Result::is_ok) else {
            return seeds.first().copied();
        };
        let is_same_node = seeds
            .iter()
            .zip(&answers)
            .all(|(seed, answer)| match answer {
                Ok(mark) => answers[first].as_ref().ok() == Some(mark),
                Err(_) => seed.is_ipv4() != seeds[first].is_ipv4(),
            });
        is_same_node.then_some(seeds[first])
    }

    /// Looks for another entry among the given addresses, whose names may have moved.
    async fn replace_entry(&self, silent: SocketAddr) {
        let seeds = self.web.resolve().await.unwrap_or_default();
        if seeds.iter().any(|seed| *seed != silent) {
            let entry = self.web.first_serving(&seeds).await;
            self.known.lock().entry = entry;
        }
    }

    async fn list_at(&self, address: SocketAddr) -> Outcome<NodeList> {
        let list = self.at(address, Request::get(LIST)).await?;
        serde_json::from_value(list).map_err(|_| Error::NoAnswer(Silence::at([address])))
    }

    /// Succeeds if a majority has just confirmed the metadata of this node.
    pub(super) async fn confirm(&self, node: &Node) -> Outcome<()> {
        match self.get(node, LIST).await {
            Ok(list) if list["current"] == true => Ok(()),
            Ok(_) => Err(Error::Stale(node.name.clone())),
            Err(error) if error.has_status(404) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The names of the nodes that answer, and lack an ability of their [`NodeList`].
    pub(in crate::tools) fn nodes_without(&self, has: fn(&NodeList) -> bool) -> Vec<String> {
        let list = self.list();
        let name_if_older = async |node: &Node| {
            let is_older = if node.replica_id == list.node {
                !has(&list)
            } else {
                match timeout(HEALTH_LIMIT, self.get(node, LIST)).await? {
                    Ok(answer) => !has(&serde_json::from_value(answer).unwrap_or_default()),
                    Err(error) => error.has_status(404),
                }
            };
            is_older.then(|| node.name.clone())
        };
        let mut asked = Vec::new();
        for node in &list.nodes {
            asked.push(name_if_older(node));
        }
        block_on(join_all(asked)).into_iter().flatten().collect()
    }

    /// Sends a GET to all nodes, and returns the answers that arrive soon.
    pub(in crate::tools) fn get_from_all(&self, target: &str) -> Vec<Value> {
        let list = self.list();
        let asked = list
            .nodes
            .iter()
            .map(|node| timeout(HEALTH_LIMIT, self.get(node, target)));
        block_on(join_all(asked))
            .into_iter()
            .flatten()
            .flatten()
            .collect()
    }

    pub(in crate::tools) async fn get(&self, node: &Node, target: &str) -> Outcome<Value> {
        Ok(parsed(&self.of(node, Request::get(target)).await?))
    }

    /// Sends a read to one node, directly or through a carrier.
    pub(in crate::tools) async fn of(&self, node: &Node, request: Request<'_>) -> Outcome<Vec<u8>> {
        let answer = match self.path_to(node).await {
            NodePath::Direct(address) => self.web.send(address, request).await,
            NodePath::Relayed => self.relay(node, request).await,
        };
        if answer.as_ref().is_err_and(|error| {
            matches!(
                error,
                Error::NoAnswer(_) | Error::OutOfReach(_) | Error::Tls(_)
            ) || error.is_other_cluster()
        }) {
            self.forget_way(node);
        }
        answer
    }

    async fn relay(&self, node: &Node, request: Request<'_>) -> Outcome<Vec<u8>> {
        let target = relayed(node, request.target);
        match self.carry(node, request.to(&target)).await {
            // Nodes without a common key refuse each other's logins.
            Err(error) if error.has_status(401) && self.web.has_password() => {
                Err(Error::OutOfReach(node.name.clone()))
            }
            // A carrier that runs Apache Iggy has no such route, and gives no error id.
            Err(Error::NoAnswer(_) | Error::Refused { status: 502, .. })
            | Err(Error::Refused {
                status: 404, id: 0, ..
            }) => {
                let silence = Error::NoAnswer(Silence::at(self.address_of(node).await));
                Err(self
                    .known
                    .lock()
                    .untrusted
                    .remove(&node.replica_id)
                    .unwrap_or(silence))
            }
            answer => answer,
        }
    }

    /// After a quick 502, a load balancer is asked again, since it may pick another carrier.
    async fn carry(&self, node: &Node, request: Request<'_>) -> Outcome<Vec<u8>> {
        let carrier = self.carrier();
        let send = || {
            self.logins
                .relay(&self.web, carrier, node.replica_id, request)
        };
        let mut retries = (1..ATTEMPTS_MAX).filter(|_| self.web.balancers.has(carrier));
        loop {
            let began = Instant::now();
            match send().await {
                Err(error)
                    if error.has_status(502)
                        && began.elapsed() < PROBE_LIMIT
                        && retries.next().is_some() => {}
                Err(error @ Error::NoAnswer(_)) if carrier == self.entry() => {
                    self.replace_entry(carrier).await;
                    return Err(error);
                }
                answer => return answer,
            }
        }
    }

    /// A node that answered when it was last asked, else the entry, as a load balancer.
    pub(super) fn carrier(&self) -> SocketAddr {
        let known = self.known.lock();
        let direct = known
            .paths
            .values()
            .filter_map(|node_path| match node_path {
                NodePath::Direct(address) => Some(*address),
                NodePath::Relayed => None,
            });
        direct
            .min_by_key(|address| *address != known.entry)
            .unwrap_or(known.entry)
    }

    /// Why the node at `address` is not ready; needs no login.
    pub(in crate::tools) async fn reasons(&self, address: SocketAddr) -> Outcome<Vec<Value>> {
        self.web
            .public(address, READY, HEALTH_LIMIT)
            .await
            .map(reasons_in)
    }

    /// Why `node` is not ready, asked directly or through a carrier.
    pub(in crate::tools) async fn reasons_of(&self, node: &Node) -> Outcome<Vec<Value>> {
        if let NodePath::Direct(address) = self.path_to(node).await {
            return self.reasons(address).await;
        }
        let carrier = self.carrier();
        let target = relayed(node, READY);
        let (carrier, token) = self
            .logins
            .bearer(&self.web, carrier, node.replica_id)
            .await;
        self.web
            .exchange(carrier, Request::get(&target), token.as_deref())
            .await
            .map(reasons_in)
    }

    /// Where the node was found, else what it advertises.
    pub(in crate::tools) async fn address_of(&self, node: &Node) -> Option<SocketAddr> {
        let node_path = self.known.lock().paths.get(&node.replica_id).copied();
        match node_path {
            Some(NodePath::Direct(address)) => Some(address),
            _ if node.http == 0 => None,
            _ => look_up(node.hosts.first()?, node.http).await.ok(),
        }
    }

    pub(super) async fn direct_addresses(&self) -> Vec<SocketAddr> {
        let list = self.list();
        let paths = join_all(list.nodes.iter().map(|node| self.path_to(node))).await;
        let direct = paths.into_iter().filter_map(|node_path| match node_path {
            NodePath::Direct(address) => Some(address),
            NodePath::Relayed => None,
        });
        direct.collect()
    }

    pub(super) fn is_primary_relayed(&self) -> bool {
        let known = self.known.lock();
        known
            .list
            .primary
            .is_some_and(|primary| known.paths.get(&primary) == Some(&NodePath::Relayed))
    }

    pub(super) fn forget_way(&self, node: &Node) {
        self.known.lock().paths.remove(&node.replica_id);
    }

    pub(super) async fn path_to(&self, node: &Node) -> NodePath {
        if let Some(node_path) = self.known.lock().paths.get(&node.replica_id) {
            return *node_path;
        }
        let can_check = node.http != 0 && self.web.identity.get().is_some();
        let hosts = node.hosts.iter().filter(|_| can_check);
        let named = hosts.map(|host| (host.clone(), node.http));
        let given = self
            .seeds()
            .into_iter()
            .map(|seed| (seed.ip().to_string(), seed.port()));
        let probe = |(host, port): (String, u16)| {
            Box::pin(async move {
                let address = look_up(&host, port).await.map_err(drop)?;
                self.web.record_name(address, &host);
                let is_node = self.is_at(node, address).await;
                is_node.then_some(address).ok_or(())
            })
        };
        let probes = Vec::from_iter(named.chain(given).map(probe));
        // There are no seeds while the name in a profile does not resolve.
        let found = if probes.is_empty() {
            Err(())
        } else {
            select_ok(probes).await
        };
        let node_path = found.map_or(NodePath::Relayed, |(address, _)| NodePath::Direct(address));
        self.known.lock().paths.insert(node.replica_id, node_path);
        node_path
    }

    async fn is_at(&self, node: &Node, address: SocketAddr) -> bool {
        if self.web.balancers.has(address) || self.web.check_privacy(address).is_err() {
            return false;
        }
        let is_given = self.seeds().contains(&address);
        match self.web.public(address, "/health/node", PROBE_LIMIT).await {
            Ok((200, body)) => {
                let told = parsed(&body);
                let identities = self.web.identity.get().zip(told["identity"].as_str());
                identities.map_or(is_given, |(meant, found)| is_same(meant, found))
                    && told["mark"] == *node.mark
                    && self.leads_only_to(node, address).await
            }
            Err(refusal @ Error::Tls(_)) => {
                self.known.lock().untrusted.insert(node.replica_id, refusal);
                false
            }
            _ => false,
        }
    }
}
