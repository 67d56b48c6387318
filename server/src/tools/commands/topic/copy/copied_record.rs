//! Writes the target's record of [copied] messages.
//!
//! A run can be killed after any batch, so the record covers a batch before it is sent. A write for
//! each batch would slow the copy, so the record reaches further ahead, and each review *trims* it
//! to the partition's end.

use std::collections::BTreeMap;

use biplane_wire::ErrorCode;
use biplane_wire::v12::status;
use parking_lot::Mutex;

use super::client::{Client, OffsetKey};
use super::page::Batch;
use super::source::Partition;
use crate::tools::commands::copied::{self, GROUP};
use crate::tools::connect::{Error, Outcome};

/// The most offsets that the record covers beyond a batch. After a kill, so many messages of other
/// producers can count as copied.
const AHEAD_MAX: u64 = 1_000_000;

/// A partition that has taken batches since its last trim.
#[derive(Clone, Copy)]
struct Untrimmed {
    partition: Partition,
    /// The offset after the last batch.
    end: u64,
    /// The offset below which the stored record covers the messages.
    limit: u64,
    /// The messages in those batches, which estimate how many more a copy that follows will get.
    sent: u64,
}

#[derive(Default)]
pub(super) struct CopiedRecord {
    untrimmed: Mutex<BTreeMap<u32, Untrimmed>>,
}

impl CopiedRecord {
    /// [Sends](Client::send) a batch once the record covers it. The source has `remaining` offsets
    /// left to copy, with those of the batch.
    pub(super) fn send(
        &self,
        writer: &mut Client<'_>,
        partition: Partition,
        end: u64,
        batch: &Batch,
        remaining: u64,
    ) -> Outcome<u64> {
        // A failure leaves no entry: the batch may still arrive, or a crash has lost the record.
        let known = self.untrimmed.lock().remove(&partition.id);
        let known = known.filter(|it| it.end == end);
        let (mut limit, sent) = known.map_or((0, 0), |it| (it.limit, it.sent));
        let count = u64::from(batch.count);
        let ahead = AHEAD_MAX.min(remaining.saturating_sub(count) + sent);
        if limit < end + count {
            limit = end + count + ahead;
            store(writer, partition, limit, end)?;
        }
        let base_offset = writer.send(partition, end, batch)?;
        let end = base_offset + count;
        // The partition has skipped offsets. After a failure, the next batch or trim covers them.
        if limit < end && store(writer, partition, end + ahead, end).is_ok() {
            limit = end + ahead;
        }
        let untrimmed = Untrimmed {
            partition,
            end,
            limit,
            sent: sent + count,
        };
        self.untrimmed.lock().insert(partition.id, untrimmed);
        Ok(base_offset)
    }

    /// Records that exactly the messages below `end`, the partition's end, are copied. That also
    /// covers what a killed run or an older release has written.
    pub(super) fn trim(
        &self,
        writer: &mut Client<'_>,
        partition: Partition,
        end: u64,
    ) -> Outcome<()> {
        self.untrimmed.lock().remove(&partition.id);
        let stored = writer.offset(partition, OffsetKey::External(GROUP))?;
        if stored.unwrap_or(copied::encode(0)) == copied::encode(end) {
            return Ok(());
        }
        store(writer, partition, end, end)
    }

    /// Trims what a failed run has left. After the loss of the source, no other run can do that.
    /// It makes one attempt, since the target may be what has failed.
    pub(super) fn trim_after_failure(&self, writer: &mut Client<'_>) {
        let untrimmed = std::mem::take(&mut *self.untrimmed.lock());
        for it in untrimmed.into_values().filter(|it| it.limit != it.end) {
            match store(writer, it.partition, it.end, it.end) {
                Ok(()) | Err(Error::Status(status::END_MISMATCH)) => {}
                Err(_) => return,
            }
        }
    }
}

/// One attempt, which the node refuses unless the partition's messages end at `end`.
fn store(writer: &mut Client<'_>, partition: Partition, limit: u64, end: u64) -> Outcome<()> {
    let (key, record) = (OffsetKey::External(GROUP), copied::encode(limit));
    match writer.write_offset(partition, key, Some(record), Some(end)) {
        Err(error) if error.code() == Some(ErrorCode::ConsumerGroupNameNotFound) => {
            Err(format!("group {GROUP:?} was deleted during the copy; a new run creates it").into())
        }
        outcome => outcome,
    }
}
