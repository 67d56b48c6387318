//! Which client requests the node accepts, depending on the phase of a freeze. After the command
//! `biplane freeze`, a cluster refuses writes and polls. A copy of the data that is then taken with
//! `biplane backup` has every write whose client was told that it succeeded.

/// How far the node restricts applications. The variants are ordered from least to most strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Admission {
    Open,
    /// The node has not heard from a majority since its start, so it may have missed a freeze, and
    /// serves no messages or offsets. It accepts writes: they need a quorum, and a sealed peer
    /// acknowledges nothing to a node that is not sealed too.
    MayHaveMissedFreeze,
    /// The node answers the requests that are in progress, and refuses new ones.
    Closed,
    /// The node also reports no success for the writes in progress, since that copy may lack them.
    Sealed,
}

impl Admission {
    #[inline]
    pub(crate) fn is_frozen(self) -> bool {
        self >= Self::Closed
    }
}
