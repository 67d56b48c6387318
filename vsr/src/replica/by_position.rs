//! The election by position: how a group whose logs are in memory finds a primary when the votes
//! cannot decide, because too few replicas are members or their histories have forked.
//!
//! The primary-elect queries its peers' positions. An answer counts if its sender is durably in
//! this view, and so acknowledges nothing older. With a quorum of answers it passes its turn
//! to the replica with the highest position, or leads with its own log if that is itself.
//!
//! With a quorum of members nothing is lost. Without one, a replica that has not answered may hold
//! acknowledged ops that the others have forgotten, so the primary-elect waits for it, and then
//! reports a possible loss. That replica may only lack a link to the primary-elect. So a replica
//! that is no member compares its peers meanwhile, and then counts only for those not behind.

use biplane_wire::{Checksum, Op, PrepareHeader, ReplicaId, StateTransferTargetHeader, prepare};

use super::{Context, Replica};
use crate::log::Trust;
use crate::parts::commit::Applied;
use crate::parts::in_memory::{ElectedByPosition, InMemory};
use crate::peer_query::{Membership, Standing};
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::role::census::{Candidate, Census, best};
use crate::suffix_merge::{MergedLog, Vote};

/// View change timeouts for which a quorum that may have forgotten waits for the other replicas.
const ABSENT_TIMEOUTS: u64 = 12;
/// Those without a primary after which a replica that is no member compares its peers, and for
/// which the result holds.
const COMPARING_TIMEOUTS: u64 = 3;
/// Those for which the first election after a start waits for a better replica that still probes.
const PROBING_TIMEOUTS: u64 = 2;
/// The first op that a replica without a position may lead with. No log has op 1 then, so a peer
/// that is empty cannot get by without the state.
const BASE_OP_MIN: Op = Op(2);

impl Replica {
    /// How this replica was elected, once, if that was by position.
    pub fn take_election(&mut self) -> Option<ElectedByPosition> {
        self.in_memory.as_mut()?.elected.take()
    }

    pub(super) fn census(&self) -> Option<&Census> {
        self.role.election()?.census.as_deref()
    }

    /// Whether the merge of these votes may miss something that positions would show.
    pub(super) fn needs_positions(&self, votes: &[Vote], merged: &MergedLog, extent: u64) -> bool {
        let Some(in_memory) = &self.in_memory else {
            return false;
        };
        let own = self.config.replica;
        let is_known =
            |it: &Vote| it.replica == own || in_memory.current_peers.contains(it.replica);
        let hides_state = merged.head == Op::ZERO && (extent > 0 || !votes.iter().all(is_known));
        hides_state || may_have_forked(votes)
    }

    /// Queries `peers`, as far as their answers are needed: by a primary-elect, or by a replica
    /// that has no vote for a primary-elect that may be an older one.
    pub(super) fn ask_positions<P>(&mut self, peers: ReplicaSet, cx: &mut Context<'_, P>) {
        let Some(in_memory) = &self.in_memory else {
            return;
        };
        let (own, elect) = (self.config.replica, self.primary());
        let peers = match elect == own {
            true => peers.without(own),
            false if self.compares_peers() => peers.without(own),
            false if self.is_member() || in_memory.current_peers.contains(elect) => return,
            false => peers.minus(peers.without(elect)),
        };
        let Some(election) = self.role.election_mut() else {
            return;
        };
        let new_census = || Box::new(Census::new(self.prng.next_u64(), self.timers.now()));
        let census = election.census.get_or_insert_with(new_census);
        let request = census.query().request(&self.config);
        for to in peers.iter() {
            self.send(to, request.clone(), cx.out);
        }
    }

    pub(super) fn comparing_ticks(&self) -> u64 {
        COMPARING_TIMEOUTS * u64::from(self.config.timers.view_change_status)
    }

    fn compares_peers(&self) -> bool {
        let is_due = |log: &InMemory| {
            log.has_outranked() || log.without_primary(self.timers.now()) >= self.comparing_ticks()
        };
        !self.is_member() && self.in_memory.as_deref().is_some_and(is_due)
    }

    /// A peer is durably in this view change, so its answer would count now.
    pub(super) fn on_peer_in_view<P>(&mut self, peer: ReplicaId, cx: &mut Context<'_, P>) {
        match self.census() {
            None if !self.is_member() => self.ask_positions(self.peers.connected(), cx),
            Some(census) if !census.has_counted(peer) => {
                self.ask_positions(ReplicaSet::from_iter([peer]), cx);
            }
            _ => {}
        }
    }

