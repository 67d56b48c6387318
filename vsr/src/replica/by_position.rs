//! The election by position: how a group whose logs are in memory finds a primary when the votes
//! cannot decide, because too few replicas are members or their histories have forked.
//!
//! The primary-elect queries its peers' positions. An answer counts if its sender is durably in
//! this view, and so acknowledges nothing older. With a quorum of answers the elect passes its turn
//! to the replica with the highest position, or leads with its own log if that is itself.
//!
//! With a quorum of members nothing is lost. Without one, a replica that has not answered may hold
//! acknowledged ops that the others have forgotten, so the elect waits for it, and then reports a
//! possible loss.

use biplane_wire::{
    Checksum, Op, PrepareHeader, ReplicaId, StateTransferTargetHeader, View, prepare,
};

use super::{Context, Elect, Replica};
use crate::constants::VIEW_LAST;
use crate::peer_query::{Membership, PeerQuery, Position, Standing};
use crate::plane::Plane;
use crate::quorum::ReplicaSet;
use crate::status::Status;
use crate::suffix_merge::{MergedLog, Vote};

/// View change timeouts for which a quorum that may have forgotten waits for the other replicas.
const ABSENT_TIMEOUTS: u64 = 12;
/// Those for which the first election after a start waits for a better replica that still probes.
const PROBING_TIMEOUTS: u64 = 2;
/// The first op that a replica without a position may lead with. No log has op 1 then, so a peer
/// that is empty cannot get by without the state.
const BASE_OP_MIN: Op = Op(2);

/// How a replica became primary without a quorum of votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectedByPosition {
    /// No quorum remembered its acknowledgements, so acknowledged ops may be lost.
    pub may_have_lost: bool,
    /// Every replica answered.
    pub was_complete: bool,
    /// The plane's state had no position, and is now the result of the applied op.
    pub has_new_base: bool,
}

/// The query for positions in one view, and the latest answer of each peer.
#[derive(Clone, Debug)]
pub(crate) struct Census {
    pub(super) query: PeerQuery,
    began: u64,
    candidates: Vec<Candidate>,
}

/// A replica as the election sees it.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    replica: ReplicaId,
    position: Position,
    /// See [`Plane::extent`].
    extent: u64,
    is_member: bool,
    /// It has lost its views too.
    is_marked: bool,
    /// Its answer counts.
    is_in_view: bool,
    /// An older replica that has more than this one. It holds no positions, and elects by votes.
    is_older_and_ahead: bool,
}

impl Replica {
    /// How this replica was elected, once, if that was by position.
    pub fn take_election(&mut self) -> Option<ElectedByPosition> {
        self.in_memory.as_mut()?.elected.take()
    }

    /// Whether the merge of these votes may miss something that positions would show.
    pub(super) fn needs_positions(&self, merged: &MergedLog, extent: u64) -> bool {
        let Some(in_memory) = &self.in_memory else {
            return false;
        };
        let (own, votes) = (self.config.replica, &self.votes.cast);
        let is_known = |it: &Vote| it.replica == own || in_memory.current.contains(it.replica);
        let hides_state = merged.head == Op::ZERO && (extent > 0 || !votes.iter().all(is_known));
        hides_state || may_have_forked(votes)
    }

    /// Queries `peers`, as far as their answers are needed: by an elect, or by a replica that has
    /// no vote for an elect that may be an older one.
    pub(super) fn ask_positions<P>(&mut self, peers: ReplicaSet, cx: &mut Context<'_, P>) {
        let Some(in_memory) = &self.in_memory else {
            return;
        };
        let (own, elect) = (self.config.replica, self.primary());
        let peers = match elect == own {
            true => peers.without(own),
            false if self.is_member() || in_memory.current.contains(elect) => return,
            false => peers.minus(peers.without(elect)),
        };
        let (began, prng) = (self.timers.now(), &mut self.prng);
        let census = self.votes.census.get_or_insert_with(|| {
            Box::new(Census {
                query: PeerQuery::for_positions(prng.next_u64()),
                began,
                candidates: Vec::new(),
            })
        });
        let request = census.query.request(&self.config);
        for to in peers.iter() {
            self.send(to, request.clone(), cx.out);
        }
    }

