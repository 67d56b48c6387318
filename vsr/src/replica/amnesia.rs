//! The handlers of an amnesic replica, which may have lost its durable state, and every replica's
//! answers to peer queries.
//!
//! An amnesic replica queries its peers for their views, follows the current primary, and votes
//! again only once it is refilled. Meanwhile its caller keeps an *amnesia marker* on disk, so that
//! a restart does not end the recovery. If the whole group turns out to be empty, the replica has a
//! `JoinMode` instead of a refill. [`crate::role::amnesia`] has an example.

use biplane_wire::{
    Command, Message, Op, RepairRangeReplyHeader, ReplicaId, RequestPreparesHeader,
    RequestStateTransferHeader, StateTransferTargetHeader, View,
};

use super::{Context, Replica};
use crate::config::{Boot, Config, OpenError};
use crate::constants::{PIPELINE_MAX, VIEW_MAX};
use crate::io::{Output, RoleChange};
use crate::peer_query::{Membership, PeerQuery, Standing};
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::role::Role;
use crate::role::amnesia::{Amnesia, FirstBoot, JoinMode};
use crate::status::Status;
use crate::timeout::TimerName;
use crate::unready::Unready;

impl Replica {
    /// Like [`Replica::open`] with [`crate::Start::Used`], for a replica that may have lost its
    /// durable state. `extent` is how far the plane's state reaches, or 0 if it has none.
    ///
    /// The caller writes a durable marker and calls [`Replica::amnesia_marked`]. It passes frames
    /// to [`Replica::answer_query`] and [`Replica::take_answer`]. When [`Replica::is_refilled`] is
    /// true, it removes the marker and calls [`Replica::end_amnesia`].
    ///
    /// # Errors
    ///
    /// As [`Replica::open`].
    ///
    /// # Panics
    ///
    /// If the replica has no peers, or the start is not [`crate::Start::Used`].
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

    /// Chooses an incarnation if the caller gave none. A replica that may have lost data must
    /// distinguish the answers to this boot's probes from older ones.
    pub(super) fn ensure_incarnation(&mut self) {
        if self.config.incarnation == 0 {
            self.config.incarnation = u128::from(self.prng.next_u64()) << 1 | 1;
        }
    }

    /// Whether the replica may have lost its durable state, and so neither votes nor leads.
    #[must_use]
    pub fn is_amnesic(&self) -> bool {
        self.role.amnesia().is_some()
    }

