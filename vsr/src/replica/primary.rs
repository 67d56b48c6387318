//! The primary in normal operation: it admits requests, turns them into prepares, counts
//! acknowledgements, retransmits lost prepares and sends heartbeats (chapter 03 sections 6.1, 6.2,
//! 6.6, 6.7, 6.8).
//!
//! To *promote* a queued request is to turn it into a prepare, if the plane agrees.

use biplane_wire::{
    Checksum, Command, FrameBuffer, Op, Operation, PrepareHeader, PrepareOkHeader, ReplicaId,
    RoutedRequestHeader, prepare,
};

use super::{Context, Handled, Replica};
use crate::delays::Delays;
use crate::io::{Admission, DenyReason, Output, Refusal};
use crate::log::Trust;
use crate::mutation::mutated;
use crate::parts::bypass::SizeClass;
use crate::plane::{Plane, Promotion};
use crate::quorum::ReplicaSet;
use crate::role::pipeline::{Counted, InFlight};
use crate::role::primary::{Primary, QueuedRequest};
use crate::status::Ignored;
use crate::timeout::TimerName;

impl Replica {
    /// Submits a client request. `request` has the body to replicate, and a `RoutedRequestHeader`.
    /// Its client, user, operation, request number, request checksum and release are final. `token`
    /// comes back with the outcome of the request.
    pub fn admit<P: Plane>(
        &mut self,
        request: FrameBuffer,
        token: u64,
        wall_micros: u64,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) -> Admission {
        if let Some(reason) = self.refusal(&request) {
            return Admission::Refused { request, reason };
        }
        self.timers.set_wall_micros(wall_micros);
        let mut cx = Context { plane, out };
        if self.requests_queued() > 0 {
            // Queued requests go first, or the requests of one client could be reordered.
            self.promote_waiting(&mut cx);
        }
        let must_wait = |primary: &Primary| {
            primary.queued() > 0 || !primary.has_capacity(self.pipeline_limit())
        };
        let admission = if self.role.primary().is_none_or(must_wait) {
            self.enqueue(request, token)
        } else {
            Admission::Prepared {
                op: self.prepare_request(request, Some(token), &mut cx),
            }
        };
        self.finish_call(&mut cx);
        admission
    }

    /// Like [`Self::admit`], but always queues the request until [`Plane::promote`] lets it
    /// through.
    pub fn park(&mut self, request: FrameBuffer, token: u64) -> Admission {
        match self.refusal(&request) {
            Some(reason) => Admission::Refused { request, reason },
            None => self.enqueue(request, token),
        }
    }

    fn refusal(&self, request: &FrameBuffer) -> Option<Refusal> {
        let is_stepping_down = self.controls.is_cut_off || self.controls.handover.is_some();
        let may_admit = self.halted.is_none() && !is_stepping_down;
        let Some(primary) = self.role.primary().filter(|_| may_admit) else {
            return Some(Refusal::NotPrimary);
        };
        if self.is_transferring() {
            return Some(Refusal::Transferring);
        }
        let client = request.header::<RoutedRequestHeader>().client();
        // The metadata group allows each client only one request in the pipeline and the queue
        // together.
        if self.config.single_in_flight && primary.has_client(client) {
            return Some(Refusal::InFlight);
        }
        None
    }

    /// Keeps fewer prepares in flight than [`Limits::prepare_queue`](crate::Limits), so that a peer
    /// with that lower limit can take them over in a view change.
    pub fn limit_pipeline(&mut self, depth: u16) {
        self.controls.pipeline_max = Some(depth.max(1));
    }

    fn pipeline_limit(&self) -> u16 {
        let own = self.config.limits.prepare_queue;
        self.controls
            .pipeline_max
            .map_or(own, |depth| depth.min(own))
    }

    #[inline]
    pub(super) fn requests_queued(&self) -> usize {
        self.role.primary().map_or(0, Primary::queued)
    }

    fn enqueue(&mut self, request: FrameBuffer, token: u64) -> Admission {
        let primary = self.role.primary_mut().expect("only the primary admits");
        let admission = primary.enqueue(QueuedRequest { request, token }, &self.config.limits);
        if matches!(admission, Admission::Queued) {
            self.timers.wake_at(self.timers.now() + 1);
        }
        admission
    }

