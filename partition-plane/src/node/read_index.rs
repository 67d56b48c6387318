//! Whether the topic options here are the cluster's. The host finds that out in numbered rounds.

/// The rounds of the host's read index, as it has last told them.
#[derive(Debug, Default)]
pub(crate) struct ReadIndex {
    /// Equal to `confirmed` for a host without rounds, whose options count as current.
    next: u64,
    confirmed: u64,
    /// The first round after a peer last connected.
    after_link: u64,
    is_wanted: bool,
    /// See [`crate::Conditions::rounds_confirm_purges`].
    pub(crate) confirms_purges: bool,
}

impl ReadIndex {
    pub(crate) fn update(&mut self, next: u64, confirmed: u64) {
        self.next = next;
        self.confirmed = confirmed;
    }

    /// Whether a group has waited for a round since the last call.
    pub(crate) fn take_wanted(&mut self) -> bool {
        std::mem::take(&mut self.is_wanted)
    }

    /// The round that confirms the options as of now.
    pub(crate) fn next_round(&self) -> u64 {
        self.next
    }

    /// A peer connected, which may know of changes that this node has missed.
    pub(crate) fn note_link(&mut self) {
        self.after_link = self.next;
    }

    /// Whether any round has, since the node started and a peer last connected.
    pub(crate) fn has_confirmed(&mut self) -> bool {
        self.confirms(self.after_link.max(self.next.min(1)))
    }

    /// Whether `round` has confirmed the options. If not, the host is asked for a round.
    pub(crate) fn confirms(&mut self, round: u64) -> bool {
        self.is_wanted |= self.confirmed < round;
        self.confirmed >= round
    }
}
