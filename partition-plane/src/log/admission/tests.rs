//! Tests that each malformed or unacceptable request gets the status that the specification gives
//! it (chapter 06 sections 4.2 and 4.3), and that a send is converted without a copy: `convert`
//! cuts the routing metadata off the front of the batch.
//!
//! The statuses are 3 `INVALID_COMMAND`, 57 `NOT_COMMITTED`, 58 `NOT_ACCEPTED`, 3021
//! `OFFSET_NOT_FOUND`, 3024 `TOO_MANY_OFFSETS`, 4027 `INVALID_MESSAGE_CHECKSUM`, 4036
//! `INVALID_MESSAGES_SIZE`, 4039 `INVALID_BATCH_CHECKSUM` and 4100 `INVALID_OFFSET`.
//!
//! `request` builds a request of client 0x77 with the given request number.

use biplane_wire::ClientId;

use super::*;
use crate::format::offset_request;
use crate::format::testing::{PARTITION, T, producer_batch};
use crate::log::testing::request;

/// The routing metadata of a send: stream 1, topic 2, partition 3, and two messages.
const METADATA: [u8; 26] = [
    22, 0, 0, 0, 1, 4, 1, 0, 0, 0, 1, 4, 2, 0, 0, 0, 2, 4, 3, 0, 0, 0, 2, 0, 0, 0,
];

fn send(batch: &[u8]) -> FrameBuffer {
    let mut body = METADATA.to_vec();
    body.extend(batch);
    request(Operation::SendMessages, 1, &body)
}

/// Returns the state of a partition whose committed messages end before `committed_next`. It has
/// room for four clients and two consumer offsets.
fn state(committed_next: u64) -> LogState {
    LogState {
        next_offset: committed_next,
        committed_next,
        ..LogState::new(4, 2)
    }
}

fn checked(state: &LogState, request: &FrameBuffer, log_space: Option<LogSpace>) -> AdmissionCheck {
    check(
        state,
        request.header::<RoutedRequestHeader>(),
        request.body(),
        log_space,
    )
}

#[test]
fn metadata_is_cut_off_in_place_and_the_partition_is_written() {
    let batch = producer_batch(&[0, 1], T);
    let mut frame = send(&batch);
    assert_eq!(biplane_wire::xxh3(frame.body()), 0xd91c_8e95_fa37_93da);
    let tail = frame.body()[26 + 8..].as_ptr();
    convert(&mut frame, PARTITION).unwrap();
    assert_eq!(frame.size(), 256 + 363);
    assert_eq!(
        frame.header::<RoutedRequestHeader>().frame.size(),
        256 + 363
    );
    assert_eq!(frame.body()[..8], 3u64.to_le_bytes());
    assert_eq!(frame.body()[8..], batch[8..]);
    assert_eq!(frame.body()[8..].as_ptr(), tail, "the batch did not move");
    assert_eq!(
        frame.header::<RoutedRequestHeader>().client(),
        ClientId(0x77)
    );
}

#[test]
fn a_batch_without_routing_metadata_is_accepted_only_for_its_partition() {
    let bare = crate::format::testing::stamped(&[0, 1], T, 3, 0, 0);
    let mut frame = request(Operation::SendMessages, 1, &bare);
    convert(&mut frame, PARTITION).unwrap();
    assert_eq!(frame.body(), bare);
    let foreign = crate::format::testing::stamped(&[0, 1], T, 4, 0, 0);
    let mut frame = request(Operation::SendMessages, 1, &foreign);
    assert_eq!(convert(&mut frame, PARTITION), Err(3));
}

