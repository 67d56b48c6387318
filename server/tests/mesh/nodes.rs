//! Deployments whose clients come over TCP alone, and whose links are protected only as a test
//! says, so that two nodes can disagree about it.

use std::time::Duration;

use crate::support::deployment::{Deployment, LOG_FILES, Setup};
use crate::support::wait_until;

/// The shared secret of every test that needs one. Its derived key is a published vector.
pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// How long a boot or an election may take before a test gives up.
const SERVING_LIMIT: Duration = Duration::from_secs(120);
const LINKS: &str = "[message_bus]\nreconnect_period = \"500ms\"\nhandshake_grace = \"2s\"\n";

pub(crate) fn auth(secret: &str) -> String {
    format!("[cluster.auth]\nenabled = true\nshared_secret = \"{secret}\"\n")
}

/// `count` nodes, of which none runs yet.
pub(crate) fn prepared(count: usize, proxies: bool, log_level: &str) -> Deployment {
    let mut nodes = Deployment::new(setup(count, proxies));
    nodes.set_all("RUST_LOG", log_level);
    nodes
}

pub(crate) fn setup(count: usize, proxies: bool) -> Setup {
    let links = if count > 1 { LINKS } else { "" };
    Setup {
        name: "mesh",
        listeners: &[],
        sections: format!("{LOG_FILES}{links}"),
        shared_secret: false,
        proxies,
        patience: SERVING_LIMIT,
        ..Setup::new(count)
    }
}

/// Three nodes with the same `sections`, once they serve.
pub(crate) fn serving(sections: &str, proxies: bool, log_level: &str) -> Deployment {
    started(prepared(3, proxies, log_level), sections)
}

pub(crate) fn started(mut nodes: Deployment, sections: &str) -> Deployment {
    for node in nodes.all() {
        nodes.configure_with(node, sections);
    }
    nodes.start_all();
    nodes.wait_serving();
    nodes
}

/// The metadata primary as `node` names it.
pub(crate) fn primary_named_by(nodes: &mut Deployment, node: usize) -> usize {
    let mut raw = nodes.raw(node);
    wait_until("a primary", SERVING_LIMIT, || {
        let roster = raw.cluster_metadata().map_err(|error| error.to_string())?;
        let primary = roster.iter().position(|entry| entry.is_primary);
        primary.ok_or_else(|| "none is named".to_owned())
    })
}

pub(crate) fn wait_logged(nodes: &Deployment, node: usize, text: &str, limit: Duration) {
    wait_until(&format!("node {node} logs {text}"), limit, || {
        let is_logged = nodes.log(node).contains(text);
        is_logged.then_some(()).ok_or("it does not".to_owned())
    });
}
