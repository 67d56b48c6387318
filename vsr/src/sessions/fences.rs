//! Keeps a *fence* for each session that was evicted or lost its connection: the last request
//! number and its reply. If the same client and user register again, a retried request is still not
//! executed twice (chapter 03 section 7.1).

use std::collections::{BTreeSet, VecDeque};

use biplane_wire::{Checksum, ClientId, Message, RequestNumber};

use super::Session;

/// What remains of a session that no longer has a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The id of the session's client.
    pub client: ClientId,
    /// The epoch of the session that ended.
    pub epoch: u64,
    /// The session's user. Another user never gets this fence.
    pub user_id: u32,
    /// The highest committed request number.
    pub watermark: RequestNumber,
    /// The checksum of that request's content, which tells its retry from another request with the
    /// same number.
    pub watermark_checksum: Checksum,
    /// The reply to that request, if it was still cached.
    pub reply: Option<Message>,
}

impl Fence {
    /// Returns the fence of a session; `None` if the session never committed a request.
    pub(super) fn of(session: &Session) -> Option<Self> {
        if session.watermark == RequestNumber(0) {
            return None;
        }
        Some(Self {
            client: session.client,
            epoch: session.epoch,
            user_id: session.user_id,
            watermark: session.watermark,
            watermark_checksum: session.watermark_checksum,
            reply: session.reply(session.watermark).cloned(),
        })
    }
}

/// All fences, oldest first. There is at most one per client and user, and no more than the client
/// table has slots.
#[derive(Clone, Debug)]
pub(super) struct Fences {
    capacity: usize,
    queue: VecDeque<Fence>,
}

impl Fences {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            queue: VecDeque::new(),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Fence> {
        self.queue.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Adds the newest fence, replacing an older one of the same client and user.
    pub(super) fn push(&mut self, fence: Fence) {
        self.queue
            .retain(|old| (old.client, old.user_id) != (fence.client, fence.user_id));
        self.queue.push_back(fence);
        self.trim();
    }

    /// Loads stored fences, given oldest first. It keeps only the newest one of each client and
    /// user.
    pub(super) fn load(&mut self, stored: Vec<Fence>) {
        let mut seen = BTreeSet::new();
        for fence in stored.into_iter().rev() {
            if seen.insert((fence.client, fence.user_id)) {
                self.queue.push_front(fence);
            }
        }
        self.trim();
    }

    /// Drops the oldest fences above the capacity. A retry by their clients is then no longer
    /// recognised.
    fn trim(&mut self) {
        while self.queue.len() > self.capacity {
            if let Some(oldest) = self.queue.pop_front() {
                tracing::warn!(client = %oldest.client, "oldest session fence dropped");
            }
        }
    }

    pub(super) fn take(&mut self, client: ClientId, user_id: u32) -> Option<Fence> {
        let position = self.position(client, user_id)?;
        self.queue.remove(position)
    }

    pub(super) fn get_mut(&mut self, client: ClientId, user_id: u32) -> Option<&mut Fence> {
        let position = self.position(client, user_id)?;
        self.queue.get_mut(position)
    }

    /// Returns the index of a fence in the queue.
    fn position(&self, client: ClientId, user_id: u32) -> Option<usize> {
        self.queue
            .iter()
            .position(|fence| (fence.client, fence.user_id) == (client, user_id))
    }

    pub(super) fn with_epoch(&self, client: ClientId, epoch: u64) -> Option<&Fence> {
        self.queue
            .iter()
            .find(|fence| (fence.client, fence.epoch) == (client, epoch))
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.queue.len() <= self.capacity,
            "at most one fence per slot"
        );
        let keys: BTreeSet<_> = self
            .queue
            .iter()
            .map(|fence| (fence.client, fence.user_id))
            .collect();
        assert!(
            keys.len() == self.queue.len(),
            "one fence per client and user"
        );
    }
}
