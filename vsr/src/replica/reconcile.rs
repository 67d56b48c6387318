//! Adds prepares to the log, truncates it, and reconciles it with the log of a new view.
//!
//! A replica that adopts or is about to lead a view knows that view's headers from the head down to
//! the commit point. Below that it knows the log as far as the hash chain is unbroken. An entry
//! that contradicts them is truncated, together with its descendants. An entry that can be neither
//! confirmed nor refuted stays as a suspect: it may be the only copy of a committed op, and it may
//! be wrong.
//!
//! The *view's log* is the merged log on a primary-elect, and otherwise the log of the adopted
//! `StartView`. The view *lists* the ops whose headers it has supplied.

use biplane_wire::{Checksum, Message, Op, PrepareHeader};

use super::{Context, Replica};
use crate::constants::{PIPELINE_MAX, VIEW_UNVERIFIED};
use crate::io::Output;
use crate::log::{PrepareEntry, Storage, Trust, has_parent};
use crate::mutation::mutated;
use crate::parts::commit::Applied;
use crate::plane::{Durability, Plane, Source};

impl Replica {
    /// Adds a prepare that the plane has accepted to the log, replacing any entry at its op. It
    /// requests an append if the prepare must be on disk.
    pub(super) fn add_to_log<P: Plane>(
        &mut self,
        message: Message,
        trust: Trust,
        forward_due: bool,
        cx: &mut Context<'_, P>,
    ) {
        let header = message.header::<PrepareHeader>();
        let op = header.op();
        assert!(
            op > self.commit_min(),
            "applied ops are never entered again"
        );
        self.last_timestamp = self.last_timestamp.max(header.timestamp());
        let durability = cx.plane.durability(header);
        let storage = match durability {
            Durability::Memory => Storage::Memory,
            // The mutation counts a prepare as durable before it is on disk.
            Durability::Disk if mutated!(DurableBeforeSync) => Storage::Durable,
            Durability::Disk => Storage::Writing,
        };
        if durability == Durability::Disk {
            let prepare = self.journaled_form(&message, trust);
            cx.out.push(Output::Append { prepare });
        }
        let stored = PrepareEntry {
            message,
            append_number: self
                .acknowledged
                .next_append_number(durability == Durability::Disk),
            storage,
            trust,
            forward_due,
            acknowledge_due: false,
        };
        self.log.insert(stored);
        if forward_due {
            self.forward_when_allowed(op, cx);
        }
        if trust == Trust::Verified {
            self.verify_ancestors(op);
        } else {
            self.verify_by_commit_field(op);
        }
    }

    /// Returns the prepare with the view that is to be written to the journal. The identity does
    /// not cover the view, and only a later boot of this replica reads it there.
    ///
    /// That boot must know which entries belong to the log of the recorded log view:
    ///
    /// - An entry of that log gets a view up to the recorded log view.
    /// - An entry of a log that is not recorded yet gets the current view, which is higher. It was
    ///   never acknowledged, and is not part of the older log.
    /// - An entry that is unverified, or that replaces an unreadable one before the log view is
    ///   recorded, gets the reserved view `VIEW_UNVERIFIED`. The older log may have had another
    ///   prepare there, which this replica acknowledged.
    fn journaled_form(&self, message: &Message, trust: Trust) -> Message {
        let header = message.header::<PrepareHeader>();
        let view = header.frame.view();
        let recorded = self.superblock.durable().log_view;
        let is_recorded = self.log_view_is_durable() && self.role.primary_elect().is_none();
        let fills_damage = self.log.is_damaged(header.op());
        let is_above_own = self.role.primary_elect().is_some() && header.op() > self.op_head;
        message.prepare_in_view(match (is_recorded, trust) {
            // The log that this replica votes with ends below this op, so it acknowledged nothing
            // here.
            _ if is_above_own => self.view(),
            (_, Trust::Stray | Trust::Suspect | Trust::FromPeer) => VIEW_UNVERIFIED,
            (true, Trust::Verified) => view.min(recorded),
            (false, Trust::Verified) if fills_damage => VIEW_UNVERIFIED,
            (false, Trust::Verified) => self.view(),
        })
    }

