//! Checks the invariants of the client connections, which the simulator does between two steps of
//! the core. The main one is that exactly one part keeps each unanswered request, so that none is
//! lost or answered twice.

use biplane_wire::{Operation, v12};

use super::{LINKS_MAX, Origin, PAUSE_BYTES, Protocol, QUEUE_MAX, REFUSALS_MAX, Session, Sessions};
use crate::core::clients::pending::{Pending, Wait};
use crate::core::invariants::{Leftover, first_left};
use crate::core::io::ConnectionId;

/// Whether `info` belongs to a request that a client has sent. A login that the HTTP listener has
/// checked does not.
fn is_request(origin: &Origin) -> bool {
    origin.protocol != Protocol::Http || origin.header.operation() != Operation::Register
}

impl Session {
    /// Whether the read with this number has stopped waiting for messages, and is served next.
    pub(in crate::core::clients) fn has_turn_for(&self, read: u64) -> bool {
        self.woken.contains(&read)
    }

    /// `served` are the connection's requests that have left its queue.
    fn check_requests(&self, served: &[&Origin]) {
        assert_eq!(
            self.unanswered,
            self.queue.len() + served.len(),
            "one part keeps each unanswered request"
        );
        assert_eq!(
            usize::from(self.is_busy),
            served.iter().filter(|origin| origin.is_ordered).count(),
            "a busy connection has one ordered request"
        );
        let is_blocked = self.is_busy || self.unconfirmed >= PAUSE_BYTES;
        assert!(
            is_blocked || self.queue.is_empty() && self.woken.is_empty(),
            "a free connection is served"
        );
        assert!(self.queue.len() <= QUEUE_MAX, "a queue keeps its limit");
        assert!(
            self.refused.len() <= REFUSALS_MAX,
            "old refusals are forgotten"
        );
    }
}

impl Sessions {
    /// `elsewhere` are the requests that neither this part nor `pending` keeps.
    pub(in crate::core::clients) fn check_invariants<'a>(
        &'a self,
        elsewhere: impl Iterator<Item = &'a Origin>,
        pending: &'a Pending,
    ) {
        assert!(
            self.ready.is_empty() && self.due.is_empty(),
            "a step serves all that is due"
        );
        let mut served: Vec<&Origin> = elsewhere.collect();
        served.extend(pending.origins().filter(|origin| is_request(origin)));
        served.extend(self.queued.0.iter().map(|request| &request.origin));
        served.extend(self.early.origins());
        served.sort_unstable_by_key(|origin| origin.connection);
        self.early.check_invariants(&served);
        let mut logins = 0;
        for (&id, session) in &self.sessions {
            let start = served.partition_point(|origin| origin.connection < id);
            let end = served.partition_point(|origin| origin.connection <= id);
            let own = &served[start..end];
            session.check_requests(own);
            if session.bound.is_some_and(|bound| bound.epoch != 0) {
                logins += 1;
                self.check_sequence(id, session, own, pending);
            }
        }
        assert_eq!(self.by_client.len(), logins, "each login is indexed");
        self.check_index();
        self.v12_logins.check_invariants();
    }

    /// Checks that each send in the connection's send order is where that order says: still in the
    /// node, or at its partition.
    fn check_sequence(
        &self,
        id: ConnectionId,
        session: &Session,
        served: &[&Origin],
        pending: &Pending,
    ) {
        let is_kept = |number| {
            // A send whose refusal a freeze delays is still its connection's current request.
            let has_turn =
                |origin: &&Origin| origin.is_ordered && origin.header.request().0 == number;
            self.early.contains(id, number) || served.iter().any(has_turn)
        };
        let number_of = |token| match pending.get(token) {
            Some(Wait::Partition(origin, _)) if origin.connection == id => {
                Some(origin.header.request().0)
            }
            _ => None,
        };
        session.sequence.check_invariants(is_kept, number_of);
    }

    fn check_index(&self) {
        let mut previous = None;
        let mut count = 0;
        for &(client, id) in &self.by_client {
            assert_eq!(
                self.bound(id).map(|bound| bound.client),
                Some(client),
                "a client is indexed by its own connections"
            );
            let is_same = previous.replace(client) == Some(client);
            count = if is_same { count + 1 } else { 1 };
            let most = if v12::is_key(client) { LINKS_MAX } else { 1 };
            assert!(count <= most, "a client's connections keep their limit");
        }
    }

    /// How many writes of open connections the partitions have yet to answer.
    pub(in crate::core) fn connected_writes(&self, pending: &Pending) -> usize {
        let counts = |wait: &&Wait| match wait {
            Wait::Partition(origin, _) => {
                !origin.is_ordered && self.get(origin.connection).is_some()
            }
            _ => false,
        };
        pending.waits().filter(counts).count()
    }

    pub(in crate::core) fn leftover(&self) -> Leftover {
        first_left([
            ("a connection", self.sessions.len()),
            ("a held request", self.queued.0.len()),
        ])
        .or(self.early.leftover())
    }
}
