//! `biplane freeze`: what it refuses, what goes on, and what it outlasts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use biplane_wire::Operation;
use iggy::prelude::{
    Consumer, IggyClient, IggyError, IggyMessage, MessageClient, Partitioning, PollingStrategy,
};
use serde_json::{Value, json};

use crate::agreement::command;
use crate::backup::site::{STREAM, Site, assert_says, flip, messages, succeeds};
use crate::support::raw_client::{RawError, send_body};
use crate::support::sdk::{self, named};
use crate::support::web::{self, WebRequest};

const TOPIC: &str = "replicated";
const NOT_ACCEPTED: u32 = 58;

#[track_caller]
fn run(site: &Site, node: usize, words: &[&str]) -> String {
    let (is_done, told) = command(site, node, words);
    assert!(is_done, "{told}");
    told
}

/// What a backup is told.
fn freeze_id(site: &mut Site) -> Value {
    let survey = json!({ "op": 0, "partitions": [] });
    site.call("POST", "/backup/survey", survey).json()["freeze"].clone()
}

#[track_caller]
fn assert_refuses(site: &mut Site, node: usize) {
    let mut raw = site.cluster.raw(node);
    let sent = raw.write_next(
        Operation::SendMessages,
        &send_body(STREAM, TOPIC, 0, 1, b"late"),
    );
    assert!(
        matches!(sent, Err(RawError::Status(NOT_ACCEPTED))),
        "{sent:?}"
    );
    let polled = raw.poll(STREAM, TOPIC, 0, 0, 1).map(drop);
    assert!(
        matches!(polled, Err(RawError::Status(NOT_ACCEPTED))),
        "{polled:?}"
    );

    let bearer = site.cluster.renew_token(node);
    let topic = format!("/streams/{STREAM}/topics/{TOPIC}");
    for (method, target) in [
        ("POST", format!("{topic}/messages?ack=none")),
        (
            "GET",
            format!("{topic}/messages?partition_id=0&auto_commit=true"),
        ),
        ("PUT", format!("{topic}/consumer-offsets")),
        ("DELETE", topic),
    ] {
        let request = WebRequest::new(method, &target, Some(&bearer));
        let answer = web::send(site.cluster.ports(node).http.address, &request).unwrap();
        assert_eq!(answer.status, 503, "{method} {target}");
        assert_eq!(answer.json()["id"], NOT_ACCEPTED);
    }
}

/// A call may fail only once the client's own patience is nearly over, as on a busy machine.
async fn ridden_out<T>(call: impl Future<Output = Result<T, IggyError>>) -> Option<T> {
    let began = Instant::now();
    let outcome = call.await;
    if let Err(error) = &outcome {
        assert!(began.elapsed() > Duration::from_secs(20), "{error}");
    }
    outcome.ok()
}

/// An application of the official client.
#[derive(Default)]
struct Application {
    sent: AtomicU64,
    /// One more than the last offset that a poll has committed.
    read: AtomicU64,
    is_over: AtomicBool,
}

impl Application {
    async fn produce(self: Arc<Self>, client: IggyClient) {
        let (stream, topic, first) = (named(STREAM), named(TOPIC), Partitioning::partition_id(0));
        while !self.is_over.load(Ordering::SeqCst) {
            let mut batch = [IggyMessage::builder().payload("x".into()).build().unwrap()];
            let sent = client.send_messages(&stream, &topic, &first, &mut batch);
            if ridden_out(sent).await.is_some() {
                self.sent.fetch_add(1, Ordering::SeqCst);
            }
        }
    }

    async fn consume(self: Arc<Self>, client: IggyClient) {
        let (stream, topic) = (named(STREAM), named(TOPIC));
        let (consumer, next) = (
            Consumer::new(1.try_into().unwrap()),
            PollingStrategy::next(),
        );
        while !self.is_over.load(Ordering::SeqCst) {
            let polled = client.poll_messages(&stream, &topic, Some(0), &consumer, &next, 9, true);
            let polled = ridden_out(polled).await;
            for message in polled.into_iter().flat_map(|polled| polled.messages) {
                let expected = self.read.fetch_add(1, Ordering::SeqCst);
                assert_eq!(message.header.offset, expected);
            }
        }
    }

    fn counts(&self) -> (u64, u64) {
        (
            self.sent.load(Ordering::SeqCst),
            self.read.load(Ordering::SeqCst),
        )
    }

