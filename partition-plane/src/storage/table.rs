//! When a background sync replaces the table of segments, whose size follows the history.
//!
//! A table that lacks the newest segments only makes the start after a crash read those. So a large
//! one waits until it is worth its bytes.

use biplane_journal::{Chunk, DiskOp};
use biplane_wire::xxh3;

use crate::format::ledger::TABLE_NAME;
use crate::format::paths::{self, Paths};
use crate::format::removal;
use crate::log::partition::Partition;

/// A start removes it. An install may use `segments.table.tmp` at the same time.
const DRAFT_FILE: &str = "segments.table.draft.tmp";

/// A table below this size, about 3,000 segments, follows every change.
const LARGE_BYTES: u64 = 256 << 10;
/// A larger one waits for so many times its size in messages, or for so many ticks.
const FLUSHED_FACTOR: u64 = 8;
const WAIT_TICKS: u64 = 6_000;

/// What a round does about the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Current,
    /// Another round has to follow.
    Later,
    /// With these bytes, which have that fingerprint.
    Replace(Vec<u8>, u64),
}

/// What the last encoded table was made from.
#[derive(Debug, Default)]
pub(super) struct TableWriter {
    /// Its fingerprint, the ledger's epoch, and the hash of all but its segments.
    basis: Option<[u64; 3]>,
    changes: u64,
    bytes: u64,
    at_tick: u64,
    /// Bytes of messages since then.
    flushed: u64,
}

impl TableWriter {
    pub(super) fn note_flush(&mut self, bytes: u64) {
        self.flushed += bytes;
    }

    pub(super) fn judge(&mut self, part: &Partition, is_stopping: bool, now: u64) -> Verdict {
        let revision = part.spec.created_revision;
        let notes = xxh3(&part.table_notes().encode(revision));
        if self.basis == Some([part.ledger.table, part.ledger.epoch, notes]) {
            if self.changes == part.segments.changes() {
                return Verdict::Current;
            }
            let is_worth = self.bytes < LARGE_BYTES
                || self.flushed >= FLUSHED_FACTOR * self.bytes
                || now >= self.at_tick + WAIT_TICKS;
            if !is_worth && !is_stopping {
                return Verdict::Later;
            }
        }
        let table = part.table();
        let bytes = table.encode(revision);
        let fingerprint = table.fingerprint(&bytes);
        *self = Self {
            basis: Some([fingerprint, part.ledger.epoch, notes]),
            changes: part.segments.changes(),
            bytes: bytes.len() as u64,
            at_tick: now,
            flushed: 0,
        };
        match fingerprint == part.ledger.table {
            true => Verdict::Current,
            false => Verdict::Replace(bytes, fingerprint),
        }
    }
}

/// Writes and syncs the successor of the table. No flush has to wait for these steps.
pub(super) fn draft(bytes: Vec<u8>, paths: &Paths) -> [DiskOp; 2] {
    let path = paths.file(DRAFT_FILE);
    [
        removal::discard(path.clone()),
        paths::write(path, 0, vec![Chunk::from(bytes)], true),
    ]
}

pub(super) fn put_in_place(paths: &Paths) -> DiskOp {
    removal::put_in_place(paths.file(DRAFT_FILE), paths.file(TABLE_NAME))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;

    #[test]
    fn a_large_table_waits_for_messages_time_damage_or_a_stop() {
        let (mut part, _) = partition(3);
        let mut writer = TableWriter::default();
        (1..4_000).for_each(|start| part.segments.begin_at(start));
        for cause in ["start", "messages", "damage", "stop", "time"] {
            writer.note_flush(if cause == "messages" { 4 << 20 } else { 0 });
            part.faults
                .suspects
                .extend((cause == "damage").then_some(1));
            let now = if cause == "time" { WAIT_TICKS } else { 0 };
            let Verdict::Replace(_, fingerprint) = writer.judge(&part, cause == "stop", now) else {
                panic!("{cause}");
            };
            assert!(
                matches!(writer.judge(&part, false, now), Verdict::Replace(..)),
                "until it is written"
            );
            part.ledger.table = fingerprint;
            assert_eq!(writer.judge(&part, true, now), Verdict::Current);
            part.segments.begin_at(part.segments.next_offset() + 1);
            assert_eq!(writer.judge(&part, false, now), Verdict::Later);
        }
    }
}
