//! [`MetadataPlane`] and its event loop. The plane combines one consensus group with its state
//! machine, its files, journal repair and state transfer.
//!
//! These parts do not call each other. This file passes the outputs of each part to the next. A
//! step handles one input, and then runs the parts until none can make progress (`settle`).
//!
//! "The core" is the consensus core, `replica`.

mod access;
mod admission;
mod config;
mod confirmation;
mod conflict;
mod conversions;
mod credential_ages;
mod credentials;
mod destructive_ops;
mod first_boot;
mod fixed_partitions;
mod freshness;
mod health;
mod host;
mod journal_repair;
mod load_files;
mod maintenance;
mod new_partitions;
mod open;
mod outcomes;
mod overtaken_requests;
mod paths;
mod peer_liveness;
mod pending_logouts;
mod preconditions;
mod rebalance;
mod recovery_mark;
mod request_queue;
mod reused_request_numbers;
mod stale_grants;
mod state_machine;
mod status;
mod storage;
mod transfer;
mod waiters;

use biplane_journal::{DiskRequest, QueueId};
use biplane_repair::{Budget, Requester};
use biplane_state_transfer::{MemorySpool, Provider, PullBudget, Puller};
use biplane_vsr as vsr;
use biplane_vsr::Replica;
use biplane_wire::{Message, Op, Operation, PrepareHeader, ReplicaFrame, ReplicaId};

pub use access::RecordedLogin;
pub use config::{BootOptions, Config, Limits, OpenError, RootUser, Timers};
pub use credentials::TokenMark;
pub use freshness::{FRESHNESS_TICKS, Freshness};
pub use host::{Start, Tick};
pub use load_files::{FileDamage, find_damage};
pub use preconditions::Expected;
pub use recovery_mark::{RECOVERY_MARK, RESTORED_MARK};
pub use status::Status;

use crate::forwarding::Forwarding;
use crate::io::{HaltReason, Input, Output};
use crate::options::Durability;
use crate::state::access::LoginTag;
use crate::state::topology::TopologyChange;
use confirmation::RecentStateNotifier;
use credential_ages::CredentialAges;
use first_boot::FirstBootMembers;
use freshness::ReadIndexRounds;
use new_partitions::NewOpBound;
use peer_liveness::PeerLiveness;
use pending_logouts::PendingLogouts;
use stale_grants::StaleGrants;
use state_machine::StateMachine;
use storage::{Storage, StorageEvent};
use transfer::Install;
use waiters::Waiters;

/// The metadata plane of one node. The crate's documentation explains how to drive it.
pub struct MetadataPlane {
    config: Config,
    /// See [`BootOptions::default_durability`].
    default_durability: Durability,
    /// The consensus core (Viewstamped Replication).
    replica: Replica,
    /// The replicated state machine: the metadata and the client table.
    state_machine: StateMachine,
    /// Writes the prepare log, the superblock, the snapshot and the recovery mark.
    storage: Storage,
    /// Fetches missing prepares from peers (journal repair).
    repair_requester: Requester,
    /// The limit on concurrent repairs, which the requester needs. This plane sets none.
    repair_budget: Budget,
    /// Fetches a snapshot from a peer (state transfer).
    transfer_puller: Puller,
    /// Why the last repair or state transfer failed, if it did.
    last_catch_up_error: Option<String>,
    /// The limit on state transfers, which the puller needs. This plane sets none.
    pull_budget: PullBudget,
    /// The chunks that the running state transfer has downloaded.
    spool: MemorySpool,
    /// Serves state transfers to peers.
    transfer_provider: Provider,
    /// A downloaded snapshot that is being installed.
    install: Option<Install>,
    /// The logins and logouts that this backup has forwarded to the primary, and that await
    /// answers.
    forwarding: Forwarding,
    /// The submitted requests that wait for their op to commit.
    waiters: Waiters,
    /// Client requests that wait for conflicting ops to be applied before they are admitted.
    queued_requests: request_queue::RequestQueue,
    /// Permissions for deleted streams and topics, which the primary must remove.
    stale_grants: StaleGrants,
    /// When this replica applied the creation of each user and access token, in ticks.
    credential_ages: CredentialAges,
    /// The recently removed access tokens, and whether each was deleted or has expired.
    removed_tokens: credentials::RemovedTokens,
    /// A counter that rises whenever a user may have been deactivated, or may have lost an access
    /// token.
    user_updates: u64,
    /// Whether the host knows that this replica cannot commit, for example because its disk hangs.
    is_silent: bool,
    /// The sessions that the server must log out for clients that are gone.
    pending_logouts: PendingLogouts,
    /// Decides when `Output::Confirmed` tells the host that the state is recent.
    recent_state_notifier: RecentStateNotifier,
    /// Separates the ops that were committed while this node was up from older ones.
    new_op_bound: NewOpBound,
    /// Tracks the links to the peers, and whether they answer.
    liveness: PeerLiveness,
    /// The peers that have become members. At a first boot the primary waits for enough of them.
    first_boot_members: FirstBootMembers,
    /// The rounds of peer queries by which a read index is established.
    read_index_rounds: ReadIndexRounds,
    /// Tracks whether the replica stays behind the commit point, for readiness.
    lag: vsr::Lag,
    /// The highest op that was applied when the plane was opened.
    applied_at_boot: Op,
    /// The highest op that was known to be committed when the plane was opened.
    committed_at_boot: Op,
    /// How the ops committed here contradict the cluster's log, if they do (a *conflict*).
    conflict: Option<String>,
    /// The last op of the log found at boot that may delete partition data, and is not known to be
    /// committed. No partition may open until it is applied or truncated; the topology is then
    /// called *settled*.
    unresolved_deletion_op: Option<Op>,
    /// Owner and name of the expired access tokens that wait for deletion. The next one is last.
    expired_tokens: Vec<(u32, String)>,
    /// The highest op that a checkpoint or a state transfer has removed from the log.
    evicted_through: Op,
    /// The link delays that the host has measured.
    delays: vsr::Delays,
    wall_micros: u64,
    ticks: u64,
    /// Outputs of the consensus core that the plane has not processed yet.
    core_outputs: Vec<vsr::Output>,
    /// Whether a fatal error has stopped the plane.
    halted: bool,
}

