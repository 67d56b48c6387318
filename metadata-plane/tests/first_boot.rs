//! First boots that a restart interrupts.

use biplane_metadata_plane::io::Input;
use biplane_metadata_plane::{BootOptions, Limits};
use biplane_wire::{ClientId, Op, ReplicaId};

use crate::support::cluster::Cluster;

/// Ticks that a majority waits at a first boot, with the tiny timers.
const WAIT: u64 = 100;

fn down(count: usize) -> Cluster {
    Cluster::down(count, Limits::tiny(), BootOptions::default())
}

fn begin_login(cluster: &mut Cluster, node: usize) {
    let token = cluster.token();
    cluster.input(
        node,
        Input::Register {
            token,
            client: ClientId(7),
            user_id: 0,
        },
    );
    cluster.run(5);
}

fn assert_forms(cluster: &mut Cluster) {
    cluster.await_ready();
    let primary = cluster.await_primary();
    cluster.login(primary, ClientId(8));
}

/// As an older build left it: node 0 has logged a login before any other node joined.
fn with_early_login(count: usize) -> Cluster {
    let mut cluster = down(count);
    cluster.nodes[0].options.trusts_empty_disk = true;
    cluster.start(0);
    begin_login(&mut cluster, 0);
    cluster.nodes[0].options.trusts_empty_disk = false;
    cluster.restart(0);
    assert_eq!(cluster.plane(0).replica().op_head(), Op(1));
    cluster
}

#[test]
fn a_majority_forms_although_one_of_it_was_down_when_the_wait_ended() {
    for (stays, leaves) in [(0, 1), (1, 0), (1, 2), (2, 1)] {
        let mut cluster = down(3);
        cluster.start(stays);
        cluster.start(leaves);
        cluster.run(WAIT / 2);
        cluster.crash(leaves);
        cluster.run(WAIT);
        begin_login(&mut cluster, stays);
        assert!(cluster.plane(stays).replica().is_member());
        assert_eq!(cluster.plane(stays).replica().op_head(), Op::ZERO);
        cluster.start(leaves);
        cluster.run(5);
        cluster.restart(leaves);
        assert_forms(&mut cluster);
    }
}

#[test]
fn an_early_login_is_kept_and_the_cluster_forms_once_all_nodes_answer() {
    for count in [3, 5] {
        let mut cluster = with_early_login(count);
        (2..count).for_each(|node| cluster.start(node));
        cluster.run(5 * WAIT);
        assert_eq!(cluster.primary(), None, "node 1 may hold commits");
        cluster.start(1);
        cluster.input(
            0,
            Input::Peer {
                replica: ReplicaId(1),
                connected: true,
            },
        );
        assert_forms(&mut cluster);
        assert!(cluster.plane(0).session(ClientId(7)).is_some());
    }
}

#[test]
fn a_first_boot_is_not_resumed_beside_a_node_that_has_had_partitions() {
    let mut cluster = with_early_login(3);
    cluster.nodes[1].options.has_run = true;
    (1..3).for_each(|node| cluster.start(node));
    cluster.run(10 * WAIT);
    assert_eq!(cluster.primary(), None);
}