    /// Reports that the caller's amnesia marker is durable, so that the recovery may proceed.
    pub fn amnesia_marked<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        if let Some(amnesia) = self.role.amnesia_mut() {
            amnesia.on_marker_durable();
        }
        let mut cx = Context { plane, out };
        self.conclude_query(&mut cx);
        self.finish_call(&mut cx);
    }

    /// Restricts whose answers an amnesic replica counts, for a caller that first compares its
    /// settings with its peers'. Among the peers that exchange node reports, only `peers` count.
    /// While `may_conclude` is false, the query does not end, whatever the answers are. Initially
    /// all peers count.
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
            self.finish_call(&mut cx);
        }
    }

    /// Whether an amnesic replica durably has every op that it may have acknowledged.
    #[must_use]
    pub fn is_refilled(&self) -> bool {
        if self.role.amnesia().and_then(Amnesia::join_mode).is_some() {
            return true;
        }
        let Some(head) = self.applied_refill_head() else {
            return false;
        };
        let first = self.log.first().unwrap_or(head);
        let is_written = |op| {
            self.log
                .entry(Op(op))
                .is_none_or(|entry| entry.is_durable())
        };
        !self.is_transferring()
            && !self.controls.has_partial_state
            && !self.is_detached()
            && self.view_is_durable()
            && self.log_view_is_durable()
            && self.superblock.durable().commit >= head
            && (first.0..=head.0).rev().all(is_written)
    }

    /// Whether an amnesic replica has found all replicas empty, and too few of them are members to
    /// prove that nothing was ever committed.
    #[must_use]
    pub fn may_have_lost_all(&self) -> bool {
        self.role.amnesia().is_some_and(|amnesia| {
            amnesia.join_mode().is_some()
                && !amnesia.is_blank()
                && amnesia.query().members() < self.quorums.nack
        })
    }

    /// Ends the recovery, after the caller has removed its marker. The replica may vote again. If
    /// its log is in memory and it [may have lost all](Self::may_have_lost_all), it goes on like a
    /// replica that has crashed.
    pub fn end_amnesia<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) {
        let may_have_lost_all = self.may_have_lost_all();
        let view = self.view();
        let Some(amnesia) = self.role.take_amnesia() else {
            return;
        };
        let mut join_mode = amnesia.join_mode();
        // As a member, this replica would help to elect a primary that assumes no loss. That view
        // would begin without an offset jump, and give the offsets of lost messages to new ones.
        if let Some(in_memory) = self.in_memory.as_mut().filter(|_| may_have_lost_all) {
            in_memory.end_membership(view);
            // To start in view 0 would make it a member again.
            if join_mode == Some(JoinMode::FirstView) {
                join_mode = Some(JoinMode::Probe);
            }
        }
        let mut cx = Context { plane, out };
        if let Role::Recovering { probe, .. } = &mut self.role {
            probe.forget_attempts();
        }
        match join_mode {
            Some(JoinMode::FirstView) => {
                self.timers.stop(TimerName::Probe);
                self.start_normal();
                let view = self.view();
                cx.out.push(Output::Role(if self.leads() {
                    RoleChange::Primary { view }
                } else {
                    RoleChange::Backup { view }
                }));
            }
            Some(JoinMode::Election) => self.enter_view_change(self.view().next(), &mut cx),
            Some(JoinMode::Probe) => self.timers.start_for(TimerName::Probe, 1),
            None => {}
        }
        self.finish_call(&mut cx);
    }

    /// Builds the answer to a peer's query. Returns `None` if the frame requests a real transfer.
    /// `extent` is how far the plane's state reaches.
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
                // Another peer has a higher position than the asker, so keep the asker from
                // counting this answer. It counts only answers from its own view, and no election
                // is in view 0.
                Some(log) if log.is_outranked(asker, self.timers.now()) => View(0),
                _ => self.superblock.durable().view,
            };
        }
        standing.answer(&self.config, request)
    }

    /// Like [`Replica::answer_query`], for a plane without state outside the log. In place of an
    /// extent it sends `detail`, a value whose meaning the caller defines.
    #[must_use]
    pub fn answer_query_with(
        &self,
        request: &RequestStateTransferHeader,
        detail: u64,
    ) -> Option<Message> {
        let standing = Standing {
            extent: Some(detail),
            ..self.standing(0)
        };
        standing.answer(&self.config, request)
    }

    /// Builds the answer to a query of [`PeerQuery::for_read`], by which a backup asks for the op
    /// that it must apply before it serves a read. That op is `op`.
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

    /// Returns the status that this replica reports to a query.
    fn standing(&self, extent: u64) -> Standing {
        Standing {
            view: self.view(),
            // This is `commit_max`, unless an operator has accepted the loss of commits that this
            // replica cannot supply.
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
            // This release tracks positions and exchanges node reports.
            has_positions: true,
            takes_reports: true,
            has_durable_views: !self.is_amnesic(),
            position: None,
        }
    }

    /// Whether a frame answers a query of this replica. If so, pass it to [`Replica::take_answer`].
    #[must_use]
    pub fn is_answer(&self, header: &StateTransferTargetHeader) -> bool {
        let amnesic = self.role.amnesia().map(Amnesia::query);
        let census = self.census().map(|census| census.query());
        let mut queries = [amnesic, self.forced_query(), census].into_iter().flatten();
        queries.any(|query| query.read(&self.config, header).is_some())
    }

    /// Handles a peer's answer to a query of this replica.
    pub fn take_answer<P: Plane>(
        &mut self,
        header: &StateTransferTargetHeader,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) {
        if self.halted.is_some() || header.frame.view() > VIEW_MAX {
            return;
        }
        let mut cx = Context { plane, out };
        if let Some(amnesia) = self.role.amnesia_mut()
            && amnesia.on_answer(&self.config, header)
        {
            self.conclude_query(&mut cx);
        }
        if let Some(forced) = &mut self.controls.forced_lead {
            forced.on_answer(&self.config, header);
        }
        self.on_position_answer(header, &mut cx);
        self.finish_call(&mut cx);
    }

    /// Handles a `RangeEvicted` frame, by which a peer says that it lacks the requested prepares.
    /// That may show that an Apache Iggy peer has no log.
    pub fn take_range_evicted(&mut self, header: &RepairRangeReplyHeader) {
        if let Some(amnesia) = self.role.amnesia_mut() {
            amnesia.on_range_evicted(header);
        }
    }

    /// Repeats the query or the probe of an amnesic replica. Unlike a member, it never gives up and
    /// starts an election.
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

    /// Queries a newly connected peer at once if the group may be new. The query is then sent
    /// before this replica answers the peer's, so replicas that start together see each other as
    /// blank.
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
        // An Apache Iggy peer's answer does not show whether it has a log. A replica that may lead
        // the first view asks for the log first, so that this answer arrives before the query can
        // end.
        if amnesia.is_blank() && self.is_primary_by_view_number() {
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
        let view = self.view();
        let is_detached = self.is_detached();
        let now = self.timers.now();
        let Role::Recovering {
            probe,
            amnesia: Some(amnesia),
        } = &mut self.role
        else {
            return;
        };
        let Some(min_view) = amnesia.conclude(&self.config, self.quorums, view, is_detached, now)
        else {
            return;
        };
        self.views.raise(min_view);
        probe.move_to(&self.config, min_view);
        if amnesia.is_following() {
            // If this replica was the primary of that view, its probe makes the others start an
            // election at once.
            self.timers.start(TimerName::Probe);
            self.broadcast_request_start_view(cx.out);
        }
    }

    /// Returns the head up to which an amnesic backup must refill, once it has applied that op.
    fn applied_refill_head(&self) -> Option<Op> {
        let head = self.role.amnesia()?.refill_head()?;
        (self.is_normal() && self.commit_min() >= head).then_some(head)
    }

    /// Requires the superblock to record the commit point once the refill has reached its head.
    pub(super) fn record_refill(&mut self) {
        if let Some(head) = self.applied_refill_head() {
            self.acknowledged.persist_commit_at_least(head);
        }
    }

    /// Returns why the replica is not ready, if consensus knows a reason. The caller checks lag and
    /// contact with a quorum itself.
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
