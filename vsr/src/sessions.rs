//! The client table of Viewstamped Replication, which keeps a retried request from being executed
//! twice. It is part of the replicated state of the metadata group (chapter 03 section 7).
//!
//! For each client it stores the epoch of the session, the highest committed request number and the
//! last replies. The table depends only on the committed log, so it is the same on every replica.
//! Requests in flight are known only to the primary and are not in it. A session's *slot*, its
//! index in the table, is replicated too, because it breaks ties when a session must be evicted.
//!
//! ```text
//!   register, request, logout     ──► commit_*   ──► slots and fences ──► encode / snapshot
//!   request before it is prepared ──► check      ──► new, replay, refuse, drop
//! ```

mod codec;
mod commit;
mod fences;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use biplane_wire::{Checksum, ClientId, Message, ReplyHeader, RequestNumber};
use thiserror::Error;

pub use codec::{SlotSnapshot, TableDecodeError};
pub use commit::{Cached, Registered};
pub use fences::Fence;

use fences::Fences;

use crate::mutation::mutated;

/// The maximum number of slots in a table.
pub const SLOTS_MAX: usize = 65_536;
/// The minimum number of slots in a table.
pub const SLOTS_MIN: usize = 2;
/// The number of replies that a session caches, in a ring buffer.
pub(crate) const RING_MAX: usize = 5;
/// The request number of a logout that the server issues when a connection is lost.
pub const REQUEST_DISCONNECT: RequestNumber = RequestNumber(u64::MAX);

/// The session of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The client.
    pub client: ClientId,
    /// The op of its latest committed `Register`. The client's requests must carry it as their
    /// session number.
    pub epoch: u64,
    /// The user who logged in.
    pub user_id: u32,
    /// The highest committed request number, or zero if there was none.
    pub watermark: RequestNumber,
    /// The request checksum of that request, or zero if the client sent none.
    pub watermark_checksum: Checksum,
    /// The cached replies, oldest first, with unique request numbers. The reply to `Register` has
    /// number 0.
    cached_replies: Vec<Message>,
    /// The commit number of the newest reply: the op that it answers. The session with the lowest
    /// one is evicted first.
    latest_commit: u64,
}

impl Session {
    /// Returns the cached replies, oldest first.
    #[must_use]
    pub fn replies(&self) -> &[Message] {
        &self.cached_replies
    }

    /// Returns the newest cached reply.
    ///
    /// # Panics
    ///
    /// Never: a session has at least the reply that registered it.
    #[must_use]
    pub fn latest_reply(&self) -> &Message {
        self.cached_replies
            .last()
            .expect("a session holds at least one reply")
    }

    /// Returns the commit number of the newest reply.
    #[must_use]
    pub fn latest_commit(&self) -> u64 {
        self.latest_commit
    }

    fn reply(&self, request: RequestNumber) -> Option<&Message> {
        self.cached_replies
            .iter()
            .find(|reply| reply_header(reply).request() == request)
    }

    fn push_reply(&mut self, reply: Message) {
        if self.cached_replies.len() == RING_MAX {
            self.cached_replies.remove(0);
        }
        self.cached_replies.push(reply);
        self.refresh_latest_commit();
    }

    fn refresh_latest_commit(&mut self) {
        self.latest_commit = reply_header(self.latest_reply()).commit().0;
    }
}

pub(crate) fn reply_header(reply: &Message) -> &ReplyHeader {
    reply.header()
}

/// What to do with a request before it is prepared (chapter 03 section 7.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check<'a> {
    /// The request is new: prepare it.
    New,
    /// The client has no session: send it an eviction with the reason `NoSession`.
    NoSession,
    /// The client has logged in again since: send it an eviction with the reason `SessionTooLow`.
    SessionTooLow,
    /// Drop the request without a reply.
    Drop(DropReason),
    /// The request was answered before: send this cached reply again.
    Replay(&'a Message),
    /// The request was answered before, and the reply is no longer cached: reply
    /// `RequestAlreadyApplied`.
    AlreadyApplied,
}

/// The reason why a request is dropped without a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// Its epoch is newer than the session's, so this table may be behind.
    EpochAhead,
    /// Its request number was already used for a request with another checksum.
    NumberReused,
}

/// The error that the client id belongs to another user. The login fails and is not retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the client id is registered by user {owner}")]
pub struct OwnedByAnother {
    /// The other user.
    pub owner: u32,
}

/// The client table.
#[derive(Clone, Debug)]
pub struct ClientTable {
    slots: Vec<Option<Session>>,
    index: BTreeMap<ClientId, usize>,
    /// No slot below this one is free.
    free_from: usize,
    fences: Fences,
}