    pub(super) fn take_position<P: Plane>(
        &mut self,
        header: &StateTransferTargetHeader,
        cx: &mut Context<'_, P>,
    ) {
        let Some(standing) = self
            .census()
            .and_then(|it| it.query().read(&self.config, header))
        else {
            return;
        };
        let candidate = self.candidate(header, &standing, cx.plane.extent());
        let compares = self.compares_peers();
        let until = self.timers.now() + self.comparing_ticks();
        let is_elect = self.is_primary_by_index();
        if (is_elect || compares)
            && let Some(census) = self
                .role
                .election_mut()
                .and_then(|election| election.census.as_mut())
        {
            census.note(candidate);
            let outranked = census.outranked(self.quorums.view_change);
            if compares
                && !outranked.is_empty()
                && let Some(in_memory) = &mut self.in_memory
            {
                in_memory.note_outranked(outranked, until);
            }
        }
        if is_elect {
            self.elect_by_position(cx);
        } else if candidate.replica == self.primary()
            && candidate.is_older_and_ahead
            && self.view_is_durable()
        {
            self.send_empty_vote(cx.out);
        }
    }

    fn candidate(
        &self,
        header: &StateTransferTargetHeader,
        standing: &Standing,
        own_extent: u64,
    ) -> Candidate {
        let position = standing.position;
        Candidate {
            replica: header.frame.replica(),
            position: position.unwrap_or_default(),
            extent: position.and(standing.extent).unwrap_or(0),
            is_member: standing.membership == Membership::Member,
            is_marked: !standing.keeps_views,
            is_in_view: standing.keeps_views && standing.view == self.view(),
            is_older_and_ahead: position.is_none()
                && standing.keeps_views
                && self.is_behind_older(standing, header.available(), own_extent),
        }
    }

    /// Whether an older replica should lead in place of this one, by its commit point or its state.
    fn is_behind_older(&self, older: &Standing, has_offered: bool, extent: u64) -> bool {
        let (own, commit) = (self.position().op, older.commit_max);
        let unknown = if has_offered { extent.max(1) } else { extent };
        let theirs = older.extent.unwrap_or(unknown);
        match (commit == Op::ZERO, self.is_member()) {
            (true, is_member) => theirs > extent && (own == Op::ZERO || !is_member),
            (false, _) if own == Op::ZERO => theirs >= extent,
            (false, true) => commit > own,
            // Its log may go on above its commit point, and this one's is lost.
            (false, false) => commit >= own,
        }
    }

