//! The life cycle of a replica whose log is only in memory: saving the log at a clean stop,
//! resuming after a restart, and detaching when its state no longer matches the group's log.
//!
//! A crash loses such a log, so these replicas need extra checks before they acknowledge an op or
//! adopt a `StartView`. The state for that is `InMemory`, which a replica with a durable log lacks.

use biplane_wire::{Message, Op, PrepareHeader, StartViewHeader, View};

use super::{Context, Replica};
use crate::io::Output;
use crate::log::{Log, PrepareEntry, Storage, has_parent};
use crate::parts::adoption::Adoption;
use crate::parts::commit::Applied;
use crate::parts::in_memory::InMemory;
use crate::peer_query::Position;
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::role::Role;
use crate::status::TransferStage;

/// The state that the caller saves across a restart for a replica whose log is in memory, besides
/// the applied op and its identity.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Resume {
    /// The view of the position.
    pub view: View,
    /// The last view that the replica adopted, which its superblock may not have yet.
    pub log_view: View,
    /// The header of the applied op, if known.
    pub applied: Option<PrepareHeader>,
    /// The prepares that follow the applied op without a hole.
    pub prepares: Vec<Message>,
    /// Whether the replica has acknowledged nothing beyond those prepares, so that it may vote.
    pub is_member: bool,
    /// Whether the plane has state, and it is unknown which ops produced it.
    pub is_detached: bool,
    /// Recognises an op after which the group continues with [durable
    /// logs](Replica::make_log_durable). The replica acknowledges no later op, and begins no view
    /// with a [request after a loss](Plane::after_loss) above it.
    pub is_last: Option<fn(&PrepareHeader) -> bool>,
}

impl Replica {
    /// Declares that this replica keeps its log in memory, and restores the saved state. The
    /// replica must just have been opened, with an empty log.
    ///
    /// # Panics
    ///
    /// When the replica has no peers.
    pub fn resume(&mut self, resume: Resume) {
        assert!(self.config.replica_count > 1, "positions are for groups");
        let view = if self.is_normal() {
            self.view()
        } else {
            // Record the replica's last log view, and that the log of that view did not survive.
            self.views.lose_log(resume.log_view.max(resume.view));
            resume.view
        };
        // Choose an id for this boot, so that answers to its probes differ from older ones.
        self.ensure_incarnation();
        let mut in_memory = Box::new(InMemory::new(view, self.commit_min()));
        in_memory.is_last = resume.is_last;
        if !resume.is_member || resume.is_detached {
            in_memory.end_membership(self.view());
        }
        if resume.is_detached {
            in_memory.detach(View(0), self.applied_with_header());
        }
        self.in_memory = Some(in_memory);
        self.commit.install(Applied {
            header: resume.applied,
            ..*self.commit.applied()
        });
        let times = resume.prepares.iter().map(Message::header::<PrepareHeader>);
        let times = times.chain(&resume.applied).map(PrepareHeader::timestamp);
        self.last_timestamp = times.fold(self.last_timestamp, u64::max);
        for message in resume.prepares {
            self.op_head = message.header::<PrepareHeader>().op();
            self.log
                .insert(PrepareEntry::restored(message, Storage::Memory));
        }
    }

    /// Returns the state that [`Replica::resume`] needs to continue exactly here.
    #[must_use]
    pub fn suspend(&self) -> Resume {
        let ops = self.commit_min().0 + 1..=self.hash_chain_end().0;
        let stored = ops.filter_map(|op| self.log.entry(Op(op)));
        Resume {
            view: self.position().view,
            log_view: self.views.log_view(),
            applied: self.applied_with_header().header,
            prepares: stored.map(|stored| stored.message.clone()).collect(),
            is_member: self.is_member(),
            is_detached: self.is_detached(),
            is_last: self.in_memory.as_ref().and_then(|it| it.is_last),
        }
    }

