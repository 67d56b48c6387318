//! Which replica certificates would prevent a node's restart, for `biplane may-stop`.
//!
//! A link outlives the certificate that it began with, so a ready cluster proves nothing.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures_rustls::TlsConnector;
use futures_rustls::pki_types::CertificateDer;
use futures_rustls::rustls::version::TLS13;

use super::expiry::Expiry;
use super::read_chain;
use super::replica::{CA_KEY, KEYS, distrust};
use super::served::flaw;
use super::trust::{Bundle, Trust};
use crate::config::{Config, RosterNode};
use crate::driver::net::hosts::Host;
use crate::driver::os::runtime::{self, TcpStream};

/// How long a replica port may take to show its chain.
const SHOW_LIMIT: Duration = Duration::from_secs(3);

/// A sentence for each chain that a handshake would refuse, among the chain of the node `own` and
/// those of the running peers that it dials.
pub(crate) async fn obstacles_to_rejoin(config: &Config, own: u8) -> Vec<String> {
    let section = &config.cluster.tls;
    if !section.enabled || section.self_signed {
        return Vec::new();
    }
    let bundle = Bundle::read(CA_KEY, Path::new(&section.ca_file), false).ok();
    let obstacle = async |node: &RosterNode| {
        // A restart loads the file. The command may run where it cannot read that file.
        let chain = match read_chain(KEYS.cert_file, Path::new(&section.cert_file)) {
            Ok(chain) if node.replica_id == own => chain,
            _ => shown_by(node).await?,
        };
        let expiry = Expiry::of(&chain, Bundle::certificates(bundle.as_ref()));
        let reason = match expiry.filter(Expiry::has_passed) {
            Some(expiry) => expiry.to_string(),
            None => flaw(chain.first()?, Some(&node.ip))
                .or_else(|| distrust(bundle.as_ref()?, &chain))?,
        };
        Some(format!(
            "node {:?}: {}: {reason}",
            node.name, KEYS.cert_file
        ))
    };
    let mut checks = Vec::new();
    for node in config
        .cluster
        .nodes
        .iter()
        .filter(|node| node.replica_id >= own)
    {
        checks.push(obstacle(node));
    }
    join_all(checks).await.into_iter().flatten().collect()
}

/// The chain at a node's replica port. The node counts this connection as a probe.
async fn shown_by(node: &RosterNode) -> Option<Vec<CertificateDer<'static>>> {
    let connector = TlsConnector::from(Arc::new(Trust::Any.client(&[&TLS13])));
    for ip in Host::new(&node.ip).resolve().await.ok()? {
        let shown = async {
            let socket = TcpStream::connect(SocketAddr::new(ip, node.ports.tcp_replica))
                .await
                .ok()?;
            let session = connector.connect(ip.into(), socket).await.ok()?;
            Some(session.get_ref().1.peer_certificates()?.to_vec())
        };
        if let Some(chain) = runtime::timeout(SHOW_LIMIT, shown).await.flatten() {
            return Some(chain);
        }
    }
    None
}
