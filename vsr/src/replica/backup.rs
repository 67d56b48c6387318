//! The backup at work: accepting prepares in order, passing them on, acknowledging what it
//! holds, following heartbeats (chapter 03 sections 6.3 to 6.5, 6.8).

use biplane_wire::{Checksum, CommitHeader, Message, Op, PrepareHeader, prepare};

use super::reconcile::is_same;
use super::{Context, Handled, Heartbeat, Replica};
use crate::config::Forward;
use crate::io::HaltReason;
use crate::log::{Storage, Trust, chains};
use crate::mutation::mutated;
use crate::parts::bypass::Size;
use crate::plane::{Plane, Source};
use crate::status::Ignored;
use crate::timeout::TimerName;

impl Replica {
    /// The table of chapter 03 section 6.4; the first condition that holds decides.
    pub(super) fn on_prepare<P: Plane>(
        &mut self,
        message: Message,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        let header = message.header::<PrepareHeader>();
        self.check_origin(&header.frame, header.group())?;
        if prepare::verify_ingest(header, message.body()).is_err() {
            return Err(Ignored::Corrupt);
        }
        if self.is_transferring() || self.is_detached() {
            return Err(Ignored::Transferring);
        }
        if !self.is_normal() {
            return Err(Ignored::Status);
        }
        let (op, view) = (header.op(), header.frame.view());
        if view > self.view() {
            // No sign of life of our primary: the heartbeat timer runs on, and when it expires
            // this replica asks for the newer view instead of starting another.
            self.views.observe(view);
            return Err(Ignored::ViewNewer);
        }
        if view < self.view() {
            return Err(Ignored::ViewOlder);
        }
        if self.leads() {
            return Err(Ignored::OwnPrepare);
        }
        // Even a prepare that cannot be taken says what is committed.
        self.commit.raise(header.commit());
        if op <= self.commit_min() {
            // A primary elected with a lower commit point may lack this acknowledgement, and
            // with the third replica behind no other can give it.
            match self.log.held(op) {
                Some(held) if !is_equal_prepare(&held.message, &message) => {}
                Some(held) if held.trust == Trust::Verified => self.acknowledge_again(op, cx),
                _ => self.acknowledge_evicted(header, cx),
            }
            return Err(Ignored::Applied);
        }
        if let Some(held) = self.log.held(op) {
            let is_equal = is_equal_prepare(&held.message, &message);
            if is_equal || held.trust == Trust::Verified {
                return self.on_prepare_again(message, is_equal, cx);
            }
        }
        self.check_parent(header, cx)?;
        if op <= self.op_head {
            return self.fill_hole(message, cx);
        }
        if !self.is_within_window(op) {
            return Err(Ignored::Gap);
        }
        if op != self.op_head.next() {
            if let Some(backup) = self.role.backup_mut() {
                backup.early.keep(message, view, &self.config.limits);
            }
            return Err(Ignored::Gap);
        }
        self.check_timestamp(header)?;
        if let Err(reason) = cx.plane.accept(&message, Source::Live) {
            tracing::warn!(group = %self.config.group, op = op.0, reason, "prepare refused");
            return Err(Ignored::Plane);
        }
        self.op_head = op;
        self.journal(message, Trust::Verified, true, cx);
        Ok(())
    }