    /// Turns queued requests into prepares while the pipeline has capacity. Returns whether it
    /// prepared any. Call it after applying ops.
    pub fn promote<P: Plane>(&mut self, plane: &mut P, out: &mut Vec<Output>) -> bool {
        if self.requests_queued() == 0 {
            return false;
        }
        let mut cx = Context { plane, out };
        let promoted = self.promote_waiting(&mut cx);
        self.finish_call(&mut cx);
        promoted
    }

    pub(super) fn promote_waiting<P: Plane>(&mut self, cx: &mut Context<'_, P>) -> bool {
        let mut promoted = false;
        let depth = self.pipeline_limit();
        while self.is_primary()
            && let Some(primary) = self.role.primary_mut()
        {
            let mut decision = Promotion::Wait;
            let waiting = primary.dequeue_if(depth, |request| {
                decision = cx.plane.promote(request);
                decision != Promotion::Wait
            });
            let Some(QueuedRequest { request, token }) = waiting else {
                break;
            };
            match decision {
                Promotion::Prepare => {
                    let op = self.prepare_request(request, Some(token), cx);
                    cx.out.push(Output::Promoted { token, op });
                    promoted = true;
                }
                Promotion::Deny(code) => {
                    let reason = DenyReason::Plane;
                    cx.out.push(Output::Denied {
                        token,
                        request: request.freeze(),
                        code,
                        reason,
                    });
                }
                Promotion::Drop | Promotion::Wait => {}
            }
        }
        promoted
    }

    /// Builds the next prepare and adds it to the log and the pipeline. It is acknowledged once it
    /// is as durable as the plane demands, and forwarded either then or at once, as configured.
    pub(super) fn prepare_request<P: Plane>(
        &mut self,
        mut request: FrameBuffer,
        token: Option<u64>,
        cx: &mut Context<'_, P>,
    ) -> Op {
        let header = self.next_header(&request);
        cx.plane.stamp(&header, request.body_mut());
        let message = prepare::build(request, header);
        let built = message.header::<PrepareHeader>();
        let op = built.op();
        self.last_timestamp = built.timestamp();
        self.op_head = op;
        let primary = self.role.primary_mut().expect("only the primary prepares");
        primary.pipeline.push(InFlight::new(built, token));
        if !self.timers.is_running(TimerName::RetransmitPrepares) {
            self.timers.start(TimerName::RetransmitPrepares);
        }
        self.end_idle_heartbeats();
        // The entry belongs to this view's log by construction. `true` says to forward it.
        self.add_to_log(message, Trust::Verified, true, cx);
        op
    }

    pub(super) fn next_header(&self, request: &FrameBuffer) -> PrepareHeader {
        let routed = request.header::<RoutedRequestHeader>();
        let mut header = PrepareHeader::for_request(routed);
        header.frame.set_cluster(self.config.cluster);
        header.frame.set_replica(self.config.replica);
        header.frame.set_view(self.view());
        header
            .frame
            .set_size(u32::try_from(request.size()).expect("a request fits its frame"));
        header.set_group(self.config.group);
        header.set_op(self.op_head.next());
        header.set_commit(self.commit_max());
        // Timestamps must rise along the log, even if the clock steps back or differs from the last
        // primary's.
        let floor = self.last_timestamp.saturating_add(1);
        let wall_micros = self.timers.wall_micros();
        header.set_timestamp(if mutated!(TimestampUnordered) {
            wall_micros
        } else {
            wall_micros.max(floor)
        });
        // A primary normally knows the identity of its head. If the log begins at transferred state
        // whose last prepare no replica has any more, a new hash chain begins with parent zero.
        header.set_parent(self.identity_at(self.op_head).unwrap_or_default());
        if matches!(header.operation(), Operation::Register | Operation::Logout) {
            header.set_request_checksum(Checksum::ZERO);
        }
        debug_assert!(header.frame.command() == Command::Prepare);
        header
    }

    pub(super) fn on_prepare_ok(&mut self, header: &PrepareOkHeader) -> Handled {
        self.check_sender(&header.frame, header.group())?;
        if !self.is_normal() {
            return Err(Ignored::Status);
        }
        if !self.leads() {
            return Err(Ignored::NotPrimary);
        }
        if header.frame.view() < self.view() && !mutated!(StaleAcknowledgement) {
            return Err(Ignored::ViewOlder);
        }
        if header.frame.view() > self.view() {
            return Err(Ignored::ViewNewer);
        }
        if self.is_transferring() {
            return Err(Ignored::Transferring);
        }
        let backup = header.frame.replica();
        let age = self.timers.wall_micros().saturating_sub(header.timestamp());
        let committed = self.commit_max();
        let counted = self.count_acknowledgement(header.op(), header.prepare_checksum(), backup);
        if self.commit_max() > committed {
            self.peers.bypass.record_quorum(age);
        }
        self.peers.bypass.record_acknowledgement(backup, age);
        counted
    }

