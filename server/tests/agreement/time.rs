//! The clock of one node is wrong for a moment.

use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use biplane_wire::request::ConsumerGroupRequest;
use biplane_wire::{ClientCode, Codec as _, Identifier, Operation};
use serde_json::{Value, json};

use super::{http, one_leader_among, with_shim};
use crate::backup::site::{STREAM, Site, TOPICS, assert_says};
use crate::support::ensure;

const HOUR: i64 = 3_600;
const EAGER: [(&str, &str); 3] = [
    ("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms"),
    ("IGGY_PERSONAL_ACCESS_TOKEN_CLEANER_INTERVAL", "200ms"),
    ("IGGY_CONSUMER_GROUP_REBALANCING_TIMEOUT", "1s"),
];

/// A topic whose messages expire after so many seconds, with two sealed segments.
fn fill_expiring(site: &mut Site, seconds: u64) {
    let topic = json!({
        "name": "brief", "partitions_count": 1, "compression_algorithm": "none",
        "message_expiry": seconds * 1_000_000, "max_topic_size": 0,
        "options": { "durability": "persisted", "segment_size": "1 MiB" },
    });
    site.call("POST", &format!("/streams/{STREAM}/topics"), topic);
    site.send(("brief", 0), 5, 600 << 10);
}

fn first_offset(site: &mut Site, node: usize) -> Value {
    let target =
        format!("/streams/{STREAM}/topics/brief/messages?partition_id=0&kind=first&count=1");
    site.get(node, &target)["messages"][0]["header"]["offset"].clone()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_clock_that_is_ahead_deletes_no_message() {
    let (mut site, shim) = with_shim(3, 1, &EAGER);
    fill_expiring(&mut site, 3_600);
    site.cluster.wait_status(0);
    shim.set_clock_ahead(8 * HOUR);
    thread::sleep(Duration::from_secs(2));
    shim.set_clock_ahead(0);
    assert_eq!(first_offset(&mut site, 1), 0);

    // The same for a node that starts alone, and so has no other clock to go by.
    site.cluster.stop_all();
    shim.set_clock_ahead(8 * HOUR);
    site.cluster.start(1);
    thread::sleep(Duration::from_secs(2));
    site.cluster.start_each(&[0, 2]);
    site.cluster.wait_all_ready();
    assert_says(&site.cluster.wait_warning(0, "clock_skew"), "replica 1");
    assert_says(&site.cluster.wait_warning(1, "clock_skew"), "this node");
    assert_eq!(first_offset(&mut site, 1), 0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_primary_whose_clock_is_ahead_stamps_by_its_peers() {
    let (mut site, shim) = with_shim(3, 0, &[]);
    if one_leader_among(&mut site, &[0, 1, 2]) != 0 {
        assert!(super::command(&site, 0, &["lead", "0"]).0);
    }
    shim.set_clock_ahead(24 * HOUR);
    site.send((TOPICS[0], 0), 1, 10);
    site.create_user("new", |_| true);
    let token = super::log_in(&mut site, 0, "new", "secret").unwrap();
    let me = http(&mut site, 1, &token, "GET /users/me", &Value::Null).json();
    let target = format!(
        "/streams/{STREAM}/topics/{}/messages?partition_id=0&kind=first",
        TOPICS[0]
    );
    let message = site.get(0, &target)["messages"][0]["header"].clone();
    let limit = (SystemTime::now() + Duration::from_secs(4))
        .duration_since(UNIX_EPOCH)
        .unwrap();
    for stamp in [&me["created_at"], &message["timestamp"]] {
        assert!(
            u128::from(stamp.as_u64().unwrap()) < limit.as_micros(),
            "{stamp}"
        );
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn lifetimes_end_on_time_while_the_log_is_ahead() {
    let (mut site, shim) = with_shim(1, 0, &EAGER);
    site.send((TOPICS[0], 1), 3, 10);
    let mut first = site.cluster.raw(0);
    shim.set_clock_ahead(24 * HOUR);
    site.cluster.raw(0);
    shim.set_clock_ahead(0);
    assert_says(&site.cluster.wait_warning(0, "log_ahead"), "UTC");

    let made = json!({ "name": "brief", "expiry": 2_000_000 });
    let token = site.call("POST", "/personal-access-tokens", made).json()["token"].clone();
    site.cluster.wait("the token to expire and go", |cluster| {
        let status = cluster.get(0, "/streams", token.as_str())?.status;
        let listed = cluster.get_as_root(0, "/personal-access-tokens")?.json();
        ensure(
            status == 401 && listed == json!([]),
            format!("{status} {listed}"),
        )
    });

    // A member that has read and stores nothing loses a partition by the timeout alone.
    let groups = format!("/streams/{STREAM}/topics/{}/consumer-groups", TOPICS[0]);
    site.call("POST", &groups, json!({ "name": "g" }));
    let [stream, topic, group] = [STREAM, TOPICS[0], "g"].map(|it| Identifier::named(it).unwrap());
    let join = ConsumerGroupRequest {
        stream,
        topic,
        group,
    }
    .encode();
    first
        .write_next(Operation::JoinConsumerGroup, &join)
        .unwrap();
    (0..3).for_each(|partition| site.send((TOPICS[0], partition), 1, 10));
    for partition in 0..3 {
        let poll = biplane_wire::request::PollMessages {
            consumer: biplane_wire::Consumer {
                kind: biplane_wire::ConsumerKind::Group,
                id: group,
            },
            stream,
            topic,
            partition: biplane_wire::OptionalPartition(Some(partition)),
            strategy: biplane_wire::PollingStrategy {
                kind: biplane_wire::PollingKind::Next,
                value: 0,
            },
            count: 9,
            auto_commit: false,
        };
        first
            .read(ClientCode::PollMessages, &poll.encode())
            .unwrap();
    }
    let mut second = site.cluster.raw(0);
    second
        .write_next(Operation::JoinConsumerGroup, &join)
        .unwrap();
    site.cluster.wait("the rebalance", |cluster| {
        let _ = first.ping().and(second.ping());
        let members = cluster.get_as_root(0, "/status/members")?.json();
        let owns = |member: &Value| member["partitions"] != json!([]);
        let is_shared = members
            .as_array()
            .is_some_and(|it| it.len() == 2 && it.iter().all(owns));
        ensure(is_shared, members.to_string())
    });

    shim.set_clock_ahead(24 * HOUR);
    site.renew_token();
    fill_expiring(&mut site, 2);
    shim.set_clock_ahead(0);
    site.renew_token();
    crate::support::wait_until(
        "all segments to expire",
        crate::support::deployment::LIMIT,
        || {
            let first = first_offset(&mut site, 0);
            ensure(first.is_null(), first.to_string())
        },
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_primary_whose_clock_is_behind_stamps_by_its_only_peer() {
    let (mut site, shim) = with_shim(3, 0, &EAGER);
    site.cluster.stop_all();
    site.cluster.start_each(&[0, 1]);
    site.renew_token();
    if one_leader_among(&mut site, &[0, 1]) != 0 {
        assert!(super::command(&site, 0, &["lead", "0"]).0);
    }
    let earliest = SystemTime::now() - Duration::from_secs(HOUR as u64);
    let earliest = earliest.duration_since(UNIX_EPOCH).unwrap().as_micros();
    shim.set_clock_ahead(-48 * HOUR);
    site.send((TOPICS[0], 0), 10, 10);
    shim.set_clock_ahead(0);
    site.renew_token();
    let content = site.content(0);
    let kept = crate::backup::site::messages(&content, 0, 0);
    assert_eq!(kept.len(), 10);
    let stamp = kept[0]["header"]["timestamp"].as_u64().unwrap();
    assert!(u128::from(stamp) > earliest, "{stamp}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_keeps_the_messages_that_it_stamped_before_its_clock_was_corrected() {
    let (mut site, shim) = with_shim(1, 0, &EAGER);
    shim.set_clock_ahead(-240 * HOUR);
    site.renew_token();
    fill_expiring(&mut site, 7 * 24 * HOUR as u64);
    shim.set_clock_ahead(0);
    site.renew_token();
    // Retention has had several passes once the messages of this topic have expired.
    let witness = json!({
        "name": "witness", "partitions_count": 1, "compression_algorithm": "none",
        "message_expiry": 1_000_000, "max_topic_size": 0,
    });
    site.call("POST", &format!("/streams/{STREAM}/topics"), witness);
    site.send(("witness", 0), 1, 1);
    let target = format!("/streams/{STREAM}/topics/witness/messages?partition_id=0&kind=first");
    let limit = crate::support::deployment::LIMIT;
    crate::support::wait_until("the other topic's message to expire", limit, || {
        let left = site.get(0, &target)["messages"].clone();
        ensure(left == json!([]), left.to_string())
    });
    assert_eq!(first_offset(&mut site, 0), 0);
}
