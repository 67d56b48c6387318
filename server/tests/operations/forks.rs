//! Two nodes go back to snapshots of one moment, and go on without the third.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::agreement::one_leader_among;
use crate::backup::site::{STREAM, Site, TOPICS, assert_says, messages};
use crate::support::files::copy_directory;
use crate::support::raw_client::send_body;
use crate::support::segments;

const LOST: &[u8] = b"only the third node has this";

/// Waits until node 2 has the eight batches in a quarantined segment.
fn await_lost_batches(site: &mut Site) {
    let count_in = |folder: &Path| {
        let bytes = segments::read(&folder.join("00000000000000000000.log")).unwrap_or_default();
        bytes
            .windows(LOST.len())
            .filter(|window| *window == LOST)
            .count()
    };
    site.cluster.wait("the batches on node 2", |cluster| {
        let folders = fs::read_dir(cluster.data(2).join("streams/0/topics/0/partitions"));
        let folders = folders.into_iter().flatten().flatten();
        let named = folders.filter(|folder| {
            folder
                .file_name()
                .to_string_lossy()
                .starts_with("0.fenced.")
        });
        let count: usize = named.map(|folder| count_in(&folder.path())).sum();
        (count == 8).then_some(()).ok_or(count.to_string())
    });
}

/// Waits until a start of node 2 would know that the one partition with messages has committed
/// so many ops.
pub(crate) fn await_recorded_commit(site: &mut Site, ops_min: u8) {
    site.cluster.wait("the commit point on node 2", |cluster| {
        let rows = fs::read(cluster.data(2).join("streams/views.superblocks")).unwrap_or_default();
        // The file ends with the seven bytes of the last commit point, and a checksum.
        let commit = rows.last_chunk::<15>().map_or(0, |end| end[0]);
        (commit >= ops_min).then_some(()).ok_or(commit.to_string())
    });
}

fn third_returns_after(new_batches: u64) {
    let mut site = Site::new(3);
    site.cluster
        .set_all("IGGY_PARTITION_EVICTED_RING_CAPACITY", "4");
    site.start();
    site.create_topics();
    site.send((TOPICS[0], 0), 3, 10);
    // The producer keeps its session, so the metadata does not fork.
    let copies = ["copy-0", "copy-1"].map(|name| site.path(name));
    (0..3).for_each(|node| site.cluster.signal(node, Signal::STOP));
    for (node, copy) in copies.iter().enumerate() {
        copy_directory(&site.cluster.data(node), copy);
    }
    (0..3).for_each(|node| site.cluster.signal(node, Signal::CONT));
    for id in 1..=8 {
        site.send_body(&send_body(STREAM, TOPICS[0], 0, id, LOST));
    }
    await_recorded_commit(&mut site, 3 + 8);
    site.cluster.kill_all();
    for (node, copy) in copies.iter().enumerate() {
        site.cluster.wipe(node);
        copy_directory(copy, &site.cluster.data(node));
    }
    site.cluster.start_each(&[0, 1]);
    site.renew_token();
    let leader = one_leader_among(&mut site, &[0, 1]);
    site.send((TOPICS[0], 0), new_batches, 10);
    let expected = site.content(leader);
    assert_eq!(messages(&expected, 0, 0).len() as u64, 3 + new_batches);

    site.cluster.start(2);
    await_lost_batches(&mut site);
    site.cluster.wait_all_ready();
    site.assert_holds(&expected);
    assert_says(&site.cluster.log(2), "the group has lost messages");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_is_ahead_of_a_fork_sets_its_batches_aside() {
    third_returns_after(4);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_is_far_behind_a_fork_sets_its_batches_aside() {
    third_returns_after(20);
}
