//! What a backup sends to the primary when a client logs in at it.

use biplane_wire::request::CreateUser;
use biplane_wire::{
    Codec as _, Command, EvictionReason, ForwardRegisterHeader, Message, Name, Operation,
    OptionalPermissions, Options, Text8,
};

use super::nodes::{primary_named_by, setup};
use super::tapped::{Tap, frames, tap_all_pairs};
use crate::support::deployment::Deployment;
use crate::support::raw_client::{RawClient, RawError};

const USER: &str = "alice";
const PASSWORD: &str = "known-only-to-the-client";

/// Returns the bytes of each direction of each replica connection so far.
fn streams(taps: &[Tap]) -> Vec<Vec<u8>> {
    let connections = taps.iter().flat_map(|tap| tap.proxy.recordings());
    connections
        .flat_map(|connection| [connection.from_dialer, connection.from_acceptor])
        .collect()
}

/// Returns the user id of each `ForwardRegister` so far, in ascending order.
fn forwarded_users(taps: &[Tap]) -> Vec<u32> {
    let mut users: Vec<u32> = streams(taps)
        .iter()
        .flat_map(|stream| frames(stream))
        .map(|frame| Message::from_bytes(frame).expect("a frame"))
        .filter(|frame| frame.command() == Command::ForwardRegister)
        .map(|frame| frame.header::<ForwardRegisterHeader>().user_id())
        .collect();
    users.sort_unstable();
    users
}

#[test]
fn a_backup_verifies_the_password_and_forwards_only_the_user_id() {
    let mut nodes = Deployment::new(setup(3, false));
    let taps = tap_all_pairs(&nodes);
    nodes.start_all();
    nodes.wait_serving();
    let primary = primary_named_by(&mut nodes, 0);
    let user = CreateUser {
        username: Name::new(USER).expect("a name"),
        password: Text8::new(PASSWORD).expect("a short text"),
        status: 1,
        permissions: OptionalPermissions(None),
        options: Options::EMPTY,
    };
    let mut root = nodes.raw(primary);
    root.write(Operation::CreateUser, &user.encode())
        .expect("the user is created");
    let backup = nodes.address((primary + 1) % 3);
    let before = forwarded_users(&taps);

    nodes.wait(
        "the refusal of a wrong password",
        |_| match RawClient::login_as(backup, USER, "wrong") {
            Err(RawError::Evicted(EvictionReason::InvalidCredentials)) => Ok(()),
            Err(error) => Err(error.to_string()),
            Ok(_) => panic!("a wrong password is accepted"),
        },
    );
    assert_eq!(forwarded_users(&taps), before, "the backup refuses alone");

    nodes.wait("a login", |_| {
        RawClient::login_as(backup, USER, PASSWORD).map_err(|error| error.to_string())
    });
    // Root has id 0, and the new user id 1. A retried login is forwarded again.
    let mut added = forwarded_users(&taps).split_off(before.len());
    added.dedup();
    assert_eq!(added, [1]);
    for stream in streams(&taps) {
        let mut windows = stream.windows(PASSWORD.len());
        assert!(!windows.any(|bytes| bytes == PASSWORD.as_bytes()));
    }
}
