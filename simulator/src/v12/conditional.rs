//! A writer that copies into partitions as `biplane topic copy` does: it reads a partition's end,
//! and expects that end in a send and in the store of a checkpoint (chapter 12 section 12.5). All
//! other writers compete with it.

use biplane_wire::request::StoreConsumerOffset;
use biplane_wire::v12::EXTERNAL_GROUP;
use biplane_wire::{
    AckLevel, Codec as _, Consumer, ConsumerKind, Identifier, Operation, OptionalPartition,
    PartitionKey,
};

use super::consumer::read_last;
use super::frames::status;
use super::producer::{Batch, RESENDS};
use super::sdk::{Sdk, State};
use super::writes::{Outcome, Write};
use crate::machine::group_of;

const TASK: &str = "conditional sends";

/// Appends a batch, and expects an end that is `error` beyond the one that it has read.
async fn append(sdk: &Sdk, key: PartitionKey, error: i64) -> Outcome {
    let last = match read_last(sdk, key).await {
        Ok(last) => last,
        Err(status) => return Outcome::Refused(status),
    };
    let end = match (last.current_offset, last.messages_count) {
        // A partition whose only message has expired looks like a new one.
        (0, 0) => sdk.pick(&[0, 0, 1]),
        (offset, _) => offset + 1,
    };
    let end = end.saturating_add_signed(error);
    let batch = sdk.with(|it| Batch::draw(it, key));
    let mut write = batch.write(None, true);
    write.expected_end = Some(end);
    let mut outcome = sdk.write(&write).await;
    // Each attempt has a new number, so only the condition prevents a second copy.
    for _ in 0..RESENDS {
        if outcome == Outcome::Uncertain {
            sdk.mark("0.12: conditional sends repeated");
            outcome = sdk.write(&write).await;
        }
    }
    if outcome == Outcome::Committed {
        sdk.mark("0.12: conditional sends stored");
        store_checkpoint(sdk, key, end + batch.ids.len() as u64).await;
    }
    outcome
}

/// Stores an external offset, if the topic has a consumer group.
async fn store_checkpoint(sdk: &Sdk, key: PartitionKey, end: u64) {
    let of_topic = |state: &mut State| {
        let mut groups = state.directory.groups.iter().copied();
        groups.find(|(stream, topic, _)| (*stream, *topic) == (key.stream, key.topic))
    };
    let Some(address) = sdk.with(of_topic) else {
        return;
    };
    let [stream, topic, id] = <[u32; 3]>::from(address).map(Identifier::Numeric);
    let store = StoreConsumerOffset {
        consumer: Consumer {
            kind: ConsumerKind::Group,
            id,
        },
        stream,
        topic,
        partition: OptionalPartition(Some(key.partition)),
        offset: end,
        ack: AckLevel::Quorum,
    };
    let mut body = store.encode();
    body[0] = EXTERNAL_GROUP;
    let write = Write {
        expected_end: Some(end),
        abandons: true,
        ..Write::new(group_of(key), Operation::StoreConsumerOffset, body)
    };
    if sdk.write(&write).await == Outcome::Committed {
        sdk.mark("0.12: conditional stores");
    }
}

pub(super) async fn run(sdk: Sdk) {
    while sdk.think(TASK).await {
        if let Some(key) = sdk.with(State::draw_partition) {
            append(&sdk, key, sdk.pick(&[0, 0, 0, 0, 0, 0, -1, 1])).await;
        }
    }
    // Whatever the faults have left, the end that a poll shows must be the one that is expected.
    sdk.finish(TASK, async |key| match append(&sdk, key, 0).await {
        Outcome::Refused(status) => status::is_out_of_reach(status),
        outcome => outcome == Outcome::Committed,
    })
    .await;
}
