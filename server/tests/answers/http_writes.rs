//! Writes over HTTP while nodes hang: how long they wait, and what they are told.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{create_topic, done, http, rare_heartbeats, ready};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::wait_until;

const SEND: &str = "POST /streams/s/topics/t/messages";

fn message() -> Value {
    json!({"partitioning": {"kind": "balanced", "value": ""}, "messages": [{"payload": "AQ=="}]})
}

fn stored(cluster: &Deployment, node: usize, token: &str) -> Value {
    let poll = "GET /streams/s/topics/t/messages?count=1000";
    done(cluster, node, token, poll, Value::Null)["count"].clone()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn sends_beyond_the_cap_wait_for_a_place_but_not_for_ever() {
    let (mut cluster, token) = ready(rare_heartbeats(), &[]);
    let primary = cluster.primary();
    create_topic(&cluster, primary, &token, json!({}));
    done(&cluster, primary, &token, SEND, message());
    let signal_backups = |signal| {
        for node in cluster.all().filter(|node| *node != primary) {
            cluster.signal(node, signal);
        }
    };
    let send = |line: &str| http(&cluster, primary, &token, line, message()).status;

    signal_backups(Signal::STOP);
    for _ in 0..32 {
        assert_eq!(send(&format!("{SEND}?ack=none")), 202);
    }
    thread::scope(|scope| {
        let senders = Vec::from_iter((0..32).map(|_| scope.spawn(|| send(SEND))));
        wait_until("all sends to arrive", LIMIT, || {
            assert!(
                !senders.iter().any(|sender| sender.is_finished()),
                "a send did not wait"
            );
            let arrived =
                cluster.metric(primary, r#"biplane_limit_used{limit="http_requests"}"#)?;
            (arrived > 32.0).then_some(()).ok_or(arrived.to_string())
        });
        signal_backups(Signal::CONT);
        for sender in senders {
            assert_eq!(sender.join().unwrap(), 201);
        }
    });
    assert_eq!(stored(&cluster, primary, &token), 65);

    signal_backups(Signal::STOP);
    let statuses = thread::scope(|scope| {
        // Those in flight keep their places for 10 s, so twice as many may get one in time.
        let senders = Vec::from_iter((0..65).map(|_| scope.spawn(|| send(SEND))));
        Vec::from_iter(senders.into_iter().map(|sender| sender.join().unwrap()))
    });
    signal_backups(Signal::CONT);
    let refused = statuses.iter().filter(|status| **status == 429).count();
    assert!((1..=33).contains(&refused), "{statuses:?}");
    assert_eq!(send(SEND), 201);
    assert_eq!(stored(&cluster, primary, &token), 65 + 65 - refused + 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_forwarded_request_ends_soon_after_its_primary_is_replaced() {
    // The requests must be forwarded before the election.
    let setup = Setup {
        timers: "heartbeat_timeout = \"6s\"\n",
        ..Setup::new(3)
    };
    let (mut cluster, token) = ready(setup, &[]);
    let primary = cluster.primary();
    let backup = (primary + 1) % 3;
    create_topic(&cluster, primary, &token, json!({}));
    done(&cluster, backup, &token, SEND, message());
    let ask = |line, body| http(&cluster, backup, &token, line, body);
    let waiting =
        "POST /streams/s/topics/t/messages/deferred?value=1&auto_commit=true&wait_us=3000000";
    assert_eq!(
        ask(waiting, Value::Null).status,
        200,
        "a primary may take its time"
    );

    cluster.signal(primary, Signal::STOP);
    let began = Instant::now();
    thread::scope(|scope| {
        for (line, body) in [
            (
                "GET /streams/s/topics/t/messages?kind=next&auto_commit=true",
                Value::Null,
            ),
            (SEND, message()),
            ("POST /streams", json!({"name": "late"})),
        ] {
            scope.spawn(move || {
                let answer = ask(line, body);
                assert_eq!(answer.json()["code"], "forward_timeout", "{line}");
                // Any forwarded request ends after 35 s.
                assert!(began.elapsed() < Duration::from_secs(30), "{line}");
            });
        }
    });
    assert_eq!(stored(&cluster, backup, &token), 1, "nothing is repeated");
    assert_eq!(ask("GET /streams/late", Value::Null).status, 404);
}
