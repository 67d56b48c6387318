//! Converts a running partition from `replicated` to `persisted`: its replicas move their log from
//! memory to a prepare log, at one op. `docs/protocol/conversion.md` has the argument in full.
//!
//! # The problem
//!
//! A replica cannot simply switch when it applies a marker. A crash of the others may still lose
//! that marker, and replicas with and without a prepare log cannot elect together after a crash. So
//! the marker must first be certain to survive.
//!
//! # The steps
//!
//! 1. The primary parks new writes, and lets the others commit. It commits a *pause marker*, and
//!    then a *switch marker*. No log in memory continues after the latter.
//! 2. A replica that has applied the switch marker syncs its files, with a checkpoint in the
//!    current view, and tells its peers.
//! 3. The marker is *chosen* once a quorum has done so in one view. As in Raft's rule for the
//!    current term, every later view then contains it.
//! 4. A replica that knows this creates a prepare log with the marker, and then the file
//!    `durability`. It continues in the same view, with the same deduplication table.
//! 5. A replica that has missed the marker cannot get the later ops. It writes that file, opens
//!    again with an empty log, and pulls the primary's state. It votes meanwhile, since it has
//!    acknowledged nothing above the marker.
//!
//! A single node needs no marker. It parks writes, syncs, and writes the file.
//!
//! # Invariants
//!
//! The simulator checks each, and has a deliberate bug for each.
//!
//! - A replica whose log is in memory neither proposes, acknowledges nor installs an op above a
//!   switch marker. It applies the marker only in a view that began at or below it, and then adopts
//!   no longer log. Otherwise its prepare log would claim a view whose ops it lacks.
//! - A prepare log exists only once the marker is chosen.
//! - A converted replica takes no part in an election by position, in which a replica without the
//!   marker could outrank it.
//! - No offset jump follows the switch marker, and none is needed. The pause marker was committed,
//!   so a history without it began with a jump, and outranks this one if it has any message.
//! - The file `durability` overrules the topic's options.

mod files;
mod notices;

use biplane_vsr::constants::ticks_from_millis;
use biplane_vsr::{ReplicaSet, mutated};
use biplane_wire::{Op, PrepareHeader, ReplicaFrame, ReplicaId, View};

use super::Group;
use crate::config::conversion::{ConversionRecord, LogState, SwitchId};
use crate::config::spec::ConversionStage;
use crate::format::marker::Marker;
use crate::format::own_request::SERVER_REQUEST_TOKEN;
use crate::node::context::Context;
use crate::node::disk::io_sequence::IoSequence;

/// The longest pause of writes before the first marker. The primary then tries again later.
const DRAIN_TICKS: u64 = ticks_from_millis(500);

/// What the plane must do after a tick of a conversion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConversionStep {
    /// Call again on the next tick.
    Continue,
    /// Release what is parked.
    Ended,
    /// Release what is parked, and wait before the next conversion begins.
    Postponed,
    /// Close the group, and open it again from its folder.
    Reopen,
}

/// The conversion of one replica, while it runs. None of it is needed after a restart.
#[derive(Debug, Default)]
pub(super) struct Conversion {
    /// The tick at which this primary began, until it proposes the pause marker.
    draining_since: Option<u64>,
    /// The applied op and the view for which the files are being synced.
    syncing: Option<(Op, Option<View>)>,
    /// The replicas, this one included, that have synced the marker in the view.
    synced: (View, ReplicaSet),
    /// The tick since which they are a quorum.
    quorum_since: Option<u64>,
    /// Whether the quorum has stopped waiting for a connected peer.
    has_left_peer_behind: bool,
    /// The tick at which the peers get the next notice.
    next_notice: u64,
    /// What the file `durability` will say. The outcome is certain once this is set.
    outcome: Option<ConversionRecord>,
    /// The writes of the new files, once they have begun.
    writes: Option<IoSequence>,
    is_written: bool,
    /// The tick from which a backup that parks its primary's frames counts as lagging.
    pub(super) late_from: Option<u64>,
}

impl Group {
    /// Whether the partition acknowledges only what is synced.
    pub(crate) fn is_persisted(&self) -> bool {
        self.part.spec.options.needs_prepare_log()
    }

    pub(crate) fn has_conversion(&self) -> bool {
        self.conversion.is_some()
    }

    /// Whether this is a primary that could begin a conversion now.
    pub(crate) fn may_begin_conversion(&self, cx: &Context) -> bool {
        self.conversion.is_none()
            && self.part.replica.is_caught_up_primary()
            && !self.part.replica.is_handing_over()
            && self.accepts_requests()
            && self.unready().is_none()
            && !self.storage.is_failing(&self.part, cx)
    }

