//! Offsets and polls that the oracle accepts, and those that it finds.

use biplane_wire::{BatchBuilder, Command, GroupId, Op, prepare, stamp_batch};

use super::*;

fn key() -> GroupKey {
    let group = GroupId::partition(1, 1, 0).expect("small ids");
    GroupKey {
        group,
        incarnation: 7,
    }
}

fn batch(ids: &[u128], base_offset: u64) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for &id in ids {
        builder.push(id, 1, &id.to_le_bytes(), &[]).expect("small");
    }
    let mut bytes = builder.finish().expect("small");
    stamp_batch(&mut bytes, 0, base_offset, 5).expect("a batch");
    bytes
}

fn commit(to: &mut Messages, op: u64, ids: &[u128], offset: u64) -> Result<(), Violation> {
    let mut header = PrepareHeader::new(Command::Prepare);
    header.set_op(Op(op));
    header.set_group(key().group);
    header.set_operation(Operation::SendMessages);
    let prepare = prepare::build_with_body(header, &batch(ids, offset));
    to.committed(key(), &prepare, true).map(|_| ())
}

fn poll(records: &[Vec<u8>], count: u32) -> Vec<u8> {
    poll_at(records, count, 0)
}

fn poll_at(records: &[Vec<u8>], count: u32, current_offset: u64) -> Vec<u8> {
    let mut body = PolledMessages::head(0, current_offset, count).to_vec();
    records
        .iter()
        .for_each(|record| body.extend_from_slice(record));
    body
}

#[test]
fn contiguous_offsets_pass_and_gaps_and_reuse_are_found() {
    let mut messages = Messages::default();
    commit(&mut messages, 1, &[1, 2], 0).expect("first");
    commit(&mut messages, 2, &[3], 2).expect("next");
    let gap = commit(&mut messages, 3, &[4], 4).expect_err("gap");
    assert_eq!(gap.oracle, "O6 offsets");
    assert!(commit(&mut messages, 3, &[4], 2).is_err());
}

/// Commits an op that the server has requested for a consumer group's offset, with a trailer.
fn commit_own(
    to: &mut Messages,
    parent: Option<&Message>,
    (id, offset): (u32, Option<u64>),
    trailer: &[u8],
) -> Result<Message, Violation> {
    let mut header = PrepareHeader::new(Command::Prepare);
    let parent = parent.map(|it| it.header::<PrepareHeader>());
    let op = parent.map_or(Op(2), |it| it.op().next());
    header.set_op(op);
    header.set_parent(parent.map(|it| it.frame.checksum()).unwrap_or_default());
    header.set_client(SERVER);
    header.set_request(biplane_wire::RequestNumber(op.0));
    header.set_operation(match offset {
        Some(_) => Operation::StoreConsumerOffset,
        None => Operation::DeleteConsumerOffset,
    });
    let partition = key().group.unpack().expect("a partition");
    let body =
        biplane_partition_plane::offset_request::encode(ConsumerKey::Group(id), partition, offset);
    let prepare = prepare::build_with_body(header, &[&body[..], trailer].concat());
    to.committed(key(), &prepare, true).map(|_| prepare)
}

#[test]
fn a_purge_keeps_the_numbering_for_a_consumer_and_from_then_on() {
    const PURGE: (u32, Option<u64>) = (u32::MAX, None);
    for (first, second, is_right) in [
        (2_u64, 2_u64, true),
        (0, 0, false),
        (1, 1, false),
        (2, 0, false),
    ] {
        let mut messages = Messages::default();
        commit(&mut messages, 1, &[1, 2], 0).expect("first");
        let store = commit_own(&mut messages, None, (0, Some(1)), &[]).expect("a store");
        let purged = commit_own(&mut messages, Some(&store), PURGE, &first.to_le_bytes())
            .and_then(|it| commit_own(&mut messages, Some(&it), PURGE, &second.to_le_bytes()));
        assert_eq!(purged.is_ok(), is_right, "{first} {second}");
    }
}

#[test]
fn offsets_start_again_after_a_purge_and_only_then() {
    let mut messages = Messages::default();
    commit(&mut messages, 1, &[1, 2], 0).expect("first");
    assert!(commit(&mut messages, 2, &[3], 0).is_err());
    messages.purged(key(), 1);
    assert!(commit(&mut messages, 2, &[3], 0).is_err(), "no marker");
    let mut header = PrepareHeader::new(Command::Prepare);
    header.set_op(Op(2));
    header.set_client(SERVER);
    header.set_request(biplane_wire::RequestNumber(1));
    header.set_operation(Operation::DeleteConsumerOffset);
    let id = biplane_wire::Identifier::Numeric;
    let delete = biplane_wire::request::DeleteConsumerOffset {
        consumer: biplane_wire::Consumer {
            kind: biplane_wire::ConsumerKind::Group,
            id: id(u32::MAX),
        },
        stream: id(1),
        topic: id(1),
        partition: biplane_wire::OptionalPartition(Some(0)),
        ack: biplane_wire::AckLevel::Quorum,
    };
    let marker = prepare::build_with_body(header, &delete.encode());
    messages.committed(key(), &marker, true).expect("a marker");
    commit(&mut messages, 3, &[3], 0).expect("purged");
    let knows = Reading {
        purges: 1,
        has_lost_ops: false,
    };
    let old = poll(&[batch(&[1, 2], 0)], 2);
    assert!(messages.served(0, key(), &old, knows).is_err());
    messages
        .served(0, key(), &poll(&[batch(&[3], 0)], 1), Reading::default())
        .expect("present");
    messages
        .served(0, key(), &poll(&[batch(&[1, 2], 0)], 2), Reading::default())
        .expect("not purged yet");
    assert!(
        messages
            .served(0, key(), &poll(&[batch(&[3, 2], 0)], 2), Reading::default())
            .is_err()
    );
}

#[test]
fn lost_offsets_are_not_used_again_and_only_a_replica_astray_serves_the_lost() {
    let mut messages = Messages::default();
    commit(&mut messages, 1, &[1], 0).expect("first");
    commit(&mut messages, 2, &[2], 1).expect("second");
    messages.rewind(key(), Op(1));
    commit(&mut messages, 2, &[3], 1).expect_err("a consumer may have read that offset");
    let old = poll(&[batch(&[1, 2], 0)], 2);
    for has_lost_ops in [false, true] {
        let reading = Reading {
            purges: 0,
            has_lost_ops,
        };
        assert_eq!(
            messages.served(0, key(), &old, reading).is_ok(),
            has_lost_ops
        );
    }
}

#[test]
fn polls_of_what_was_written_pass_and_others_are_found() {
    let mut messages = Messages::default();
    commit(&mut messages, 1, &[1, 2], 0).expect("first");
    commit(&mut messages, 2, &[3], 2).expect("next");
    let good = poll_at(&[batch(&[1, 2], 0), batch(&[3], 2)], 3, 2);
    messages
        .served(0, key(), &good, Reading::default())
        .expect("as written");
    let cases = [
        poll(&[batch(&[1, 9], 0)], 2),
        poll(&[batch(&[1, 2], 0)], 3),
        poll(&[batch(&[3], 2), batch(&[1, 2], 0)], 3),
        poll(&[batch(&[4], 3)], 1),
        poll_at(&[], 0, 3),
    ];
    for case in cases {
        assert!(
            messages
                .served(0, key(), &case, Reading::default())
                .is_err()
        );
    }
    assert!(
        messages
            .served(0, key(), &[1, 2], Reading::default())
            .is_err()
    );
}
