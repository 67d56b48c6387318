//! Tracks whether this node's topic options are up to date.
//!
//! Retention must not delete messages by options that the cluster has since changed. The host
//! confirms the options in numbered rounds. Each round is a read index as in Raft: the node learns
//! the metadata commit point, and catches up to it.

/// The rounds of the host's read index, as the host last reported them.
#[derive(Debug, Default)]
pub(crate) struct ReadIndex {
    /// The number of the next round. It equals `confirmed` for a host without rounds, whose options
    /// always count as current.
    next: u64,
    /// The highest round that has completed, and so has confirmed the options.
    confirmed: u64,
    /// The first round that begins after a peer last connected.
    after_link: u64,
    /// Whether a group waits for a round.
    is_wanted: bool,
    /// Whether a confirmed round also proves that the plane has been given every committed purge.
    pub(crate) confirms_purges: bool,
}

impl ReadIndex {
    /// Records the host's next round, and its highest completed one.
    pub(crate) fn update(&mut self, next: u64, confirmed: u64) {
        self.next = next;
        self.confirmed = confirmed;
    }

    /// Whether a group has waited for a round since the last call.
    pub(crate) fn take_wanted(&mut self) -> bool {
        std::mem::take(&mut self.is_wanted)
    }

    /// Returns the round that will confirm the options as they are now.
    pub(crate) fn next_round(&self) -> u64 {
        self.next
    }

    /// Requires a new round, because a peer has connected that may know of changes which this node
    /// missed.
    pub(crate) fn on_peer_connected(&mut self) {
        self.after_link = self.next;
    }

    /// Whether a round has confirmed the options since the node started and since a peer last
    /// connected.
    pub(crate) fn has_confirmed(&mut self) -> bool {
        // Round 1 is the first since the start. A host without rounds needs none.
        self.confirms(self.after_link.max(self.next.min(1)))
    }

    /// Whether `round` has confirmed the options. If not, the host is asked for a round.
    pub(crate) fn confirms(&mut self, round: u64) -> bool {
        self.is_wanted |= self.confirmed < round;
        self.confirmed >= round
    }
}
