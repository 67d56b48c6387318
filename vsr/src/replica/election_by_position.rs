//! The election by position: how a group whose logs are only in memory finds a primary when
//! `DoViewChange` messages cannot decide.
//!
//! # The problem
//!
//! A replica with its log in memory restarts at a checkpoint after a crash. It has then forgotten
//! ops that it acknowledged, so it is not a member and sends no `DoViewChange`. If too few members
//! are left, an ordinary view change never ends. It is also unsafe if the logs have forked after an
//! earlier loss. The group must still find its most complete log, and report if acknowledged ops
//! may be gone.
//!
//! So the primary-elect queries its peers' positions. An answer counts if its sender is durably in
//! this view, and so acknowledges nothing in an older one. With a quorum of answers, the
//! primary-elect *passes its turn* to the replica with the highest position, by moving to that
//! replica's next view. If that position is its own, it leads with its own log.
//!
//! # Example
//!
//! Positions are written (view, op).
//!
//! ```text
//!                                 A (primary)   B                    C
//! 1. A and B commit op 2          (0, 2)        (0, 2)               (0, 1)
//! 2. A is cut off, B crashes      no link       (0, 1), no member    (0, 1), member
//! ```
//!
//! B and C then start a view change, and B is the primary-elect. The two are a quorum, but only C
//! is a member. B cannot rule out that A has an op that B acknowledged and forgot, so B waits.
//!
//! - If A returns, it joins the view change and answers (0, 2). B passes its turn to A, which leads
//!   with op 2. Nothing is lost.
//! - If A stays away for twelve view change timeouts, B or C leads with op 1 and reports a possible
//!   loss. The view begins with an offset jump, so the offsets of op 2 are not used again. When A
//!   returns, it finds that the new log lacks its applied op, and detaches.
//!
//! A may also be alive and lack only its link to the primary-elect. So a replica that is not a
//! member ranks its peers' positions while it waits, and its answer then does not count for an
//! *outranked* peer: one that ranks below another.
//!
//! # Invariants
//!
//! The tests are in `vsr/tests/positions.rs`, unless another file is named.
//!
//! - A replica acknowledges only ops that its position covers:
//!   `backup_acknowledges_nothing_above_a_hole`.
//! - Only a member sends its log in a `DoViewChange`:
//!   `stopped_replica_votes_with_the_op_that_it_acknowledged` and
//!   `replica_that_detaches_while_its_vote_waits_for_the_disk_does_not_vote`.
//! - The highest position leads: `highest_position_leads_as_soon_as_all_crashed_replicas_answer`. A
//!   later view outranks a longer log: `later_history_wins_over_a_member_with_a_longer_one` in
//!   `partition-plane/tests/checkpoints.rs`.
//! - If the members that answered intersect every replication quorum, nothing is lost:
//!   `one_member_of_two_replicas_has_every_committed_op`.
//! - Otherwise the primary-elect waits for the absent replicas, and then reports a possible loss:
//!   `crashed_replica_and_stale_member_wait_for_the_third_and_then_report_the_loss`.
//! - A connected replica gets time to answer in each view:
//!   `connected_replica_gets_time_to_answer_although_the_wait_has_ended_in_an_earlier_view`.
//! - A view that may have lost ops reuses no offset:
//!   `an_order_to_lead_after_a_crash_of_all_nodes_reuses_no_offset` in
//!   `simulator/tests/stage/beliefs.rs`.

use biplane_wire::{Checksum, Op, PrepareHeader, ReplicaId, StateTransferTargetHeader, prepare};

use super::{Context, Replica};
use crate::log::Trust;
use crate::mutation::mutated;
use crate::parts::commit::Applied;
use crate::parts::in_memory::{ElectedByPosition, InMemory};
use crate::peer_query::{Membership, Standing};
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::role::census::{Candidate, Census, best_candidate};
use crate::suffix_merge::{MergedLog, Vote};

/// The number of view change timeouts for which a quorum with too few members waits for the absent
/// replicas.
const ABSENT_TIMEOUTS: u64 = 12;
/// The number of view change timeouts without a primary after which a replica that is not a member
/// ranks its peers. The result stays valid for as long.
const RANKING_TIMEOUTS: u64 = 3;
/// The number of view change timeouts for which the first election after a start waits for a better
/// replica that is still probing.
const PROBING_TIMEOUTS: u64 = 2;
/// The lowest op that a replica may assign to state without a position. No log then has op 1, so an
/// empty peer cannot catch up by repair and must fetch the state.
const ASSIGNED_OP_MIN: Op = Op(2);

