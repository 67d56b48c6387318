//! Lists the features: behavior that an older peer would misread, each with the requirement that
//! the cluster must meet before a node uses it.
//!
//! docs/protocol/features.md has the same table, and says what happens without each feature.

use crate::core::agreement::report::Report;
use crate::core::level::Level;

/// Behavior that a node may use only if its peers understand it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Feature {
    /// Retention removes messages through an op, so that all replicas remove the same ones.
    RetentionMarkers,
    /// A partition skips offsets after a possible loss, so that none is used twice.
    Jumps,
    /// A send carries a digest by which every replica recognizes its retry.
    Fingerprints,
    /// State transfer compares segments by the sums of their batch checksums.
    SegmentSums,
    /// Consumer offsets under reserved ids, such as those of groups that are managed elsewhere.
    ReservedOffsets,
    /// `biplane freeze`.
    Freezes,
    /// Topics whose number of partitions cannot change.
    FixedPartitions,
    /// Changing the key for encryption at rest.
    KeyChanges,
    /// The log that the `replicated` partitions of a node share for their deferred ops.
    TailLog,
    /// Records of which files should exist, so that a node notices a missing one after a crash.
    FileRecords,
    /// More than 32 prepares of a partition in flight.
    DeepPipelines,
    /// A route tells clients a partition's primary and view. The view that it names includes a
    /// time, so that this number never goes back.
    TimedRoutes,
    /// Logins with version 0.12 of the client protocol.
    ClientProtocol12,
    /// A purge is answered only after its partitions have committed it.
    PurgeMarkers,
    /// Frames that separate the incarnations of a partition on a link.
    Barriers,
    /// State transfer starts as soon as a peer answers that its log lacks the ops (`RangeEvicted`),
    /// and moves several segments at once.
    EagerTransfers,
}

/// Tests whether the sender of a report has a feature. A peer that sends no reports has none.
pub(super) type Predicate = fn(&Report) -> bool;

/// What the cluster must satisfy before a node uses a feature.
#[derive(Clone, Copy)]
pub(super) enum Requirement {
    /// The cluster has reached this level, and no node was last seen with a build below it. Every
    /// change of stored data needs a level, because absent nodes receive that data later.
    Level(Level),
    /// Every configured peer has reported the feature since this node started.
    Roster(Predicate),
    /// A majority has the feature, and no peer is known to lack it.
    Majority(Predicate),
    /// Every connected peer has the feature.
    Connected(Predicate),
    /// The other end of the link in question has the feature.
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

    /// Whether a folder of this level implies the feature, so that no build without it opens the
    /// folder.
    pub(in crate::core) fn is_of_level(self, level: Level) -> bool {
        matches!(self.name_and_requirement().1, Requirement::Level(needed) if needed <= level)
    }

    /// Returns the feature's name for operators, and its requirement.
    #[rustfmt::skip]
    pub(super) fn name_and_requirement(self) -> (&'static str, Requirement) {
        use Requirement::{Connected, Link, Majority, Roster};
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
            Self::DeepPipelines    => ("deep pipelines",       Roster(sends_reports)),
            Self::TimedRoutes      => ("timed routes",         Majority(knows_level_1)),
            Self::ClientProtocol12 => ("client protocol 0.12", Connected(serves_v12)),
            Self::PurgeMarkers     => ("purge markers",        Connected(sends_reports)),
            Self::Barriers         => ("barriers",             Link(has_barriers)),
            Self::EagerTransfers   => ("eager transfers",      Link(knows_level_1)),
        }
    }
}
