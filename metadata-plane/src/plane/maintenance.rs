//! The work of the metadata plane that no client request triggers: timers, checkpoints that keep
//! the log from filling up, the deletion of expired access tokens, the completion of revocations,
//! and retries of logouts.
//!
//! This file also handles the frames and timeouts of logins and logouts that a backup forwards to
//! the primary.

use biplane_vsr as vsr;
use biplane_vsr::sessions::REQUEST_DISCONNECT;
use biplane_wire::request::DeletePersonalAccessTokenPrepared;
use biplane_wire::{
    ClientId, Codec, ForwardLogoutHeader, ForwardLogoutResultHeader, ForwardRegisterHeader,
    ForwardRegisterResultHeader, Name, Op, Operation, ReplicaId, RequestNumber, Typed,
};

use super::MetadataPlane;
use super::admission::own_request;
use super::outcomes::Failure;
use super::storage::{SavedSnapshot, SnapshotOpRecord};
use super::waiters::{ReplyTo, Waiter};
use crate::forwarding::{ForwardKind, PendingForward};
use crate::io::{HaltReason, Output};
use crate::revocation::RevocationKey;
use crate::sessions;
use crate::snapshot::encode_snapshot;
use crate::state::access::LoginTag;

/// The most access tokens that one scan collects, for each of the two ways to expire: by timestamp,
/// or *by age*, after existing here for their whole lifetime in ticks. The second way is needed
/// when a fast clock has left the log's timestamps ahead of real time.
const EXPIRED_TOKENS_MAX: usize = 256;

impl MetadataPlane {
    /// Advances the timers of all parts by one tick.
    pub(super) fn on_tick(&mut self, wall_micros: u64, out: &mut Vec<Output>) {
        self.wall_micros = wall_micros;
        self.ticks += 1;
        self.replica
            .heed_delays(&self.delays, &mut self.core_outputs);
        let primary_delays = self.delays.behind(self.replica.primary());
        self.repair_requester.heed_delays(&primary_delays);
        self.transfer_puller.heed_delays(&primary_delays);
        self.transfer_provider.heed_delays(&self.delays);
        // A peer whose link is busy with one long frame counts as alive.
        self.liveness.set_busy_links(self.delays.occupied);
        self.step_core(vsr::Input::Tick { wall_micros });
        self.liveness.tick(&self.replica, self.ticks, out);
        self.advance_first_boot();
        // A peer is gone once a quorum has lost its links to it. The core then replaces it as
        // primary without waiting for a timeout.
        for peer in self.gone_peers().iter() {
            self.replica.note_gone(peer);
        }
        let is_cut_off = self.is_cut_off();
        self.replica
            .set_cut_off(is_cut_off, &mut self.state_machine, &mut self.core_outputs);
        // An idle primary commits nothing, so the answers to its peer queries must show that its
        // state is recent.
        let since = self.recent_state_notifier.next_quorum_tick();
        if self.replica.is_caught_up_primary()
            && self.liveness.had_quorum_since(&self.replica, since)
        {
            self.recent_state_notifier
                .on_quorum_ack(self.replica.commit_min(), self.ticks);
        }
        self.with_disk(out, |storage, disk| storage.tick(disk));
        // A primary whose disk is full can commit nothing, and blocks the whole group. It stops its
        // heartbeats, so that the backups elect another primary.
        let is_mute = self.storage.log_full_ticks() > self.replica.config().timers.heartbeat;
        self.replica.set_mute(is_mute);
        // A replica that cannot write its superblock cannot change views, so it halts after a
        // timeout.
        let limit = self.config.timers.superblock_stuck_ticks;
        if limit != 0 && self.storage.superblock_stuck_ticks() > limit {
            return self.halt(HaltReason::SuperblockStuck, out);
        }
        for pending in self.forwarding.take_expired(self.ticks) {
            self.fail_forward(pending, Failure::TimedOut, out);
        }
        self.retry_logouts(out);
        self.credential_ages
            .tick(&self.state_machine.state, self.ticks);
        self.expire_tokens();
        // To even out a consumer group's partitions, the primary lets a placeholder client join the
        // group. That client must log out again.
        self.log_out_rebalance_client();
        self.tick_transfer(out);
        self.tick_repair(out);
    }

    /// Starts a checkpoint if the log is nearly full, and ops were applied since the last snapshot.
    pub(super) fn checkpoint_if_due(&mut self, out: &mut Vec<Output>) {
        let margin = self.config.limits.checkpoint_margin();
        let op = self.replica.commit_min();
        let newest = self
            .storage
            .snapshot_on_disk()
            .map_or(Op::ZERO, |saved| saved.op);
        let idle = !self.storage.is_checkpointing() && self.install.is_none();
        if !idle || op <= newest || self.storage.free_slots() > margin {
            return;
        }
        let sessions = &self.state_machine.client_table;
        let exists = |client, epoch| sessions.get(client).is_some_and(|it| it.epoch == epoch);
        self.state_machine.state.access.retain_sessions(exists);
        let table = sessions::image(&self.state_machine.client_table);
        let payload = encode_snapshot(self.wall_micros, op, &self.state_machine.state, &table);
        let saved = SavedSnapshot::new(op, payload.into());
        // The snapshot is this replica's own, so the log's record at its op is the committed one.
        self.with_disk(out, |storage, disk| {
            storage.begin_checkpoint(saved, SnapshotOpRecord::Committed, disk)
        });
    }

