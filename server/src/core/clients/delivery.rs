//! What this node has served one 0.11 member of a consumer group in one partition, by which it
//! recognises the member's stale stores (chapter 06 section 11.5).
//!
//! Official clients store their last offset of each partition on a timer and when they stop,
//! however long ago they read it. The request does not say to which poll it belongs.

/// The revision that created a partition, and its purge generation.
pub(super) type Incarnation = (u64, u64);

/// The messages of one reply to a poll.
#[derive(Clone, Copy)]
pub(super) struct Batch {
    pub(super) incarnation: Incarnation,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) is_by_next: bool,
}

#[derive(Default)]
pub(super) struct Delivery {
    /// The latest batch, unless it was purged.
    latest: Option<Batch>,
    /// The highest offset served since the last purge.
    highest: Option<u64>,
    /// The tick at which this node found that a batch of the member was purged.
    purged_at: Option<u64>,
    /// The highest offset served before any purge.
    highest_purged: Option<u64>,
    /// The member has lost the partition, and has not gone on there since.
    is_interrupted: bool,
    /// Where the member stood before others went on. A store of that offset can cross the first
    /// batch after the partition's return.
    left_at: Option<u64>,
    /// The member was served here, or was told where to poll.
    may_have_read: bool,
}

impl Delivery {
    pub(super) fn note_loss(&mut self) {
        self.is_interrupted = true;
    }

    pub(super) fn note_poll_route(&mut self) {
        self.may_have_read = true;
    }

    pub(super) fn may_have_read(&self) -> bool {
        self.may_have_read
    }

    /// Forgets the offsets of an earlier incarnation.
    pub(super) fn follow(&mut self, incarnation: Incarnation, now: u64) {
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

    /// Whether two polls in a row by `next` bring the same message, if `batch` is the second.
    pub(super) fn is_repeated_by(&self, batch: Batch) -> bool {
        self.latest.is_some_and(|latest| {
            let overlaps = batch.first <= latest.last && latest.first <= batch.last;
            overlaps && latest.is_by_next && batch.is_by_next
        })
    }

    /// A poll that was under way at a move brings its batch to a member that is no owner.
    pub(super) fn note_batch(&mut self, batch: Batch, is_owner: bool) {
        if is_owner && std::mem::take(&mut self.is_interrupted) {
            let last = self.latest.map(|latest| latest.last);
            self.left_at = last.filter(|last| last + 1 < batch.first);
        }
        self.latest = Some(batch);
        self.highest = self.highest.max(Some(batch.last));
        self.may_have_read = true;
    }

    /// If `offset` counts as one of a purged batch: the tick since which the purge is known.
    /// Beyond all that the member can have read, it skips ahead on purpose.
    pub(super) fn purged_at(&self, offset: u64, may_poll_elsewhere: bool) -> Option<u64> {
        let may_be_purged = may_poll_elsewhere || Some(offset) <= self.highest_purged;
        self.purged_at
            .filter(|_| may_be_purged && Some(offset) > self.highest)
    }

    /// The owner stores `offset`. If only another node serves it, its first store after the
    /// partition's return is taken for the end of its last batch.
    pub(super) fn note_store(&mut self, offset: u64, may_poll_elsewhere: bool) {
        if may_poll_elsewhere && self.latest.is_none() && std::mem::take(&mut self.is_interrupted) {
            self.left_at = Some(offset);
        }
        self.left_at.take_if(|left_at| *left_at != offset);
    }

    /// Whether a store of `offset` says how far the member has read, and so is no rewind.
    /// An owner that has chosen where to read rewinds on purpose.
    pub(super) fn ends_at(&self, offset: u64) -> bool {
        let latest = self
            .latest
            .filter(|latest| latest.is_by_next || self.is_interrupted);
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
