//! Checks ops and partition incarnations that a client claims to have seen, but that this node's
//! metadata has not reached.
//!
//! Either this node lags, or the client saw them in another cluster history: Apache Iggy's clients
//! keep these numbers across logins, even after a restore or a start with `--fresh`, which deletes
//! the data folder. A read index tells the two cases apart: metadata that is proven current has all
//! that any client has seen in this history. Without it, the client's requests would wait for an op
//! that does not exist.

use std::collections::BTreeMap;

use biplane_metadata_plane::{FRESHNESS_TICKS, Freshness, MetadataPlane};
use biplane_wire::GroupId;

/// The most claims that a connection remembers. One more makes it forget them all.
const CLAIMS_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    /// The client has seen this metadata op.
    Op(u64),
    /// The client has seen this incarnation of a partition.
    Incarnation(GroupId, u64),
}

/// The claims of one connection. Each maps to the first read index round that began after the claim
/// arrived, and to the tick at which the node requests that round again.
#[derive(Debug, Default)]
pub(super) struct Claims(BTreeMap<Claim, (u64, u64)>);

/// What is known about a claim that is ahead of this node's metadata.
#[derive(PartialEq, Eq)]
pub(super) enum ClaimStatus {
    /// The metadata is current, so the claim comes from another cluster history.
    OtherHistory,
    /// The code that called `check` must start a read index round.
    NeedsReadIndex,
    /// The round that will decide the claim is in progress.
    Pending,
}

impl Claims {
    pub(super) fn check(
        &mut self,
        claim: Claim,
        metadata: &MetadataPlane,
        now: u64,
    ) -> ClaimStatus {
        if self.0.len() >= CLAIMS_MAX && !self.0.contains_key(&claim) {
            self.0.clear();
        }
        let (round, ask_at) = self.0.entry(claim).or_insert((metadata.next_round(), 0));
        if metadata.freshness(*round) == Some(Freshness::Current) {
            ClaimStatus::OtherHistory
        } else if now >= *ask_at {
            *ask_at = now + FRESHNESS_TICKS;
            ClaimStatus::NeedsReadIndex
        } else {
            ClaimStatus::Pending
        }
    }
}
