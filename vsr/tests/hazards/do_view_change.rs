//! What a replica's `DoViewChange` says about its log.

use biplane_vsr::mutation::Bug;
use biplane_vsr::{Ingest, Input, LogEntry, Start};
use biplane_wire::{Checksum, Op, PrepareHeader, Suffix, View};

use super::last_vote;
use crate::support;
use crate::support::solo::Solo;
use crate::support::{Cluster, Kind, USED, frames};

/// H17: after the log was cut and refilled the vote describes what is there now.
#[test]
fn h17_vote_describes_the_log_as_it_is() {
    let old = frames::chain(0, 1, 4, Checksum::ZERO, 1);
    let new = frames::chain(1, 3, 4, frames::identity(&old[1]), 2);
    let mut backup = Solo::restarted(2, 0, 0, &old);
    let names = [Some(&new[1]), Some(&new[0]), Some(&old[1])];
    backup.feed(frames::start_view(1, (4, 2), 0, &names));
    assert_eq!(backup.plane.truncated, [Op(3)]);
    for message in &new {
        backup.feed(message.clone());
    }
    backup.out.clear();
    // Same head and commit point as before the cut.
    backup.feed(frames::start_view_change(0, 3));
    let vote = last_vote(&mut backup);
    let suffix = Suffix::of_do_view_change(&vote).expect("decodes");
    for (op, expected) in [(4, &new[1]), (3, &new[0]), (2, &old[1])] {
        let entry = suffix.at(Op(op)).expect("in the window");
        assert_eq!(
            entry.header,
            Some(expected.header::<PrepareHeader>()),
            "op {op}"
        );
        assert!(entry.present && !entry.nack);
    }
}

/// H20: the header at the commit point survives any eviction, so an idle group can elect.
#[test]
fn h20_idle_group_elects_after_everything_applied_was_evicted() {
    let mut cluster = Cluster::metadata(3);
    cluster.commit(5);
    cluster.assert_converges();
    for node in &mut cluster.nodes {
        let replica = node.replica.as_mut().expect("it is up");
        replica.log_mut().evict_through(Op(u64::MAX));
        assert_eq!(replica.log().first(), Some(Op(5)));
    }
    cluster.crash(0);
    cluster.commit(1);
    assert_eq!(cluster.status(1).view, View(1));
}

/// H20, where state was transferred and the prepare at the commit point never came along.
#[test]
fn h20_idle_group_elects_after_transfers() {
    let mut cluster = Cluster::metadata(3);
    cluster.commit(5);
    cluster.assert_converges();
    for node in 0..3_u8 {
        let target = &mut cluster.nodes[usize::from(node)];
        target
            .replica
            .as_mut()
            .expect("it is up")
            .log_mut()
            .evict_through(Op(9));
    }
    for node in 1..3 {
        cluster.crash(node);
        let target = &mut cluster.nodes[usize::from(node)];
        target.journal.clear();
        target.applied.clear();
        let await_transfer = true;
        cluster.restart_as(
            node,
            Start::Used {
                await_transfer,
                view_floor: View(0),
            },
        );
    }
    cluster.assert_converges();
    assert!(!cluster.replica(1).log().contains(Op(5)));
    cluster.crash(0);
    cluster.commit(1);
    assert_eq!(cluster.status(2).view, View(1));
}

/// H24: adopted headers are part of the vote while the process lives.
#[test]
fn h24_vote_names_what_the_adopted_log_named() {
    let log = frames::chain(1, 1, 4, Checksum::ZERO, 1);
    let mut backup = Solo::restarted(2, 0, 0, &log[..2]);
    let names = [Some(&log[3]), Some(&log[2]), Some(&log[1])];
    backup.feed(frames::start_view(1, (4, 2), 0, &names));
    backup.feed(frames::start_view_change(0, 3));
    let vote = last_vote(&mut backup);
    assert_eq!(vote.header().log_view(), View(1));
    let suffix = Suffix::of_do_view_change(&vote).expect("decodes");
    for (op, message) in [(4, &log[3]), (3, &log[2])] {
        let entry = suffix.at(Op(op)).expect("in the window");
        assert_eq!(entry.header, Some(message.header::<PrepareHeader>()));
        assert!(!entry.present && !entry.nack, "H25: named, not held");
    }
    assert!(suffix.at(Op(2)).is_some_and(|entry| entry.present));
}

