//! Defines [`Replica`] and dispatches each input to its handler. A replica consists of its
//! [`Role`], such as primary or backup, and the [parts](crate::parts) that outlive a role; the
//! submodules contain the handlers.
//!
//! A handler returns the reason if its input had no effect. A message that must wait for the disk
//! is only marked as due, in the role or in the log, and `finish_call` sends it at the end of a
//! call once it is allowed. So no handler runs inside another, and a condition that a handler
//! checks at its start still holds at its end.

/// Logs a change of role at `info`, or at `debug` for a partition with an empty log. The failure of
/// one node can start an election in ten thousand such groups.
macro_rules! transition {
    ($replica:expr, $($fields:tt)*) => {
        if $replica.config.group.is_metadata() || $replica.op_head > biplane_wire::Op::ZERO {
            tracing::info!($($fields)*);
        } else {
            tracing::debug!($($fields)*);
        }
    };
}
use transition;

mod accessors;
mod amnesia;
mod backup;
mod boot;
mod coalesced_heartbeats;
mod commit;
mod congestion;
mod election_by_position;
mod first_boot;
mod forced_lead;
mod handover;
mod in_memory_log;
mod invariants;
mod outbound;
mod persist;
mod primary;
mod probing;
mod reconcile;
mod repair;
mod repair_by_identity;
mod start_view;
mod suffix;
mod view_change;

use biplane_wire::{
    Checksum, FramePrefix, GroupId, Op, PrepareHeader, ReplicaFrame, ReplicaId, View,
};

pub use self::in_memory_log::Resume;
use crate::config::Config;
use crate::constants::{VIEW_MAX, ticks_from_millis};
use crate::io::{HaltReason, Input, Output};
use crate::log::Log;
use crate::parts::acknowledged::Acknowledged;
use crate::parts::adoption::Adoption;
use crate::parts::commit::CommitPoint;
use crate::parts::in_memory::{ElectedByPosition, InMemory};
use crate::parts::peers::Peers;
use crate::parts::superblock::{Superblock, SuperblockRecord};
use crate::parts::views::Views;
use crate::plane::Plane;
use crate::prng::Prng;
use crate::quorum::Quorums;
use crate::role::Role;
use crate::status::{Ignored, IgnoredCounts, Status, TransferStage};
use crate::timeout::{TimerName, TimerSet};

/// How long a view change whose primary-elect is down collects the peers' view change messages
/// before it moves to the next view.
const DOWN_PRIMARY_TICKS: u32 = ticks_from_millis(100) as u32;

/// The plane and the output list of the current call.
struct Context<'a, P> {
    plane: &'a mut P,
    out: &'a mut Vec<Output>,
}

/// The result of a handler: `Err` gives the reason why the input had no effect.
type Handled = Result<(), Ignored>;

/// The settings and commands that the caller has given. They apply in every role, and survive a
/// change of role.
#[derive(Debug, Default)]
struct Controls {
    /// Whether a primary withholds its heartbeats, because the caller knows that it cannot commit.
    sends_no_heartbeats: bool,
    /// Whether the plane lacks part of the state that the applied ops produced. The replica then
    /// starts no view.
    has_partial_state: bool,
    /// Whether the node has had no contact with a quorum for a heartbeat timeout.
    is_cut_off: bool,
    /// Extra ticks that the primary waits before it retransmits, because prepares may still be in
    /// transit.
    retransmit_delay: u32,
    /// A limit on the prepares in flight, for the sake of a peer with a smaller pipeline.
    pipeline_max: Option<u16>,
    /// An operator's pending command to lead without a quorum.
    forced_lead: Option<Box<forced_lead::ForcedLead>>,
    /// Whether a forced lead was refused here, and the group has had no primary since. The replica
    /// then accepts a new view that lacks committed ops, if it cannot supply those ops itself.
    accepts_loss: bool,
    /// How this replica became primary without a merge of votes, until the caller takes it.
    election_result: Option<ElectedByPosition>,
    /// The planned transfer of the primary's role to a peer. It continues during the view change.
    handover: Option<handover::Handover>,
}

/// Identifies a heartbeat. Heartbeats are ordered by view, then by a counter within the view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Heartbeat {
    view: View,
    counter: u64,
}

/// One replica of one group.
#[derive(Debug)]
pub struct Replica {
    config: Config,
    quorums: Quorums,
    role: Role,
    views: Views,
    superblock: Superblock,
    log: Log,
    op_head: Op,
    last_timestamp: u64,
    /// The headers of the last adopted `StartView`, until their prepares are fetched.
    adoption: Adoption,
    commit: CommitPoint,
    /// How far the replica has acknowledged its log.
    acknowledged: Acknowledged,
    /// The op that must commit before the state that was recovered at boot may answer clients.
    recovered_head: Op,
    /// The position and membership of the replica, if its log is kept only in memory.
    in_memory: Option<Box<InMemory>>,
    peers: Peers,
    /// The newest heartbeat sent or accepted. A new primary continues from this counter.
    heartbeat: Heartbeat,
    controls: Controls,
    /// The progress of a state transfer into this replica.
    transfer_stage: TransferStage,
    timers: TimerSet,
    prng: Prng,
    halted: Option<HaltReason>,
    /// The number of inputs that had no effect, for each reason.
    ignored: IgnoredCounts,
}