#[test]
fn each_malformed_send_has_its_status() {
    let batch = producer_batch(&[0, 1], T);
    let with = |at: usize, byte: u8| {
        let mut body = METADATA.to_vec();
        body.extend(&batch);
        body[at] ^= byte;
        convert(&mut request(Operation::SendMessages, 1, &body), PARTITION)
    };
    assert_eq!(with(0, 1), Err(3), "metadata length");
    assert_eq!(with(4, 2), Err(3), "identifier kind");
    assert_eq!(with(16, 8), Err(3), "partitioning kind");
    assert_eq!(with(22, 1), Err(3), "message count");
    assert_eq!(with(26 + 40, 1), Err(4039), "batch checksum");
    assert_eq!(with(26 + 362, 1), Err(4027), "message checksum");
    for len in 0..26 + 363 {
        let mut body = METADATA.to_vec();
        body.extend(&batch);
        body.truncate(len);
        let refused = convert(&mut request(Operation::SendMessages, 1, &body), PARTITION);
        assert_eq!(refused, Err(3), "length {len}");
    }
    let mut longer = batch.clone();
    longer.push(0);
    assert_eq!(convert(&mut send(&longer), PARTITION), Err(3));
    let mut empty = METADATA.to_vec();
    empty[22] = 0;
    empty.extend(producer_batch(&[], T));
    let refused = convert(&mut request(Operation::SendMessages, 1, &empty), PARTITION);
    assert_eq!(refused, Err(3), "no messages");
}

#[test]
fn checks_run_in_the_order_of_the_specification() {
    let mut state = state(10);
    let key = ConsumerKey::Consumer(1);
    let store = |number, key, offset| {
        let body = offset_request::encode(key, PARTITION, Some(offset));
        request(Operation::StoreConsumerOffset, number, &body)
    };
    let delete = |number| {
        let body = offset_request::encode(key, PARTITION, None);
        request(Operation::DeleteConsumerOffset, number, &body)
    };
    assert_eq!(
        checked(&state, &store(1, key, 9), None),
        AdmissionCheck::Admit
    );
    assert_eq!(
        checked(&state, &store(1, key, 10), None),
        AdmissionCheck::Refuse(4100)
    );
    assert_eq!(
        checked(&state, &delete(1), None),
        AdmissionCheck::Refuse(3021)
    );
    let broken = request(Operation::StoreConsumerOffset, 1, &[9, 9]);
    assert_eq!(checked(&state, &broken, None), AdmissionCheck::Refuse(3));
    let narrow = LogSpace {
        frame_bytes_max: 260,
        free_bytes: 1 << 20,
    };
    assert_eq!(
        checked(&state, &store(1, key, 10), Some(narrow)),
        AdmissionCheck::Refuse(4036)
    );
    let full = LogSpace {
        frame_bytes_max: 1 << 20,
        free_bytes: 10,
    };
    assert_eq!(
        checked(&state, &store(1, key, 10), Some(full)),
        AdmissionCheck::Refuse(58)
    );
    // Request 1 is now in flight, and then commits.
    state.dedup.began(0x77, 1);
    assert_eq!(
        checked(&state, &store(1, key, 10), Some(full)),
        AdmissionCheck::Refuse(57)
    );
    state.dedup.commit(0x77, 1, 1, 1);
    assert_eq!(
        checked(&state, &store(1, key, 10), Some(full)),
        AdmissionCheck::Duplicate
    );
    state.offsets.store(key, 1);
    state.offsets.store(ConsumerKey::Consumer(2), 1);
    let third = store(2, ConsumerKey::Consumer(3), 1);
    assert_eq!(checked(&state, &third, None), AdmissionCheck::Refuse(3024));
    assert_eq!(
        checked(&state, &store(2, key, 1), None),
        AdmissionCheck::Admit
    );
    assert_eq!(checked(&state, &delete(2), None), AdmissionCheck::Admit);
}

#[test]
fn an_empty_partition_accepts_no_consumer_offset() {
    let body = offset_request::encode(ConsumerKey::Consumer(1), PARTITION, Some(0));
    let store = request(Operation::StoreConsumerOffset, 1, &body);
    assert_eq!(
        checked(&state(0), &store, None),
        AdmissionCheck::Refuse(4100)
    );
    assert_eq!(checked(&state(1), &store, None), AdmissionCheck::Admit);
}