    /// Handles the prepares that waited for the op below them, as far as it is here now.
    pub(super) fn take_early<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let is_transferring = self.is_transferring();
        while let Some(backup) = self.role.backup_mut().filter(|it| !it.early.is_empty()) {
            if is_transferring {
                return backup.early.clear();
            }
            let Some(message) = backup.early.take(self.op_head.next(), self.views.view()) else {
                return;
            };
            if let Err(reason) = self.on_prepare(message, cx) {
                self.ignored.count(reason);
            }
        }
    }

    /// Row 8: the entry is here. Acknowledged once more, since the primary asks. Only a small one
    /// is passed on again: the primary itself sends to every backup that it has not heard.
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
        self.spread_trust(op);
        if Size::of(&message) == Size::Small {
            self.forward_again(message, cx);
        }
        self.acknowledge_again(op, cx);
        Ok(())
    }

    /// Passes a prepare on under the view in which it came; the entry keeps the view under
    /// which it was journaled.
    fn forward_again<P: Plane>(&mut self, message: Message, cx: &mut Context<'_, P>) {
        let op = message.header::<PrepareHeader>().op();
        let Some(held) = self.log.held_mut(op) else {
            return;
        };
        if self.config.forward == Forward::Immediately || held.is_durable() {
            self.forward_prepare(&message, cx.out);
        } else {
            held.message = message;
            held.forward_due = true;
        }
    }

    /// Rows 9 and 9b: the chain to the op before, as far as that is here.
    fn check_parent<P>(&mut self, header: &PrepareHeader, cx: &mut Context<'_, P>) -> Handled {
        let Some(below) = header.op().previous() else {
            return Err(Ignored::Unchained);
        };
        if mutated!(ParentUnchecked) {
            return Ok(());
        }
        if let Some(held) = self.log.header(below) {
            if chains(header, held.frame.checksum()) {
                return Ok(());
            }
            if held.frame.view() == header.frame.view() && self.config.halt_on_fork {
                self.halt(HaltReason::ForkedLog { op: header.op() }, cx);
            }
            return Err(Ignored::Unchained);
        }
        match self.certain_identity(below) {
            Some(identity) if !chains(header, identity) => Err(Ignored::Unchained),
            _ => Ok(()),
        }
    }

    fn check_timestamp(&self, header: &PrepareHeader) -> Handled {
        let Some(below) = header.op().previous() else {
            return Ok(());
        };
        let earlier = self.log.header(below).or_else(|| self.named(below));
        match earlier {
            // A suffix with such a pair in it could not be decoded.
            Some(earlier) if header.timestamp() <= earlier.timestamp() => Err(Ignored::Timestamp),
            _ => Ok(()),
        }
    }

    /// Row 10: an op of the log that was adopted, whose body is missing or doubtful here. The
    /// prepare is of the current view, so what has to be shown is that it is no stray: the
    /// adopted suffix names it, or it links to a neighbour and contradicts none.
    fn fill_hole<P: Plane>(&mut self, message: Message, cx: &mut Context<'_, P>) -> Handled {
        let header = message.header::<PrepareHeader>();
        let op = header.op();
        if !self.is_within_window(op) {
            return Err(Ignored::Gap);
        }
        let identity = header.frame.checksum();
        match self.named(op) {
            Some(named) if !is_same(named, header) => return Err(Ignored::Differs),
            Some(_) => {}
            None => {
                let above = self.certain_above(op).map(|above| chains(above, identity));
                if above == Some(false) {
                    return Err(Ignored::Unchained);
                }
                let below = op.previous().and_then(|below| self.certain_identity(below));
                if above.is_none() && below.is_none() {
                    return Err(Ignored::Gap);
                }
            }
        }
        if self.log.held(op).is_some() {
            // A leftover of an older view stands here, and the view has something else.
            self.cut(op, cx);
        }
        if let Err(reason) = cx.plane.accept(&message, Source::Repair) {
            tracing::warn!(group = %self.config.group, op = op.0, reason, "prepare refused");
            return Err(Ignored::Plane);
        }
        self.journal(message, Trust::Verified, true, cx);
        self.acknowledge_again(op, cx);
        Ok(())
    }

    /// Passes the prepare of `op` to the next replica, if it is due and may go now.
    pub(super) fn forward_when_allowed<P: Plane>(&mut self, op: Op, cx: &mut Context<'_, P>) {
        let Some(held) = self.log.held(op) else {
            return;
        };
        let is_ready = self.config.forward == Forward::Immediately || held.is_durable();
        if !held.forward_due || !is_ready {
            return;
        }
        // A backup may apply an op before its own append ends. The replicas behind it in the ring
        // still lack the op, and the primary sends nothing again once it has a quorum.
        let is_current = self.is_normal()
            && !self.is_transferring()
            && held.header().frame.view() == self.view()
            && (op > self.commit_min() || !self.leads());
        if is_current && self.leads() && !self.view_is_durable() {
            return;
        }
        if is_current {
            self.forward_prepare(&held.message, cx.out);
        }
        if let Some(held) = self.log.held_mut(op) {
            held.forward_due = false;
        }
    }

    /// Acknowledges what has become durable, in order: an acknowledgement promises that every
    /// op from the commit point up to it is held too.
    pub(super) fn acknowledge_held<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        if !self.is_normal() || self.acknowledged.through() >= self.op_head {
            return;
        }
        if self.is_transferring() || !self.is_recorded() {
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
                // What is committed without this replica needs no word of it.
                self.acknowledged.skip(&self.log, limit);
                continue;
            }
            if !self.holes_are_recorded(op, cx) {
                return;
            }
            if !(cx.plane.may_acknowledge() && cx.plane.may_acknowledge_op(op)) {
                self.timers.wake_at(self.timers.now() + 1);
                return;
            }
            self.acknowledge(op, cx);
            self.acknowledged.continue_after(op);
        }
    }

    /// Whether a restart would know of the view and of its log.
    fn is_recorded(&self) -> bool {
        self.view_is_durable() && self.log_view_is_durable()
    }

    /// Whether `op` is held as the plane asks, and is known to be of this view's log. What a
    /// peer merely offered may still turn out to be another's, and a vote would not show it.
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

    /// The primary sent a prepare that was considered before: answer again, now or when it is
    /// durable.
    fn acknowledge_again<P: Plane>(&mut self, op: Op, cx: &mut Context<'_, P>) {
        if op > self.acknowledged.through() || !self.position_covers(op) {
            return;
        }
        let may =
            self.is_recorded() && self.holes_are_recorded(op, cx) && cx.plane.may_acknowledge();
        if !self.log.is_durable(op) {
            if let Some(held) = self.log.held_mut(op) {
                held.acknowledge_due = true;
            }
        } else if may && self.is_acknowledgeable(op) {
            self.send_prepare_ok(op, cx.out);
        }
    }

    /// The entry was applied and evicted. What is committed at an op is one prepare, and the
    /// log of every later view has it, so the one the primary sends is the one applied here.
    fn acknowledge_evicted<P: Plane>(&mut self, header: &PrepareHeader, cx: &mut Context<'_, P>) {
        if self.is_recorded()
            && self.position_covers(header.op())
            && self.holes_are_recorded(header.op(), cx)
            && cx.plane.may_acknowledge()
            && header.op() > Op::ZERO
        {
            self.send_prepare_ok_applied(header, cx.out);
        }
    }

    pub(super) fn on_appended<P: Plane>(
        &mut self,
        op: Op,
        checksum: Checksum,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        if self.superblock.is_cut(op) {
            return Err(Ignored::StaleCompletion);
        }
        let Some(held) = self
            .log
            .held_mut(op)
            .filter(|held| held.checksum() == checksum)
        else {
            return Err(Ignored::StaleCompletion);
        };
        if held.storage != Storage::Writing {
            return Err(Ignored::StaleCompletion);
        }
        held.storage = Storage::Durable;
        let acknowledge_due = std::mem::take(&mut held.acknowledge_due);
        self.forward_when_allowed(op, cx);
        let is_backup = self.role.backup().is_some();
        if acknowledge_due && is_backup && op > self.commit_min() && !self.is_transferring() {
            self.acknowledge_again(op, cx);
        }
        Ok(())
    }

    pub(super) fn on_append_failed<P: Plane>(
        &mut self,
        op: Op,
        checksum: Checksum,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        if self.superblock.is_cut(op) || self.log.checksum(op) != Some(checksum) {
            return Err(Ignored::StaleCompletion);
        }
        let Some(held) = self.log.held(op) else {
            return Err(Ignored::StaleCompletion);
        };
        let is_fresh = held.storage == Storage::Writing && op > self.commit_min();
        if !is_fresh || self.log.top() != Some(op) || !self.take_back(op, checksum, cx) {
            self.halt(HaltReason::AppendFailed { op }, cx);
        }
        Ok(())
    }

    /// Undoes the newest entry, whose append failed; whether that was possible.
    fn take_back<P: Plane>(&mut self, op: Op, checksum: Checksum, cx: &mut Context<'_, P>) -> bool {
        if let Some(primary) = self.role.primary_mut() {
            // What left this replica already cannot be unsaid, and its op not be given again.
            if self.config.forward == Forward::Immediately || self.op_head != op {
                return false;
            }
            let Some(mut entry) = primary.pipeline.pop_back(op, checksum) else {
                return false;
            };
            entry.cancel(cx.out);
            if primary.pipeline.is_empty() {
                self.timers.stop(TimerName::Prepare);
            }
        }
        let removed = self.log.remove_from(op);
        let messages: Vec<_> = removed.into_iter().map(|held| held.message).collect();
        cx.plane.truncated(op, &messages);
        self.acknowledged.cut(op);
        let is_adopted = self.named(self.op_head).is_some();
        if self.op_head == op && !is_adopted {
            self.op_head = Op(op.0 - 1);
        }
        true
    }

    /// The heartbeat of the primary (chapter 03 section 6.8).
    pub(super) fn on_commit(&mut self, header: &CommitHeader) -> Handled {
        self.check_sender(&header.frame, header.group())?;
        let view = header.frame.view();
        let is_from_primary = header.frame.replica() == view.primary(self.config.replica_count);
        if self.is_primary_by_index() {
            if view > self.view() {
                self.views.observe(view);
                return Err(Ignored::ViewNewer);
            }
            if view < self.view()
                && is_from_primary
                && let Some(primary) = self.role.primary_mut()
            {
                // The primary of an earlier view does not know of this one yet.
                primary.owe_start_view();
                return Ok(());
            }
            return Err(Ignored::NotFromPrimary);
        }
        if !self.is_normal() {
            return Err(Ignored::Status);
        }
        if view > self.view() {
            self.views.observe(view);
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
            self.timers.reset(TimerName::Heartbeat);
            if let Some(backup) = self.role.backup_mut() {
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

/// Whether two frames are one prepare. Where the header vouches for the body the identity
/// decides; elsewhere the bodies are compared too.
fn is_equal_prepare(held: &Message, received: &Message) -> bool {
    let (one, other) = (
        held.header::<PrepareHeader>(),
        received.header::<PrepareHeader>(),
    );
    if one.frame.checksum() != other.frame.checksum() {
        return false;
    }
    !one.frame.checksum_body().is_zero() || held.body() == received.body()
}
