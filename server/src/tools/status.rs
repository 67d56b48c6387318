//! `biplane status`: what every node of a cluster says about itself, as a table or as JSON, with
//! an exit code for scripts.
//!
//! It asks any node for the cluster's nodes, and then each of them over HTTP.

mod survey;
pub(super) mod table;
pub(super) mod usage;
mod width;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use serde_json::Value;

use crate::driver::print;
use crate::tools::connect::{Access, Cluster, NOT_ASKED, Outcome};
use crate::tools::{terminal, words};

/// Pause between two refreshes.
const WATCH_PERIOD: Duration = Duration::from_secs(2);
/// Every node is ready, all are linked, and all follow the same metadata primary.
const HEALTHY: u8 = 0;
/// The status is unknown: the query failed, or only some nodes were asked and those are healthy.
const FAILED: u8 = 1;
/// The cluster serves, but is degraded: a node or a link is down, a node is not ready, or a node
/// has a serious warning, such as settings that differ from its peers'.
const DEGRADED: u8 = 2;
/// The metadata group has no primary: writes to it wait.
const LEADERLESS: u8 = 3;

#[derive(Args)]
pub(super) struct StatusArgs {
    /// Refresh every two seconds
    #[arg(long)]
    watch: bool,
    /// Print one JSON object, or one a line with --watch
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
}

/// A cluster at one moment.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct ClusterStatus {
    /// Its name.
    cluster: String,
    /// Metadata primary by name: the node that says it leads.
    primary: Option<String>,
    /// The nodes in roster order.
    nodes: Vec<NodeStatus>,
    /// False when the roster could not be read: `nodes` then holds only the node that was asked.
    complete: bool,
}

/// A node at one moment.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
struct NodeStatus {
    /// Its name.
    name: String,
    /// Its HTTP address.
    address: String,
    /// Its report; absent when it gives none.
    report: Option<Value>,
    /// Its free and total disk space, as the text that the node reports.
    disk: Option<(String, String)>,
    /// The same two sizes as numbers.
    disk_free_bytes: Option<u64>,
    disk_total_bytes: Option<u64>,
    /// Why it is not ready, as `/health/ready` lists it.
    reasons: Vec<Value>,
    /// Why there is no report, unless the node does not answer at all.
    problem: Option<String>,
}

impl NodeStatus {
    /// A field of the report; null without one.
    fn field(&self, pointer: &str) -> &Value {
        let report = self.report.as_ref();
        let field = report.and_then(|report| report.pointer(pointer));
        field.unwrap_or(&Value::Null)
    }

    fn is_ready(&self) -> bool {
        self.field("/ready") == true
    }

    fn warnings(&self) -> impl Iterator<Item = &Value> {
        self.field("/warnings").as_array().into_iter().flatten()
    }

    fn has_all_links(&self) -> bool {
        let mut links = self.field("/links").as_array().into_iter().flatten();
        links.all(|link| link["up"] == true)
    }

    fn is_well(&self) -> bool {
        let has_serious_warning = self.warnings().any(|it| it["is_serious"] == true);
        self.is_ready() && self.has_all_links() && !has_serious_warning
    }

    fn is_unasked(&self) -> bool {
        self.problem.as_deref() == Some(NOT_ASKED)
    }

    /// It says that its metadata group has no primary with a quorum.
    fn lacks_metadata_quorum(&self) -> bool {
        const CODES: [&str; 4] = ["no_primary", "no_quorum", "quorum_lost", "awaiting_peers"];
        self.reasons.iter().any(|reason| {
            reason["scope"] == "metadata" && CODES.iter().any(|code| reason["code"] == *code)
        })
    }
}

impl ClusterStatus {
    fn new(cluster: String, nodes: Vec<NodeStatus>) -> Self {
        // Others may still name a node that just died, so only a node's own claim counts. A
        // deposed primary claims an older view.
        let primary = nodes
            .iter()
            .filter(|node| node.field("/metadata/leads") == true && !node.lacks_metadata_quorum())
            .max_by_key(|node| node.field("/metadata/view").as_u64());
        Self {
            cluster,
            primary: primary.map(|node| node.name.clone()),
            nodes,
            complete: true,
        }
    }

