//! Numbers that a client names and the metadata here has not reached.
//!
//! Either this node is behind, or the client has them from another history: the official clients
//! keep them across logins, also after a restore or `--fresh`. A read index tells which.

use std::collections::BTreeMap;

use biplane_metadata_plane::{FRESHNESS_TICKS, Freshness, MetadataPlane};
use biplane_wire::GroupId;

/// Claims that a connection remembers; a further one makes it forget them.
const CLAIMS_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    Op(u64),
    Incarnation(GroupId, u64),
}

/// The claims of one connection. Each has the first round of the read index that began after it
/// was made, and the tick at which the node asks for that round again.
#[derive(Debug, Default)]
pub(super) struct Claims(BTreeMap<Claim, (u64, u64)>);

/// What is known of a claim that lies beyond the metadata.
#[derive(PartialEq, Eq)]
pub(super) enum Finding {
    /// The claim is of another history.
    Foreign,
    /// The caller asks the peers for a round.
    NeedsRound,
    /// The round that will decide the claim is under way.
    Pending,
}

impl Claims {
    pub(super) fn judge(&mut self, claim: Claim, metadata: &MetadataPlane, now: u64) -> Finding {
        if self.0.len() >= CLAIMS_MAX && !self.0.contains_key(&claim) {
            self.0.clear();
        }
        let (round, ask_at) = self.0.entry(claim).or_insert((metadata.next_round(), 0));
        if metadata.freshness(*round) == Some(Freshness::Current) {
            Finding::Foreign
        } else if now >= *ask_at {
            *ask_at = now + FRESHNESS_TICKS;
            Finding::NeedsRound
        } else {
            Finding::Pending
        }
    }
}
