//! Salvages the tail log records of a partition that has lost its checkpoint.
//!
//! Without a checkpoint, nothing says which op the records continue, so they cannot be replayed:
//! they are *stranded*. But a batch can still be appended if it starts at the segments' end offset,
//! and a consumer offset can still be written to its file. Recovery does both, which keeps the data
//! and lets the messages count in an election that compares their number. The replica still has no
//! position.

use std::collections::BTreeMap;

use biplane_journal::Chunk;
use biplane_wire::Message;

use super::Recovered;
use crate::format::batch::BatchHeader;
use crate::format::checkpoint::CHECKPOINTS_FILE;
use crate::format::offset_request::OffsetRequest;
use crate::format::own_request::AUTO_COMMIT_CLIENT;
use crate::format::paths::{self, Paths};
use crate::format::sums;
use crate::format::tail_log::Record;

impl Recovered {
    /// Returns, in order, those `records` whose effect the files may lack, if the replica has no
    /// position. Any such record shows that `checkpoints` is damaged, so this also adds that file
    /// to `lost_files`.
    pub(crate) fn stranded(&mut self, records: &[Record]) -> Vec<Record> {
        let has_lost_position = self.checkpoint.is_none() && !self.is_install_unfinished;
        let Some(last) = self.segments.last().filter(|_| has_lost_position) else {
            return Vec::new();
        };
        let mut end = last.next;
        let mut stranded = Vec::new();
        for record in self.newest_chain(records) {
            if let Some(batch) = BatchHeader::of_prepare(&record.prepare) {
                let meta = batch.meta();
                if meta.next_offset() <= end {
                    continue;
                }
                // The batch must continue the segments. One with an earlier timestamp than their
                // last message is from before a state transfer.
                if meta.base_offset != end || meta.base_timestamp < last.max_timestamp {
                    break;
                }
                end = meta.next_offset();
                stranded.push(record.clone());
            } else if self.file_of_store(record).is_some() {
                stranded.push(record.clone());
            }
        }
        if !stranded.is_empty() && !self.lost_files.contains(&CHECKPOINTS_FILE) {
            // This damage may have cost data, so the file is not among the redundant ones.
            self.redundant_files
                .retain(|name| *name != CHECKPOINTS_FILE);
            self.lost_files.push(CHECKPOINTS_FILE);
        }
        stranded
    }

    /// Adds the disk ops (fixups) that write the stranded records to the partition's own files.
    pub(crate) fn salvage(&mut self, records: &[Record], paths: &Paths) {
        let stranded = self.stranded(records);
        self.append_batches(stranded.iter().map(|record| &record.prepare), paths);
        let mut changed = BTreeMap::new();
        for record in &stranded {
            if let Some((index, offset)) = self.file_of_store(record) {
                let (key, stored) = &mut self.offsets[index];
                // An auto-commit never moves an offset back.
                let is_automatic = record.header().client().0 == AUTO_COMMIT_CLIENT;
                *stored = if is_automatic {
                    offset.max(*stored)
                } else {
                    offset
                };
                changed.insert(*key, *stored);
            }
        }
        let write = |(key, offset)| paths.write_offset(key, offset, true);
        self.fixups.extend(changed.into_iter().map(write));
    }

    /// Returns the newest record and its ancestors, oldest first. It leaves out the ops that a
    /// purge has discarded or that a synced checkpoint includes, because their stores may be older
    /// than the offset files.
    fn newest_chain<'a>(&self, records: &'a [Record]) -> Vec<&'a Record> {
        let covered = self.manifest.purge_floor.max(self.manifest.checkpoint_op);
        let by_op = BTreeMap::from_iter(records.iter().map(|it| (it.header().op(), it)));
        let parent_of = |child: &&Record| {
            let parent = *by_op.get(&child.header().op().previous()?)?;
            (parent.header().frame.checksum() == child.header().parent()).then_some(parent)
        };
        let ancestors = std::iter::successors(records.last(), parent_of);
        let mut chain = Vec::from_iter(ancestors.take_while(|it| it.header().op() > covered));
        chain.reverse();
        chain
    }

    /// If the record stores a consumer offset that has a file, returns its index in `offsets` and
    /// the new value. The tail log never has a consumer's first offset, so a consumer (`key`)
    /// without a file had its offset deleted later.
    fn file_of_store(&self, record: &Record) -> Option<(usize, u64)> {
        let request = OffsetRequest::decode(record.header().operation(), record.prepare.body());
        let OffsetRequest { key, offset } = request.ok()?;
        let index = self.offsets.binary_search_by_key(&key, |(key, _)| *key);
        index.ok().zip(offset)
    }

    /// Plans to append the batches among `prepares` to the last segment and its index.
    fn append_batches<'a>(&mut self, prepares: impl Iterator<Item = &'a Message>, paths: &Paths) {
        let Some(segment) = self.segments.last_mut() else {
            return;
        };
        let position = segment.size;
        let indexed = segment.index.len();
        let mut sum = self.sums.of(segment);
        let mut bodies = Vec::new();
        for prepare in prepares {
            if let Some(batch) = BatchHeader::of_prepare(prepare) {
                segment.append(&batch.meta());
                sum = sums::join(sum, Some(batch.checksum));
                bodies.push(Chunk::Body(prepare.clone()));
            }
        }
        if bodies.is_empty() {
            return;
        }
        let entries = Vec::from_iter(segment.index[indexed..].iter().flat_map(|it| it.encode()));
        let index_position = segment.index_size;
        segment.index_size += entries.len() as u64;
        let [log, index] = paths.segment(segment.start);
        self.fixups.extend([
            paths::write(log, position, bodies, true),
            paths::write(index, index_position, vec![Chunk::from(entries)], false),
        ]);
        self.sums.set(segment, sum);
        // The next sync round must not assume that the segment's last bytes are on disk.
        self.manifest.has_uncertain_bytes = true;
    }
}
