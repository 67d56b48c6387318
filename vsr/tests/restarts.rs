//! What a replica knows of its log when it comes back, and what it records for that while it takes
//! over another's.

use biplane_vsr::mutation::Bug;
use biplane_vsr::{Boot, Input, LogEntry, Output, Status};
use biplane_wire::{
    Checksum, Command, DoViewChangeHeader, Message, Op, PrepareHeader, Suffix, Typed, View,
};

use crate::support;
use crate::support::solo::Solo;
use crate::support::{Kind, USED, frames};

/// In view 3, after an earlier run.
fn used() -> Boot {
    Boot {
        view: View(3),
        log_view: View(3),
        ..Boot::empty(USED)
    }
}

fn voted(solo: &mut Solo) -> Message {
    let sent = solo.sent(Command::DoViewChange);
    sent.last().expect("it votes").1.clone()
}

/// A backup adopted a log, restarted before it had fetched the head, and knows only the head's
/// number. Its vote must not decide about that log, and a replica that has the head leads with it.
#[test]
fn head_that_is_a_number_alone_is_of_no_log_view() {
    let log = frames::chain(1, 1, 6, Checksum::ZERO, 1);
    let vote_of = |entries: Vec<LogEntry>| {
        let boot = Boot {
            commit_max: Op(6),
            log: entries,
            ..used()
        };
        let mut backup = Solo::open(support::config(Kind::Metadata, 2, 3), boot);
        backup.tick(30);
        let view = backup.replica.view().0;
        backup.feed(frames::start_view_change(0, view));
        let vote: Typed<DoViewChangeHeader> = Typed::decode(voted(&mut backup)).expect("a vote");
        let header = vote.header();
        (header.log_view(), header.op(), header.commit())
    };
    let intact = |ops: usize| log[..ops].iter().cloned().map(LogEntry::Intact);
    assert_eq!(vote_of(intact(4).collect()), (View(0), Op(6), Op(6)));
    assert_eq!(vote_of(intact(6).collect()), (View(3), Op(6), Op(6)));
    // It may have been acknowledged.
    let damaged = [LogEntry::Damaged(Op(6))];
    let damaged: Vec<LogEntry> = intact(5).chain(damaged).collect();
    assert_eq!(vote_of(damaged), (View(3), Op(6), Op(6)));
}

/// A backup learns the next view's log and commit point, and cannot record that log view yet. What
/// it records meanwhile must describe its older log, which has other prepares at those ops.
#[test]
fn commit_point_of_a_later_log_is_not_recorded_with_an_older_one() {
    let old = frames::chain(1, 1, 4, Checksum::ZERO, 1);
    let new = frames::chain(3, 3, 5, frames::identity(&old[1]), 2);
    let mut backup = Solo::normal(2, 1);
    backup.tick(1);
    for prepare in &old {
        backup.feed(prepare.clone());
    }
    backup.feed(frames::commit(1, 1, 2, 1));
    backup.disk_works = false;
    backup.out.clear();
    let names = [Some(&new[1])];
    backup.feed(frames::start_view(3, (4, 4), 0, &names));
    let names = [Some(&new[2]), Some(&new[1])];
    backup.feed(frames::start_view(3, (5, 4), 0, &names));
    let cuts: Vec<Op> = backup
        .out
        .iter()
        .filter_map(|output| match output {
            Output::Truncate { from } => Some(*from),
            _ => None,
        })
        .collect();
    assert!(!cuts.is_empty());
    for from in cuts {
        backup.step(Input::Truncated { from });
    }
    let recorded = backup.out.iter().find_map(|output| match output {
        Output::PersistView {
            view,
            log_view,
            commit_max,
        } => Some((*view, *log_view, *commit_max)),
        _ => None,
    });
    assert_eq!(recorded, Some((View(3), View(1), Op(2))));
}

/// A replica restarts at an op that its journal has dropped. The votes supply that op's identity,
/// and as primary it uses it as the parent of its first prepare.
#[test]
fn primary_that_does_not_hold_its_head_learns_its_name() {
    let log = frames::chain(3, 1, 6, Checksum::ZERO, 1);
    let boot = Boot {
        commit_min: Op(6),
        commit_max: Op(6),
        ..used()
    };
    let mut elect = Solo::open(support::config(Kind::Metadata, 1, 3), boot);
    elect.tick(30);
    let mut view = elect.replica.view().0;
    while view % 3 != 1 {
        view += 1;
    }
    elect.feed(frames::start_view_change(0, view));
    let entries = [(Some(&log[5]), false, true)];
    elect.feed(frames::do_view_change(0, view, 3, (6, 6), &entries));
    assert!(elect.replica.is_primary(), "{:?}", elect.replica.status());
    let announced = elect.sent(Command::StartView);
    let announced = Typed::decode(announced[0].1.clone()).expect("an announcement");
    let suffix = Suffix::of_start_view(&announced).expect("decodes");
    assert!(suffix.at(Op(6)).is_some_and(|entry| entry.header.is_some()));
    elect.admit(7);
    let sent = elect.sent(Command::Prepare);
    let prepare = sent[0].1.header::<PrepareHeader>();
    assert_eq!(prepare.parent(), frames::identity(&log[5]));
}

