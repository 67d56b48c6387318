//! What a connection may do before it has logged in.

use std::io::Write as _;
use std::net::TcpStream;

use biplane_wire::{ClientCode, ErrorCode};

use super::link::{Door, on_every_transport};
use super::nodes::{MIB, Start, WAIT};
use crate::support::wait_until;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn before_a_login_frames_are_small_and_silence_ends_the_connection() {
    on_every_transport("[node]\nlogin_timeout = \"3s\"", |door| {
        let node = door.node;
        let mut large = door.connect();
        let frame = large.frame(ClientCode::Ping, &vec![0; 8 * MIB as usize]);
        let _ = large.begin(frame.len(), &frame[..frame.len() - 1]);
        large.assert_closed();
        assert_eq!(node.reached("anonymous_request_size"), 1);
        assert_eq!(node.limit("memory_requests", "_used"), 0);

        // A client need not wait for the reply to its login.
        let mut eager = door.connect();
        eager.post_login();
        eager.post(ClientCode::Ping, &[0; 100_000]);
        eager.await_login();
        eager.success();

        let (mut silent, mut halting, mut late) = (door.connect(), door.connect(), door.connect());
        halting.begin(256, &frame[..100]).unwrap();
        late.post(ClientCode::GetClusterMetadata, &[]);
        assert_eq!(late.status(), ErrorCode::Unauthenticated.as_u32());
        wait_until("two expired connections", WAIT, || {
            late.ping();
            let expired = node.reached("login_timeout");
            (expired == 2).then_some(()).ok_or(expired.to_string())
        });
        silent.assert_closed();
        halting.assert_closed();
        late.log_in();
        eager.ping();
    });
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn the_password_of_a_client_that_has_gone_is_not_hashed() {
    const LOGINS: u64 = 100;
    let nodes = Start::default().ready();
    let (node, door) = (&nodes.all[0], Door::tcp(&nodes.all[0]));
    let mut links: Vec<_> = (0..LOGINS).map(|_| door.connect()).collect();
    links.iter_mut().for_each(|link| link.post_login());
    drop(links);
    node.wait_for("login_abandoned", "_reached_total", LOGINS / 2);
    // It waits behind all the others.
    door.login();
    let before = node.reached("login_abandoned");
    let body = r#"{"username":"iggy","password":"wrong"}"#;
    let request = format!(
        "POST /users/login HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    let sockets: Vec<_> = (0..LOGINS)
        .map(|_| TcpStream::connect(node.http).unwrap())
        .collect();
    sockets
        .into_iter()
        .for_each(|mut it| it.write_all(request.as_bytes()).unwrap());
    node.wait_for("login_abandoned", "_reached_total", before + LOGINS / 2);
}
