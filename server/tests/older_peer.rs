//! Real nodes beside a peer that repairs and changes views as Apache Iggy does.

mod backup;
mod node;
mod purges;
mod queues;
mod refills;

use std::thread;
use std::time::Duration;

use biplane_wire::request::CreateStream;
use biplane_wire::{Codec as _, GroupId, Name, Operation, Options, ReplicaId};
use serde_json::json;

use self::backup::Status;
use self::node::{OlderPeer, State};
use crate::backup::site::{STREAM, Site, TOPICS, assert_says, ends_with, succeeds};
use crate::support::deployment::{LIMIT, SECRET};
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::shim::Shim;
use crate::support::{ensure, wait_until};

const PLACE: (&str, u32) = ("t", 0);

fn partition() -> GroupId {
    GroupId::partition(0, 0, 0).unwrap()
}

/// Starts the nodes with settings that the mock can join.
fn start_under_node_0(site: &mut Site) {
    site.cluster.set_all("IGGY_CLUSTER_AUTH_ENABLED", "false");
    // Without the cluster's secret each node would sign tokens with a key of its own.
    site.cluster
        .set_all("IGGY_HTTP_JWT_ENCODING_SECRET", SECRET);
    site.cluster
        .set_all("IGGY_HTTP_JWT_DECODING_SECRET", SECRET);
    // The peer cannot lead, so a loaded machine must cause no election.
    site.cluster.set_all("IGGY_CLUSTER_HEARTBEAT_TIMEOUT", "5s");
    site.cluster
        .set_all("IGGY_CLUSTER_VIEW_CHANGE_STATUS_TIMEOUT", "60s");
    site.start();
    // A slow first boot may have elected another one.
    while let primary @ 1.. = site.cluster.primary() {
        site.cluster.stop(&[primary]);
        site.cluster.start(primary);
        site.cluster.wait_all_ready();
    }
}

fn swap_last(site: &mut Site, state: State) -> OlderPeer {
    let last = site.cluster.len() - 1;
    site.cluster.kill(&[last]);
    let address = site.cluster.ports(last).replica.address;
    OlderPeer::start(address, last as u8 + 1, state)
}

/// Starts the nodes under node 0, replaces the last by the mock, and creates a stream.
fn replace_last(site: &mut Site, state: State) -> OlderPeer {
    start_under_node_0(site);
    let peer = swap_last(site, state);
    site.call("POST", "/streams", json!({ "name": STREAM }));
    peer
}

/// Does so with a peer that behaves as Apache Iggy, and creates a partition.
fn start(site: &mut Site, durability: &str) -> OlderPeer {
    let peer = replace_last(site, State::default());
    let topic = json!({
        "name": PLACE.0, "partitions_count": 1, "compression_algorithm": "none",
        "message_expiry": 0, "max_topic_size": 0, "options": { "durability": durability },
    });
    site.post_topic(&topic);
    site.send(PLACE, 1, 10);
    wait_until("the first op at the older peer", LIMIT, || {
        let applied = peer
            .state()
            .groups
            .get(&partition())
            .map(|backup| backup.commit_min);
        (applied > Some(0)).then_some(()).ok_or(String::new())
    });
    peer
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_says_what_to_do_about_a_peer_of_0_7_0_and_does_not_replicate_with_it() {
    let mut site = Site::new(3);
    let _peer = replace_last(&mut site, State::reporting(5));
    let log = site.cluster.wait("the warning", |cluster| {
        let log = cluster.log(0);
        let is_warned = log.contains("replica 2 runs Biplane 0.7.0 or older");
        is_warned.then(|| log.clone()).ok_or(log)
    });
    assert_says(&log, "or upgrade all nodes to 0.8.0 first");
    site.post_topic(&json!({ "name": PLACE.0, "partitions_count": 1 }));
    site.send(PLACE, 1, 10);
    // The peer would acknowledge this send.
    let mut client = site.cluster.raw(0);
    client.set_patience(Duration::from_secs(3));
    site.cluster.kill(&[1]);
    client.next_request();
    let batch = send_body(STREAM, PLACE.0, PLACE.1, 9, b"x");
    client.write(Operation::SendMessages, &batch).unwrap_err();
}

/// Apache Iggy may lead next, and never logs out the members of another node.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_stops_logs_out_its_members_and_no_others() {
    // A backup stops, and then a primary.
    for (stopped, other) in [(1, 0), (0, 1)] {
        let mut site = Site::new(3);
        // No primary must find the members gone by itself.
        site.cluster.set_all("IGGY_HEARTBEAT_INTERVAL", "10m");
        let _peer = replace_last(&mut site, State::default());
        site.create_topic(TOPICS[0]);
        let (_, join) = site.create_group();
        let mut member_at = |node| {
            let mut member = site.cluster.raw(0);
            let joined = member.write_next(Operation::JoinConsumerGroup, &join);
            joined.unwrap();
            match node {
                0 => member,
                _ => RawClient::resume(site.cluster.address(node), member.request_id()).unwrap(),
            }
        };
        // They are more than the primary's pipeline holds.
        let _leaving = Vec::from_iter((0..40).map(|_| member_at(stopped)));
        let staying = member_at(other);
        let count = |site: &mut Site| site.get(other, "/status/members").as_array().unwrap().len();
        wait_until("all members", LIMIT, || {
            ensure(count(&mut site) == 41, String::new())
        });
        site.cluster.stop(&[stopped]);
        let left = site.get(other, "/status/members");
        assert_eq!(count(&mut site), 1, "{left}");
        let client = format!("{:#034x}", staying.request_id().0);
        assert_eq!(left[0]["client"], client);
    }
}

