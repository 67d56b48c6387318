//! What a primary-elect does from the merge until its view has started.

use biplane_vsr::mutation::Bug;
use biplane_vsr::{Ignored, Ingest, LogEntry, NeedKind, Status};
use biplane_wire::{Checksum, Command, Op, View};

use super::last_vote;
use crate::support;
use crate::support::solo::Solo;
use crate::support::{Cluster, Kind, USED, frames};

/// H1: survivors that have only the header of a prepare form a nack quorum, and the view starts.
#[test]
fn h01_header_without_body_counts_as_denial() {
    let log = frames::chain(0, 1, 4, Checksum::ZERO, 1);
    let mut elect = Solo::restarted(2, 1, 1, &log[..3]);
    elect.feed(frames::start_view(
        1,
        (4, 3),
        0,
        &[Some(&log[3]), Some(&log[2])],
    ));
    elect.feed(frames::start_view_change(0, 2));
    let entries = [(Some(&log[3]), false, false), (Some(&log[2]), false, true)];
    elect.feed(frames::do_view_change(0, 2, 1, (4, 3), &entries));
    let status = elect.replica.status();
    assert_eq!(
        (status.status, status.view, status.op_head),
        (Status::Normal, View(2), Op(3))
    );
}

/// H6: the elect does not drop a committed op whose body others have.
#[test]
fn h06_elect_fetches_bodies_before_it_leads() {
    let log = frames::chain(0, 1, 5, Checksum::ZERO, 1);
    let mut elect = Solo::restarted(1, 0, 0, &log[..3]);
    elect.tick(30);
    let entries = [
        (Some(&log[4]), false, true),
        (Some(&log[3]), false, true),
        (Some(&log[2]), false, true),
    ];
    elect.feed(frames::do_view_change(2, 1, 0, (5, 3), &entries));
    assert_eq!(elect.replica.status().status, Status::ViewChange);
    let need = elect
        .replica
        .repair_need()
        .expect("it asks the voter that has them");
    assert_eq!(
        (need.kind, need.from, need.to),
        (NeedKind::Elect, Op(4), Op(5))
    );
    assert_eq!(need.sources, [biplane_wire::ReplicaId(2)]);
    assert_eq!(elect.ingest(&log[3]), Ingest::Journaled);
    assert_eq!(elect.replica.status().status, Status::ViewChange);
    assert_eq!(elect.ingest(&log[4]), Ingest::Journaled);
    let status = elect.replica.status();
    assert_eq!((status.status, status.op_head), (Status::Normal, Op(5)));
}

/// H8: a hole in the committed prefix keeps a primary-elect from leading.
#[test]
fn h08_elect_needs_the_committed_prefix_too() {
    let log = frames::chain(0, 1, 6, Checksum::ZERO, 1);
    let holey = [&log[..1], &log[2..]].concat();
    let mut elect = Solo::restarted(1, 0, 0, &holey);
    elect.tick(30);
    let entries = [(Some(&log[5]), false, true), (Some(&log[4]), false, true)];
    elect.feed(frames::do_view_change(2, 1, 0, (6, 5), &entries));
    assert_eq!(elect.replica.status().status, Status::ViewChange);
    let need = elect.replica.repair_need().expect("op 2 is missing");
    // Below the hole nothing is certain either, until the hole is filled.
    assert_eq!((need.kind, need.from), (NeedKind::Elect, Op(2)));
    elect.ingest(&log[1]);
    assert_eq!(elect.replica.status().status, Status::Normal);
    assert_eq!(elect.replica.commit_min(), Op(5));
}

/// H11: a failing superblock delays the messages of a new view, but not the primary's local work.
#[test]
fn h11_new_primary_builds_its_pipeline_while_the_superblock_fails() {
    let mut cluster = Cluster::metadata(3);
    cluster.commit(2);
    cluster.lose(|packet| packet.message.command() == Command::PrepareOk);
    cluster.submit(0);
    cluster.settle();
    cluster.heal();
    cluster.crash(0);
    cluster.lose(|packet| packet.message.command() == Command::DoViewChange);
    let reached = cluster.run_until(300, |cluster| cluster.status(1).view_durable == View(1));
    assert!(reached);
    cluster.heal();
    cluster.nodes[1].superblock_fails = true;
    let leads = cluster.run_until(300, |cluster| cluster.replica(1).is_primary());
    assert!(leads);
    assert_eq!(cluster.status(1).prepares_in_flight, 1);
    assert!(cluster.status(1).log_view_durable < View(1));
    cluster.run(20);
    assert_eq!(
        cluster.status(2).status,
        Status::ViewChange,
        "nothing was announced"
    );
    cluster.nodes[1].superblock_fails = false;
    cluster.assert_converges();
    assert_eq!(cluster.status(1).commit_min, Op(3));
}

