//! Tests the records of peers, which are kept by a plane that is alone on its node or by a
//! coordinating host.

use biplane_partition_plane::PeerRecord;
use biplane_vsr::ReplicaSet;
use biplane_wire::ReplicaId;

const BEAT: u64 = 100;

#[test]
fn a_barrier_is_due_for_a_link_a_first_answer_a_revision_and_a_beat() {
    let mut peer = PeerRecord::default();
    assert!(peer.take_due_barrier(3, BEAT, 1));
    peer.hear_barrier(0);
    assert!(!peer.take_due_barrier(3, BEAT, 2));
    assert_eq!(peer.shared_revision(), None);
    peer.hear_barrier(5);
    assert!(peer.take_due_barrier(3, BEAT, 2));
    peer.hear_barrier(4);
    assert!(!peer.take_due_barrier(3, BEAT, 3));
    assert_eq!(peer.shared_revision(), Some(3));
    assert!(peer.take_due_barrier(6, BEAT, 3));
    assert_eq!(peer.shared_revision(), Some(5));
    assert!(!peer.take_due_barrier(6, BEAT, 102));
    assert!(peer.take_due_barrier(6, BEAT, 103));
    peer.reset_link();
    assert_eq!(peer.shared_revision(), None);
    assert!(peer.take_due_barrier(6, BEAT, 103));
}

#[test]
fn a_status_outlives_its_link_and_an_unheard_peer_may_reach_every_node() {
    let nodes = ReplicaSet::all(3);
    let unheard = PeerRecord::default();
    let mut peer = unheard;
    peer.hear_status(7, ReplicaSet::from_iter([2, 2, 200].map(ReplicaId)), 10);
    peer.reset_link();
    assert_eq!((peer.clock(13), unheard.clock(13)), (Some(30_007), None));
    assert_eq!(PeerRecord::reached(nodes, []), ReplicaSet::EMPTY);
    assert_eq!(PeerRecord::reached(nodes, [peer]), ReplicaSet::all(2));
    assert_eq!(PeerRecord::reached(nodes, [peer, unheard]), nodes);
}
