//! Clients with many requests in flight: load refuses nothing, sends keep their order, and a repeat
//! gets a true answer.

use std::process::Command;
use std::thread;

use biplane_wire::request::{ConsumerGroupRequest, PollMessages};
use biplane_wire::response::{PolledMessages, SendConfirmations};
use biplane_wire::{
    ClientCode, Codec as _, Consumer, ConsumerKind, Operation, OptionalPartition, PollingKind,
    PollingStrategy, ReplyHeader,
};
use rustix::process::Signal;
use serde_json::json;

use super::pipeline::{NOT_ACCEPTED, NOT_COMMITTED, Pipeline};
use super::{done, ready};
use crate::backup::site::succeeds;
use crate::support::bodies::{named, store_body, stream_body, topic_json};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::server::as_root;

/// The message ids of one client.
const IDS: u128 = 1_000_000;

/// A cluster with the topic `s/t`, whose partition has one message, and its group `g`.
struct Site {
    cluster: Deployment,
    primary: usize,
}

impl Site {
    fn start(nodes: usize) -> Self {
        // No pause causes an election.
        let setup = Setup {
            timers: "heartbeat_timeout = \"60s\"\n",
            ..Setup::new(nodes)
        };
        let (mut cluster, token) = ready(setup, &[("IGGY_HEARTBEAT_INTERVAL", "1h")]);
        let primary = cluster.primary();
        let topic = topic_json("t", 1, json!(null));
        for (line, body) in [
            ("POST /streams", json!({"name": "s"})),
            ("POST /streams/s/topics", topic),
            (
                "POST /streams/s/topics/t/consumer-groups",
                json!({"name": "g"}),
            ),
        ] {
            done(&cluster, primary, &token, line, body);
        }
        cluster.issue_access_token(primary);
        let mut site = Self { cluster, primary };
        let mut first = site.pipeline(u32::MAX.into());
        first.send([1]);
        first.complete_all_but(0);
        site
    }

    fn raw(&mut self) -> RawClient {
        let raw = self.cluster.raw(self.primary);
        raw.set_patience(LIMIT);
        raw
    }

    fn pipeline(&mut self, client: u128) -> Pipeline {
        Pipeline::new(self.raw(), client * IDS)
    }

    fn signal_backups(&self, signal: Signal) {
        for node in self.cluster.all().filter(|node| *node != self.primary) {
            self.cluster.signal(node, signal);
        }
    }

    fn run(&self, words: &[&str]) {
        let program = Command::new(self.cluster.binary(self.primary));
        let address = self.cluster.ports(self.primary).http.address;
        succeeds(&mut as_root(program, address, words));
    }

    /// The request numbers of a client's messages, as they are stored.
    fn stored(&mut self, client: u128) -> Vec<u128> {
        let polled = self.raw().poll("s", "t", 0, 0, 100_000).unwrap();
        let ids = polled.messages.iter().map(|message| message.id);
        ids.filter(|id| id / IDS == client)
            .map(|id| id % IDS)
            .collect()
    }
}

