//! The leases of workers. A lease gives one worker the next messages of a consumer group in one
//! partition, for a limited time. Only the partition's primary has it, and only in memory: losing a
//! lease repeats its messages, and never skips them.
//!
//! ```text
//!   fetch ─► Polling ─► Live ─► Expired ─► Polling, for the next worker
//!                        └─ a complete acknowledgement, or another write of the offset, ends it
//! ```
//!
//! An expired lease keeps its receipt until the partition is served again, so that a lone slow
//! worker makes progress. It also keeps the count of attempts.

use std::collections::BTreeMap;
use std::time::Duration;

use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::{ConsumerKey, PollOrigin};
use biplane_vsr::constants::{TICK_MICROS, ticks_from_secs};
use biplane_vsr::mutated;
use biplane_wire::{GroupId, View};

use super::work_requests::{LEASE_MAX, LeaseRow};
use crate::io::Account;
use crate::shard::Cursor;

/// How long an expired lease is kept.
const EXPIRED_TICKS: u64 = ticks_from_secs(600);

/// Returns the tick at which `duration` has certainly passed. The current tick is partly over.
pub(super) fn tick_after(now: u64, duration: Duration) -> u64 {
    now + (duration.as_micros() as u64).div_ceil(TICK_MICROS) + u64::from(!duration.is_zero())
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    pub(super) user: Account,
    /// The random part of the receipt. It is `None` once the batch was given back.
    pub(super) secret: Option<u128>,
    pub(super) incarnation: u64,
    pub(super) origin: PollOrigin,
    /// The offset of the batch's last message.
    pub(super) last: u64,
    /// The number of deliveries from this origin.
    pub(super) attempt: u32,
    pub(super) deadline: u64,
    /// The tick beyond which no extension reaches, because the group has members.
    pub(super) limit: Option<u64>,
    pub(super) is_live: bool,
    /// The token of the latest acknowledgement, and whether that is for the whole batch.
    pub(super) ack: Option<(u64, bool)>,
}

impl Lease {
    pub(super) fn extend(&mut self, now: u64, duration: Duration) {
        let wanted = tick_after(now, duration.min(LEASE_MAX));
        self.deadline = wanted.min(self.limit.unwrap_or(u64::MAX));
        self.is_live = now < self.deadline;
        self.secret = self.secret.filter(|_| !duration.is_zero());
    }
}

#[derive(Default)]
pub(super) struct Leases {
    all: BTreeMap<Cursor, Lease>,
    /// The tokens of the polls whose messages will be leased.
    polls: BTreeMap<Cursor, u64>,
}

/// Returns the partition's incarnation and whether the consumer group has members, if both exist.
pub(super) fn status_of(state: &MetadataState, cursor: Cursor) -> Option<(u64, bool)> {
    let (group, ConsumerKey::Group(id)) = cursor else {
        return None;
    };
    let (topic, partition) = state.streams().partition(group)?;
    let members = topic.groups().get(&id.into())?.members();
    Some((partition.incarnation(), !members.is_empty()))
}

impl Leases {
    /// Whether a worker has the next messages, or is about to get them.
    pub(super) fn is_taken(&self, cursor: Cursor) -> bool {
        self.polls.contains_key(&cursor)
            || self.all.get(&cursor).is_some_and(|it| it.is_live) && !mutated!(LeaseIsShared)
    }

    /// Reserves a partition for the poll with this token.
    pub(super) fn begin_poll(&mut self, cursor: Cursor, token: u64) {
        self.polls.insert(cursor, token);
        // An acknowledgement from now on would come too late to keep the batch from repeating.
        if let Some(expired) = self.all.get_mut(&cursor) {
            expired.secret = None;
        }
    }

    /// Ends a reservation. Returns `false` if a write of the offset has ended it before.
    pub(super) fn end_poll(&mut self, cursor: Cursor, token: u64) -> bool {
        self.polls.get(&cursor) == Some(&token) && self.polls.remove(&cursor).is_some()
    }

