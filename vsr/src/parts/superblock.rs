//! Tracks what the superblock has on disk (view, log view and commit point), and decides when to
//! request a write or retry a failed one. A replica may send the frames of a view only after that
//! view is durable, so it consults this state before it sends them.
//!
//! To *persist* is to write the superblock. The plane may also write it, as for a checkpoint.

use biplane_wire::{Op, View};

use crate::constants::PERSIST_RETRY_TICKS_MAX;

/// The values that the superblock stores for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SuperblockRecord {
    pub(crate) view: View,
    pub(crate) log_view: View,
    /// The commit point recorded with them.
    pub(crate) commit: Op,
}

impl SuperblockRecord {
    /// Whether both records have the same view and log view.
    pub(crate) fn has_views_of(&self, other: &Self) -> bool {
        (self.view, self.log_view) == (other.view, other.log_view)
    }
}

/// The state of the superblock write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Persist {
    /// No write is pending.
    Idle,
    /// A write was requested and has not completed.
    Requested,
    /// The write failed, and is requested again at this tick.
    RetryAt(u64),
}

/// The durable record, the requested one, and the truncations that must complete before a write.
#[derive(Clone, Debug)]
pub(crate) struct Superblock {
    durable: SuperblockRecord,
    /// The last record that was requested.
    requested: SuperblockRecord,
    persist: Persist,
    failures: u32,
    /// The first op of every truncation that the journal has not confirmed, oldest first.
    truncations: Vec<Op>,
}

impl Superblock {
    pub(crate) fn new(durable: SuperblockRecord) -> Self {
        Self {
            durable,
            requested: durable,
            persist: Persist::Idle,
            failures: 0,
            truncations: Vec::new(),
        }
    }

    pub(crate) fn durable(&self) -> SuperblockRecord {
        self.durable
    }

    /// Returns the last record that was requested. It is never older than the durable one.
    pub(crate) fn requested(&self) -> SuperblockRecord {
        self.requested
    }

    /// Whether to request a write of `wanted` at tick `now`. If so, it counts as requested.
    ///
    /// The write waits for pending truncations. If the superblock recorded a log view while entries
    /// that the view discarded were still on disk, a crash would bring them back as part of its
    /// log.
    pub(crate) fn take_persist_request(&mut self, wanted: SuperblockRecord, now: u64) -> bool {
        // The superblock may already have a higher commit point, from the plane's checkpoint or
        // from before a restart. That one would stay, so another write would change nothing.
        if wanted.has_views_of(&self.durable) && wanted.commit <= self.durable.commit {
            self.persist = Persist::Idle;
            self.failures = 0;
            return false;
        }
        if !self.truncations.is_empty() {
            return false;
        }
        let is_new = wanted != self.requested;
        let is_due = match self.persist {
            Persist::Idle => true,
            Persist::Requested => is_new,
            Persist::RetryAt(tick) => is_new || tick <= now,
        };
        if is_due {
            self.requested = wanted;
            self.persist = Persist::Requested;
        }
        is_due
    }

    /// Returns the tick of the next retry, if one is scheduled.
    pub(crate) fn retry_at(&self) -> Option<u64> {
        match self.persist {
            Persist::RetryAt(tick) => Some(tick),
            _ => None,
        }
    }

    /// Records a completed write, which the plane may also have requested itself. The durable views
    /// never move back.
    pub(crate) fn persisted(&mut self, done: SuperblockRecord) {
        let views = |it: &SuperblockRecord| (it.view, it.log_view);
        self.durable.commit = if done.has_views_of(&self.durable) {
            self.durable.commit.max(done.commit)
        } else if views(&done) < views(&self.durable) {
            self.durable.commit
        } else {
            done.commit
        };
        self.durable.view = self.durable.view.max(done.view);
        self.durable.log_view = self.durable.log_view.max(done.log_view);
        self.requested.view = self.requested.view.max(done.view);
        self.requested.log_view = self.requested.log_view.max(done.log_view);
        if self.durable.has_views_of(&self.requested) {
            self.persist = Persist::Idle;
            self.failures = 0;
        }
    }

    /// Records that a write failed at tick `now`. The retry comes after 1, 2, 4 ... ticks, and
    /// after at most a second.
    pub(crate) fn persist_failed(&mut self, now: u64) {
        if self.persist == Persist::Idle {
            return;
        }
        let wait = 1_u64
            .checked_shl(self.failures)
            .unwrap_or(PERSIST_RETRY_TICKS_MAX);
        self.failures = (self.failures + 1).min(63);
        self.persist = Persist::RetryAt(now + wait.min(PERSIST_RETRY_TICKS_MAX));
    }