impl Replica {
    /// Handles one external event. It appends the outputs to `out`, and the caller must execute
    /// them in order.
    pub fn step<P: Plane>(&mut self, input: Input, plane: &mut P, out: &mut Vec<Output>) {
        if let Input::Tick { wall_micros } = input {
            // Most ticks have no timer due and end here, having read one cache line.
            if !self.timers.tick(wall_micros) {
                return;
            }
        }
        if self.halted.is_some() {
            self.ignored.count(Ignored::Halted);
            return;
        }
        let mut cx = Context { plane, out };
        let handled = match input {
            Input::Tick { .. } => {
                self.serve_timers(&mut cx);
                Ok(())
            }
            Input::Frame(frame) => self.on_frame(frame, &mut cx),
            Input::Appended { op, checksum } => self.on_appended(op, checksum, &mut cx),
            Input::AppendFailed { op, checksum } => self.on_append_failed(op, checksum, &mut cx),
            Input::Truncated { from } => self.on_truncated(from),
            Input::ViewPersisted {
                view,
                log_view,
                commit_max,
            } => {
                let commit = commit_max;
                let record = SuperblockRecord {
                    view,
                    log_view,
                    commit,
                };
                self.on_persisted(record, &mut cx)
            }
            Input::PersistFailed => self.on_persist_failed(),
            Input::Peer { replica, connected } => self.on_peer(replica, connected, &mut cx),
        };
        if let Err(reason) = handled {
            self.ignored.count(reason);
        }
        self.finish_call(&mut cx);
    }

    fn on_frame<P: Plane>(&mut self, frame: ReplicaFrame, cx: &mut Context<'_, P>) -> Handled {
        match frame {
            ReplicaFrame::Prepare(frame) => {
                // A replica that waits to send its first probe sends it now, because a primary
                // exists.
                self.probe_at_once(&frame.header().frame, frame.header().group());
                self.on_prepare(frame.into_message(), cx)
            }
            ReplicaFrame::PrepareOk(frame) => self.on_prepare_ok(frame.header()),
            ReplicaFrame::Commit(frame) => {
                self.probe_at_once(&frame.header().frame, frame.header().group());
                self.on_commit(frame.header())
            }
            ReplicaFrame::StartViewChange(frame) => self.on_start_view_change(frame.header(), cx),
            ReplicaFrame::DoViewChange(frame) => self.on_do_view_change(&frame, cx),
            ReplicaFrame::StartView(frame) => self.on_start_view(&frame, cx),
            ReplicaFrame::RequestStartView(frame) => self.on_request_start_view(frame.header(), cx),
            _ => Err(Ignored::NotForConsensus),
        }
    }

