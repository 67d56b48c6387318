//! Applies committed registrations, requests and logouts to the client table (chapter 03 sections
//! 7.2, 7.4 to 7.6), so that every replica can answer a retry without executing it again.
//!
//! This code runs on every replica with the same arguments, so it must not use any local
//! information. The caller caches a reply here before it sends the reply to the client.
//!
//! A session leaves a fence if it is evicted or its connection is lost.

use biplane_wire::{ClientId, Message, PrepareHeader, RequestNumber};

use super::fences::Fence;
use super::{ClientTable, REQUEST_DISCONNECT, Session, reply_header};

/// The result of a committed `Register`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The epoch of the client's session from now on.
    pub epoch: u64,
    /// The highest request number ever committed under this client id.
    pub watermark: RequestNumber,
    /// The client whose session was evicted to free a slot.
    pub evicted: Option<ClientId>,
}

/// Where the reply to a committed request was cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cached {
    /// In the client's session.
    InSession,
    /// In the fence of a session that ended while the request was in flight.
    InFence,
    /// Nowhere: the client has neither a session nor a fence, or a newer reply is cached.
    Nowhere,
}

impl ClientTable {
    /// Applies a committed `Register`. `reply` is its reply frame, with request number 0.
    ///
    /// # Panics
    ///
    /// Panics if `reply` is not such a frame. The server builds the replies, so that is a bug.
    pub fn commit_register(&mut self, prepare: &PrepareHeader, reply: Message) -> Registered {
        assert!(
            reply_header(&reply).request() == RequestNumber(0),
            "a register has number 0"
        );
        let client = prepare.client();
        let epoch = prepare.op().0;
        if let Some(session) = self.get_mut(client) {
            session.epoch = epoch;
            session.user_id = prepare.user_id();
            session
                .cached_replies
                .retain(|old| reply_header(old).request() != RequestNumber(0));
            session.push_reply(reply);
            return Registered {
                epoch,
                watermark: session.watermark,
                evicted: None,
            };
        }
        // The fence is taken first, because the eviction adds a fence and may push this one out.
        let fence = self.fences.take(client, prepare.user_id());
        let evicted = if self.len() == self.capacity() {
            self.evict()
        } else {
            None
        };
        let (watermark, watermark_checksum, remembered) = match fence {
            Some(fence) => (fence.watermark, fence.watermark_checksum, fence.reply),
            None => Default::default(),
        };
        let mut replies: Vec<Message> = Vec::with_capacity(super::RING_MAX);
        replies.extend(remembered);
        replies.push(reply);
        let mut session = Session {
            client,
            epoch,
            user_id: prepare.user_id(),
            watermark,
            watermark_checksum,
            cached_replies: replies,
            latest_commit: 0,
        };
        session.refresh_latest_commit();
        self.occupy(session);
        Registered {
            epoch,
            watermark,
            evicted,
        }
    }

    /// Caches the reply to a committed request, and raises the client's watermark.
    pub fn commit_request(&mut self, prepare: &PrepareHeader, reply: &Message) -> Cached {
        let (client, request) = (prepare.client(), prepare.request());
        let Some(session) = self.get_mut(client) else {
            return self.commit_in_fence(prepare, reply);
        };
        let is_late = prepare.op().0 < session.latest_commit || request < session.watermark;
        if is_late {
            return Cached::Nowhere;
        }
        let is_again = |old: &Message| reply_header(old).request() == request;
        if request == session.watermark {
            match session.cached_replies.iter_mut().find(|old| is_again(old)) {
                Some(old) => *old = reply.clone(),
                None => session.push_reply(reply.clone()),
            }
        } else {
            session.push_reply(reply.clone());
            session.watermark = request;
        }
        session.watermark_checksum = prepare.request_checksum();
        session.refresh_latest_commit();
        Cached::InSession
    }

    /// Caches the reply in the fence of a session that has ended, if the client has one.
    fn commit_in_fence(&mut self, prepare: &PrepareHeader, reply: &Message) -> Cached {
        let Some(fence) = self.fences.get_mut(prepare.client(), prepare.user_id()) else {
            return Cached::Nowhere;
        };
        if prepare.request() < fence.watermark {
            return Cached::Nowhere;
        }
        fence.watermark = prepare.request();
        fence.watermark_checksum = prepare.request_checksum();
        fence.reply = Some(reply.clone());
        Cached::InFence
    }

    /// Applies a committed logout, and returns the session that ended. The caller removes the
    /// client from its consumer groups in the same commit.
    pub fn commit_logout(&mut self, prepare: &PrepareHeader) -> Option<Session> {
        let client = prepare.client();
        let session = self.vacate(client);
        if prepare.request() == REQUEST_DISCONNECT {
            // This request number marks a logout that the server issues for a lost connection. The
            // client may return and retry.
            if let Some(fence) = session.as_ref().and_then(Fence::of) {
                self.fences.push(fence);
            }
            return session;
        }
        // The client has logged out itself and will not retry, so any earlier fence of it is
        // dropped, unless its user id is 0.
        let owner = session
            .as_ref()
            .map_or(prepare.user_id(), |session| session.user_id);
        if owner != 0 {
            self.fences.take(client, owner);
        }
        session
    }

    /// Evicts the session whose newest reply is the oldest; ties go to the lowest slot. The client
    /// learns of it from its next request.
    fn evict(&mut self) -> Option<ClientId> {
        let victim = self
            .sessions()
            .min_by_key(|(slot, session)| (session.latest_commit, *slot));
        let client = victim?.1.client;
        let session = self.vacate(client)?;
        if let Some(fence) = Fence::of(&session) {
            self.fences.push(fence);
        }
        Some(client)
    }

    /// Removes the session of `client` from its slot.
    fn vacate(&mut self, client: ClientId) -> Option<Session> {
        let slot = self.index.remove(&client)?;
        self.free_from = self.free_from.min(slot);
        self.slots.get_mut(slot)?.take()
    }

    /// Puts a session into the lowest free slot.
    fn occupy(&mut self, session: Session) {
        while self.slots.get(self.free_from).is_some_and(Option::is_some) {
            self.free_from += 1;
        }
        let slot = self.free_from;
        assert!(slot < self.slots.len(), "a full table evicts first");
        self.insert_at_slot(slot, session);
        self.free_from += 1;
    }

    pub(super) fn insert_at_slot(&mut self, slot: usize, session: Session) {
        assert!(self.slots[slot].is_none(), "the slot is free");
        let previous = self.index.insert(session.client, slot);
        assert!(previous.is_none(), "a client has one session");
        self.slots[slot] = Some(session);
    }
}