impl Replica {
    /// Returns the result of the election by position, or of the forced lead, that made this
    /// replica primary. Later calls return `None`.
    pub fn take_election(&mut self) -> Option<ElectedByPosition> {
        self.controls.election_result.take()
    }

    pub(super) fn census(&self) -> Option<&Census> {
        self.role.election()?.census.as_deref()
    }

    /// Whether the merge of these votes is not enough, because positions may show state or a fork
    /// that the votes do not.
    pub(super) fn needs_positions(&self, votes: &[Vote], merged: &MergedLog, extent: u64) -> bool {
        let Some(in_memory) = &self.in_memory else {
            return false;
        };
        let own = self.config.replica;
        let is_known =
            |it: &Vote| it.replica == own || in_memory.peers_with_positions.contains(it.replica);
        // An empty merged log is not conclusive if this replica has state, or if a voter may be an
        // Apache Iggy peer, which votes with an empty log although it has state.
        let hides_state = merged.head == Op::ZERO && (extent > 0 || !votes.iter().all(is_known));
        hides_state || may_have_forked(votes)
    }

    /// Queries the positions of those `peers` whose answers this replica needs. The primary-elect,
    /// and a replica that ranks its peers, ask all of them. Any other replica asks only the
    /// primary-elect, and only if it is not a member and the primary-elect may be an Apache Iggy
    /// peer.
    pub(super) fn ask_positions<P>(&mut self, peers: ReplicaSet, cx: &mut Context<'_, P>) {
        let Some(in_memory) = &self.in_memory else {
            return;
        };
        let own = self.config.replica;
        let elect = self.primary();
        let peers = if elect == own || self.ranks_peers() {
            peers.without(own)
        } else if self.is_member() || in_memory.peers_with_positions.contains(elect) {
            return;
        } else {
            peers.minus(peers.without(elect))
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

    /// Returns `RANKING_TIMEOUTS` in ticks.
    pub(super) fn ranking_ticks(&self) -> u64 {
        RANKING_TIMEOUTS * u64::from(self.config.timers.view_change_status)
    }

    /// Whether this replica ranks its peers, because it is not a member and has long had no
    /// primary.
    fn ranks_peers(&self) -> bool {
        let is_due = |log: &InMemory| {
            log.has_outranked()
                || log.ticks_without_primary(self.timers.now()) >= self.ranking_ticks()
        };
        !self.is_member() && self.in_memory.as_deref().is_some_and(is_due)
    }

    /// Queries `peer`, which has just shown that it is durably in this view, so its answer counts
    /// now.
    pub(super) fn on_peer_in_view<P>(&mut self, peer: ReplicaId, cx: &mut Context<'_, P>) {
        match self.census() {
            None if !self.is_member() => self.ask_positions(self.peers.connected(), cx),
            Some(census) if !census.has_counted(peer) => {
                self.ask_positions(ReplicaSet::from_iter([peer]), cx);
            }
            _ => {}
        }
    }

    /// Handles a peer's answer to the query for positions. That is a peer query, so the answer
    /// arrives in a `StateTransferTarget` frame.
    pub(super) fn on_position_answer<P: Plane>(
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
        let ranks = self.ranks_peers();
        let until = self.timers.now() + self.ranking_ticks();
        let is_elect = self.is_primary_by_view_number();
        if (is_elect || ranks)
            && let Some(census) = self
                .role
                .election_mut()
                .and_then(|election| election.census.as_mut())
        {
            census.record(candidate);
            let outranked = census.outranked(self.quorums.view_change);
            if ranks
                && !outranked.is_empty()
                && let Some(in_memory) = &mut self.in_memory
            {
                in_memory.set_outranked(outranked, until);
            }
        }
        if is_elect {
            self.elect_by_position(cx);
        } else if candidate.replica == self.primary()
            && candidate.is_older_and_ahead
            && self.view_is_durable()
        {
            // An Apache Iggy primary-elect needs a quorum of `DoViewChange` messages, even from
            // replicas that are not members.
            self.send_empty_vote(cx.out);
        }
    }

    /// Converts a peer's answer to an entry of the census.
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
            is_amnesic: !standing.has_durable_views,
            is_in_view: standing.has_durable_views && standing.view == self.view(),
            is_older_and_ahead: position.is_none()
                && standing.has_durable_views
                && self.is_behind_older_peer(standing, header.available(), own_extent),
        }
    }

