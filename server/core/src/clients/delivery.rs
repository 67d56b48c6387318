//! Remembers which messages this node has served to one 0.11 consumer group member from one
//! partition, in order to recognise the member's stale offset stores (spec chapter 06 section
//! 11.5).
//!
//! Apache Iggy's clients store their last offset of each partition on a timer and when they stop,
//! however long ago they read it. The request does not say which poll it belongs to. A stale store
//! could rewind the group after a rebalance, or skip new messages after a purge.
//!
//! Here a *group* is a consumer group, a *member* is one of its consumers, and a *batch* is the
//! messages of one reply. The *owner* is the member to which the partition is assigned, and a
//! *move* changes the owner.

/// The topology revision that created a partition, and its purge generation. So in this file a
/// purge also begins a new incarnation.
pub(super) type Incarnation = (u64, u64);

/// The offsets of one batch.
#[derive(Clone, Copy)]
pub(super) struct ServedRange {
    pub(super) incarnation: Incarnation,
    pub(super) first: u64,
    pub(super) last: u64,
    /// The poll had strategy `Next`, which starts after the group's stored offset.
    pub(super) was_polled_by_next: bool,
}

/// What one member has been served from one partition.
#[derive(Default)]
pub(super) struct Delivery {
    /// The latest batch, unless it was purged.
    latest: Option<ServedRange>,
    /// The highest offset served since the last purge.
    highest: Option<u64>,
    /// The tick at which this node found that a batch served to the member had been purged.
    purged_at: Option<u64>,
    /// The highest offset served before any purge.
    highest_purged: Option<u64>,
    /// The member has lost the partition, and has not resumed reading it as its owner.
    is_interrupted: bool,
    /// The last offset that the member read before other members continued from there. A late store
    /// of that offset can arrive after the first batch since it regained the partition.
    left_at: Option<u64>,
    /// This node has served the member, or has told it which node to poll.
    may_have_read: bool,
}

impl Delivery {
    pub(super) fn on_partition_lost(&mut self) {
        self.is_interrupted = true;
    }

    /// Records that the member was told which node to poll.
    pub(super) fn on_poll_routed(&mut self) {
        self.may_have_read = true;
    }

    pub(super) fn may_have_read(&self) -> bool {
        self.may_have_read
    }

    /// Treats the offsets served so far as purged if the incarnation has changed.
    pub(super) fn update_incarnation(&mut self, incarnation: Incarnation, now: u64) {
        if self
            .latest
            .is_some_and(|latest| latest.incarnation != incarnation)
        {
            self.latest = None;
            self.highest_purged = self.highest_purged.max(self.highest.take());
            self.left_at = None;
            self.purged_at = Some(now);
        }
    }

    /// Whether `batch` overlaps the batch before it, and both were polled with strategy `Next`.
    pub(super) fn is_repeated_by(&self, batch: ServedRange) -> bool {
        self.latest.is_some_and(|latest| {
            let overlaps = batch.first <= latest.last && latest.first <= batch.last;
            overlaps && latest.was_polled_by_next && batch.was_polled_by_next
        })
    }

    /// Records a served batch. `is_owner` is false if the partition was reassigned while the poll
    /// was in flight.
    pub(super) fn record_batch(&mut self, batch: ServedRange, is_owner: bool) {
        if is_owner && std::mem::take(&mut self.is_interrupted) {
            let last = self.latest.map(|latest| latest.last);
            self.left_at = last.filter(|last| last + 1 < batch.first);
        }
        self.latest = Some(batch);
        self.highest = self.highest.max(Some(batch.last));
        self.may_have_read = true;
    }

    /// Returns the tick at which the purge was found, if `offset` belongs to a purged batch. An
    /// offset beyond everything that the member can have read is a deliberate skip, and not stale.
    pub(super) fn purged_at(&self, offset: u64, may_poll_elsewhere: bool) -> Option<u64> {
        let may_be_purged = may_poll_elsewhere || Some(offset) <= self.highest_purged;
        self.purged_at
            .filter(|_| may_be_purged && Some(offset) > self.highest)
    }

    /// Records that the owner stores `offset`. If only another node serves the member, its first
    /// store after it regains the partition counts as the end of its last batch.
    pub(super) fn record_store(&mut self, offset: u64, may_poll_elsewhere: bool) {
        if may_poll_elsewhere && self.latest.is_none() && std::mem::take(&mut self.is_interrupted) {
            self.left_at = Some(offset);
        }
        self.left_at.take_if(|left_at| *left_at != offset);
    }

    /// Whether a store of `offset` only reports how far the member has read, and so must not rewind
    /// the group. An owner that chose its own read position rewinds on purpose.
    pub(super) fn is_end_of_read(&self, offset: u64) -> bool {
        let latest = self
            .latest
            .filter(|latest| latest.was_polled_by_next || self.is_interrupted);
        latest.is_some_and(|latest| latest.last == offset) || self.left_at == Some(offset)
    }

    /// `was_lost` says whether the member has ever lost the partition.
    pub(super) fn check_invariants(&self, was_lost: bool) {
        let last = self.latest.map(|latest| latest.last);
        assert!(last <= self.highest, "the latest batch counts as served");
        assert_eq!(
            last.is_some(),
            self.highest.is_some(),
            "a purge forgets all offsets"
        );
        assert!(
            was_lost || !self.is_interrupted && self.left_at.is_none(),
            "only a move interrupts a member"
        );
    }
}
