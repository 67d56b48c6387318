//! Which ops a backup reports as missing, and which repaired or left-over entries it trusts.

use biplane_vsr::mutation::Bug;
use biplane_vsr::{Ignored, Ingest, IngestRefusal, NeedKind, Output};
use biplane_wire::{Checksum, Message, Op, View};

use crate::support::frames;
use crate::support::solo::Solo;

/// H2: what a replica kept from an older view is not applied because a newer commit point
/// passes over it.
#[test]
fn h02_stale_entry_below_the_announced_commit_is_not_applied() {
    let old = frames::chain(0, 1, 4, Checksum::ZERO, 1);
    let new = frames::chain(1, 4, 9, frames::identity(&old[2]), 2);
    let mut backup = Solo::restarted(2, 0, 0, &old);
    // Op 4 was replaced; the announcement names 9 and 8 only.
    let entries = [Some(&new[5]), Some(&new[4])];
    backup.feed(frames::start_view(4, (9, 8), 0, &entries));
    assert_eq!(backup.replica.commit_min(), Op(0), "nothing is certain yet");
    let need = backup.replica.repair_need().expect("it asks");
    // What it kept may be right; the chain from above will tell.
    assert_eq!(
        (need.kind, need.from, need.to),
        (NeedKind::Gap, Op(5), Op(9))
    );
    for message in old[..3].iter().chain(&new) {
        backup.ingest(message);
    }
    // The stale entry was in the way of op 4 until the chain told which one is right.
    assert_eq!(
        backup.replica.repair_need().map(|need| need.from),
        Some(Op(4))
    );
    backup.ingest(&new[0]);
    assert_eq!(backup.replica.commit_min(), Op(8));
    assert_eq!(backup.replica.log().get(Op(4)), Some(&new[0]));
}

/// H7: the gap is seen whoever raised the commit point, and as long as it is there.
#[test]
fn h07_gap_is_reported_even_if_a_prepare_raised_the_commit_point() {
    let log = frames::chain(0, 1, 3, Checksum::ZERO, 1);
    let mut backup = Solo::normal(1, 0);
    backup.feed(log[0].clone());
    let parent = frames::identity(&log[1]);
    let parts = frames::PrepareParts {
        view: 0,
        replica: 0,
        op: 3,
        commit: 2,
        parent,
        variant: 1,
    };
    backup.feed(frames::prepare(parts));
    assert_eq!(backup.replica.ignored().last(), Some(Ignored::Gap));
    assert_eq!(backup.replica.commit_max(), Op(2));
    backup.feed(frames::commit(0, 0, 2, 1));
    for _ in 0..3 {
        let need = backup
            .replica
            .repair_need()
            .expect("as long as it is there");
        assert_eq!(
            (need.kind, need.from, need.to),
            (NeedKind::Gap, Op(2), Op(2))
        );
    }
}

/// H13: entries above an installed floor stay only if they chain to it.
#[test]
fn h13_leftover_above_an_installed_floor_is_cut() {
    let old = frames::chain(0, 1, 7, Checksum::ZERO, 1);
    let new = frames::chain(1, 6, 9, frames::identity(&old[4]), 2);
    let mut backup = Solo::restarted(2, 0, 0, &old);
    backup.feed(frames::start_view(1, (9, 9), 0, &[Some(&new[3])]));
    let floor = Some(frames::identity(&new[0]));
    let mut out = Vec::new();
    backup
        .replica
        .install_floor(Op(6), floor, Op(9), &mut backup.plane, &mut out);
    assert!(
        out.iter()
            .any(|output| matches!(output, Output::Truncate { from: Op(7) }))
    );
    assert_eq!(backup.replica.commit_min(), Op(6));
    assert!(!backup.has(7));
    backup.replica.check_invariants();
}

/// H14: a repaired prepare from an older repair session is checked against the view's headers.
#[test]
fn h14_superseded_repair_frame_is_refused() {
    let old = frames::chain(0, 1, 6, Checksum::ZERO, 1);
    let new = frames::chain(1, 5, 6, frames::identity(&old[3]), 2);
    let mut backup = Solo::restarted(2, 0, 0, &old[..4]);
    backup.feed(frames::start_view(
        1,
        (6, 4),
        0,
        &[Some(&new[1]), Some(&new[0]), Some(&old[3])],
    ));
    assert_eq!(
        backup.ingest(&old[4]),
        Ingest::Ignored(IngestRefusal::NotNamed)
    );
    assert_eq!(backup.ingest(&new[0]), Ingest::Journaled);
    assert_eq!(backup.ingest(&new[0]), Ingest::Duplicate);
    let far = frames::chain(1, 7, 7, frames::identity(&new[1]), 2);
    assert_eq!(
        backup.ingest(&far[0]),
        Ingest::Ignored(IngestRefusal::OutOfScope)
    );
    assert_eq!(
        backup.ingest(&old[0]),
        Ingest::Ignored(IngestRefusal::Applied)
    );
}