fn send_to_paused_backups(site: &mut Site) -> Vec<Pipeline> {
    let mut clients = Vec::from_iter((0..4).map(|client| site.pipeline(client)));
    site.signal_backups(Signal::STOP);
    for client in &mut clients {
        client.send(1..=150);
        client.assert_only_a_ping_is_answered();
    }
    clients
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn sends_wait_in_their_order_while_the_backups_pause() {
    let mut site = Site::start(3);
    let mut clients = send_to_paused_backups(&mut site);
    // It passes the waiting sends, whose numbers then lie behind the partition's window.
    let store = store_body("s", "t", 0, 0);
    clients[3].post(151, Operation::StoreConsumerOffset, &store);
    clients[3].assert_only_a_ping_is_answered();
    site.signal_backups(Signal::CONT);
    assert_eq!(clients[3].answer(), (151, 0));
    for (index, client) in (0..).zip(&mut clients) {
        client.complete_all_but(0);
        assert_eq!(client.refusals, 0);
        assert_eq!(site.stored(index), Vec::from_iter(1..=150));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn eight_full_connections_get_no_refusal() {
    let mut site = Site::start(3);
    let clients = Vec::from_iter((0..8).map(|client| site.pipeline(client)));
    thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                client.send(1..=160);
                for number in 161..=320 {
                    client.complete_all_but(159);
                    client.send([number]);
                }
                client.complete_all_but(0);
                assert_eq!(client.refusals, 0);
            });
        }
    });
    for client in 0..8 {
        assert_eq!(site.stored(client), Vec::from_iter(1..=320));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn two_thousand_producers_on_one_partition_get_no_refusal() {
    let mut site = Site::start(3);
    let mut producers = Vec::from_iter((0..2000).map(|_| site.raw()));
    site.signal_backups(Signal::STOP);
    for (id, producer) in (1..).zip(&mut producers) {
        let body = send_body("s", "t", 0, id, b"payload");
        producer.post(Operation::SendMessages, 0, &body).unwrap();
    }
    assert_eq!(producers[1999].drain().unwrap(), 0);
    site.signal_backups(Signal::CONT);
    for producer in &mut producers {
        assert_eq!(
            producer.answer().unwrap().header::<ReplyHeader>().status(),
            0
        );
    }
    assert_eq!(site.stored(0).len(), 2000);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_ping_passes_a_metadata_write_that_waits() {
    let mut site = Site::start(3);
    let mut client = site.pipeline(0);
    site.signal_backups(Signal::STOP);
    client.post(1, Operation::DeleteStream, &named("s").encode());
    client.assert_only_a_ping_is_answered();
    site.signal_backups(Signal::CONT);
    client.complete_all_but(0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_stop_refuses_the_sends_that_wait() {
    let mut site = Site::start(3);
    let mut clients = send_to_paused_backups(&mut site);
    site.cluster.signal(site.primary, Signal::TERM);
    for number in 1..=150 {
        assert_eq!(clients[3].answer(), (number, NOT_ACCEPTED));
    }
    site.cluster.kill_all();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_refused_send_is_stored_once_however_far_it_was_overtaken() {
    let mut site = Site::start(1);
    let mut client = site.pipeline(0);
    site.run(&["freeze"]);
    client.send([1]);
    assert_eq!(client.answer(), (1, NOT_ACCEPTED));
    site.run(&["freeze", "--undo"]);
    client.send(2..=140);
    client.complete_all_but(0);
    for _ in 0..2 {
        client.send([1]);
        assert_eq!(client.answer(), (1, 0));
    }
    assert_eq!(site.stored(0), Vec::from_iter((2..=140).chain([1])));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn newer_sends_stay_behind_a_refused_one() {
    let mut site = Site::start(3);
    let mut client = site.pipeline(0);
    site.run(&["freeze"]);
    client.send([1]);
    assert_eq!(client.answer(), (1, NOT_ACCEPTED));
    // The node delays its second refusal until the freeze ends. More sends stand between that and
    // the next repeat than a connection may have in flight.
    client.send((1..=180).chain([1]));
    site.run(&["freeze", "--undo"]);
    let answers = Vec::from_iter((0..=180).map(|_| client.answer()));
    // On a very slow machine the delay ends before the freeze.
    client.send((1..=180).filter(|number| !answers.contains(&(*number, 0))));
    client.complete_all_but(0);
    assert_eq!(site.stored(0), Vec::from_iter(1..=180));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_overtaken_creation_is_executed_on_every_node() {
    const ALREADY_APPLIED: u32 = 59;
    let create = |client: &mut Pipeline, number, name| {
        client.post(number, Operation::CreateStream, &stream_body(name));
    };
    let mut site = Site::start(3);
    let mut client = site.pipeline(0);
    site.run(&["freeze"]);
    create(&mut client, 1, "first");
    assert_eq!(client.answer(), (1, NOT_ACCEPTED));
    site.run(&["freeze", "--undo"]);
    for (number, name) in [(2, "second"), (1, "first")] {
        create(&mut client, number, name);
        client.complete_all_but(0);
    }
    site.cluster.wait("a final answer", |_| {
        create(&mut client, 1, "first");
        match client.answer() {
            (_, NOT_COMMITTED) => Err("not committed".to_owned()),
            answer => {
                assert_eq!(answer, (1, ALREADY_APPLIED));
                Ok(())
            }
        }
    });
    for node in site.cluster.all() {
        let streams = site.cluster.raw(node).streams().unwrap();
        assert_eq!(Vec::from_iter(streams.keys()), ["first", "s", "second"]);
    }
}

#[test]
fn a_retry_gets_the_original_confirmation() {
    let mut site = Site::start(1);
    let mut raw = site.raw();
    let body = send_body("s", "t", 0, 1, b"payload");
    let first = raw.write(Operation::SendMessages, &body).unwrap();
    assert_eq!(
        SendConfirmations::decode(&first).unwrap().0[0].base_offset,
        1
    );
    assert_eq!(raw.write(Operation::SendMessages, &body).unwrap(), first);
    assert_eq!(site.stored(0), [1]);
}

#[test]
fn a_second_login_on_one_connection_may_write() {
    let mut site = Site::start(1);
    let mut raw = site.raw();
    raw.login_again().unwrap();
    raw.write(Operation::DeleteStream, &named("s").encode())
        .unwrap();
    assert!(raw.streams().unwrap().is_empty());
}

#[test]
fn an_overtaken_send_of_a_second_login_is_stored() {
    let mut site = Site::start(1);
    let mut raw = site.raw();
    raw.login_again().unwrap();
    let mut client = Pipeline::new(raw, 0);
    site.run(&["freeze"]);
    client.send([1]);
    assert_eq!(client.answer(), (1, NOT_ACCEPTED));
    site.run(&["freeze", "--undo"]);
    for number in [200, 1] {
        client.send([number]);
        client.complete_all_but(0);
    }
    assert_eq!(site.stored(0), [200, 1]);
}

#[test]
fn a_write_under_a_former_login_is_refused() {
    let mut site = Site::start(1);
    let mut former = site.raw();
    (1..1000).for_each(|_| former.next_request());
    let mut raw = site.raw();
    let stale = send_body("s", "t", 0, 1000, b"payload");
    for (frame, status) in [
        (former.frame(Operation::SendMessages, 0, &stale), 40),
        (
            former.frame(Operation::DeleteStream, 0, &named("s").encode()),
            40,
        ),
        (
            former.frame(Operation::NonReplicated, ClientCode::Ping.as_u32(), &[]),
            0,
        ),
        (
            former.frame(
                Operation::NonReplicated,
                ClientCode::GetStreams.as_u32(),
                &[],
            ),
            0,
        ),
    ] {
        raw.post_frame(&frame).unwrap();
        assert_eq!(
            raw.answer().unwrap().header::<ReplyHeader>().status(),
            status
        );
    }
    let mut client = Pipeline::new(raw, 0);
    client.send(1..=3);
    client.complete_all_but(0);
    assert_eq!(site.stored(0), [1, 2, 3]);
}

#[test]
fn only_a_member_is_told_to_synchronise() {
    let mut site = Site::start(1);
    let group = ConsumerGroupRequest {
        stream: named("s"),
        topic: named("t"),
        group: named("g"),
    };
    let poll = PollMessages {
        consumer: Consumer {
            kind: ConsumerKind::Group,
            id: group.group,
        },
        stream: group.stream,
        topic: group.topic,
        partition: OptionalPartition(Some(0)),
        strategy: PollingStrategy {
            kind: PollingKind::First,
            value: 0,
        },
        count: 1,
        auto_commit: false,
    };
    let mut clients = [site.raw(), site.raw()];
    for (raw, partition) in clients.iter_mut().zip([0, PolledMessages::RESYNC]) {
        let refused = raw.read(ClientCode::PollMessages, &poll.encode());
        assert!(
            matches!(refused, Err(RawError::Status(5006))),
            "{refused:?}"
        );
        raw.write(Operation::JoinConsumerGroup, &group.encode())
            .unwrap();
        let reply = raw.read(ClientCode::PollMessages, &poll.encode()).unwrap();
        assert_eq!(PolledMessages::decode(&reply).unwrap().partition, partition);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_unread_sends_of_a_closed_connection_do_not_land_behind_those_of_the_next() {
    let mut site = Site::start(3);
    let mut old = site.pipeline(0);
    let mut new = site.pipeline(0);
    site.signal_backups(Signal::STOP);
    old.send(1..=150);
    old.assert_only_a_ping_is_answered();
    old.send(151..=200);
    let primary = site.primary;
    site.cluster.wait("the node to stop reading", |cluster| {
        let series = r#"biplane_limit_reached_total{limit="connection_requests"}"#;
        let waits = cluster.metric(primary, series)?;
        (waits > 0.0).then_some(()).ok_or(waits.to_string())
    });
    drop(old);
    new.send([201]);
    new.assert_only_a_ping_is_answered();
    site.signal_backups(Signal::CONT);
    new.complete_all_but(0);
    // Stragglers would commit before this one.
    new.send([202]);
    new.complete_all_but(0);
    let stored = site.stored(0);
    assert!(
        stored.is_sorted() && stored.ends_with(&[201, 202]),
        "{stored:?}"
    );
}
