//! The backup in normal operation: it accepts prepares in order, forwards them along the ring,
//! acknowledges them once they are durable, and follows the primary's heartbeats (chapter 03
//! sections 6.3 to 6.5, 6.8).
//!
//! The primary uses the same code to forward and acknowledge its own prepares, and to handle
//! completed appends.

use biplane_wire::{Checksum, CommitHeader, Message, Op, PrepareHeader, prepare};

use super::reconcile::has_same_identity;
use super::{Context, Handled, Heartbeat, Replica};
use crate::config::Forward;
use crate::io::HaltReason;
use crate::log::{Storage, Trust, has_parent};
use crate::mutation::mutated;
use crate::parts::bypass::SizeClass;
use crate::plane::{Plane, Source};
use crate::status::Ignored;
use crate::timeout::TimerName;

impl Replica {
    /// Handles a `Prepare`. The checks follow the table in chapter 03 section 6.4 of the
    /// specification, in which the first matching row decides. "Row" in this file refers to it.
    pub(super) fn on_prepare<P: Plane>(
        &mut self,
        message: Message,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        let header = message.header::<PrepareHeader>();
        self.check_frame_ids(&header.frame, header.group())?;
        if prepare::verify_ingest(header, message.body()).is_err() {
            return Err(Ignored::Corrupt);
        }
        if self.is_transferring() || self.is_detached() {
            return Err(Ignored::Transferring);
        }
        if !self.is_normal() {
            return Err(Ignored::Status);
        }
        let op = header.op();
        let view = header.frame.view();
        if view > self.view() {
            // This does not show that the current primary is alive, so the heartbeat timer keeps
            // running. When it expires, this replica probes for the newer view instead of starting
            // another.
            self.views.record_later_view(view);
            return Err(Ignored::ViewNewer);
        }
        if view < self.view() {
            return Err(Ignored::ViewOlder);
        }
        if self.leads() {
            return Err(Ignored::OwnPrepare);
        }
        // Even a prepare that cannot be accepted carries a valid commit point.
        self.commit.raise(header.commit());
        if op <= self.commit_min() {
            // A primary that was elected with a lower commit point may still need this
            // acknowledgement. If the third replica is behind, no other can give it.
            match self.log.entry(op) {
                Some(stored) if !is_equal_prepare(&stored.message, &message) => {}
                Some(stored) if stored.trust == Trust::Verified => self.acknowledge_again(op, cx),
                _ => self.acknowledge_evicted(header, cx),
            }
            return Err(Ignored::Applied);
        }
        if let Some(stored) = self.log.entry(op) {
            let is_equal = is_equal_prepare(&stored.message, &message);
            if is_equal || stored.trust == Trust::Verified {
                return self.on_prepare_again(message, is_equal, cx);
            }
        }
        self.check_parent(header, cx)?;
        if op <= self.op_head {
            return self.fill_hole(message, cx);
        }
        if !self.is_within_repair_window(op) {
            return Err(Ignored::Gap);
        }
        if op != self.op_head.next() {
            // Buffer the prepare until those before it have arrived.
            if let Some(backup) = self.role.backup_mut() {
                backup
                    .early_prepares
                    .keep(message, view, &self.config.limits);
            }
            return Err(Ignored::Gap);
        }
        self.check_timestamp(header)?;
        if let Err(reason) = cx.plane.accept(&message, Source::Live) {
            tracing::debug!(group = %self.config.group, op = op.0, reason, "prepare refused");
            return Err(Ignored::Plane);
        }
        self.op_head = op;
        self.add_to_log(message, Trust::Verified, true, cx);
        Ok(())
    }

