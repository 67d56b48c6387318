//! Numbers that a client names and the metadata here has not reached.
//!
//! Either this node is behind, or the client has them from another history: the official clients
//! keep them across logins, also after a restore or `--fresh`. A read index tells which.

use std::collections::BTreeMap;

use biplane_metadata_plane::{FRESHNESS_TICKS, Freshness};
use biplane_wire::GroupId;

use super::context::{Clients, Work};
use crate::core::io::ConnectionId;

/// Claims that a connection remembers; a further one makes it forget them.
const CLAIMS_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    Op(u64),
    Incarnation(GroupId, u64),
}

/// Of one connection: for each, the first round that began after it was made, and a tick at which
/// that round is asked for again.
#[derive(Debug, Default)]
pub(super) struct Claims(BTreeMap<Claim, (u64, u64)>);

impl Clients<'_> {
    /// Whether a claim that lies beyond the metadata is known to be of another history. If not, the
    /// caller holds or refuses its request, and asks again when that returns.
    pub(super) fn is_foreign(&mut self, connection: ConnectionId, claim: Claim) -> bool {
        let Some(session) = self.sessions.get_mut(connection) else {
            return false;
        };
        let claims = &mut session.claims.0;
        if claims.len() >= CLAIMS_MAX && !claims.contains_key(&claim) {
            claims.clear();
        }
        let (round, ask_at) = claims
            .entry(claim)
            .or_insert((self.metadata.next_round(), 0));
        let is_current = self.metadata.freshness(*round) == Some(Freshness::Current);
        if !is_current && self.tick >= *ask_at {
            *ask_at = self.tick + FRESHNESS_TICKS;
            self.work.push_back(Work::AskPeers);
        }
        is_current
    }

    /// Whether the metadata may yet reach this op, which a client has seen.
    pub(super) fn is_behind(&mut self, connection: ConnectionId, op: u64) -> bool {
        self.metadata.commit_min().0 < op && !self.is_foreign(connection, Claim::Op(op))
    }
}
