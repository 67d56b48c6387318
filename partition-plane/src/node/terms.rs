//! What a host asks of a client's request beyond its [`Input`](super::io::Input).

/// For [`PartitionPlane::serve`](crate::PartitionPlane::serve). The default asks nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Terms {
    /// Ticks for which the request waits for its group to open.
    pub open_ticks: u64,
    /// Ticks for which a write waits for a place in a full queue. The host bounds the memory of
    /// such writes, also while their group opens.
    pub wait_ticks: u64,
    /// The token of a write that must be stored first. If that one is not accepted, neither is
    /// this one. A host that says this never uses a token again.
    pub follows: Option<u64>,
    /// No node has admitted an attempt of this write under its login, so it is executed however far
    /// the login's later writes have come.
    pub is_unadmitted: bool,
    /// The revision that created the partition, and its purge generation. With others the request
    /// is refused.
    pub incarnation: Option<(u64, u64)>,
    /// Only a primary that is not cut off answers.
    pub needs_primary: bool,
    /// For a send of a 0.12 session: a tick before which no node can have seen it. Without one
    /// it is executed only where a receipt shows that it is new.
    pub created_after: Option<u64>,
    /// Bytes of records at which a poll ends, within a batch if need be.
    pub bytes_max: Option<usize>,
    /// The poll adds to a reply that has messages, so not even its first may exceed `bytes_max`.
    pub is_addition: bool,
    /// Ticks after which a poll is answered with what it has.
    pub poll_ticks: Option<u64>,
    /// What the store of a consumer offset may change.
    pub store: StoreMode,
}

/// How the primary treats the store of a consumer offset. The host chooses by what it knows of the
/// caller, and the primary compares, since only it knows the stores under way.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreMode {
    /// The store replaces the offset, also with a lower one.
    #[default]
    Overwrite,
    /// The store never lowers the offset: at or below the committed one it succeeds without an op.
    Raise,
    /// The store gets no op. It succeeds at or below the committed offset, and else gets 5009.
    Confirm,
    /// The store succeeds without an op.
    Discard,
}
