//! The view change: leaving a view, voting for the next one, and starting it as its primary
//! (chapter 03 sections 8.1 to 8.6).
//!
//! A replica that wants a new view broadcasts `StartViewChange`. Once it has received that from
//! enough peers, it sends its *vote*: a `DoViewChange` with the suffix of its log. The
//! *primary-elect*, the replica that the new view names as primary, merges a quorum of those, and
//! fetches the prepares that it lacks while it keeps its old log view. Only then does it become
//! Normal and broadcast the new log in `StartView`.

use biplane_wire::{DoViewChangeHeader, Op, ReplicaId, StartViewChangeHeader, Suffix, Typed, View};

use super::{Context, Handled, Replica};
use crate::constants::VIEW_MAX;
use crate::io::{Output, RoleChange};
use crate::mutation::mutated;
use crate::parts::adoption::Adoption;
use crate::plane::Plane;
use crate::role::Role;
use crate::role::election::{Election, FailedRound};
use crate::role::pipeline::InFlight;
use crate::role::primary::Primary;
use crate::role::primary_elect::PrimaryElect;
use crate::status::{Ignored, Status, TransferStage};
use crate::suffix_merge::{Merge, MergedLog, Vote, merge_with};
use crate::timeout::TimerName;

impl Replica {
    /// Makes a replica that was just opened wait one probe interval for the `DoViewChange` of every
    /// connected peer, if it becomes primary-elect before it has been Normal. Nodes that start
    /// together may have copies of their data from different times, and this lets the newest win.
    pub fn hear_all_first(&mut self) {
        self.views.hear_all_first();
    }

    /// Returns the round of view changes that precedes the current one, if every replica was
    /// primary-elect in it and none could start its view.
    #[must_use]
    pub(crate) fn failed_round(&self) -> Option<FailedRound> {
        self.role
            .election()?
            .failed_round(&self.config, self.timers.now())
    }

    /// Returns the first view above `view` whose primary is `replica`.
    pub(super) fn next_view_of(&self, replica: ReplicaId, view: View) -> Option<View> {
        let mut views = (view.0 + 1..=VIEW_MAX.0).map(View);
        views.find(|it| it.primary(self.config.replica_count) == replica)
    }

    /// Leaves the current view and starts a view change to `view`. An amnesic replica must not
    /// vote, so it probes for the outcome instead.
    pub(super) fn enter_view_change<P>(&mut self, view: View, cx: &mut Context<'_, P>) {
        if view > VIEW_MAX {
            self.stay_in_last_view();
            return;
        }
        if self.is_amnesic() {
            return self.begin_probe(cx);
        }
        assert!(view > self.view(), "a view is changed once");
        let election = self.next_election();
        self.leave_role(cx);
        self.role = Role::ViewChange(election);
        self.views.raise(view);
        self.timers.stop(TimerName::HeartbeatTimeout);
        self.timers.stop(TimerName::SendHeartbeat);
        self.timers.stop(TimerName::RetransmitPrepares);
        self.timers.stop(TimerName::DoViewChange);
        self.timers.start(TimerName::StartViewChange);
        self.timers.start(TimerName::ViewChangeTimeout);
        self.timers.start(TimerName::Probe);
        // If the new view's primary is down, the next view change comes sooner.
        self.skip_down_primary();
        cx.out.push(Output::Role(RoleChange::ViewChange { view }));
        super::transition!(
            self,
            node = self.config.replica.0,
            group = %self.config.group,
            view = view.0,
            "view change"
        );
    }

    /// Restarts the timers when the view numbers are exhausted, which a peer can cause by sending a
    /// huge view. No further election is possible, so the replica stays as it is.
    fn stay_in_last_view(&mut self) {
        self.timers.reset(TimerName::HeartbeatTimeout);
        self.timers.reset(TimerName::Probe);
        self.timers.reset(TimerName::ViewChangeTimeout);
    }

