//! Nodes on empty disks: first boots, refills, forced leads, conflicts; and who is ready meanwhile.

use biplane_journal::DiskPath;
use biplane_metadata_plane::io::{Input, Outcome};
use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_metadata_plane::{BootOptions, Freshness, Limits, RECOVERY_MARK};
use biplane_vsr::Unready;
use biplane_wire::{Command, ErrorCode, Operation, ReplicaId, View};

use crate::support::bodies::{create_topic, name};
use crate::support::cluster::{Answer, Client, Cluster};

/// Ticks of the tiny timers: a heartbeat timeout, and what a majority waits at a first boot.
const HEARTBEAT: u64 = 40;
const FIRST_BOOT: u64 = 100;

fn down(count: usize) -> Cluster {
    Cluster::down(count, Limits::tiny(), BootOptions::default())
}

fn formed(count: usize) -> Cluster {
    let mut cluster = down(count);
    (0..count).for_each(|node| cluster.start(node));
    cluster.await_ready();
    cluster
}

/// Creates `count` streams whose names begin with `prefix`.
fn create(cluster: &mut Cluster, prefix: &str, count: usize) {
    let primary = cluster.await_primary();
    let id = 1000 + u128::from(cluster.token());
    let mut client = Client::login(cluster, primary, id);
    for number in 0..count {
        let request = client.request(Operation::CreateStream, name(&format!("{prefix}{number}")));
        assert_eq!(cluster.commit(primary, &request), 0);
    }
}

fn streams(cluster: &Cluster, node: usize) -> usize {
    cluster.plane(node).state().streams().by_id().len()
}

fn force_lead(cluster: &mut Cluster, node: usize) {
    let mut options = BootOptions::default();
    options.force_lead = true;
    cluster.nodes[node].options = options;
    cluster.restart(node);
    cluster.nodes[node].options = BootOptions::default();
}

#[test]
fn all_nodes_form_a_cluster_at_once_in_the_first_view() {
    for count in [1, 3, 5] {
        let mut cluster = down(count);
        (0..count).for_each(|node| cluster.start(node));
        cluster.run(10);
        for node in 0..count {
            assert_eq!(cluster.plane(node).unready(), None, "{node} of {count}");
            assert_eq!(cluster.plane(node).view(), View(0));
        }
    }
}

#[test]
fn majority_forms_a_cluster_after_a_wait_and_a_lone_node_never() {
    for (first, second, late) in [(0, 1, 2), (2, 1, 0)] {
        let mut cluster = down(3);
        cluster.start(first);
        cluster.run(10 * FIRST_BOOT);
        assert_eq!(cluster.plane(first).unready(), Some(Unready::AwaitingPeers));
        assert_eq!(cluster.plane(first).view(), View(0));
        cluster.start(second);
        cluster.run(FIRST_BOOT - 1);
        assert_eq!(cluster.primary(), None);
        cluster.run(HEARTBEAT);
        assert!(cluster.primary().is_some());
        create(&mut cluster, "s", 3);
        cluster.start(late);
        cluster.await_ready();
        assert_eq!(streams(&cluster, late), 3);
    }
}

#[test]
fn setting_makes_a_first_boot_wait_for_all_nodes() {
    let mut options = BootOptions::default();
    options.first_boot_waits_for_all = true;
    let mut cluster = Cluster::down(3, Limits::tiny(), options);
    (0..2).for_each(|node| cluster.start(node));
    cluster.run(10 * FIRST_BOOT);
    assert_eq!(cluster.primary(), None);
    cluster.start(2);
    cluster.await_ready();
}

#[test]
fn first_boot_beside_older_nodes_needs_no_election() {
    for own in 0..3 {
        let mut cluster = down(3);
        for older in (0..3).filter(|node| *node != own) {
            cluster.nodes[older].options.trusts_empty_disk = true;
            cluster.nodes[older].is_older = true;
        }
        (0..3).for_each(|node| cluster.start(node));
        create(&mut cluster, "s", 2);
        cluster.await_ready();
        assert_eq!(cluster.plane(own).view(), View(0), "node {own}");
    }
}

