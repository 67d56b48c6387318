//! Consumer groups on the official client: only live members own partitions, however a session
//! ends.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use iggy::prelude::*;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{done, http, ready};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::sdk::{connect, create_stream_with, named};
use crate::support::{PASSWORD, USER, ensure, server};

const PARTITIONS: u32 = 6;
/// No member times out while a test runs: only its node's return can end it.
const NO_TIMEOUT: [(&str, &str); 1] = [("IGGY_HEARTBEAT_INTERVAL", "1h")];

type Seen = Arc<Mutex<BTreeSet<String>>>;

async fn with_topic(cluster: &Deployment) -> IggyClient {
    let client = connect(cluster.address(0)).await.unwrap();
    create_stream_with(&client, "s", "t", PARTITIONS).await;
    client
        .create_consumer_group(&named("s"), &named("t"), "g")
        .await
        .unwrap();
    client
}

/// A member that reads in a task of its own, and leaves reconnecting to the SDK.
async fn spawn_member(address: SocketAddr, seen: Seen) {
    let client = connect(address).await.unwrap();
    let mut consumer = client
        .consumer_group("g", "s", "t")
        .unwrap()
        .auto_commit(AutoCommit::When(AutoCommitWhen::ConsumingEachMessage))
        .auto_join_consumer_group()
        .polling_strategy(PollingStrategy::next())
        .poll_interval(IggyDuration::from(10_000))
        .polling_retry_interval(NonZeroIggyDuration::new(Duration::from_millis(100)).unwrap())
        .build();
    consumer.init().await.unwrap();
    tokio::spawn(async move {
        let _client = client;
        while let Some(received) = consumer.next().await {
            let text = received.map(|it| String::from_utf8_lossy(&it.message.payload).into_owned());
            seen.lock().unwrap().extend(text);
        }
    });
}

