//! The reasons why a replica is not ready, with their names for metrics and their texts for
//! operators. A node is ready when none of its replicas has such a reason.

use std::fmt;

/// The reason why a replica lacks its data or a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Unready {
    /// The replica may have lost data, and too few peers have answered to tell the group's state.
    AwaitingPeers,
    /// So many replicas, including this one, may have lost data that no primary can be elected.
    QuorumLost,
    /// The replica may have lost data, and has not fetched all of the group's data yet.
    Refilling,
    /// The replica knows of no working primary.
    NoPrimary,
    /// The replica is not in contact with a quorum.
    NoQuorum,
    /// A state transfer is under way.
    Transferring,
    /// The replica lacks committed ops.
    Lagging,
    /// The replica's files are being opened or removed.
    Opening,
    /// The replica has messages that the group has lost, and waits for the group's state.
    Diverged,
    /// The replica's files cannot be used.
    Unusable,
    /// The replica's directory is gone, and there is no peer to refill it from.
    DirectoryMissing,
    /// The node's disk has no space.
    DiskFull,
    /// Some of the replica's stored data is damaged, and is being verified or repaired.
    Damaged,
    /// Some of the replica's stored messages are damaged, and no replica has a good copy.
    DamageUnrepaired,
    /// The replica's files cannot be read or written now. Nothing says that they are damaged.
    Unavailable,
    /// The node's disk hangs or fails, and lacks data that the replica has acknowledged.
    DiskStalled,
    /// The replica is being refilled, and its Apache Iggy primary has committed nothing since it
    /// started. Such a primary serves no state, whether or not it has messages.
    StateWithheld,
}

impl Unready {
    /// Returns a machine-readable name, for programs and metrics.
    #[must_use]
    pub const fn code(self) -> &'static str {
        self.names().0
    }

    /// Whether this state ends only when an operator accepts a loss of data.
    #[must_use]
    pub const fn needs_operator(self) -> bool {
        matches!(
            self,
            Self::QuorumLost | Self::DirectoryMissing | Self::DamageUnrepaired
        )
    }

    /// Returns the name for programs, and the text for operators.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::AwaitingPeers => (
                "awaiting_peers",
                "the replica may have lost data and waits for more peers to answer",
            ),
            Self::QuorumLost => (
                "quorum_lost",
                "too many replicas have lost their data to elect a primary",
            ),
            Self::Damaged => ("damaged", "stored data is damaged and is being repaired"),
            Self::DamageUnrepaired => (
                "damage_unrepaired",
                "stored messages are damaged, and no replica has a good copy",
            ),
            Self::Refilling => ("refilling", "the replica is being refilled by its peers"),
            Self::NoPrimary => ("no_primary", "the replica knows of no working primary"),
            Self::NoQuorum => ("no_quorum", "the node is not in contact with a quorum"),
            Self::Transferring => ("transferring", "a state transfer is under way"),
            Self::Lagging => ("lagging", "the replica lacks committed operations"),
            Self::Opening => ("opening", "the replica's files are being opened"),
            Self::Diverged => (
                "diverged",
                "the replica holds messages that the group has lost, and is being resynced",
            ),
            Self::Unusable => ("unusable", "the replica's files cannot be used"),
            Self::DirectoryMissing => ("directory_missing", "the partition's directory is missing"),
            Self::Unavailable => ("unavailable", "the replica's files cannot be accessed"),
            Self::DiskStalled => ("disk_stalled", "the disk hangs or fails"),
            Self::StateWithheld => (
                "state_withheld",
                "the primary runs Apache Iggy, and does not say whether it has messages",
            ),
            Self::DiskFull => ("disk_full", "the disk is full"),
        }
    }
}

impl fmt::Display for Unready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.names().1)
    }
}
