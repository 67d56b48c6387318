//! Why a replica cannot be relied on now. A node is ready when none of its groups has a reason.

use std::fmt;

/// What keeps a replica from having its data and a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Unready {
    /// It may have forgotten, and too few peers have answered to tell where the group stands.
    AwaitingPeers,
    /// It may have forgotten, and so have so many others that no primary can be elected.
    QuorumLost,
    /// It may have forgotten, and does not yet hold all that the group has.
    Refilling,
    /// It knows of no working primary.
    NoPrimary,
    /// It is not in contact with a quorum.
    NoQuorum,
    /// A state transfer is under way.
    Transferring,
    /// It lacks committed operations.
    Lagging,
    /// Its files are being opened or removed.
    Opening,
    /// It holds messages that the group has lost, and waits for the group's.
    Diverged,
    /// Its files cannot be used.
    Unusable,
    /// Its directory is gone, and there is no peer to refill it from.
    DirectoryMissing,
    /// Its disk has no space.
    DiskFull,
    /// Some of its stored data is damaged, and is being verified or repaired.
    Damaged,
    /// Some of its stored messages are damaged, and no replica has a good copy.
    DamageUnrepaired,
    /// Its files cannot be read or written now. Nothing says that they are damaged.
    Unavailable,
    /// Its disk hangs or fails, and lacks data that it has acknowledged.
    DiskStalled,
}

impl Unready {
    /// A name for programs and metrics.
    #[must_use]
    pub const fn code(self) -> &'static str {
        self.names().0
    }

    /// Whether only an operator who accepts a loss can end this.
    #[must_use]
    pub const fn needs_operator(self) -> bool {
        matches!(
            self,
            Self::QuorumLost | Self::DirectoryMissing | Self::DamageUnrepaired
        )
    }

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
            Self::DiskFull => ("disk_full", "the disk is full"),
        }
    }
}

impl fmt::Display for Unready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.names().1)
    }
}
