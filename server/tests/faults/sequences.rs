//! Short sequences of ordinary events on three nodes, in which a replica must know its place in the
//! log. Node 0 leads at the beginning of each.

use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use super::load::Load;
use super::record::TOPICS;
use super::site::Site;
use crate::support::deployment::Setup;
use crate::support::files::copy_directory;

const RING: &str = "IGGY_PARTITION_EVICTED_RING_CAPACITY";
/// Several times what a backup takes to learn of a commit and to write it.
const FLUSH: Duration = Duration::from_secs(1);

fn default_timers() -> Setup {
    Setup {
        timers: "",
        ..Setup::new(3)
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_purge_during_an_election_takes_no_later_message() {
    let mut it = Site::bare(default_timers(), &[], 1);
    it.cluster.stop(&[1]);
    it.create_topics();
    it.write(30);
    it.cluster.stop(&[0]);
    it.cluster.start(1);
    TOPICS.into_iter().for_each(|topic| it.purge(topic));
    // Node 1 has never had the partitions, and gets the time to join their elections.
    thread::sleep(Duration::from_secs(5));
    it.cluster.start(0);
    it.write(50);
    it.wait_equal();
    it.cluster.stop(&[1]);
    it.cluster.start(1);
    it.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_stop_in_turn_under_load_lose_nothing() {
    let mut it = Site::bare(Setup::new(3), &[], 4);
    it.create_topics();
    it.write(1);
    let load = Load::start(&it, 1);
    load.hurry_during(|| {
        for node in [2, 1, 0] {
            thread::sleep(Duration::from_millis(500));
            it.cluster.stop(&[node]);
        }
    });
    drop(load);
    it.cluster.start_each(&[1, 2]);
    it.write(3);
    it.cluster.start(0);
    it.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_consumer_offset_reaches_the_node_that_was_stopped() {
    let mut it = Site::start(Setup::new(3), &[]);
    it.write(100);
    it.store(10);
    it.wait_equal();
    it.cluster.stop(&[2]);
    it.store(90);
    it.wait_held(&[0, 1]);
    it.cluster.stop(&[0, 1]);
    it.cluster.start_all();
    it.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_crash_and_two_cuts_keep_what_two_nodes_have_written() {
    let setup = Setup {
        proxies: true,
        ..Setup::new(3)
    };
    let mut it = Site::start(setup, &[(RING, "32")]);
    let isolate = |it: &Site, node| {
        it.cluster.hold_links(|from, to| from == node || to == node);
        it.cluster.reset_links(&[0, 1, 2]);
    };
    it.write(10);
    // More ops than the ring holds, and none of them adds a message.
    (0..50).for_each(|_| it.store(5));
    it.wait_equal();
    isolate(&it, 1);
    it.client.at(0);
    it.write(4);
    it.wait_held(&[0, 2]);
    thread::sleep(2 * FLUSH);
    it.cluster.kill(&[2]);
    isolate(&it, 0);
    it.cluster.start(2);
    it.cluster.primary_among(&[1, 2]);
    // For the elections of the partitions, which may or may not end.
    thread::sleep(Duration::from_secs(4));
    it.cluster.reset_links(&[0]);
    it.cluster.hold_links(|_, _| false);
    it.write(1);
    it.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_wiped_primary_of_an_idle_partition_is_refilled() {
    let mut it = Site::start(Setup::new(3), &[(RING, "4")]);
    it.write(30);
    it.wait_equal();
    thread::sleep(FLUSH);
    it.cluster.kill(&[0]);
    it.cluster.wipe(0);
    it.cluster.start(0);
    it.finish();
}

/// Takes a copy of each node's folder in this order, as a snapshot of its volume would be, with
/// writes in between. Then all nodes come back from their copies.
fn restore_snapshots(order: [usize; 3]) {
    let mut it = Site::start(default_timers(), &[]);
    let copy = |it: &Site, node: usize| it.cluster.folder().join(format!("copy-{node}"));
    for (step, node) in (0..).zip(order) {
        it.write(10);
        it.store(10 * step);
        it.wait_equal();
        thread::sleep(FLUSH);
        it.cluster.signal(node, Signal::STOP);
        let (from, to) = (it.cluster.data(node), copy(&it, node));
        copy_directory(&from, &to);
        it.cluster.signal(node, Signal::CONT);
    }
    it.cluster.kill(&order);
    for node in order {
        it.cluster.wipe(node);
        std::fs::rename(copy(&it, node), it.cluster.data(node)).expect("the copy is there");
    }
    it.cluster.start_all();
    it.write(5);
    it.finish();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn of_snapshots_the_newest_wins_if_the_next_primary_has_the_oldest() {
    restore_snapshots([1, 2, 0]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn of_snapshots_the_newest_wins_if_the_last_node_has_it() {
    restore_snapshots([0, 1, 2]);
}