impl MetadataPlane {
    /// Handles one input, and appends the outputs that the host must execute, in order.
    ///
    /// After [`Output::Halt`] all further input is ignored.
    pub fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        if self.halted {
            return;
        }
        self.refresh_machine_status();
        match input {
            Input::Tick { wall_micros } => self.on_tick(wall_micros, out),
            Input::Frame(frame) => self.on_frame(frame, out),
            Input::Disk(completion) => {
                self.with_disk(out, |storage, disk| storage.complete(completion, disk));
            }
            Input::Peer { replica, connected } => self.on_peer(replica, connected, out),
            Input::Submit { token, request } => {
                self.on_submit(token, request, Expected::default(), out)
            }
            Input::Register {
                token,
                client,
                user_id,
            } => {
                self.on_register(token, client, user_id, LoginTag::UNKNOWN, out);
            }
            Input::Logout {
                token,
                client,
                session,
                request,
            } => {
                self.on_logout(token, client, session, request, out);
            }
            Input::CompleteRevocation(key) => self.propose_revocation(key),
            Input::PartitionView(view) => self
                .state_machine
                .partition_numbers
                .views
                .note_reached(view),
        }
        // After a conflict the plane must not change its files, so no part may run.
        if self.conflict.is_none() {
            self.settle(out);
        }
    }

    /// Submits a request like [`Input::Submit`], but only for one incarnation of its target. The
    /// request is refused as not found unless the stream, topic or user that it names has this
    /// `created_at`. For a consumer group or a partition, its topic's `created_at` is compared.
    pub fn submit_for(
        &mut self,
        created_at: u64,
        token: u64,
        request: biplane_wire::FrameBuffer,
        out: &mut Vec<Output>,
    ) {
        let expected = Expected {
            created_at: Some(created_at),
            ..Expected::default()
        };
        self.submit_if(expected, token, request, out);
    }

    /// Submits a request with preconditions (`Expected`), like [`Self::submit_for`]. A purge or
    /// resize of a topic whose partitions are not as expected gets
    /// [`HISTORY_UNAVAILABLE`](biplane_wire::v12::status::HISTORY_UNAVAILABLE), the 0.12 status for
    /// an outdated incarnation.
    pub fn submit_if(
        &mut self,
        expected: Expected,
        token: u64,
        request: biplane_wire::FrameBuffer,
        out: &mut Vec<Output>,
    ) {
        if self.halted {
            return;
        }
        self.refresh_machine_status();
        self.on_submit(token, request, expected, out);
        if self.conflict.is_none() {
            self.settle(out);
        }
    }

    /// Updates the wall clock between ticks, in microseconds of Unix time, for the timestamps of
    /// requests. Without this call they get the time of the last tick.
    pub fn set_wall_clock(&mut self, wall_micros: u64) {
        self.wall_micros = wall_micros;
    }

    /// Whether completions of this disk queue belong to the plane.
    pub fn owns(queue: QueueId) -> bool {
        Storage::owns(queue)
    }

    /// Whether commits and elections wait for the requests of this disk queue.
    pub fn is_urgent(queue: QueueId) -> bool {
        Storage::is_urgent(queue)
    }

    fn on_frame(&mut self, frame: ReplicaFrame, out: &mut Vec<Output>) {
        // Check for a conflict first: the core could otherwise truncate the log for this frame.
        let conflict = conflict::in_frame(&self.replica, self.applied_at_boot, &frame);
        if self.halt_on_conflict(conflict, out)
            || self.liveness.on_frame(&self.replica, &frame, self.ticks)
        {
            return;
        }
        match frame {
            // The answer to a peer query is a `StateTransferTarget` too. Its nonce shows whether it
            // belongs to the core's query, to a read index round, or to a real transfer.
            ReplicaFrame::StateTransferTarget(frame) if self.replica.is_answer(frame.header()) => {
                let state_machine = &mut self.state_machine;
                let core_outputs = &mut self.core_outputs;
                self.replica
                    .take_answer(frame.header(), state_machine, core_outputs);
            }
            ReplicaFrame::StateTransferTarget(frame) if self.on_round_answer(frame.header()) => {}
            ReplicaFrame::RepairPrepare(frame) => self.on_repair_prepare(frame, out),
            ReplicaFrame::RequestPrepares(frame) => self.on_request_prepares(&frame, out),
            ReplicaFrame::RepairDone(frame) => self.on_repair_done(frame.header(), out),
            ReplicaFrame::RangeEvicted(frame) => self.on_range_evicted(frame.header(), out),
            ReplicaFrame::RequestStateTransfer(frame) => self.on_transfer_request(&frame, out),
            ReplicaFrame::RequestStateChunk(frame) => self.on_chunk_request(&frame, out),
            ReplicaFrame::StateTransferTarget(frame) => self.on_transfer_target(&frame, out),
            ReplicaFrame::StateChunk(frame) => self.on_state_chunk(&frame, out),
            ReplicaFrame::ForwardRegister(frame) => self.on_forward_register(&frame, out),
            ReplicaFrame::ForwardLogout(frame) => self.on_forward_logout(&frame, out),
            ReplicaFrame::ForwardRegisterResult(frame) => self.on_register_result(&frame, out),
            ReplicaFrame::ForwardLogoutResult(frame) => self.on_logout_result(&frame, out),
            // No current release forwards client requests. Executing one would mean trusting a peer
            // about a client that this node has not authenticated.
            ReplicaFrame::RoutedRequest(_) => {}
            ReplicaFrame::Commit(frame) => {
                let before = self.replica.heartbeat();
                let commit = frame.header().commit();
                self.step_core(vsr::Input::Frame(ReplicaFrame::Commit(frame)));
                // Use the commit point only if the core accepted the frame as a new heartbeat.
                if self.replica.heartbeat() != before {
                    let pause = u64::from(self.replica.config().timers.commit / 2);
                    self.recent_state_notifier
                        .heard_commit(commit, self.ticks, pause);
                    self.new_op_bound.on_primary_commit(commit);
                }
            }
            ReplicaFrame::Prepare(frame) => {
                let before = self.replica.op_head();
                let op = frame.header().op();
                self.step_core(vsr::Input::Frame(ReplicaFrame::Prepare(frame)));
                // The core appended the prepare, so it came from the primary of this view. If this
                // op or a later one had been committed, the prepare would not be in flight.
                if before < op && self.replica.op_head() == op {
                    self.new_op_bound.on_primary_commit(Op(op.0 - 1));
                }
            }
            frame => self.step_core(vsr::Input::Frame(frame)),
        }
    }

    fn on_peer(&mut self, replica: ReplicaId, connected: bool, out: &mut Vec<Output>) {
        self.step_core(vsr::Input::Peer { replica, connected });
        self.forwarding.set_connected(replica, connected);
        self.liveness.set_connected(replica, connected, self.ticks);
        if !connected {
            self.repair_requester.on_peer_lost(replica);
            self.fail_forwards_to(replica, out);
        }
    }

    /// Runs `work` on the storage, and appends the disk requests that it makes to `out`.
    fn with_disk<R>(
        &mut self,
        out: &mut Vec<Output>,
        work: impl FnOnce(&mut Storage, &mut Vec<DiskRequest>) -> R,
    ) -> R {
        let mut disk = Vec::new();
        let result = work(&mut self.storage, &mut disk);
        out.extend(disk.into_iter().map(Output::Disk));
        result
    }

    fn step_core(&mut self, input: vsr::Input) {
        self.replica
            .step(input, &mut self.state_machine, &mut self.core_outputs);
        self.new_op_bound.on_replica_step(&self.replica);
    }

    /// Copies the replica's status and the log's capacity into the state machine. The core asks the
    /// state machine whether to accept requests and prepares, and the state machine has no access
    /// to the replica or the storage.
    fn refresh_machine_status(&mut self) {
        let limit = self.storage.op_limit();
        let pipeline = u64::from(self.config.limits.prepare_queue_depth);
        self.state_machine.caught_up = self.replica.is_caught_up_primary()
            && self
                .first_boot_members
                .has_enough_members_to_append(&self.replica);
        // The limit is the highest op that fits into the log before the next checkpoint.
        self.state_machine.op_limit = limit;
        // The records that the log had at boot must be synced before they are acknowledged.
        self.state_machine.is_boot_log_synced = self.storage.is_boot_log_synced();
        self.state_machine.has_log_capacity = self.replica.op_head().0.saturating_add(pipeline)
            <= limit.0
            && self.storage.disk_full_error().is_none();
        // Logins that are prepared but not applied will need slots in the client table.
        self.state_machine.registers_in_flight = self.registers_in_flight();
    }

    /// Runs all parts, and passes their outputs to each other, until none can make progress.
    fn settle(&mut self, out: &mut Vec<Output>) {
        loop {
            self.process_outputs(out);
            if self.halted {
                return;
            }
            let applied = self.commit(out);
            if self.halted {
                return;
            }
            // Applying ops frees space in the pipeline and may make a new primary caught up, so
            // queued requests may now become prepares.
            self.refresh_machine_status();
            let promoted = self
                .replica
                .promote(&mut self.state_machine, &mut self.core_outputs);
            self.advance_request_queue(out);
            self.advance_install(out);
            self.advance_repair(out);
            self.checkpoint_if_due(out);
            self.advance_recovery(out);
            let is_quiet = self.core_outputs.is_empty() && !self.storage.has_events();
            if is_quiet && !applied && !promoted {
                break;
            }
        }
        // The topology is settled once every deletion in the log found at boot is applied or
        // truncated.
        self.announce_settled_topology(out);
        self.advance_rounds(out);
        self.lag.observe(&self.replica, self.ticks);
        if self.recent_state_notifier.is_due(self.replica.commit_min()) {
            out.push(Output::Confirmed);
        }
    }

    /// Processes the core's outputs, and reports to the core what has become durable.
    fn process_outputs(&mut self, out: &mut Vec<Output>) {
        while !self.core_outputs.is_empty() || self.storage.has_events() {
            for output in std::mem::take(&mut self.core_outputs) {
                self.on_core_output(output, out);
            }
            for event in self.storage.take_events() {
                self.on_storage_event(event, out);
            }
            if self.halted {
                return;
            }
        }
    }

    fn on_core_output(&mut self, output: vsr::Output, out: &mut Vec<Output>) {
        match output {
            vsr::Output::Send { to, message } => out.push(Output::Send { to, message }),
            vsr::Output::Append { prepare } => {
                self.with_disk(out, |storage, disk| storage.append(prepare, disk));
            }
            vsr::Output::Truncate { from } => {
                self.with_disk(out, |storage, disk| storage.truncate(from, disk));
            }
            vsr::Output::PersistView {
                view,
                log_view,
                commit_max,
            } => {
                self.with_disk(out, |storage, disk| {
                    storage.persist_view(view, log_view, commit_max, disk);
                });
            }
            vsr::Output::Promoted { .. } => {}
            // A queued request will not be prepared: the view has changed, or the state machine has
            // rejected it.
            vsr::Output::Denied {
                token,
                request,
                reason,
                ..
            } => {
                self.on_denied(token, &request, reason, out);
            }
            // The core will not report whether this request's op commits, usually because the view
            // has changed.
            vsr::Output::Canceled { token, .. } => self.on_canceled(token, out),
            vsr::Output::Transfer(notice) => self.on_transfer_notice(notice, out),
            vsr::Output::Role(role) => out.push(Output::Role(role)),
            vsr::Output::Halt(reason) => self.halt(HaltReason::Replica(reason), out),
        }
    }

    fn on_storage_event(&mut self, event: StorageEvent, out: &mut Vec<Output>) {
        match event {
            StorageEvent::Core(input) => self.step_core(input),
            StorageEvent::SnapshotWritten { op } => self.on_snapshot_written(op, out),
            StorageEvent::Checkpointed { op } => self.on_checkpointed(op, out),
            StorageEvent::RecoveryMarkChanged(state) => self.on_recovery_mark(state),
            StorageEvent::Failed(error) => self.halt(HaltReason::Journal(error), out),
        }
    }

    /// Applies the committed ops and delivers their replies. Returns whether it applied any.
    fn commit(&mut self, out: &mut Vec<Output>) -> bool {
        let mut any = false;
        while let Some(prepare) = self.next_to_apply() {
            let header = *prepare.header::<PrepareHeader>();
            // Both record what the op is about to remove, so they need the state from before it.
            self.stale_grants
                .before_apply(header.operation(), &self.state_machine.state);
            self.removed_tokens.before_apply(
                &header,
                prepare.body(),
                &self.state_machine.state,
                self.ticks,
            );
            let committed = match self.state_machine.commit(&prepare) {
                Ok(committed) => committed,
                Err(reason) => {
                    self.halt(
                        HaltReason::Undecodable {
                            op: header.op(),
                            reason,
                        },
                        out,
                    );
                    return true;
                }
            };
            if committed.code == 0 {
                let body = prepare.body();
                let state = &self.state_machine.state;
                self.stale_grants.after_apply(&header, body, state);
                self.credential_ages
                    .record_creation(&header, body, state, self.ticks);
                self.user_updates += u64::from(match header.operation() {
                    Operation::UpdateUser | Operation::DeletePersonalAccessToken => true,
                    // The token of this login may have been deleted while it was in flight.
                    Operation::Register => {
                        self.has_lost_access(header.user_id(), header.client(), header.op().0)
                    }
                    _ => false,
                });
            }
            // The client table has cached the reply by now, so a retry gets the same bytes.
            let number = self.replica.applied(header.op());
            if self.replica.is_primary() {
                self.recent_state_notifier
                    .on_quorum_ack(header.op(), self.ticks);
            }
            // A partition whose creation may have committed before this node was up may already
            // have messages. So it is announced as `PartitionLearnt`, not as `PartitionCreated`.
            let is_new = self.new_op_bound.is_new(header.op());
            for change in &committed.topology {
                self.emit_topology_change(change.clone().learnt_unless_new(is_new), out);
            }
            out.extend(committed.session.map(Output::Session));
            if let Some(waiter) = number.and_then(|number| self.waiters.take(number)) {
                self.deliver(waiter, &header, &committed, out);
            }
            any = true;
        }
        if self.install.is_none() && !self.is_recovering() {
            let revision = self.state_machine.state.streams().revision();
            self.new_op_bound
                .record_revision(self.replica.commit_min(), revision);
        }
        if any {
            // Do not wait for the next heartbeat: the client's next request may go to a backup, or
            // need the partitions that the backups create when they apply this op.
            self.replica.broadcast_commit_now(&mut self.core_outputs);
        }
        any
    }

    /// Emits a topology change, unless the replica is recovering or replaying the log found at
    /// boot. Such a replica replays partitions that may be long deleted, and whose folders may now
    /// belong to newer partitions with the same ids. When it has finished, it emits one `Replaced`,
    /// which tells the host to compare all its partitions with the state.
    fn emit_topology_change(&self, change: TopologyChange, out: &mut Vec<Output>) {
        if !self.is_recovering() && self.is_topology_settled() {
            out.push(Output::Topology(change));
        }
    }

    /// Returns the next prepare to apply. Nothing is applied to a state that a state transfer is
    /// about to replace.
    fn next_to_apply(&self) -> Option<Message> {
        if self.install.is_some() {
            return None;
        }
        let next = self.replica.next_committed()?;
        // An op that deletes data must be durable here before it is applied.
        (!self.waits_for_disk(next)).then(|| next.clone())
    }

    fn halt(&mut self, reason: HaltReason, out: &mut Vec<Output>) {
        self.halted = true;
        out.push(Output::Halt(reason));
    }
}