    pub(crate) fn begin_conversion(&mut self, cx: &mut Context) {
        let now = cx.now;
        self.join_conversion(cx).draining_since = Some(now);
        self.create_files(cx);
    }

    /// Returns the running conversion. If there is none, it has the plane begin to tick one.
    fn join_conversion(&mut self, cx: &mut Context) -> &mut Conversion {
        if self.conversion.is_none() {
            cx.converting.entry(self.part.id()).or_default();
        }
        self.conversion.get_or_insert_default()
    }

    /// Takes part in a conversion that the log or the topic's options show.
    #[inline]
    pub(super) fn notice_conversion(&mut self, cx: &mut Context) {
        if self.part.state.has_memory_log() && self.conversion.is_none() && self.is_converting() {
            self.join_conversion(cx);
        }
    }

    fn is_converting(&self) -> bool {
        self.part.spec.conversion == ConversionStage::Finished
            || self.part.replica.is_primary() && self.part.ends_at_conversion_marker()
            || self.awaited_switch().is_some()
    }

    /// Returns the switch marker if it is the applied op of a log in memory.
    fn applied_switch(&self) -> Option<&PrepareHeader> {
        let header = self.part.replica.applied_header();
        header.filter(|it| self.part.state.has_memory_log() && Marker::is_switch(it))
    }

    /// Returns the switch marker that this replica has applied, or that is the next committed op.
    fn awaited_switch(&self) -> Option<SwitchId> {
        let replica = &self.part.replica;
        let next = || {
            let op = Some(replica.commit_min().next()).filter(|op| *op <= replica.commit_max())?;
            replica.log().header(op).filter(|it| Marker::is_switch(it))
        };
        self.applied_switch().or_else(next).map(SwitchId::of)
    }

    /// Whether a committed op must stay unapplied, because it is a switch marker and the view may
    /// have begun above it.
    pub(super) fn must_not_apply(&self, header: &PrepareHeader) -> bool {
        let replica = &self.part.replica;
        self.part.state.has_memory_log()
            && (self.applied_switch().is_some() && !mutated!(MemoryPassesSwitch)
                || Marker::is_switch(header)
                    && !(replica.is_normal() && replica.view_of_checkpoint(header.op()).is_some())
                    && !mutated!(SwitchInLongerView))
    }

    /// Whether writes, and polls that store an offset, wait for the end of the conversion.
    pub(crate) fn is_paused_for_conversion(&self) -> bool {
        self.conversion.is_some()
            && self.part.replica.is_primary()
            && !(mutated!(MemoryPassesSwitch) && self.applied_switch().is_some())
    }

    /// Whether a frame waits for the end of the conversion, because it names an op that this
    /// replica must not have in memory.
    pub(super) fn parks_for_conversion(&self, frame: &ReplicaFrame) -> bool {
        let Some(conversion) = &self.conversion else {
            return false;
        };
        let last = match (self.applied_switch(), conversion.outcome) {
            (Some(_), _) if mutated!(MemoryPassesSwitch) || mutated!(SwitchInLongerView) => {
                return false;
            }
            (Some(switch), _) => switch.op(),
            (None, Some(_)) => Op::ZERO,
            (None, None) => return false,
        };
        match frame {
            ReplicaFrame::Prepare(it) => it.header().op() > last,
            ReplicaFrame::RepairPrepare(it) => it.header().op() > last,
            ReplicaFrame::Commit(it) => it.header().commit() > last,
            ReplicaFrame::DoViewChange(it) => it.header().op() > last,
            ReplicaFrame::StartView(it) => it.header().op() > last,
            _ => false,
        }
    }

    /// Counts a parked frame of the primary as its heartbeat, so that a backup with a slow disk
    /// starts no election.
    pub(crate) fn on_parked_for_conversion(&mut self, from: ReplicaId, cx: &Context) {
        if let Some(conversion) = &mut self.conversion
            && from == self.part.replica.primary()
        {
            let late_from = cx.now + u64::from(cx.timers.heartbeat);
            conversion.late_from.get_or_insert(late_from);
            self.part.replica.resume_heartbeats(0, 0);
        }
    }

    /// Whether a converted partition ignores the frame, because its sender may keep the log in
    /// memory. Such a peer is sent the ops, and may pass prepares on.
    pub(super) fn ignores_older_peer(
        &self,
        from: ReplicaId,
        frame: &ReplicaFrame,
        cx: &Context,
    ) -> bool {
        use ReplicaFrame::{Commit, DoViewChange, PrepareOk, StartView};
        self.excludes(from, cx)
            && matches!(
                frame,
                PrepareOk(_) | DoViewChange(_) | StartView(_) | Commit(_)
            )
    }

