//! Workers, which consume for a consumer group over HTTP with leases. The ledger judges every
//! delivery. Each check of a receipt has a script in which its deliberate bug skips a message.

mod ledger;
mod listener;

use std::time::Duration;

use biplane_server_core::work_requests::LEASE_ENDED;
use biplane_simulator::disk::CrashMode;
use biplane_simulator::prng::Prng;
use biplane_vsr::mutation::Bug;
use biplane_wire::request::CreateUser;
use biplane_wire::{
    Codec as _, ErrorCode, Name, Operation, OptionalPermissions, Options, PermissionsBlock, Text8,
};

use self::listener::{Batch, Scene};
use super::beliefs::assert_caught_with;
use super::groups::Member;
use super::{Stage, partition, perform};

/// A slow disk would depose the primary, which is a fault.
const CALM: &[&str] = &["diskslow=0"];
const SKIP: &str = "no message is skipped";
const ENDED: u32 = LEASE_ENDED.as_u32();
const LEASE: Duration = Duration::from_secs(2);
const LONG_LEASE: Duration = Duration::from_secs(600);

impl Scene<'_> {
    /// Fetches at the primary until a batch comes.
    fn fetch(&mut self, count: u32, lease: Duration) -> Batch {
        let batch = (0..100).find_map(|_| {
            let primary = self.primary();
            self.fetch_at(primary, count, lease)
        });
        self.stage.expect(batch.is_some(), "a batch comes");
        batch.unwrap()
    }

    fn fetch_and_handle(&mut self, count: u32, lease: Duration) -> Batch {
        let batch = self.fetch(count, lease);
        self.handle(batch, batch.last);
        batch
    }

    /// Lets one worker handle all messages before `end`.
    fn drain(&mut self, end: u64) {
        while self.ledger.due < end {
            let batch = self.fetch_and_handle(3, LEASE);
            self.ack(batch, None);
        }
    }

    /// Checks that a receipt which got `status` has skipped nothing, and then that it was refused.
    fn expect_refused(&mut self, status: u32, expected: u32) {
        self.ledger.has_faults = true;
        self.drain(10);
        self.stage.expect(
            status == expected,
            &format!("status {expected}, not {status}"),
        );
    }

    /// Lets another node lead. The first one may take the lead back afterwards.
    fn depose(&mut self) {
        self.isolate_primary();
        self.heal();
    }

    /// Cuts the primary off, and waits for its successor.
    fn isolate_primary(&mut self) {
        let old = self.primary();
        self.stage.play.isolate(old);
        self.stage.play.run_while_not(super::WAIT_TIMEOUT, |play| {
            let leads = |node| {
                play.replica(node, partition())
                    .is_some_and(|it| it.is_primary())
            };
            (0..3).any(|node| node != old && leads(node))
        });
    }

    fn heal(&mut self) {
        self.stage.play.heal_network();
        self.stage.settle();
    }

    /// Handles offsets 0 to 4, and fetches 5 to 7 while a seek to `next` cannot commit. Returns
    /// the batch, and the token of the seek.
    fn fetch_during_seek(&mut self, next: u64) -> (Batch, Option<u64>) {
        let batch = self.fetch_and_handle(5, LEASE);
        self.ack(batch, None);
        self.pause_backups(true);
        let seek = self.begin_seek(next);
        let batch = self.fetch_and_handle(3, LEASE);
        self.ledger.restart_at(next);
        (batch, seek)
    }

    fn pause_backups(&mut self, is_paused: bool) {
        let primary = self.primary();
        for node in (0..3).filter(|node| *node != primary) {
            if is_paused {
                self.stage.play.pause(node);
            } else {
                self.stage.play.resume(node);
            }
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_receipt_ends_when_its_partition_is_served_again() {
    assert_caught_with(Bug::ReceiptIgnoresSecret, SKIP, CALM, |stage| {
        let mut scene = Scene::new(stage);
        scene.ledger.has_faults = true;
        let slow = scene.fetch_and_handle(1, LEASE);
        let successor = scene.fetch(5, LEASE);
        scene
            .stage
            .expect(successor.attempt == 2, "a second attempt");
        let status = scene.ack(slow, None);
        scene.expect_refused(status, ENDED);
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_receipt_is_of_no_use_to_another_user() {
    assert_caught_with(Bug::ReceiptIgnoresUser, SKIP, CALM, |stage| {
        // All ten global permissions, and none for single streams.
        let permissions = [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 0];
        let user = CreateUser {
            username: Name::new("other").unwrap(),
            password: Text8::new("secret").unwrap(),
            status: 1,
            permissions: OptionalPermissions(PermissionsBlock::parse(&permissions).ok()),
            options: Options::EMPTY,
        };
        stage.request(Operation::CreateUser, &user.encode());
        let mut scene = Scene::new(stage);
        let mut batch = scene.fetch(5, LEASE);
        batch.user = 1;
        let status = scene.ack(batch, None);
        scene.expect_refused(status, ENDED);
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_receipt_ends_with_a_purge() {
    assert_caught_with(Bug::ReceiptIgnoresIncarnation, SKIP, CALM, |stage| {
        let mut scene = Scene::new(stage);
        let batch = scene.fetch_and_handle(5, LONG_LEASE);
        scene.stage.purge();
        scene.ledger.restart_at(0);
        scene.stage.write(10);
        let status = scene.ack(batch, None);
        scene.expect_refused(status, ENDED);
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_receipt_ends_with_a_seek() {
    assert_caught_with(Bug::SeekKeepsLease, SKIP, CALM, |stage| {
        let mut scene = Scene::new(stage);
        let batch = scene.fetch_and_handle(5, LONG_LEASE);
        scene.seek(2);
        let status = scene.ack(batch, None);
        scene.expect_refused(status, ENDED);
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_acknowledgement_stays_within_its_batch() {
    assert_caught_with(Bug::AckPassesBatch, SKIP, CALM, |stage| {
        let mut scene = Scene::new(stage);
        let batch = scene.fetch_and_handle(5, LEASE);
        let status = scene.ack(batch, Some(7));
        scene.expect_refused(status, ErrorCode::InvalidOffset.as_u32());
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_receipt_ends_with_its_view_although_its_node_leads_again() {
    assert_caught_with(Bug::AckIgnoresView, SKIP, CALM, |stage| {
        let mut scene = Scene::new(stage);
        let first = scene.primary();
        let batch = scene.fetch_and_handle(5, LONG_LEASE);
        scene.isolate_primary();
        let has_moved = scene.primary() != first;
        scene.stage.expect(has_moved, "another primary");
        scene.seek(2);
        scene.heal();
        let is_back = (0..10).any(|_| {
            scene.primary() == first || {
                scene.depose();
                false
            }
        });
        scene.stage.expect(is_back, "the first primary leads again");
        let status = scene.ack(batch, None);
        scene.expect_refused(status, ENDED);
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_receipt_does_not_undo_a_seek_that_was_in_flight() {
    assert_caught_with(Bug::AckIgnoresStart, SKIP, CALM, |stage| {
        let mut scene = Scene::new(stage);
        let (batch, seek) = scene.fetch_during_seek(2);
        scene.pause_backups(false);
        scene.finish(seek);
        let status = scene.ack(batch, None);
        scene.expect_refused(status, ENDED);
    });
}

fn acknowledge_during_seek(stage: &mut Stage, next: u64) {
    let mut scene = Scene::new(stage);
    let (batch, seek) = scene.fetch_during_seek(next);
    let ack = scene.begin_ack(batch, None);
    scene.stage.play.run(20);
    scene.pause_backups(false);
    scene.finish(seek);
    let (status, _) = scene.finish(ack);
    scene.expect_refused(status, ENDED);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_acknowledgement_waits_for_a_seek_in_flight() {
    assert_caught_with(Bug::AckOvertakesStore, SKIP, CALM, |stage| {
        acknowledge_during_seek(stage, 2)
    });
    // A seek to the start writes another key.
    assert_caught_with(Bug::AckOvertakesStore, SKIP, CALM, |stage| {
        acknowledge_during_seek(stage, 0)
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn without_faults_each_message_comes_once_at_any_node() {
    assert_caught_with(
        Bug::LeaseIsShared,
        "no message is repeated",
        CALM,
        |stage| {
            let mut scene = Scene::new(stage);
            for node in (0..3).cycle().take(30) {
                let Some(batch) = scene.fetch_at(node, 2, LEASE) else {
                    continue;
                };
                // The extensions carry the lease beyond its first deadline.
                for other in (0..3).cycle().take(12) {
                    let extended = scene.extend(batch, LEASE);
                    scene.fetch_at(other, 2, LEASE);
                    scene.stage.expect(extended == 0, "the lease is extended");
                }
                scene.handle(batch, batch.last);
                let statuses = [Some(batch.first), None, None].map(|it| scene.ack(batch, it));
                scene
                    .stage
                    .expect(statuses == [0, 0, ENDED], &format!("acks: {statuses:?}"));
            }
            scene.stage.expect(scene.ledger.due == 10, "all is handled");
        },
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_member_waits_for_a_lease_and_workers_wait_for_the_member() {
    perform(3, CALM, |stage| {
        let mut scene = Scene::new(stage);
        let batch = scene.fetch_and_handle(5, LONG_LEASE);
        let member = Member::log_in(scene.stage);
        member.change(scene.stage, Operation::JoinConsumerGroup);
        let hidden = member.poll(scene.stage);
        let status = scene.ack(batch, Some(batch.last));
        let seen = (hidden, status, member.poll(scene.stage));
        scene
            .stage
            .expect(seen == (None, 0, Some(5)), &format!("{seen:?}"));
        let primary = scene.primary();
        let is_idle = scene.fetch_at(primary, 5, LEASE).is_none();
        scene.stage.expect(is_idle, "a worker gets nothing");
        member.change(scene.stage, Operation::LeaveConsumerGroup);
        scene.drain(10);
    });
}

/// Workers stall, die, give up and replay their receipts, through seeks and failovers.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn workers_skip_nothing_under_drawn_faults() {
    super::perform_seeds(&[1, 2, 3, 4], 3, &[], |stage| {
        let mut prng = Prng::new(stage.seed);
        let mut scene = Scene::new(stage);
        scene.ledger.has_faults = true;
        let mut batches: Vec<Batch> = Vec::new();
        for _ in 0..150 {
            let node = prng.below(3) as u8;
            let recent = batches
                .iter()
                .rev()
                .nth(prng.below(5).saturating_sub(2) as usize)
                .copied();
            match (prng.below(24), recent) {
                (0, _) => scene.depose(),
                (1, _) => {
                    scene.stage.play.crash(node, CrashMode::Torn);
                    scene.stage.logins.remove(&node);
                    scene.stage.play.start(node);
                    scene.stage.settle();
                }
                (2 | 3, _) => scene.seek(prng.below(scene.ledger.due + 1)),
                (4 | 5, _) => scene.stage.write(2),
                (6, _) => scene.stage.play.run(2_500),
                (7 | 8, Some(batch)) => _ = scene.extend(batch, LEASE * prng.below(2) as u32),
                (9..=15, Some(batch)) => {
                    let last = batch.last.min(batch.first + prng.below(5));
                    scene.handle(batch, last);
                    scene.ack(batch, Some(last));
                }
                _ => batches.extend(scene.fetch_at(node, 1 + prng.below(4) as u32, LEASE)),
            }
        }
        let end = scene.stage.acknowledged.last().map_or(0, |it| it.0 + 1);
        scene.drain(end);
    });
}
