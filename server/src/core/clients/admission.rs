//! How far a freeze has closed the node to applications.

/// What the node does for applications.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum Admission {
    Open,
    /// The node may have missed a freeze, and serves no messages or offsets. It takes writes,
    /// because their quorum would reveal the freeze.
    Uninformed,
    /// The node answers what it has admitted, and refuses all else.
    Closed,
    /// The node confirms no write either, since the final backup may lack that write.
    Sealed,
}

impl Admission {
    #[inline]
    pub(in crate::core) fn is_closed(self) -> bool {
        self >= Self::Closed
    }
}
