//! Checks the invariants of the client connections, which the simulator does between two steps of
//! the core. The main one is that exactly one part of the core keeps each unanswered request, so
//! that none is lost or answered twice.
//!
//! A request waits in its connection's `queue`, in `Sessions::queued` for the metadata to catch up
//! (the assertions call it *held*), or in `Pending` for a plane or a job.

use biplane_wire::{Operation, v12};

use super::{
    PAUSE_BYTES, Protocol, QUEUE_MAX, REFUSALS_MAX, RequestInfo, SESSION_CONNECTIONS_MAX, Session,
    Sessions,
};
use crate::clients::pending::{Pending, Wait};
use crate::invariants::{Leak, first_leak};
use crate::io::ConnectionId;

/// Whether `info` belongs to a request that a client has sent. A login that the HTTP listener
/// performs for its client does not.
fn is_request(info: &RequestInfo) -> bool {
    info.protocol != Protocol::Http || info.header.operation() != Operation::Register
}

impl Session {
    /// Whether the long poll with this number has stopped waiting for messages, and is served next.
    pub(in crate::clients) fn has_turn_for(&self, read: u64) -> bool {
        self.woken_reads.contains(&read)
    }

    /// `served` are the connection's requests that have left its queue.
    fn check_requests(&self, served: &[&RequestInfo]) {
        assert_eq!(
            self.unanswered,
            self.queue.len() + served.len(),
            "one part keeps each unanswered request"
        );
        assert_eq!(
            usize::from(self.is_busy),
            served.iter().filter(|info| info.blocks_connection).count(),
            "a busy connection has one ordered request"
        );
        let is_blocked = self.is_busy || self.unread_reply_bytes >= PAUSE_BYTES;
        assert!(
            is_blocked || self.queue.is_empty() && self.woken_reads.is_empty(),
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
    /// Checks all connections. `elsewhere` are the requests that neither `Sessions` nor `pending`
    /// keeps.
    pub(in crate::clients) fn check_invariants<'a>(
        &'a self,
        elsewhere: impl Iterator<Item = &'a RequestInfo>,
        pending: &'a Pending,
    ) {
        assert!(
            self.ready.is_empty() && self.due.is_empty(),
            "a step serves all that is due"
        );
        let mut served: Vec<&RequestInfo> = elsewhere.collect();
        served.extend(pending.kept_requests().filter(|info| is_request(info)));
        served.extend(self.queued.0.iter().map(|request| &request.info));
        served.extend(self.early_sends.kept_requests());
        served.sort_unstable_by_key(|info| info.connection);
        self.early_sends.check_invariants(&served);
        let mut logins = 0;
        for (&id, session) in &self.sessions {
            let start = served.partition_point(|info| info.connection < id);
            let end = served.partition_point(|info| info.connection <= id);
            let own = &served[start..end];
            session.check_requests(own);
            if session.bound.is_some_and(|bound| bound.epoch != 0) {
                logins += 1;
                self.check_send_order(id, session, own, pending);
            }
        }
        assert_eq!(self.by_client.len(), logins, "each login is indexed");
        self.check_index();
        self.v12_logins.check_invariants();
    }

    /// Checks that each send in the connection's send order is where that order says: still in the
    /// node, or at its partition.
    fn check_send_order(
        &self,
        id: ConnectionId,
        session: &Session,
        served: &[&RequestInfo],
        pending: &Pending,
    ) {
        let is_kept = |number| {
            // A send whose refusal a freeze delays is still its connection's current request.
            let has_turn =
                |info: &&RequestInfo| info.blocks_connection && info.header.request().0 == number;
            self.early_sends.contains(id, number) || served.iter().any(has_turn)
        };
        let number_of = |token| match pending.get(token) {
            Some(Wait::Partition(info, _)) if info.connection == id => {
                Some(info.header.request().0)
            }
            _ => None,
        };
        session.send_order.check_invariants(is_kept, number_of);
    }

    /// Checks `by_client`, the index from client ids to their connections.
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
            let most = if v12::is_key(client) {
                SESSION_CONNECTIONS_MAX
            } else {
                1
            };
            assert!(count <= most, "a client's connections keep their limit");
        }
    }

    /// How many writes of open connections the partitions have yet to answer.
    pub(crate) fn connected_writes(&self, pending: &Pending) -> usize {
        let counts = |wait: &&Wait| match wait {
            Wait::Partition(info, _) => {
                !info.blocks_connection && self.get(info.connection).is_some()
            }
            _ => false,
        };
        pending.waits().filter(counts).count()
    }

    /// Names what is still kept for clients, which is a leak once all of them are gone.
    pub(crate) fn find_leak(&self) -> Leak {
        first_leak([
            ("a connection", self.sessions.len()),
            ("a held request", self.queued.0.len()),
        ])
        .or(self.early_sends.find_leak())
    }
}