    /// Declares that the log is durable from now on, and that its file has `applied`, the prepare
    /// of the applied op. The caller must know that every later view contains that op.
    ///
    /// It returns `false` and changes nothing unless the replica is a Normal member whose log ends
    /// at that op. The caller must then open the replica again from its files.
    #[must_use]
    pub fn make_log_durable(&mut self, applied: &Message) -> bool {
        let header = applied.header::<PrepareHeader>();
        let is_ready = self.is_normal()
            && self.is_member()
            && !self.is_transferring()
            && self.applied_identity() == Some(header.frame.checksum())
            && [self.op_head, self.commit_max()] == [header.op(); 2]
            && self.log.get(header.op()).is_some()
            && !self.log.has_entry_from(header.op().next());
        if is_ready {
            self.in_memory = None;
        }
        is_ready
    }

    /// Whether the head is the last op that a log in memory may have.
    pub(super) fn is_at_end_of_memory_log(&self) -> bool {
        let ends = |it: &InMemory| it.ends_at(self.op_head, &self.log, self.commit.applied());
        self.in_memory.as_deref().is_some_and(ends)
    }

    /// Whether the replica remembers all that it acknowledged, and so votes.
    #[must_use]
    pub fn is_member(&self) -> bool {
        !self.is_amnesic() && self.in_memory.as_deref().is_none_or(InMemory::is_member)
    }

    /// Whether the plane's state is not the result of this log, and has to be replaced.
    #[must_use]
    pub fn is_detached(&self) -> bool {
        self.in_memory.as_deref().is_some_and(InMemory::is_detached)
    }

    /// Returns the view to store with a checkpoint at the applied op `op`: the log view, if `op`
    /// has reached the head with which that view started. On `None`, the checkpoint keeps the view
    /// of the previous one.
    #[must_use]
    pub fn view_of_checkpoint(&self, op: Op) -> Option<View> {
        let head = self
            .views
            .head_at_view_start()
            .filter(|_| !self.is_detached())?;
        (op >= head).then_some(self.views.log_view())
    }

    /// Whether the replica is Normal and has applied every op that its view inherited. Until then
    /// its state may lack ops that an earlier primary acknowledged.
    #[must_use]
    pub fn has_applied_view(&self) -> bool {
        self.is_normal() && self.view_of_checkpoint(self.commit_min()).is_some()
    }

