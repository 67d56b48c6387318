//! A client of Apache Iggy 0.8.0 gets an error at once, and the node logs the cause.

use super::link::{Door, on_every_transport};
use super::nodes::{Start, WAIT};
use crate::support::wait_until;

/// The first requests of the Python client 0.8.0, as captured.
const PING: &[u8] = b"\x04\0\0\0\x01\0\0\0";
const LOGIN: &[u8] = b"\x1c\0\0\0\x26\0\0\0\x04iggy\x04iggy\x06\0\0\x000.10.0\0\0\0\0";

fn assert_refused(door: Door<'_>, request: &[u8]) {
    let mut link = door.connect();
    link.begin(request.len(), &request[..3]).unwrap();
    link.more(&request[3..]).unwrap();
    // Status 7, `InvalidVersion`, and no body.
    assert_eq!(link.short_answer(8), [7, 0, 0, 0, 0, 0, 0, 0]);
    link.assert_closed();
}

#[test]
fn an_outdated_client_is_refused_on_every_transport() {
    let longer_than_a_header = [&[0, 2, 0, 0, 38, 0, 0, 0][..], &[b'x'; 508]].concat();
    on_every_transport("", |door| {
        for request in [PING, LOGIN, &longer_than_a_header] {
            assert_refused(door, request);
        }
        door.login().ping();
    });
}

#[test]
fn outdated_clients_cost_one_log_line() {
    let mut nodes = Start::default().ready();
    for _ in 0..5 {
        assert_refused(Door::tcp(&nodes.all[0]), LOGIN);
    }
    let cause = "probably uses an SDK for Apache Iggy 0.8.0 or older";
    wait_until("the warning", WAIT, || {
        let log = nodes.deployment.log(0);
        log.contains(cause).then_some(()).ok_or(log)
    });
    nodes.deployment.stop_all();
    assert_eq!(nodes.deployment.log(0).matches(cause).count(), 1);
}
