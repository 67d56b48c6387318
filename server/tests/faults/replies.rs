//! Replies and reports that must say exactly what a node has stored.

use std::process::Command;
use std::thread;
use std::time::Duration;

use biplane_wire::{Operation, ReplyHeader};
use rustix::process::Signal;

use super::client::{Client, message_body};
use super::record::Source;
use super::site::Site;
use crate::support::deployment::{LIMIT, Setup};
use crate::support::raw_client::RawClient;
use crate::support::server;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_confirms_a_duplicate_only_once_the_message_is_written() {
    const ROOM: u64 = 256 << 10;
    let mut it = Site::start(Setup::new(1), &[]);
    for place in it.record.places() {
        it.until("a write", |client| client.send(place, ROOM, None));
        let mut raw = it.cluster.wait("a login", |cluster| {
            let (address, limit) = (cluster.address(0), Duration::from_secs(1));
            let login = RawClient::login_within(address, &cluster.credential, limit);
            login.map_err(|error| error.to_string())
        });
        it.cluster.limit_file_size(0, Some(ROOM));
        let id = it.record.new_id(place, 100);
        let frame = raw.frame(Operation::SendMessages, 0, &message_body(place, id));
        raw.post_frame(&frame.repeat(2)).expect("both are sent");
        raw.set_patience(LIMIT);
        let status = |raw: &mut RawClient| {
            let answer = raw.answer().expect("a full disk leaves no send unanswered");
            answer.header::<ReplyHeader>().status()
        };
        for _ in 0..2 {
            assert_ne!(
                status(&mut raw),
                0,
                "{place:?} confirms what it cannot write"
            );
        }
        it.cluster.limit_file_size(0, None);
        it.cluster.wait("a confirmation", |_| {
            raw.post_frame(&frame).expect("the retry is sent");
            let status = status(&mut raw);
            (status == 0).then_some(()).ok_or(status.to_string())
        });
        let source = Source { node: 0, era: 0 };
        it.record.on_confirmed((place, source), id, None);
        it.cluster.kill(&[0]);
        it.cluster.start(0);
    }
    it.finish();
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_poll_with_auto_commit_passes_a_full_queue_and_skips_no_message() {
    let setup = Setup {
        timers: "heartbeat_timeout = \"60s\"\n",
        ..Setup::new(3)
    };
    let mut it = Site::start(setup, &[("IGGY_PARTITION_PREPARE_QUEUE_DEPTH", "1")]);
    it.write(10);
    let (place, mut producer) = (it.record.places()[0], it.cluster.raw(0));
    let backups = |it: &Site, signal| (1..3).for_each(|node| it.cluster.signal(node, signal));
    backups(&it, Signal::STOP);
    // For the signals to arrive.
    thread::sleep(Duration::from_millis(100));
    // One is prepared, two are queued, and the last waits for a place.
    for _ in 0..4 {
        let body = message_body(place, it.record.new_id(place, 10));
        let posted = producer.post(Operation::SendMessages, 0, &body);
        posted.expect("it is sent");
    }
    producer.ping().expect("the node has read the sends");
    let first = it.client.at(0).next(place).expect("messages");
    assert_eq!(first[0].offset, 0);
    backups(&it, Signal::CONT);
    for _ in 0..4 {
        let reply = producer.answer().expect("a confirmation");
        assert_eq!(reply.header::<ReplyHeader>().status(), 0);
    }
    let second = it.until("a poll", |client| client.at(0).next(place));
    assert_eq!(second[0].offset, first.len() as u64);
}

#[test]
fn a_kill_is_no_power_cut() {
    kill_and_restart_by(Command::new(server::program_under_test()));
}

#[test]
#[ignore = "needs user namespaces, and ext4, XFS or tmpfs: scripts/test-long system"]
fn a_kill_and_a_new_mount_namespace_are_no_power_cut() {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount"]);
    command.arg(server::program_under_test());
    kill_and_restart_by(command);
}

fn kill_and_restart_by(command: Command) {
    let mut it = Site::start(Setup::new(1), &[]);
    // A send that timed out would be repeated, and take a second offset.
    it.client = Client::new(&it.cluster, &it.record, LIMIT);
    it.write(3);
    it.cluster.kill(&[0]);
    it.cluster.start_by(0, command, &[]);
    it.write(1);
    for place in it.record.places() {
        assert_eq!(it.record.end(place), 4, "{place:?}");
    }
    assert!(!it.cluster.log(0).contains("may have been lost"));

    // A copy of the folder may lack what was not synced.
    it.cluster.kill(&[0]);
    let lock = it.cluster.data(0).join("biplane.lock");
    std::fs::rename(&lock, it.cluster.folder().join("old.lock")).expect("the lock file");
    it.cluster.start(0);
    it.write(1);
    for place in it.record.places() {
        let has_skipped = it.record.end(place) > 5;
        assert_eq!(has_skipped, place.topic == "replicated", "{place:?}");
    }
}
