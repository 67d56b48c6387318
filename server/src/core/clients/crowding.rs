//! Who leaves when the table of sessions is full.
//!
//! The table itself would evict the session whose last commit is oldest, which is typically an
//! application that has run for months. So the primary refuses a login that finds it full, and
//! makes room by logouts of its own choice: first of clients that are gone, and then of the user
//! with the most sessions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use biplane_wire::ClientId;

use super::members;
use super::moves::Connected;
use super::step::Step;
use crate::core::monitor::Notice;

/// Ticks without a link to the primary after which a 0.12 client counts as gone, if room is needed.
const GONE_TICKS: u64 = 100;
/// One in so many sessions may go at once if their clients are gone.
const SWEEP_SHARE: usize = 16;
/// Ticks for which an eviction is warned of.
const WARNING_TICKS: u64 = 6_000;

/// A session that may be ended. The lowest candidate goes first.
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

/// What a node remembers of a full table of sessions, for its warning and its metric.
#[derive(Debug, Default)]
pub(in crate::core) struct Crowding {
    /// Refusals of the metadata plane that room was made for.
    refusals: u64,
    evicted: u64,
    /// The tick of the last eviction, and the user who had the most sessions then.
    last: Option<(u64, u32)>,
}

impl Crowding {
    pub(in crate::core) fn evicted(&self) -> u64 {
        self.evicted
    }

    pub(in crate::core) fn warning(&self, now: u64) -> Option<Notice> {
        let (_, user) = self.last.filter(|(tick, _)| now < tick + WARNING_TICKS)?;
        Some(Notice::new(
            "sessions_full",
            format!("the table of sessions is full, and user {user} has the most"),
            "have that user's clients keep their connections and log out, or raise \
             metadata.clients_table_max",
        ))
    }

    /// Ends sessions for the logins that were refused since the last tick.
    pub(super) fn make_room(&mut self, step: &mut Step<'_>) {
        let refusals = step.metadata.logins_refused();
        let wanted = refusals - std::mem::replace(&mut self.refusals, refusals);
        if wanted == 0 || !step.metadata.replica().is_primary() {
            return;
        }
        let (candidates, leaving) = candidates(step);
        let gone = candidates.partition_point(|candidate| !candidate.may_live);
        let needed = (wanted as usize).saturating_sub(leaving);
        let count = needed.max(gone.min(candidates.len().div_ceil(SWEEP_SHARE)));
        if let Some(most) = candidates
            .iter()
            .min_by_key(|candidate| candidate.sessions_of_user)
        {
            self.last = Some((step.tick, most.user));
        }
        for Candidate { client, epoch, .. } in candidates.into_iter().take(count) {
            self.evicted += 1;
            members::tell_evicted(step, client);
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

/// The sessions that stay unless they are chosen, and how many others are being ended.
fn candidates(step: &Step<'_>) -> (Vec<Candidate>, usize) {
    let all = || step.metadata.sessions(ClientId(0)..=ClientId(u128::MAX));
    let staying =
        || all().filter(|session| !step.metadata.is_ending(session.client, session.epoch));
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    staying().for_each(|session| *counts.entry(session.user_id).or_default() += 1);
    let mut candidates: Vec<Candidate> = staying()
        .map(|session| {
            let is_connected_here = step.sessions.connected(session.client) == Connected::Here;
            let unheard_since = step.sessions.unheard_since(session.client);
            Candidate {
                may_live: is_connected_here
                    || unheard_since.is_none_or(|since| step.tick < since + GONE_TICKS),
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
