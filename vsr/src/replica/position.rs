//! The place of a replica whose log is in memory.
//!
//! Such a replica restarts at a checkpoint of its owner. It is a *member*, and votes, only while it
//! remembers all that it acknowledged: after a clean stop, or once it holds the head of a view that
//! was announced since its crash.
//!
//! Its *position* is the last view whose announced head it has held, and the last op before the
//! first hole of its log. It acknowledges only what its position covers, so the highest position of
//! any quorum of members covers every committed op (see [`super::by_position`]).
//!
//! A replica is *detached* while its plane's state is not the result of its log: the group has
//! continued without ops that it applied, or nothing says which ops made that state. It then takes
//! no prepare until the primary's state is installed.

use biplane_wire::{Checksum, Message, Op, PrepareHeader, ReplicaId, StartViewHeader, View};

use super::by_position::ElectedByPosition;
use super::{Adoption, Context, Replica};
use crate::io::Output;
use crate::log::{Held, Log, Storage, Trust, chains};
use crate::peer_query::Position;
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::status::{Status, TransferStage};

/// What the owner of a replica whose log is in memory keeps across a restart, beside the applied op
/// and its identity.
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
    /// The replica has acknowledged nothing beyond them.
    pub is_member: bool,
    /// The plane has state, and nothing says which ops made it.
    pub is_detached: bool,
}

/// The applied op of a detached replica, at which it still stands if it has to lead.
#[derive(Clone, Copy, Debug)]
pub(super) struct Base {
    pub(super) position: Position,
    pub(super) identity: Option<Checksum>,
    pub(super) header: Option<PrepareHeader>,
}

/// The state that only a replica with its log in memory has.
#[derive(Clone, Debug)]
pub(crate) struct InMemory {
    /// The view of the position.
    pub(super) view: View,
    /// Every op up to here is applied, or held and known to be of this view.
    pub(super) held: Op,
    /// The view in which it started, while it may have forgotten acknowledgements.
    pub(super) forgot_in: Option<View>,
    pub(super) detached: Option<Box<Base>>,
    /// Peers that are known to hold positions too.
    pub(super) current: ReplicaSet,
    /// The tick at which each absent peer lost its link.
    pub(super) absent_since: Vec<(ReplicaId, u64)>,
    /// Tick at which it last stopped working in a view.
    pub(super) worked_until: u64,
    /// Tick since which it has had a quorum and no primary.
    pub(super) quorum_since: Option<u64>,
    /// Tick from which it may pass its turn as primary-elect on again.
    pub(super) may_pass_at: u64,
    pub(super) elected: Option<ElectedByPosition>,
}

impl Replica {
    /// Declares the log of a replica that was just opened, with an empty one, to be in memory.
    ///
    /// # Panics
    ///
    /// When the replica has no peers.
    pub fn resume(&mut self, resume: Resume) {
        assert!(self.config.replica_count > 1, "positions are for groups");
        if !self.is_normal() {
            self.log_view = self.log_view.max(resume.log_view).max(resume.view);
            self.view = self.view.max(self.log_view);
            self.log_lost = true;
        }
        if self.config.incarnation == 0 {
            self.config.incarnation = u128::from(self.prng.next_u64()) << 1 | 1;
        }
        let is_member = resume.is_member && !resume.is_detached;
        self.in_memory = Some(Box::new(InMemory {
            view: if self.is_normal() {
                self.view
            } else {
                resume.view
            },
            held: self.commit_min,
            forgot_in: (!is_member).then_some(self.view),
            detached: resume.is_detached.then(|| Box::new(self.base(View(0)))),
            current: ReplicaSet::EMPTY,
            absent_since: Vec::new(),
            worked_until: 0,
            quorum_since: None,
            may_pass_at: 0,
            elected: None,
        }));
        self.commit_min_header = resume.applied;
        let times = resume.prepares.iter().map(Message::header::<PrepareHeader>);
        let times = times.chain(&resume.applied).map(PrepareHeader::timestamp);
        self.last_timestamp = times.fold(self.last_timestamp, u64::max);
        for message in resume.prepares {
            self.op_head = message.header::<PrepareHeader>().op();
            self.log.insert(Held {
                message,
                number: 0,
                storage: Storage::Memory,
                trust: Trust::Verified,
                forward_due: false,
                acknowledge_due: false,
            });
        }
    }