    /// Whether `op` is close enough to the applied op to be added to the log.
    pub(super) fn is_within_repair_window(&self, op: Op) -> bool {
        op.0.saturating_sub(self.commit_min().0) <= u64::from(self.config.limits.repair_window)
    }

    /// Removes the entries from `from` on, and puts back the verified ones up to the head, which
    /// were removed only because they lie above a wrong entry.
    ///
    /// On disk those entries are never truncated, and neither are unverified entries above a hole
    /// that may be right. They may have been acknowledged. A crash between a truncation and their
    /// second append would lose them, and this replica would then nack ops that it acknowledged. So
    /// a wrong entry below them also stays on disk, as a stray, until the right prepare overwrites
    /// it. The log view is not recorded before that.
    pub(super) fn truncate_from<P: Plane>(&mut self, from: Op, cx: &mut Context<'_, P>) {
        assert!(from > self.commit_min(), "applied ops are never taken out");
        let damaged = self.damaged_between(from, self.target_head());
        // The mutation also truncates the valid entries above a wrong one from the disk.
        let (kept, uncertain) = if mutated!(ReplacementTruncatesSuffix) {
            (None, Vec::new())
        } else {
            (self.last_kept_on_disk(from), self.uncertain_above(from))
        };
        let highest_kept = kept.max(uncertain.last().copied());
        let disk_from = highest_kept.map_or(from, Op::next);
        let reached_disk = self.log.has_disk_entry_from(disk_from);
        let removed = self.log.remove_from(from);
        let messages: Vec<Message> = removed
            .iter()
            .map(|stored| stored.message.clone())
            .collect();
        cx.plane.truncated(from, &messages);
        if reached_disk {
            cx.out.push(Output::Truncate { from: disk_from });
            self.superblock.truncation_started(disk_from);
        }
        self.acknowledged.on_truncated(from);
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.on_truncated(from);
        }
        for mut stored in removed {
            let op = stored.header().op();
            let is_right = stored.trust == Trust::Verified && op <= self.target_head();
            let is_uncertain = uncertain.contains(&op);
            let goes_back = (is_right || is_uncertain)
                && cx.plane.accept(&stored.message, Source::Restored).is_ok();
            let is_kept = goes_back && is_right;
            let is_on_disk = stored.storage != Storage::Memory && op < disk_from;
            if is_on_disk && !is_kept {
                // An entry that is or may be right must not be nacked, even if the plane refuses to
                // take it back.
                stored.trust = if is_right || is_uncertain {
                    Trust::Suspect
                } else {
                    Trust::Stray
                };
                stored.forward_due = false;
                stored.acknowledge_due = false;
            }
            if is_kept || is_on_disk {
                self.log.insert(stored);
            }
        }
        // An unreadable entry may have been acknowledged, so it must still not be nacked.
        for op in damaged {
            if self.log.entry(op).is_none() {
                self.log.insert_damaged(op);
            }
        }
    }

    /// Returns the highest op from `from` on whose record on disk must survive a truncation.
    fn last_kept_on_disk(&self, from: Op) -> Option<Op> {
        let top = self.log.highest_entry()?.min(self.target_head());
        let mut ops = (from.0..=top.0).rev().map(Op);
        ops.find(|op| {
            let stored = self.log.entry(*op);
            stored.is_some_and(|it| it.trust == Trust::Verified && it.storage != Storage::Memory)
        })
    }

    /// Returns, in ascending order, the suspect ops above the wrong entry at `from` that must stay
    /// on disk. This replica may have acknowledged them, and would nack them after a restart if
    /// they were gone. Nothing shows that they are wrong too: the view's log does not contradict
    /// them, and they do not chain to a wrong entry.
    fn uncertain_above(&self, from: Op) -> Vec<Op> {
        let top = self
            .log
            .highest_entry()
            .unwrap_or_default()
            .min(self.target_head());
        let recorded = self.superblock.durable().commit;
        let mut uncertain = Vec::new();
        let mut wrong = self.log.checksum(from);
        let mut op = from.next();
        while op <= top {
            let stored = self.log.entry(op);
            wrong = stored.and_then(|stored| {
                let is_wrong = wrong.is_some_and(|below| has_parent(stored.header(), below))
                    || self.matches_view_log(stored.header()) == Some(false);
                let may_be_nacked = op > recorded
                    && stored.trust == Trust::Suspect
                    && stored.storage != Storage::Memory;
                if !is_wrong && may_be_nacked {
                    uncertain.push(op);
                }
                is_wrong.then(|| stored.checksum())
            });
            op = op.next();
        }
        uncertain
    }

    /// Whether a header belongs to the view's log: the view lists it, or it is the parent of the
    /// verified prepare above. Returns `None` if neither is known.
    fn matches_view_log(&self, header: &PrepareHeader) -> Option<bool> {
        match self.view_log_header(header.op()) {
            Some(listed) => Some(has_same_identity(header, listed)),
            None => {
                let child = self.verified_header_above(header.op())?;
                Some(has_parent(child, header.frame.checksum()))
            }
        }
    }

    fn damaged_between(&self, from: Op, to: Op) -> Vec<Op> {
        let top = self.log.highest_entry().unwrap_or_default().min(to);
        (from.0..=top.0)
            .map(Op)
            .filter(|op| self.log.is_damaged(*op))
            .collect()
    }

    /// Makes the log agree with the adopted or merged log, up to that log's head. `commit_known` is
    /// the commit point that this replica knew before the view. Entries up to it were verified
    /// before and need no new proof.
    pub(super) fn reconcile<P: Plane>(&mut self, commit_known: Op, cx: &mut Context<'_, P>) {
        self.identify_applied_from_view();
        self.mark_suspect_above(commit_known);
        let lowest_wrong = self.verify_entries();
        let above = self.target_head().next();
        // The mutation keeps the old entries above the new log's head.
        if self.log.has_entry_from(above) && !mutated!(OldSuffixStays) {
            self.truncate_from(above, cx);
        }
        if let Some(from) = lowest_wrong {
            self.truncate_from(from, cx);
        }
    }

    /// Marks every entry above `commit_known` as suspect, since the new view may have replaced it.
    fn mark_suspect_above(&mut self, commit_known: Op) {
        let top = self.log.highest_entry().unwrap_or_default();
        let mut op = self.commit_min().max(commit_known).next();
        while op <= top {
            if let Some(stored) = self.log.entry_mut(op) {
                stored.trust = Trust::Suspect;
                stored.forward_due = false;
                stored.acknowledge_due = false;
            }
            op = op.next();
        }
    }

    /// Verifies, from the head down, every entry that the view lists or that the hash chain leads
    /// to. Marks the contradicted entries as suspect, and returns the lowest of their ops.
    fn verify_entries(&mut self) -> Option<Op> {
        let mut lowest_wrong = None;
        let mut op = self
            .log
            .highest_entry()
            .unwrap_or_default()
            .min(self.target_head());
        while op > self.commit_min() {
            let stored = self.log.entry(op).map(PrepareEntry::header);
            // The entry above was checked before this one, so its trust is final.
            let is_right = stored.and_then(|stored| self.matches_view_log(stored));
            if let (Some(is_right), Some(stored)) = (is_right, self.log.entry_mut(op)) {
                stored.trust = if is_right {
                    Trust::Verified
                } else {
                    Trust::Suspect
                };
                if !is_right {
                    lowest_wrong = Some(op);
                }
            }
            op = Op(op.0 - 1);
        }
        self.report_applied_disagreement();
        lowest_wrong
    }

    /// Takes the identity of the applied op from the view's log, if it is unknown. That happens
    /// when a replica restarts at an op that its journal has dropped and whose effects a purge has
    /// removed. As primary it would otherwise have no parent for its next prepare, and no backup
    /// would accept that prepare.
    fn identify_applied_from_view(&mut self) {
        // The mutation leaves the identity unknown.
        if self.commit.applied().identity.is_some() || mutated!(AppliedLacksIdentity) {
            return;
        }
        if let Some(listed) = self.view_log_header(self.commit_min()).copied() {
            self.commit.install(Applied {
                op: self.commit_min(),
                identity: Some(listed.frame.checksum()),
                header: Some(listed),
            });
        }
    }

    fn report_applied_disagreement(&self) {
        let (Some(listed), Some(applied)) = (
            self.view_log_header(self.commit_min()),
            self.commit.applied().identity,
        ) else {
            return;
        };
        let listed = listed.frame.checksum();
        if !listed.is_zero() && !applied.is_zero() && listed != applied {
            tracing::error!(
                node = self.config.replica.0,
                group = %self.config.group,
                op = self.commit_min().0,
                "the new view's log conflicts with a locally applied prepare"
            );
        }
    }

    /// Verifies the entries below the newly verified `op`, as far as the hash chain is unbroken.
    pub(super) fn verify_ancestors(&mut self, op: Op) {
        let mut above = op;
        while above > self.commit_min().next() {
            let below = Op(above.0 - 1);
            let (Some(child), Some(stored)) = (self.log.entry(above), self.log.entry(below)) else {
                break;
            };
            let is_parent = has_parent(child.header(), stored.checksum());
            if stored.trust == Trust::Verified {
                break;
            }
            if !is_parent {
                self.log.set_trust(below, Trust::Suspect);
                break;
            }
            self.log.set_trust(below, Trust::Verified);
            above = below;
        }
    }

    /// Verifies entries by the commit field of a later prepare. That prepare's primary knew the op
    /// to be committed, and the unbroken hash chain below the prepare is that primary's log. This
    /// searches upward from `op` for such a prepare, and then marks the entries that it proves.
    pub(super) fn verify_by_commit_field(&mut self, op: Op) {
        let mut commit = Op::ZERO;
        let mut at = op;
        // A prepare's commit field is at most one pipeline below its op, which bounds the search.
        for _ in 0..2 * PIPELINE_MAX {
            let Some(stored) = self.log.entry(at) else {
                break;
            };
            commit = commit.max(stored.header().commit());
            let Some(above) = self.log.entry(at.next()) else {
                break;
            };
            if commit >= op || !has_parent(above.header(), stored.checksum()) {
                break;
            }
            at = at.next();
        }
        let mut at = op;
        while at > commit {
            let (Some(stored), Some(below)) = (
                self.log.entry(at),
                at.previous().and_then(|below| self.log.entry(below)),
            ) else {
                return;
            };
            if !has_parent(stored.header(), below.checksum()) {
                return;
            }
            at = Op(at.0 - 1);
        }
        if at > self.commit_min() && !self.log.is_verified(at) && self.log.entry(at).is_some() {
            self.log.set_trust(at, Trust::Verified);
            self.verify_ancestors(at);
        }
    }

    /// Returns the identity of the op directly below `op`, if that is the applied op or a verified
    /// entry.
    pub(super) fn verified_identity_below(&self, op: Op) -> Option<Checksum> {
        let below = op.previous()?;
        if below == self.commit_min() {
            return self.commit.applied().identity;
        }
        let stored = self.log.entry(below)?;
        (stored.trust == Trust::Verified).then(|| stored.checksum())
    }

    /// Returns the identity of the prepare of `op`, if the view lists it or it is applied or
    /// verified.
    pub(super) fn verified_identity(&self, op: Op) -> Option<Checksum> {
        let listed = self
            .view_log_header(op)
            .map(|listed| listed.frame.checksum());
        listed.or_else(|| self.verified_identity_below(op.next()))
    }

    /// Returns the header directly above `op`, if the view lists it or it is verified.
    pub(super) fn verified_header_above(&self, op: Op) -> Option<&PrepareHeader> {
        let above = op.next();
        if let Some(listed) = self.view_log_header(above) {
            return Some(listed);
        }
        let stored = self.log.entry(above)?;
        (stored.trust == Trust::Verified).then(|| stored.header())
    }
}

/// Whether two headers belong to the same prepare. A zero identity means that no checksum was
/// computed, and matches any.
pub(super) fn has_same_identity(one: &PrepareHeader, other: &PrepareHeader) -> bool {
    let (one, other) = (one.frame.checksum(), other.frame.checksum());
    one == other || one.is_zero() || other.is_zero()
}
