//! Moving the commit point, and what the owner does with it: applying, evicting, installing.
//!
//! `commit_max` is what is known to be committed anywhere; `commit_min` is what is applied here.
//! The first only rises. The second rises by one per applied op, or jumps when transferred
//! state or a repaired floor takes the place of the ops below it.

use biplane_wire::{Checksum, Message, Op};

use super::{Context, Handled, Replica};
use crate::io::{Output, TransferNotice};
use crate::log::{Held, Trust, chains};
use crate::mutation::mutated;
use crate::parts::commit::Applied;
use crate::plane::Plane;
use crate::status::{Ignored, TransferStage};
use crate::timeout::TimerName;

impl Replica {
    /// The next prepare to apply: known to be committed, held, and proven to be the one the
    /// cluster committed. `None` when there is none, or when it has to be repaired first.
    #[must_use]
    #[inline]
    pub fn next_committed(&self) -> Option<&Message> {
        if self.commit_min() >= self.commit_max() || self.halted.is_some() {
            return None;
        }
        match self.log.held(self.commit_min().next()) {
            Some(held) if held.trust == Trust::Verified || mutated!(SuspectApplied) => {
                Some(&held.message)
            }
            _ => None,
        }
    }

    /// The owner applied what [`Self::next_committed`] gave it. The token of the request when
    /// this replica admitted it as primary of this view, so that it is the one to answer.
    ///
    /// # Panics
    ///
    /// When `op` is not the next one to be applied.
    pub fn applied(&mut self, op: Op) -> Option<u64> {
        let held = self.log.held(op);
        self.commit.apply(op, held.map(Held::checksum));
        assert!(
            held.is_some_and(|held| held.trust == Trust::Verified) || mutated!(SuspectApplied),
            "only a verified entry is applied"
        );
        // A primary-elect may apply committed ops of the merged log that reach above its own.
        self.op_head = self.op_head.max(op);
        let pipeline = &mut self.role.primary_mut()?.pipeline;
        let entry = pipeline.pop(op)?;
        if pipeline.is_empty() {
            self.timers.stop(TimerName::Prepare);
        }
        entry.token
    }

    /// Tells the core where state transfer stands.
    ///
    /// # Panics
    ///
    /// When the transition is not in the table of [`TransferStage::may_become`].
    pub fn set_transfer_stage(&mut self, stage: TransferStage) {
        assert!(
            self.transfer_stage.may_become(stage),
            "a legal transition of the stage"
        );
        self.transfer_stage = stage;
        // Acknowledgements held back during the transfer go out with the next tick.
        self.timers.wake_at(self.timers.now() + 1);
    }

    /// Gives a transfer up unless it is past the point of return.
    pub(super) fn abandon_transfer<P>(&mut self, cx: &mut Context<'_, P>) {
        if self.transfer_stage.may_become(TransferStage::Idle) && self.is_transferring() {
            self.transfer_stage = TransferStage::Idle;
            cx.out.push(Output::Transfer(TransferNotice::Abandoned));
        }
    }

    /// The state here now includes every op up to `floor`, without having applied them one by
    /// one: transferred state was installed, or the disk turned out to hold their effects.
    /// Nothing happens when `floor` is not above the applied op, except that `commit_max` is
    /// taken over.
    ///
    /// Entries up to `floor` leave the log, but for the one at `floor` if it is the one that
    /// was committed. Entries above it stay when they chain to it or are part of the view's log;
    /// others are leftovers that would collide with ops still to come, and go.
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
        let merged_head = self.role.elect().map(|elect| elect.merged().head);
        if merged_head.is_some_and(|head| head < self.commit_max()) {
            // More is committed than the votes could tell: this is not the log to lead with.
            self.abandon_elect();
        }
        if floor > self.commit_min() {
            let known = self
                .log
                .header(floor)
                .or_else(|| self.named(floor))
                .copied();
            let named = known.map(|header| header.frame.checksum());
            let identity = head_checksum.or(named);
            self.commit.install(Applied {
                op: floor,
                identity,
                header: known.filter(|_| named == identity),
            });
            let keeps_floor = identity.is_some() && self.log.checksum(floor) == identity;
            let below = if keeps_floor { Op(floor.0 - 1) } else { floor };
            self.log.evict_through(below);
            self.op_head = self.op_head.max(floor);
            if let Some(primary) = self.role.primary_mut() {
                primary.pipeline.drop_through(floor, cx.out);
            }
            self.cut_unchained_above_floor(&mut cx);
            self.extend_head();
        }
        self.settle(&mut cx);
    }

    fn cut_unchained_above_floor<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let above = self.commit_min().next();
        let stays = match self.log.held(above) {
            None => true,
            Some(held) if held.trust == Trust::Verified => true,
            Some(held) => self
                .commit
                .applied()
                .identity
                .is_some_and(|floor| chains(held.header(), floor)),
        };
        if !stays {
            self.cut(above, cx);
            // Without an adopted log that reaches higher, the log now ends where it was cut.
            if self.named(self.op_head).is_none() && self.log.held(self.op_head).is_none() {
                self.op_head = self.log.top().unwrap_or_default().max(self.commit_min());
            }
        }
    }

    /// The head follows what was journaled directly above it.
    pub(super) fn extend_head(&mut self) {
        let is_own = |held: &Held| held.trust != Trust::Stray;
        while self.log.held(self.op_head.next()).is_some_and(is_own) {
            self.op_head = self.op_head.next();
        }
    }

    /// An adopted log whose uncommitted ops are all here, durably, is this replica's own: its
    /// log view may be recorded and its ops acknowledged.
    pub(super) fn complete_adoption(&mut self) {
        // A commit point learned while another view is formed says nothing of this log.
        if self.is_normal() {
            self.adoption.advance(&self.log, self.commit_max());
        }
        self.adoption
            .release_if_served(&self.log, self.commit_min());
    }

    pub(super) fn on_truncated(&mut self, from: Op) -> Handled {
        if self.superblock.truncation_done(from) {
            Ok(())
        } else {
            Err(Ignored::StaleCompletion)
        }
    }
}
