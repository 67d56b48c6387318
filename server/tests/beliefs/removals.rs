//! A purge, a deletion of segments and retention take only the messages that they were meant for.

use std::thread::sleep;
use std::time::Duration;

use biplane_wire::request::{DeleteSegments, TopicRequest};
use biplane_wire::{Codec as _, Operation};
use serde_json::{Value, json};

use super::{assert_all_serve, restart_with_shim, topic_path, with_links};
use crate::backup::site::{STREAM, TOPICS};
use crate::support::bodies::{named, retention_json, topic_json};
use crate::support::raw_client::send_body;

/// Two of these fill a segment.
const LARGE: usize = 600 << 10;
/// For removals that must not happen.
const GRACE: Duration = Duration::from_secs(2);

fn purge_of(topic: &str) -> Vec<u8> {
    TopicRequest {
        stream: named(STREAM),
        topic: named(topic),
    }
    .encode()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deletion_of_segments_behind_a_purge_spares_later_messages() {
    let mut site = with_links(&[]);
    for topic in TOPICS {
        site.create_topic(topic);
        site.send((topic, 0), 6, LARGE);
        let primary = site.cluster.primary();
        let mut purging = site.cluster.raw(primary);
        let mut deleting = site.cluster.raw(primary);
        let deletion = DeleteSegments {
            stream: named(STREAM),
            topic: named(topic),
            partition: 0,
            count: 2,
        };
        // The purge cannot commit before the deletion has arrived.
        site.cluster.block_inbound(&[primary]);
        purging
            .post(Operation::PurgeTopic, 0, &purge_of(topic))
            .unwrap();
        sleep(Duration::from_millis(100));
        deleting
            .post(Operation::DeleteSegments, 0, &deletion.encode())
            .unwrap();
        sleep(Duration::from_millis(100));
        site.cluster.block_inbound(&[]);
        purging.answer().unwrap();
        deleting.answer().unwrap();
        site.send((topic, 0), 5, LARGE);
        sleep(GRACE);
        assert_all_serve(&mut site, (topic, 0), 5, LARGE);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_send_that_follows_an_answered_purge_stays() {
    let mut site = with_links(&[]);
    let shim = restart_with_shim(&mut site, 2);
    let topic = topic_json("spread", 3, json!({ "primaries": "spread" }));
    site.call("POST", &format!("/streams/{STREAM}/topics"), topic);
    let mut producer = site.cluster.raw(2);
    let mut send = |size: usize| {
        producer.next_request();
        let body = send_body(STREAM, "spread", 2, 1, &vec![0; size]);
        producer
            .write(Operation::SendMessages, &body)
            .map_err(|error| error.to_string())
    };
    site.cluster.wait("node 2 to lead partition 2", |_| send(1));

    // Node 2 applies the purge only when its own log has it.
    shim.hang_syncs(true);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            sleep(Duration::from_secs(1));
            shim.hang_syncs(false);
        });
        site.call(
            "DELETE",
            &format!("{}/purge", topic_path("spread")),
            Value::Null,
        );
        site.cluster.wait("a send", |_| send(2));
    });
    sleep(GRACE);
    assert_all_serve(&mut site, ("spread", 2), 1, 2);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_is_cut_off_does_not_go_by_an_expiry_that_was_raised() {
    const EXPIRY: Duration = Duration::from_secs(12);
    let mut site = with_links(&[("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms")]);
    let topic = TOPICS[0];
    let expiring = |expiry: Duration| retention_json(topic, expiry.as_micros() as u64, 0);
    site.create_topic(topic);
    site.call("PUT", &topic_path(topic), expiring(EXPIRY));
    site.send((topic, 0), 3, LARGE);
    assert_all_serve(&mut site, (topic, 0), 3, LARGE);
    site.cluster.sever_links(|_, high| high == 2);
    site.call("PUT", &topic_path(topic), expiring(1_000 * EXPIRY));
    sleep(EXPIRY + GRACE);
    site.cluster.sever_links(|_, _| false);
    site.cluster.wait_status(0);
    assert_all_serve(&mut site, (topic, 0), 3, LARGE);

    site.call("PUT", &topic_path(topic), expiring(EXPIRY));
    assert_all_serve(&mut site, (topic, 0), 0, LARGE);
}
