//! Decides when a sync round replaces `segments.table`, the part of the segment manifest that lists
//! the sealed segments and so grows with their number.
//!
//! If the table lacks the newest segments, a restart after a crash only has to read those segments.
//! So the rewrite of a large table waits until it is worth its cost.

use biplane_journal::{Chunk, DiskOp};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::xxh3;

use crate::format::paths::{self, Paths};
use crate::format::removal;
use crate::format::segment_manifest::TABLE_NAME;
use crate::log::partition::Partition;

/// The temporary name of a new table, which is called the *draft* until it is renamed. A restart
/// removes a leftover one. An install may use `segments.table.tmp` at the same time.
const DRAFT_FILE: &str = "segments.table.draft.tmp";

/// A table below this size, about 3,000 segments, is rewritten after every change.
const LARGE_BYTES: u64 = 256 << 10;
/// A larger table waits until this many times its size has been flushed, or for `WAIT_TICKS`.
const FLUSHED_FACTOR: u64 = 8;
const WAIT_TICKS: u64 = ticks_from_secs(60);

/// What a sync round does with the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TableAction {
    /// The file is up to date.
    Current,
    /// The rewrite is postponed, so another round must follow.
    Later,
    /// The round writes these bytes, which have this checksum.
    Replace(Vec<u8>, u64),
}

/// Remembers the inputs of the last encoded table, so that an unchanged one is not encoded again.
#[derive(Debug, Default)]
pub(super) struct TableWriter {
    /// The table's checksum, the epoch of the segment manifest, and the hash of the rest of the
    /// table, without the list of segments.
    inputs: Option<[u64; 3]>,
    /// The count of changes to the segment list, the table's size, and the tick, at that encoding.
    changes: u64,
    bytes: u64,
    at_tick: u64,
    /// The bytes of messages flushed since `at_tick`.
    flushed: u64,
}

impl TableWriter {
    pub(super) fn on_flush(&mut self, bytes: u64) {
        self.flushed += bytes;
    }

    /// Decides whether the round that begins now rewrites the table. Only a change to the list of
    /// segments can be postponed.
    pub(super) fn decide(&mut self, part: &Partition, is_stopping: bool, now: u64) -> TableAction {
        // The table names the partition's incarnation by this revision.
        let revision = part.spec.created_revision;
        // The rest of the table lists the gap batches, the damaged segments and the files of
        // consumer offsets.
        let rest_hash = xxh3(&part.table_without_segments().encode(revision));
        if self.inputs == Some([part.manifest.table_checksum, part.manifest.epoch, rest_hash]) {
            if self.changes == part.segments.change_count() {
                return TableAction::Current;
            }
            let is_worthwhile = self.bytes < LARGE_BYTES
                || self.flushed >= FLUSHED_FACTOR * self.bytes
                || now >= self.at_tick + WAIT_TICKS;
            if !is_worthwhile && !is_stopping {
                return TableAction::Later;
            }
        }
        let table = part.segment_table();
        let bytes = table.encode(revision);
        let checksum = table.content_checksum(&bytes);
        *self = Self {
            inputs: Some([checksum, part.manifest.epoch, rest_hash]),
            changes: part.segments.change_count(),
            bytes: bytes.len() as u64,
            at_tick: now,
            flushed: 0,
        };
        if checksum == part.manifest.table_checksum {
            TableAction::Current
        } else {
            TableAction::Replace(bytes, checksum)
        }
    }
}

/// Returns the operations that write and sync the new table under its temporary name. No flush has
/// to wait for them.
pub(super) fn draft(bytes: Vec<u8>, paths: &Paths) -> [DiskOp; 2] {
    let path = paths.file(DRAFT_FILE);
    [
        // Remove a leftover draft first. The `true` makes the write sync the file.
        removal::discard(path.clone()),
        paths::write(path, 0, vec![Chunk::from(bytes)], true),
    ]
}

/// Returns the operation that renames the draft to `segments.table`.
pub(super) fn put_in_place(paths: &Paths) -> DiskOp {
    removal::rename_temporary(paths.file(DRAFT_FILE), paths.file(TABLE_NAME))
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
            writer.on_flush(if cause == "messages" { 4 << 20 } else { 0 });
            part.faults
                .suspects
                .extend((cause == "damage").then_some(1));
            let now = if cause == "time" { WAIT_TICKS } else { 0 };
            let TableAction::Replace(_, checksum) = writer.decide(&part, cause == "stop", now)
            else {
                panic!("{cause}");
            };
            assert!(
                matches!(writer.decide(&part, false, now), TableAction::Replace(..)),
                "until it is written"
            );
            part.manifest.table_checksum = checksum;
            assert_eq!(writer.decide(&part, true, now), TableAction::Current);
            part.segments.begin_at(part.segments.next_offset() + 1);
            assert_eq!(writer.decide(&part, false, now), TableAction::Later);
        }
    }
}
