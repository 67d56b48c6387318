//! When a replica sends `RequestStartView`, and how its peers react.

use biplane_vsr::mutation::Bug;
use biplane_vsr::{Output, Status};
use biplane_wire::{Checksum, Command, StartViewHeader, View};

use crate::support::solo::Solo;
use crate::support::{Cluster, frames};

/// H3: an answer to a probe never has commit above op, or nobody could parse it.
#[test]
fn h03_announced_commit_is_not_above_the_announced_head() {
    let mut cluster = Cluster::metadata(3);
    cluster.lose(|packet| {
        if packet.message.command() == Command::StartView {
            let header = packet.message.header::<StartViewHeader>();
            assert!(header.commit() <= header.op());
        }
        false
    });
    cluster.commit(3);
    cluster.crash(2);
    cluster.commit(2);
    cluster.restart(2);
    cluster.assert_converges();
}

/// H10: a backup that missed the announcement asks for it and does not go on to further views.
#[test]
fn h10_backup_in_view_change_probes() {
    let mut backup = Solo::normal(2, 0);
    backup.tick(40);
    assert_eq!(backup.replica.status().status, Status::ViewChange);
    backup.tick(9);
    assert!(
        backup.sent(Command::RequestStartView).is_empty(),
        "the first one after a while"
    );
    backup.tick(1);
    assert_eq!(backup.sent(Command::RequestStartView).len(), 2);
    backup.tick(10);
    assert_eq!(backup.sent(Command::RequestStartView).len(), 2);
    assert_eq!(backup.replica.view(), View(1));
}

/// H30: a probe from an earlier view of the same primary starts no view change.
#[test]
fn h30_stale_probe_of_the_primary_is_ignored() {
    let mut backup = Solo::normal(1, 3);
    backup.feed(frames::request_start_view(0, 0, 5));
    assert_eq!(backup.replica.view(), View(3));
    backup.feed(frames::request_start_view(0, 3, 5));
    assert_eq!(backup.replica.view(), View(4), "a fresh one does");
}

#[test]
fn a_probe_of_the_primary_elect_ends_its_view_change() {
    let mut backup = Solo::normal(2, 0);
    backup.tick(40);
    backup.feed(frames::request_start_view(0, 1, 5));
    backup.feed(frames::request_start_view(1, 0, 5));
    assert_eq!(backup.replica.view(), View(1));
    backup.feed(frames::request_start_view(1, 1, 5));
    assert_eq!(backup.replica.view(), View(2));
}

/// H31: a restarted primary that has not found the current view answers no probe.
#[test]
fn h31_ceded_primary_does_not_answer_probes() {
    let log = frames::chain(0, 1, 3, Checksum::ZERO, 1);
    let mut primary = Solo::restarted(0, 0, 0, &log);
    primary.feed(frames::request_start_view(2, 0, 5));
    primary.tick(5);
    assert!(primary.sent(Command::StartView).is_empty());
    assert!(matches!(
        primary.admit(9),
        biplane_vsr::Admission::Refused { .. }
    ));
}

/// The echo tells a restarted replica that the answer is newer than its restart.
#[test]
fn start_view_echoes_the_incarnation_of_the_probe_that_it_answers() {
    let mut primary = Solo::normal(0, 0);
    for (prober, incarnation) in [(1, 5), (2, u128::MAX), (1, (1 << 100) | 7)] {
        primary.feed(frames::request_start_view(prober, 0, incarnation));
        let answers = primary.sent(Command::StartView);
        let echoes: Vec<_> = answers
            .iter()
            .map(|(to, answer)| (*to, answer.header::<StartViewHeader>().incarnation()))
            .collect();
        assert_eq!(echoes, [(prober, incarnation)]);
    }
}

#[test]
fn a_probe_from_a_later_view_makes_the_primary_start_a_view_change() {
    // Replica 2 is the primary of view 5. It cannot lead while it probes, so that view is skipped.
    for (prober, expected) in [(1, View(5)), (2, View(6))] {
        let mut primary = Solo::normal(0, 0);
        primary.feed(frames::request_start_view(prober, 5, 9));
        let status = primary.replica.status();
        assert_eq!((status.status, status.view), (Status::ViewChange, expected));
        let sent: Vec<_> = primary
            .out
            .iter()
            .filter_map(|output| match output {
                Output::Send { to, message } => Some((to.0, message.command())),
                _ => None,
            })
            .collect();
        assert_eq!(sent, [1, 2].map(|peer| (peer, Command::StartViewChange)));
    }
}

#[test]
fn deliberate_bugs_are_caught() {
    Bug::NoViewProbe.assert_caught_by(h10_backup_in_view_change_probes);
}