    /// What [`Replica::resume`] needs to continue exactly here.
    #[must_use]
    pub fn suspend(&self) -> Resume {
        let ops = self.commit_min.0 + 1..=self.last_chained().0;
        let held = ops.filter_map(|op| self.log.held(Op(op)));
        Resume {
            view: self.position().view,
            log_view: self.log_view,
            applied: self.applied_header(),
            prepares: held.map(|held| held.message.clone()).collect(),
            is_member: self.is_member(),
            is_detached: self.is_detached(),
        }
    }

    /// Whether the replica remembers all that it acknowledged, and so votes.
    #[must_use]
    pub fn is_member(&self) -> bool {
        let in_memory = self.in_memory.as_ref();
        !self.is_amnesic() && in_memory.is_none_or(|it| it.forgot_in.is_none())
    }

    /// Whether the plane's state is not the result of this log, and has to be replaced.
    #[must_use]
    pub fn is_detached(&self) -> bool {
        let in_memory = self.in_memory.as_ref();
        in_memory.is_some_and(|it| it.detached.is_some())
    }

    /// The view in which a checkpoint at the applied op `op` is a position, if that is the last one
    /// that this replica adopted. Otherwise the checkpoint keeps the view of the one before.
    #[must_use]
    pub fn view_of_checkpoint(&self, op: Op) -> Option<View> {
        let head = self.view_head.filter(|_| !self.is_detached())?;
        (op >= head).then_some(self.log_view)
    }

    /// Whether the replica works in a view and has applied all that the view inherited. Until then
    /// its state may lack what an earlier primary acknowledged.
    #[must_use]
    pub fn has_applied_view(&self) -> bool {
        self.is_normal() && self.view_of_checkpoint(self.commit_min).is_some()
    }

