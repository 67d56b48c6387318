//! Ids that are used again: the view in which new groups start, and deletions over a restart.

use biplane_metadata_plane::io::{Input, Outcome};
use biplane_metadata_plane::reply::code_of;
use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_wire::v12::status::PARTITION_RESIZE_DISABLED;
use biplane_wire::{Command, ErrorCode, Operation, View};

use crate::support::bodies::{cat, create_topic, id, name, named, partitions, text_option};
use crate::support::cluster::{Answer, Client, Cluster};

fn commit(cluster: &mut Cluster, client: &mut Client, operation: Operation, body: Vec<u8>) -> u32 {
    let primary = cluster.await_primary();
    let request = client.request(operation, body);
    cluster.commit(primary, &request)
}

/// A cluster of three with a stream and a topic.
fn with_topic() -> (Cluster, Client) {
    let mut cluster = Cluster::new(3);
    cluster.await_primary();
    let mut client = Client::login(&mut cluster, 0, 7);
    let body = name("s");
    assert_eq!(
        commit(&mut cluster, &mut client, Operation::CreateStream, body),
        0
    );
    let body = create_topic(0, 1, "t", &[]);
    assert_eq!(
        commit(&mut cluster, &mut client, Operation::CreateTopic, body),
        0
    );
    (cluster, client)
}

fn recreate(cluster: &mut Cluster, client: &mut Client) {
    let body = cat(&[&id(0), &id(0)]);
    assert_eq!(commit(cluster, client, Operation::DeleteTopic, body), 0);
    let body = create_topic(0, 1, "t", &[]);
    assert_eq!(commit(cluster, client, Operation::CreateTopic, body), 0);
}

fn created_view(cluster: &Cluster, node: usize) -> View {
    let state = cluster.plane(node).state();
    state.topology().next().expect("a partition").created_view
}

#[test]
fn a_group_of_a_reused_id_starts_above_the_one_that_is_gone() {
    let (mut cluster, mut client) = with_topic();
    assert_eq!(
        created_view(&cluster, 0),
        View(0),
        "nothing was deleted yet"
    );
    // The group on the primary's node has seen some views.
    cluster.input(0, Input::PartitionView(View(17)));
    recreate(&mut cluster, &mut client);
    let first = created_view(&cluster, 0);
    assert!(first > View(17 + 32), "{first}");
    assert_eq!(first.primary(3), cluster.plane(0).primary());
    recreate(&mut cluster, &mut client);
    let second = created_view(&cluster, 0);
    assert!(second > View(first.0 + 32), "{second} after {first}");
    cluster.await_convergence();
    assert!((0..3).all(|node| created_view(&cluster, node) == second));
}

#[test]
fn a_new_primary_knows_the_views_that_were_given_out() {
    let (mut cluster, mut client) = with_topic();
    recreate(&mut cluster, &mut client);
    let before = created_view(&cluster, 0);
    cluster.await_convergence();
    cluster.crash(0);
    recreate(&mut cluster, &mut client);
    let primary = cluster.await_primary();
    let after = created_view(&cluster, primary);
    assert!(after > before, "{after} after {before}");
    assert_eq!(after.primary(3), cluster.plane(primary).primary());
    // And so does one that has only its files: everybody is restarted.
    cluster.start(0);
    cluster.await_convergence();
    (0..3).for_each(|node| cluster.restart(node));
    recreate(&mut cluster, &mut client);
    let primary = cluster.await_primary();
    assert!(created_view(&cluster, primary) > after);
}

#[test]
fn partitions_wait_for_a_deletion_that_may_have_been_carried_out() {
    let (mut cluster, mut client) = with_topic();
    cluster.await_convergence();
    // Prepared everywhere, and nobody knows that it is committed.
    cluster.lossy.push(Command::PrepareOk);
    let request = client.request(Operation::DeleteTopic, cat(&[&id(0), &id(0)]));
    let token = cluster.submit(0, &request);
    cluster.run(20);
    cluster.restart(1);
    assert!(!cluster.plane(1).is_topology_settled());
    assert_eq!(cluster.plane(1).state().topology().count(), 1);
    cluster.nodes[1].topology.clear();
    cluster.lossy.clear();
    cluster.await_answer(token);
    cluster.await_convergence();
    assert!(cluster.plane(1).is_topology_settled());
    assert_eq!(cluster.plane(1).state().topology().count(), 0);
    let said = &cluster.nodes[1].topology;
    assert_eq!(said.last(), Some(&TopologyChange::Replaced), "{said:?}");
}

#[test]
fn state_is_confirmed_by_what_was_heard_and_not_by_belief() {
    let (mut cluster, mut client) = with_topic();
    cluster.await_convergence();
    let confirmed = |cluster: &Cluster| -> Vec<u64> {
        cluster.nodes.iter().map(|node| node.confirmed).collect()
    };
    let before = confirmed(&cluster);
    cluster.run(100);
    let idle = confirmed(&cluster);
    assert!(
        (1..3).all(|node| idle[node] > before[node]),
        "heartbeats say so"
    );
    assert!(idle[0] > before[0], "a quorum answers the idle primary");
    assert_eq!(
        commit(
            &mut cluster,
            &mut client,
            Operation::CreateStream,
            name("u")
        ),
        0
    );
    cluster.run(60);
    assert!(confirmed(&cluster)[0] > idle[0]);
    // A backup that hears nothing confirms nothing.
    cluster.nodes[2].is_cut_off = true;
    let cut = confirmed(&cluster)[2];
    cluster.run(500);
    assert_eq!(confirmed(&cluster)[2], cut);
    // Nor does a primary that hears nothing, however long it waits.
    cluster.nodes[0].is_cut_off = true;
    cluster.run(60);
    let cut = confirmed(&cluster)[0];
    cluster.run(500);
    assert_eq!(confirmed(&cluster)[0], cut);
}

