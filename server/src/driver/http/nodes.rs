//! The routes by which a tool works through any one node: they list and identify the other nodes,
//! and relay or tunnel to those that the caller cannot reach.
//!
//! Neither a relay nor a tunnel gives the caller a permission. A relayed request carries the
//! caller's token, and through a tunnel the caller logs in as any TCP client does.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use biplane_metadata_plane::Freshness;
use biplane_metadata_plane::options::Durability;
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use serde::{Deserialize, Serialize};
use trillium_http::Method;

use super::Web;
use super::answer::Answer;
use super::call::{Call, Caller, Head};
use super::forward::peer_request;
use super::handlers::Served;
use super::peer::PeerOutcome;
use super::places::Taken;
use super::route::Endpoint;
use crate::config::{Config, Member};
use crate::core::cluster_identity;
use crate::driver::limits::Client;
use crate::driver::net::hosts::{Host, Peer};
use crate::driver::os::runtime::{self, TcpStream};

const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// Bytes that a tunnel holds in each direction.
const TUNNEL_BUFFER: usize = 64 << 10;

/// This node's TCP listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientPort {
    /// Where the node itself reaches it.
    ip: IpAddr,
    has_tls: bool,
}

impl ClientPort {
    pub(crate) fn of(config: &Config) -> Self {
        let listens = config.tcp.address.parse().map(|it: SocketAddr| it.ip());
        let ip = match listens {
            Ok(ip) if !ip.is_unspecified() => ip,
            // `::` includes IPv4, and the host may lack `::1`.
            _ => Ipv4Addr::LOCALHOST.into(),
        };
        Self {
            ip,
            has_tls: config.tcp.tls.enabled,
        }
    }
}

/// The answer to `GET /cluster/nodes`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct NodeList {
    pub(crate) cluster: String,
    /// The cluster's identity. Unlike the name, it is unique.
    pub(crate) identity: Option<String>,
    /// The replica id of the node that answers.
    pub(crate) node: u8,
    /// That of the metadata primary.
    pub(crate) primary: Option<u8>,
    /// A majority has confirmed that this node has all metadata.
    pub(crate) current: bool,
    pub(crate) tcp_tls: bool,
    pub(crate) request_size_max: u32,
    /// This node lets a user who may only send or poll look that stream and topic up.
    #[serde(default)]
    pub(crate) narrow_lookups: bool,
    /// This node ends the sessions of a deleted token.
    #[serde(default)]
    pub(crate) ends_token_sessions: bool,
    /// This node refuses the HTTP tokens of a user whose access was ended.
    #[serde(default)]
    pub(crate) ends_user_access: bool,
    /// This node serves sends, and writes of external offsets, that expect a partition's end.
    #[serde(default)]
    pub(crate) conditional_sends: bool,
    /// This node has `partition.default_durability = "replicated"`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replicated_by_default: bool,
    /// This node refuses applications because of `biplane freeze`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) frozen: bool,
    pub(crate) nodes: Vec<NodeEntry>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeEntry {
    pub(crate) name: String,
    pub(crate) replica_id: u8,
    /// The host that is advertised to the caller, then the one that other nodes use.
    pub(crate) hosts: Vec<String>,
    pub(crate) http: u16,
    pub(crate) tcp: u16,
    /// What it answers at `/health/node`.
    pub(crate) mark: String,
}

fn unreachable_node() -> Answer {
    Answer::transport(502, "unreachable_node", "That node does not answer")
}

fn busy() -> Answer {
    Answer::transport(503, "forward_busy", "Too many requests are being forwarded")
}

/// What a relayed request asks for, if that is allowed.
fn relay_target(head: &Head) -> Option<String> {
    let target = head.query_value("target")?;
    let is_path = target.starts_with('/') && target.bytes().all(|byte| byte.is_ascii_graphic());
    let is_read =
        head.method == Method::Get || head.method == Method::Post && target.starts_with("/backup/");
    (is_path && is_read && !head.forwarded).then(|| target.into_owned())
}

impl Web {
    /// A digest of names, because the route is public.
    fn mark_of(&self, member: &Member) -> String {
        let names = format!("{:?} {:?}", self.identity.cluster_name, member.name);
        blake3::hash(names.as_bytes()).to_hex()[..32].to_owned()
    }

    /// Tells a tool whether an address leads to the node it wants, before it sends a credential.
    pub(super) fn node_mark(&self) -> Answer {
        let own = self.identity.member(self.identity.replica);
        let mark = own.map(|member| self.mark_of(member));
        Answer::json(&serde_json::json!({ "mark": mark, "identity": self.cluster_identity() }))
            .without_view()
    }

    fn cluster_identity(&self) -> Option<String> {
        self.status.cluster.lock().as_ref().map(ToString::to_string)
    }

    /// Refuses a request that is meant for another cluster, or may be.
    pub(super) fn check_cluster(&self, meant: &str) -> Result<(), Answer> {
        match self.cluster_identity() {
            Some(own) if cluster_identity::is_same(meant, &own) => Ok(()),
            Some(own) => {
                let reason = format!("This address leads to another cluster, {own}");
                Err(Answer::transport(421, "other_cluster", &reason))
            }
            None => Err(Answer::no_answer()),
        }
    }

