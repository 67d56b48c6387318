//! Which requests of applications the node accepts, depending on the phase of a freeze. A freeze
//! (`biplane freeze`) stops applications so that a copy of the data that is taken afterwards with
//! `biplane backup` has every confirmed write.

/// How far the node restricts applications. The variants are ordered from least to most strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum Admission {
    Open,
    /// The node may have missed a freeze, so it serves no messages or offsets. It accepts writes,
    /// because the quorum that they need would reveal the freeze.
    MayHaveMissedFreeze,
    /// The node answers the requests that it has admitted, and refuses new ones.
    Closed,
    /// The node also stops confirming admitted writes, since that copy may lack them.
    Sealed,
}

impl Admission {
    #[inline]
    pub(in crate::core) fn is_frozen(self) -> bool {
        self >= Self::Closed
    }
}
