//! Ready means that a node has its data and a quorum now, and `/health/ready`, `biplane_ready` and
//! `biplane status` say the same.

use std::thread;
use std::time::{Duration, Instant};

use iggy::prelude::{
    Durability, IggyMessage, MessageClient, Partitioning, StreamClient, TopicClient,
};
use rustix::process::Signal;

use super::scenario::{Scenario, TRY_AGAIN, assert_no_service};
use super::variation::Variation;
use super::workload::{RUNTIME, STORED_OFFSET, STREAM, call, create_topic};
use crate::support::Random;
use crate::support::deployment::{Deployment, LIMIT};
use crate::support::raw_client::{RawClient, RawError};
use crate::support::sdk::named;

/// The codes of the reasons in the 503 of `node`.
pub(crate) fn reasons(cluster: &Deployment, node: usize) -> Result<Vec<String>, String> {
    let answer = cluster.get(node, "/health/ready", None)?;
    if answer.status != 503 {
        return Err(format!("node {node} answers {}", answer.status));
    }
    let json = answer.json();
    let listed = json["reasons"].as_array().into_iter().flatten();
    let codes: Vec<String> = listed
        .filter_map(|reason| Some(reason["code"].as_str()?.to_owned()))
        .collect();
    assert!(!codes.is_empty(), "a 503 lists its reasons: {json}");
    Ok(codes)
}

/// Waits until `node` is unready for one of these reasons; metric and `status` must agree.
pub(crate) fn wait_unready(cluster: &mut Deployment, node: usize, expected: &[&str]) {
    let what = format!("node {node} to be unready with one of {expected:?}");
    cluster.wait(&what, |cluster| {
        let codes = reasons(cluster, node)?;
        let found = codes.iter().any(|code| expected.contains(&code.as_str()));
        found.then_some(()).ok_or(format!("it lists {codes:?}"))
    });
    match cluster.metric(node, "biplane_ready") {
        Ok(value) => assert_eq!(value, 0.0, "biplane_ready of node {node}"),
        // A node without the metadata cannot check the scraper's token.
        Err(refusal) => assert!(refusal.starts_with("503"), "metrics: {refusal}"),
    }
    let status = cluster.status(node);
    assert!(matches!(status.status.code(), Some(2 | 3)), "{status:?}");
}

/// Waits until the routes, the metric and `status` all say that every node is ready.
fn wait_ready_everywhere(cluster: &mut Deployment) {
    cluster.wait_status(0);
    for node in cluster.all() {
        cluster.wait("routes and metric to say ready", |cluster| {
            let ready = cluster.get(node, "/health/ready", None)?.status;
            let serving = cluster.get(node, "/health/serving", None)?.status;
            match (ready, serving, cluster.metric(node, "biplane_ready")?) {
                (200, 200, 1.0) => Ok(()),
                other => Err(format!("node {node}: {other:?}")),
            }
        });
    }
}

/// 40 MB take long enough to fetch that the node is asked many times on the way.
pub(crate) fn not_while_refilling(variation: Variation) {
    const BATCHES: u64 = 40;
    const MESSAGES: u64 = 100;
    let mut it = Scenario::start(variation);
    let mut application = it.cluster.application(0);
    let policy = Durability::Replicated;
    create_topic(&mut it.cluster, &mut application, "large", policy, 1);
    let payload = Random::new(variation.seed).bytes(10_000);
    for _ in 0..BATCHES {
        call(
            &mut it.cluster,
            &mut application,
            "a write",
            async |client| {
                let message = |_| {
                    IggyMessage::builder()
                        .payload(payload.clone().into())
                        .build()
                };
                let mut messages = (0..MESSAGES).map(message).collect::<Result<Vec<_>, _>>()?;
                let (stream, topic) = (named(STREAM), named("large"));
                let to = Partitioning::partition_id(0);
                client
                    .send_messages(&stream, &topic, &to, &mut messages)
                    .await
            },
        );
    }
    RUNTIME.block_on(application.close());
    let node = it.target();
    it.cluster.kill(&[node]);
    it.cluster.wipe(node);
    it.restart_delay();
    let mark = it.mark();
    let mut expected = vec![("large", 0, BATCHES * MESSAGES)];
    let partitions = it.load.partitions.iter().zip(&mark.ends);
    expected.extend(partitions.map(|(partition, end)| (partition.topic, partition.id, *end)));

    // One peer too few holds the node at the start of its refill.
    let frozen = &it.others(&[node])[..variation.nodes / 2];
    for peer in frozen {
        it.cluster.signal(*peer, Signal::STOP);
    }
    it.cluster.start(node);
    wait_unready(&mut it.cluster, node, &["awaiting_peers"]);
    let login = RawClient::login(it.cluster.address(node));
    assert!(is_try_again(&login), "a login gets {login:?}");
    let login = it.cluster.http_login(node).expect("an answer");
    assert_eq!(login.status, 503, "{}", login.text());
    for peer in frozen {
        it.cluster.signal(*peer, Signal::CONT);
    }

    let (start, mut connection) = (Instant::now(), None);
    loop {
        it.cluster.supervise();
        assert!(start.elapsed() < LIMIT, "{:?}", reasons(&it.cluster, node));
        let ready = it.cluster.get(node, "/health/ready", None);
        let was_ready = ready.is_ok_and(|answer| answer.status == 200);
        if connection.is_none() {
            connection = it.cluster.login(node).ok();
        }
        match connection.as_mut().map(|raw| refusals(raw, &expected)) {
            Some(Ok(0)) if was_ready => break,
            Some(Ok(refused)) => assert!(!was_ready, "ready, and refuses {refused} requests"),
            Some(Err(_)) | None => connection = None,
        }
        thread::sleep(Duration::from_millis(10));
    }
    wait_ready_everywhere(&mut it.cluster);
    it.finish();
}

