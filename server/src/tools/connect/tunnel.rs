//! Opens a link to one node: first as a tunnel through the HTTP port that the user named, and then
//! directly to the TCP port if that is possible.
//!
//! The login uses the tunnel, which is known to lead to the right cluster. The session is bound at
//! the TCP port only after that port has shown the cluster's identity. So behind a forwarded port,
//! another server that listens at the advertised address gets neither a secret nor the messages.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_rustls::pki_types::ServerName;
use futures_rustls::rustls;

use super::address::look_up_all;
use super::error::Silence;
use super::http::{PROBE_LIMIT, refusal};
use super::link::{self, Client, Link, Stream};
use super::nodes::{LIST, NodePath};
use super::{Cluster, Error, Node, Outcome, Request};
use crate::core::cluster_identity::KEYWORD;
use crate::driver::net::tls::{self, TlsError};
use crate::driver::os::runtime::block_on;
use crate::tools::words;

/// How long a node may be silent before its link is given up.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// Largest head of the answer to an upgrade.
const HEAD_MAX: usize = 8 << 10;

/// The ports that a link may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::tools) enum Ports {
    /// A firewall may silently drop connections to the TCP port. A command that otherwise needs
    /// only HTTP must not wait for that.
    HttpOnly,
    HttpOrTcp,
}

impl Cluster {
    pub(super) fn link_to(&self, node: &Node, client: &Arc<Client>, ports: Ports) -> Outcome<Link> {
        if node.tcp == 0 {
            let why = "serves no TCP clients (tcp.enabled), or runs an earlier release";
            return Err(format!("node {:?} {why}", node.name).into());
        }
        let node_path = block_on(self.path_to(node));
        let credentials = self.settings.credential.encode()?;
        let link = match (
            self.tunnel(node, node_path),
            self.tcp_address(node, node_path),
        ) {
            (tunnel, _) if ports == Ports::HttpOnly => {
                tunnel.and_then(|tunnel| Link::log_in(tunnel, client, &credentials))
            }
            (Ok(tunnel), direct) => Link::log_in(tunnel, client, &credentials).map(|link| {
                let bound = direct.map(|address| link.bind(self.dial_tcp(address)?));
                bound.and_then(Result::ok).unwrap_or(link)
            }),
            // A proxy has refused the upgrade, or has passed the request on without it.
            (
                Err(Error::Refused {
                    address,
                    status: status @ (400 | 403 | 426 | 501),
                    id: 0,
                    ..
                }),
                direct,
            ) => {
                let cause = format!("the proxy at {address} passes no `Upgrade: iggy` ({status})");
                self.dial_past_proxy(node, direct, &cause)
                    .and_then(|stream| Link::log_in(stream, client, &credentials))
            }
            // The node has reached its limit of tunnels.
            (Err(Error::Refused { status: 503, .. }), Some(address)) => self
                .dial_tcp(address)
                .and_then(|stream| Link::log_in(stream, client, &credentials)),
            (Err(error), _) => Err(error),
        };
        link.inspect_err(|_| self.forget_way(node))
    }

    /// The TCP port at an address that the node advertises, or else at `direct`.
    fn dial_past_proxy(
        &self,
        node: &Node,
        direct: Option<SocketAddr>,
        cause: &str,
    ) -> Outcome<Box<dyn Stream>> {
        let dead_end = |why: &str| {
            Error::from(format!(
                "{cause}, and the TCP port of node {:?} {why}. Let the proxy pass that header, as \
                 docs/reference/proxies.md shows, or give a node's own address",
                node.name
            ))
        };
        if self.web.has_tls && !self.list().tcp_tls {
            return Err(dead_end("has no TLS"));
        }
        if self.web.identity.get().is_none() {
            return Err(dead_end("cannot show which cluster it belongs to"));
        }
        let advertised = node.hosts.iter().flat_map(|host| {
            let found = block_on(look_up_all(host, node.tcp)).unwrap_or_default();
            found
                .into_iter()
                .inspect(move |address| self.web.record_name(*address, host))
        });
        let mut tried = Vec::new();
        let mut troubles = Vec::new();
        for address in advertised.chain(direct) {
            if tried.contains(&address) {
                continue;
            }
            tried.push(address);
            match self.dial_tcp(address) {
                Ok(stream) => {
                    if !self.has_passed_proxy.swap(true, Relaxed) {
                        words::complain(format_args!("{cause}; using the nodes' TCP ports"));
                    }
                    return Ok(stream);
                }
                Err(error) => troubles.push(format!(" ({address}: {error})")),
            }
        }
        // A node that is down is no fault of the proxy, and another node takes over.
        block_on(self.get(node, LIST))?;
        let error = dead_end(&format!("is out of reach{}", troubles.concat()));
        Err(if self.has_passed_proxy.load(Relaxed) {
            Error::Broken(io::Error::other(error.to_string()))
        } else {
            error
        })
    }

