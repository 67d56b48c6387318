//! The handlers of a replica that may have lost its durable state, and the answers to peers'
//! queries. [`crate::role::amnesia`] describes the recovery.

use biplane_wire::{
    Command, Message, Op, RepairRangeReplyHeader, ReplicaId, RequestPreparesHeader,
    RequestStateTransferHeader, StateTransferTargetHeader, View,
};

use super::{Context, Replica};
use crate::config::{Boot, Config, OpenError};
use crate::constants::{PIPELINE_MAX, VIEW_LAST};
use crate::io::{Output, RoleChange};
use crate::peer_query::{Membership, PeerQuery, Standing};
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::role::Role;
use crate::role::amnesia::{Amnesia, Entry, FirstBoot};
use crate::status::Status;
use crate::timeout::TimerName;
use crate::unready::Unready;

impl Replica {
    /// As [`Replica::open`] with [`crate::Start::Used`], for a replica that may have lost its
    /// durable state. `extent` is how far the plane's state reaches, 0 without any.
    ///
    /// The owner makes a mark of this durable and calls [`Replica::amnesia_marked`]. It hands
    /// frames to [`Replica::answer_query`] and [`Replica::take_answer`], clears the mark when
    /// [`Replica::is_refilled`], and then calls [`Replica::end_amnesia`].
    ///
    /// # Errors
    ///
    /// As [`Replica::open`].
    ///
    /// # Panics
    ///
    /// When the replica has no peers, or the start is not that of a used replica.
    pub fn open_amnesic(
        config: Config,
        boot: Boot,
        first_boot: FirstBoot,
        extent: u64,
    ) -> Result<Self, OpenError> {
        let mut replica = Self::open(config, boot)?;
        replica.ensure_incarnation();
        let is_empty = replica.standing(extent).is_empty;
        let Role::Recovering { amnesia, .. } = &mut replica.role else {
            panic!("an amnesic replica starts as a used one, with peers");
        };
        *amnesia = Some(Box::new(Amnesia::new(
            first_boot,
            is_empty,
            replica.prng.next_u64(),
        )));
        replica.timers.start_for(TimerName::Probe, 1);
        Ok(replica)
    }

    /// A replica that may have forgotten must tell the answers to this boot's probes from others.
    pub(super) fn ensure_incarnation(&mut self) {
        if self.config.incarnation == 0 {
            self.config.incarnation = u128::from(self.prng.next_u64()) << 1 | 1;
        }
    }

    /// Whether the replica may have forgotten, and so neither votes nor leads.
    #[must_use]
    pub fn is_amnesic(&self) -> bool {
        self.role.amnesia().is_some()
    }

