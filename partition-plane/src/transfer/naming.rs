//! Whether an offer names its segments by their digests or by their sums.

use biplane_state_transfer::{PARTITION_TOTAL_BYTES_MAX, artifact_kind, asks_for_sums};
use biplane_wire::{MANIFEST_ENTRIES_MAX, ManifestEntry, RequestStateTransferHeader};

use crate::format::segments::Segment;
use crate::log::partition::Partition;
use crate::node::context::Context;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Naming {
    Digests,
    Sums,
}

impl Naming {
    /// Sums, unless the scrub has yet to sum more of an older release's data than lacks a digest.
    pub(super) fn preferred(part: &Partition, cx: &Context) -> Self {
        let unread = |naming: Self| {
            naming
                .unnamed(part)
                .map(|segment| segment.size)
                .sum::<u64>()
        };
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

    /// Of the answer to a request.
    pub(crate) fn for_peer(
        request: &RequestStateTransferHeader,
        part: &Partition,
        cx: &Context,
    ) -> Self {
        let needs_fillers = !cx.peers.know_jumps && part.segments.gaps().next().is_some();
        match cx.peers.know_sums && asks_for_sums(request) && !needs_fillers {
            true => Self::preferred(part, cx),
            false => Self::Digests,
        }
    }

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

    /// The segments that have to be read first.
    fn unnamed(self, part: &Partition) -> impl Iterator<Item = &Segment> {
        part.stored_segments()
            .filter(move |segment| self.checksum(segment, part).is_none())
    }

    /// Whether all segments can be offered: to leave one out would look like retention. The
    /// provider hashes those that are not damaged.
    pub(crate) fn can_offer(self, part: &Partition) -> bool {
        self.unnamed(part)
            .all(|segment| self == Self::Digests && !part.faults.affects(segment.start))
    }

    /// Has the segments read whose sums an offer lacks. A damaged one is read after its repair.
    pub(crate) fn prepare(self, part: &mut Partition) {
        if self == Self::Sums {
            let starts = self.unnamed(part).map(|segment| segment.start);
            let sound: Vec<_> = starts
                .filter(|start| !part.faults.affects(*start))
                .collect();
            part.faults.unchecked.extend(sound);
        }
    }
}

/// Whether an entry names this segment, which has that sum.
pub(super) fn names(entry: &ManifestEntry, segment: &Segment, sum: Option<u64>) -> bool {
    let checksum = if is_summed(entry) {
        sum
    } else {
        segment.digest
    };
    entry.length == segment.size && checksum == Some(entry.checksum)
}

pub(super) fn is_summed(entry: &ManifestEntry) -> bool {
    entry.kind == artifact_kind::SUMMED_SEGMENT
}