    /// Leads or passes the turn on, if the answers suffice.
    pub(super) fn elect_by_position<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let Some(census) = self.census().filter(|_| self.is_primary_by_index()) else {
            return;
        };
        let own = Candidate {
            replica: self.config.replica,
            position: self.position(),
            extent: cx.plane.extent(),
            is_member: self.is_member(),
            is_marked: false,
            is_in_view: true,
            is_older_and_ahead: false,
        };
        let (now, timers) = (self.timers.now(), self.config.timers);
        let (age, all) = (census.age(now), census.with(own));
        let counted: Vec<_> = all.iter().copied().filter(|it| it.is_in_view).collect();
        let quorum = self.quorums.view_change;
        if counted.len() < quorum.into() || self.is_installing_in_memory() {
            return;
        }
        let winner = best(&counted, quorum);
        if winner != own.replica {
            return self.pass_turn_to(winner, cx);
        }
        let Some(in_memory) = &mut self.in_memory else {
            return;
        };
        let waited = in_memory.wait_with_quorum(now);
        let timeouts = |count: u64| count * u64::from(timers.view_change_status);
        let others = |is_wanted: fn(&Candidate) -> bool| {
            let everyone = ReplicaSet::all(self.config.replica_count);
            let known = all.iter().filter(|it| is_wanted(it));
            known.fold(everyone, |rest, it| rest.without(it.replica))
        };
        let missing = others(|it| it.is_in_view || it.is_marked);
        // One of so many is in every replication quorum.
        let has_members =
            counted.iter().filter(|it| it.is_member).count() >= self.quorums.nack.into();
        let may_lead = if !has_members {
            let earlier = if own.is_member {
                in_memory.normal_without(missing)
            } else {
                0
            };
            // The wait spans views, so it may end before a connected peer can answer in this one.
            let answer_ticks = timers.request_start_view.min(timers.view_change_status / 2);
            let is_connected = |peer| self.peers.connected().contains(peer);
            let expects_answer = age < answer_ticks.into() && missing.iter().any(is_connected);
            missing.is_empty() || !expects_answer && waited + earlier >= timeouts(ABSENT_TIMEOUTS)
        } else if self.views.hears_all_first() {
            // The folders may be copies of different ages, whose members have forgotten too.
            let has_waited = age >= timers.request_start_view.into();
            let is_awaited =
                |peer| self.peers.connected().contains(peer) && self.views.awaits(peer, has_waited);
            let unmarked: Vec<_> = all.iter().copied().filter(|it| !it.is_marked).collect();
            !others(|_| true).iter().any(is_awaited)
                && (best(&unmarked, quorum) == own.replica || waited >= timeouts(PROBING_TIMEOUTS))
        } else {
            true
        };
        if may_lead {
            let highest = all.iter().map(|it| it.position.op).max();
            let outcome = ElectedByPosition {
                may_have_lost: !has_members || self.are_old_copies(&counted),
                was_complete: missing.is_empty(),
                has_new_base: false,
            };
            self.lead_with_own_log(highest.unwrap_or_default(), outcome, cx);
        }
    }

    /// Whether the members among these started from old copies, and the newest replica is none of
    /// them: it has applied what they lack, or the owner has named it.
    fn are_old_copies(&self, counted: &[Candidate]) -> bool {
        let mut members = counted.iter().filter(|candidate| candidate.is_member);
        let mut others = counted.iter().filter(|candidate| !candidate.is_member);
        self.views.hears_all_first()
            && (members.all(|member| member.position.op < self.commit_min())
                || others.any(|other| self.views.awaits(other.replica, true)))
    }

    /// At most once in a probe interval: a replica that is about to stop passes its turn back.
    fn pass_turn_to<P>(&mut self, peer: ReplicaId, cx: &mut Context<'_, P>) {
        let interval = u64::from(self.config.timers.request_start_view);
        if let Some(in_memory) = &mut self.in_memory
            && in_memory.try_pass_turn(self.timers.now(), interval)
            && let Some(view) = self.next_view_of(peer, self.view())
        {
            self.enter_view_change(view, cx);
        }
    }

    /// Makes the log up to the position that of this view. State without a position gets one above
    /// the op `highest`.
    pub(super) fn lead_with_own_log<P: Plane>(
        &mut self,
        highest: Op,
        mut outcome: ElectedByPosition,
        cx: &mut Context<'_, P>,
    ) {
        let Some(in_memory) = &mut self.in_memory else {
            return;
        };
        let detached = in_memory.attach();
        if let Some(applied) = detached {
            self.commit.install(applied);
        }
        if self.last_chained() == Op::ZERO && (detached.is_some() || cx.plane.extent() > 0) {
            self.make_base(highest.next().max(BASE_OP_MIN), cx);
            outcome.has_new_base = true;
        }
        let (head, mut commit) = (self.last_chained(), self.commit_min());
        while commit < self.commit_max().min(head) && self.log.is_verified(commit.next()) {
            commit = commit.next();
        }
        for op in (self.commit_min().0 + 1..=head.0).map(Op) {
            self.log.set_trust(op, Trust::Verified);
        }
        let proven = self
            .log
            .header(head)
            .map_or(Op::ZERO, PrepareHeader::commit);
        // The pipeline keeps a place for the op that follows a loss.
        let places = self.config.limits.prepare_queue - u16::from(outcome.may_have_lost);
        let beyond_queue = head.0.saturating_sub(places.into());
        self.lower_commit_max(commit.max(proven).max(Op(beyond_queue)));
        self.elect_with_own_log(head, cx);
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.elected = Some(outcome);
        }
    }

    /// Begins a view that may have lost ops with the plane's op for that, before it is announced.
    pub(super) fn log_loss<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let elected = self.in_memory.as_ref().and_then(|log| log.elected);
        if elected.is_some_and(|outcome| outcome.may_have_lost)
            && let Some(request) = cx.plane.after_loss(self.config.group)
        {
            let op = self.prepare_request(request, None, cx);
            self.views.raise_start_head(op);
        }
    }

    /// Calls the plane's state the result of `op`, with an identity that no other state has.
    fn make_base<P: Plane>(&mut self, op: Op, cx: &mut Context<'_, P>) {
        let parent = Checksum::of(&self.prng.next_u64().to_le_bytes());
        let header = cx.plane.no_op(self.config.group).map(|request| {
            let mut header = self.next_header(&request);
            header.set_op(op);
            header.set_commit(Op(op.0 - 1));
            header.set_parent(parent);
            *prepare::build(request, header).header::<PrepareHeader>()
        });
        if self.log.reaches(Op(1)) {
            self.cut(Op(1), cx);
        }
        self.commit.install(Applied {
            op,
            identity: Some(header.map_or(parent, |it| it.frame.checksum())),
            header,
        });
        self.last_timestamp = header.map_or(self.last_timestamp, |it| it.timestamp());
    }
}

/// Whether a vote of an earlier log view has committed an op that the latest log may not have. The
/// merge would take that commit point for one of the latest log.
fn may_have_forked(votes: &[Vote]) -> bool {
    let Some(latest) = votes.iter().max_by_key(|it| (it.log_view, it.commit)) else {
        return false;
    };
    let identity = |vote: &Vote, op| Some(vote.at(op)?.header?.frame.checksum());
    let mut earlier = votes.iter().filter(|it| it.log_view < latest.log_view);
    earlier.any(|vote| {
        let theirs = identity(vote, vote.commit);
        vote.commit >= latest.commit.max(Op(1))
            && (theirs.is_none() || theirs != identity(latest, vote.commit))
    })
}
