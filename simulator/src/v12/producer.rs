//! A producer, plain or idempotent (chapter 12 section 3).

use std::collections::BTreeMap;

use biplane_wire::v12::Producer;
use biplane_wire::{BatchBuilder, GroupId, Operation, PartitionKey};

use super::frames::status;
use super::sdk::{Sdk, State};
use super::writes::{Outcome, Write};
use crate::machine::group_of;
use crate::requests;

/// Further requests for a batch whose first ended as uncertain.
pub(super) const RESENDS: u32 = 3;

pub(super) struct Batch {
    key: PartitionKey,
    pub(super) ids: Vec<u128>,
}

impl Batch {
    pub(super) fn draw(state: &mut State, key: PartitionKey) -> Self {
        let count = 1 + state.prng.exponential(2).min(8);
        let ids =
            (0..count).map(|_| u128::from(state.index + 1) << 64 | u128::from(state.next_number()));
        Self {
            key,
            ids: ids.collect(),
        }
    }

    pub(super) fn write(&self, producer: Option<Producer>, abandons: bool) -> Write {
        let mut batch = BatchBuilder::new();
        for &id in &self.ids {
            let payload = id.to_le_bytes().repeat(1 + id as usize % 7);
            batch.push(id, 1, &payload, &[]).expect("a small batch");
        }
        let mut batch = batch.finish().expect("a small batch");
        if let Some(producer) = producer {
            producer.put(&mut batch).expect("a batch");
        }
        let body = requests::send(self.key, self.ids.len() as u32, &batch);
        Write {
            first_id: Some(self.ids[0]),
            abandons,
            ..Write::new(group_of(self.key), Operation::SendMessages, body)
        }
    }
}

/// The epoch and the next sequence of each partition.
#[derive(Default)]
struct Sequences(BTreeMap<GroupId, Producer>);

impl Sequences {
    async fn send(&mut self, sdk: &Sdk, batch: &Batch) -> Outcome {
        let first = Producer::new(sdk.with(|it| it.index + 1), 0, 0);
        let next = self.0.entry(group_of(batch.key)).or_insert(first);
        let mut resends = 0;
        loop {
            let outcome = sdk.write(&batch.write(Some(*next), true)).await;
            match outcome {
                Outcome::Committed => *next = next.after(batch.ids.len() as u32),
                // The application drops the send, and the next batch has the same values.
                Outcome::Uncertain if sdk.chance(100_000) => {}
                // The second is a timeout, which is far shorter here than the client's own.
                Outcome::Uncertain | Outcome::Refused(status::NOT_ACCEPTED)
                    if resends < RESENDS =>
                {
                    resends += 1;
                    continue;
                }
                _ => *next = Producer::new(next.id, next.epoch + 1, 0),
            }
            if resends > 0 || outcome != Outcome::Refused(status::PRODUCER_UNKNOWN) {
                return outcome;
            }
        }
    }
}

pub(super) async fn run(sdk: Sdk, is_idempotent: bool) {
    let task = if is_idempotent {
        "idempotent sends"
    } else {
        "sends"
    };
    let mut sequences = Sequences::default();
    let mut send = async |key, abandons| {
        let batch = sdk.with(|it| Batch::draw(it, key));
        if is_idempotent {
            sequences.send(&sdk, &batch).await
        } else {
            sdk.write(&batch.write(None, abandons)).await
        }
    };
    while sdk.think(task).await {
        if let Some(key) = sdk.with(State::draw_partition) {
            send(key, sdk.chance(300_000)).await;
        }
    }
    sdk.finish(task, async |key| match send(key, false).await {
        Outcome::Refused(status) => status::is_out_of_reach(status),
        outcome => outcome == Outcome::Committed,
    })
    .await;
}
