//! A backup checks the stamp of each batch: the base offset must be its own next offset, and the
//! base timestamp that of the prepare (chapter 06 section 6.2).
//!
//! The identity of a partition's prepare does not cover the batch, so no checksum shows a wrong
//! stamp. Without this check, replicas could store one message under different offsets.

use biplane_partition_plane::Input;
use biplane_vsr::Ignored;
use biplane_wire::{HEADER_SIZE, Message, PrepareHeader, ReplicaId, decode_replica, stamp_batch};

use crate::support::steps::cluster;
use crate::support::world::World;
use crate::support::{group, send_request};

/// The partition of [`group`].
const PARTITION: u32 = 3;

/// Returns `prepare` with another stamp. All of its checksums are valid.
fn restamped(prepare: &Message, base_offset: u64, base_timestamp: u64) -> Message {
    let mut bytes = prepare.to_vec();
    let batch = &mut bytes[HEADER_SIZE..];
    stamp_batch(batch, PARTITION, base_offset, base_timestamp).unwrap();
    Message::from_bytes(&bytes).unwrap()
}

fn deliver(world: &mut World, from: usize, to: usize, prepare: Message) {
    let from = ReplicaId(u8::try_from(from).unwrap());
    let frame = decode_replica(prepare).unwrap();
    world.step(to, Input::Frame { from, frame });
    world.settle();
}

#[test]
fn a_backup_refuses_a_batch_with_a_wrong_stamp() {
    let mut world = cluster(3);
    assert_eq!(world.send(&[b"first".to_vec()]), 0);
    world.converge(50);
    let primary = world.primary().unwrap();
    let (backup, last) = ((primary + 1) % 3, (primary + 2) % 3);
    let head = world.status(backup).unwrap().head;

    // The test delivers the primary's next prepare itself. All other directions stay open, so a
    // forwarded prepare would reach the last backup, and an acknowledgement would commit the op.
    world.cut = vec![(primary, backup), (primary, last)];
    let token = world.submit(primary, send_request(0x77, 1, &[b"second".to_vec()]));
    world.settle();
    let prepare = world.call(primary, |plane, _| {
        let log = plane.replica(group()).unwrap().log();
        log.get(log.last().unwrap()).unwrap().clone()
    });
    let timestamp = prepare.header::<PrepareHeader>().timestamp();
    assert_eq!(restamped(&prepare, 1, timestamp).to_vec(), prepare.to_vec());

    let wrong = [
        (0, timestamp),
        (2, timestamp),
        (1, timestamp - 1),
        (1, timestamp + 1),
    ];
    for (count, (base_offset, base_timestamp)) in (1..).zip(wrong) {
        let forged = restamped(&prepare, base_offset, base_timestamp);
        deliver(&mut world, primary, backup, forged);
        let refusals = [backup, last].map(|at| {
            let plane = world.nodes[at].plane.as_ref().unwrap();
            let replica = plane.replica(group()).unwrap();
            replica.ignored().get(Ignored::Plane)
        });
        assert_eq!(refusals, [count, 0], "refused, and not forwarded");
        assert_eq!(world.status(backup).unwrap().head, head, "not in the log");
        assert!(!world.answers.contains_key(&token), "not acknowledged");
    }

    // The refusals have used up neither the op nor the offset.
    deliver(&mut world, primary, backup, prepare);
    assert_eq!(world.answers[&token].base_offset(), Some(1));
    world.cut.clear();
    world.converge(50);
    for at in 0..3 {
        let stored = [(0, b"first".to_vec()), (1, b"second".to_vec())];
        assert_eq!(world.all_messages(at), stored, "node {at}");
    }
}
