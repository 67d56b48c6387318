//! The same applications run through every failure and procedure.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use crate::applications::Run;
use crate::procedures::{Event, FAILURES, Nodes, OLD_COPIES, Offsets, REPAIRS, ROUTINES};
use crate::site::{Site, Way};

impl Nodes for Site {
    fn folder(&self) -> &Path {
        self.folder.path()
    }

    fn data(&self, node: usize) -> PathBuf {
        self.data(node)
    }

    fn program(&self) -> PathBuf {
        self.nodes[0].program.clone()
    }

    fn http(&self, node: usize) -> SocketAddr {
        self.nodes[node].http.address
    }

    fn set(&mut self, node: usize, variable: &str, value: &str) {
        let variables = &mut self.nodes[node].variables;
        variables.insert(variable.into(), value.into());
        variables.retain(|_, value| !value.is_empty());
    }

    fn start(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.launch(*node));
    }

    fn stop(&mut self, nodes: &[usize]) {
        self.end_all(nodes, Signal::TERM);
    }

    fn kill(&mut self, nodes: &[usize]) {
        self.end_all(nodes, Signal::KILL);
    }

    fn leader(&mut self) -> usize {
        Site::leader(self)
    }
}

async fn run_through(events: &[Event]) {
    let mut run = Run::start(3, Way::Tcp, false).await;
    for event in events {
        let (name, offsets) = event.happen(&mut run.site);
        run.ledger().acknowledged.clear();
        match offsets {
            Offsets::New => run.goes_on(name),
            Offsets::Reused => run.reads_all_partitions(name),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_go_on_when_views_go_back() {
    run_through(&[OLD_COPIES]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: scripts/test-long procedures"]
async fn applications_run_through_every_failure() {
    run_through(FAILURES).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: scripts/test-long procedures"]
async fn applications_run_through_every_routine() {
    run_through(ROUTINES).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: scripts/test-long procedures"]
async fn applications_run_through_every_repair() {
    run_through(REPAIRS).await;
}