/// H12: the primary-elect lists every peer that can serve an op, so that it can skip a dead one.
#[test]
fn h12_sources_of_an_elect_are_ranked() {
    let log = frames::chain(0, 1, 5, Checksum::ZERO, 1);
    let mut config = support::config(Kind::Metadata, 1, 5);
    config.replica_count = 5;
    let boot = biplane_vsr::Boot::empty(USED);
    let mut elect = Solo::open(config, boot);
    elect.tick(30);
    let full = [(Some(&log[4]), false, true), (Some(&log[3]), false, true)];
    let short = [(Some(&log[3]), false, true)];
    elect.feed(frames::do_view_change(2, 1, 0, (4, 4), &short));
    elect.feed(frames::do_view_change(3, 1, 0, (5, 4), &full));
    elect.feed(frames::do_view_change(4, 1, 0, (5, 4), &full));
    let need = elect.replica.repair_need().expect("it lacks everything");
    let sources: Vec<u8> = need.sources.iter().map(|source| source.0).collect();
    assert_eq!((need.from, sources), (Op(1), vec![2, 3, 4]));
    for message in &log[..4] {
        elect.ingest(message);
    }
    let need = elect.replica.repair_need().expect("the head is missing");
    let sources: Vec<u8> = need.sources.iter().map(|source| source.0).collect();
    assert_eq!(
        (need.from, sources),
        (Op(5), vec![3, 4]),
        "who has it, and nobody else"
    );
}

/// H15: an elect keeps its old log view until it leads.
#[test]
fn h15_log_view_moves_only_when_the_view_starts() {
    let log = frames::chain(0, 1, 3, Checksum::ZERO, 1);
    let mut elect = Solo::restarted(1, 0, 0, &log[..1]);
    elect.tick(30);
    let entries = [
        (Some(&log[2]), false, true),
        (Some(&log[1]), false, true),
        (Some(&log[0]), false, true),
    ];
    elect.feed(frames::do_view_change(2, 1, 0, (3, 1), &entries));
    assert!(
        elect.replica.repair_need().is_some(),
        "it has decided and lacks bodies"
    );
    let status = elect.replica.status();
    assert_eq!(
        (status.view, status.log_view, status.op_head),
        (View(1), View(0), Op(1))
    );
    elect.out.clear();
    // It fails, and its next vote is that of its own log.
    elect.tick(50);
    elect.feed(frames::start_view_change(2, 2));
    let vote = last_vote(&mut elect);
    let header = vote.header();
    assert_eq!((header.log_view(), header.op()), (View(0), Op(1)));
}

/// H18: a repeated vote does not replace the first one.
#[test]
fn h18_first_vote_of_a_replica_counts() {
    let log = frames::chain(0, 1, 4, Checksum::ZERO, 1);
    let mut elect = Solo::restarted(1, 0, 0, &log[..3]);
    let mut config = support::config(Kind::Metadata, 1, 5);
    config.replica_count = 5;
    let boot = biplane_vsr::Boot {
        log: log[..3].iter().cloned().map(LogEntry::Intact).collect(),
        ..biplane_vsr::Boot::empty(USED)
    };
    let mut of_five = Solo::open(config, boot);
    elect.tick(30);
    of_five.tick(30);
    let full = [(Some(&log[3]), false, true), (Some(&log[2]), false, true)];
    of_five.feed(frames::do_view_change(2, 1, 0, (4, 3), &full));
    // Its log changed meanwhile and it abstains; the elect has heard it already.
    of_five.feed(frames::do_view_change(2, 1, 0, (4, 3), &[]));
    assert_eq!(of_five.replica.ignored().last(), Some(Ignored::Counted));
    of_five.feed(frames::do_view_change(3, 1, 0, (4, 3), &[]));
    let need = of_five
        .replica
        .repair_need()
        .expect("the first vote offers op 4");
    assert_eq!(need.sources, [biplane_wire::ReplicaId(2)]);
}

/// H26: the canonical log wins over the elect's own.
#[test]
fn h26_own_entries_that_do_not_fit_are_cut() {
    let own = frames::chain(0, 1, 5, Checksum::ZERO, 1);
    let canonical = frames::chain(2, 3, 6, frames::identity(&own[1]), 2);
    let mut elect = Solo::restarted(1, 3, 0, &own);
    elect.tick(30);
    assert_eq!(elect.replica.view(), View(4));
    let entries: Vec<_> = canonical
        .iter()
        .rev()
        .map(|m| (Some(m), false, true))
        .collect();
    let entries = [&entries[..], &[(Some(&own[1]), false, true)]].concat();
    elect.feed(frames::do_view_change(2, 4, 2, (6, 2), &entries));
    assert_eq!(elect.plane.truncated, [Op(3)]);
    for message in &canonical {
        elect.ingest(message);
    }
    let status = elect.replica.status();
    assert_eq!((status.status, status.op_head), (Status::Normal, Op(6)));
}

/// H34: a primary whose state is behind its commit point is not caught up.
#[test]
fn h34_primary_behind_its_commit_point_is_not_caught_up() {
    let log = frames::chain(0, 1, 3, Checksum::ZERO, 1);
    let mut elect = Solo::restarted(1, 0, 0, &log);
    elect.tick(30);
    let entries = [(Some(&log[2]), false, true), (Some(&log[1]), false, true)];
    elect.feed(frames::do_view_change(2, 1, 0, (3, 2), &entries));
    assert!(elect.replica.is_primary());
    assert!(
        !elect.replica.is_caught_up_primary(),
        "op 3 is recovered and not committed"
    );
    elect.feed(frames::prepare_ok(2, 1, &log[2]));
    assert!(elect.replica.is_caught_up_primary());
}

#[test]
fn deliberate_bugs_are_caught() {
    Bug::MissingBodyNotNacked.assert_caught_by(h01_header_without_body_counts_as_denial);
}