    /// The owner's mark is durable.
    pub fn amnesia_marked<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        if let Some(amnesia) = self.role.amnesia_mut() {
            amnesia.note_marked();
        }
        let mut cx = Context { plane, out };
        self.conclude_query(&mut cx);
        self.settle(&mut cx);
    }

    /// For an owner that compares settings with its peers: of the peers that take reports, an
    /// amnesic replica counts only the answers of `peers`, and without `may_conclude` it waits
    /// whatever they say. At first it trusts all.
    pub fn trust<P: Plane>(
        &mut self,
        peers: ReplicaSet,
        may_conclude: bool,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        if let Some(amnesia) = self.role.amnesia_mut().filter(|_| self.halted.is_none()) {
            amnesia.trust(peers, may_conclude);
            let mut cx = Context { plane, out };
            self.conclude_query(&mut cx);
            self.settle(&mut cx);
        }
    }

    /// Whether an amnesic replica holds, durably, every op that it may have acknowledged.
    #[must_use]
    pub fn is_refilled(&self) -> bool {
        if self.role.amnesia().and_then(Amnesia::vacancy).is_some() {
            return true;
        }
        let Some(head) = self.applied_refill_head() else {
            return false;
        };
        let first = self.log.first().unwrap_or(head);
        let is_written = |op| self.log.held(Op(op)).is_none_or(|held| held.is_durable());
        !self.is_transferring()
            && !self.orders.is_partial
            && !self.is_detached()
            && self.view_is_durable()
            && self.log_view_is_durable()
            && self.superblock.durable().commit >= head
            && (first.0..=head.0).rev().all(is_written)
    }

    /// Whether an amnesic replica has found all replicas empty, and too few of them remember to
    /// prove that nothing was ever committed.
    #[must_use]
    pub fn may_have_lost_all(&self) -> bool {
        self.role.amnesia().is_some_and(|amnesia| {
            amnesia.vacancy().is_some()
                && !amnesia.is_blank()
                && amnesia.query().members() < self.quorums.nack
        })
    }

    /// How far the state of the peers that answered an amnesic replica reached, at most.
    #[must_use]
    pub fn extent_of_peers(&self) -> u64 {
        let amnesia = self.role.amnesia();
        let answers = amnesia.into_iter().flat_map(|it| it.query().answers());
        answers.filter_map(|it| it.extent).max().unwrap_or(0)
    }

    /// The owner's mark is gone: the replica is a member.
    pub fn end_amnesia<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        let Some(amnesia) = self.role.take_amnesia() else {
            return;
        };
        let mut cx = Context { plane, out };
        if let Role::Recovering { probe, .. } = &mut self.role {
            probe.forget_attempts();
        }
        match amnesia.vacancy() {
            Some(Entry::FirstView) => {
                self.timers.stop(TimerName::Probe);
                self.start_normal();
                let view = self.view();
                cx.out.push(Output::Role(match self.leads() {
                    true => RoleChange::Primary { view },
                    false => RoleChange::Backup { view },
                }));
            }
            Some(Entry::Election) => self.enter_view_change(self.view().next(), &mut cx),
            Some(Entry::Probe) => self.timers.start_for(TimerName::Probe, 1),
            None => {}
        }
        self.settle(&mut cx);
    }

    /// The answer to a peer's query; `None` when the frame asks for a transfer. `extent` is how far
    /// the plane's state reaches.
    #[must_use]
    pub fn answer_query(
        &self,
        request: &RequestStateTransferHeader,
        extent: u64,
    ) -> Option<Message> {
        let mut standing = self.standing(extent);
        if PeerQuery::is_for_positions(request) {
            standing.position = Some(self.position());
            let asker = request.frame.replica();
            standing.view = match &self.in_memory {
                // Only an answer from the asker's view counts, and no election is in view 0.
                Some(log) if log.is_outranked(asker, self.timers.now()) => View(0),
                _ => self.superblock.durable().view,
            };
        }
        standing.answer(&self.config, request)
    }

    /// The same for a plane without state outside the log, which tells its peers `note` instead.
    #[must_use]
    pub fn answer_query_with(
        &self,
        request: &RequestStateTransferHeader,
        note: u64,
    ) -> Option<Message> {
        let standing = Standing {
            extent: Some(note),
            ..self.standing(0)
        };
        standing.answer(&self.config, request)
    }

    /// The answer to a query of [`PeerQuery::for_read`], whose read is to wait for `op`.
    #[must_use]
    pub fn answer_read_query(
        &self,
        request: &RequestStateTransferHeader,
        op: Op,
    ) -> Option<Message> {
        let standing = Standing {
            commit_max: op,
            ..self.standing(0)
        };
        standing.answer(&self.config, request)
    }

    fn standing(&self, extent: u64) -> Standing {
        Standing {
            view: self.view(),
            commit_max: self.reported_commit(),
            membership: match self.role.amnesia() {
                None if self.is_member() => Membership::Member,
                Some(amnesia) if amnesia.is_blank() => Membership::Blank,
                _ => Membership::Amnesic,
            },
            is_empty: self.op_head.max(self.commit_max()) == Op::ZERO
                && extent == 0
                && !self.is_detached(),
            is_normal: self.is_normal(),
            extent: Some(extent),
            has_positions: true,
            takes_reports: true,
            keeps_views: !self.is_amnesic(),
            position: None,
        }
    }

    /// Whether a frame answers a query of this replica, and so is for [`Replica::take_answer`].
    #[must_use]
    pub fn is_answer(&self, header: &StateTransferTargetHeader) -> bool {
        let amnesic = self.role.amnesia().map(Amnesia::query);
        let census = self.census().map(|census| census.query());
        let mut queries = [amnesic, self.forced_query(), census].into_iter().flatten();
        queries.any(|query| query.read(&self.config, header).is_some())
    }

    /// A peer's answer to a query of this replica.
    pub fn take_answer<P: Plane>(
        &mut self,
        header: &StateTransferTargetHeader,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        if self.halted.is_some() || header.frame.view() > VIEW_LAST {
            return;
        }
        let mut cx = Context { plane, out };
        if let Some(amnesia) = self.role.amnesia_mut()
            && amnesia.take_answer(&self.config, header)
        {
            self.conclude_query(&mut cx);
        }
        if let Some(forced) = &mut self.orders.forced {
            forced.take_answer(&self.config, header);
        }
        self.take_position(header, &mut cx);
        self.settle(&mut cx);
    }

    /// A RangeEvicted frame, which may say that an older peer has no log.
    pub fn take_range_evicted(&mut self, header: &RepairRangeReplyHeader) {
        if let Some(amnesia) = self.role.amnesia_mut() {
            amnesia.take_range_evicted(header);
        }
    }

    /// The probe timer of an amnesic replica. It never runs out.
    pub(super) fn on_amnesic_timer<P>(&mut self, cx: &mut Context<'_, P>) {
        self.timers.start(TimerName::Probe);
        if self.role.amnesia().is_some_and(Amnesia::is_following) {
            return self.broadcast_request_start_view(cx.out);
        }
        self.peers
            .reachable()
            .iter()
            .for_each(|peer| self.ask_peer(peer, cx));
        self.conclude_query(cx);
    }

    /// A peer was connected. A group that may be new asks at once, which is before it answers:
    /// replicas that start together then see each other blank.
    pub(super) fn ask_new_peer<P>(&mut self, peer: ReplicaId, cx: &mut Context<'_, P>) {
        if self.role.amnesia().is_some_and(Amnesia::may_be_first_boot) {
            self.ask_peer(peer, cx);
        }
    }

    fn ask_peer<P>(&self, to: ReplicaId, cx: &mut Context<'_, P>) {
        let Some(amnesia) = self.role.amnesia().filter(|it| it.is_querying()) else {
            return;
        };
        let query = amnesia.query();
        if to == self.config.replica || query.answered().contains(to) {
            return;
        }
        // A replica that may lead asks for the log first, so that both answers are here together.
        if amnesia.is_blank() && self.is_primary_by_index() {
            let mut header = RequestPreparesHeader::new(Command::RequestPrepares);
            header.frame.set_cluster(self.config.cluster);
            header.frame.set_replica(self.config.replica);
            header.set_group(self.config.group);
            header.set_nonce(query.nonce());
            header.set_from_op(Op(1));
            header.set_to_op(Op(PIPELINE_MAX));
            self.send(to, Message::sealed(header, &[]), cx.out);
        }
        self.send(to, query.request(&self.config), cx.out);
    }

    /// Ends the query when the answers suffice.
    fn conclude_query<P>(&mut self, cx: &mut Context<'_, P>) {
        let (view, is_detached, now) = (self.view(), self.is_detached(), self.timers.now());
        let Role::Recovering {
            probe,
            amnesia: Some(amnesia),
        } = &mut self.role
        else {
            return;
        };
        let Some(floor) = amnesia.conclude(&self.config, self.quorums, view, is_detached, now)
        else {
            return;
        };
        self.views.raise(floor);
        probe.move_to(&self.config, floor);
        if amnesia.is_following() {
            // If this replica led that view, its probe makes the others elect at once.
            self.timers.start(TimerName::Probe);
            self.broadcast_request_start_view(cx.out);
        }
    }

    /// The op through which an amnesic backup has to hold everything, once it has applied it.
    fn applied_refill_head(&self) -> Option<Op> {
        let head = self.role.amnesia()?.refill_head()?;
        (self.is_normal() && self.commit_min() >= head).then_some(head)
    }

    /// Has the commit point recorded once the refill has reached its head.
    pub(super) fn record_refill(&mut self) {
        if let Some(head) = self.applied_refill_head() {
            self.acknowledged.record_at_least(head);
        }
    }

    /// Why the consensus core cannot be relied on now. Lag and contact are the owner's to judge.
    #[must_use]
    pub fn unready(&self) -> Option<Unready> {
        if let Some(amnesia) = self.role.amnesia() {
            return Some(amnesia.unready(self.is_normal(), self.quorums));
        }
        match self.role.status() {
            Status::Normal if self.is_transferring() => Some(Unready::Transferring),
            Status::Normal if !self.is_member() => Some(Unready::Refilling),
            Status::Normal => None,
            Status::ViewChange | Status::Recovering => Some(Unready::NoPrimary),
        }
    }
}
