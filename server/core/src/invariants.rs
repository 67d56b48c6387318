//! Checks the invariants that hold between any two steps of the core, and finds state that has
//! leaked once all clients are gone.
//!
//! Each part of the core checks its own state. The simulator runs these checks every few steps. A
//! server does not, because they visit all connections and requests.

use super::Core;

/// Names something that a part still keeps for clients, which is a leak once all are gone.
pub(super) type Leak = Option<&'static str>;

/// Returns the first name whose count is not zero.
pub(super) fn first_leak<const N: usize>(counts: [(&'static str, usize); N]) -> Leak {
    counts
        .into_iter()
        .find_map(|(name, count)| (count > 0).then_some(name))
}

impl Core {
    /// Checks all parts but the planes, which have their own checks.
    ///
    /// # Panics
    ///
    /// On the first invariant that does not hold.
    pub fn check_invariants(&self) {
        let Self {
            metadata,
            sessions,
            pending,
            ..
        } = self;
        let now = self.tick;
        assert!(self.work.is_empty(), "a step leaves no work");
        self.agreement.check_invariants(metadata);
        pending.check_invariants();
        self.clients
            .check_invariants(sessions, pending, metadata, now);
        self.shards
            .check_invariants(|token| pending.contains(token));
        // The writes that wait for admission must all come from connections that are still open.
        if let Some(waiting @ 1..) = self.shards.waiting_writes() {
            assert!(
                waiting <= sessions.connected_writes(pending),
                "a write waits only while a connection accounts for its memory"
            );
        }
        self.network
            .check_invariants(metadata.replica().config(), now);
        self.backlog.check_invariants();
        self.disk_failures.check_invariants(now);
        self.space.check_invariants(now);
        self.monitor.check_invariants(metadata, now);
        self.orphans.check_invariants(now);
        self.stop.check_invariants(sessions, now);
    }

    /// Names something that the node keeps for clients. A healthy node has nothing left soon after
    /// its last connection has closed.
    pub fn leftover(&self) -> Option<&'static str> {
        self.sessions
            .find_leak()
            .or(self.clients.find_leak())
            .or(self.pending.find_leak())
            .or(self.shards.find_leak())
            .or(self.space.find_leak())
    }
}