/// A purge records how far it reaches, and with it that an op is applied, before the right prepare
/// of that op has replaced an older one in the journal.
#[test]
fn record_at_the_applied_op_is_its_name_only_when_it_is_proven() {
    let log = frames::chain(1, 1, 6, Checksum::ZERO, 1);
    let named = |log_view: u32, commit: u64| {
        let boot = Boot {
            log_view: View(log_view),
            commit_min: Op(6),
            commit_max: Op(commit),
            log: log.iter().cloned().map(LogEntry::Intact).collect(),
            ..used()
        };
        let backup = Solo::open(support::config(Kind::Metadata, 2, 3), boot);
        backup.replica.log().checksum(Op(6)).is_some()
    };
    assert!(named(1, 8), "made in the view whose log this is");
    assert!(named(3, 6), "the head of that log");
    assert!(!named(3, 8), "perhaps left over from before");
}

/// A `StartView` was in transit while a backup acknowledged the next prepare of the view. It
/// arrives again after the backup's restart, and the prepare stays.
#[test]
fn an_announcement_is_overtaken_by_a_prepare_of_its_view_also_after_a_restart() {
    let log = frames::chain(1, 1, 15, Checksum::ZERO, 1);
    for incarnation in [0, 1] {
        let mut backup = Solo::restarted(0, 1, 1, &log);
        backup.feed(frames::start_view(
            1,
            (14, 13),
            incarnation,
            &[log.get(13), log.get(12)],
        ));
        let status = backup.replica.status();
        assert_eq!(
            (status.status, status.op_head),
            (Status::Recovering, Op(15))
        );
        backup.feed(frames::start_view(
            1,
            (15, 13),
            incarnation,
            &[log.get(14), log.get(13)],
        ));
        let status = backup.replica.status();
        assert_eq!((status.status, status.op_head), (Status::Normal, Op(15)));
    }
}

#[test]
fn deliberate_bugs_are_caught() {
    Bug::StaleStartViewAdopted.assert_caught_by(
        an_announcement_is_overtaken_by_a_prepare_of_its_view_also_after_a_restart,
    );
    Bug::LogViewWithoutHead.assert_caught_by(head_that_is_a_number_alone_is_of_no_log_view);
    Bug::LaterCommitRecorded
        .assert_caught_by(commit_point_of_a_later_log_is_not_recorded_with_an_older_one);
    Bug::IdentityFromStaleRecord
        .assert_caught_by(record_at_the_applied_op_is_its_name_only_when_it_is_proven);
    Bug::AppliedLacksIdentity.assert_caught_by(primary_that_does_not_hold_its_head_learns_its_name);
}

#[test]
fn the_last_replica_to_start_votes_in_an_election_that_all_others_have_begun() {
    let log = frames::chain(0, 1, 2, Checksum::ZERO, 0);
    let mut late = Solo::restarted(0, 0, 0, &log);
    late.replica.hear_all_first();
    late.feed(frames::start_view_change(1, 1));
    assert_eq!(
        late.replica.status().status,
        Status::Recovering,
        "2 may lead"
    );
    late.feed(frames::start_view_change(2, 1));
    let votes = late.sent(Command::DoViewChange);
    assert!(votes.iter().any(|(to, _)| *to == 1), "the elect gets it");
}

#[test]
fn a_vote_is_repeated_at_once_for_a_primary_elect_that_joins_late() {
    let mut voter = Solo::normal(2, 0);
    voter.feed(frames::start_view_change(0, 1));
    assert!(!voter.sent(Command::DoViewChange).is_empty());

    voter.feed(frames::start_view_change(1, 1));
    let votes = voter.sent(Command::DoViewChange);
    assert!(votes.iter().any(|(to, _)| *to == 1), "the elect gets it");

    voter.feed(frames::start_view_change(1, 1));
    assert!(voter.sent(Command::DoViewChange).is_empty(), "only once");
}

#[test]
fn restarted_replica_probes_as_soon_as_it_hears_a_primary_and_only_once() {
    let mut backup = Solo::open(support::config(Kind::Metadata, 2, 3), used());
    backup.feed(frames::commit(2, 3, 0, 1));
    backup.feed(frames::commit(1, 1, 0, 1));
    backup.tick(2);
    assert!(backup.sent(Command::RequestStartView).is_empty());
    for counter in 1..4 {
        backup.feed(frames::commit(0, 3, 0, counter));
        backup.tick(1);
    }
    let probes = backup.sent(Command::RequestStartView);
    assert_eq!(probes.len(), 2, "one for each peer");
}
