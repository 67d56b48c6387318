//! Lists the features: behavior that Apache Iggy or an earlier release would misread, each with the
//! requirement that the cluster must meet before a node uses it. That lets a cluster be upgraded
//! node by node.
//!
//! Levels 1 to 5 stay distinct, because the folders of an earlier release open at their level, and
//! keep its features until every node has reported.
//!
//! docs/protocol/features.md has the same table, and says what happens without each feature.

use crate::level::Level;

/// Behavior that a node may use only if its peers understand it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// Retention removes messages through an op, so that all replicas remove the same ones.
    RetentionMarkers,
    /// A partition skips offsets after a possible loss, so that none is used twice.
    Jumps,
    /// A send carries a hash of its content, by which every replica recognizes its retry.
    Fingerprints,
    /// State transfer compares segments by the sums of their batch checksums.
    SegmentSums,
    /// A consumer group can store an external offset, or "nothing read yet". Both are stored under
    /// reserved ranges of consumer group ids.
    ReservedOffsets,
    /// An operator can freeze the cluster, with `biplane freeze`.
    Freezes,
    /// A topic can forbid changes of its number of partitions.
    FixedPartitions,
    /// The key for encryption at rest can change.
    KeyChanges,
    /// The `replicated` partitions of a node share one log for their deferred ops.
    TailLog,
    /// A node records which files should exist, so that it notices a missing one after a crash.
    FileRecords,
    /// The metadata records the credential with which each 0.12 session has logged in.
    RecordedLogins,
    /// A topic can let retention delete messages that a consumer has not read.
    StrictRetention,
    /// The `persisted` partitions of a single node share their syncs through mirrored redo files.
    SharedCommits,
    /// A node may store segments as zstd files.
    Compression,
    /// A `persisted` topic accepts batches above 64 MiB, which an older backup could not log.
    LargePrepares,
    /// A purge keeps the numbering of a partition with consumers. An older backup would restart it.
    KeptNumbering,
    /// A prepare log may refer to a batch in a segment, which older builds take for a prepare.
    PlacedBatches,
    /// An HTTP token must name its cluster, which the tokens of Apache Iggy do not.
    NamedTokens,
    /// A `replicated` topic can convert to `persisted`. Older builds ignore its prepare logs.
    Conversions,
    /// A partition can have more than 32 prepares in flight.
    DeepPipelines,
    /// A *route* is the reply that tells a client a partition's primary and view. Clients ignore a
    /// view that has fallen, as after a restore, so a node adds a timestamp to it.
    TimedRoutes,
    /// Clients can log in with version 0.12 of the client protocol.
    ClientProtocol12,
    /// Nodes send barriers, which separate the incarnations of a partition on a link.
    Barriers,
    /// State transfer starts as soon as a peer answers that its log lacks the ops (`RangeEvicted`),
    /// and moves several segments at once.
    EagerTransfers,
}

/// What the cluster must satisfy before a node uses a feature. Apart from a level, that depends
/// only on which peers run Biplane, as opposed to Apache Iggy.
#[derive(Clone, Copy)]
pub(super) enum Requirement {
    /// The cluster has reached this level, and no node was last seen with a build below it. Every
    /// change of stored data needs a level, because absent nodes receive that data later.
    Level(Level),
    /// Every configured peer has reported the feature since this node started.
    Roster,
    /// A majority has the feature, and no peer is known to lack it.
    Majority,
    /// Every connected peer has the feature.
    Connected,
    /// The other end of the link in question has the feature.
    Link,
}

impl Requirement {
    /// Returns the level of the first build that has a feature with this requirement.
    pub(super) fn build_level(self) -> Level {
        match self {
            Self::Level(level) => level,
            Self::Roster | Self::Majority | Self::Connected | Self::Link => Level::FIRST,
        }
    }
}

impl Feature {
    pub(super) const ALL: [Self; 24] = [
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
        Self::RecordedLogins,
        Self::StrictRetention,
        Self::SharedCommits,
        Self::Compression,
        Self::LargePrepares,
        Self::KeptNumbering,
        Self::PlacedBatches,
        Self::NamedTokens,
        Self::Conversions,
        Self::DeepPipelines,
        Self::TimedRoutes,
        Self::ClientProtocol12,
        Self::Barriers,
        Self::EagerTransfers,
    ];

    /// Whether a data folder whose level record has reached `level` may use the feature, because no
    /// build without the feature opens such a folder.
    pub(crate) fn is_of_level(self, level: Level) -> bool {
        matches!(self.name_and_requirement().1, Requirement::Level(needed) if needed <= level)
    }

    /// Returns the feature's name for operators, and its requirement.
    #[rustfmt::skip]
    pub(super) fn name_and_requirement(self) -> (&'static str, Requirement) {
        use Requirement::{Connected, Link, Majority, Roster};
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
            Self::RecordedLogins   => ("recorded logins",      Requirement::Level(Level(4))),
            Self::StrictRetention  => ("strict retention",     Requirement::Level(Level(5))),
            Self::SharedCommits    => ("shared commits",       Requirement::Level(Level(5))),
            Self::Compression      => ("compression",          Requirement::Level(Level(5))),
            Self::LargePrepares    => ("large prepares",       Requirement::Level(Level(6))),
            Self::KeptNumbering    => ("kept numbering",       Requirement::Level(Level(6))),
            Self::PlacedBatches    => ("placed batches",       Requirement::Level(Level(6))),
            Self::NamedTokens      => ("named tokens",         Requirement::Level(Level(6))),
            Self::Conversions      => ("conversions",          Requirement::Level(Level(6))),
            Self::DeepPipelines    => ("deep pipelines",       Roster),
            Self::TimedRoutes      => ("timed routes",         Majority),
            Self::ClientProtocol12 => ("client protocol 0.12", Connected),
            Self::Barriers         => ("barriers",             Link),
            Self::EagerTransfers   => ("eager transfers",      Link),
        }
    }
}
