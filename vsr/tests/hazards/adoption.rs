//! How a backup adopts the log of a `StartView`, and what it then keeps and acknowledges.

use biplane_vsr::mutation::Bug;
use biplane_vsr::{Ignored, Ingest, NeedKind, Output};
use biplane_wire::{Checksum, Command, Op, PrepareOkHeader, View};

use crate::support::frames;
use crate::support::solo::Solo;

/// H5: a retransmitted prepare fills the hole an adopted head left.
#[test]
fn h05_prepare_named_by_the_adopted_log_is_taken_below_the_head() {
    let log = frames::chain(1, 1, 8, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log[..7]);
    backup.feed(frames::start_view(
        1,
        (8, 7),
        0,
        &[Some(&log[7]), Some(&log[6])],
    ));
    assert_eq!(backup.replica.op_head(), Op(8));
    let need = backup.replica.repair_need().expect("repair covers it too");
    assert_eq!(
        (need.kind, need.from, need.to),
        (NeedKind::Suffix, Op(8), Op(8))
    );
    backup.feed(log[7].clone());
    assert_eq!(backup.acknowledged(), [8]);
    assert_eq!(backup.replica.repair_need(), None);
}

/// H5 without headers: the `StartView` of an Apache Iggy primary has only numbers.
#[test]
fn h05_prepare_that_links_to_its_neighbour_is_taken_below_the_head() {
    let log = frames::chain(1, 1, 8, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log[..6]);
    backup.feed(frames::start_view(1, (8, 6), 0, &[]));
    backup.feed(log[7].clone());
    assert!(!backup.has(8), "nothing links it yet");
    for message in &log[5..] {
        backup.feed(message.clone());
    }
    assert_eq!(backup.acknowledged(), [7, 8]);
}

/// H2 without headers: a former primary of Apache Iggy serves its dropped op 3 as committed.
#[test]
fn h02_repaired_op_that_only_continues_the_log_is_not_applied() {
    let mut log = frames::chain(0, 1, 3, Checksum::ZERO, 1);
    let dropped = log.pop().expect("three ops");
    let parent = log[1].generic().frame.checksum();
    log.extend(frames::chain(1, 3, 5, parent, 2));
    let mut backup = Solo::restarted(2, 0, 0, &[]);
    backup.feed(frames::start_view(4, (5, 5), 0, &[]));
    for prepare in [&log[0], &log[1], &dropped, &log[3], &log[4]] {
        backup.ingest(prepare);
    }
    assert!(backup.replica.commit_min() < Op(3));
    let need = backup.replica.repair_need().expect("the right op 3");
    assert_eq!((need.from, need.to), (Op(3), Op(3)));
    assert_eq!(backup.ingest(&log[2]), Ingest::Journaled);
    for prepare in &log[3..] {
        backup.ingest(prepare);
    }
    assert_eq!(backup.replica.commit_min(), Op(5));
}

/// H8: a recovery barrier above the head of the new view is lowered to that head.
#[test]
fn h08_barrier_is_decided_again_when_a_view_starts() {
    let log = frames::chain(0, 1, 5, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log);
    assert_eq!(backup.replica.status().recovery_barrier, Op(5));
    backup.feed(frames::start_view(1, (3, 3), 0, &[Some(&log[2])]));
    assert_eq!(backup.replica.status().recovery_barrier, Op(3));
}

/// H15 on the backup's side: the log view is recorded once the adopted log is complete here.
/// A restart before that must not make this replica an authority on a log it does not have.
#[test]
fn h15_adopted_log_view_is_recorded_when_the_bodies_are_here() {
    let log = frames::chain(1, 1, 4, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log[..2]);
    let names = [Some(&log[3]), Some(&log[2]), Some(&log[1])];
    backup.feed(frames::start_view(1, (4, 2), 0, &names));
    let status = backup.replica.status();
    assert_eq!(
        (status.log_view, status.log_view_durable),
        (View(1), View(0))
    );
    backup.feed(log[2].clone());
    assert!(
        backup.acknowledged().is_empty(),
        "no promise before the record"
    );
    backup.feed(log[3].clone());
    assert_eq!(backup.replica.status().log_view_durable, View(1));
    assert_eq!(backup.acknowledged(), [3, 4]);
}