    fn wait_beyond(&self, site: &mut Site, count: u64) {
        site.cluster.wait("the application to go on", |_| {
            let (_, read) = self.counts();
            (read > count).then_some(()).ok_or(read.to_string())
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_under_a_freeze_has_all_that_was_confirmed_and_clients_wait_for_the_undo() {
    let mut site = Site::with_topics(3);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let address = site.cluster.address(0);
    let connect = || runtime.block_on(sdk::connect(address)).unwrap();
    let application = Arc::new(Application::default());
    let tasks = [
        runtime.spawn(Arc::clone(&application).produce(connect())),
        runtime.spawn(Arc::clone(&application).consume(connect())),
    ];
    application.wait_beyond(&mut site, 20);
    assert_eq!(freeze_id(&mut site), Value::Null);

    assert_says(&run(&site, 1, &["freeze"]), "is frozen");
    // By itself a 0.11 client has tried all three nodes after 8 s, and gives up.
    let pause = runtime.spawn(async { tokio::time::sleep(Duration::from_secs(9)).await });
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    runtime.block_on(pause).unwrap();
    let (sent, read) = application.counts();

    assert_says(&run(&site, 0, &["freeze", "--undo"]), "successor");
    application.wait_beyond(&mut site, sent + 20);
    application.is_over.store(true, Ordering::SeqCst);
    for task in tasks {
        runtime.block_on(task).unwrap();
    }
    assert_eq!(freeze_id(&mut site), Value::Null);

    let mut successor = Site::restored(1, &backup);
    let content = successor.content(0);
    let target = format!("/streams/0/topics/{TOPIC}/consumer-offsets?consumer_id=1&partition_id=0");
    let stored = successor.get(0, &target)["stored_offset"].as_u64().unwrap();
    assert_eq!(messages(&content, 1, 0).len() as u64, sent);
    assert_eq!(stored + 1, read);
    successor.send((TOPIC, 0), 1, 10);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_freeze_outlasts_restarts_and_reaches_nodes_that_were_down_or_are_empty() {
    let mut site = Site::with_topics(3);
    site.send_to_all(2, 10);
    let primary = crate::agreement::one_leader_among(&mut site, &[0, 1, 2]);
    let content = site.content(primary);
    site.cluster.stop(&[2]);
    run(&site, 0, &["freeze"]);
    site.cluster.kill_all();

    site.cluster.start_each(&[2, 0, 1]);
    site.cluster.wait_all_ready();
    site.renew_token();
    let id = freeze_id(&mut site);
    assert!(id.is_string());
    run(&site, 2, &["freeze"]);
    assert_eq!(freeze_id(&mut site), id);
    site.cluster.wait_status(0);
    assert_says(
        &run(&site, 0, &["status"]),
        "frozen: applications are refused",
    );
    assert_eq!(site.cluster.metric(2, "biplane_frozen"), Ok(1.0));
    (0..3).for_each(|node| assert_refuses(&mut site, node));

    site.cluster.stop(&[1]);
    site.cluster.wipe(1);
    site.cluster.start(1);
    site.cluster.wait_all_ready();
    assert_refuses(&mut site, 1);

    // The order is taken, or not, and cannot be carried out.
    site.cluster.stop(&[1, 2]);
    let (is_done, told) = command(&site, 0, &["freeze", "--undo", "--timeout", "500ms"]);
    assert!(!is_done, "{told}");
    site.cluster.start(1);
    site.cluster.wait_ready(1);
    run(&site, 1, &["freeze"]);
    assert_refuses(&mut site, 0);
    run(&site, 1, &["freeze", "--undo"]);
    site.cluster.start(2);
    site.cluster.wait_all_ready();
    site.renew_token();
    site.assert_holds(&content);
    site.send_to_all(1, 10);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_needs_the_level_and_an_administrator_and_stays_frozen_when_damaged() {
    let mut site = Site::new(1);
    site.cluster.set(0, "BIPLANE_TEST_LEVEL_MAX", "1");
    site.start();
    site.create_topics();
    site.create_user("operator", |flag| flag == "manage_servers");
    let (is_done, told) = command(&site, 0, &["freeze"]);
    assert!(!is_done);
    assert_says(&told, "needs feature level 2");
    run(&site, 0, &["freeze", "--undo"]);
    site.send_to_all(1, 10);

    site.cluster.stop_all();
    site.cluster.set(0, "BIPLANE_TEST_LEVEL_MAX", "");
    site.start();
    let as_operator = ["freeze", "--username", "operator", "--password", "secret"];
    let (is_done, told) = command(&site, 0, &as_operator);
    assert!(!is_done);
    assert_says(&told, "manage_users");
    run(&site, 0, &["freeze"]);
    let first = freeze_id(&mut site);
    run(&site, 0, &["freeze", "--undo"]);
    site.send_to_all(1, 10);
    run(&site, 0, &["freeze"]);
    assert_ne!(freeze_id(&mut site), first);

    site.cluster.kill_all();
    flip(&site.cluster.data(0).join("roster.freeze"), 20);
    site.start();
    assert_refuses(&mut site, 0);
    run(&site, 0, &["freeze", "--undo"]);
    site.send_to_all(1, 10);
}
