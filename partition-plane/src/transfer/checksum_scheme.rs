//! Chooses how a state transfer's offer identifies its segments: by digests or by sums.
//!
//! A digest is a hash of all bytes. Every peer understands it, but after a restart the segment may
//! have to be read to compute it. A sum adds up the batch checksums and is kept up to date at no
//! cost, but Apache Iggy peers do not know it. The *scheme* is the choice between the two, and
//! applies to a whole offer.

use biplane_state_transfer::{PARTITION_TOTAL_BYTES_MAX, artifact_kind, asks_for_sums};
use biplane_wire::{MANIFEST_ENTRIES_MAX, ManifestEntry, RequestStateTransferHeader};

use crate::format::segments::Segment;
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The kind of checksum that an offer lists for each segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChecksumScheme {
    Digests,
    Sums,
}

impl ChecksumScheme {
    /// Returns the scheme that needs less reading here. That is normally sums. But segments from an
    /// older release have no sum until the scrub has read them, so digests are chosen if fewer
    /// bytes lack a digest than a sum.
    pub(super) fn preferred(part: &Partition, cx: &Context) -> Self {
        let unread = |scheme: Self| {
            scheme
                .without_checksum(part)
                .map(|segment| segment.size)
                .sum::<u64>()
        };
        // An offer with digests is limited in its number of entries and in its total size.
        let are_digests_cheaper = cx.options.scrub_bytes_per_second > 0
            && part.segments.count() < MANIFEST_ENTRIES_MAX
            && part.segments.bytes() < PARTITION_TOTAL_BYTES_MAX
            && unread(Self::Digests) < unread(Self::Sums);
        if are_digests_cheaper {
            Self::Digests
        } else {
            Self::Sums
        }
    }

    /// Returns the scheme for the answer to a peer's request.
    pub(crate) fn for_peer(
        request: &RequestStateTransferHeader,
        part: &Partition,
        cx: &Context,
    ) -> Self {
        // A peer that does not understand offset jumps needs segments of gap batches in place of
        // the skipped offsets. The provider generates those segments, and they have no sums.
        let needs_gap_segments =
            !cx.peers.all_support_jumps && part.segments.gaps().next().is_some();
        if cx.peers.all_support_sums && asks_for_sums(request) && !needs_gap_segments {
            Self::preferred(part, cx)
        } else {
            Self::Digests
        }
    }

    /// Returns the artifact kind under which an offer lists a segment in this scheme.
    pub(super) fn kind(self) -> u8 {
        match self {
            Self::Digests => artifact_kind::SEGMENT_LOG,
            Self::Sums => artifact_kind::SUMMED_SEGMENT,
        }
    }

    pub(super) fn checksum(self, segment: &Segment, part: &Partition) -> Option<u64> {
        match self {
            Self::Digests => segment.digest,
            Self::Sums => part.segments.sums.of(segment),
        }
    }

    /// Returns the nonempty segments that have to be read to get their checksum.
    fn without_checksum(self, part: &Partition) -> impl Iterator<Item = &Segment> {
        part.stored_segments()
            .filter(move |segment| self.checksum(segment, part).is_none())
    }

    /// Whether all segments can be offered. Leaving one out would look like retention to the peer.
    /// The provider computes missing digests itself, but not those of segments that are damaged or
    /// suspect.
    pub(crate) fn can_offer(self, part: &Partition) -> bool {
        self.without_checksum(part)
            .all(|segment| self == Self::Digests && !part.faults.affects(segment.start))
    }

    /// Schedules a read of the segments whose sums an offer lacks. A damaged one is read after its
    /// repair.
    pub(crate) fn schedule_missing_sums(self, part: &mut Partition) {
        if self == Self::Sums {
            let starts = self.without_checksum(part).map(|segment| segment.start);
            let intact: Vec<_> = starts
                .filter(|start| !part.faults.affects(*start))
                .collect();
            part.faults.to_verify.extend(intact);
        }
    }
}

/// Whether an entry of a transfer manifest has the length and the checksum of this segment, whose
/// sum is `sum`.
pub(super) fn matches_entry(entry: &ManifestEntry, segment: &Segment, sum: Option<u64>) -> bool {
    let checksum = if is_summed(entry) {
        sum
    } else {
        segment.digest
    };
    entry.length == segment.size && checksum == Some(entry.checksum)
}

/// Whether the entry identifies its segment by a sum.
pub(super) fn is_summed(entry: &ManifestEntry) -> bool {
    entry.kind == artifact_kind::SUMMED_SEGMENT
}