impl ClientTable {
    /// Creates an empty table of `capacity` slots. All replicas must use the same capacity, because
    /// it decides which sessions are evicted.
    ///
    /// # Panics
    ///
    /// When the capacity is not in 2..=65536.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        assert!(
            (SLOTS_MIN..=SLOTS_MAX).contains(&capacity),
            "a table has 2 to 65536 slots"
        );
        Self {
            slots: vec![None; capacity],
            index: BTreeMap::new(),
            free_from: 0,
            fences: Fences::new(capacity),
        }
    }

    /// Returns the number of slots.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.slots.len()
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Whether there is no session.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Returns the session of a client.
    #[must_use]
    pub fn get(&self, client: ClientId) -> Option<&Session> {
        self.slots.get(*self.index.get(&client)?)?.as_ref()
    }

    fn get_mut(&mut self, client: ClientId) -> Option<&mut Session> {
        self.slots.get_mut(*self.index.get(&client)?)?.as_mut()
    }

    /// Iterates over the slot numbers and sessions, in slot order.
    pub fn sessions(&self) -> impl Iterator<Item = (usize, &Session)> {
        self.slots
            .iter()
            .enumerate()
            .filter_map(|(slot, session)| Some((slot, session.as_ref()?)))
    }

    /// Iterates over the sessions of these clients, in the order of their ids.
    pub fn range(&self, clients: RangeInclusive<ClientId>) -> impl Iterator<Item = &Session> {
        self.index
            .range(clients)
            .filter_map(|(_, slot)| self.slots[*slot].as_ref())
    }

    /// Iterates over the fences, oldest first.
    pub fn fences(&self) -> impl Iterator<Item = &Fence> {
        self.fences.iter()
    }

    /// Checks whether a client may register as this user. Call it only on a primary that has
    /// applied every committed op.
    ///
    /// # Errors
    ///
    /// [`OwnedByAnother`] if the client's session belongs to another user.
    pub fn check_register(&self, client: ClientId, user_id: u32) -> Result<(), OwnedByAnother> {
        match self.get(client) {
            Some(session) if session.user_id != user_id => Err(OwnedByAnother {
                owner: session.user_id,
            }),
            _ => Ok(()),
        }
    }

    /// Classifies a request as new, duplicate or invalid. The epoch is checked before the request
    /// number: a client whose session has ended must learn that, even if its request looks like a
    /// retry.
    #[must_use]
    pub fn check(
        &self,
        client: ClientId,
        epoch: u64,
        request: RequestNumber,
        request_checksum: Checksum,
    ) -> Check<'_> {
        let Some(session) = self.get(client) else {
            return Check::NoSession;
        };
        if epoch < session.epoch && !mutated!(EpochIgnored) {
            return Check::SessionTooLow;
        }
        if epoch > session.epoch {
            return Check::Drop(DropReason::EpochAhead);
        }
        if request > session.watermark || mutated!(DuplicateExecuted) {
            return Check::New;
        }
        let is_watermark = request == session.watermark;
        if is_watermark && conflicts(request_checksum, session.watermark_checksum) {
            return Check::Drop(DropReason::NumberReused);
        }
        match session.reply(request) {
            Some(reply) => {
                if conflicts(request_checksum, reply_header(reply).request_checksum()) {
                    return Check::Drop(DropReason::NumberReused);
                }
                Check::Replay(reply)
            }
            None => Check::AlreadyApplied,
        }
    }

    /// Returns the user for whom a logout of this client and epoch acts: the session's user, else
    /// the user of a fence with this epoch, else 0.
    #[must_use]
    pub fn owner(&self, client: ClientId, epoch: u64) -> u32 {
        match self.get(client) {
            Some(session) => session.user_id,
            None => self
                .fences
                .with_epoch(client, epoch)
                .map_or(0, |fence| fence.user_id),
        }
    }

    /// Checks that the slots, the index and the fences are consistent.
    ///
    /// # Panics
    ///
    /// On the first invariant that does not hold.
    pub fn check_invariants(&self) {
        assert!(
            self.index.len() == self.sessions().count(),
            "one slot per client"
        );
        for (slot, session) in self.sessions() {
            assert!(
                self.index.get(&session.client) == Some(&slot),
                "the index is right"
            );
            assert!(
                (1..=RING_MAX).contains(&session.cached_replies.len()),
                "1 to 5 replies"
            );
            let latest = reply_header(session.latest_reply()).commit().0;
            assert!(
                session.latest_commit == latest,
                "eviction looks at the newest reply"
            );
        }
        let occupied = self.slots.iter().take(self.free_from);
        assert!(
            occupied.into_iter().all(Option::is_some),
            "the first free slot is not passed"
        );
        self.fences.check_invariants();
    }
}

/// Whether two request checksums differ. Zero means that the client sent none, and matches any.
fn conflicts(one: Checksum, other: Checksum) -> bool {
    !one.is_zero() && !other.is_zero() && one != other
}

#[cfg(test)]
mod tests;