    pub(super) fn count_acknowledgement(
        &mut self,
        op: Op,
        checksum: Checksum,
        from: ReplicaId,
    ) -> Handled {
        let primary = self.role.primary_mut().expect("only the primary counts");
        let quorum = self.quorums.replication;
        match primary.pipeline.acknowledge(op, checksum, from, quorum) {
            Counted::Unknown => Err(Ignored::UnknownPrepare),
            Counted::Again => Err(Ignored::Counted),
            Counted::Added => Ok(()),
            Counted::Quorum => {
                self.commit_contiguous();
                Ok(())
            }
        }
    }

    fn in_flight(&self, op: Op) -> Option<&InFlight> {
        self.role.primary()?.pipeline.get(op)
    }

    /// Advances the commit point over the consecutive prepares that have a quorum.
    fn commit_contiguous(&mut self) {
        let before = self.commit_max();
        while self
            .in_flight(self.commit_max().next())
            .is_some_and(|entry| entry.quorum)
        {
            self.commit.raise(self.commit_max().next());
        }
        if self.commit_max() == before {
            return;
        }
        if self.op_head > self.commit_max() {
            self.timers.start(TimerName::RetransmitPrepares);
        } else {
            self.timers.stop(TimerName::RetransmitPrepares);
        }
    }

    /// Adapts the replica to measured link delays: timers wait for frames in transit, and prepares
    /// bypass a backup that is slower than the others. A caller that measures its links calls it
    /// before each tick that it does not skip, and skips no tick while a primary has uncommitted
    /// ops.
    pub fn heed_delays(&mut self, delays: &Delays, out: &mut Vec<Output>) {
        self.views.set_peers_with_newer_data(delays.awaited);
        let opened = self.peers.set_shortcuts(delays.shortcuts);
        if self.timers.is_running(TimerName::RetransmitPrepares) {
            self.controls.retransmit_delay = self
                .peers
                .quorum_delay(self.quorums.replication - 1, delays);
            if !opened.is_empty() && self.leads() && self.may_retransmit() {
                self.retransmit(opened, out);
            }
        }
        if self.role.backup().is_some() && delays.occupied.contains(self.primary()) {
            // One long frame occupies the link from the primary. Its heartbeats are queued after
            // it, so their absence proves nothing.
            self.timers.suppress_next_tick(TimerName::HeartbeatTimeout);
        }
        if delays.is_congested() && !self.config.group.is_metadata() {
            self.delay_timers_for_congestion(delays);
        }
        // This is the time in which the nearest backups would acknowledge a small prepare.
        if let Some(expected) = delays.nearest_quorum {
            // That time is allowed once, and once more for each backup that is already bypassed.
            let rounds = 1 + u64::from(self.peers.bypass.bypassed(SizeClass::Small).len());
            let waited = self.timers.elapsed(TimerName::RetransmitPrepares);
            if waited.is_some_and(|ticks| ticks > rounds * u64::from(expected)) {
                self.bypass_late_backup(out);
            }
        }
    }

    /// Bypasses the backup that delays the oldest prepare, and sends the pending small prepares to
    /// its successor.
    fn bypass_late_backup(&mut self, out: &mut Vec<Output>) {
        let is_small =
            |replica: &Self, op| replica.log.get(op).map(SizeClass::of) == Some(SizeClass::Small);
        let mut op = self.commit_max().next();
        let Some(acknowledged) = self.in_flight(op).map(|oldest| oldest.acknowledged) else {
            return;
        };
        // Without its own acknowledgement the primary waits for its disk, not for a backup.
        let waits_for_backup = acknowledged.contains(self.config.replica) && is_small(self, op);
        if waits_for_backup
            && self.may_retransmit()
            && let Some(successor) = self
                .peers
                .bypass_overdue_backup(acknowledged, SizeClass::Small)
        {
            while op <= self.op_head && is_small(self, op) {
                self.retransmit_prepare(op, successor, out);
                op = op.next();
            }
        }
    }

