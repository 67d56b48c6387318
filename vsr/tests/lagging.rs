//! A backup that learns of a commit before it has stored the op.

use biplane_vsr::{Boot, Lag, Start};
use biplane_wire::{Checksum, Command, Op, View};

use crate::support::solo::Solo;
use crate::support::{Kind, config, frames};

/// Replica `replica` of `count`, in view 0 and with this heartbeat timeout.
fn backup(replica: u8, count: u8, heartbeat: u32) -> Solo {
    let mut config = config(Kind::Metadata, replica, count);
    config.timers.heartbeat = heartbeat;
    Solo::open(config, Boot::empty(Start::Fresh { view: View(0) }))
}

#[test]
fn an_op_that_is_applied_before_its_append_ends_is_passed_on() {
    let log = frames::chain(0, 1, 2, Checksum::ZERO, 1);
    for commit_comes_first in [false, true] {
        let mut fourth = backup(3, 5, 40);
        fourth.disk_works = false;
        let mut arrivals = log.clone();
        let at = if commit_comes_first { 0 } else { log.len() };
        arrivals.insert(at, frames::commit(0, 0, 2, 1));
        arrivals.into_iter().for_each(|frame| fourth.feed(frame));
        assert_eq!(fourth.replica.commit_min(), Op(2));

        fourth.confirm_writes();
        let sent = fourth.sent(Command::Prepare);
        let sent: Vec<_> = sent.iter().map(|(to, it)| (*to, it.to_vec())).collect();
        let expected: Vec<_> = log.iter().map(|it| (4, it.to_vec())).collect();
        assert_eq!(sent, expected);
    }
}

#[test]
fn a_missing_commit_is_tolerated_for_a_heartbeat_timeout_and_five_seconds_at_most() {
    for (heartbeat, tolerated) in [(200, 200), (500, 500), (60_000, 500)] {
        let (mut backup, mut lag) = (backup(1, 3, heartbeat), Lag::default());
        lag.observe(&backup.replica, 0);
        backup.feed(frames::commit(0, 0, 1, 1));
        let behind_at = (0..=u64::from(heartbeat) + 1).find(|now| {
            lag.observe(&backup.replica, *now);
            lag.is_behind()
        });
        assert_eq!(behind_at, Some(tolerated + 1), "heartbeat {heartbeat}");

        backup.feed(frames::chain(0, 1, 1, Checksum::ZERO, 1).remove(0));
        lag.observe(&backup.replica, tolerated + 2);
        assert!(!lag.is_behind());
    }
}