    /// Drops the ops that the snapshot covers from the log, now that the superblock refers to it.
    /// The entry at the snapshot's op stays, because `DoViewChange` messages include its header.
    pub(super) fn on_checkpointed(&mut self, op: Op, out: &mut Vec<Output>) {
        let below = op.previous().unwrap_or(Op::ZERO);
        self.evicted_through = self.evicted_through.max(below);
        self.replica.log_mut().evict_through(below);
        // The log may have erased that entry before its append completed, so no completion will
        // come. Report it as durable, since the snapshot covers it.
        let log = self.replica.log();
        if self.storage.has_erased(op)
            && !log.is_durable(op)
            && let Some(checksum) = log.header(op).map(|header| header.frame.checksum())
        {
            self.step_core(biplane_vsr::Input::Appended { op, checksum });
        }
        self.with_disk(out, |storage, disk| storage.drain(op, disk));
        self.finish_install(op, out);
    }

    /// Proposes the deletion of the access token that expired first. Only one deletion is in flight
    /// at a time, because they all use client id 0. A later tick proposes the next.
    fn expire_tokens(&mut self) {
        let interval = u64::from(self.config.timers.token_cleaner_ticks);
        if interval == 0 || !self.replica.is_caught_up_primary() {
            return;
        }
        if self.ticks.is_multiple_of(interval) {
            let users = self.state_machine.state.users();
            let mut expired = users.expired_tokens(self.wall_micros, EXPIRED_TOKENS_MAX);
            expired.extend(self.tokens_expired_by_age().take(EXPIRED_TOKENS_MAX));
            expired.reverse();
            self.expired_tokens = expired;
        }
        let Some((user_id, name)) = self.expired_tokens.last().cloned() else {
            return;
        };
        // If the expiry timestamp is still in the future, the state machine would not see the token
        // as expired, so the deletion must be unconditional. Such a deletion must not follow a
        // request that creates a new token with the same name.
        let token = self.state_machine.state.users().token(user_id, &name);
        let is_expired_by_age =
            token.is_some_and(|it| self.is_expired(it) && it.expiry > Some(self.wall_micros));
        if is_expired_by_age && self.is_in_flight(|it| it == Operation::CreatePersonalAccessToken) {
            return;
        }
        let Ok(name) = Name::new(&name) else {
            return;
        };
        let body = DeletePersonalAccessTokenPrepared {
            user_id,
            name,
            only_if_expired: !is_expired_by_age,
        };
        let operation = Operation::DeletePersonalAccessToken;
        if self.propose(operation, ClientId(0), 0, RequestNumber(0), &body.encode()) {
            self.expired_tokens.pop();
        }
    }

    /// Proposes the completion of a revocation, if it is pending and this replica is a caught-up
    /// primary.
    pub(super) fn propose_revocation(&mut self, key: RevocationKey) {
        let is_pending = self.state_machine.state.is_pending(&key);
        if is_pending && self.replica.is_caught_up_primary() {
            let operation = Operation::CompleteConsumerGroupRevocation;
            let request = RequestNumber(u64::MAX);
            self.propose(operation, key.proposer(), 1, request, &key.body());
        }
    }

    /// Proposes an operation of the server itself, which gets no reply. Returns whether the core
    /// accepted it.
    pub(super) fn propose(
        &mut self,
        operation: Operation,
        client: ClientId,
        session: u64,
        request: RequestNumber,
        body: &[u8],
    ) -> bool {
        let frame = own_request(operation, client, session, request, 0, body);
        // At a first boot, the primary appends nothing until enough peers have become members.
        self.first_boot_members
            .has_enough_members_to_append(&self.replica)
            && self.admit(frame, Waiter::OwnOpWithoutReply).is_ok()
    }

    /// Retries the logouts of sessions whose connection has ended.
    fn retry_logouts(&mut self, out: &mut Vec<Output>) {
        let state_machine = &self.state_machine;
        let due = self
            .pending_logouts
            .due(|client, session| state_machine.has_session(client, session));
        for (client, session) in due {
            if self.primary() == self.config.replica {
                let request = REQUEST_DISCONNECT;
                self.submit_logout(ReplyTo::Nobody, client, session, request, out);
            } else if self.is_normal_backup() {
                self.send_logout(None, client, session, REQUEST_DISCONNECT, out);
            }
        }
    }

