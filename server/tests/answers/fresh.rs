//! A caller sees what it has just done, and the small fields of replies are right.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use biplane_wire::{Operation, ReplyHeader};
use iggy::prelude::*;
use serde_json::{Value, json};

use super::{done, rare_heartbeats, ready};
use crate::support::bodies::topic_json;
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::ensure;
use crate::support::raw_client::{RawError, send_body};
use crate::support::sdk::{connect, create_topic, named};

/// A client with the stream `s` and its topic `t` of one partition with segments of 1 MiB.
async fn with_topic(cluster: &Deployment) -> IggyClient {
    let client = connect(cluster.address(0)).await.unwrap();
    client.create_stream("s").await.unwrap();
    let options = TopicCreateOptions {
        partitions_count: Some(1),
        segment_size: Some((1_u64 << 20).into()),
        ..TopicCreateOptions::default()
    };
    client
        .create_topic(&named("s"), "t", &options)
        .await
        .unwrap();
    client
}

async fn send(client: &IggyClient, bytes: usize) {
    let message = IggyMessage::builder()
        .payload(vec![7; bytes].into())
        .build()
        .unwrap();
    let to = Partitioning::partition_id(0);
    client
        .send_messages(&named("s"), &named("t"), &to, &mut [message])
        .await
        .unwrap();
}

async fn poll(client: &IggyClient, from: PollingStrategy) -> Vec<u64> {
    let (stream, topic, consumer) = (named("s"), named("t"), Consumer::default());
    let polled = client.poll_messages(&stream, &topic, Some(0), &consumer, &from, 100, false);
    polled
        .await
        .unwrap()
        .messages
        .iter()
        .map(|it| it.header.offset)
        .collect()
}

/// Messages and segments, as GetTopic counts them.
async fn counts(client: &IggyClient) -> (u64, u32) {
    let topic = client
        .get_topic(&named("s"), &named("t"))
        .await
        .unwrap()
        .unwrap();
    (topic.messages_count, topic.partitions[0].segments_count)
}

fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_micros() as u64
}

