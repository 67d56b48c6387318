//! `partition.compress` in a restore: which segments it compresses, and what it expects to gain.
//!
//! A segment is compressed as soon as the next one begins, so the disk needs only the stored size
//! and the last segment of each partition. That one stays plain, because a round or the node
//! appends to it. A compression is durable and changes no byte, so the record does not track it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use biplane_partition_plane::segments::log_name;
use biplane_wire::GroupId;

use super::record::{PartitionRecord, Record};
use super::segmentation::SegmentRecord;
use super::segments::Folder;
use super::{Node, RestoreError};
use crate::driver::storage::compression::{Form, names};
use crate::tools::files::{self, FileError};
use crate::tools::words;

/// A segment of up to one block cannot take less space.
const BLOCK_BYTES: u64 = 4 << 10;

/// The bytes of a partition's closed segments so far.
#[derive(Default)]
struct Totals {
    plain: u64,
    stored: u64,
}

#[derive(Default)]
pub(super) struct Compression {
    is_on: bool,
    /// By group id.
    totals: BTreeMap<u64, Totals>,
    /// Group and first offset of the closed segments that earlier runs have left plain or patched.
    backlog: Vec<(u64, u64)>,
    has_complained: bool,
}

impl Compression {
    /// Examines the locked folder of `node`, and updates [`Record::may_have_compressed`]. The
    /// caller must commit the record before it compresses a segment.
    pub(super) fn open(node: &Node, record: &mut Record) -> Result<Self, RestoreError> {
        if !node.config.partition.compress {
            record.may_have_compressed = has_compressed_files(&node.data, record)?;
            return Ok(Self::default());
        }
        record.may_have_compressed = true;
        let mut this = Self {
            is_on: true,
            ..Self::default()
        };
        for (group, partition) in &record.partitions {
            let stored = Folder::of(&node.data, GroupId(*group), partition).stored()?;
            for segment in partition.closed() {
                match stored.get(&log_name(segment.start)) {
                    Some(file) if file.form == Form::Compressed => {
                        this.count(*group, segment, file.stored);
                    }
                    _ => this.backlog.push((*group, segment.start)),
                }
            }
        }
        Ok(this)
    }

    fn count(&mut self, group: u64, segment: &SegmentRecord, stored: u64) {
        let totals = self.totals.entry(group).or_default();
        totals.plain += segment.size;
        totals.stored += stored;
    }

    /// Compresses a segment that is completely written. After a failure it stays as it is. If the
    /// disk is full or broken, the next write or the scrub reports that.
    pub(super) fn on_closed(&mut self, group: u64, folder: &Folder, segment: &SegmentRecord) {
        if !self.is_on {
            return;
        }
        let compressed = (segment.size > BLOCK_BYTES).then(|| folder.compress(segment));
        match compressed.unwrap_or(Ok(None)) {
            Ok(stored) => self.count(group, segment, stored.unwrap_or(segment.size)),
            Err(_) if self.has_complained => {}
            Err(error) => {
                self.has_complained = true;
                words::complain(format_args!("a segment is not compressed: {error}"));
            }
        }
    }

    /// Compresses the segments that earlier runs have left, and begins none after `end`.
    pub(super) fn catch_up(&mut self, root: &Path, record: &Record, end: Option<Instant>) {
        while end.is_none_or(|end| Instant::now() < end)
            && let Some((group, start)) = self.backlog.pop()
        {
            if let Some(partition) = record.partitions.get(&group)
                && let Some(index) = partition.position(start)
                && let Some(segment) = partition.closed().get(index).filter(|it| !it.is_damaged)
            {
                self.on_closed(group, &Folder::of(root, GroupId(group), partition), segment);
            }
        }
    }

    /// Estimates the least and the most space that so many more plain bytes of a partition take.
    /// The two differ until the partition has closed a segment.
    pub(super) fn estimate(&self, group: u64, partition: &PartitionRecord, bytes: u64) -> [u64; 2] {
        match self.totals.get(&group).filter(|totals| totals.plain > 0) {
            Some(Totals { plain, stored }) => {
                [(u128::from(bytes) * u128::from(*stored) / u128::from(*plain)) as u64; 2]
            }
            // The last segment stays plain.
            None if self.is_on => [bytes.min(partition.cuts.mean_bytes() / 2), bytes],
            None => [bytes; 2],
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }
}

impl PartitionRecord {
    /// The segments to which nothing is appended any more.
    pub(super) fn closed(&self) -> &[SegmentRecord] {
        self.pieces.split_last().map_or(&[], |(_, closed)| closed)
    }
}

pub(super) fn has_compressed_files(root: &Path, record: &Record) -> Result<bool, FileError> {
    Ok(record.may_have_compressed && has_compressed_below(&root.join("streams"))?)
}

fn has_compressed_below(folder: &Path) -> Result<bool, FileError> {
    for name in files::list(folder)? {
        let path = folder.join(&name);
        if names::plain_name(&name) != name || path.is_dir() && has_compressed_below(&path)? {
            return Ok(true);
        }
    }
    Ok(false)
}
