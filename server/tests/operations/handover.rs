//! A primary that stops, or that cannot commit, makes way for another.

use std::thread;

use super::readiness::wait_unready;
use super::scenario::{REFUSAL, Scenario};
use super::variation::Variation;

/// No backup misses its primary before a test's deadline, so only a handover resumes the writes.
const NO_HEARTBEAT_TIMEOUT: &str = "heartbeat_timeout = \"2h\"\n";

pub(crate) fn a_stopping_primary_hands_over(variation: Variation) {
    let mut it = Scenario::start_with(variation, |setup| setup.timers = NO_HEARTBEAT_TIMEOUT);
    // Of five nodes a second primary can stop, whose successor need not be the next in line.
    let mut stopped = Vec::new();
    for _ in 1..variation.majority() {
        let primary = it.cluster.primary();
        it.cluster.stop(&[primary]);
        it.wait_served();
        stopped.push(primary);
    }
    it.cluster.start_each(&stopped);
    it.finish();
}

pub(crate) fn a_primary_that_cannot_receive_is_replaced(variation: Variation) {
    let mut it = Scenario::start_with(variation, |setup| setup.proxies = true);
    let deaf = it.cluster.primary();
    let others = it.others(&[deaf]);
    it.cluster.block_inbound(&[deaf]);
    it.cluster.primary_among(&others);
    // The clients still reach the old primary, and must find their way from it.
    it.wait_served();
    wait_unready(&mut it.cluster, deaf, &["no_quorum", "no_primary"]);

    // A node that hears no peer must not raise its view at every timeout and drag the others along.
    let view = |it: &mut Scenario| {
        let report = it.cluster.wait("a report", |cluster| cluster.report(deaf));
        let views = [
            &report["metadata"]["view"],
            &report["partitions"]["view_max"],
        ];
        views.map(|view| view.as_u64().expect("a view"))
    };
    let before = view(&mut it);
    thread::sleep(REFUSAL);
    let after = view(&mut it);
    assert!(
        after[0] <= before[0] + 1 && after[1] <= before[1] + 1,
        "its views rose from {before:?} to {after:?}"
    );
    it.wait_served();
    it.cluster.block_inbound(&[]);
    it.finish();
}
