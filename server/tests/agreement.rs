//! One node differs from the others in a setting, its clock or its disk, and rights end with what
//! they name. With real processes.

mod leader;
mod reliance;
mod rights;
mod settings;
mod time;

use serde_json::{Value, json};

use crate::backup::site::Site;

use crate::support::dev_cluster::text;
use crate::support::web::{WebAnswer, WebRequest};
use crate::support::{server, shim};

/// Nodes with the topics, of which `node` loads a shim.
fn with_shim(nodes: usize, node: usize, variables: &[(&str, &str)]) -> (Site, shim::Shim) {
    let (mut site, shim) = (Site::new(nodes), shim::Shim::new());
    site.cluster.preload(node, &shim.variables());
    for (name, value) in variables {
        site.cluster.set_all(name, value);
    }
    site.start();
    site.create_topics();
    (site, shim)
}

/// One HTTP request, as `METHOD /target`, repeated while the node answers 503.
fn http(site: &mut Site, node: usize, bearer: &str, line: &str, body: &Value) -> WebAnswer {
    let (method, target) = line.split_once(' ').unwrap();
    let request = WebRequest::new(method, target, Some(bearer).filter(|it| !it.is_empty()));
    site.cluster.ask_until_served(node, request, body)
}

/// The token of a login, unless it is refused.
fn log_in(site: &mut Site, node: usize, name: &str, password: &str) -> Option<String> {
    let body = json!({ "username": name, "password": password });
    http(site, node, "", "POST /users/login", &body).token()
}

/// Waits until a node names this reason for not being ready; the reason.
pub(crate) fn wait_reason(site: &mut Site, node: usize, code: &str) -> Value {
    site.cluster.wait(code, |cluster| {
        let answer = cluster.get(node, "/health/ready", None)?.json();
        let mut reasons = answer["reasons"].as_array().into_iter().flatten();
        reasons
            .find(|it| it["code"] == code)
            .cloned()
            .ok_or(answer.to_string())
    })
}

/// Waits until one of these nodes leads all groups.
pub(crate) fn one_leader_among(site: &mut Site, nodes: &[usize]) -> usize {
    site.cluster.wait("one node to lead all groups", |cluster| {
        let mut led = Vec::new();
        for node in nodes {
            let report = cluster.report(*node)?;
            let partitions = &report["partitions"];
            let leads_all =
                report["metadata"]["leads"] == true && partitions["led"] == partitions["groups"];
            if leads_all && report["ready"] == true {
                return Ok(*node);
            }
            led.push(partitions["led"].clone());
        }
        Err(format!("nodes {nodes:?} lead {led:?} partitions"))
    })
}

/// Runs a subcommand as root against a node; whether it succeeds, and what it prints.
pub(crate) fn command(site: &Site, node: usize, words: &[&str]) -> (bool, String) {
    let program = std::process::Command::new(server::program_under_test());
    let mut command = server::as_root(program, site.cluster.ports(node).http.address, words);
    let output = command.output().expect("the command runs");
    (output.status.success(), text(&output))
}