/// H16 is about evidence of commit in a merge; see `merge_table.rs`. Here: an op is not
/// acknowledged on the strength of an announced commit point.
#[test]
fn h16_acknowledgements_name_what_is_held() {
    let log = frames::chain(1, 1, 4, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log[..3]);
    backup.feed(frames::start_view(
        1,
        (3, 1),
        0,
        &[Some(&log[2]), Some(&log[1]), Some(&log[0])],
    ));
    let sent = backup.sent(Command::PrepareOk);
    let acknowledged: Vec<_> = sent
        .iter()
        .map(|(_, message)| {
            let header = message.header::<PrepareOkHeader>();
            (header.op().0, header.prepare_checksum())
        })
        .collect();
    assert_eq!(
        acknowledged,
        [
            (2, frames::identity(&log[1])),
            (3, frames::identity(&log[2]))
        ],
    );
}

/// H27: a delayed `StartView` of the current view does not truncate the ops that came since.
#[test]
fn h27_delayed_announcement_does_not_rewind() {
    let log = frames::chain(1, 1, 6, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log[..4]);
    let announcement =
        frames::start_view(1, (4, 2), 0, &[Some(&log[3]), Some(&log[2]), Some(&log[1])]);
    backup.feed(announcement.clone());
    backup.feed(log[4].clone());
    backup.feed(log[5].clone());
    backup.feed(announcement);
    assert_eq!(backup.replica.op_head(), Op(6));
    assert!(backup.has(6));
    // One of another view that ends below what is committed is ignored whatever its view.
    backup.feed(frames::commit(1, 1, 6, 9));
    backup.feed(frames::start_view(4, (5, 5), 0, &[Some(&log[4])]));
    assert_eq!(backup.replica.ignored().last(), Some(Ignored::BelowCommit));
    assert_eq!(backup.replica.view(), View(1));
}

/// H28: an adoption truncates the ops above the new head, and no others.
#[test]
fn h28_adoption_cuts_by_op_and_keeps_the_rest() {
    let log = frames::chain(0, 1, 6, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log);
    backup.feed(frames::start_view(1, (4, 4), 0, &[Some(&log[3])]));
    let truncate = |output: &Output| matches!(output, Output::Truncate { from: Op(5) });
    assert!(backup.out.iter().any(truncate));
    assert!(backup.has(4) && !backup.has(5) && !backup.has(6));
}

/// A prepare that a peer sent as committed is stored, but not verified. A vote would leave it out,
/// so it is not acknowledged either. Found by the simulator.
#[test]
fn what_was_only_offered_is_not_acknowledged() {
    let log = frames::chain(0, 1, 10, Checksum::ZERO, 1);
    let wrong = frames::chain(0, 3, 3, Checksum(9), 2);
    let mut backup = Solo::normal(2, 0);
    let named = [Some(&log[9]), Some(&log[8])];
    backup.feed(frames::start_view(1, (10, 9), 0, &named));
    assert_eq!(backup.ingest(&wrong[0]), Ingest::Journaled);
    // A prepare that this view's primary retransmits is verified, and replaces the unverified one.
    // The acknowledgements start again below it.
    let certain = log[2].prepare_in_view(View(1));
    assert_eq!(backup.ingest(&certain), Ingest::Journaled);
    assert_eq!(backup.ingest(&log[4]), Ingest::Journaled);
    assert!(backup.has(3) && !backup.has(5), "op 5 is offered only");
    backup.sent(Command::PrepareOk);
    backup.feed(frames::commit(1, 1, 10, 1));
    let promised = backup.acknowledged();
    assert!(promised.contains(&3), "{promised:?}");
    assert!(!promised.contains(&5), "{promised:?}");
    for op in (5..10).rev() {
        assert_eq!(backup.ingest(&log[op]), Ingest::Journaled);
    }
    assert!(backup.has(5), "the chain from the named ops leads to it");
}

#[test]
fn deliberate_bugs_are_caught() {
    Bug::AdoptsBelowCommit.assert_caught_by(h27_delayed_announcement_does_not_rewind);
}