    /// Handles the *early* prepares, which were buffered because ops before them were missing, if
    /// they now follow the head directly.
    pub(super) fn process_early_prepares<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let is_transferring = self.is_transferring();
        while let Some(backup) = self
            .role
            .backup_mut()
            .filter(|it| !it.early_prepares.is_empty())
        {
            if is_transferring {
                return backup.early_prepares.clear();
            }
            let Some(message) = backup
                .early_prepares
                .take(self.op_head.next(), self.views.view())
            else {
                return;
            };
            if let Err(reason) = self.on_prepare(message, cx) {
                self.ignored.count(reason);
            }
        }
    }

    /// Handles a retransmitted prepare that is already in the log (row 8), and acknowledges it
    /// again. Only a small one is forwarded again, because the primary itself retransmits to every
    /// backup that has not acknowledged.
    fn on_prepare_again<P: Plane>(
        &mut self,
        message: Message,
        is_equal: bool,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        if !is_equal {
            return Err(Ignored::Differs);
        }
        let op = message.header::<PrepareHeader>().op();
        self.log.set_trust(op, Trust::Verified);
        self.verify_ancestors(op);
        if SizeClass::of(&message) == SizeClass::Small {
            self.forward_again(message, cx);
        }
        self.acknowledge_again(op, cx);
        Ok(())
    }

    /// Forwards a retransmitted prepare with the view in which it arrived. The journal keeps the
    /// view with which the entry was written.
    fn forward_again<P: Plane>(&mut self, message: Message, cx: &mut Context<'_, P>) {
        let op = message.header::<PrepareHeader>().op();
        let Some(stored) = self.log.entry_mut(op) else {
            return;
        };
        if self.config.forward == Forward::Immediately || stored.is_durable() {
            self.forward_prepare(&message, cx.out);
        } else {
            stored.message = message;
            stored.forward_due = true;
        }
    }

    /// Checks that a prepare chains to the previous op, if that op's identity is known (rows 9 and
    /// 9b).
    fn check_parent<P>(&mut self, header: &PrepareHeader, cx: &mut Context<'_, P>) -> Handled {
        let Some(below) = header.op().previous() else {
            return Err(Ignored::Unchained);
        };
        // The mutation accepts a prepare with any parent.
        if mutated!(ParentUnchecked) {
            return Ok(());
        }
        if let Some(stored) = self.log.header(below) {
            if has_parent(header, stored.frame.checksum()) {
                return Ok(());
            }
            // Two prepares of one view that do not chain are a fork. A metadata replica then halts.
            if stored.frame.view() == header.frame.view() && self.config.halt_on_fork {
                self.halt(HaltReason::ForkedLog { op: header.op() }, cx);
            }
            return Err(Ignored::Unchained);
        }
        match self.verified_identity(below) {
            Some(identity) if !has_parent(header, identity) => Err(Ignored::Unchained),
            _ => Ok(()),
        }
    }

    fn check_timestamp(&self, header: &PrepareHeader) -> Handled {
        let Some(below) = header.op().previous() else {
            return Ok(());
        };
        let earlier = self
            .log
            .header(below)
            .or_else(|| self.view_log_header(below));
        match earlier {
            // Timestamps must rise along the log, or peers could not decode a suffix with these two
            // ops.
            Some(earlier) if header.timestamp() <= earlier.timestamp() => Err(Ignored::Timestamp),
            _ => Ok(()),
        }
    }

    /// Accepts a prepare at or below the head whose entry is missing or unverified (row 10). It is
    /// of the current view, but it must also be shown to belong to the view's log: either the
    /// adopted headers list it, or it chains to a verified neighbour and contradicts none.
    fn fill_hole<P: Plane>(&mut self, message: Message, cx: &mut Context<'_, P>) -> Handled {
        let header = message.header::<PrepareHeader>();
        let op = header.op();
        if !self.is_within_repair_window(op) {
            return Err(Ignored::Gap);
        }
        let identity = header.frame.checksum();
        match self.view_log_header(op) {
            Some(listed) if !has_same_identity(listed, header) => return Err(Ignored::Differs),
            Some(_) => {}
            None => {
                let above = self
                    .verified_header_above(op)
                    .map(|above| has_parent(above, identity));
                if above == Some(false) {
                    return Err(Ignored::Unchained);
                }
                let below = op
                    .previous()
                    .and_then(|below| self.verified_identity(below));
                if above.is_none() && below.is_none() {
                    return Err(Ignored::Gap);
                }
            }
        }
        if self.log.entry(op).is_some() {
            // An entry of an older view is at this op, and the current view has another prepare.
            self.truncate_from(op, cx);
        }
        if let Err(reason) = cx.plane.accept(&message, Source::Repair) {
            tracing::debug!(group = %self.config.group, op = op.0, reason, "prepare refused");
            return Err(Ignored::Plane);
        }
        self.add_to_log(message, Trust::Verified, true, cx);
        self.acknowledge_again(op, cx);
        Ok(())
    }

    /// Forwards the prepare of `op` to the next replica, if that is still due and durability allows
    /// it.
    pub(super) fn forward_when_allowed<P: Plane>(&mut self, op: Op, cx: &mut Context<'_, P>) {
        let Some(stored) = self.log.entry(op) else {
            return;
        };
        let is_ready = self.config.forward == Forward::Immediately || stored.is_durable();
        if !stored.forward_due || !is_ready {
            return;
        }
        // A backup may apply an op before its own append completes, and must still forward it. The
        // replicas after it in the ring lack the op, and the primary does not retransmit once it
        // has a quorum.
        let is_current = self.is_normal()
            && !self.is_transferring()
            && stored.header().frame.view() == self.view()
            && (op > self.commit_min() || !self.leads());
        if is_current && self.leads() && !self.view_is_durable() {
            return;
        }
        if is_current {
            self.forward_prepare(&stored.message, cx.out);
        }
        if let Some(stored) = self.log.entry_mut(op) {
            stored.forward_due = false;
        }
    }

    /// Acknowledges the ops that have become durable, in order. An acknowledgement promises that
    /// the replica also has every op between the commit point and the acknowledged one.
    pub(super) fn acknowledge_durable<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        if !self.is_normal() || self.acknowledged.through() >= self.op_head {
            return;
        }
        if self.is_transferring() || !self.both_views_are_durable() {
            return;
        }
        while self.acknowledged.through() < self.op_head {
            let op = self.acknowledged.through().next();
            if !self.position_covers(op) {
                return;
            }
            if !self.is_acknowledgeable(op) {
                let limit = self.commit_max().min(self.op_head);
                if op > limit {
                    return;
                }
                // An op that was committed without this replica needs no acknowledgement.
                self.acknowledged.skip(&self.log, limit);
                continue;
            }
            // The superblock's commit point must cover the holes below `op`. Otherwise a restart
            // could take a hole for the end of the log, and nack `op`.
            if !self.superblock_covers_holes(op, cx) {
                return;
            }
            // If the plane withholds acknowledgements for now, the next tick tries again.
            if !(cx.plane.may_acknowledge() && cx.plane.may_acknowledge_op(op)) {
                self.timers.wake_at(self.timers.now() + 1);
                return;
            }
            self.acknowledge(op, cx);
            self.acknowledged.continue_after(op);
        }
    }

    /// Whether the superblock has both the current view and the current log view.
    fn both_views_are_durable(&self) -> bool {
        self.view_is_durable() && self.log_view_is_durable()
    }

    /// Whether `op` is as durable as the plane requires, and verified. An unverified prepare from a
    /// peer may still belong to another log, and a `DoViewChange` would not include it.
    fn is_acknowledgeable(&self, op: Op) -> bool {
        self.log.is_durable(op) && self.log.is_verified(op)
    }

    fn acknowledge<P: Plane>(&mut self, op: Op, cx: &mut Context<'_, P>) {
        if self.leads() {
            let Some(identity) = self.log.checksum(op) else {
                return;
            };
            let counted = self.count_acknowledgement(op, identity, self.config.replica);
            if let Err(reason) = counted {
                self.ignored.count(reason);
            }
        } else {
            self.send_prepare_ok(op, cx.out);
        }
    }

    /// Acknowledges a retransmitted prepare again, now or when it is durable. An op that the
    /// regular acknowledgements have not reached yet is left to them.
    fn acknowledge_again<P: Plane>(&mut self, op: Op, cx: &mut Context<'_, P>) {
        if op > self.acknowledged.through() || !self.position_covers(op) {
            return;
        }
        let may = self.both_views_are_durable()
            && self.superblock_covers_holes(op, cx)
            && cx.plane.may_acknowledge();
        if !self.log.is_durable(op) {
            if let Some(stored) = self.log.entry_mut(op) {
                stored.acknowledge_due = true;
            }
        } else if may && self.is_acknowledgeable(op) {
            self.send_prepare_ok(op, cx.out);
        }
    }

    /// Acknowledges a prepare whose entry was applied and evicted. Only one prepare is ever
    /// committed at an op, and the log of every later view has it. So the prepare that the primary
    /// sends is the one that was applied here.
    fn acknowledge_evicted<P: Plane>(&mut self, header: &PrepareHeader, cx: &mut Context<'_, P>) {
        if self.both_views_are_durable()
            && self.position_covers(header.op())
            && self.superblock_covers_holes(header.op(), cx)
            && cx.plane.may_acknowledge()
            && header.op() > Op::ZERO
        {
            self.send_prepare_ok_applied(header, cx.out);
        }
    }

    /// Handles a completed journal write, and sends the frames that were waiting for it.
    pub(super) fn on_appended<P: Plane>(
        &mut self,
        op: Op,
        checksum: Checksum,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        // A completion is stale if its entry has been replaced or is being truncated.
        if self.superblock.is_being_truncated(op) {
            return Err(Ignored::StaleCompletion);
        }
        let Some(stored) = self
            .log
            .entry_mut(op)
            .filter(|stored| stored.checksum() == checksum)
        else {
            return Err(Ignored::StaleCompletion);
        };
        if stored.storage != Storage::Writing {
            return Err(Ignored::StaleCompletion);
        }
        stored.storage = Storage::Durable;
        let acknowledge_due = std::mem::take(&mut stored.acknowledge_due);
        self.forward_when_allowed(op, cx);
        let is_backup = self.role.backup().is_some();
        if acknowledge_due && is_backup && op > self.commit_min() && !self.is_transferring() {
            self.acknowledge_again(op, cx);
        }
        Ok(())
    }

    /// Handles a failed journal write. The replica halts unless it can take the entry back.
    pub(super) fn on_append_failed<P: Plane>(
        &mut self,
        op: Op,
        checksum: Checksum,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        if self.superblock.is_being_truncated(op) || self.log.checksum(op) != Some(checksum) {
            return Err(Ignored::StaleCompletion);
        }
        let Some(stored) = self.log.entry(op) else {
            return Err(Ignored::StaleCompletion);
        };
        let is_fresh = stored.storage == Storage::Writing && op > self.commit_min();
        if !is_fresh || self.log.highest_entry() != Some(op) || !self.undo_append(op, checksum, cx)
        {
            self.halt(HaltReason::AppendFailed { op }, cx);
        }
        Ok(())
    }

    /// Removes the newest entry, whose append failed. Returns whether that was possible.
    fn undo_append<P: Plane>(
        &mut self,
        op: Op,
        checksum: Checksum,
        cx: &mut Context<'_, P>,
    ) -> bool {
        if let Some(primary) = self.role.primary_mut() {
            // A prepare that was already sent cannot be recalled, and its op must not be reused.
            if self.config.forward == Forward::Immediately || self.op_head != op {
                return false;
            }
            let Some(mut entry) = primary.pipeline.pop_back(op, checksum) else {
                return false;
            };
            entry.cancel(cx.out);
            if primary.pipeline.is_empty() {
                self.timers.stop(TimerName::RetransmitPrepares);
            }
        }
        let removed = self.log.remove_from(op);
        let messages: Vec<_> = removed.into_iter().map(|stored| stored.message).collect();
        cx.plane.truncated(op, &messages);
        self.acknowledged.on_truncated(op);
        let is_adopted = self.view_log_header(self.op_head).is_some();
        if self.op_head == op && !is_adopted {
            self.op_head = Op(op.0 - 1);
        }
        true
    }

    /// Handles the primary's heartbeat, which restarts the heartbeat timer and carries the commit
    /// point (chapter 03 section 6.8).
    pub(super) fn on_commit(&mut self, header: &CommitHeader) -> Handled {
        self.check_sender(&header.frame, header.group())?;
        let view = header.frame.view();
        let is_from_primary = header.frame.replica() == view.primary(self.config.replica_count);
        if self.is_primary_by_view_number() {
            if view > self.view() {
                self.views.record_later_view(view);
                return Err(Ignored::ViewNewer);
            }
            if view < self.view()
                && is_from_primary
                && let Some(primary) = self.role.primary_mut()
            {
                // The primary of an earlier view does not know of this one yet.
                primary.queue_start_view();
                return Ok(());
            }
            return Err(Ignored::NotFromPrimary);
        }
        if !self.is_normal() {
            return Err(Ignored::Status);
        }
        if view > self.view() {
            self.views.record_later_view(view);
            return Err(Ignored::ViewNewer);
        }
        if view < self.view() {
            return Err(Ignored::ViewOlder);
        }
        if !is_from_primary {
            return Err(Ignored::NotFromPrimary);
        }
        let fresh = Heartbeat {
            view,
            counter: header.timestamp_monotonic(),
        };
        let is_fresh = fresh > self.heartbeat;
        if is_fresh {
            self.heartbeat = fresh;
            self.timers.reset(TimerName::HeartbeatTimeout);
            if let Some(backup) = self.role.backup_mut() {
                // The backup frees its buffers for acknowledgements, if it has used none since the
                // last heartbeat.
                backup.release_idle_frames();
            }
        }
        let raised = self.commit.raise(header.commit());
        if is_fresh || raised {
            Ok(())
        } else {
            Err(Ignored::NothingNew)
        }
    }
}

/// Whether two frames are the same prepare. If the header has a body checksum, the identity
/// decides; otherwise the bodies are compared too.
fn is_equal_prepare(stored: &Message, received: &Message) -> bool {
    let (one, other) = (
        stored.header::<PrepareHeader>(),
        received.header::<PrepareHeader>(),
    );
    if one.frame.checksum() != other.frame.checksum() {
        return false;
    }
    !one.frame.checksum_body().is_zero() || stored.body() == received.body()
}