#[test]
fn wiped_primary_does_not_lead_again_beside_older_nodes_that_hold_one_login() {
    let mut cluster = formed(3);
    cluster.lossy = vec![Command::Commit];
    Client::login(&mut cluster, 0, 7);
    cluster.lossy.clear();
    assert_eq!(
        cluster.plane(1).commit_max().0,
        0,
        "the backups do not know"
    );
    (1..3).for_each(|node| cluster.nodes[node].is_older = true);
    cluster.wipe(0);
    cluster.start(0);
    cluster.await_ready();
    assert!(cluster.plane(0).view() > View(0));
    assert_eq!(cluster.plane(0).status().sessions, 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_disk_is_replaced_in_turn_and_nothing_is_lost() {
    // Within the log, and beyond it.
    for (count, each) in [(3, 5), (5, 5), (3, 300)] {
        let mut cluster = formed(count);
        for node in 0..count {
            create(&mut cluster, &format!("n{node}-"), each);
            cluster.wipe(node);
            cluster.start(node);
            assert!(cluster.plane(node).is_recovering());
            cluster.await_ready();
            assert_eq!(streams(&cluster, node), (node + 1) * each);
        }
    }
}

#[test]
fn empty_node_and_stale_node_serve_nothing_until_the_holder_is_back() {
    let mut cluster = formed(3);
    cluster.nodes[2].is_cut_off = true;
    create(&mut cluster, "s", 50);
    cluster.wipe(1);
    cluster.crash(0);
    cluster.start(1);
    cluster.nodes[2].is_cut_off = false;
    for _ in 0..3 {
        cluster.run(5 * FIRST_BOOT);
        assert_eq!(cluster.primary(), None);
        assert_eq!(cluster.plane(1).unready(), Some(Unready::AwaitingPeers));
        assert!(
            cluster.plane(2).view() <= View(2),
            "alone it does not climb"
        );
        // A restart on the way does not make it a voter.
        cluster.restart(1);
    }
    cluster.start(0);
    cluster.await_ready();
    assert!((0..3).all(|node| streams(&cluster, node) == 50));
}

#[test]
fn refilled_node_names_the_partitions_it_may_have_had_and_only_then_opens_them() {
    let mut cluster = formed(3);
    create(&mut cluster, "s", 1);
    let mut client = Client::login(&mut cluster, 0, 7);
    let request = client.request(Operation::CreateTopic, create_topic(0, 2, "t", &[]));
    assert_eq!(cluster.commit(0, &request), 0);
    assert_eq!(cluster.plane(2).refilled_revision(), 0);
    cluster.wipe(2);
    cluster.nodes[2].topology.clear();
    cluster.start(2);
    assert!(!cluster.plane(2).is_topology_settled());
    cluster.await_ready();
    assert_eq!(cluster.nodes[2].topology, [TopologyChange::Replaced]);
    cluster.restart(2);
    let plane = cluster.plane(2);
    let created = plane.state().topology().map(|spec| spec.created_revision);
    assert!(
        created
            .max()
            .is_some_and(|last| last <= plane.refilled_revision())
    );
    assert!(!plane.is_recovering());
}

#[test]
fn marked_node_recovers_although_it_has_data() {
    let mut cluster = formed(3);
    create(&mut cluster, "s", 5);
    cluster.crash(1);
    cluster.crash(2);
    let mark = DiskPath::new(RECOVERY_MARK).unwrap();
    cluster.nodes[1].disk.put(&mark, &[]);
    cluster.start(1);
    cluster.run(5 * FIRST_BOOT);
    assert_eq!(cluster.plane(1).unready(), Some(Unready::AwaitingPeers));
    cluster.start(2);
    cluster.await_ready();
    assert_eq!(cluster.nodes[1].disk.get(&mark), None);
}

#[test]
fn survivor_of_two_lost_disks_leads_only_when_it_is_told_to() {
    let mut cluster = formed(3);
    create(&mut cluster, "s", 5);
    cluster.await_convergence();
    for node in 0..2 {
        cluster.wipe(node);
        cluster.start(node);
    }
    cluster.run(10 * FIRST_BOOT);
    assert!((0..3).all(|node| cluster.plane(node).unready() == Some(Unready::QuorumLost)));
    // The empty majority has heard of data, and forms no cluster while that is away.
    cluster.crash(2);
    cluster.run(5 * FIRST_BOOT);
    assert_eq!(cluster.primary(), None);
    force_lead(&mut cluster, 2);
    cluster.await_ready();
    assert!((0..3).all(|node| streams(&cluster, node) == 5));
    create(&mut cluster, "after", 1);
}

#[test]
fn forced_lead_is_refused_where_a_peer_knows_more_and_void_where_a_primary_is() {
    let mut cluster = formed(5);
    cluster.nodes[4].is_cut_off = true;
    create(&mut cluster, "s", 5);
    cluster.run(20);
    for node in 0..3 {
        cluster.wipe(node);
        cluster.start(node);
    }
    cluster.nodes[4].is_cut_off = false;
    force_lead(&mut cluster, 4);
    cluster.run(10 * FIRST_BOOT);
    assert_eq!(cluster.primary(), None);
    force_lead(&mut cluster, 3);
    cluster.await_ready();
    assert!((0..5).all(|node| streams(&cluster, node) == 5));
    let view = cluster.plane(3).view();
    force_lead(&mut cluster, 4);
    cluster.run(10 * FIRST_BOOT);
    assert_eq!(cluster.plane(4).view(), view);
}

#[test]
fn node_with_another_history_stops_and_keeps_it() {
    // The new cluster has fewer ops than the old one, about as many, and more.
    for new in [2, 20, 60] {
        let mut cluster = down(3);
        (0..2).for_each(|node| cluster.start(node));
        create(&mut cluster, "old", 20);
        cluster.crash(0);
        cluster.wipe(1);
        (1..3).for_each(|node| cluster.start(node));
        create(&mut cluster, "new", new);
        cluster.start(0);
        cluster.run_until("a conflict", |it| it.plane(0).conflict().is_some());
        cluster.run(10);
        assert_eq!(cluster.nodes[0].conflicts, 1, "one `Output::Halt`");
        assert!((1..3).all(|node| cluster.plane(node).conflict().is_none()));
        cluster.restart(0);
        let kept = cluster.plane(0).state().streams().by_id().values();
        assert!(kept.filter(|stream| stream.name.starts_with("old")).count() >= 19);
    }
}

#[test]
fn node_without_a_quorum_is_not_ready() {
    for survivor in 0..3 {
        let mut cluster = formed(3);
        cluster.crash((survivor + 1) % 3);
        cluster.run(10 * HEARTBEAT);
        cluster.await_ready();
        cluster.crash((survivor + 2) % 3);
        cluster.run(HEARTBEAT + 1);
        assert!(
            cluster.plane(survivor).unready().is_some(),
            "node {survivor}"
        );
        assert!(cluster.plane(survivor).is_cut_off());
    }
}

#[test]
fn primary_that_hears_nobody_is_replaced_and_sends_its_clients_away() {
    let mut cluster = formed(3);
    let mut client = Client::login(&mut cluster, 0, 7);
    cluster.nodes[0].is_deaf = true;
    let request = client.request(Operation::CreateStream, name("s"));
    let waiting = cluster.submit(0, &request);
    cluster.run(2 * HEARTBEAT + 5);
    assert!(cluster.plane(1).status().is_caught_up_primary);
    let code = |answer: &Answer| match answer {
        Answer::Reply(_, Outcome::Refused(code)) => *code,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        code(&cluster.answers[&waiting]),
        ErrorCode::TransientNotCommitted
    );
    assert_eq!(
        code(&cluster.call(0, &request)),
        ErrorCode::TransientNotAccepted
    );
    cluster.run(20 * HEARTBEAT);
    assert_eq!(cluster.plane(1).view(), View(1), "and it deposes nobody");
}

#[test]
fn stopping_primary_hands_over_without_a_timeout() {
    for count in [3, 5] {
        let mut cluster = formed(count);
        create(&mut cluster, "s", 3);
        let mut out = Vec::new();
        cluster.nodes[0]
            .plane
            .as_mut()
            .unwrap()
            .begin_stop(&mut out);
        assert!(!cluster.plane(0).is_handed_over());
        cluster.take(0, out);
        cluster.run(2);
        assert!(cluster.plane(0).is_handed_over());
        assert_eq!(cluster.primary(), Some(1));
        assert_eq!(streams(&cluster, 1), 3);
    }
}

/// Asks the peers of `node`, and returns the round.
fn ask(cluster: &mut Cluster, node: usize) -> u64 {
    let (plane, mut out) = (cluster.nodes[node].plane.as_mut().unwrap(), Vec::new());
    let round = plane.next_round();
    plane.ask_peers(&mut out);
    cluster.take(node, out);
    cluster.settle();
    round
}

#[test]
fn a_backup_is_current_only_with_all_that_was_acknowledged() {
    for count in [3, 5] {
        let (mut cluster, last) = (formed(count), count - 1);
        create(&mut cluster, "first", 1);
        let round = ask(&mut cluster, last);
        assert_eq!(
            cluster.plane(last).freshness(round),
            Some(Freshness::Current),
            "without a tick"
        );

        cluster.nodes[last].is_deaf = true;
        create(&mut cluster, "missed", 1);
        cluster.nodes[last].is_deaf = false;
        let round = ask(&mut cluster, last);
        assert_eq!(cluster.plane(last).freshness(round), None);
        assert_eq!(cluster.plane(last).doubt(), Freshness::Behind);
        cluster.run_until("it is current", |it| {
            it.plane(last).freshness(round).is_some()
        });
        assert_eq!(
            cluster.plane(last).freshness(round),
            Some(Freshness::Current)
        );
        assert_eq!(cluster.plane(last).state().streams().by_id().len(), 2);
    }
}

#[test]
fn a_deposed_primary_that_has_not_noticed_is_not_current() {
    let mut cluster = formed(3);
    create(&mut cluster, "first", 1);
    let frozen = cluster.nodes[0].plane.take();
    cluster.run_until("a new primary", |it| it.primary().is_some());
    create(&mut cluster, "missed", 1);
    cluster.nodes[0].plane = frozen;
    let round = ask(&mut cluster, 0);
    assert!(cluster.plane(0).replica().is_primary());
    assert_eq!(cluster.plane(0).freshness(round), None);
}

#[test]
fn an_older_primary_is_not_asked_for_every_request() {
    let mut cluster = down(3);
    cluster.nodes[0].options.trusts_empty_disk = true;
    cluster.nodes[0].is_older = true;
    (0..3).for_each(|node| cluster.start(node));
    create(&mut cluster, "s", 1);
    cluster.await_ready();
    cluster.run(HEARTBEAT);
    let queries = cluster.delivered[&Command::RequestStateTransfer];
    let round = ask(&mut cluster, 1);
    assert_eq!(cluster.plane(1).freshness(round), Some(Freshness::Current));
    assert_eq!(cluster.delivered[&Command::RequestStateTransfer], queries);
}

/// A cluster whose heartbeat timeout is the default, far above the time that a lost link takes.
fn patient(count: usize) -> Cluster {
    let mut cluster = down(count);
    cluster.heartbeat = Some(500);
    (0..count).for_each(|node| cluster.start(node));
    cluster.await_ready();
    create(&mut cluster, "s", 1);
    cluster.run(200);
    cluster
}

fn set_link(cluster: &mut Cluster, (one, other): (u8, u8), connected: bool) {
    for (at, replica) in [(one, ReplicaId(other)), (other, ReplicaId(one))] {
        if cluster.nodes[usize::from(at)].plane.is_some() {
            cluster.input(usize::from(at), Input::Peer { replica, connected });
        }
    }
}

#[test]
fn primaries_that_a_quorum_has_lost_are_replaced_within_a_second() {
    for (count, dead) in [(3, 1), (5, 1), (5, 2)] {
        let mut cluster = patient(usize::from(count));
        for node in 0..dead {
            cluster.crash(usize::from(node));
            (dead..count).for_each(|peer| set_link(&mut cluster, (node, peer), false));
        }
        cluster.run(45);
        assert_eq!(cluster.primary(), None, "the links may still return");
        cluster.run(45);
        assert_eq!(cluster.primary(), Some(usize::from(dead)));
    }
}

#[test]
fn one_lost_link_or_a_short_loss_of_all_deposes_nobody() {
    let mut cluster = patient(3);
    cluster.lossy = vec![Command::Commit];
    set_link(&mut cluster, (0, 1), false);
    cluster.run(200);
    set_link(&mut cluster, (0, 2), false);
    cluster.run(45);
    (1..3).for_each(|peer| set_link(&mut cluster, (0, peer), true));
    cluster.run(100);
    assert!((0..3).all(|node| cluster.plane(node).view() == View(0)));
}
