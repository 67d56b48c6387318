//! Writes that expect the end of their partition, while other sends are in flight or offsets are
//! skipped (chapter 12 section 12.5).

use biplane_journal::DiskOp;
use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_partition_plane::{ConsumerKey, Input, Terms, status};
use biplane_wire::v12::status::END_MISMATCH;
use biplane_wire::{Command, FrameBuffer};

use crate::support::steps::cluster;
use crate::support::world::World;
use crate::support::*;

/// Tokens from here on are not those of the world's own requests.
const FIRST_TOKEN: u64 = 1_000;
const WAIT_TICKS: u64 = 2_000;

/// A partition that ends at offset 1.
fn start(nodes: usize) -> World {
    let mut world = cluster(nodes);
    world.send(&[b"first".to_vec()]);
    world.converge(50);
    world
}

/// A send of one message, by a client of its own.
fn send(client: u128) -> FrameBuffer {
    send_request(client, 1, &[b"message".to_vec()])
}

fn store(client: u128) -> FrameBuffer {
    let key = ConsumerKey::of_group(1, Meaning::External).unwrap();
    store_request(client, 1, key, 77)
}

/// Submits a request at the primary, and returns its token.
fn expecting(world: &mut World, end: u64, request: FrameBuffer, number: u64) -> u64 {
    let mut terms = Terms::default();
    terms.expected_end = Some(end);
    terms.wait_ticks = WAIT_TICKS;
    let token = FIRST_TOKEN + number;
    let input = Input::Submit {
        token,
        group: group(),
        request,
    };
    let primary = world.primary().unwrap();
    world.call(primary, |plane, out| plane.serve(input, terms, out));
    token
}

fn answer(world: &mut World, token: u64) -> &Answer {
    world.run_until(2 * WAIT_TICKS, |it| it.answers.contains_key(&token));
    &world.answers[&token]
}

#[test]
fn a_write_waits_for_the_send_in_flight_and_a_retry_gets_its_first_answer() {
    let world = &mut start(3);
    world.lost = vec![Command::PrepareOk];
    let first = expecting(world, 1, send(1), 1);
    let rivals = [
        expecting(world, 1, send(2), 2),
        expecting(world, 1, store(3), 3),
    ];
    let retry = expecting(world, 1, send(1), 4);
    world.tick(2);
    assert!(world.answers.is_empty());
    world.lost.clear();
    for token in [first, retry] {
        assert_eq!(answer(world, token).base_offset(), Some(1));
    }
    for token in rivals {
        assert_eq!(answer(world, token).status(), END_MISMATCH);
    }
    let checkpoint = expecting(world, 2, store(3), 5);
    assert_eq!(answer(world, checkpoint).status(), 0);
    assert_eq!(world.all_messages(0).len(), 2);
}

#[test]
fn a_new_primary_counts_the_uncommitted_send_that_it_has_inherited() {
    let world = &mut start(3);
    world.lost = vec![Command::PrepareOk];
    expecting(world, 1, send(1), 1);
    world.settle();
    world.crash(0, false);
    assert!(world.run_until(WAIT_TICKS, |it| it.primary().is_some()));
    let again = expecting(world, 1, send(2), 2);
    world.settle();
    assert!(!world.answers.contains_key(&again));
    world.lost.clear();
    assert_eq!(answer(world, again).status(), END_MISMATCH);
    let next = expecting(world, 2, send(3), 3);
    assert_eq!(answer(world, next).status(), 0);
    assert_eq!(world.all_messages(world.primary().unwrap()).len(), 3);
}

#[test]
fn an_offset_jump_does_not_move_the_end() {
    let world = &mut start(3);
    (0..3).for_each(|node| world.crash(node, false));
    (0..3).for_each(|node| world.boot(node));
    world.converge(600);
    let behind_the_gap = expecting(world, JUMP + 1, send(1), 1);
    assert_eq!(answer(world, behind_the_gap).status(), END_MISMATCH);
    let sent = expecting(world, 1, send(2), 2);
    assert_eq!(answer(world, sent).base_offset(), Some(JUMP + 1));
    let next = expecting(world, JUMP + 2, send(3), 3);
    assert_eq!(answer(world, next).base_offset(), Some(JUMP + 2));
}

#[test]
fn a_single_node_decides_only_once_its_last_batch_is_written() {
    let world = &mut start(1);
    world.refused = |op| matches!(op, DiskOp::Write { path, .. } if path.name().ends_with(".log"));
    let unwritten = expecting(world, 1, send(1), 1);
    world.tick(1);
    world.nodes[0].conditions.is_disk_full = true;
    assert_eq!(answer(world, unwritten).status(), status::NOT_COMMITTED);
    // Polls still show the end 1, which the unwritten batch will move.
    let checkpoint = expecting(world, 1, store(2), 2);
    world.tick(5);
    world.refused = |_| false;
    world.nodes[0].conditions.is_disk_full = false;
    assert_eq!(answer(world, checkpoint).status(), END_MISMATCH);
    let next = expecting(world, 2, send(3), 3);
    assert_eq!(answer(world, next).base_offset(), Some(2));
}
