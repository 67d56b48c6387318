//! A replica that may have forgotten what it acknowledged neither leads nor votes until it has been
//! refilled.

use std::fs;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use super::scenario::Scenario;
use super::variation::Variation;
use crate::support::Random;
use crate::support::files::copy_directory;

pub(crate) fn an_empty_node_does_not_lead(variation: Variation) {
    forget_and_start_at_once(variation, |it, node| {
        it.cluster.wipe(node);
        it.cluster.start(node);
    });
}

pub(crate) fn a_fresh_node_does_not_lead(variation: Variation) {
    forget_and_start_at_once(variation, |it, node| {
        it.cluster.start_with(node, &["--fresh"]);
    });
}

pub(crate) fn missing_partition_directories_are_refilled(variation: Variation) {
    forget_and_start_at_once(variation, |it, node| {
        // The second partition of each topic keeps its directory.
        for partition in it.load.partitions.iter().filter(|it| it.id == 0) {
            let directory = it.cluster.data(node).join(&partition.directory);
            fs::remove_dir_all(directory).expect("the partition has a directory");
        }
        it.cluster.start(node);
    });
}

/// Kills the target and starts it without its data before its peers have missed it.
fn forget_and_start_at_once(variation: Variation, start: impl Fn(&mut Scenario, usize)) {
    // The default heartbeat timeout leaves the clients time to reach the node as their primary.
    let mut it = Scenario::start_with(variation, |setup| setup.timers = "");
    let node = it.target();
    let mark = it.mark_flushed(&[node]);
    it.cluster.kill(&[node]);
    start(&mut it, node);
    if variation.supervised {
        // A restart in the middle of the refill must not end the protection.
        let millis = Random::new(variation.seed).between(50, 1_000);
        thread::sleep(Duration::from_millis(millis));
        it.cluster.kill(&[node]);
        it.cluster.start(node);
    }
    it.assert_holds(node, &mark);
    it.finish();
}

pub(crate) fn an_empty_node_does_not_vote(variation: Variation) {
    outvote_the_only_copies(
        Scenario::start(variation),
        |_, _| {},
        |it, node| {
            it.cluster.wipe(node);
        },
    );
}

pub(crate) fn a_restored_node_does_not_vote(variation: Variation) {
    let back_up = |it: &mut Scenario, node| {
        it.cluster.stop(&[node]);
        copy_directory(&it.cluster.data(node), &it.cluster.folder().join("copy"));
        it.cluster.start(node);
        it.cluster.wait_status(node);
    };
    outvote_the_only_copies(Scenario::start(variation), back_up, |it, node| {
        it.cluster.wipe(node);
        copy_directory(&it.cluster.folder().join("copy"), &it.cluster.data(node));
        it.cluster.recover(node, &["rejoin"]);
    });
}

/// A bare majority commits writes while the other nodes are frozen. One of that majority forgets
/// them, and the rest of it dies. The nodes that are left are a majority without those writes.
fn outvote_the_only_copies(
    mut it: Scenario,
    prepare: impl Fn(&mut Scenario, usize),
    forget: impl Fn(&mut Scenario, usize),
) {
    let first = it.target();
    let nodes = it.cluster.all_from(first);
    let (majority, frozen) = nodes.split_at(it.variation.majority());
    let (&forgetful, witnesses) = majority.split_last().expect("a majority");
    prepare(&mut it, forgetful);
    // Clients would wait on the frozen nodes for seconds.
    it.load.stop();
    for node in frozen {
        it.cluster.signal(*node, Signal::STOP);
    }
    it.load.use_only(&it.cluster, majority);
    it.cluster.primary_among(majority);
    it.write(50);
    if it.variation.loaded {
        it.load.start();
        it.wait_served();
    }
    let mark = it.mark_flushed(witnesses);
    it.cluster.kill(majority);
    it.load.use_only(&it.cluster, &nodes);
    it.permit_replicated_loss(&mark);
    forget(&mut it, forgetful);
    it.cluster.start(forgetful);
    for node in frozen {
        it.cluster.signal(*node, Signal::CONT);
    }
    if it.variation.supervised {
        it.cluster.wait("the node to listen", |cluster| {
            cluster.get(forgetful, "/health/live", None)
        });
        it.cluster.kill(&[forgetful]);
        it.cluster.start(forgetful);
    }
    it.assert_no_service(&it.cluster.running());
    it.cluster.start_each(witnesses);
    it.finish();
}
