//! Forwarded logins and logouts: they take one hop, and a result must match its request.

use biplane_metadata_plane::io::{Input, LogoutOutcome, Output, RegisterOutcome};
use biplane_wire::{
    ClientId, Command, ForwardLogoutHeader, ForwardLogoutOutcome, ForwardLogoutResultHeader,
    ForwardRegisterHeader, ForwardRegisterOutcome, ForwardRegisterResultHeader, Message, Op,
    ReplicaId, decode_replica,
};

use crate::support::cluster::{Answer, Cluster};

const CLIENT: ClientId = ClientId(7);
const OTHER_CLIENT: ClientId = ClientId(8);
const TOKEN: u64 = 1_000;
const LOGIN: Input = Input::Register {
    token: TOKEN,
    client: CLIENT,
    user_id: 0,
};

fn logout(session: u64) -> Input {
    Input::Logout {
        token: TOKEN,
        client: CLIENT,
        session,
        request: 1,
    }
}

fn received(message: Message) -> Input {
    Input::Frame(decode_replica(message).expect("a valid frame"))
}

/// Gives a node an input, and returns the only frame that it sends, without delivering it.
fn only_frame(cluster: &mut Cluster, node: usize, input: Input) -> (ReplicaId, Message) {
    let plane = cluster.nodes[node].plane.as_mut().expect("the node is up");
    let mut out = Vec::new();
    plane.step(input, &mut out);
    match &out[..] {
        [Output::Send { to, message }] => (*to, message.clone()),
        other => panic!("node {node} answered with {other:?}"),
    }
}

/// Lets backup 1 forward a request, delivers it to backup 2, and returns the result.
fn result_of_the_other_backup(cluster: &mut Cluster, request: Input) -> Message {
    let (to, forwarded) = only_frame(cluster, 1, request);
    assert_eq!(to, ReplicaId(0));
    let (to, result) = only_frame(cluster, 2, received(forwarded));
    assert_eq!(to, ReplicaId(1), "the request is not forwarded again");
    result
}

#[test]
fn a_backup_answers_a_forwarded_login_or_logout_with_not_primary() {
    let mut cluster = Cluster::new(3);
    let session = cluster.login(0, CLIENT);
    cluster.await_convergence();

    let result = result_of_the_other_backup(&mut cluster, LOGIN);
    let outcome = result.header::<ForwardRegisterResultHeader>().outcome();
    assert_eq!(outcome, Some(ForwardRegisterOutcome::NotPrimary));

    let result = result_of_the_other_backup(&mut cluster, logout(session));
    let outcome = result.header::<ForwardLogoutResultHeader>().outcome();
    assert_eq!(outcome, Some(ForwardLogoutOutcome::NotPrimary));
}

/// Delivers the `wrong` results to backup 1, which must ignore them, and then the right one.
fn answer_after(cluster: &mut Cluster, wrong: [Message; 2], right: Message) -> Answer {
    for result in wrong {
        cluster.input(1, received(result));
        assert!(!cluster.answers.contains_key(&TOKEN));
    }
    cluster.input(1, received(right));
    cluster.answers.remove(&TOKEN).expect("an answer")
}

#[test]
fn a_result_counts_only_with_the_nonce_and_the_client_of_its_request() {
    let mut cluster = Cluster::new(3);
    cluster.await_primary();

    let (_, forwarded) = only_frame(&mut cluster, 1, LOGIN);
    let request = forwarded.header::<ForwardRegisterHeader>();
    let result = |nonce, client| {
        let mut header = ForwardRegisterResultHeader::new(Command::ForwardRegisterResult);
        header.frame.set_cluster(request.frame.cluster());
        header.set_nonce(nonce);
        header.set_client(client);
        header.set_epoch(5);
        Message::sealed(header, &[])
    };
    let nonce = request.nonce();
    let wrong = [result(nonce + 1, CLIENT), result(nonce, OTHER_CLIENT)];
    let answer = answer_after(&mut cluster, wrong, result(nonce, CLIENT));
    assert!(matches!(
        answer,
        Answer::Registered(RegisterOutcome::Registered { session: 5, .. })
    ));

    let (_, forwarded) = only_frame(&mut cluster, 1, logout(5));
    let request = forwarded.header::<ForwardLogoutHeader>();
    let result = |nonce, client| {
        let mut header = ForwardLogoutResultHeader::new(Command::ForwardLogoutResult);
        header.frame.set_cluster(request.frame.cluster());
        header.set_nonce(nonce);
        header.set_client(client);
        header.set_commit(Op(6));
        Message::sealed(header, &[])
    };
    let nonce = request.nonce();
    let wrong = [result(nonce + 1, CLIENT), result(nonce, OTHER_CLIENT)];
    let answer = answer_after(&mut cluster, wrong, result(nonce, CLIENT));
    assert!(matches!(
        answer,
        Answer::LoggedOut(LogoutOutcome::LoggedOut { commit: Op(6) })
    ));
}
