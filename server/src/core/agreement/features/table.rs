//! The table of features: what older peers would misread, and what each such thing waits for.
//!
//! docs/protocol/features.md has the same table, with what happens without each feature.

use crate::core::agreement::report::Report;
use crate::core::level::Level;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Feature {
    RetentionMarkers,
    Jumps,
    Fingerprints,
    SegmentSums,
    ReservedOffsets,
    Freezes,
    FixedPartitions,
    KeyChanges,
    TailLog,
    FileRecords,
    DeepPipelines,
    TimedRoutes,
    ClientProtocol12,
    PurgeMarkers,
    Barriers,
    EagerTransfers,
}

/// Whether the sender of a report has a feature. A peer that sends no reports has none.
pub(super) type Test = fn(&Report) -> bool;

#[derive(Clone, Copy)]
pub(super) enum Need {
    /// The cluster has this level, and no node was last seen with a build below it. Every change
    /// of what is stored belongs here, since it reaches absent nodes later.
    Level(Level),
    /// Every peer has reported it since this node started.
    Roster(Test),
    /// A majority has it, and no peer is known to lack it.
    Majority(Test),
    /// Every connected peer has it.
    Connected(Test),
    /// The other end of a link has it.
    Link(Test),
}

impl Feature {
    pub(super) const ALL: [Self; 16] = [
        Self::RetentionMarkers,
        Self::Jumps,
        Self::Fingerprints,
        Self::SegmentSums,
        Self::ReservedOffsets,
        Self::Freezes,
        Self::FixedPartitions,
        Self::KeyChanges,
        Self::TailLog,
        Self::FileRecords,
        Self::DeepPipelines,
        Self::TimedRoutes,
        Self::ClientProtocol12,
        Self::PurgeMarkers,
        Self::Barriers,
        Self::EagerTransfers,
    ];

    /// Whether no build without the feature opens a folder of this level.
    pub(in crate::core) fn is_of_level(self, level: Level) -> bool {
        matches!(self.row().1, Need::Level(needed) if needed <= level)
    }

    /// Its name for operators, and what it needs.
    #[rustfmt::skip]
    pub(super) fn row(self) -> (&'static str, Need) {
        let knows_level_1: Test = |report| report.build_level() >= Level(1);
        let sends_reports: Test = |_| true;
        let serves_v12: Test = |report| report.serves_v12;
        let has_barriers: Test = |report| report.has_barriers;
        match self {
            Self::RetentionMarkers => ("retention markers",    Need::Level(Level(1))),
            Self::Jumps            => ("offset jumps",         Need::Level(Level(1))),
            Self::Fingerprints     => ("request fingerprints", Need::Level(Level(2))),
            Self::SegmentSums      => ("segment sums",         Need::Level(Level(2))),
            Self::ReservedOffsets  => ("reserved offsets",     Need::Level(Level(2))),
            Self::Freezes          => ("freezes",              Need::Level(Level(2))),
            Self::FixedPartitions  => ("fixed partitions",     Need::Level(Level(3))),
            Self::KeyChanges       => ("key changes",          Need::Level(Level(3))),
            Self::TailLog          => ("tail log",             Need::Level(Level(3))),
            Self::FileRecords      => ("file records",         Need::Level(Level(4))),
            Self::DeepPipelines    => ("deep pipelines",       Need::Roster(sends_reports)),
            Self::TimedRoutes      => ("timed routes",         Need::Majority(knows_level_1)),
            Self::ClientProtocol12 => ("client protocol 0.12", Need::Connected(serves_v12)),
            Self::PurgeMarkers     => ("purge markers",        Need::Connected(sends_reports)),
            Self::Barriers         => ("barriers",             Need::Link(has_barriers)),
            Self::EagerTransfers   => ("eager transfers",      Need::Link(knows_level_1)),
        }
    }
}