fn asks_for_the_state_after_missing(batches: usize, bytes: usize, budget: &str) {
    let mut site = Site::new(3);
    site.cluster.set_all("IGGY_NODE_MEMORY_BUDGET", budget);
    let peer = start(&mut site, "replicated");
    peer.state().misses_partitions = true;
    let body = send_body(STREAM, PLACE.0, PLACE.1, 1, &vec![7; bytes]);
    (0..batches).for_each(|_| site.send_body(&body));
    // Until the last batch and the heartbeats before it are lost, its gap would end too early.
    thread::sleep(Duration::from_secs(1));
    peer.state().misses_partitions = false;
    wait_until("the request for the state", LIMIT / 4, || {
        let status = peer.state().groups[&partition()].status;
        (status == Status::WantsState)
            .then_some(())
            .ok_or(format!("{status:?}"))
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_peer_that_has_missed_large_batches_gets_all_that_is_retained_and_asks_for_the_state() {
    asks_for_the_state_after_missing(40, 1 << 20, "2 GiB");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn so_does_one_that_has_missed_more_batches_than_a_chunk_or_a_queue_holds() {
    // What is retained then also exceeds the share of repair in the queue to a peer.
    asks_for_the_state_after_missing(800, 48 << 10, "256 MiB");
}

/// Repeats a write often, so that a new primary admits it before its view is durable.
fn insist(mut client: RawClient, operation: Operation, body: &[u8]) {
    client.set_patience(LIMIT / 4);
    client.next_request();
    for _ in 0..3_000 {
        match client.write(operation, body) {
            Ok(_) => return,
            Err(RawError::Io(error)) => panic!("{operation:?} does not commit: {error}"),
            Err(_) => thread::sleep(Duration::from_millis(10)),
        }
    }
    panic!("{operation:?} is not accepted");
}

/// Node 1 takes over, with a quorum that needs the older peer.
fn commits_after_a_failover(nodes: usize, killed: &[usize], start_view_delay: Duration) {
    let mut site = Site::new(nodes);
    let shim = Shim::new();
    for (name, value) in shim.variables() {
        site.cluster.set(1, name, &value);
    }
    let peer = start(&mut site, "persisted");
    let creator = site.cluster.raw(1);
    let sender = site.cluster.raw(1);
    wait_until("the logins at the older peer", LIMIT, || {
        let applied = peer.state().groups[&GroupId::METADATA].commit_min;
        (applied >= sender.session())
            .then_some(())
            .ok_or(applied.to_string())
    });
    peer.state().start_view_delay = start_view_delay;
    shim.delay_syncs(Duration::from_millis(200));
    site.cluster.kill(killed);
    let stream = CreateStream {
        name: Name::new("later").unwrap(),
        options: Options::EMPTY,
    }
    .encode();
    let batch = send_body(STREAM, PLACE.0, PLACE.1, 2, b"first of the view");
    thread::scope(|scope| {
        scope.spawn(|| insist(creator, Operation::CreateStream, &stream));
        scope.spawn(|| insist(sender, Operation::SendMessages, &batch));
    });
    for (group, backup) in &peer.state().groups {
        assert!(!backup.early.contains(&ReplicaId(1)), "{group}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_first_ops_of_a_view_follow_its_start_and_commit_on_both_planes() {
    commits_after_a_failover(3, &[0], Duration::ZERO);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn they_also_commit_where_the_ring_is_faster_than_the_start_of_the_view() {
    commits_after_a_failover(5, &[0, 3], Duration::from_millis(500));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_conversion_begins_beside_the_older_peer() {
    let mut site = Site::new(3);
    let _peer = start(&mut site, "replicated");
    let told = ends_with(1, &mut site.conversion_command(PLACE.0));
    assert_says(&told, "replica 2 runs Apache Iggy or an older release");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn its_acknowledgements_do_not_count_for_a_converted_partition() {
    let mut site = Site::new(3);
    start_under_node_0(&mut site);
    site.call("POST", "/streams", json!({ "name": STREAM }));
    for name in ["converted", "other"] {
        let options = json!({ "durability": "replicated" });
        site.post_topic(&json!({ "name": name, "partitions_count": 1, "options": options }));
    }
    succeeds(&mut site.conversion_command("converted"));
    let peer = swap_last(&mut site, State::default());
    for (id, topic) in [(0, "converted"), (1, "other")] {
        site.send((topic, 0), 3, 10);
        wait_until("the ops at the older peer", LIMIT, || {
            let group = GroupId::partition(0, id, 0).unwrap();
            let applied = peer.state().groups.get(&group).map(|it| it.commit_min);
            (applied >= Some(3))
                .then_some(())
                .ok_or(format!("{applied:?}"))
        });
    }
    let mut client = site.cluster.raw(0);
    client.set_patience(Duration::from_secs(3));
    site.cluster.kill(&[1]);
    let mut send = |topic| {
        client.next_request();
        client.write(
            Operation::SendMessages,
            &send_body(STREAM, topic, 0, 9, b"x"),
        )
    };
    send("other").unwrap();
    send("converted").unwrap_err();
    site.cluster.start(1);
    site.send(("converted", 0), 1, 10);
}
