//! Whether a generation is of the history that a folder holds. Nothing here writes.

use std::ops::ControlFlow;

use biplane_metadata_plane::snapshot::decode_snapshot;
use biplane_partition_plane::{History, Kinship, Log};

use super::RestoreError;
use super::record::{PartitionRecord, Record};
use super::segments::Folder;
use super::target::Target;
use crate::tools::archive::{Manifest, Part};
use crate::tools::backup::history::{follows, is_one_history};
use crate::tools::source::{Severity, Source};
use crate::tools::words;

/// Which generations a run takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    /// The one that the folder has, and later ones.
    Forward,
    /// Also an earlier one, because an operator has named it.
    Either,
}

/// Compares everything except the messages. Returns whether the generation is earlier than the
/// folder's.
pub(super) fn check_metadata(
    record: &Record,
    source: &Source<'_>,
    direction: Direction,
) -> Result<bool, RestoreError> {
    let Some(basis) = &record.basis else {
        return Ok(false);
    };
    let other = |why: &str| Err(RestoreError::OtherHistory(why.to_owned()));
    let Some(manifest) = source.manifest() else {
        return other("it is the copy of a node");
    };
    let keys = basis.used_keys.clone().with(&basis.key_fingerprint);
    if manifest.cluster != basis.cluster || !manifest.keys().is_related(&keys) {
        return other("its cluster has another name or encryption key");
    }
    let (now, then) = (&manifest.restores, &basis.restores);
    if now != then && now.is_disjoint(then) {
        return other("a restore lies between the two");
    }
    let Ok(stored_state) = decode_snapshot(&basis.snapshot) else {
        return other("this release cannot read the metadata in the folder");
    };
    let kinship = History::with_id(manifest.history).compare(History::with_id(basis.history));
    let has_messages = record.all_segments().any(|segment| segment.size > 0);
    if kinship == Kinship::Other
        || has_messages && !is_one_history(kinship, &source.metadata, &stored_state)
    {
        return other("its cluster has begun again, or has no stream or user in common with it");
    }
    let is_earlier = manifest.number < basis.number && manifest.began_at < basis.began_at;
    match (is_earlier, direction) {
        (true, Direction::Forward) => other("its latest generation is an earlier one"),
        (true, Direction::Either) if follows(&stored_state, &source.metadata) => Ok(true),
        (false, _) if follows(&source.metadata, &stored_state) => Ok(false),
        _ => other("its streams and topics have not grown out of the same ones"),
    }
}

/// Compares the metadata, and the last batch of each partition that both have. Its checksum covers
/// the time of its append, so a match implies that the earlier batches match too.
pub(super) fn check(
    target: &Target,
    record: &Record,
    source: &Source<'_>,
    direction: Direction,
) -> Result<(), RestoreError> {
    let is_earlier = check_metadata(record, source, direction)?;
    let Some(manifest) = source.manifest().filter(|_| record.basis.is_some()) else {
        return Ok(());
    };
    source.partitions.plan(&mut std::iter::empty());
    for spec in source.specs() {
        let partition = record.partitions.get(&spec.group.0);
        let Some(partition) = partition.filter(|partition| partition.is_of(&spec)) else {
            continue;
        };
        let part = part(manifest, &spec);
        let folder = || Folder::of(target.root(), spec.group, partition);
        let is_shared = if part.end < partition.end {
            is_earlier && holds_end_of(part, partition, &folder())?
        } else {
            has_end_of(partition, part, source, &spec)?
        };
        if !is_shared {
            let name = words::partition(&source.metadata.state, spec.group);
            let why = format!("it lacks messages of {name}, or has others at their offsets");
            return Err(RestoreError::OtherHistory(why));
        }
    }
    Ok(())
}

/// A manifest leaves out the partitions that were never used.
pub(super) fn part<'a>(manifest: &'a Manifest, spec: &Log) -> &'a Part {
    static UNUSED: std::sync::LazyLock<Part> = std::sync::LazyLock::new(Part::default);
    manifest.partitions.get(&spec.group.0).unwrap_or(&UNUSED)
}

impl PartitionRecord {
    /// Whether this record is of the same incarnation of the partition as `spec`.
    pub(super) fn is_of(&self, spec: &Log) -> bool {
        self.created_revision == spec.created_revision
            && self.purge_generation == spec.purge_generation
    }
}

/// Whether the generation has the folder's last batch, unless retention or damage has taken it.
fn has_end_of(
    partition: &PartitionRecord,
    part: &Part,
    source: &Source<'_>,
    spec: &Log,
) -> Result<bool, RestoreError> {
    let last = partition.pieces.last().map(|segment| segment.last);
    let Some(last) = last.filter(|last| last.offset >= part.first) else {
        return Ok(true);
    };
    let offsets = last.offset..last.offset + 1;
    if let [chunk] = part.chunks_at(&offsets)
        && chunk.last_batch.0 == last.offset
    {
        return Ok(chunk.last_batch.1 == last.checksum);
    }
    let mut is_found = false;
    let read = source
        .partitions
        .read(spec, offsets, &mut |_| false, &mut |header, _| {
            is_found = header.checksum == last.checksum;
            ControlFlow::Break(())
        });
    match read {
        Ok(_) => Ok(is_found),
        Err(finding) if finding.severity == Severity::Data => Ok(true),
        Err(finding) => Err(RestoreError::unusable(source, &finding)),
    }
}

/// Like `has_end_of`, but checks that the folder has the generation's last batch.
fn holds_end_of(
    part: &Part,
    partition: &PartitionRecord,
    folder: &Folder,
) -> Result<bool, RestoreError> {
    let Some((offset, checksum)) = part.chunks.last().map(|chunk| chunk.last_batch) else {
        return Ok(true);
    };
    let mut segments = partition.pieces.iter();
    let Some(segment) = segments.find(|segment| (segment.start..segment.next).contains(&offset))
    else {
        return Ok(true);
    };
    let mut is_found = false;
    let entry = folder.last_entry(segment, |entry| entry.offset <= offset)?;
    let is_intact = folder.replay(segment, entry, &mut |header, _| {
        is_found = header.checksum == checksum;
        if header.base_offset < offset {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    Ok(is_found || !is_intact)
}