    /// Creates the state for the next view change, and counts the current one if it has failed.
    fn next_election(&self) -> Election {
        let now = self.timers.now();
        // A primary-elect that is fetching committed ops or installing state is slow, not stuck.
        let elect = self.role.primary_elect();
        let makes_progress = self.transfer_stage == TransferStage::Installing
            || elect.is_some_and(|it| it.has_fetched_committed(self.commit_max()));
        match self.role.election().filter(|_| !makes_progress) {
            Some(election) if election.had_quorum_and_time(&self.config, self.quorums, now) => {
                election.after_failure(&self.config, self.is_primary_by_view_number(), now)
            }
            _ => Election::new(now),
        }
    }

    /// Cleans up the current role before it is replaced.
    pub(super) fn leave_role<P>(&mut self, cx: &mut Context<'_, P>) {
        // The ranking of the peers by their positions stays valid for this many ticks.
        let ranking_ticks = self.ranking_ticks();
        if self.is_normal()
            && let Some(in_memory) = &mut self.in_memory
        {
            in_memory.end_normal(self.timers.now(), ranking_ticks);
        }
        if let Some(primary) = self.role.primary_mut() {
            // The clients learn that their requests are rejected, or have an unknown outcome.
            primary.release_clients(cx.out);
        }
        self.abandon_merged_log();
    }

    /// Discards the log that a primary-elect had decided on.
    pub(super) fn abandon_merged_log(&mut self) {
        if let Some(elect) = self
            .role
            .election_mut()
            .and_then(|it| it.primary_elect.take())
        {
            elect.abandon(&mut self.log, self.commit.max());
        }
    }

    pub(super) fn on_start_view_change<P: Plane>(
        &mut self,
        header: &StartViewChangeHeader,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        self.check_sender(&header.frame, header.group())?;
        let view = header.frame.view();
        // A recovering replica joins the view change if all its peers have probed.
        self.join_election_of_probers(header.frame.replica(), view, cx);
        if self.role.status() == Status::Recovering && !mutated!(RecoveringVotes) {
            return Err(Ignored::Status);
        }
        if view < self.view() {
            return Err(Ignored::ViewOlder);
        }
        if view > self.view() {
            self.enter_view_change(view, cx);
        }
        let is_member = self.is_member();
        let election = self.role.election_mut().ok_or(Ignored::Status)?;
        let elect = view.primary(self.config.replica_count);
        election.record_start_view_change(header.frame.replica(), elect);
        let votes_now = is_member && election.try_vote(self.quorums);
        // If this replica collects positions, it can now ask the sender for its own.
        self.on_peer_in_view(header.frame.replica(), cx);
        if votes_now {
            self.timers.start(TimerName::DoViewChange);
            if self.is_primary_by_view_number() {
                self.record_own_vote();
                self.merge_votes(cx);
            }
        }
        Ok(())
    }

    pub(super) fn on_do_view_change<P: Plane>(
        &mut self,
        frame: &Typed<DoViewChangeHeader>,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        let header = frame.header();
        self.check_sender(&header.frame, header.group())?;
        if self.role.status() == Status::Recovering && !mutated!(RecoveringVotes) {
            return Err(Ignored::Status);
        }
        let view = header.frame.view();
        if view < self.view() {
            return Err(Ignored::ViewOlder);
        }
        let Ok(suffix) = Suffix::of_do_view_change(frame) else {
            return Err(Ignored::BadSuffix);
        };
        if view > self.view() {
            self.enter_view_change(view, cx);
        }
        if let Some(election) = self.role.election_mut() {
            election.record_do_view_change(header.frame.replica());
        }
        if !self.is_primary_by_view_number() {
            return Err(Ignored::NotPrimary);
        }
        if self.role.status() != Status::ViewChange {
            return Err(Ignored::Status);
        }
        self.on_peer_in_view(header.frame.replica(), cx);
        if !self.is_member() {
            // A primary-elect that is not a member has no vote of its own. It elects by position.
            return Ok(());
        }
        self.record_own_vote();
        let election = self.role.election_mut().ok_or(Ignored::Status)?;
        if !election.store_vote(Vote::of_frame(header, &suffix)) {
            // The sender's vote was already counted.
            return Err(Ignored::Counted);
        }
        self.merge_votes(cx);
        Ok(())
    }