    fn may_retransmit(&self) -> bool {
        self.view_is_durable() && self.halted.is_none() && !mutated!(NoRetransmission)
    }

    pub(super) fn on_prepare_timer<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        if !self.leads() || self.op_head <= self.commit_max() {
            self.timers.stop(TimerName::RetransmitPrepares);
            return;
        }
        // The prepares may still be in transit. The timer stays expired, so the next tick checks
        // again.
        if self.timers.overdue(TimerName::RetransmitPrepares)
            < u64::from(self.controls.retransmit_delay)
        {
            return;
        }
        if self.may_retransmit() {
            let oldest = self.in_flight(self.commit_max().next());
            let acknowledged = oldest.map_or(ReplicaSet::EMPTY, |entry| entry.acknowledged);
            self.peers
                .bypass_overdue_backup(acknowledged, SizeClass::Large);
            self.retransmit(ReplicaSet::all(self.config.replica_count), cx.out);
        }
        self.timers
            .back_off(TimerName::RetransmitPrepares, &mut self.prng);
    }

    /// Sends the prepares without a quorum to those of `replicas` that have not acknowledged them.
    fn retransmit(&mut self, replicas: ReplicaSet, out: &mut Vec<Output>) {
        let others = replicas.without(self.config.replica);
        let mut op = self.commit_max().next();
        while op <= self.op_head {
            let missing = match self.in_flight(op) {
                Some(entry) if !entry.quorum => others.minus(entry.acknowledged),
                _ => ReplicaSet::EMPTY,
            };
            for replica in missing.iter() {
                self.retransmit_prepare(op, replica, out);
            }
            op = op.next();
        }
    }

    fn may_send_heartbeat(&self) -> bool {
        self.view_is_durable()
            && !(self.controls.sends_no_heartbeats
                || self.controls.is_cut_off
                || mutated!(NoHeartbeat))
    }

    /// Makes a primary broadcast its commit point now, for backups whose clients wait for it.
    pub fn broadcast_commit_now(&mut self, out: &mut Vec<Output>) {
        let is_deposed = self.views.has_seen_later_view() || self.halted.is_some();
        if self.leads() && !is_deposed && self.may_send_heartbeat() {
            self.broadcast_commit(out);
        }
    }

    pub(super) fn on_commit_timer<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        if self.leads() && self.views.has_seen_later_view() {
            // A frame of a later view was seen, so this primary may have been replaced.
            return self.begin_probe(cx);
        }
        let is_idle = self.has_no_work();
        let may_send = self.may_send_heartbeat();
        let Some(primary) = self.role.primary_mut() else {
            return self.timers.stop(TimerName::SendHeartbeat);
        };
        if !is_idle {
            primary.end_idle();
        }
        let interval = primary.heartbeat_interval(&self.config.timers);
        self.timers.start_for(TimerName::SendHeartbeat, interval);
        if may_send {
            if is_idle {
                primary.count_idle_heartbeat();
            }
            self.broadcast_commit(cx.out);
        }
    }

    /// Stops or resumes the heartbeats of a primary, for a caller that knows that it cannot commit
    /// anything for now. The backups elect a new primary after the usual timeout if they are a
    /// quorum. Otherwise this primary continues when it is unmuted. To its peers the heartbeats
    /// appear lost.
    pub fn set_mute(&mut self, is_mute: bool) {
        self.controls.sends_no_heartbeats = is_mute;
    }

    /// Sets whether the plane lacks part of the state that the applied ops produced. Such a replica
    /// votes and acts as a backup, since its log is complete. It starts no view, because clients of
    /// that primary would miss the data.
    pub fn set_partial(&mut self, is_partial: bool) {
        self.controls.has_partial_state = is_partial;
    }

    /// Whether the plane lacks part of the state that the applied ops produced.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.controls.has_partial_state
    }

    /// Whether every op is committed and applied and no request is queued, so that a heartbeat
    /// carries nothing new.
    fn has_no_work(&self) -> bool {
        self.op_head == self.commit_min()
            && self.commit_min() == self.commit_max()
            && self.requests_queued() == 0
    }

    /// Returns the heartbeats from the longer interval of an idle group to the normal one, and
    /// sends the next one within it. It is called when there is a new op or a newly connected peer.
    pub(super) fn end_idle_heartbeats(&mut self) {
        if let Some(primary) = self.role.primary_mut() {
            primary.end_idle();
        }
        self.timers.shorten(TimerName::SendHeartbeat);
    }
}
