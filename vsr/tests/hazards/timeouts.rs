//! Which heartbeats and timeouts make a replica move to the next view.

use biplane_vsr::{Ignored, Input};
use biplane_wire::{Command, CommitHeader, View};

use crate::support::solo::Solo;
use crate::support::{Cluster, frames};

/// H4: the counter of a heartbeat counts within its view only.
#[test]
fn h04_former_primary_accepts_heartbeats_of_its_successor() {
    let mut former = Solo::normal(0, 0);
    former.tick(500);
    assert!(
        former.sent(Command::Commit).len() > 100,
        "its own counter is far ahead"
    );
    former.feed(frames::start_view(1, (0, 0), 0, &[]));
    for counter in 1..50 {
        former.tick(5);
        former.feed(frames::commit(1, 1, 0, counter));
    }
    assert_eq!(former.replica.view(), View(1), "it never elected");
    former.tick(40);
    assert_eq!(former.replica.view(), View(2), "silence is still noticed");
}

/// H4, the other way round: a heartbeat of an older view is no sign of life.
#[test]
fn heartbeats_of_other_views_do_not_calm_a_backup() {
    let mut backup = Solo::normal(2, 3);
    for counter in 1..20 {
        backup.tick(5);
        backup.feed(frames::commit(1, 1, 0, counter));
        if backup.replica.view() > View(3) {
            break;
        }
    }
    assert_eq!(backup.replica.view(), View(4));
    let message = frames::commit(0, 3, 0, 1);
    assert_eq!(message.header::<CommitHeader>().frame.view(), View(3));
    backup.step(Input::Frame(frames::frame(message)));
    assert_eq!(backup.replica.ignored().last(), Some(Ignored::Status));
}

/// H22: a replica that could receive but not send causes one view change when it can send again,
/// and no loop.
#[test]
fn h22_replica_that_could_not_be_heard_costs_one_view_change() {
    let mut cluster = Cluster::metadata(3);
    cluster.commit(2);
    cluster.cut_one_way(2, 0);
    cluster.cut_one_way(2, 1);
    cluster.cut_one_way(0, 2);
    cluster.cut_one_way(1, 2);
    cluster.run(300);
    let ahead = cluster.status(2).view;
    assert_eq!(ahead, View(1), "alone it does not climb");
    // It receives again, and ignores the heartbeats of the old view.
    cluster.heal();
    cluster.cut_one_way(2, 0);
    cluster.cut_one_way(2, 1);
    cluster.run(20);
    assert!(cluster.status(2).view >= ahead);
    assert_eq!(cluster.status(0).view, View(0));
    cluster.heal();
    cluster.assert_converges();
    let settled = cluster.status(0).view;
    cluster.run(500);
    assert_eq!(cluster.status(0).view, settled, "and then it is quiet");
}

/// H23: a replica that enters a later view restarts all its timers.
#[test]
fn h23_later_view_gets_its_full_time() {
    let mut replica = Solo::normal(2, 0);
    replica.tick(40);
    assert_eq!(replica.replica.view(), View(1));
    replica.tick(49);
    replica.feed(frames::start_view_change(0, 2));
    assert_eq!(replica.replica.view(), View(2));
    replica.tick(49);
    assert_eq!(replica.replica.view(), View(2));
    replica.tick(1);
    assert_eq!(replica.replica.view(), View(3));
}