    /// Says which peers are known to hold positions: see [`Standing::has_positions`]. Any other may
    /// vote with an empty log although it has state.
    ///
    /// [`Standing::has_positions`]: crate::Standing::has_positions
    pub fn set_current_peers(&mut self, peers: ReplicaSet) {
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.current = peers;
        }
    }

    /// The owner has found that the plane's state is not the result of the group's log. The replica
    /// drops its log, and a primary steps down. No effect where the log is durable.
    pub fn detach<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        let mut cx = Context { plane, out };
        if self.in_memory.is_some() && self.halted.is_none() {
            let was_primary = self.leads();
            self.detach_log(&mut cx);
            // What it acknowledged in this view went with the log.
            self.view_head = self.view_head.map(|head| head.max(self.op_head));
            if was_primary {
                self.enter_view_change(self.view.next(), &mut cx);
            }
            self.settle(&mut cx);
        }
    }

    /// The plane's state is the result of op 0 of the group's log, or an install is about to make
    /// it that of a later op with [`Replica::install_floor`].
    pub fn attach(&mut self) {
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.detached = None;
        }
        self.timers.wake_at(self.timers.now() + 1);
    }

    pub(super) fn detach_log<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let (base, view) = (self.base(self.position().view), self.view);
        let Some(in_memory) = self.in_memory.as_mut().filter(|it| it.detached.is_none()) else {
            return;
        };
        in_memory.detached = Some(Box::new(base));
        in_memory.forgot_in.get_or_insert(view);
        (in_memory.view, in_memory.held) = (View(0), Op::ZERO);
        self.release_clients(cx);
        self.pipeline.clear();
        self.abandon_election();
        let removed = self.log.remove_from(self.commit_min.next()).into_iter();
        let removed: Vec<_> = removed.map(|held| held.message).collect();
        cx.plane.truncated(Op(1), &removed);
        self.log = Log::new(Op(1));
        self.commit_min = Op::ZERO;
        self.commit_min_checksum = Some(Checksum::ZERO);
        self.commit_min_header = None;
    }

    fn base(&self, view: View) -> Base {
        Base {
            position: Position::new(view, self.commit_min),
            identity: self.commit_min_checksum,
            header: self.applied_header(),
        }
    }

    fn applied_header(&self) -> Option<PrepareHeader> {
        let held = self.log.header(self.commit_min).copied();
        held.or(self.commit_min_header)
    }

    pub(super) fn position(&self) -> Position {
        match self.in_memory.as_deref() {
            None => Position::default(),
            Some(InMemory {
                detached: Some(base),
                ..
            }) => base.position,
            Some(in_memory) => Position::new(in_memory.view, self.last_chained()),
        }
    }

    /// The end of the hash chain above the applied op. An entry that a later view has yet to
    /// confirm counts, since it may have been acknowledged.
    pub(super) fn last_chained(&self) -> Op {
        let (mut op, mut identity) = (self.commit_min, self.commit_min_checksum);
        while let Some(held) = self.log.held(op.next())
            && held.trust != Trust::Stray
            && identity.is_none_or(|below| chains(held.header(), below))
        {
            (op, identity) = (op.next(), Some(held.checksum()));
        }
        op
    }

    /// Follows the log of a replica that works in a view with its position and membership.
    pub(super) fn advance_position(&mut self) {
        let is_working = self.status == Status::Normal && !self.is_transferring();
        let Some(in_memory) = self.in_memory.as_deref_mut() else {
            return;
        };
        if !is_working || in_memory.detached.is_some() {
            return;
        }
        let mut held = in_memory.held.max(self.commit_min);
        while let Some(next) = self.log.header(held.next())
            && (held > self.commit_min
                || self.commit_min_checksum.is_none_or(|it| chains(next, it)))
        {
            held = held.next();
        }
        in_memory.held = held;
        if self.view_head.is_some_and(|head| held >= head) {
            (in_memory.view, in_memory.forgot_in) = (self.view, None);
        }
    }

    /// Whether the position covers `op` in this view; always where the log is durable.
    pub(super) fn position_covers(&self, op: Op) -> bool {
        let covers = |it: &InMemory| it.detached.is_none() && it.view == self.view && op <= it.held;
        self.in_memory.as_deref().is_none_or(covers)
    }

    /// Entries from `op` on have left the log, or are in doubt.
    pub(super) fn lower_held(&mut self, op: Op) {
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.held = in_memory.held.min(Op(op.0 - 1));
        }
    }

    /// Whether an announcement may be older than acknowledgements that this replica has forgotten.
    pub(super) fn may_predate_crash(&self, header: &StartViewHeader) -> bool {
        let forgot_in = self.in_memory.as_ref().and_then(|it| it.forgot_in);
        self.view_head.is_none()
            && forgot_in.is_some_and(|view| header.frame.view() <= view)
            && header.incarnation() != self.config.incarnation
    }

    /// Whether an announcement is younger than all that this replica knows of the log, and so
    /// overrules it: without durable logs a view may continue without committed ops.
    pub(super) fn is_overruled_by(&self, header: &StartViewHeader) -> bool {
        let is_answer = self.view_head.is_none() && header.incarnation() == self.config.incarnation;
        self.in_memory.is_some() && (header.frame.view() > self.log_view || is_answer)
    }

    /// Whether an announced log lacks the applied op.
    pub(super) fn lacks_applied(&self, adoption: &Adoption) -> bool {
        let applied = self.commit_min;
        let differs = self.applied_identity().is_some_and(|identity| {
            let named = adoption.at(applied).map(|it| it.frame.checksum());
            let child = adoption.at(applied.next());
            named.is_some_and(|named| !named.is_zero() && named != identity)
                || child.is_some_and(|child| !chains(child, identity))
        });
        self.in_memory.is_some() && (adoption.head < applied || differs)
    }

    /// Whether an install is under way whose op may not be one of a later view's log.
    pub(super) fn is_installing_in_memory(&self) -> bool {
        self.in_memory.is_some() && self.transfer_stage == TransferStage::Installing
    }

    /// Forgets the commit point above `op`, which a later view need not have.
    pub(super) fn lower_commit_max(&mut self, op: Op) {
        self.commit_max = op;
        self.commit_logged = self.commit_logged.min(op);
        self.holes_to_record = self.holes_to_record.min(op);
    }

    /// The replica begins to work in a view whose log ends at `head`.
    pub(super) fn note_view_head(&mut self, head: Op) {
        (self.view_head, self.hears_all_first) = (Some(head), false);
        self.lower_held(self.commit_min.next());
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.quorum_since = None;
        }
    }

    /// The replica is about to change its status.
    pub(super) fn note_end_of_work(&mut self) {
        if let (Status::Normal, Some(in_memory)) = (self.status, &mut self.in_memory) {
            in_memory.worked_until = self.timers.now();
        }
    }

    pub(super) fn note_link(&mut self, peer: ReplicaId, is_connected: bool) {
        if let Some(in_memory) = &mut self.in_memory {
            let (absent, now) = (&mut in_memory.absent_since, self.timers.now());
            absent.retain(|it| it.0 != peer);
            absent.extend((!is_connected).then_some((peer, now)));
        }
    }
}