/// H14: a prepare that a peer sends for a committed op is applied only once it is proven.
#[test]
fn h14_superseded_repair_frame_below_the_window_is_not_applied() {
    let old = frames::chain(0, 1, 6, Checksum::ZERO, 1);
    let new = frames::chain(1, 5, 9, frames::identity(&old[3]), 2);
    let mut backup = Solo::restarted(2, 0, 0, &old[..4]);
    backup.feed(frames::start_view(4, (9, 9), 0, &[Some(&new[4])]));
    backup.ingest(&old[4]);
    assert!(
        backup.replica.commit_min() < Op(5),
        "it stands on op 4, but that proves nothing"
    );
    for message in old[..4].iter().chain(&new) {
        backup.ingest(message);
    }
    backup.ingest(&new[0]);
    assert_eq!(backup.replica.commit_min(), Op(9));
    assert_eq!(backup.replica.log().get(Op(5)), Some(&new[0]));
}

/// H29: an idle backup still says what it lacks.
#[test]
fn h29_missing_bodies_are_reported_without_traffic() {
    let log = frames::chain(1, 1, 3, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log[..2]);
    backup.feed(frames::start_view(
        1,
        (3, 2),
        0,
        &[Some(&log[2]), Some(&log[1])],
    ));
    for _ in 0..100 {
        backup.tick(1);
        backup.feed(frames::commit(1, 1, 2, backup.wall_micros));
        assert_eq!(
            backup.replica.repair_need().map(|need| need.from),
            Some(Op(3))
        );
    }
}

/// Serves each need from `log`, which begins with op `first`, in chunks of 16.
#[track_caller]
fn assert_repairs_to_400(backup: &mut Solo, log: &[Message], first: u64) {
    let mut asked = Vec::new();
    for _ in 0..1_000 {
        let Some(need) = backup.replica.repair_need() else {
            break;
        };
        asked.push(need.from.0);
        let from = usize::try_from(need.from.0 - first).expect("small");
        for prepare in log.iter().skip(from).take(16) {
            backup.ingest(prepare);
        }
    }
    let last = asked.last();
    assert_eq!(backup.replica.commit_min(), Op(400), "asked for {last:?}");
}

/// A replica that was away has a left-over entry just above its applied op, and more ops to fetch
/// than fit its repair window. Once the window is full, it must request the left-over op, and not
/// the ops far above it for ever. Found by the simulator.
#[test]
fn a_leftover_is_settled_when_there_is_no_room_above_it() {
    let shared = frames::chain(0, 1, 2, Checksum::ZERO, 1);
    let parent = frames::identity(&shared[1]);
    let own = frames::chain(0, 3, 3, parent, 1);
    let log = frames::chain(1, 3, 400, parent, 2);
    let kept = [&shared[..], &own[..]].concat();
    let mut backup = Solo::restarted(2, 0, 0, &kept);
    let named = [log.last(), log.get(396)];
    backup.feed(frames::start_view(1, (400, 400), 1, &named));
    assert_repairs_to_400(&mut backup, &log, 3);
}

/// The entries that a crash has left on disk may reach beyond the repair window, and so may the
/// prepare that would prove them.
#[test]
fn leftovers_that_fill_all_room_are_settled_from_below() {
    let log = frames::committing_chain(400);
    // As they were written while they were not proven.
    let unsure = |prepare: &Message| prepare.prepare_in_view(View(u32::MAX));
    let kept: Vec<Message> = log[..350]
        .iter()
        .chain(&log[352..398])
        .map(unsure)
        .collect();
    let mut backup = Solo::restarted(2, 0, 0, &kept);
    backup.feed(frames::start_view(1, (400, 400), 1, &[log.last()]));
    assert_repairs_to_400(&mut backup, &log, 1);
}

#[test]
fn deliberate_bugs_are_caught() {
    Bug::RepairUnchecked.assert_caught_by(h14_superseded_repair_frame_is_refused);
}