    /// None where TCP would lack the TLS that the user asked for, or cannot be checked.
    fn tcp_address(&self, node: &Node, node_path: NodePath) -> Option<SocketAddr> {
        self.web.identity.get()?;
        match node_path {
            NodePath::Direct(_) if self.web.has_tls && !self.list().tcp_tls => None,
            NodePath::Direct(address) => Some(SocketAddr::new(address.ip(), node.tcp)),
            NodePath::Relayed => None,
        }
    }

    fn dial_tcp(&self, address: SocketAddr) -> Outcome<Box<dyn Stream>> {
        let identity = self
            .web
            .identity
            .get()
            .ok_or_else(|| Error::NoAnswer(Silence::at([address])))?;
        if !self.list().tcp_tls {
            let remedy = "Turn on tcp.tls at the nodes";
            self.settings.clear_text.check(address, remedy)?;
        }
        let dial = |name| {
            let stream = link::dial(address, None, ANSWER_LIMIT).map_err(broken)?;
            if self.list().tcp_tls {
                link::secure(stream, self.web.trust(), name).map_err(broken)
            } else {
                Ok(stream)
            }
        };
        // A certificate may name the host or only its IP address.
        let stream = match dial(self.web.names(address).1) {
            Err(Error::Tls(_)) if self.web.name_of(address).is_some() => dial(address.ip().into()),
            dialed => dialed,
        };
        Link::check_cluster(stream?, identity)
    }

    fn tunnel(&self, node: &Node, node_path: NodePath) -> Outcome<Box<dyn Stream>> {
        match self.open_tunnel(node, node_path) {
            // The token has ended just after its check, as at a rise of the feature level.
            Err(error) if error.has_status(401) && self.has_password() => {
                self.open_tunnel(node, node_path)
            }
            opened => opened,
        }
    }

    fn open_tunnel(&self, node: &Node, node_path: NodePath) -> Outcome<Box<dyn Stream>> {
        let address = match node_path {
            NodePath::Direct(address) => address,
            NodePath::Relayed => self.carrier(),
        };
        // This renews a token that has expired.
        block_on(self.at(address, Request::get(LIST)))?;
        let token = self.web.bearer(address).unwrap_or_default();
        let (host, server_name) = self.web.names(address);
        let meant =
            self.web.identity.get().map(|identity| {
                format!("{KEYWORD}: {}\r\n", identity.replace(char::is_control, "?"))
            });
        let head = format!(
            "GET {LIST}/{}/tcp HTTP/1.1\r\nhost: {host}\r\nconnection: upgrade\r\n\
             upgrade: iggy\r\nauthorization: Bearer {}\r\n{}\r\n",
            node.replica_id,
            token.replace(char::is_control, "?"),
            meant.unwrap_or_default(),
        );
        let attempt = || {
            let mut stream = link::dial(address, None, ANSWER_LIMIT).map_err(broken)?;
            if self.web.has_tls {
                stream =
                    link::secure(stream, self.web.trust(), server_name.clone()).map_err(broken)?;
            }
            match upgrade(&mut stream, &head).map_err(broken)? {
                101 => Ok(stream),
                status => {
                    let reason = format!("no way to the TCP port of node {:?}", node.name);
                    Err(refusal(address, status, reason.as_bytes()))
                }
            }
        };
        // A load balancer may pick a dead node, or a node that did not issue the token.
        let mut retries = self.web.retry_budget(address);
        let mut token_attempts = 1..self.web.token_attempts(address);
        let stream = loop {
            let began = Instant::now();
            match attempt() {
                Err(error) if error.has_status(401) && token_attempts.next().is_some() => {}
                // The carrier has timed out on `node`, and so would the next carrier.
                Err(error) if error.has_status(502) && began.elapsed() >= PROBE_LIMIT => {
                    return Err(error);
                }
                Err(error) if error.is_transient() && retries.allows_retry() => {}
                outcome => break outcome?,
            }
        };
        if !self.list().tcp_tls {
            return Ok(stream);
        }
        let trust = match node_path {
            // The node at the other end has connected to itself.
            NodePath::Direct(_) => Arc::new(tls::trusting_the_carrier()),
            NodePath::Relayed => self.web.trust(),
        };
        let name = node
            .hosts
            .first()
            .and_then(|it| ServerName::try_from(it.clone()).ok());
        link::secure(stream, trust, name.unwrap_or(address.ip().into())).map_err(broken)
    }
}

/// The status of the answer. It reads no byte beyond the head.
fn upgrade(stream: &mut Box<dyn Stream>, request: &str) -> io::Result<u16> {
    stream.write_all(request.as_bytes())?;
    stream.flush()?;
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_MAX {
        stream.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(&head).map_err(io::Error::other)?;
    response.code.ok_or(io::ErrorKind::InvalidData.into())
}

/// A certificate that is refused will be refused again.
fn broken(error: io::Error) -> Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(source @ rustls::Error::InvalidCertificate(_)) => {
            let key = "--cert-file";
            let source = source.clone();
            TlsError::Refused { key, source }.into()
        }
        _ => Error::Broken(error),
    }
}