    /// Runs the handler of every expired timer, in a fixed order. Each timer is checked just before
    /// its handler, because an earlier handler may stop it.
    fn serve_timers<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        for name in TimerName::ALL {
            if !self.timers.is_expired(name) {
                continue;
            }
            match name {
                TimerName::HeartbeatTimeout => self.on_heartbeat_timer(cx),
                TimerName::StartViewChange => self.on_start_view_change_timer(),
                TimerName::DoViewChange => self.on_do_view_change_timer(),
                TimerName::RetransmitPrepares => self.on_prepare_timer(cx),
                TimerName::SendHeartbeat => self.on_commit_timer(cx),
                TimerName::Probe => self.on_probe_timer(cx),
                TimerName::ViewChangeTimeout => self.on_view_change_status_timer(cx),
            }
        }
        self.timers.recompute_wake();
        // Turn queued requests into prepares, as far as the pipeline has capacity.
        self.promote_waiting(cx);
    }

    /// Runs at the end of every call. It starts a view whose log has become complete, requests the
    /// superblock write, and sends the messages and acknowledgements that are now allowed.
    fn finish_call<P: Plane>(&mut self, cx: &mut Context<'_, P>) {
        if self.halted.is_some() {
            return;
        }
        // Prepares that arrived out of order may now follow the head.
        self.process_early_prepares(cx);
        self.advance_handover(cx);
        self.try_start_view(cx);
        // An adoption is complete once all uncommitted ops of the adopted log are durable here.
        self.complete_adoption();
        self.advance_position();
        if self.is_normal() && self.adoption.is_complete() {
            // The replica has the whole log of its log view, so the commit point is valid for it.
            self.commit.on_log_complete();
        }
        // Once a refill has applied all the ops that it needs, the superblock must record the
        // commit point.
        self.record_refill();
        self.request_persist(cx);
        if self.superblock.requested().log_view == self.views.log_view() {
            self.commit.on_log_view_recorded();
        }
        self.send_messages_due(cx.out);
        self.acknowledge_durable(cx);
        // Coalesced heartbeats postpone the heartbeat timeout, but only until a frame of a later
        // view is seen.
        self.end_postponement_if_behind();
        if let Some(tick) = self.superblock.retry_at() {
            self.timers.wake_at(tick);
        }
        // A primary-elect and queued requests wait for conditions that can change without an input,
        // so they are checked again on the next tick.
        if self.role.primary_elect().is_some() || self.requests_queued() > 0 {
            self.timers.wake_at(self.timers.now() + 1);
        }
    }

    /// Stops the replica permanently.
    fn halt<P>(&mut self, reason: HaltReason, cx: &mut Context<'_, P>) {
        tracing::error!(node = self.config.replica.0, group = %self.config.group, ?reason, "halt");
        self.halted = Some(reason);
        cx.out.push(Output::Halt(reason));
    }

    /// Checks that a frame belongs to this cluster and group, names an existing replica, and has a
    /// view that is not reserved.
    fn check_frame_ids(&self, frame: &FramePrefix, group: GroupId) -> Handled {
        let is_ours = frame.cluster() == self.config.cluster
            && group == self.config.group
            && frame.replica().0 < self.config.replica_count;
        if !is_ours {
            return Err(Ignored::Foreign);
        }
        if frame.view() > VIEW_MAX {
            return Err(Ignored::ViewReserved);
        }
        Ok(())
    }

    /// Like [`Self::check_frame_ids`], and also rejects the replica's own frames. Use it for frames
    /// that are never forwarded.
    fn check_sender(&self, frame: &FramePrefix, group: GroupId) -> Handled {
        self.check_frame_ids(frame, group)?;
        if frame.replica() == self.config.replica {
            return Err(Ignored::FromSelf);
        }
        Ok(())
    }

    fn on_peer<P>(
        &mut self,
        replica: ReplicaId,
        connected: bool,
        cx: &mut Context<'_, P>,
    ) -> Handled {
        if replica.0 >= self.config.replica_count {
            return Err(Ignored::Foreign);
        }
        if self.peers.record_link(replica, connected)
            && let Some(in_memory) = &mut self.in_memory
        {
            in_memory.record_link(replica, connected, self.timers.now());
        }
        if connected {
            // The peer may have missed the last commit while it was disconnected, so an idle
            // primary returns to frequent heartbeats.
            self.end_idle_heartbeats();
            // If the group may be new, a peer query finds out whether the peer is blank, like this
            // replica.
            self.ask_new_peer(replica, cx);
        }
        Ok(())
    }

    /// Reports that a quorum has lost its links to `peer`. Until that peer connects again, the
    /// replica does not wait for it to act as primary.
    pub fn note_gone(&mut self, peer: ReplicaId) {
        if self.peers.mark_down_for_quorum(peer) {
            self.skip_down_primary();
        }
    }

    /// Shortens the timeout that leads to the next view if the current view's primary is down.
    fn skip_down_primary(&mut self) {
        match self.role.status() {
            _ if !self.peers.is_down_for_quorum(self.primary()) => {}
            Status::Normal => self.timers.shorten_to(TimerName::HeartbeatTimeout, 1),
            Status::ViewChange => self
                .timers
                .shorten_to(TimerName::ViewChangeTimeout, DOWN_PRIMARY_TICKS),
            Status::Recovering => {}
        }
    }

    /// Whether the view number names this replica as primary, whatever its status.
    fn is_primary_by_view_number(&self) -> bool {
        self.primary() == self.config.replica
    }

    /// Whether this replica acts as the primary of its view. It may still be unable to accept
    /// requests: see [`Replica::is_primary`].
    #[must_use]
    pub fn leads(&self) -> bool {
        self.role.primary().is_some()
    }

    fn is_transferring(&self) -> bool {
        self.transfer_stage != TransferStage::Idle
    }

    /// Returns the header that the view's log has at `op`: from the merged log on a primary-elect,
    /// otherwise from the adopted `StartView`.
    fn view_log_header(&self, op: Op) -> Option<&PrepareHeader> {
        match self.role.primary_elect() {
            Some(elect) => elect.merged().at(op),
            None => self.adoption.at(op),
        }
    }

    /// Returns the head of the log that this replica is completing: the merged head on a
    /// primary-elect, otherwise its own. `op_head` itself moves only when the view starts, because
    /// a `DoViewChange` for a later view must not present the merged log as the log of its old log
    /// view.
    fn target_head(&self) -> Op {
        self.role
            .primary_elect()
            .map_or(self.op_head, |elect| elect.merged().head)
    }

    /// Returns the identity of the prepare at `op`, from the applied state, the log or the view's
    /// headers.
    fn identity_at(&self, op: Op) -> Option<Checksum> {
        if op == Op::ZERO {
            return Some(Checksum::ZERO);
        }
        if op == self.commit_min() && self.commit.applied().identity.is_some() {
            return self.commit.applied().identity;
        }
        if let Some(header) = self.log.header(op) {
            return Some(header.frame.checksum());
        }
        self.view_log_header(op)
            .map(|header| header.frame.checksum())
    }
}
