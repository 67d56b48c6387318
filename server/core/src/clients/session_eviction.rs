//! Chooses which sessions to evict when the client table is full. A *slot* here is the capacity for
//! one session in that table.
//!
//! The table itself would evict the session with the oldest last commit. That is typically an
//! application that has run for months, since its sends and polls commit no metadata ops. So the
//! metadata primary refuses a login that finds the table full, and frees slots by logging out
//! sessions of its own choice: first those whose client is gone, and then those of the user with
//! the most sessions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::ClientId;

use super::assignment_history::Connected;
use super::members;
use super::step::Step;
use crate::monitor::OperatorWarning;

/// How long a 0.12 client can be without a connection to the primary before a full table treats it
/// as gone.
const GONE_TICKS: u64 = ticks_from_secs(1);
/// Sessions whose clients are gone are evicted in bulk, up to one in this many sessions at once.
const BULK_EVICTION_DIVISOR: usize = 16;
/// How long the warning to the operator stays after an eviction.
const WARNING_TICKS: u64 = ticks_from_secs(60);

/// A session that may be evicted. The field order is the sort key, and the lowest goes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    may_be_alive: bool,
    sessions_of_user: Reverse<usize>,
    is_connected_here: bool,
    latest_commit: u64,
    user: u32,
    client: ClientId,
    epoch: u64,
}

/// The evictions from a full client table, kept for the warning and the metric.
#[derive(Debug, Default)]
pub(crate) struct SessionEviction {
    /// The number of logins refused by the metadata plane that were already handled here.
    refusals: u64,
    evicted: u64,
    /// The tick of the last eviction, and the user who had the most sessions then.
    last: Option<(u64, u32)>,
}

impl SessionEviction {
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted
    }

    pub(crate) fn warning(&self, now: u64) -> Option<OperatorWarning> {
        let (_, user) = self.last.filter(|(tick, _)| now < tick + WARNING_TICKS)?;
        Some(OperatorWarning::new(
            "sessions_full",
            format!("the table of sessions is full, and user {user} has the most"),
            "have that user's clients keep their connections and log out, or raise \
             metadata.clients_table_max",
        ))
    }

    /// Evicts sessions to free a slot for each login that was refused since the last tick.
    pub(super) fn evict_for_refused_logins(&mut self, step: &mut Step<'_>) {
        let refusals = step.metadata.logins_refused();
        let wanted = refusals - std::mem::replace(&mut self.refusals, refusals);
        if wanted == 0 || !step.metadata.replica().is_primary() {
            return;
        }
        let (candidates, ending) = candidates(step);
        let gone = candidates.partition_point(|candidate| !candidate.may_be_alive);
        // Logouts that are already in progress will free their slots anyway.
        let needed = (wanted as usize).saturating_sub(ending);
        let count = needed.max(gone.min(candidates.len().div_ceil(BULK_EVICTION_DIVISOR)));
        if let Some(most) = candidates
            .iter()
            .min_by_key(|candidate| candidate.sessions_of_user)
        {
            self.last = Some((step.tick, most.user));
        }
        for Candidate { client, epoch, .. } in candidates.into_iter().take(count) {
            self.evicted += 1;
            members::notify_evicted_client(step, client);
            step.end_session(client, epoch);
        }
    }

    pub(super) fn check_invariants(&self, logins_refused: u64) {
        assert!(
            self.refusals <= logins_refused,
            "room is made only for refused logins"
        );
        if self.evicted > 0 {
            assert!(self.refusals > 0, "only a full table evicts");
            assert!(self.last.is_some(), "an eviction is warned of");
        }
    }
}

/// Returns the candidates in eviction order, and the number of sessions that are already ending.
fn candidates(step: &Step<'_>) -> (Vec<Candidate>, usize) {
    let all = || step.metadata.sessions(ClientId(0)..=ClientId(u128::MAX));
    // A session is ending while this replica retries its logout.
    let staying =
        || all().filter(|session| !step.metadata.is_ending(session.client, session.epoch));
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    staying().for_each(|session| *counts.entry(session.user_id).or_default() += 1);
    let mut candidates: Vec<Candidate> = staying()
        .map(|session| {
            let is_connected_here = step.sessions.connected(session.client) == Connected::Here;
            // The primary records this tick only for 0.12 sessions, which it ends once it has not
            // heard from them for too long. Any other client may be connected to another node, so
            // it counts as alive.
            let last_heard_at = step.sessions.last_heard_at(session.client);
            Candidate {
                may_be_alive: is_connected_here
                    || last_heard_at.is_none_or(|since| step.tick < since + GONE_TICKS),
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
    let ending = all().count() - candidates.len();
    (candidates, ending)
}