/// What a node said of the partitions of the topology, in order: whether each was new.
fn said_new(cluster: &Cluster, node: usize) -> Vec<bool> {
    let changes = cluster.nodes[node].topology.iter();
    let said = changes.filter_map(|change| match change {
        TopologyChange::PartitionCreated(_) => Some(true),
        TopologyChange::PartitionLearnt(_) => Some(false),
        _ => None,
    });
    said.collect()
}

#[test]
fn a_partition_is_new_where_its_creation_was_witnessed() {
    let (mut cluster, mut client) = with_topic();
    cluster.await_convergence();
    for node in 0..3 {
        assert_eq!(
            said_new(&cluster, node),
            [true],
            "a new cluster, node {node}"
        );
    }
    // A node that returns cannot tell whether it had the old partitions. It announces later ones as
    // new.
    cluster.nodes[2].topology.clear();
    cluster.wipe(2);
    cluster.nodes[2].options.trusts_empty_disk = true;
    cluster.start(2);
    cluster.await_convergence();
    let body = create_topic(0, 1, "u", &[]);
    assert_eq!(
        commit(&mut cluster, &mut client, Operation::CreateTopic, body),
        0
    );
    cluster.await_convergence();
    assert_eq!(said_new(&cluster, 2), [false, true]);
    assert_eq!(said_new(&cluster, 1), [true, true]);
}

#[test]
fn a_node_without_a_disk_that_led_the_first_view_does_not_take_the_past_for_new() {
    let (mut cluster, mut client) = with_topic();
    cluster.await_convergence();
    // The node that led, and created the partition, is voted out and comes back without a disk.
    cluster.wipe(0);
    cluster.nodes[0].options.trusts_empty_disk = true;
    cluster.nodes[0].topology.clear();
    let body = create_topic(0, 1, "u", &[]);
    let primary = cluster.await_primary();
    assert_ne!(primary, 0);
    let request = client.request(Operation::CreateTopic, body);
    assert_eq!(cluster.commit(primary, &request), 0);
    cluster.start(0);
    assert!(
        cluster.plane(0).status().is_caught_up_primary,
        "so it thinks"
    );
    cluster.await_convergence();
    assert_eq!(said_new(&cluster, 0), [false, false]);
    let body = create_topic(0, 1, "v", &[]);
    assert_eq!(
        commit(&mut cluster, &mut client, Operation::CreateTopic, body),
        0
    );
    cluster.await_convergence();
    assert_eq!(said_new(&cluster, 0), [false, false, true]);
}

#[test]
fn a_change_for_one_incarnation_spares_a_successor_that_is_still_in_the_pipeline() {
    let (mut cluster, mut client) = with_topic();
    let created_at = |cluster: &Cluster| {
        let topic = cluster.plane(0).state().streams().topic_by_id(0, 0);
        topic.map(|topic| topic.created_at)
    };
    let first_topic = || cat(&[&id(0), &id(0)]);
    let mut delete_as_seen = |cluster: &mut Cluster| {
        let seen = created_at(cluster).unwrap();
        let token = cluster.token();
        let request = client.request(Operation::DeleteTopic, first_topic());
        let plane = cluster.nodes[0].plane.as_mut().unwrap();
        let mut out = Vec::new();
        plane.submit_for(seen, token, request.frame(plane), &mut out);
        cluster.take(0, out);
        cluster.await_answer(token)
    };
    let [mut deleter, mut creator] = [8, 9].map(|id| Client::login(&mut cluster, 0, id));
    cluster.submit(0, &deleter.request(Operation::DeleteTopic, first_topic()));
    let successor = create_topic(0, 1, "invoices", &[]);
    cluster.submit(0, &creator.request(Operation::CreateTopic, successor));
    assert!(matches!(
        delete_as_seen(&mut cluster),
        Answer::Reply(_, Outcome::Refused(ErrorCode::TopicIdNotFound))
    ));
    cluster.await_convergence();
    delete_as_seen(&mut cluster);
    assert_eq!(created_at(&cluster), None);
}

#[test]
fn a_topic_with_fixed_partitions_keeps_them_while_its_creation_is_in_the_pipeline() {
    for resize in [Operation::CreatePartitions, Operation::DeletePartitions] {
        let (mut cluster, mut client) = with_topic();
        let mut creator = Client::login(&mut cluster, 0, 8);
        let policy = text_option("partition_resize_policy", "fixed");
        let fixed = create_topic(0, 2, "fixed", &policy);
        cluster.submit(0, &creator.request(Operation::CreateTopic, fixed));
        let answer = cluster.call(
            0,
            &client.request(resize, partitions(0, &named("fixed"), 1)),
        );
        let Answer::Reply(reply, Outcome::Refused(_)) = answer else {
            panic!("{resize:?} is not refused");
        };
        assert_eq!(code_of(&reply), PARTITION_RESIZE_DISABLED);
        let mutable = partitions(0, &named("t"), 1);
        assert_eq!(commit(&mut cluster, &mut client, resize, mutable), 0);
    }
}