    /// Whether an Apache Iggy peer should lead in place of this replica, judged by its commit point
    /// or the extent of its state. `has_offered` says whether it offered state for a transfer.
    fn is_behind_older_peer(&self, older: &Standing, has_offered: bool, extent: u64) -> bool {
        let own = self.position().op;
        let commit = older.commit_max;
        let unknown = if has_offered { extent.max(1) } else { extent };
        let theirs = older.extent.unwrap_or(unknown);
        match (commit == Op::ZERO, self.is_member()) {
            (true, is_member) => theirs > extent && (own == Op::ZERO || !is_member),
            (false, _) if own == Op::ZERO => theirs >= extent,
            (false, true) => commit > own,
            // The peer's log may continue above its commit point, while this replica's log is lost.
            (false, false) => commit >= own,
        }
    }

    /// On the primary-elect: leads, or passes the turn to a better replica, if the answers suffice.
    pub(super) fn elect_by_position<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let Some(census) = self.census().filter(|_| self.is_primary_by_view_number()) else {
            return;
        };
        let own = Candidate {
            replica: self.config.replica,
            position: self.position(),
            extent: cx.plane.extent(),
            is_member: self.is_member(),
            is_amnesic: false,
            is_in_view: true,
            is_older_and_ahead: false,
        };
        let now = self.timers.now();
        let timers = self.config.timers;
        let age = census.age(now);
        let all = census.with(own);
        let counted: Vec<_> = all.iter().copied().filter(|it| it.is_in_view).collect();
        let quorum = self.quorums.view_change;
        // A replica must not start a view while it installs transferred state.
        if counted.len() < quorum.into() || self.is_installing_in_memory() {
            return;
        }
        let winner = best_candidate(&counted, quorum);
        if winner != own.replica {
            return self.pass_turn_to(winner, cx);
        }
        let Some(in_memory) = &mut self.in_memory else {
            return;
        };
        // `waited` is the ticks for which this replica has had a quorum of answers.
        let waited = in_memory.wait_with_quorum(now);
        let timeouts = |count: u64| count * u64::from(timers.view_change_status);
        let others = |is_wanted: fn(&Candidate) -> bool| {
            let everyone = ReplicaSet::all(self.config.replica_count);
            let known = all.iter().filter(|it| is_wanted(it));
            known.fold(everyone, |rest, it| rest.without(it.replica))
        };
        // An amnesic replica has nothing to contribute, so it is not waited for.
        let missing = others(|it| it.is_in_view || it.is_amnesic);
        // A nack quorum intersects every replication quorum, so one of these members has every
        // committed op.
        let has_members =
            counted.iter().filter(|it| it.is_member).count() >= self.quorums.nack.into();
        let may_lead = if !has_members {
            // A member also counts the time for which it worked without the absent replicas: they
            // have none of the ops committed then.
            let earlier = if own.is_member {
                in_memory.ticks_normal_without(missing)
            } else {
                0
            };
            // The wait spans views, so it may end before a connected peer can answer in this one.
            let answer_ticks = timers.request_start_view.min(timers.view_change_status / 2);
            let is_connected = |peer| self.peers.connected().contains(peer);
            let expects_answer = age < answer_ticks.into() && missing.iter().any(is_connected);
            missing.is_empty() || !expects_answer && waited + earlier >= timeouts(ABSENT_TIMEOUTS)
        } else if self.views.first_election_waits_for_all() {
            // In the first election after a start, the data folders may be copies of different
            // ages. A member with an old copy has also forgotten ops, so wait for every connected
            // peer.
            let has_waited = age >= timers.request_start_view.into();
            let is_awaited = |peer| {
                self.peers.connected().contains(peer)
                    && self.views.first_election_awaits(peer, has_waited)
            };
            let not_amnesic: Vec<_> = all.iter().copied().filter(|it| !it.is_amnesic).collect();
            !others(|_| true).iter().any(is_awaited)
                && (best_candidate(&not_amnesic, quorum) == own.replica
                    || waited >= timeouts(PROBING_TIMEOUTS))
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

    /// Whether the members among these candidates started from old copies of their data folders,
    /// while the newest replica is not a member. That shows if this replica has applied ops that
    /// they all lack, or if the caller has named a newer replica.
    fn are_old_copies(&self, counted: &[Candidate]) -> bool {
        let mut members = counted.iter().filter(|candidate| candidate.is_member);
        let mut others = counted.iter().filter(|candidate| !candidate.is_member);
        self.views.first_election_waits_for_all()
            && (members.all(|member| member.position.op < self.commit_min())
                || others.any(|other| self.views.first_election_awaits(other.replica, true)))
    }

    /// Starts a view change to the next view of `peer`, at most once in a probe interval. Without
    /// that limit views would race upward, because a replica that is about to stop passes the turn
    /// back.
    fn pass_turn_to<P>(&mut self, peer: ReplicaId, cx: &mut Context<'_, P>) {
        let interval = u64::from(self.config.timers.request_start_view);
        if let Some(in_memory) = &mut self.in_memory
            && in_memory.try_pass_turn(self.timers.now(), interval)
            && let Some(view) = self.next_view_of(peer, self.view())
        {
            self.enter_view_change(view, cx);
        }
    }

    /// Makes the replica's own log, up to its position, the log of this view. If the state has no
    /// position, the replica invents an applied op for it, its *base*, above the op `highest`. The
    /// outcome then says `has_new_base`.
    pub(super) fn lead_with_own_log<P: Plane>(
        &mut self,
        highest: Op,
        mut outcome: ElectedByPosition,
        cx: &mut Context<'_, P>,
    ) {
        let Some(in_memory) = &mut self.in_memory else {
            return;
        };
        // A detached replica *attaches* again: it goes back to the op that it had applied when it
        // detached.
        let detached = in_memory.attach();
        if let Some(applied) = detached {
            self.commit.install(applied);
        }
        let has_state = detached.is_some() || cx.plane.extent() > 0;
        if self.hash_chain_end() == Op::ZERO && has_state && !mutated!(BaseAtOpZero) {
            self.assign_position(highest.next().max(ASSIGNED_OP_MIN), cx);
            outcome.has_new_base = true;
        }
        let head = self.hash_chain_end();
        let mut commit = self.commit_min();
        while commit < self.commit_max().min(head) && self.log.is_verified(commit.next()) {
            commit = commit.next();
        }
        for op in (self.commit_min().0 + 1..=head.0).map(Op) {
            self.log.set_trust(op, Trust::Verified);
        }
        // The head's prepare carries the commit point at the time when it was created.
        let proven = self
            .log
            .header(head)
            .map_or(Op::ZERO, PrepareHeader::commit);
        // The uncommitted ops must fit the pipeline, with space left for the offset jump that
        // follows a loss. The oldest ops that do not fit count as committed.
        let slots = self.config.limits.prepare_queue - u16::from(outcome.may_have_lost);
        let beyond_queue = head.0.saturating_sub(slots.into());
        self.lower_commit_max(commit.max(proven).max(Op(beyond_queue)));
        self.elect_with_own_log(head, cx);
        self.controls.election_result = Some(outcome);
    }

    /// Prepares the plane's [`Plane::after_loss`] request, an offset jump, if this view may have
    /// lost ops. It runs before the `StartView` is sent, so that the message includes the op.
    pub(super) fn prepare_loss_marker<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let elected = self.controls.election_result;
        if elected.is_some_and(|outcome| outcome.may_have_lost)
            && (!self.is_at_end_of_memory_log() || mutated!(JumpFollowsSwitch))
            && let Some(request) = cx.plane.after_loss(self.config.group)
        {
            let op = self.prepare_request(request, None, cx);
            // The log must now reach this op in this view.
            self.views.raise_head_at_view_start(op);
        }
    }

    /// Declares the plane's state to be the result of `op`. The op gets a random identity that no
    /// other state has, so every peer must fetch this state.
    fn assign_position<P: Plane>(&mut self, op: Op, cx: &mut Context<'_, P>) {
        let parent = Checksum::of(&self.prng.next_u64().to_le_bytes());
        let header = cx.plane.no_op(self.config.group).map(|request| {
            let mut header = self.next_header(&request);
            header.set_op(op);
            header.set_commit(Op(op.0 - 1));
            header.set_parent(parent);
            *prepare::build(request, header).header::<PrepareHeader>()
        });
        if self.log.has_entry_from(Op(1)) {
            self.truncate_from(Op(1), cx);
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
/// merge would wrongly apply that commit point to the latest log.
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
