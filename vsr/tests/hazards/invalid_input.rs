//! Frames with extreme numbers, and recovered state that contradicts itself.

use biplane_vsr::{Ignored, LogEntry, Replica, Start};
use biplane_wire::{Checksum, Op, View};

use crate::support;
use crate::support::solo::Solo;
use crate::support::{Kind, USED, frames};

/// H32: no frame of a peer can stop a replica by its numbers.
#[test]
fn h32_absurd_numbers_are_dropped() {
    let log = frames::chain(0, 1, 2, Checksum::ZERO, 1);
    let max = u64::MAX;
    for replica in 0..3 {
        let mut target = Solo::normal(replica, 0);
        target.feed(log[0].clone());
        for from in [0_u8, 1, 2, 31, 200] {
            target.feed(frames::prepare_ok(from, 0, &log[0]));
            target.feed(frames::commit(from, 0, max, max));
            target.feed(frames::start_view_change(from, 1));
            target.feed(frames::do_view_change(from, 1, 0, (max, max), &[]));
            target.feed(frames::request_start_view(from, 1, 0));
        }
        target.feed(frames::start_view(1, (max, max), 0, &[]));
        target.feed(frames::start_view(u32::MAX, (max, 0), 0, &[]));
        let parts = frames::PrepareParts {
            view: u32::MAX,
            replica: 0,
            op: max,
            commit: max,
            parent: Checksum::ZERO,
            variant: 0,
        };
        target.feed(frames::prepare(parts));
        target.feed(frames::in_group(
            &frames::commit(0, 0, 1, 1),
            biplane_wire::GroupId(0),
        ));
        target.tick(300);
        target.replica.check_invariants();
    }
}

/// H33: a peer cannot make this replica buffer an op far beyond its repair window.
#[test]
fn h33_far_prepare_is_not_held() {
    let mut backup = Solo::normal(1, 0);
    backup.feed(frames::start_view(3, (u64::MAX - 1, 0), 0, &[]));
    let parts = frames::PrepareParts {
        view: 3,
        replica: 0,
        op: u64::MAX,
        commit: 0,
        parent: Checksum::ZERO,
        variant: 0,
    };
    backup.feed(frames::prepare(parts));
    assert_eq!(backup.replica.log().span(), 0);
    assert_eq!(backup.replica.ignored().last(), Some(Ignored::Gap));
}

/// A replica does not start from recovered state that contradicts itself.
#[test]
fn boot_refuses_what_contradicts_itself() {
    let log = frames::chain(0, 1, 3, Checksum::ZERO, 1);
    let config = || support::config(Kind::Metadata, 0, 3);
    let open = |boot| Replica::open(config(), boot).map(|_| ());
    let base = || biplane_vsr::Boot::empty(USED);
    let bad = biplane_vsr::Boot {
        view: View(1),
        log_view: View(2),
        ..base()
    };
    assert!(matches!(
        open(bad),
        Err(biplane_vsr::OpenError::LogViewAboveView { .. })
    ));
    let order = vec![LogEntry::Intact(log[1].clone()), LogEntry::Damaged(Op(1))];
    let bad = biplane_vsr::Boot {
        log: order,
        ..base()
    };
    assert_eq!(
        open(bad),
        Err(biplane_vsr::OpenError::LogOrder { op: Op(1) })
    );
    let single = biplane_vsr::Boot::empty(Start::Single);
    assert_eq!(
        open(single),
        Err(biplane_vsr::OpenError::NotSingle { count: 3 })
    );
    let alone = support::config(Kind::Metadata, 0, 1);
    let holey = vec![
        LogEntry::Intact(log[0].clone()),
        LogEntry::Intact(log[2].clone()),
    ];
    let bad = biplane_vsr::Boot {
        log: holey,
        ..biplane_vsr::Boot::empty(Start::Single)
    };
    let refused = Replica::open(alone, bad).map(|_| ());
    assert_eq!(
        refused,
        Err(biplane_vsr::OpenError::SingleDamaged { op: Op(2) })
    );
}
