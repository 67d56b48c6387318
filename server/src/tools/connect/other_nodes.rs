//! The other nodes that a profile remembers, so that it works while its own node is down.
//!
//! The user did not type these addresses, and another server may have them by now. So a command
//! uses them only after the typed addresses have failed, with the same TLS settings, and sends a
//! credential only to a node that has shown the identity which the cluster had at the login.

use std::net::SocketAddr;

use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::address::look_up_all;
use super::http::{HttpClient, PROBE_LIMIT};
use super::nodes::NodePath;
use super::{Address, Cluster, Node, parsed};
use crate::core::cluster_identity::is_same;
use crate::driver::os::runtime::block_on;

/// The nodes that answered at a login, without those whose addresses the user typed.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(in crate::tools) struct OtherNodes {
    identity: String,
    /// `HOST:PORT`. The scheme is always that of the typed addresses.
    pub(in crate::tools) addresses: Vec<String>,
}

impl OtherNodes {
    /// The addresses that lead to the same cluster now. If there is one, every later request of
    /// `web` names the identity.
    pub(super) async fn confirmed(&self, web: &HttpClient) -> Vec<SocketAddr> {
        let checks = self.addresses.iter().map(|text| self.check(web, text));
        let found = Vec::from_iter(join_all(checks).await.into_iter().flatten());
        if !found.is_empty() {
            web.identity.get_or_init(|| self.identity.clone());
        }
        found
    }

    async fn check(&self, web: &HttpClient, text: &str) -> Option<SocketAddr> {
        let remembered: Address = text.parse().ok()?;
        for address in look_up_all(&remembered.host, remembered.port).await.ok()? {
            web.record_name(address, &remembered.host);
            if let Ok((200, body)) = web.public(address, "/health/node", PROBE_LIMIT).await
                && let Some(found) = parsed(&body)["identity"].as_str()
                && is_same(&self.identity, found)
            {
                return Some(address);
            }
        }
        None
    }
}

impl Cluster {
    /// The nodes for a new profile to remember. There are none unless each typed address is a
    /// node's own: a user who goes through a proxy or a tunnel does not mean to go around it.
    pub(in crate::tools) fn other_nodes(&self) -> OtherNodes {
        block_on(self.find_other_nodes()).unwrap_or_default()
    }

    async fn find_other_nodes(&self) -> Option<OtherNodes> {
        let identity = self.web.identity.get()?.clone();
        let list = self.list();
        let mut others = Vec::from_iter(&list.nodes);
        for typed in &self.settings.addresses {
            let owner = owner_of(typed, &list.nodes).await?;
            others.retain(|node| node.replica_id != owner.replica_id);
        }
        let paths = join_all(others.iter().map(|node| self.path_to(node))).await;
        let mut addresses = Vec::new();
        for node_path in paths {
            let NodePath::Direct(address) = node_path else {
                continue;
            };
            // A load balancer has taken the place of the typed node.
            if self.seeds().contains(&address) {
                return None;
            }
            // A name lasts longer than its IP address, and the certificate may have only the name.
            addresses.push(match self.web.name_of(address) {
                Some(name) => format!("{name}:{}", address.port()),
                None => address.to_string(),
            });
        }
        Some(OtherNodes {
            identity,
            addresses,
        })
    }
}

/// The node that has `typed` as its address in the roster. An address that several nodes advertise
/// is a load balancer's.
async fn owner_of<'a>(typed: &Address, nodes: &'a [Node]) -> Option<&'a Node> {
    let resolved = look_up_all(&typed.host, typed.port)
        .await
        .unwrap_or_default();
    let mut owners = Vec::new();
    for node in nodes.iter().filter(|node| node.http == typed.port) {
        for host in &node.hosts {
            let own = look_up_all(host, node.http).await.unwrap_or_default();
            if host.eq_ignore_ascii_case(&typed.host) || own.iter().any(|it| resolved.contains(it))
            {
                owners.push(node);
                break;
            }
        }
    }
    match owners[..] {
        [owner] => Some(owner),
        _ => None,
    }
}