    /// Whether all nodes report the same view. A node whose process was paused may briefly report
    /// that it is ready in a stale view.
    fn is_in_one_view(&self) -> bool {
        let reporting = self.nodes.iter().filter(|node| node.report.is_some());
        let mut views = reporting.map(|node| node.field("/metadata/view"));
        let first = views.next();
        views.all(|view| Some(view) == first)
    }

    /// Whether the cluster is fully healthy, so that it is safe to stop any one node.
    fn is_healthy(&self) -> bool {
        self.primary.is_some()
            && self.nodes.iter().all(NodeStatus::is_well)
            && self.is_in_one_view()
    }

    /// Whether every node was asked. If not, the primary may be among the others.
    fn has_asked_all(&self) -> bool {
        self.complete && !self.nodes.iter().any(NodeStatus::is_unasked)
    }

    fn exit_code(&self) -> u8 {
        let leaderless = self.primary.is_none()
            && (self.has_asked_all() || self.nodes.iter().any(NodeStatus::lacks_metadata_quorum));
        let may_be_well = |node: &NodeStatus| node.is_well() || node.is_unasked();
        if leaderless {
            LEADERLESS
        } else if self.is_healthy() {
            HEALTHY
        } else if !self.has_asked_all() && self.nodes.iter().all(may_be_well) {
            FAILED
        } else {
            DEGRADED
        }
    }
}

pub(super) fn run(args: &StatusArgs) -> ExitCode {
    ExitCode::from(watch(args).map_err(words::complain).unwrap_or(FAILED))
}

fn watch(args: &StatusArgs) -> Outcome<u8> {
    let cluster = Cluster::open(args.access.settings()?)?;
    loop {
        let status = survey::survey(&cluster)?;
        if args.json {
            println!("{}", terminal::json(&status));
        } else {
            if args.watch {
                // Clear, and begin at the top.
                print!("\x1b[2J\x1b[H");
            }
            print!("{}", table::text(&status));
        }
        if !args.watch || print::is_closed() || print::has_failed() {
            return Ok(status.exit_code());
        }
        std::thread::sleep(WATCH_PERIOD);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(ready: bool, leads: bool, view: u32, linked: bool) -> NodeStatus {
        let report = json!({
            "ready": ready,
            "metadata": { "leads": leads, "view": view },
            "links": [{ "up": linked }],
        });
        NodeStatus {
            report: Some(report),
            ..NodeStatus::default()
        }
    }

    fn because(code: &str, node: NodeStatus) -> NodeStatus {
        let reasons = vec![json!({ "scope": "metadata", "code": code })];
        NodeStatus { reasons, ..node }
    }

    #[test]
    fn the_exit_code_says_what_is_worst() {
        let code = |nodes| ClusterStatus::new(String::new(), nodes).exit_code();
        let with = |backup| code(vec![node(true, true, 1, true), backup]);
        assert_eq!(with(node(true, false, 1, true)), HEALTHY);
        assert_eq!(with(NodeStatus::default()), DEGRADED);
        assert_eq!(with(node(false, false, 1, true)), DEGRADED);
        assert_eq!(with(node(true, false, 1, false)), DEGRADED, "a link");
        assert_eq!(with(node(true, true, 0, true)), DEGRADED, "an old view");
        assert_eq!(code(vec![node(true, false, 1, true)]), LEADERLESS);
        let cut_off = because("no_quorum", node(false, true, 1, false));
        assert_eq!(code(vec![cut_off]), LEADERLESS);
    }

    #[test]
    fn a_node_that_accepts_no_login_is_judged_by_its_reasons() {
        let code = |node| {
            let mut status = ClusterStatus::new(String::new(), vec![node]);
            status.complete = false;
            status.exit_code()
        };
        let silent = NodeStatus::default;
        assert_eq!(code(because("quorum_lost", silent())), LEADERLESS);
        assert_eq!(code(because("refilling", silent())), DEGRADED);
        assert_eq!(code(silent()), DEGRADED);
    }
}