#[tokio::test]
#[ignore = "slow: scripts/test-thorough"]
async fn timestamps_do_not_precede_their_requests() {
    let (cluster, _) = ready(Setup::new(1), &[]);
    let client = with_topic(&cluster).await;
    for offset in 0..50 {
        let before = now();
        send(&client, 10).await;
        assert_eq!(
            poll(&client, PollingStrategy::timestamp(before.into())).await,
            [offset]
        );
        let before = now();
        let stream = client
            .create_stream(&format!("stream-{offset}"))
            .await
            .unwrap();
        assert!(stream.created_at.as_micros() >= before);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_caller_at_a_backup_sees_its_own_writes() {
    let (mut cluster, root) = ready(rare_heartbeats(), &[]);
    let primary = cluster.primary();
    for round in 0..12 {
        // Behind a load balancer the read may reach another node than the write.
        let (writer, reader) = (round % 3, (primary + 1 + round % 2) % 3);
        let write = |line: &str, body| done(&cluster, writer, &root, line, body);
        let read = |line: &str, body| done(&cluster, reader, &root, line, body);
        write("POST /streams", json!({ "name": format!("s{round}") }));
        read(&format!("GET /streams/s{round}"), Value::Null);
        let topic = topic_json("t", 1, json!(null));
        write(&format!("POST /streams/s{round}/topics"), topic);
        let id = "10000000000000000000000000000001";
        let messages = json!({
            "partitioning": { "kind": "balanced", "value": "" },
            "messages": [{ "id": id, "payload": "aGk=" }],
        });
        read(
            &format!("POST /streams/s{round}/topics/t/messages"),
            messages,
        );
        let polled = cluster
            .raw(primary)
            .poll(&format!("s{round}"), "t", 0, 0, 1)
            .unwrap();
        assert_eq!(polled.messages[0].id.to_string(), id, "decimal comes first");
    }
}

#[tokio::test]
#[ignore = "slow: scripts/test-thorough"]
async fn counters_and_polls_follow_sends_and_purges_at_once() {
    let (cluster, _) = ready(rare_heartbeats(), &[("IGGY_PARTITION_FLUSH_DELAY", "1s")]);
    let client = with_topic(&cluster).await;
    for _ in 0..3 {
        for sent in 1..=6 {
            send(&client, 1 << 19).await;
            assert_eq!(counts(&client).await, (sent, 1 + sent as u32 / 2));
        }
        client.purge_topic(&named("s"), &named("t")).await.unwrap();
        assert_eq!(counts(&client).await, (0, 1));
        assert_eq!(poll(&client, PollingStrategy::first()).await, [0; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn deleted_segments_stay_deleted_on_a_backup_that_restarts() {
    let (mut cluster, _) = ready(Setup::new(3), &[]);
    let client = with_topic(&cluster).await;
    for _ in 0..7 {
        send(&client, 1 << 19).await;
    }
    // One backup misses the deletion, the other one sees it.
    cluster.stop(&[2]);
    client
        .delete_segments(&named("s"), &named("t"), 0, 2)
        .await
        .unwrap();
    cluster.start(2);
    for backup in [2, 1] {
        for restarts in [false, true] {
            cluster.wait_all_ready();
            if restarts {
                cluster.kill(&[backup]);
                cluster.start(backup);
            }
            let mut raw = cluster.raw(backup);
            let offsets = cluster.wait("the last message", |_| {
                let polled = raw
                    .poll("s", "t", 0, 0, 10)
                    .map_err(|error| error.to_string())?;
                let offsets: Vec<u64> = polled.messages.iter().map(|it| it.offset).collect();
                assert!(
                    offsets.iter().all(|offset| *offset >= 4),
                    "node {backup}: {offsets:?}"
                );
                offsets
                    .contains(&6)
                    .then_some(offsets)
                    .ok_or("not yet".to_owned())
            });
            assert_eq!(offsets, [4, 5, 6]);
            cluster.wait_ready(backup);
            // By now it has repaired its log, which holds the deleted messages.
            assert_eq!(raw.poll("s", "t", 0, 0, 10).unwrap().messages[0].offset, 4);
        }
    }
}

#[tokio::test]
async fn other_messages_under_a_used_request_number_are_refused() {
    let (mut cluster, _) = ready(Setup::new(1), &[]);
    let client = with_topic(&cluster).await;
    create_topic(&client, "s", "other", 1).await.unwrap();
    let mut raw = cluster.raw(0);
    let mut send = |topic, payload| {
        raw.write(
            Operation::SendMessages,
            &send_body("s", topic, 0, 1, payload),
        )
    };
    send("t", b"first").unwrap();
    send("t", b"first").expect("a retry succeeds");
    assert!(matches!(send("t", b"other"), Err(RawError::Status(3))));
    send("other", b"other").expect("each partition counts for itself");
    assert_eq!(poll(&client, PollingStrategy::first()).await, [0]);
    cluster.wait("the warning", |it| {
        let log = it.log(0);
        ensure(log.contains("used for other content"), log)
    });
}

#[tokio::test]
async fn small_fields_of_replies_are_right() {
    let (mut cluster, _) = ready(Setup::new(1), &[]);
    let client = connect(cluster.address(0)).await.unwrap();
    // Threads of the node start and end, so two counts agree only while it is at rest.
    let start = Instant::now();
    loop {
        let stats = client.get_stats().await.unwrap();
        assert_eq!(stats.iggy_server_semver, Some(9_000));
        let tasks = std::fs::read_dir(format!("/proc/{}/task", stats.process_id)).unwrap();
        let counted = tasks.count();
        let reported = stats.threads_count as usize;
        if reported == counted {
            break;
        }
        assert!(start.elapsed() < LIMIT, "{reported} of {counted} threads");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let mut raw = cluster.raw(0);
    raw.post(Operation::Logout, 0, &[]).unwrap();
    let reply = raw.answer().unwrap();
    assert_eq!(reply.header::<ReplyHeader>().op().0, raw.session());
}
