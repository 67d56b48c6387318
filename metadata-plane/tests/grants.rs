//! What permission checks depend on: permissions that name an id before it exists, and the read
//! index.

use biplane_metadata_plane::Freshness;
use biplane_wire::{Command, Operation};

use crate::support::bodies::{create_user, global_permissions, name};
use crate::support::cluster::{Client, Cluster};

#[test]
fn a_new_primary_keeps_the_grant_for_a_stream_that_the_old_one_was_creating() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.await_primary(), 0);
    let mut block = global_permissions(&[]);
    block.pop();
    // Stream 0 may be managed.
    block.extend([1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
    let alice = create_user("alice", "secret", 1, Some(&block));
    let request = Client::login(&mut cluster, 0, 1).request(Operation::CreateUser, alice);
    assert_eq!(cluster.commit(0, &request), 0);
    // Enough ops for a snapshot, from which node 1 takes the grant for a stale one.
    for id in 2..400 {
        Client::login(&mut cluster, 0, id);
    }
    cluster.await_convergence();
    cluster.restart(1);
    let mut client = Client::login(&mut cluster, 0, 400);
    cluster.await_convergence();

    cluster.lossy.push(Command::PrepareOk);
    cluster.submit(0, &client.request(Operation::CreateStream, name("planned")));
    cluster.settle();
    cluster.crash(0);
    cluster.run_until("node 1 leads", |cluster| cluster.plane(1).replica().leads());
    cluster.run(2);
    cluster.lossy.clear();
    let has_stream = |cluster: &Cluster| !cluster.plane(1).state().streams().by_id().is_empty();
    cluster.run_until("the stream", has_stream);
    cluster.run(100);

    let state = cluster.plane(1).state();
    let granted = state.users().permissions(1).expect("alice has permissions");
    assert!(granted.streams.contains_key(&0));
}

#[test]
fn the_read_index_of_a_primary_waits_only_for_the_ops_before_it() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.await_primary(), 0);
    let mut client = Client::login(&mut cluster, 0, 1);
    let begin_round = |cluster: &mut Cluster| {
        let plane = cluster.nodes[0].plane.as_mut().expect("it runs");
        let round = plane.next_round();
        let mut out = Vec::new();
        plane.ask_peers(&mut out);
        cluster.take(0, out);
        round
    };
    cluster.lossy.push(Command::PrepareOk);
    let before = begin_round(&mut cluster);
    cluster.submit(0, &client.request(Operation::CreateStream, name("late")));
    cluster.settle();
    let after = begin_round(&mut cluster);
    cluster.settle();
    assert_eq!(cluster.plane(0).freshness(before), Some(Freshness::Current));
    assert_eq!(cluster.plane(0).freshness(after), None);
}