    /// Forwards a login to the primary.
    pub(super) fn forward_register(
        &mut self,
        token: u64,
        client: ClientId,
        user_id: u32,
        tag: LoginTag,
        out: &mut Vec<Output>,
    ) {
        let to = self.replica.primary();
        if !self.forwarding.is_connected(to) {
            let reply_to = ReplyTo::Host(token);
            return self.end_register(reply_to, client, Err(Failure::Unreachable), out);
        }
        let view = self.replica.view();
        let deadline = self.forward_deadline();
        let message = self
            .forwarding
            .register(token, client, (user_id, tag), to, view, deadline);
        out.push(Output::Send { to, message });
    }

    /// Forwards a logout to the primary.
    pub(super) fn send_logout(
        &mut self,
        token: Option<u64>,
        client: ClientId,
        session: u64,
        request: RequestNumber,
        out: &mut Vec<Output>,
    ) {
        let to = self.replica.primary();
        let view = self.replica.view();
        let deadline = self.forward_deadline();
        let client_session = (client, session);
        let message = self
            .forwarding
            .logout(token, client_session, request, to, view, deadline);
        out.push(Output::Send { to, message });
    }

    fn forward_deadline(&self) -> u64 {
        self.ticks + u64::from(self.config.timers.forward_ticks)
    }

    /// Fails the requests that were forwarded to a replica whose link has closed.
    pub(super) fn fail_forwards_to(&mut self, replica: ReplicaId, out: &mut Vec<Output>) {
        for pending in self.forwarding.take_sent_to(replica) {
            // The request may have arrived, so its outcome is unknown, as after a timeout.
            self.fail_forward(pending, Failure::TimedOut, out);
        }
    }

    fn fail_forward(&mut self, pending: PendingForward, failure: Failure, out: &mut Vec<Output>) {
        let reply_to = pending.token.map_or(ReplyTo::Nobody, ReplyTo::Host);
        match pending.kind {
            ForwardKind::Register => self.end_register(reply_to, pending.client, Err(failure), out),
            ForwardKind::Logout => self.end_logout(reply_to, pending.client, Err(failure), out),
        }
    }

    /// Whether `replica` is the id of another replica of this cluster.
    pub(super) fn is_peer(&self, replica: ReplicaId) -> bool {
        replica.0 < self.config.replica_count && replica != self.config.replica
    }

    pub(super) fn on_forward_register(
        &mut self,
        frame: &Typed<ForwardRegisterHeader>,
        out: &mut Vec<Output>,
    ) {
        let header = frame.header();
        let replica = header.frame.replica();
        if header.frame.cluster() != self.config.cluster || !self.is_peer(replica) {
            return;
        }
        let reply_to = ReplyTo::ForwardingBackup {
            replica,
            nonce: header.nonce(),
        };
        let tag = LoginTag::of_nonce(header.nonce());
        self.submit_register(reply_to, header.client(), header.user_id(), tag, out);
    }

    pub(super) fn on_forward_logout(
        &mut self,
        frame: &Typed<ForwardLogoutHeader>,
        out: &mut Vec<Output>,
    ) {
        let header = frame.header();
        let replica = header.frame.replica();
        if header.frame.cluster() != self.config.cluster || !self.is_peer(replica) {
            return;
        }
        let reply_to = ReplyTo::ForwardingBackup {
            replica,
            nonce: header.nonce(),
        };
        let (session, request) = (header.session(), header.request());
        self.submit_logout(reply_to, header.client(), session, request, out);
    }

    pub(super) fn on_register_result(
        &mut self,
        frame: &Typed<ForwardRegisterResultHeader>,
        out: &mut Vec<Output>,
    ) {
        let header = frame.header();
        let (nonce, client) = (header.nonce(), header.client());
        let Some(outcome) = header.outcome() else {
            return;
        };
        let Some(pending) = self
            .forwarding
            .take_answered(ForwardKind::Register, nonce, client)
        else {
            return;
        };
        let reply_to = pending.token.map_or(ReplyTo::Nobody, ReplyTo::Host);
        let result =
            Failure::of_register(outcome).map_or(Ok((header.epoch(), header.watermark().0)), Err);
        self.end_register(reply_to, client, result, out);
    }

    pub(super) fn on_logout_result(
        &mut self,
        frame: &Typed<ForwardLogoutResultHeader>,
        out: &mut Vec<Output>,
    ) {
        let header = frame.header();
        let (nonce, client) = (header.nonce(), header.client());
        let Some(outcome) = header.outcome() else {
            return;
        };
        let Some(pending) = self
            .forwarding
            .take_answered(ForwardKind::Logout, nonce, client)
        else {
            return;
        };
        let reply_to = pending.token.map_or(ReplyTo::Nobody, ReplyTo::Host);
        let result = Failure::of_logout(outcome).map_or(Ok(header.commit()), Err);
        self.end_logout(reply_to, client, result, out);
    }
}
