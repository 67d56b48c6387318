//! Hands committed ops to the caller in order, and records what the caller has applied or
//! installed, so that only verified ops take effect, each once.
//!
//! The caller raises `commit_min` by one for each op that it applies. `commit_min` skips ahead to
//! an op called the *floor* when transferred state, or data that the disk already has, replaces a
//! range of ops.

use biplane_wire::{Checksum, Message, Op};

use super::{Context, Handled, Replica};
use crate::io::{Output, TransferNotice};
use crate::log::{PrepareEntry, Trust, has_parent};
use crate::mutation::mutated;
use crate::parts::commit::Applied;
use crate::plane::Plane;
use crate::status::{Ignored, TransferStage};
use crate::timeout::TimerName;

impl Replica {
    /// Returns the next prepare to apply: it is committed, in the log, and verified to be the one
    /// that the cluster committed. Returns `None` if there is none, or if it must be repaired
    /// first.
    #[must_use]
    #[inline]
    pub fn next_committed(&self) -> Option<&Message> {
        if self.commit_min() >= self.commit_max() || self.halted.is_some() {
            return None;
        }
        match self.log.entry(self.commit_min().next()) {
            Some(stored) if stored.trust == Trust::Verified || mutated!(SuspectApplied) => {
                Some(&stored.message)
            }
            _ => None,
        }
    }

    /// Reports that the caller applied the prepare from [`Self::next_committed`]. Returns the
    /// request's token if this replica admitted it as primary of this view, and so must reply.
    ///
    /// # Panics
    ///
    /// Panics if `op` is not the next one to be applied.
    pub fn applied(&mut self, op: Op) -> Option<u64> {
        let stored = self.log.entry(op);
        self.commit.apply(op, stored.map(PrepareEntry::checksum));
        assert!(
            stored.is_some_and(|stored| stored.trust == Trust::Verified)
                || mutated!(SuspectApplied),
            "only a verified entry is applied"
        );
        // A primary-elect may apply committed ops of the merged log that lie above its own head.
        self.op_head = self.op_head.max(op);
        let pipeline = &mut self.role.primary_mut()?.pipeline;
        let entry = pipeline.pop(op)?;
        if pipeline.is_empty() {
            self.timers.stop(TimerName::RetransmitPrepares);
        }
        entry.token
    }

    /// Reports the stage of the state transfer.
    ///
    /// # Panics
    ///
    /// Panics if the transition is not in the table of [`TransferStage::may_become`].
    pub fn set_transfer_stage(&mut self, stage: TransferStage) {
        assert!(
            self.transfer_stage.may_become(stage),
            "a legal transition of the stage"
        );
        self.transfer_stage = stage;
        // Acknowledgements that were withheld during the transfer are sent on the next tick.
        self.timers.wake_at(self.timers.now() + 1);
    }

    /// Abandons the state transfer, if one is in progress or awaited.
    pub(super) fn abandon_transfer<P>(&mut self, cx: &mut Context<'_, P>) {
        if self.transfer_stage.may_become(TransferStage::Idle) && self.is_transferring() {
            self.transfer_stage = TransferStage::Idle;
            cx.out.push(Output::Transfer(TransferNotice::Abandoned));
        }
    }

    /// Reports that the local state now includes every op up to the op `floor`, although they were
    /// not applied one by one: transferred state was installed, or the disk turned out to have
    /// their effects. If `floor` is not above the applied op, only `commit_max` is updated.
    /// `head_checksum` is the identity of the prepare at `floor`, if the caller knows it.
    ///
    /// Entries up to `floor` are dropped from the log, except the one at `floor` if it is the
    /// committed prepare. Entries above it stay if they chain to it or are part of the view's log.
    /// Others are left over from older views and would collide with future ops, so they are
    /// truncated.
    pub fn install_floor<P: Plane>(
        &mut self,
        floor: Op,
        head_checksum: Option<Checksum>,
        commit_max: Op,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        let mut cx = Context { plane, out };
        self.commit.raise(commit_max.max(floor));
        let merged_head = self.role.primary_elect().map(|elect| elect.merged().head);
        if merged_head.is_some_and(|head| head < self.commit_max()) {
            // More is committed than the `DoViewChange` messages showed, so the merged log is
            // outdated.
            self.abandon_merged_log();
        }
        if floor > self.commit_min() {
            let known = self
                .log
                .header(floor)
                .or_else(|| self.view_log_header(floor))
                .copied();
            let listed = known.map(|header| header.frame.checksum());
            let identity = head_checksum.or(listed);
            self.commit.install(Applied {
                op: floor,
                identity,
                header: known.filter(|_| listed == identity),
            });
            let keeps_floor = identity.is_some() && self.log.checksum(floor) == identity;
            let below = if keeps_floor { Op(floor.0 - 1) } else { floor };
            self.log.evict_through(below);
            self.op_head = self.op_head.max(floor);
            if let Some(primary) = self.role.primary_mut() {
                primary.pipeline.drop_through(floor, cx.out);
            }
            self.truncate_unchained_above_floor(&mut cx);
            self.extend_head();
        }
        self.finish_call(&mut cx);
    }

    /// Truncates the log above the floor, unless the next entry is verified or chains to the floor.
    fn truncate_unchained_above_floor<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let above = self.commit_min().next();
        let stays = match self.log.entry(above) {
            None => true,
            Some(stored) if stored.trust == Trust::Verified => true,
            Some(stored) => self
                .commit
                .applied()
                .identity
                .is_some_and(|floor| has_parent(stored.header(), floor)),
        };
        if !stays {
            self.truncate_from(above, cx);
            // Without an adopted log that reaches higher, the log now ends where it was truncated.
            if self.view_log_header(self.op_head).is_none()
                && self.log.entry(self.op_head).is_none()
            {
                self.op_head = self
                    .log
                    .highest_entry()
                    .unwrap_or_default()
                    .max(self.commit_min());
            }
        }
    }

    /// Advances the head over the entries that directly follow it, except strays.
    pub(super) fn extend_head(&mut self) {
        let is_own = |stored: &PrepareEntry| stored.trust != Trust::Stray;
        while self.log.entry(self.op_head.next()).is_some_and(is_own) {
            self.op_head = self.op_head.next();
        }
    }

    /// Checks whether the replica durably has all uncommitted ops of the adopted log. From then on
    /// its log view may be recorded and its ops acknowledged.
    pub(super) fn complete_adoption(&mut self) {
        // A commit point learned during a view change may belong to another log.
        if self.is_normal() {
            self.adoption.advance(&self.log, self.commit_max());
        }
        // The adopted headers are freed once the log has all their prepares.
        self.adoption
            .release_if_fetched(&self.log, self.commit_min());
    }

    /// Handles the caller's confirmation that the journal has been truncated at `from`.
    pub(super) fn on_truncated(&mut self, from: Op) -> Handled {
        if self.superblock.truncation_done(from) {
            Ok(())
        } else {
            Err(Ignored::StaleCompletion)
        }
    }
}