    pub(crate) fn truncation_started(&mut self, from: Op) {
        self.truncations.push(from);
    }

    /// Records that the journal confirmed a truncation. Returns whether it was pending.
    pub(crate) fn truncation_done(&mut self, from: Op) -> bool {
        let Some(index) = self.truncations.iter().position(|waiting| *waiting == from) else {
            return false;
        };
        self.truncations.remove(index);
        true
    }

    /// Whether a pending truncation removes `op`. The journal works in order, so an append that
    /// completes before the truncation belongs to the removed entry, even if an equal entry was
    /// added since.
    pub(crate) fn is_being_truncated(&self, op: Op) -> bool {
        self.truncations.iter().any(|from| *from <= op)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZERO: SuperblockRecord = SuperblockRecord {
        view: View(0),
        log_view: View(0),
        commit: Op::ZERO,
    };
    const ONE: SuperblockRecord = SuperblockRecord {
        view: View(1),
        log_view: View(0),
        commit: Op::ZERO,
    };

    #[test]
    fn superblock_write_waits_for_journal_truncation() {
        let mut superblock = Superblock::new(ZERO);
        superblock.truncation_started(Op(4));
        assert!(!superblock.take_persist_request(ONE, 0));
        assert!(!superblock.truncation_done(Op(5)));
        assert!(superblock.truncation_done(Op(4)));
        assert!(superblock.take_persist_request(ONE, 0));
        assert!(!superblock.take_persist_request(ONE, 0), "asked once");
        let two = SuperblockRecord {
            view: View(2),
            ..ONE
        };
        assert!(
            superblock.take_persist_request(two, 0),
            "a newer record is asked for at once"
        );
        superblock.persisted(two);
        assert!(!superblock.take_persist_request(two, 9));
    }

    #[test]
    fn failed_writes_are_retried_later_and_later() {
        let mut superblock = Superblock::new(ZERO);
        assert!(superblock.take_persist_request(ONE, 0));
        let mut now = 0;
        for wait in [1, 2, 4, 8, 16, 32, 64, 100, 100] {
            superblock.persist_failed(now);
            assert!(
                !superblock.take_persist_request(ONE, now + wait - 1),
                "after {wait}"
            );
            assert_eq!(superblock.retry_at(), Some(now + wait));
            assert!(superblock.take_persist_request(ONE, now + wait));
            now += wait;
        }
        for _ in 0..100 {
            superblock.persist_failed(now);
        }
        assert_eq!(superblock.retry_at(), Some(now + PERSIST_RETRY_TICKS_MAX));
    }

    #[test]
    fn records_move_forward_only() {
        let mut superblock = Superblock::new(SuperblockRecord {
            view: View(3),
            log_view: View(2),
            commit: Op(7),
        });
        let done = |view, log_view, commit| SuperblockRecord {
            view: View(view),
            log_view: View(log_view),
            commit: Op(commit),
        };
        superblock.persisted(done(5, 2, 9));
        superblock.persisted(done(4, 4, 8));
        assert_eq!(
            superblock.durable(),
            SuperblockRecord {
                view: View(5),
                log_view: View(4),
                commit: Op(9),
            }
        );
    }

    #[test]
    fn commit_point_is_durable_only_when_a_completed_write_has_it() {
        let mut superblock = Superblock::new(ZERO);
        let at = |commit| SuperblockRecord {
            commit: Op(commit),
            ..ONE
        };
        assert!(superblock.take_persist_request(at(9), 0));
        // The plane's write of the same views completes first, and may have superseded the
        // replica's.
        superblock.persisted(at(5));
        assert_eq!(superblock.durable(), at(5));
        assert!(superblock.take_persist_request(at(9), 0), "asked again");
        superblock.persist_failed(3);
        assert!(!superblock.take_persist_request(at(9), 3));
        assert!(superblock.take_persist_request(at(9), 4));
        superblock.persisted(at(9));
        assert_eq!(superblock.durable(), at(9));
        assert!(!superblock.take_persist_request(at(9), 5));
        superblock.persisted(at(5));
        assert_eq!(superblock.durable(), at(9), "never back");
        assert!(!superblock.take_persist_request(at(5), 6), "it says more");
    }

    #[test]
    fn append_completed_during_a_truncation_belongs_to_the_removed_entry() {
        let mut superblock = Superblock::new(ZERO);
        superblock.truncation_started(Op(4));
        assert!(!superblock.is_being_truncated(Op(3)));
        assert!(superblock.is_being_truncated(Op(4)) && superblock.is_being_truncated(Op(9)));
        superblock.truncation_done(Op(4));
        assert!(!superblock.is_being_truncated(Op(4)));
    }
}
