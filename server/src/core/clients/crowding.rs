//! Who leaves when the table of sessions is full.
//!
//! The table itself would evict the session whose last commit is oldest, which is typically an
//! application that has run for months. So the primary refuses a login that finds it full, and
//! makes room by logouts of its own choice: first of clients that are gone, and then of the user
//! with the most sessions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use biplane_wire::ClientId;

use super::context::Clients;

/// Ticks without a link to the primary after which a 0.12 client counts as gone, if room is needed.
const GONE_TICKS: u64 = 100;
/// One in so many sessions may go at once if their clients are gone.
const SWEEP_SHARE: usize = 16;

/// In the order in which sessions go.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    may_live: bool,
    sessions_of_user: Reverse<usize>,
    is_connected_here: bool,
    latest_commit: u64,
    user: u32,
    client: ClientId,
    epoch: u64,
}

impl Clients<'_> {
    /// Ends sessions for the logins that were refused since the last tick.
    pub(super) fn make_room(&mut self) {
        let refusals = self.metadata.logins_refused();
        let wanted = self.sessions.crowding.take_new(refusals);
        if wanted == 0 || !self.metadata.replica().is_primary() {
            return;
        }
        let (candidates, leaving) = self.candidates();
        let gone = candidates.partition_point(|candidate| !candidate.may_live);
        let needed = (wanted as usize).saturating_sub(leaving);
        let count = needed.max(gone.min(candidates.len().div_ceil(SWEEP_SHARE)));
        if let Some(most) = candidates
            .iter()
            .min_by_key(|candidate| candidate.sessions_of_user)
        {
            self.sessions.crowding.note_full(most.user, self.tick);
        }
        for Candidate { client, epoch, .. } in candidates.into_iter().take(count) {
            self.sessions.crowding.note_evicted();
            self.tell_evicted(client);
            self.end_session(client, epoch);
        }
    }

    /// The sessions that stay unless they are chosen, and how many others are being ended.
    fn candidates(&self) -> (Vec<Candidate>, usize) {
        let all = || self.metadata.sessions(ClientId(0)..=ClientId(u128::MAX));
        let staying =
            || all().filter(|session| !self.metadata.is_ending(session.client, session.epoch));
        let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
        staying().for_each(|session| *counts.entry(session.user_id).or_default() += 1);
        let mut candidates: Vec<Candidate> = staying()
            .map(|session| {
                let is_connected_here = self
                    .sessions
                    .connections_of(session.client)
                    .next()
                    .is_some();
                let unheard_since = self.sessions.leases.get(&session.client);
                Candidate {
                    may_live: is_connected_here
                        || unheard_since.is_none_or(|since| self.tick < since + GONE_TICKS),
                    sessions_of_user: Reverse(counts[&session.user_id]),
                    is_connected_here,
                    latest_commit: session.latest_commit(),
                    user: session.user_id,
                    client: session.client,
                    epoch: session.epoch,
                }
            })
            .collect();
        candidates.sort_unstable();
        let leaving = all().count() - candidates.len();
        (candidates, leaving)
    }
}
