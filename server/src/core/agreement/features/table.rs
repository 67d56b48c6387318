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
pub(super) type Predicate = fn(&Report) -> bool;

#[derive(Clone, Copy)]
pub(super) enum Requirement {
    /// The cluster has this level, and no node was last seen with a build below it. Every change
    /// of what is stored belongs here, since it reaches absent nodes later.
    Level(Level),
    /// Every peer has reported it since this node started.
    Roster(Predicate),
    /// A majority has it, and no peer is known to lack it.
    Majority(Predicate),
    /// Every connected peer has it.
    Connected(Predicate),
    /// The other end of a link has it.
    Link(Predicate),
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
        matches!(self.row().1, Requirement::Level(needed) if needed <= level)
    }

    /// Its name for operators, and what it needs.
    #[rustfmt::skip]
    pub(super) fn row(self) -> (&'static str, Requirement) {
        let knows_level_1: Predicate = |report| report.build_level() >= Level(1);
        let sends_reports: Predicate = |_| true;
        let serves_v12: Predicate = |report| report.serves_v12;
        let has_barriers: Predicate = |report| report.has_barriers;
        match self {
            Self::RetentionMarkers => ("retention markers",    Requirement::Level(Level(1))),
            Self::Jumps            => ("offset jumps",         Requirement::Level(Level(1))),
            Self::Fingerprints     => ("request fingerprints", Requirement::Level(Level(2))),
            Self::SegmentSums      => ("segment sums",         Requirement::Level(Level(2))),
            Self::ReservedOffsets  => ("reserved offsets",     Requirement::Level(Level(2))),
            Self::Freezes          => ("freezes",              Requirement::Level(Level(2))),
            Self::FixedPartitions  => ("fixed partitions",     Requirement::Level(Level(3))),
            Self::KeyChanges       => ("key changes",          Requirement::Level(Level(3))),
            Self::TailLog          => ("tail log",             Requirement::Level(Level(3))),
            Self::FileRecords      => ("file records",         Requirement::Level(Level(4))),
            Self::DeepPipelines    => ("deep pipelines",       Requirement::Roster(sends_reports)),
            Self::TimedRoutes      => ("timed routes",         Requirement::Majority(knows_level_1)),
            Self::ClientProtocol12 => ("client protocol 0.12", Requirement::Connected(serves_v12)),
            Self::PurgeMarkers     => ("purge markers",        Requirement::Connected(sends_reports)),
            Self::Barriers         => ("barriers",             Requirement::Link(has_barriers)),
            Self::EagerTransfers   => ("eager transfers",      Requirement::Link(knows_level_1)),
        }
    }
}
