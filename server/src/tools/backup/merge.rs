//! Joins the small chunks that frequent runs leave, so that the number of chunks depends on a
//! backup's size and not on its age.
//!
//! The chunks are read from the store, because the cluster may have lost messages that the backup
//! still has.

use std::ops::ControlFlow;

use biplane_wire::GroupId;

use super::freeze_watch::FreezeWatch;
use crate::tools::archive::Archive;
use crate::tools::archive::chunk::{CHUNK_BYTES_MAX, Chunk, Flaw};
use crate::tools::archive::transfers::{Downloads, Uploads};
use crate::tools::store::StoreError;

/// Minimum number of consecutive chunks that are worth merging.
const SEQUENCE_MIN: usize = 8;
/// Larger chunks stay as they are.
const SMALL_BYTES_MAX: u64 = (CHUNK_BYTES_MAX / SEQUENCE_MIN) as u64;
/// Chunks are merged only if the result is at least this many times as large as the oldest of them.
/// This limits how often a byte is rewritten.
const GROWTH_MIN: u64 = 4;

pub(super) enum Outcome {
    /// The merged chunk is being uploaded.
    Merged(Chunk),
    /// These must be copied again first.
    Damaged(Vec<Chunk>),
    /// A freeze has begun.
    Abandoned,
}

/// Returns the sequences of consecutive chunks that are worth merging. `chunks` must be sorted by
/// offset.
pub(super) fn sequences(mut chunks: &[Chunk]) -> Vec<&[Chunk]> {
    let mut sequences = Vec::new();
    while let Some(oldest) = chunks.first() {
        let mut length = 0;
        let mut bytes = 0;
        let mut end = oldest.first;
        while let Some(next) = chunks.get(length)
            && next.first == end
            && next.bytes <= SMALL_BYTES_MAX
            && bytes + next.bytes <= CHUNK_BYTES_MAX as u64
        {
            length += 1;
            bytes += next.bytes;
            end = next.end;
        }
        if length >= SEQUENCE_MIN && bytes >= GROWTH_MIN * oldest.bytes {
            sequences.push(&chunks[..length]);
            chunks = &chunks[length..];
        } else {
            chunks = &chunks[1..];
        }
    }
    sequences
}

/// Writes one of the [`sequences`] as one chunk.
pub(super) fn join(
    archive: &Archive,
    uploads: &Uploads<'_>,
    group: GroupId,
    sequence: &[Chunk],
    compress: bool,
    watch: &FreezeWatch<'_>,
) -> Result<Outcome, StoreError> {
    let mut downloads = Downloads::new(
        archive,
        sequence.iter().map(|chunk| (group, *chunk)).collect(),
    );
    let mut builder = uploads.builder(sequence[0].first);
    let mut damaged = Vec::new();
    for chunk in sequence {
        if watch.has_seen_freeze() {
            return Ok(Outcome::Abandoned);
        }
        let read = chunk.read(downloads.take(group, chunk), |header, bytes| {
            builder.append(header, bytes);
            ControlFlow::Continue(())
        });
        match read {
            Ok(()) => {}
            Err(Flaw::Damaged(_)) => damaged.push(*chunk),
            Err(Flaw::Unread(error)) => return Err(error),
        }
    }
    let Some(merged) = builder.finish().filter(|_| damaged.is_empty()) else {
        return Ok(Outcome::Damaged(damaged));
    };
    uploads.add(group, merged, compress).map(Outcome::Merged)
}