    fn peer(&self, member: &Member) -> Option<&Peer> {
        self.roster.iter().find(|it| it.replica == member.replica)
    }

    pub(super) fn nodes(&self, call: &Call, caller: &Caller) -> Answer {
        let entry = |member: &Member| {
            let mut hosts = vec![member.address_for(call.head.peer.ip()).to_owned()];
            hosts.extend(self.peer(member).map(|peer| peer.host.to_string()));
            hosts.dedup();
            NodeEntry {
                name: member.name.clone(),
                replica_id: member.replica.0,
                hosts,
                http: member.ports.http,
                tcp: member.ports.tcp,
                mark: self.mark_of(member),
            }
        };
        Answer::json(&NodeList {
            cluster: self.identity.cluster_name.clone(),
            identity: self.cluster_identity(),
            node: self.identity.replica.0,
            primary: self.status.primary(),
            current: caller.freshness == Freshness::Current,
            tcp_tls: self.client_port.has_tls,
            request_size_max: self.message_size_max,
            narrow_lookups: true,
            ends_token_sessions: true,
            ends_user_access: true,
            conditional_sends: true,
            replicated_by_default: self.default_durability == Durability::Replicated,
            frozen: self.status.is_frozen(),
            nodes: self.identity.roster.iter().map(entry).collect(),
        })
    }

    fn named_member(&self, replica_id: &str) -> Result<&Member, Answer> {
        let mut members = self.identity.roster.iter();
        let found = members.find(|it| replica_id.parse() == Ok(it.replica.0));
        found.ok_or_else(Answer::not_found)
    }

    /// Makes a request that is to be relayed to this very node the one that it carries. Behind a
    /// load balancer the caller cannot choose who relays.
    pub(super) fn unwrap_own_relay(&self, head: &mut Head) {
        let named = head
            .path
            .strip_prefix("/cluster/nodes/")
            .and_then(|rest| rest.strip_suffix("/http")?.parse().ok());
        if named == Some(self.identity.replica.0)
            && let Some(target) = relay_target(head)
        {
            let (path, query) = target.split_once('?').unwrap_or((&target, ""));
            head.path = path.to_owned();
            head.query = query.to_owned();
            head.forwarded = true;
        }
    }

    /// Relays a read to another node, for one hop.
    pub(super) async fn relay(&self, call: &Call, caller: &Caller) -> Served {
        let member = self.named_member(call.parameter(0))?;
        let Some(target) = relay_target(&call.head) else {
            let reason = "target must be the path of a GET, or of a POST below /backup/";
            return Err(Answer::transport(400, "bad_target", reason));
        };
        let place = self.forwards_in_flight.take(Endpoint::Relay, caller);
        let _place = place.ok_or_else(busy)?;
        match self
            .send_to_peer(member.replica, &peer_request(&self.tokens, call, &target))
            .await
        {
            PeerOutcome::Answered(answer) => Ok(answer),
            _ => Err(unreachable_node()),
        }
    }

    /// Connects to the TCP port of a node, which may be this one.
    pub(super) async fn open_tunnel(
        &self,
        replica_id: &str,
        caller: &Caller,
        is_upgrade: bool,
    ) -> Result<(Answer, Tunnel), Answer> {
        let member = self.named_member(replica_id)?;
        if !is_upgrade {
            let reason = "Send `Upgrade: iggy` over HTTP/1.1";
            return Err(Answer::transport(426, "upgrade_required", reason));
        }
        let place = self.forwards_in_flight.take(Endpoint::Tunnel, caller);
        let place = place.ok_or_else(busy)?;
        let own = Host::Address(self.client_port.ip);
        let host = self.peer(member).map_or(&own, |peer| &peer.host);
        let ips = host.resolve_for_request().await.unwrap_or_default();
        for ip in ips.into_iter().filter(|_| member.ports.tcp != 0) {
            let connect = TcpStream::connect(SocketAddr::new(ip, member.ports.tcp));
            if let Some(Ok(port)) = runtime::timeout(CONNECT_LIMIT, connect).await {
                let _ = port.set_nodelay(true);
                let answer = Answer::empty(101).with("connection", "upgrade");
                let tunnel = Tunnel {
                    port,
                    _place: place,
                };
                return Ok((answer.with("upgrade", "iggy").without_view(), tunnel));
            }
        }
        Err(unreachable_node())
    }
}

/// A connection to a node's TCP port, with its place among the forwarded requests.
pub(super) struct Tunnel {
    port: TcpStream,
    _place: Taken,
}

impl Tunnel {
    /// Copies both ways until one side ends.
    pub(super) async fn join(self, caller: impl AsyncRead + AsyncWrite + Unpin, client: &Client) {
        let (requests, replies) = caller.split();
        let inward = Box::pin(copy(requests, self.port.clone(), client));
        let outward = Box::pin(copy(self.port.clone(), replies, client));
        futures::future::select(inward, outward).await;
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    client: &Client,
) -> std::io::Result<()> {
    let mut buffer = vec![0; TUNNEL_BUFFER];
    loop {
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        client.record_activity();
        to.write_all(&buffer[..count]).await?;
        to.flush().await?;
    }
}