    /// Records a new lease, and returns its attempt.
    pub(super) fn grant(&mut self, cursor: Cursor, mut lease: Lease) -> u32 {
        if let Some(earlier) = self.all.get(&cursor)
            && (earlier.incarnation, earlier.origin) == (lease.incarnation, lease.origin)
        {
            lease.attempt = earlier.attempt.saturating_add(1);
        }
        self.all.insert(cursor, lease);
        lease.attempt
    }

    /// Returns the lease of a receipt.
    pub(super) fn find(
        &mut self,
        cursor: Cursor,
        user: Account,
        secret: u128,
    ) -> Option<&mut Lease> {
        self.all.get_mut(&cursor).filter(|lease| {
            (lease.secret == Some(secret) || mutated!(ReceiptIgnoresSecret))
                && (lease.user == user || mutated!(ReceiptIgnoresUser))
        })
    }

    pub(super) fn end(&mut self, cursor: Cursor) {
        self.all.remove(&cursor);
        self.polls.remove(&cursor);
    }

    /// Frees a partition whose lease is from a view that this node no longer leads.
    pub(super) fn on_view(&mut self, cursor: Cursor, led_view: Option<View>) {
        if let Some(lease) = self.all.get_mut(&cursor) {
            lease.is_live &= Some(lease.origin.view) == led_view;
        }
    }

    /// Ends the lease whose acknowledgement has this token, if that was complete and has
    /// succeeded, or was refused for good. Returns its cursor then.
    pub(super) fn on_stored(
        &mut self,
        group: GroupId,
        token: u64,
        is_refused: bool,
    ) -> Option<Cursor> {
        let keys = (group, ConsumerKey::Group(0))..=(group, ConsumerKey::Group(u32::MAX));
        let ends = |(own, is_complete)| own == token && (is_complete || is_refused);
        let (&cursor, _) = self
            .all
            .range(keys)
            .find(|(_, it)| it.ack.is_some_and(ends))?;
        self.all.remove(&cursor);
        Some(cursor)
    }

    /// Lets leases expire. One delays a new member of its group by at most `rebalance_ticks`.
    pub(super) fn expire(&mut self, state: &MetadataState, rebalance_ticks: u64, now: u64) {
        self.all.retain(|cursor, lease| {
            let Some((incarnation, has_members)) = status_of(state, *cursor) else {
                return false;
            };
            lease.limit = has_members.then(|| lease.limit.unwrap_or(now + rebalance_ticks));
            lease.deadline = lease.deadline.min(lease.limit.unwrap_or(u64::MAX));
            lease.is_live &= now < lease.deadline && incarnation == lease.incarnation;
            now < lease.deadline + EXPIRED_TICKS
        });
    }

    /// Describes the lease of a cursor, if it is live.
    pub(super) fn row(&self, cursor: Cursor, now: u64) -> Option<LeaseRow> {
        let lease = self.all.get(&cursor).filter(|lease| lease.is_live)?;
        Some(LeaseRow {
            partition: cursor.0.unpack()?.partition,
            user_id: lease.user.id,
            last_offset: lease.last,
            attempt: lease.attempt,
            expires_in_ms: lease.deadline.saturating_sub(now) * TICK_MICROS / 1000,
        })
    }

    /// `is_polling` says whether a worker waits for the poll with a token.
    pub(super) fn check_invariants(&self, is_polling: impl Fn(u64) -> bool, now: u64) {
        for (cursor, token) in &self.polls {
            assert!(is_polling(*token), "a reserved partition has a poll");
            assert!(
                self.all.get(cursor).is_none_or(|it| it.secret.is_none()),
                "a partition is served again only after its receipt has ended"
            );
        }
        for lease in self.all.values() {
            assert!(
                lease.deadline <= tick_after(now, LEASE_MAX),
                "a lease keeps its limit"
            );
        }
    }
}