    /// Whether `peer` neither votes nor leads here, because its release knows no conversion.
    pub(crate) fn excludes(&self, peer: ReplicaId, cx: &Context) -> bool {
        cx.peers.without_conversion.contains(peer) && self.part.spec.converted.is_some()
    }

    /// Advances the conversion by one tick.
    pub(crate) fn tick_conversion(&mut self, cx: &mut Context) -> ConversionStep {
        let step = match self.conversion.as_deref() {
            None => ConversionStep::Ended,
            // The next start continues from the files.
            Some(_) if cx.is_stopping => ConversionStep::Continue,
            Some(Conversion {
                outcome: Some(record),
                ..
            }) => {
                let record = *record;
                self.send_notices(cx);
                self.write_conversion(record, cx)
            }
            Some(Conversion {
                draining_since: Some(since),
                ..
            }) => self.drain_for_conversion(*since, cx),
            Some(_) => self.await_choice(cx),
        };
        if matches!(step, ConversionStep::Ended | ConversionStep::Postponed) {
            self.conversion = None;
        }
        self.settle(cx);
        step
    }

    /// Waits for the writes that were accepted before the pause. Then it proposes the pause marker,
    /// or on a single node syncs the files.
    fn drain_for_conversion(&mut self, since: u64, cx: &mut Context) -> ConversionStep {
        if !self.accepts_requests() || self.storage.is_failing(&self.part, cx) {
            return ConversionStep::Postponed;
        }
        if !self.storage.superblock.has_files() {
            // Writes would wait for the files without a conversion too.
            self.join_conversion(cx).draining_since = Some(cx.now);
            return ConversionStep::Continue;
        }
        let is_drained = self.write_queues.is_empty()
            && !self.offers.is_queueing_writes()
            && !self.clients.has_auto_commits()
            && self.part.has_applied_whole_log()
            && self.part.replica.status().requests_queued == 0;
        if !is_drained {
            if cx.now - since >= DRAIN_TICKS {
                return ConversionStep::Postponed;
            }
        } else if cx.has_peers() {
            self.propose_conversion_marker(Marker::Pause, cx);
            self.join_conversion(cx).draining_since = None;
        } else if self.sync_for_conversion(None, cx) {
            self.join_conversion(cx).outcome = Some(ConversionRecord::default());
        }
        ConversionStep::Continue
    }

    /// Proposes a marker. If the replica refuses it, the next tick finds that out.
    fn propose_conversion_marker(&mut self, marker: Marker, cx: &mut Context) {
        let part = &mut self.part;
        let (request, stamp) = (marker.request_frame(part.id()), cx.stamp_micros());
        let (state, out) = (&mut part.state, &mut cx.scratch.vsr);
        let _ = part
            .replica
            .admit(request, SERVER_REQUEST_TOKEN, stamp, state, out);
    }

    /// Runs steps 1 to 3 from the pause marker on.
    fn await_choice(&mut self, cx: &mut Context) -> ConversionStep {
        if !self.is_converting() {
            return ConversionStep::Ended;
        }
        if self.part.spec.conversion == ConversionStage::Finished {
            // Every node had converted the partition, so this folder is new or an old copy. The
            // node makes such a replica amnesic where that is needed, as for any other partition.
            let (switch, log) = (SwitchId::default(), LogState::Missed);
            self.set_outcome(ConversionRecord { switch, log }, cx);
            return ConversionStep::Continue;
        }
        let replica = &self.part.replica;
        if replica.is_primary()
            && self.part.has_applied_whole_log()
            && replica.applied_header().is_some_and(Marker::is_pause)
        {
            self.propose_conversion_marker(Marker::Switch, cx);
        }
        if let Some(view) = self.view_to_sync_in() {
            let is_new = self.join_conversion(cx).syncing.is_none();
            if is_new && self.part.replica.is_primary() {
                // The backups sync only once they know that the marker is committed.
                self.part.replica.broadcast_commit_within(1);
            }
            if !self.has_synced_switch(cx) && self.sync_for_conversion(Some(view), cx) {
                self.on_synced(cx.identity.replica, view, cx);
                self.join_conversion(cx).next_notice = 0;
            }
        }
        self.choose_if_synced(cx);
        self.send_notices(cx);
        ConversionStep::Continue
    }

    /// Returns the current view, if the applied switch marker is the end of this replica's durable
    /// position in it.
    fn view_to_sync_in(&self) -> Option<View> {
        let replica = &self.part.replica;
        let view = replica.view_of_checkpoint(self.applied_switch()?.op())?;
        let is_durable = replica.status().log_view_durable == view && replica.view() == view;
        (replica.is_normal() && replica.is_member() && is_durable).then_some(view)
    }
}
