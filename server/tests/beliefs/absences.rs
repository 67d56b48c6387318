//! A node that was away brings back nothing that is deleted, and takes nothing with it.

use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;

use super::{assert_all_serve, lead, restart_with_shim, topic_path, with_links};
use crate::agreement::wait_reason;
use crate::backup::site::{Site, TOPICS, succeeds};

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deleted_topic_does_not_take_over_its_successor() {
    let mut site = with_links(&[("IGGY_METADATA_JOURNAL_SLOTS", "256")]);
    let shim = restart_with_shim(&mut site, 2);
    let create_all = |site: &mut Site| TOPICS.map(|topic| site.create_topic(topic));
    let delete_all =
        |site: &mut Site| TOPICS.map(|topic| site.call("DELETE", &topic_path(topic), Value::Null));
    create_all(&mut site);
    delete_all(&mut site);
    create_all(&mut site);
    site.send_to_all(20, 1);
    for node in [2, 1, 0] {
        lead(&mut site, node);
    }
    site.cluster.sever_links(|_, high| high == 2);
    delete_all(&mut site);
    // Logins and logouts, until a snapshot has replaced the topics' part of the log.
    (0..200).for_each(|_| drop(site.cluster.raw(0)));
    site.cluster.stop(&[0, 1]);
    site.cluster.start_each(&[0, 1]);
    site.cluster.primary_among(&[0, 1]);
    create_all(&mut site);
    site.send_to_all(5, 2);
    // Its old partitions speak before its metadata can catch up, and their vote is needed.
    site.cluster.stop(&[0]);
    shim.hang_syncs(true);
    site.cluster.sever_links(|_, _| false);
    sleep(Duration::from_millis(1_500));
    shim.hang_syncs(false);
    site.cluster.start(0);
    site.cluster.wait_status(0);
    for topic in TOPICS {
        assert_all_serve(&mut site, (topic, 0), 5, 2);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_behind_one_broken_link_is_not_given_up() {
    /// More than the twelve view change timeouts for which an absent node is awaited.
    const LONG: Duration = Duration::from_secs(26);
    let mut site = with_links(&[("IGGY_PARTITION_FLUSH_DELAY", "10m")]);
    let partition = (TOPICS[1], 0);
    site.create_topic(partition.0);
    site.send(partition, 1, 1);
    site.cluster.sever_links(|low, _| low == 1);
    sleep(LONG);
    site.cluster.block_inbound(&[1]);
    site.send(partition, 1, 1);
    site.cluster.kill(&[0]);
    site.cluster.reset_links(&[1]);
    site.cluster.block_inbound(&[]);
    site.cluster.start(0);
    // Writes resume while the link is still down.
    site.send(partition, 1, 1);
    site.cluster.sever_links(|_, _| false);
    site.cluster.wait_status(0);
    assert_all_serve(&mut site, partition, 3, 1);
}

/// A backup with one message in each partition, and the site whose folder holds it.
fn backed_up() -> (Site, std::path::PathBuf) {
    let mut source = Site::with_topics(1);
    source.send_to_all(1, 1);
    let backup = source.path("backup");
    succeeds(&mut source.backup(&backup));
    source.cluster.stop_all();
    (source, backup)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_is_restored_again_does_not_vote() {
    let (_source, backup) = backed_up();
    let mut site = Site::restored(3, &backup);
    let partition = (TOPICS[0], 0);
    site.cluster.stop(&[2]);
    site.send(partition, 1, 1);
    site.cluster.kill(&[0, 1]);
    site.cluster.wipe(1);
    succeeds(&mut site.restore(1, &backup));
    site.cluster.start_each(&[1, 2]);
    sleep(Duration::from_secs(7));
    assert!(
        site.cluster.login(1).is_err(),
        "two nodes serve without the message"
    );
    wait_reason(&mut site, 1, "awaiting_peers");
    site.cluster.start(0);
    site.cluster.wait_status(0);
    assert_all_serve(&mut site, partition, 2, 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_operator_can_start_a_restored_cluster_without_one_node() {
    let (_source, backup) = backed_up();
    let mut site = Site::new(3);
    for node in 0..3 {
        succeeds(&mut site.restore(node, &backup));
    }
    for node in [0, 1] {
        site.cluster.recover(node, &["force-lead"]);
    }
    site.cluster.start_each(&[0, 1]);
    site.cluster.wait_all_ready();
    site.send_to_all(1, 1);
    site.cluster.start(2);
    site.cluster.wait_status(0);
    for topic in TOPICS {
        assert_all_serve(&mut site, (topic, 0), 2, 1);
    }
}
