//! What permission checks depend on: permissions that name an id before it exists, and the read
//! index.

use biplane_metadata_plane::Freshness;
use biplane_metadata_plane::io::Outcome;
use biplane_wire::{Codec as _, Command, ErrorCode, Operation, Permissions, v12};

use crate::support::bodies::{create_topic, create_user, id, name, update_permissions};
use crate::support::cluster::{Answer, Client, Cluster};

/// Permissions with an entry for each stream or topic. Each may be read, and sent to if `sends`.
fn rights(ids: &[(u32, Option<u32>)], sends: bool) -> Vec<u8> {
    let mut all = Permissions::default();
    for &(stream, topic) in ids {
        let entry = all.streams.entry(stream).or_default();
        if let Some(topic) = topic {
            let flags = entry.topics.entry(topic).or_default();
            (flags.read_topic, flags.send_messages) = (true, sends);
        } else {
            (entry.flags.read_stream, entry.flags.send_messages) = (true, sends);
        }
    }
    all.encode()
}

fn new_user(username: &str, block: &[u8]) -> (Operation, Vec<u8>) {
    let body = create_user(username, "secret", 1, Some(block));
    (Operation::CreateUser, body)
}

fn grant(user: u32, block: &[u8]) -> (Operation, Vec<u8>) {
    let body = update_permissions(&id(user), Some(block));
    (Operation::UpdatePermissions, body)
}

fn stream(text: &str) -> (Operation, Vec<u8>) {
    (Operation::CreateStream, name(text))
}

fn topic(text: &str) -> (Operation, Vec<u8>) {
    (Operation::CreateTopic, create_topic(0, 1, text, &[]))
}

/// The result code of a request at node 0, and whether it has entered the log.
fn call(cluster: &mut Cluster, client: &mut Client, request: (Operation, Vec<u8>)) -> (u32, bool) {
    match cluster.call(0, &client.request(request.0, request.1)) {
        Answer::Reply(_, Outcome::Committed { code, .. }) => (code, true),
        Answer::Reply(_, Outcome::Refused(code)) => (code.as_u32(), false),
        other => panic!("{other:?}"),
    }
}

fn rights_of_first_user(cluster: &mut Cluster) -> Vec<u8> {
    cluster.await_convergence();
    let users = cluster.plane(0).state().users();
    users.permissions(1).expect("permissions").encode()
}

#[test]
fn a_grant_for_a_missing_id_is_shown_until_a_creation_takes_that_id() {
    let cluster = &mut Cluster::new(3);
    assert_eq!(cluster.await_primary(), 0);
    let client = &mut Client::login(cluster, 0, 1);
    let early = [(1, Some(0)), (0, Some(0)), (0, Some(7)), (7, None)];
    for request in [stream("first"), new_user("alice", &rights(&early, true))] {
        assert_eq!(call(cluster, client, request), (0, true));
    }
    cluster.run(100);
    assert_eq!(rights_of_first_user(cluster), rights(&early, true));
    for (request, removed) in [(stream("payroll"), 1), (topic("salaries"), 2)] {
        assert_eq!(call(cluster, client, request), (0, true));
        let left = rights(&early[removed..], true);
        assert_eq!(rights_of_first_user(cluster), left);
    }
}

#[test]
fn creations_behind_ops_in_flight_inherit_no_grant() {
    let early = [(2, None), (0, Some(1)), (0, Some(7))];
    let block = rights(&early, true);
    let creations = [stream("a"), stream("b"), topic("a"), topic("b")];
    for (applied, in_flight) in [
        (vec![], vec![new_user("alice", &block)]),
        (vec![new_user("alice", &block)], vec![]),
        (
            vec![new_user("alice", &rights(&[], true))],
            vec![grant(1, &block)],
        ),
    ] {
        let cluster = &mut Cluster::new(3);
        assert_eq!(cluster.await_primary(), 0);
        let client = &mut Client::login(cluster, 0, 1);
        for request in [stream("first")].into_iter().chain(applied) {
            assert_eq!(call(cluster, client, request), (0, true));
        }
        let requests = in_flight.into_iter().chain(creations.clone()).zip(2..);
        let requests =
            Vec::from_iter(requests.map(|((operation, body), id)| {
                Client::login(cluster, 0, id).request(operation, body)
            }));
        cluster.lossy.push(Command::PrepareOk);
        let tokens = Vec::from_iter(requests.iter().map(|it| cluster.submit(0, it)));
        cluster.settle();
        cluster.lossy.clear();
        for token in tokens {
            let answer = cluster.await_answer(token);
            let is_done = matches!(answer, Answer::Reply(_, Outcome::Committed { code: 0, .. }));
            assert!(is_done, "{answer:?}");
        }
        assert_eq!(rights_of_first_user(cluster), rights(&early[2..], true));
    }
}

#[test]
fn protocol_0_12_adds_no_right_on_a_missing_id() {
    let cluster = &mut Cluster::new(3);
    assert_eq!(cluster.await_primary(), 0);
    let old = &mut Client::login(cluster, 0, 1);
    let stored = [(0, Some(5)), (5, None)];
    let alice = new_user("alice", &rights(&stored, false));
    for request in [stream("first"), topic("first"), alice] {
        assert_eq!(call(cluster, old, request), (0, true));
    }
    let client = &mut Client::login(cluster, 0, v12::KEYS.start().0);
    let no_stream = rights(&[(1, None)], false);
    let no_topic = rights(&[(0, Some(1))], false);
    let committed = |code: ErrorCode| (code.as_u32(), true);
    for (request, expected) in [
        (new_user("bob", &no_stream), (1009, false)),
        (new_user("bob", &no_topic), (2010, false)),
        (grant(1, &no_stream), (1009, false)),
        (grant(1, &no_topic), (2010, false)),
        (grant(1, &rights(&stored[..1], true)), (2010, false)),
        (grant(1, &rights(&stored[1..], true)), (1009, false)),
        (grant(1, &rights(&[(5, Some(0))], false)), (1009, false)),
        (
            new_user("alice", &no_stream),
            committed(ErrorCode::UserAlreadyExists),
        ),
        (
            grant(0, &no_stream),
            committed(ErrorCode::CannotChangePermissions),
        ),
        (grant(9, &no_stream), committed(ErrorCode::ResourceNotFound)),
    ] {
        assert_eq!(call(cluster, client, request), expected);
        assert_eq!(rights_of_first_user(cluster), rights(&stored, false));
    }
    let more = rights(&[stored[0], stored[1], (0, Some(0))], false);
    assert_eq!(call(cluster, client, grant(1, &more)), (0, true));
    assert_eq!(rights_of_first_user(cluster), more);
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
