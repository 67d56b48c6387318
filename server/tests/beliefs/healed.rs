//! Damage that has healed does not count as a failure later.

use super::{assert_all_serve, lead, with_links};
use crate::backup::site::{Site, TOPICS, flip};

/// Node 2 has started with a flipped bit in `file`, and all nodes are ready again.
fn healed(file: &str) -> Site {
    let mut site = with_links(&[("IGGY_METADATA_JOURNAL_SLOTS", "256")]);
    site.create_topic(TOPICS[1]);
    site.send((TOPICS[1], 0), 1, 1);
    // Elections put rows into the file of views.
    lead(&mut site, 1);
    lead(&mut site, 0);
    site.cluster.stop(&[2]);
    flip(&site.cluster.data(2).join(file), 20);
    site.cluster.start(2);
    site.cluster.wait_ready(2);
    site.cluster.wait_status(0);
    site
}

/// Node 2 learns of a topic from a snapshot, and the topic needs its vote.
fn assert_votes_for_a_later_topic(mut site: Site) {
    let partition = (TOPICS[0], 0);
    site.cluster.sever_links(|_, high| high == 2);
    site.create_topic(partition.0);
    site.send(partition, 3, 1);
    // Logins and logouts, until a snapshot has replaced the topic's part of the log.
    (0..200).for_each(|_| drop(site.cluster.raw(0)));
    site.cluster.stop(&[0, 1]);
    site.cluster.wipe(1);
    site.cluster.start_each(&[0, 1]);
    site.cluster.sever_links(|_, _| false);
    site.cluster.wait_status(0);
    assert_all_serve(&mut site, partition, 3, 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_whose_registry_was_damaged_votes_for_a_later_topic() {
    assert_votes_for_a_later_topic(healed("partitions.known"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_whose_views_were_damaged_votes_for_a_later_topic() {
    assert_votes_for_a_later_topic(healed("streams/views.superblocks"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_whose_dormant_rows_were_damaged_votes_for_a_later_topic() {
    assert_votes_for_a_later_topic(healed("streams/dormant.superblocks"));
}