/// Sends a message to each partition, and waits until the members have read them all.
async fn all_are_consumed(cluster: &mut Deployment, node: usize, round: &str, seen: &Seen) {
    let mut application = cluster.application(node);
    let texts: Vec<String> = (0..PARTITIONS).map(|it| format!("{round}-{it}")).collect();
    for (partition, text) in (0..).zip(&texts) {
        for attempt in 0.. {
            let mut message = [text.parse::<IggyMessage>().unwrap()];
            match application.send("s", "t", partition, &mut message).await {
                Ok(_) => break,
                Err(reason) => assert!(attempt < 100, "{reason}"),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    application.close().await;
    cluster.wait(&format!("the messages of round {round}"), |cluster| {
        let has_all = texts.iter().all(|text| seen.lock().unwrap().contains(text));
        let members = || {
            cluster
                .get_as_root(node, "/status/members")
                .map(|it| it.text())
        };
        has_all
            .then_some(())
            .ok_or_else(|| format!("{seen:?} {:?}", members()))
    });
}

async fn consuming(nodes: usize, variables: &[(&str, &str)]) -> (Deployment, Seen) {
    let (mut cluster, _) = ready(Setup::new(nodes), variables);
    with_topic(&cluster).await.shutdown().await.unwrap();
    let seen = Seen::default();
    for _ in 0..2 {
        spawn_member(cluster.address(0), Arc::clone(&seen)).await;
    }
    all_are_consumed(&mut cluster, 0, "first", &seen).await;
    (cluster, seen)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_group_goes_on_after_a_single_node_restarts() {
    let (mut cluster, seen) = consuming(1, &NO_TIMEOUT).await;
    for (round, signal) in [("killed", Signal::KILL), ("stopped", Signal::TERM)] {
        cluster.signal(0, signal);
        cluster.wait_exit(0);
        cluster.start(0);
        cluster.renew_token(0);
        all_are_consumed(&mut cluster, 0, round, &seen).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_group_goes_on_after_its_node_is_killed_and_after_a_rolling_restart() {
    let (mut cluster, seen) = consuming(3, &NO_TIMEOUT).await;
    cluster.kill(&[0]);
    cluster.start(0);
    cluster.wait_status(1);
    all_are_consumed(&mut cluster, 1, "killed", &seen).await;
    for node in cluster.all() {
        cluster.stop(&[node]);
        cluster.start(node);
        cluster.wait_status(node);
    }
    all_are_consumed(&mut cluster, 0, "rolled", &seen).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_group_goes_on_while_its_node_stays_down() {
    let (mut cluster, seen) = consuming(3, &[("IGGY_HEARTBEAT_INTERVAL", "3s")]).await;
    cluster.kill(&[0]);
    cluster.primary();
    all_are_consumed(&mut cluster, 1, "down", &seen).await;
}

#[tokio::test]
async fn a_member_resynchronises_after_partitions_are_deleted() {
    let (cluster, _) = ready(Setup::new(1), &[]);
    let (member, other) = (
        with_topic(&cluster).await,
        connect(cluster.address(0)).await.unwrap(),
    );
    let (stream, topic, group) = (named("s"), named("t"), named("g"));
    member
        .join_consumer_group(&stream, &topic, &group)
        .await
        .unwrap();
    let (consumer, next) = (Consumer::group(group), PollingStrategy::next());
    for auto_commit in [false, true] {
        let poll = || member.poll_messages(&stream, &topic, None, &consumer, &next, 1, auto_commit);
        for _ in 0..PARTITIONS {
            poll().await.unwrap();
        }
        other.delete_partitions(&stream, &topic, 2).await.unwrap();
        for _ in 0..2 * PARTITIONS {
            poll().await.expect("a poll of what is left");
        }
    }
    let plain = Consumer::default();
    let gone = other
        .poll_messages(&stream, &topic, Some(5), &plain, &next, 1, false)
        .await;
    assert!(
        matches!(gone, Err(IggyError::PartitionNotFound(..))),
        "{gone:?}"
    );
}

fn wait_for_shares(cluster: &mut Deployment, expected: &[usize]) {
    for node in cluster.all() {
        cluster.wait(&format!("the shares {expected:?}"), |cluster| {
            let group = cluster
                .get_as_root(node, "/streams/s/topics/t/consumer-groups/g")?
                .json();
            let members = group["members"].as_array().into_iter().flatten();
            let shares: Vec<&Value> = members.map(|it| &it["partitions_count"]).collect();
            ensure(json!(shares) == json!(expected), group.to_string())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn members_that_join_while_partitions_are_in_work_get_even_shares_and_no_duplicate() {
    let patient = [
        ("IGGY_CONSUMER_GROUP_REBALANCING_TIMEOUT", "1h"),
        NO_TIMEOUT[0],
    ];
    let (mut cluster, _) = ready(Setup::new(3), &patient);
    let (s, t, g) = (named("s"), named("t"), named("g"));
    let (consumer, next) = (Consumer::group(g.clone()), PollingStrategy::next());
    let poll = async |member: &IggyClient, partition| {
        let polled = member.poll_messages(&s, &t, Some(partition), &consumer, &next, 1, false);
        let polled = polled.await.unwrap();
        polled.messages.first().map(|it| it.header.offset)
    };
    let store = async |member: &IggyClient, partition, offset| {
        let stored = member.store_consumer_offset(&consumer, &s, &t, Some(partition), offset);
        stored.await.expect("the owner may finish its work");
    };
    let first = with_topic(&cluster).await;
    first
        .delete_partitions(&s, &t, PARTITIONS - 4)
        .await
        .unwrap();
    first.join_consumer_group(&s, &t, &g).await.unwrap();
    for partition in 0..4 {
        let mut messages = ["a", "b", "c"].map(|it| it.parse::<IggyMessage>().unwrap());
        let to = Partitioning::partition_id(partition);
        first
            .send_messages(&s, &t, &to, &mut messages)
            .await
            .unwrap();
        assert_eq!(poll(&first, partition).await, Some(0));
    }
    let mut members = vec![first];
    for _ in 0..3 {
        let member = connect(cluster.address(0)).await.unwrap();
        member.join_consumer_group(&s, &t, &g).await.unwrap();
        members.push(member);
    }
    // The second member begins on partition 3 before the last revocation ends.
    store(&members[0], 3, 0).await;
    wait_for_shares(&mut cluster, &[3, 1, 0, 0]);
    assert_eq!(poll(&members[1], 3).await, Some(1));
    for partition in 0..3 {
        store(&members[0], partition, 0).await;
    }
    wait_for_shares(&mut cluster, &[1, 2, 1, 0]);
    let paused = async { while poll(&members[1], 3).await.is_some() {} };
    tokio::time::timeout(LIMIT, paused).await.expect("a pause");
    store(&members[1], 3, 1).await;
    wait_for_shares(&mut cluster, &[1, 1, 1, 1]);
    for (partition, offset) in (0..).zip([1, 1, 1, 2]) {
        let resumed = async {
            loop {
                if let Some(offset) = poll(&members[partition as usize], partition).await {
                    return offset;
                }
            }
        };
        assert_eq!(tokio::time::timeout(LIMIT, resumed).await, Ok(offset));
    }
}

fn evict(cluster: &Deployment, node: usize, words: &[&str]) -> Output {
    let address = cluster.ports(node).http.address.to_string();
    let mut command = Command::new(server::program_under_test());
    command.args([
        "evict",
        "--address",
        &address,
        "--username",
        USER,
        "--password",
        PASSWORD,
    ]);
    command
        .args(words)
        .env_remove("BIPLANE_TOKEN")
        .output()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn an_operator_evicts_a_member_at_any_node() {
    let (cluster, root) = ready(Setup::new(3), &NO_TIMEOUT);
    let clients = [
        with_topic(&cluster).await,
        connect(cluster.address(0)).await.unwrap(),
    ];
    for client in &clients {
        client
            .join_consumer_group(&named("s"), &named("t"), &named("g"))
            .await
            .unwrap();
    }
    let listed = String::from_utf8(evict(&cluster, 1, &[]).stdout).unwrap();
    assert_eq!(listed.lines().count(), 2, "{listed}");
    let first = listed
        .lines()
        .find(|line| line.contains("member=0"))
        .unwrap();
    assert!(
        first.contains(r#"user="iggy" replica=0 stream="s" topic="t""#),
        "{first}"
    );
    let client = first.split(' ').next().unwrap();

    let user = json!({ "username": "guest", "password": "guest", "status": "active" });
    done(&cluster, 0, &root, "POST /users", user.clone());
    let guest = done(&cluster, 0, "", "POST /users/login", user)["access_token"]["token"].clone();
    for line in [&format!("DELETE /clients/{client}"), "GET /status/members"] {
        assert_eq!(
            http(&cluster, 0, guest.as_str().unwrap(), line, Value::Null).status,
            403
        );
    }

    assert!(evict(&cluster, 2, &[client]).status.success());
    let members = || done(&cluster, 0, &root, "GET /status/members", Value::Null);
    assert_eq!(members().as_array().unwrap().len(), 1);
    assert_eq!(members()[0]["partitions"].as_array().unwrap().len(), 6);
    assert_eq!(
        evict(&cluster, 2, &[client]).status.code(),
        Some(1),
        "it is gone"
    );
    assert_eq!(evict(&cluster, 2, &["../users/1"]).status.code(), Some(2));

    let number = clients[1].get_me().await.unwrap().client_id.to_string();
    assert!(evict(&cluster, 0, &[&number]).status.success());
    assert_eq!(members(), json!([]));
}
