//! Producers for `tests/netns/run.py`, which breaks the network under them: addresses as arguments,
//! commands on standard input, one line of answer for each.
//!
//! ```text
//! served     waits until every partition has acknowledged some batches more; milliseconds
//! finish     stops, reads everything from each node itself, and compares; "intact"
//! ```
//!
//! A promise that is not kept ends the process with an error.

use std::io::{BufRead as _, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use crate::support::producers::Producers;
use crate::support::raw_client::RawClient;
use crate::support::readback::Nodes;
use crate::support::wait_until;

const LOGIN_LIMIT: Duration = Duration::from_secs(40);

/// The client addresses of the nodes that `run.py` has started.
struct Hosts(Vec<SocketAddr>);

impl Nodes for Hosts {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn connect(&mut self, node: usize) -> RawClient {
        wait_until(&format!("a login at node {node}"), LOGIN_LIMIT, || {
            RawClient::login(self.0[node]).map_err(|error| error.to_string())
        })
    }

    /// The processes belong to `run.py`. A node that has exited fails its login here.
    fn assert_alive(&mut self) {}
}

#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
pub(crate) async fn serve(seed: u64, addresses: Vec<SocketAddr>) {
    let mut load = Producers::steady(&addresses, seed, 20).await;
    say("started");
    let mut lines = std::io::stdin().lock().lines();
    loop {
        match lines.next().and_then(Result::ok).as_deref() {
            Some("served") => {
                let waited = load.wait_served("service").await;
                say(&waited.as_millis().to_string());
            }
            Some("finish") => {
                load.finish_and_check(&mut Hosts(addresses)).await;
                say("intact");
                return;
            }
            Some(other) => panic!("no command: {other}"),
            None => return,
        }
    }
}

fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")
        .and_then(|()| out.flush())
        .expect("somebody listens");
}
