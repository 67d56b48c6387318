//! Builds the suffix of `DoViewChange` and `StartView` messages: for each op from the head down to
//! the commit point, its header, and whether this replica can serve it or nacks it. The
//! primary-elect decides from these suffixes which uncommitted ops survive, and the backups adopt
//! the result.
//!
//! The suffix is built from the log each time it is needed. Nothing is cached, so a suffix can
//! never describe the log from before a truncation.

use biplane_wire::{Op, PrepareHeader, SuffixBuilder, View};

use super::Replica;
use crate::constants::PIPELINE_MAX;
use crate::log::{Storage, Trust};
use crate::mutation::mutated;
use crate::suffix_merge::{Vote, VoteEntry};

impl Replica {
    /// Returns the commit point for a `DoViewChange` or `StartView`, which is never above the head.
    pub(super) fn commit_to_send(&self) -> Op {
        self.commit_max().min(self.op_head)
    }

    /// Returns the log view that a `DoViewChange` may claim.
    ///
    /// A replica that does not know the header of its head claims view 0. It adopted that log,
    /// restarted before it had fetched the head, and lost the header. It has acknowledged nothing
    /// from there on, so a replica that did is among the other voters, with the log view of the
    /// acknowledgement or a later one.
    pub(super) fn log_view_to_send(&self) -> View {
        if self.views.is_log_lost() && self.in_memory.is_some() {
            // The replica restarted with the log up to its position.
            self.position().view
        } else if self.views.is_log_lost()
            || self.is_head_unknown() && !mutated!(LogViewWithoutHead)
        {
            View(0)
        } else {
            self.views.log_view()
        }
    }

    /// Whether the replica knows nothing about its head except that it is committed.
    fn is_head_unknown(&self) -> bool {
        let head = self.op_head;
        let stored = self.log.entry(head);
        head > self.commit_min()
            && head <= self.commit_max()
            && self.adoption.at(head).is_none()
            && stored.is_none_or(|stored| stored.trust == Trust::Stray)
            && !self.log.is_damaged(head)
    }

    /// Returns the ops that the suffix describes, from `top` down to the commit point. A suffix has
    /// space for `PIPELINE_MAX` uncommitted ops.
    fn suffix_ops(&self, top: Op) -> impl Iterator<Item = Op> + use<> {
        let low = self
            .commit_to_send()
            .max(Op(1))
            .max(Op(top.0.saturating_sub(PIPELINE_MAX)));
        (low.0..=top.0).rev().map(Op)
    }

    /// Returns what a `DoViewChange` says about `op`.
    ///
    /// A nack states that this replica never acknowledged the op. So an unreadable or unverified
    /// entry is neither nacked nor present: it may have been acknowledged, and it may be wrong.
    fn suffix_entry(&self, op: Op) -> VoteEntry {
        const UNKNOWN: VoteEntry = VoteEntry {
            header: None,
            nack: false,
            present: false,
        };
        let stored = self
            .log
            .entry(op)
            .filter(|stored| stored.trust != Trust::Stray);
        if let Some(stored) = stored {
            return match stored.storage {
                _ if stored.trust != Trust::Verified => UNKNOWN,
                Storage::Writing => VoteEntry {
                    header: Some(*stored.header()),
                    nack: false,
                    present: mutated!(WritingIsPresent),
                },
                Storage::Memory | Storage::Durable => VoteEntry {
                    header: Some(*stored.header()),
                    nack: false,
                    present: true,
                },
            };
        }
        if self.log.is_damaged(op) && !mutated!(DamagedIsNacked) {
            return UNKNOWN;
        }
        if let Some(header) = self
            .commit
            .applied()
            .header
            .filter(|_| op == self.commit_min())
        {
            // The op is applied here, and a replica that has also applied it needs no body.
            return VoteEntry {
                header: Some(header),
                nack: false,
                present: true,
            };
        }
        // The adopted header is included, also on the primary-elect. Without it, a vote of an older
        // log view that has this same prepare would count as a nack of it.
        if let Some(header) = self.adoption.at(op) {
            return VoteEntry {
                header: Some(*header),
                ..UNKNOWN
            };
        }
        VoteEntry {
            nack: op > self.commit_to_send(),
            ..UNKNOWN
        }
    }

    /// Returns this replica's own `DoViewChange` as an input for the merge.
    pub(super) fn own_vote(&self) -> Vote {
        Vote {
            replica: self.config.replica,
            log_view: self.log_view_to_send(),
            op: self.op_head,
            commit: self.commit_to_send(),
            entries: self
                .suffix_ops(self.op_head)
                .map(|op| self.suffix_entry(op))
                .collect(),
        }
    }

    /// Returns the suffix of this replica's `DoViewChange` in wire format.
    pub(super) fn own_suffix(&self) -> SuffixBuilder {
        let mut suffix = SuffixBuilder::new(self.op_head);
        for op in self.suffix_ops(self.op_head) {
            let entry = self.suffix_entry(op);
            suffix.push(entry.header.as_ref(), entry.nack, entry.present);
        }
        suffix
    }

    /// Returns the headers of this primary's log up to `head`, for a `StartView`.
    pub(super) fn start_view_suffix(&self, head: Op) -> SuffixBuilder {
        let mut suffix = SuffixBuilder::new(head);
        for op in self.suffix_ops(head) {
            let installed = self
                .commit
                .applied()
                .header
                .as_ref()
                .filter(|_| op == self.commit_min());
            let header: Option<&PrepareHeader> = self.log.header(op).or(installed);
            suffix.push(header, false, false);
        }
        suffix
    }
}
