//! Reuses the replica's own segments in a state transfer, so that catching up costs only what was
//! missed. It decides which offered segments need not be pulled, and keeps them in the segment
//! manifest during the install.

use std::collections::BTreeSet;

use biplane_journal::DiskOp;
use biplane_state_transfer::{Offer, WalkedSegment};
use biplane_wire::ManifestEntry;

use super::checksum_scheme;
use super::pulled::PulledSegment;
use crate::format::gap_runs::GapRuns;
use crate::format::paths;
use crate::format::segment_manifest::{END_NAME, EndRecord, SegmentTable, TABLE_NAME};
use crate::format::segments::Segment;
use crate::format::staged::{Prefix, RelationToLocal, StagedSegment};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::recovery::file_state::SegmentManifest;

/// Where the bytes of an offered segment are.
#[derive(Clone, Copy)]
pub(super) enum SegmentSource<'a> {
    Own(&'a Segment),
    Pulled(&'a PulledSegment),
}

impl SegmentSource<'_> {
    /// Returns the segment's offsets, size and last timestamp, for the check before an install that
    /// the offered segments form a valid log.
    pub(super) fn walked(&self) -> WalkedSegment {
        let segment = match self {
            Self::Own(segment) => segment,
            Self::Pulled(pulled) => &pulled.staged.segment,
        };
        WalkedSegment {
            base_offset: segment.start,
            next_offset: segment.next,
            length: segment.size,
            batches: segment.messages,
            last_timestamp: segment.max_timestamp,
        }
    }
}

/// Whether a local segment can be kept. Bytes whose sync failed (`needs_rewrite`) may not be on the
/// disk, so they are pulled again, like damaged ones.
pub(super) fn is_intact(segment: &Segment, part: &Partition) -> bool {
    !part.faults.affects(segment.start)
        && (!part.manifest.needs_rewrite || part.manifest.unsynced(segment).is_empty())
}

/// Returns the local segment that has the start, length and checksum of an offered one.
pub(super) fn matching<'a>(entry: &ManifestEntry, part: &'a Partition) -> Option<&'a Segment> {
    let own = part
        .segments
        .get(entry.frontier)
        .filter(|own| own.size > 0)?;
    checksum_scheme::matches_entry(entry, own, part.segments.sums.of(own)).then_some(own)
}

/// Describes the last local segment as a staged one that a pull can continue. Returns `None` if it
/// is not intact, or has no sum.
pub(super) fn last(part: &Partition) -> Option<StagedSegment> {
    let own = part
        .stored_segments()
        .next_back()
        .filter(|own| is_intact(own, part))?;
    let sum = part.segments.sums.of(own)?;
    Some(StagedSegment {
        segment: Segment {
            index_size: 0,
            ..own.summary()
        },
        sum,
        // The pulled bytes will follow the local ones, which this prefix identifies.
        relation: RelationToLocal::Continues(Prefix {
            size: own.size,
            sum,
        }),
        gap_runs: part.segments.gap_runs.of(own).to_vec(),
    })
}

/// Schedules a read of each local segment that may match the offer, but has no sum yet. Returns
/// whether the offer has to wait for such a read.
pub(super) fn awaits_sums(offer: &Offer, part: &mut Partition) -> bool {
    if !part.faults.to_verify.is_empty() {
        return true;
    }
    for entry in offer
        .entries
        .iter()
        .filter(|entry| checksum_scheme::is_summed(entry))
    {
        let Some(own) = part.segments.get(entry.frontier) else {
            continue;
        };
        let lacks_sum = own.size <= entry.length && part.segments.sums.of(own).is_none();
        if lacks_sum && !part.faults.affects(own.start) {
            part.faults.to_verify.insert(own.start);
        }
    }
    !part.faults.to_verify.is_empty()
}

/// Returns the disk ops that rewrite the segment manifest for an install, instead of clearing it.
/// They keep what it said `before` about the local segments `first..=last`, with which the new
/// state begins. Otherwise the next sync round would sync them all, and a restart before the end of
/// that round would read them all.
pub(super) fn rewrite_manifest(
    (first, last): (u64, u64),
    before: SegmentManifest,
    gap_runs: &GapRuns,
    part: &mut Partition,
    cx: &Context,
) -> Option<[DiskOp; 2]> {
    let starts = first..=last.min(before.synced.start);
    let own = part
        .stored_segments()
        .rfind(|own| starts.contains(&own.start))?;
    let (synced, sum) = if own.start == before.synced.start {
        (before.synced, before.synced_sum)
    } else {
        (own.summary(), part.segments.sums.of(own))
    };
    // The install keeps an empty segment only if it directly follows messages.
    let ends: BTreeSet<_> = part
        .stored_segments()
        .flat_map(|own| [own.start, own.next])
        .collect();
    let table = SegmentTable {
        gap_runs: gap_runs.all_if_known().filter(Vec::is_empty),
        keys: Vec::new(),
        ..part.segment_table_of(|start| {
            (first..synced.start).contains(&start) && ends.contains(&start)
        })
    };
    let revision = part.spec.created_revision;
    let bytes = table.encode(revision);
    let manifest = &mut part.manifest;
    manifest.table_checksum = table.content_checksum(&bytes);
    manifest.synced = synced.clone();
    manifest.synced_sum = sum;
    manifest.indexed_below = before.indexed_below.min(synced.start);
    let end = EndRecord {
        sequence: manifest.sequence,
        page_cache_id: cx.options.page_cache_id,
        first,
        written: synced.next,
        synced,
        sum,
        scrubbed: manifest.scrub_position,
        checkpoint_op: manifest.checkpoint_op,
        commit_mark: None,
    };
    Some([
        paths::replace(part.paths.file(END_NAME), end.encode(revision)),
        paths::replace(part.paths.file(TABLE_NAME), bytes),
    ])
}