pub(crate) fn is_try_again<T>(outcome: &Result<T, RawError>) -> bool {
    matches!(
        outcome,
        Err(RawError::Status(TRY_AGAIN) | RawError::Rejected(TRY_AGAIN))
    )
}

/// Asks for the last message and the consumer offset of each partition, and counts the refusals.
/// Any other answer must be the right one: never "none".
fn refusals(raw: &mut RawClient, expected: &[(&str, u32, u64)]) -> Result<usize, std::io::Error> {
    let mut refused = 0;
    let mut settle = |what: &str, outcome: Result<bool, RawError>| {
        match outcome {
            _ if is_try_again(&outcome) => refused += 1,
            Err(RawError::Io(error)) => return Err(error),
            other => assert!(
                matches!(other, Ok(true)),
                "{what} while refilling: {other:?}"
            ),
        }
        Ok(())
    };
    for (topic, id, end) in expected.iter().copied() {
        let polled = raw.poll(STREAM, topic, id, end - 1, 1);
        let found = polled.map(|polled| polled.messages.len() == 1);
        settle(&format!("the last message of {topic}/{id}"), found)?;
        if topic != "large" {
            let stored = raw.consumer_offset(STREAM, topic, id);
            let found = stored.map(|stored| stored == Some(STORED_OFFSET));
            settle(&format!("the consumer offset of {topic}/{id}"), found)?;
        }
    }
    Ok(refused)
}

pub(crate) fn not_when_empty_and_alone(variation: Variation) {
    let mut it = Scenario::start(variation);
    it.load.stop();
    it.cluster.stop_all();
    // Node 0 leads view 0, in which an empty node begins.
    it.cluster.wipe(0);
    it.cluster.start(0);
    wait_unready(&mut it.cluster, 0, &["awaiting_peers"]);
    assert_no_service(&mut it.cluster, &[0], Vec::new);
    it.cluster.start_each(&it.others(&[0]));
    wait_ready_everywhere(&mut it.cluster);
    it.finish();
}

pub(crate) fn not_without_a_quorum(variation: Variation) {
    let mut it = Scenario::start(variation);
    let first = it.target();
    let nodes = it.cluster.all_from(first);
    let (survivors, dead) = nodes.split_at(variation.majority() - 1);
    let mark = it.mark_flushed(&nodes);
    it.cluster.kill(dead);
    it.permit_replicated_loss(&mark);
    it.assert_no_service(survivors);
    for node in survivors {
        wait_unready(&mut it.cluster, *node, &["no_quorum", "no_primary"]);
    }
    it.cluster.start_each(dead);
    wait_ready_everywhere(&mut it.cluster);
    it.finish();
}

/// Writes fail: no file may grow beyond a limit that the segments have passed.
pub(crate) fn not_when_no_disk_takes_writes(variation: Variation) {
    let mut it = Scenario::start(variation);
    let limit = fill_segments(&mut it);
    for node in it.cluster.all() {
        it.cluster.limit_file_size(node, Some(limit));
    }
    for node in it.cluster.all() {
        wait_unready(&mut it.cluster, node, &["disk_full"]);
    }
    for node in it.cluster.all() {
        it.cluster.limit_file_size(node, None);
    }
    wait_ready_everywhere(&mut it.cluster);
    it.finish();
}

/// Grows every segment beyond the returned size, which leaves space for a node's log lines.
pub(crate) fn fill_segments(it: &mut Scenario) -> u64 {
    it.load.stop();
    // A message takes 49 bytes or more.
    it.load.write(&mut it.cluster, 0, (4, 1_000), 0);
    it.load.start();
    it.wait_served();
    190_000
}

/// Free space is below `partition.min_free_space`, and small writes still succeed.
pub(crate) fn not_when_all_disks_are_low(variation: Variation) {
    const VARIABLE: &str = "IGGY_PARTITION_MIN_FREE_SPACE";
    let mut it = Scenario::start(variation);
    let mut application = it.cluster.application(0);
    let policy = Durability::Replicated;
    create_topic(&mut it.cluster, &mut application, "spare", policy, 1);
    RUNTIME.block_on(application.close());
    it.load.stop();
    it.cluster.stop_all();
    it.cluster.set_all(VARIABLE, "1000 TB");
    it.cluster.start_all();
    for node in it.cluster.all() {
        wait_unready(&mut it.cluster, node, &["disk_full"]);
    }
    let before = it.load.progress();
    it.load.start();
    // An operator can still log in and delete a topic, and a load balancer keeps the nodes.
    call(
        &mut it.cluster,
        &mut application,
        "a deletion",
        async |client| {
            let stream = client.get_stream(&named(STREAM)).await?;
            if stream.is_some_and(|it| it.topics.iter().any(|topic| topic.name == "spare")) {
                client.delete_topic(&named(STREAM), &named("spare")).await?;
            }
            Ok(())
        },
    );
    RUNTIME.block_on(application.close());
    let partitions = it.load.partitions.len();
    for node in it.cluster.all() {
        it.cluster
            .wait("a node with a full disk to serve", |cluster| {
                crate::support::deployment::success(cluster.get(node, "/health/serving", None)?)
            });
    }
    it.cluster.wait("ten new streams", |_| {
        let created = it.load.progress()[partitions] - before[partitions];
        (created >= 10).then_some(()).ok_or(format!("{created}"))
    });
    assert_eq!(
        it.load.progress()[..partitions],
        before[..partitions],
        "batches acknowledged on full disks"
    );
    it.cluster.stop_all();
    it.cluster.set_all(VARIABLE, "");
    it.cluster.start_all();
    wait_ready_everywhere(&mut it.cluster);
    it.finish();
}
