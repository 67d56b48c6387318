//! A metadata op counts as durable only once it is synced.

use biplane_metadata_plane::io::Outcome;
use biplane_wire::Operation;

use crate::support::bodies::name;
use crate::support::cluster::{Answer, Client, Cluster};

/// Creates a stream while the disks of `survivors` execute only `steps` more steps. If the client
/// is answered, the stream must survive a power cut after which only those nodes start. Returns
/// whether the client was answered.
fn is_answered_within(count: usize, survivors: &[usize], steps: u64) -> bool {
    let mut cluster = Cluster::new(count);
    let mut client = Client::login(&mut cluster, 0, 7);
    cluster.await_convergence();
    for &node in survivors {
        let disk = &mut cluster.nodes[node].disk;
        disk.halt_after(disk.steps_done() + steps);
    }
    let token = cluster.submit(0, &client.request(Operation::CreateStream, name("s")));
    cluster.settle();
    match cluster.answers.get(&token) {
        None => return false,
        Some(Answer::Reply(_, Outcome::Committed { code: 0, .. })) => {}
        Some(other) => panic!("the request was answered with {other:?}"),
    }

    (0..count).for_each(|node| cluster.crash(node));
    survivors.iter().for_each(|node| cluster.start(*node));
    let primary = cluster.await_primary();
    let streams = cluster.plane(primary).state().streams();
    assert_eq!(streams.by_id().len(), 1, "after {steps} disk steps");
    true
}

#[test]
fn an_op_is_acknowledged_only_once_it_survives_a_power_cut() {
    // A single node acknowledges to itself. Of three nodes, only the backups start again.
    for (count, survivors) in [(1, &[0][..]), (3, &[1, 2][..])] {
        let steps = (0..100).find(|steps| is_answered_within(count, survivors, *steps));
        assert!(steps.is_some_and(|steps| steps > 0), "{count}: {steps:?}");
    }
}
