//! The two basic rules of a view change: it needs a quorum, and its view is durable first.

use biplane_vsr::{Boot, Start, Status};
use biplane_wire::{Command, View};

use crate::support::solo::Solo;
use crate::support::{Kind, config, frames};

#[test]
fn a_primary_elect_of_five_starts_its_view_with_the_third_vote() {
    let boot = Boot::empty(Start::Fresh { view: View(0) });
    let mut elect = Solo::open(config(Kind::Metadata, 1, 5), boot);
    for peer in [2, 3, 4] {
        elect.feed(frames::start_view_change(peer, 1));
    }

    // A repeated message is no further vote.
    for _ in 0..2 {
        elect.feed(frames::do_view_change(2, 1, 0, (0, 0), &[]));
    }
    assert_eq!(elect.replica.status().status, Status::ViewChange);
    assert!(elect.sent(Command::StartView).is_empty());

    elect.feed(frames::do_view_change(3, 1, 0, (0, 0), &[]));
    assert!(elect.replica.is_primary());
    assert!(!elect.sent(Command::StartView).is_empty());
}

#[test]
fn no_message_of_a_view_change_is_sent_before_its_view_is_durable() {
    for command in [Command::StartViewChange, Command::DoViewChange] {
        let mut backup = Solo::normal(2, 0);
        backup.disk_works = false;
        backup.feed(frames::start_view_change(1, 1));
        assert_eq!(backup.replica.status().status, Status::ViewChange);
        let is_frame = |output: &_| matches!(output, biplane_vsr::Output::Send { .. });
        assert!(!backup.out.iter().any(is_frame));

        backup.confirm_writes();
        assert!(!backup.sent(command).is_empty(), "{command:?}");
    }
}
