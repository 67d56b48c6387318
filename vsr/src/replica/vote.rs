//! What this replica can say about its own log, op by op: the suffix of `DoViewChange` and
//! `StartView` messages.
//!
//! The suffix is built from the log each time it is needed. Nothing is cached, so there is
//! nothing that could describe a log from before a truncation.

use biplane_wire::{Op, PrepareHeader, SuffixBuilder, View};

use super::Replica;
use crate::constants::PIPELINE_MAX;
use crate::log::{Storage, Trust};
use crate::mutation::mutated;
use crate::suffix_merge::{Vote, VoteEntry};

impl Replica {
    /// The commit point as those messages state it: never above the head.
    pub(super) fn commit_to_send(&self) -> Op {
        self.commit_max().min(self.op_head)
    }

    /// The log view a vote may claim. One whose head this replica cannot name is none of its
    /// own: it took that log over, restarted before it had fetched the head, and lost the name.
    /// It has acknowledged nothing from there on, so a replica that did is in some other vote,
    /// under the log view it was acknowledged in or a later one.
    pub(super) fn log_view_to_send(&self) -> View {
        if self.views.is_log_lost() && self.in_memory.is_some() {
            // It restarted with the log up to its position.
            self.position().view
        } else if self.views.is_log_lost() || self.is_headless() && !mutated!(HeadlessClaimsView) {
            View(0)
        } else {
            self.views.log_view()
        }
    }

    /// Nothing is known of the head but that it is committed.
    fn is_headless(&self) -> bool {
        let head = self.op_head;
        let held = self.log.held(head);
        head > self.commit_min()
            && head <= self.commit_max()
            && self.adoption.at(head).is_none()
            && held.is_none_or(|held| held.trust == Trust::Stray)
            && !self.log.is_damaged(head)
    }

    /// The ops the suffix describes, from `top` down to the commit point.
    fn suffix_ops(&self, top: Op) -> impl Iterator<Item = Op> + use<> {
        let low = self
            .commit_to_send()
            .max(Op(1))
            .max(Op(top.0.saturating_sub(PIPELINE_MAX)));
        (low.0..=top.0).rev().map(Op)
    }

    /// What is known here about `op`.
    ///
    /// A nack says that this replica never acknowledged the op. So an entry that could not be
    /// read, or one the adopted view did not confirm, is passed over in silence: it may have
    /// been acknowledged, and it may be wrong.
    fn evidence(&self, op: Op) -> VoteEntry {
        const SILENCE: VoteEntry = VoteEntry {
            header: None,
            nack: false,
            present: false,
        };
        let held = self.log.held(op).filter(|held| held.trust != Trust::Stray);
        if let Some(held) = held {
            return match held.storage {
                _ if held.trust != Trust::Verified => SILENCE,
                Storage::Writing => VoteEntry {
                    header: Some(*held.header()),
                    nack: false,
                    present: mutated!(WritingIsPresent),
                },
                Storage::Memory | Storage::Durable => VoteEntry {
                    header: Some(*held.header()),
                    nack: false,
                    present: true,
                },
            };
        }
        if self.log.is_damaged(op) && !mutated!(DamagedIsDenied) {
            return SILENCE;
        }
        if let Some(header) = self
            .commit
            .applied()
            .header
            .filter(|_| op == self.commit_min())
        {
            // Its effects are here, and a replica that has them too needs no body.
            return VoteEntry {
                header: Some(header),
                nack: false,
                present: true,
            };
        }
        // Also at the primary-elect: without the name, a vote of an older log view that holds this
        // very prepare would count as a nack of it.
        if let Some(header) = self.adoption.at(op) {
            return VoteEntry {
                header: Some(*header),
                ..SILENCE
            };
        }
        VoteEntry {
            nack: op > self.commit_to_send(),
            ..SILENCE
        }
    }

    /// This replica's vote as the merge takes it.
    pub(super) fn own_vote(&self) -> Vote {
        Vote {
            replica: self.config.replica,
            log_view: self.log_view_to_send(),
            op: self.op_head,
            commit: self.commit_to_send(),
            entries: self
                .suffix_ops(self.op_head)
                .map(|op| self.evidence(op))
                .collect(),
        }
    }

    /// The same for the wire.
    pub(super) fn own_suffix(&self) -> SuffixBuilder {
        let mut suffix = SuffixBuilder::new(self.op_head);
        for op in self.suffix_ops(self.op_head) {
            let entry = self.evidence(op);
            suffix.push(entry.header.as_ref(), entry.nack, entry.present);
        }
        suffix
    }

    /// The headers of the log this primary leads up to `head`, for a `StartView`.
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
