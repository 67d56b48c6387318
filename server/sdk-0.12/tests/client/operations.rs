//! The same applications run through every failure and procedure.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use crate::applications::Run;
use crate::procedures::{Event, FAILURES, Nodes, OLD_COPIES, Offsets, REPAIRS, ROUTINES};
use crate::site::{Site, Way};

impl Nodes for Site {
    fn folder(&self) -> &Path {
        self.nodes.folder()
    }

    fn data(&self, node: usize) -> PathBuf {
        self.nodes.data(node)
    }

    fn program(&self) -> PathBuf {
        self.nodes.binary(0).to_owned()
    }

    fn http(&self, node: usize) -> SocketAddr {
        self.nodes.ports(node).http.address
    }

    fn set(&mut self, node: usize, variable: &str, value: &str) {
        self.nodes.set(node, variable, value);
    }

    fn start(&mut self, nodes: &[usize]) {
        self.nodes.start_each(nodes);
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
