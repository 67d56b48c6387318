//! Prepares pass from node to node, and a healthy cluster needs no repair to spread them.

use super::variation::Variation;
use super::workload::RUNTIME;
use crate::support::deployment::{Deployment, Setup};

/// With five nodes, the commit reaches the fourth node of the ring while it still syncs the op.
pub(crate) fn metadata_reaches_the_last_of_five_nodes(_: Variation) {
    const STREAMS: usize = 20;
    let mut cluster = Deployment::new(Setup {
        timers: "heartbeat_timeout = \"2h\"\n",
        ..Setup::new(5)
    });
    cluster.start_all();
    cluster.wait_all_ready();
    cluster.issue_access_token(0);
    let primary = cluster.primary();
    let last = (primary + 4) % 5;
    cluster.stop(&[last]);
    cluster.set(last, "IGGY_CLUSTER_REPAIR_GAP_DEBOUNCE_INTERVAL", "2h");
    cluster.start(last);
    // Also waits for all links, so that no prepare is dropped by accident.
    cluster.wait_status(primary);

    let mut application = cluster.application(primary);
    let mut reader = cluster.raw(last);
    let mut names = (0..).map(|number| format!("stream-{number}"));
    for _ in 0..STREAMS {
        let name = cluster.wait("a new stream", |_| {
            let name = names.next().expect("a name");
            let created = RUNTIME.block_on(application.create_stream(&name));
            created.map(|_| name)
        });
        cluster.wait(&format!("node {last} to list {name}"), |_| {
            let streams = reader.streams().map_err(|error| error.to_string())?;
            let is_listed = streams.contains_key(&name);
            is_listed.then_some(()).ok_or(format!("{streams:?}"))
        });
    }
    RUNTIME.block_on(application.close());
}
