//! An idempotent producer whose client logs in as another user between two attempts of a batch
//! (chapter 12 section 12.4).

use biplane_partition_plane::{Input, Terms, status};
use biplane_wire::v12::status::PRODUCER_UNKNOWN;
use biplane_wire::v12::{self, Producer};
use biplane_wire::{Command, RoutedRequestHeader};

use crate::support::steps::cluster;
use crate::support::world::World;
use crate::support::*;

const FIRST_USER: u32 = 1;
const SECOND_USER: u32 = 2;

/// Submits the first batch of an epoch, of `count` messages, in the session of `user`. The number
/// of the request is also its token.
fn submit(world: &mut World, user: u32, token: u64, epoch: u16, count: usize) {
    submit_as(world, user, token, Producer::new(7, epoch, 0), count);
}

fn submit_as(world: &mut World, user: u32, token: u64, producer: Producer, count: usize) {
    let session = v12::KEYS.start().0 + u128::from(user);
    let mut request = send_request(session, token, &vec![b"message".to_vec(); count]);
    let mut header = *request.header::<RoutedRequestHeader>();
    header.set_user_id(user);
    header.set_request_checksum(producer.pack());
    request.set_header(&header);
    let mut terms = Terms::default();
    terms.created_after = Some(u64::MAX);
    let input = Input::Submit {
        token,
        group: group(),
        request,
    };
    world.call(0, |plane, out| plane.serve(input, terms, out));
    world.tick(1);
}

/// Three replicas whose primary, node 0, knows the producer in epoch 0 under both users.
fn known_under_both_users() -> World {
    let mut world = cluster(3);
    for (user, token) in [(FIRST_USER, 1), (SECOND_USER, 2)] {
        submit(&mut world, user, token, 0, 1);
        assert_eq!(world.answers[&token].status(), PRODUCER_UNKNOWN);
    }
    world
}

#[test]
fn batch_that_is_stored_is_refused_under_another_user() {
    let mut world = known_under_both_users();
    submit(&mut world, FIRST_USER, 3, 1, 1);
    assert_eq!(world.answers[&3].base_offset(), Some(0));
    submit(&mut world, SECOND_USER, 4, 1, 1);
    assert_eq!(world.status(0).unwrap().committed_next, 1);
    assert_eq!(world.answers[&4].status(), PRODUCER_UNKNOWN);
}

#[test]
fn late_attempt_of_a_batch_is_refused_after_the_producer_has_gone_on() {
    let mut world = known_under_both_users();
    submit(&mut world, FIRST_USER, 3, 1, 1);
    submit_as(&mut world, FIRST_USER, 4, Producer::new(7, 1, 1), 2);
    assert_eq!(world.answers[&4].base_offset(), Some(1));
    submit(&mut world, SECOND_USER, 5, 1, 1);
    assert_eq!(world.status(0).unwrap().committed_next, 3);
    assert_eq!(world.answers[&5].status(), PRODUCER_UNKNOWN);
}

#[test]
fn batch_that_is_in_flight_is_refused_under_another_user() {
    let mut world = known_under_both_users();
    world.lost = vec![Command::PrepareOk];
    submit(&mut world, FIRST_USER, 3, 1, 1);
    submit(&mut world, SECOND_USER, 4, 1, 1);
    assert!(!world.answers.contains_key(&3));
    world.lost.clear();
    world.converge(200);
    assert_eq!(world.status(0).unwrap().committed_next, 1);
    assert_eq!(world.answers[&3].base_offset(), Some(0));
    assert_eq!(world.answers[&4].status(), status::NOT_ACCEPTED);
}

#[test]
fn another_batch_with_the_same_producer_id_is_stored_under_another_user() {
    let mut world = known_under_both_users();
    submit(&mut world, FIRST_USER, 3, 1, 1);
    submit(&mut world, SECOND_USER, 4, 1, 2);
    assert_eq!(world.answers[&4].base_offset(), Some(1));
}