    /// Sets the peers whose release is known to track positions. Any other peer may vote with an
    /// empty log although it has state.
    pub fn set_current_peers(&mut self, peers: ReplicaSet) {
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.peers_with_positions = peers;
        }
    }

    /// Sets the disconnected peers that may be connected to another replica, and so take part in
    /// commits. An election that may lose ops first waits for absent peers, less the time for which
    /// this replica has already worked without them. For these peers, no time is deducted.
    pub fn set_linked_elsewhere(&mut self, peers: ReplicaSet) {
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.set_linked_elsewhere(peers, self.timers.now());
        }
    }

    /// Reports that the plane's state is not the result of the group's log. The replica drops its
    /// log, and a primary steps down. It has no effect if the log is durable.
    pub fn detach<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        let mut cx = Context { plane, out };
        if self.in_memory.is_some() && self.halted.is_none() {
            let was_primary = self.leads();
            self.detach_log(&mut cx);
            // The ops that it acknowledged in this view are gone with the log. It must have them
            // again before it is a member.
            self.views.raise_head_at_view_start(self.op_head);
            if was_primary {
                self.enter_view_change(self.view().next(), &mut cx);
            }
            self.finish_call(&mut cx);
        }
    }

    /// Ends the detachment. Call it when the plane's state is the result of op 0 of the group's
    /// log, or just before [`Replica::install_floor`], which reports that transferred state is the
    /// result of a later op.
    pub fn attach(&mut self) {
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.attach();
        }
        self.timers.wake_at(self.timers.now() + 1);
    }

    /// Drops the log and ends membership, but remembers the old position for an election.
    pub(super) fn detach_log<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let view = self.position().view;
        let applied = self.applied_with_header();
        let Some(in_memory) = self.in_memory.as_mut().filter(|it| !it.is_detached()) else {
            return;
        };
        in_memory.detach(view, applied);
        in_memory.end_membership(self.views.view());
        in_memory.clear_position();
        self.abandon_merged_log();
        match &mut self.role {
            Role::Primary(primary) => {
                // Clients learn that the outcome of their prepares is unknown.
                primary.release_clients(cx.out);
                primary.pipeline.clear();
            }
            Role::ViewChange(election) => election.forget_votes(),
            Role::Recovering { .. } | Role::Backup { .. } => {}
        }
        let removed = self.log.remove_from(self.commit_min().next()).into_iter();
        let removed: Vec<_> = removed.map(|stored| stored.message).collect();
        cx.plane.truncated(Op(1), &removed);
        self.log = Log::new(Op(1));
        self.commit.install(Applied::NOTHING);
    }

    /// Returns the applied op, with its header taken from the log if the log has it.
    fn applied_with_header(&self) -> Applied {
        let applied = *self.commit.applied();
        let header = self.log.header(applied.op).copied().or(applied.header);
        Applied { header, ..applied }
    }

    pub(super) fn position(&self) -> Position {
        let position = |it: &InMemory| it.position(&self.log, self.commit.applied());
        self.in_memory.as_deref().map(position).unwrap_or_default()
    }

    /// Returns the end of the hash chain above the applied op.
    pub(super) fn hash_chain_end(&self) -> Op {
        self.log
            .hash_chain_end(self.commit_min(), self.commit.applied().identity)
    }

    /// Updates the position and the membership of a Normal replica from its log.
    pub(super) fn advance_position(&mut self) {
        if self.is_normal()
            && !self.is_transferring()
            && let Some(in_memory) = &mut self.in_memory
        {
            in_memory.advance(&self.log, self.commit.applied(), &self.views);
        }
    }

    /// Whether the position covers `op` in this view. It is always true if the log is durable.
    pub(super) fn position_covers(&self, op: Op) -> bool {
        let covers = |it: &InMemory| it.position_covers(self.view(), op);
        self.in_memory.as_deref().is_none_or(covers)
    }

    /// Whether a `StartView` may be older than acknowledgements that this replica has forgotten.
    /// One that echoes the replica's incarnation answers a probe of this boot, and so is not.
    pub(super) fn may_predate_crash(&self, header: &StartViewHeader) -> bool {
        let in_memory = self.in_memory.as_ref();
        self.views.head_at_view_start().is_none()
            && in_memory.is_some_and(|it| it.may_have_forgotten(header.frame.view()))
            && header.incarnation() != self.config.incarnation
    }

    /// Whether a `StartView` is newer than everything that this replica knows about the log, and so
    /// overrules its commit point. With logs in memory, a later view may lack committed ops.
    pub(super) fn is_commit_point_overruled_by(&self, header: &StartViewHeader) -> bool {
        let is_answer = self.views.head_at_view_start().is_none()
            && header.incarnation() == self.config.incarnation;
        self.in_memory.is_some() && (header.frame.view() > self.views.log_view() || is_answer)
    }

    /// Whether the log of a `StartView`, which ends at `head`, lacks or contradicts the applied op.
    pub(super) fn new_log_lacks_applied_op(&self, adoption: &Adoption, head: Op) -> bool {
        let applied = self.commit_min();
        let differs = self.applied_identity().is_some_and(|identity| {
            let listed = adoption.at(applied).map(|it| it.frame.checksum());
            let child = adoption.at(applied.next());
            listed.is_some_and(|listed| !listed.is_zero() && listed != identity)
                || child.is_some_and(|child| !has_parent(child, identity))
        });
        self.in_memory.is_some() && (head < applied || differs)
    }

    /// Whether a replica with its log in memory is installing transferred state. A later view may
    /// not have the op of that state, so the replica must not adopt or start one meanwhile.
    pub(super) fn is_installing_in_memory(&self) -> bool {
        self.in_memory.is_some() && self.transfer_stage == TransferStage::Installing
    }

    /// Lowers the commit point to `op`, because a later view may lack the ops above it.
    pub(super) fn lower_commit_max(&mut self, op: Op) {
        self.commit.reset(op);
        // The commit point that is due to be written to the superblock must drop too.
        self.acknowledged.persist_commit_at_most(op);
    }

    /// Updates the position when the replica becomes Normal in a view.
    pub(super) fn begin_normal(&mut self) {
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.begin_normal(self.commit.applied().op);
        }
    }
}