    /// A peer is durably in this view change, so its answer would count now.
    pub(super) fn on_peer_in_view<P>(&mut self, peer: ReplicaId, cx: &mut Context<'_, P>) {
        let counts = |it: &Candidate| it.replica == peer && it.is_in_view;
        let is_needed = match &self.votes.census {
            Some(census) => !census.candidates.iter().any(counts),
            None => !self.is_member(),
        };
        if is_needed {
            let mut peers = ReplicaSet::EMPTY;
            peers.insert(peer);
            let is_first = self.votes.census.is_none();
            self.ask_positions(if is_first { self.connected } else { peers }, cx);
        }
    }

    pub(super) fn take_position<P: Plane>(
        &mut self,
        header: &StateTransferTargetHeader,
        cx: &mut Context<'_, P>,
    ) {
        let census = self.votes.census.as_ref();
        let standing = census.and_then(|it| it.query.read(&self.config, header));
        let Some(standing) = standing.filter(|_| self.status == Status::ViewChange) else {
            return;
        };
        let candidate = self.candidate(header, &standing, cx.plane.extent());
        if !self.is_primary_by_index() {
            if candidate.is_older_and_ahead && self.view_is_durable() {
                self.send_empty_vote(cx.out);
            }
            return;
        }
        if let Some(census) = &mut self.votes.census {
            let is_outdated = |it: &Candidate| it.replica == candidate.replica;
            if candidate.is_in_view || !census.candidates.iter().any(is_outdated) {
                census.candidates.retain(|it| !is_outdated(it));
                census.candidates.push(candidate);
            }
        }
        self.elect_by_position(cx);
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
            is_in_view: standing.keeps_views && standing.view == self.view,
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
        let is_elect = self.status == Status::ViewChange && self.is_primary_by_index();
        let Some(census) = self.votes.census.as_ref().filter(|_| is_elect) else {
            return;
        };
        let (began, mut all) = (census.began, census.candidates.clone());
        let own = Candidate {
            replica: self.config.replica,
            position: self.position(),
            extent: cx.plane.extent(),
            is_member: self.is_member(),
            is_marked: false,
            is_in_view: true,
            is_older_and_ahead: false,
        };
        // Last, so that it wins a tie.
        all.push(own);
        let counted: Vec<_> = all.iter().copied().filter(|it| it.is_in_view).collect();
        let quorum = self.quorums.view_change;
        if counted.len() < quorum.into() || self.is_installing_in_memory() {
            return;
        }
        let winner = best(&counted, quorum);
        if winner != own.replica {
            return self.pass_turn_to(winner, cx);
        }
        let (now, timers) = (self.timers.now(), self.config.timers);
        let Some(in_memory) = &mut self.in_memory else {
            return;
        };
        let waited = now - *in_memory.quorum_since.get_or_insert(now);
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
            missing.is_empty() || waited + self.worked_without(missing) >= timeouts(ABSENT_TIMEOUTS)
        } else if self.hears_all_first {
            // The folders may be copies of different ages, whose members have forgotten too.
            let is_silent = others(|_| true)
                .iter()
                .any(|it| self.connected.contains(it));
            let unmarked: Vec<_> = all.iter().copied().filter(|it| !it.is_marked).collect();
            (!is_silent || now - began >= timers.request_start_view.into())
                && (best(&unmarked, quorum) == own.replica || waited >= timeouts(PROBING_TIMEOUTS))
        } else {
            true
        };
        if may_lead {
            let highest = all.iter().map(|it| it.position.op).max();
            let outcome = ElectedByPosition {
                may_have_lost: !has_members,
                was_complete: missing.is_empty(),
                has_new_base: false,
            };
            self.lead_with_own_log(highest.unwrap_or_default(), outcome, cx);
        }
    }

    /// For how long this member last worked in a view without a link to any of `peers`. They had no
    /// part in what was committed then.
    fn worked_without(&self, peers: ReplicaSet) -> u64 {
        let Some(in_memory) = self.in_memory.as_ref().filter(|_| self.is_member()) else {
            return 0;
        };
        let without = |peer| {
            let absent = in_memory.absent_since.iter().find(|it| it.0 == peer);
            absent.map_or(0, |it| in_memory.worked_until.saturating_sub(it.1))
        };
        peers.iter().map(without).min().unwrap_or(0)
    }

    /// At most once in a probe interval: a replica that is about to stop passes its turn back.
    fn pass_turn_to<P>(&mut self, peer: ReplicaId, cx: &mut Context<'_, P>) {
        let (now, interval) = (
            self.timers.now(),
            u64::from(self.config.timers.request_start_view),
        );
        let Some(in_memory) = self.in_memory.as_mut().filter(|it| now >= it.may_pass_at) else {
            return;
        };
        in_memory.may_pass_at = now + interval;
        let mut views = (self.view.0 + 1..=VIEW_LAST.0).map(View);
        if let Some(view) = views.find(|it| it.primary(self.config.replica_count) == peer) {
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
        let detached = in_memory.detached.take();
        if let Some(base) = &detached {
            self.commit_min = base.position.op;
            (self.commit_min_checksum, self.commit_min_header) = (base.identity, base.header);
        }
        if self.last_chained() == Op::ZERO && (detached.is_some() || cx.plane.extent() > 0) {
            self.make_base(highest.next().max(BASE_OP_MIN), cx);
            outcome.has_new_base = true;
        }
        let (head, mut commit) = (self.last_chained(), self.commit_min);
        while commit < self.commit_max.min(head) && self.log.is_verified(commit.next()) {
            commit = commit.next();
        }
        for op in (self.commit_min.0 + 1..=head.0).map(Op) {
            self.verify(op);
        }
        let proven = self
            .log
            .header(head)
            .map_or(Op::ZERO, PrepareHeader::commit);
        let beyond_queue = head
            .0
            .saturating_sub(self.config.limits.prepare_queue.into());
        self.lower_commit_max(commit.max(proven).max(Op(beyond_queue)));
        (self.op_head, self.adoption) = (head, None);
        self.votes.elect = Some(Elect {
            merged: MergedLog {
                head,
                commit: self.commit_max,
                headers: Vec::new(),
                extras: Vec::new(),
            },
            covered: head,
            fetched: Vec::new(),
        });
        if self.log.reaches(head.next()) {
            self.cut(head.next(), cx);
        }
        if let Some(in_memory) = &mut self.in_memory {
            in_memory.elected = Some(outcome);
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
        self.commit_min = op;
        self.commit_min_checksum = Some(header.map_or(parent, |it| it.frame.checksum()));
        self.commit_min_header = header;
        self.last_timestamp = header.map_or(self.last_timestamp, |it| it.timestamp());
    }
}

/// The replica that should lead; of equals the last.
fn best(candidates: &[Candidate], quorum: u8) -> ReplicaId {
    let has_position = |it: &&Candidate| it.position.op > Op::ZERO;
    let placed = candidates.iter().filter(has_position);
    let is_settled = placed.clone().filter(|it| it.is_member).count() >= quorum.into();
    let most = placed.clone().map(|it| it.extent).max();
    // State without a position can only be compared by its size.
    let unplaced = candidates.iter().filter(|it| !has_position(it));
    let larger = unplaced.filter(|it| !is_settled && Some(it.extent) > most);
    let winner = (candidates.iter().find(|it| it.is_older_and_ahead))
        .or(larger.max_by_key(|it| it.extent))
        .or(placed.max_by_key(|it| it.position));
    winner.expect("a quorum is not empty").replica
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