/// H24 after a restart: what is not there above the commit point was never acknowledged.
#[test]
fn h24_absence_after_a_restart_is_a_denial() {
    let log = frames::chain(0, 1, 5, Checksum::ZERO, 1);
    let holey = [&log[..3], &log[4..]].concat();
    let mut replica = Solo::restarted(2, 0, 0, &holey);
    replica.tick(30);
    replica.feed(frames::start_view_change(0, 1));
    let vote = last_vote(&mut replica);
    let suffix = Suffix::of_do_view_change(&vote).expect("decodes");
    assert!(
        suffix
            .at(Op(4))
            .is_some_and(|entry| entry.nack && entry.header.is_none())
    );
}

/// H25 at the writer's side: an append that is not durable yet is not offered as present.
#[test]
fn h25_entry_on_its_way_to_the_disk_is_not_present() {
    let log = frames::chain(0, 1, 2, Checksum::ZERO, 1);
    let mut backup = Solo::normal(2, 0);
    backup.feed(log[0].clone());
    backup.disk_works = false;
    backup.feed(log[1].clone());
    backup.feed(frames::start_view_change(0, 1));
    // Only the superblock write is confirmed.
    backup.step(Input::ViewPersisted {
        view: View(1),
        log_view: View(0),
        commit_max: Op::ZERO,
    });
    let vote = last_vote(&mut backup);
    let suffix = Suffix::of_do_view_change(&vote).expect("decodes");
    let entry = suffix.at(Op(2)).expect("in the window");
    assert!(entry.header.is_some() && !entry.present && !entry.nack);
    assert!(suffix.at(Op(1)).is_some_and(|entry| entry.present));
}

/// A primary that lost its disk wrote an op of its own, and then received ops of its peers' log
/// above it. Timestamps that do not rise show that these belong to different logs, even if the op
/// between them is gone. A vote with both would not decode.
#[test]
fn own_op_that_is_younger_than_the_log_above_it_is_not_shown() {
    let log = frames::chain(0, 1, 4, Checksum::ZERO, 1);
    let mut header = *log[0].header::<PrepareHeader>();
    header.set_timestamp(log[3].header::<PrepareHeader>().timestamp() + 1);
    let own = biplane_wire::prepare::build_with_body(header, log[0].body());
    let held = [own, log[2].clone(), log[3].clone()];
    let mut replica = Solo::restarted(2, 0, 0, &held);
    replica.tick(30);
    replica.feed(frames::start_view_change(0, 1));
    let vote = last_vote(&mut replica);
    let suffix = Suffix::of_do_view_change(&vote).expect("decodes");
    let shown = |op| suffix.at(Op(op)).expect("in the window");
    assert!(shown(4).present && shown(3).present);
    assert!(shown(1).header.is_none() && !shown(1).nack && !shown(1).present);
}

/// A journal entry that cannot be read may have been acknowledged: it is neither nacked nor
/// truncated.
#[test]
fn damaged_entry_is_neither_denied_nor_offered() {
    let log = frames::chain(0, 1, 4, Checksum::ZERO, 1);
    let entries = vec![
        LogEntry::Intact(log[0].clone()),
        LogEntry::Intact(log[1].clone()),
        LogEntry::Damaged(Op(3)),
        LogEntry::Damaged(Op(4)),
    ];
    let boot = biplane_vsr::Boot {
        log: entries,
        ..biplane_vsr::Boot::empty(USED)
    };
    let mut replica = Solo::open(support::config(Kind::Metadata, 2, 3), boot);
    assert_eq!(
        replica.replica.op_head(),
        Op(4),
        "the log does not end below it"
    );
    replica.tick(30);
    replica.feed(frames::start_view_change(0, 1));
    let vote = last_vote(&mut replica);
    let suffix = Suffix::of_do_view_change(&vote).expect("decodes");
    for op in [3, 4] {
        let entry = suffix.at(Op(op)).expect("in the window");
        assert!(
            entry.header.is_none() && !entry.nack && !entry.present,
            "op {op}"
        );
    }
    // Adopted and repaired, it is as good as new.
    let names = [Some(&log[3]), Some(&log[2]), Some(&log[1])];
    replica.feed(frames::start_view(1, (4, 2), 0, &names));
    assert!(replica.replica.log().is_damaged(Op(3)));
    assert_eq!(replica.ingest(&log[2]), Ingest::Journaled);
    assert_eq!(replica.ingest(&log[3]), Ingest::Journaled);
    assert!(!replica.replica.log().is_damaged(Op(3)));
    assert_eq!(replica.acknowledged(), [3, 4]);
}

#[test]
fn deliberate_bugs_are_caught() {
    Bug::WritingIsPresent.assert_caught_by(h25_entry_on_its_way_to_the_disk_is_not_present);
    Bug::ContradictedIsVerified
        .assert_caught_by(own_op_that_is_younger_than_the_log_above_it_is_not_shown);
}