    fn record_own_vote(&mut self) {
        let own = self.config.replica;
        let is_missing = self.role.election().is_some_and(|it| !it.has_vote_of(own));
        let vote = is_missing.then(|| self.own_vote());
        if let Some((election, vote)) = self.role.election_mut().zip(vote) {
            election.store_vote(vote);
        }
    }

    /// Merges the `DoViewChange` messages once there is a quorum, and again with each further one
    /// until the merge decides. The status, head and log view change only when the view starts.
    fn merge_votes<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let Some(election) = self.role.election().filter(|it| it.primary_elect.is_none()) else {
            return;
        };
        let votes = election.votes();
        if votes.len() < usize::from(self.quorums.view_change) {
            return;
        }
        let has_waited = election.probe_interval_passed && self.in_memory.is_none();
        let is_awaited = |peer| {
            !election.has_vote_of(peer) && self.views.first_election_awaits(peer, has_waited)
        };
        if self.peers.connected().iter().any(is_awaited) {
            return;
        }
        // In the first election after a start, replicas with old copies of their data may nack ops
        // that the newest replica has committed but not yet recorded as committed.
        let count = self.config.replica_count;
        let is_first = self.views.first_election_waits_for_all();
        let merged = match merge_with(votes, count, self.commit_min(), is_first) {
            Merge::Decided(merged) => merged,
            Merge::Await { op } => {
                tracing::debug!(group = %self.config.group, op = op.0, "votes do not suffice");
                return;
            }
            // No vote that can still come would decide this op, or the votes contradict what is
            // committed.
            Merge::Deadlock { op } => {
                tracing::error!(group = %self.config.group, op = op.0, "votes contradict");
                return;
            }
        };
        // Positions may show state, or a fork of the log, that the votes do not.
        if self.needs_positions(votes, &merged, cx.plane.extent()) {
            if election.census.is_none() {
                self.ask_positions(self.peers.connected(), cx);
            }
            return;
        }
        if !self.can_lead(&merged) {
            return;
        }
        let commit_known = self.commit_max();
        self.commit.raise(merged.commit);
        self.set_elect(PrimaryElect::new(merged, self.commit_min()));
        self.reconcile(commit_known, cx);
        if mutated!(LogViewAtMerge) {
            self.views.raise_log_view_to_view();
        }
    }

    /// Chooses the replica's own log up to `head` as the log of the view, without a merge.
    pub(super) fn elect_with_own_log<P: Plane>(&mut self, head: Op, cx: &mut Context<'_, P>) {
        self.op_head = head;
        self.adoption.release();
        self.set_elect(PrimaryElect::with_own_log(head, self.commit_max()));
        if self.log.has_entry_from(head.next()) {
            self.truncate_from(head.next(), cx);
        }
    }

    fn set_elect(&mut self, elect: PrimaryElect) {
        assert!(
            self.is_primary_by_view_number(),
            "only its primary decides a view"
        );
        let election = self
            .role
            .election_mut()
            .expect("a log is decided in a view change");
        election.primary_elect = Some(Box::new(elect));
    }

    /// Handles a view that has not started within a probe interval: stops waiting for slow voters.
    /// If the log is in memory, it falls back to electing the replica with the highest position.
    pub(super) fn on_slow_election<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        if self.in_memory.is_none() && self.views.first_election_waits_for_all() {
            return self.merge_votes(cx);
        }
        let election = self.role.election();
        if election.is_some_and(|it| it.has_quorum(self.quorums)) {
            self.ask_positions(self.peers.connected(), cx);
            self.elect_by_position(cx);
        }
    }

    /// Whether the merged log includes every committed op, and its uncommitted ops fit this
    /// replica's pipeline.
    fn can_lead(&self, merged: &MergedLog) -> bool {
        let commit = self.commit_max().max(merged.commit);
        if merged.head < commit {
            tracing::error!(
                group = %self.config.group,
                head = merged.head.0,
                commit = commit.0,
                "the DoViewChange logs end below the commit point"
            );
            return false;
        }
        let uncommitted = merged.head.0 - commit.0;
        if uncommitted > u64::from(self.config.limits.prepare_queue) {
            tracing::error!(
                group = %self.config.group,
                uncommitted,
                "uncommitted prepares exceed this replica's prepare_queue_depth"
            );
            return false;
        }
        true
    }

    /// Starts the view if the primary-elect has every op of the decided log above the applied op.
    pub(super) fn try_start_view<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        let Some(election) = self.role.election_mut() else {
            return;
        };
        let has_state =
            self.transfer_stage != TransferStage::Installing && !self.controls.has_partial_state;
        let commit_min = self.commit.applied().op;
        let is_ready = |elect: &mut Box<PrimaryElect>| {
            has_state && elect.is_complete_in(&self.log, commit_min)
        };
        if let Some(elect) = election.primary_elect.take_if(is_ready) {
            self.start_view(elect.merged(), cx);
        }
    }

    fn start_view<P: Plane>(&mut self, merged: &MergedLog, cx: &mut Context<'_, P>) {
        self.end_forced_lead();
        self.op_head = merged.head;
        self.views.start(self.view(), merged.head);
        self.views.forget_later_views();
        self.begin_normal();
        for header in &merged.headers {
            self.last_timestamp = self.last_timestamp.max(header.timestamp());
        }
        self.adoption = Adoption::default();
        self.recovered_head = self.recovered_head.min(self.op_head);
        self.abandon_transfer(cx);
        self.stop_view_change_timers();
        self.timers.start(TimerName::SendHeartbeat);
        self.become_primary();
        // If this view may have lost ops, its first new op is an offset jump.
        self.prepare_loss_marker(cx);
        cx.out
            .push(Output::Role(RoleChange::Primary { view: self.view() }));
        super::transition!(
            self,
            node = self.config.replica.0,
            group = %self.config.group,
            view = self.view().0,
            op = self.op_head.0,
            commit = self.commit_max().0,
            "leading"
        );
    }

    /// Takes the primary's role, and puts the uncommitted ops into the pipeline. The primary counts
    /// its own acknowledgements of them once the view is durable.
    fn become_primary(&mut self) {
        let mut primary = Primary::new(&self.config.limits);
        primary.queue_first_start_view();
        self.acknowledged.continue_after(self.commit_max());
        if mutated!(SuffixForgotten) {
            self.op_head = self.commit_max();
        }
        for op in (self.commit_max().0 + 1..=self.op_head.0).map(Op) {
            let header = self
                .log
                .header(op)
                .expect("coverage was checked up to the head");
            primary.pipeline.push(InFlight::new(header, None));
        }
        if !primary.pipeline.is_empty() {
            self.timers.start(TimerName::RetransmitPrepares);
        }
        self.role = Role::Primary(primary);
    }

    pub(super) fn stop_view_change_timers(&mut self) {
        self.timers.stop(TimerName::StartViewChange);
        self.timers.stop(TimerName::DoViewChange);
        self.timers.stop(TimerName::ViewChangeTimeout);
        self.timers.stop(TimerName::Probe);
    }

    pub(super) fn on_start_view_change_timer(&mut self) {
        let Some(election) = self.role.election_mut() else {
            return self.timers.stop(TimerName::StartViewChange);
        };
        self.timers.start(TimerName::StartViewChange);
        election.repeat_start_view_change();
    }

    pub(super) fn on_do_view_change_timer(&mut self) {
        let Some(election) = self.role.election_mut().filter(|it| it.has_voted()) else {
            return self.timers.stop(TimerName::DoViewChange);
        };
        self.timers.start(TimerName::DoViewChange);
        election.repeat_do_view_change();
    }

    /// Handles the view change timeout, and usually moves on to the next view.
    pub(super) fn on_view_change_status_timer<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        // The probe timer's handler may have won the election in this same tick.
        self.try_start_view(cx);
        let Some(election) = self.role.election() else {
            return self.timers.stop(TimerName::ViewChangeTimeout);
        };
        // Without a quorum the next view would fail too, and a replica that raised its view alone
        // would depose a working primary whenever it reconnects. A primary-elect does not probe, so
        // one that has seen a later view moves to the next view, in which it can probe.
        let has_quorum = election.has_quorum(self.quorums);
        if has_quorum || self.is_primary_by_view_number() && self.views.has_seen_later_view() {
            self.enter_view_change(self.view().next(), cx);
        } else {
            self.timers.start(TimerName::ViewChangeTimeout);
        }
    }
}
