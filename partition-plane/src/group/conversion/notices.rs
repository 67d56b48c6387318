//! Exchanges the notices by which replicas learn that a switch marker is chosen, or that they have
//! missed it. A replica that waits repeats its notice, so none has to arrive.

use biplane_vsr::constants::ticks_from_millis;
use biplane_vsr::{PeerQuery, Quorums, ReplicaSet, mutated};
use biplane_wire::marks::Mark;
use biplane_wire::{ReplicaId, RequestStateTransferHeader, View};

use crate::config::conversion::{ConversionRecord, LogState, SwitchId};
use crate::format::conversion::{Notice, NoticeKind};
use crate::group::Group;
use crate::node::context::Context;
use crate::node::problems::reasons::Divergence;

const REPEAT_TICKS: u64 = ticks_from_millis(100);
/// How long a quorum waits for the other connected replicas. One that misses the marker needs a
/// state transfer.
const GRACE_TICKS: u64 = ticks_from_millis(300);

fn quorum(cx: &Context) -> u8 {
    Quorums::new(cx.identity.replica_count).view_change
}

impl Group {
    fn send_notice(&self, to: ReplicaId, kind: NoticeKind, switch: SwitchId, cx: &mut Context) {
        let replica = &self.part.replica;
        let view = match kind {
            NoticeKind::Converted => replica.status().log_view,
            _ => replica.view(),
        };
        let notice = Notice { kind, switch, view };
        let config = replica.config();
        let message = notice.encode(config.cluster, config.replica, config.group);
        cx.send(&self.part.spec, to, message);
    }

    /// Tells the peers how far this replica has come at the switch marker, if that is due.
    pub(super) fn send_notices(&mut self, cx: &mut Context) {
        let (Some(switch), Some(conversion)) = (self.awaited_switch(), &self.conversion) else {
            return;
        };
        if cx.now < conversion.next_notice {
            return;
        }
        let kind = match conversion.outcome {
            Some(record) if record.has_log() => NoticeKind::Chosen,
            Some(_) => return,
            None if self.has_synced_switch(cx) => NoticeKind::Synced,
            None => NoticeKind::Waiting,
        };
        self.join_conversion(cx).next_notice = cx.now + REPEAT_TICKS;
        let peers = cx.identity.peers().minus(cx.peers.disconnected());
        for peer in peers.minus(cx.peers.without_conversion).iter() {
            self.send_notice(peer, kind, switch, cx);
        }
    }

    /// Whether this replica has synced the switch marker in the view in which it still works.
    pub(super) fn has_synced_switch(&self, cx: &Context) -> bool {
        let synced = self.conversion.as_ref().map(|it| it.synced);
        synced.is_some_and(|(view, replicas)| {
            self.view_to_sync_in() == Some(view) && replicas.contains(cx.identity.replica)
        })
    }

    /// Records that `replica` has synced the applied switch marker in `view`.
    pub(super) fn on_synced(&mut self, replica: ReplicaId, view: View, cx: &mut Context) {
        let conversion = self.join_conversion(cx);
        if view > conversion.synced.0 {
            conversion.synced = (view, ReplicaSet::EMPTY);
            conversion.quorum_since = None;
        }
        if view == conversion.synced.0 {
            conversion.synced.1.insert(replica);
        }
    }

    /// Decides on the switch once a quorum has synced the marker in one view.
    pub(super) fn choose_if_synced(&mut self, cx: &mut Context) {
        let Some(switch) = self.applied_switch().map(SwitchId::of) else {
            return;
        };
        let synced = self.join_conversion(cx).synced.1;
        let is_early = mutated!(SwitchWithoutQuorum) && !synced.is_empty();
        if synced.len() < quorum(cx) && !is_early {
            return;
        }
        let now = cx.now;
        let since = *self.join_conversion(cx).quorum_since.get_or_insert(now);
        let awaited = cx.identity.peers().minus(cx.peers.disconnected());
        let is_complete = awaited.minus(synced).is_empty();
        // The primary must give up first, since it is the one that postpones further conversions.
        let grace = GRACE_TICKS * if self.part.replica.leads() { 1 } else { 2 };
        if is_complete || now - since >= grace || is_early {
            self.join_conversion(cx).has_left_peer_behind = !is_complete;
            self.on_chosen(switch, cx);
        }
    }

    fn on_chosen(&mut self, switch: SwitchId, cx: &mut Context) {
        let log = LogState::Begun;
        self.set_outcome(ConversionRecord { switch, log }, cx);
    }

    pub(super) fn set_outcome(&mut self, mut record: ConversionRecord, cx: &mut Context) {
        // An interrupted conversion may have stored a checkpoint in the superblock, which cannot go
        // back. If the new log does not begin there or later, the peers must refill this replica.
        let first = record.has_log().then_some(record.switch.op);
        if self.storage.superblock.checkpoint() > first.unwrap_or_default() {
            record = ConversionRecord::default();
        }
        let conversion = self.join_conversion(cx);
        if conversion.outcome.is_none() {
            conversion.outcome = Some(record);
            conversion.next_notice = 0;
        }
    }

    /// Handles a peer's notice.
    pub(in crate::group) fn on_notice(
        &mut self,
        from: ReplicaId,
        Notice { kind, switch, view }: Notice,
        cx: &mut Context,
    ) {
        use NoticeKind::{Chosen, Converted, Discarded, Synced, Waiting};
        let is_question = matches!(kind, Waiting | Synced | Chosen);
        if !self.part.state.has_memory_log() {
            if is_question {
                self.answer_as_converted(from, cx);
            }
            return;
        }
        let replica = &self.part.replica;
        let (applied, own_view) = (replica.commit_min(), replica.view());
        let is_applied = self.applied_switch().map(SwitchId::of) == Some(switch);
        let is_undecided = self
            .conversion
            .as_ref()
            .is_none_or(|it| it.outcome.is_none());
        match kind {
            Synced if is_applied => self.on_synced(from, view, cx),
            Chosen | Converted if is_applied => self.on_chosen(switch, cx),
            Converted if is_undecided => self.on_missed_switch((from, view), switch, cx),
            // A log in memory never passes a chosen marker, so the sender's view lacks this one.
            Discarded if is_applied && is_undecided && view >= own_view => {
                self.on_divergence(Some(Divergence::OtherLog { view, applied }), cx);
            }
            Waiting | Synced if replica.is_normal() && applied > switch.op => {
                self.send_notice(from, Discarded, switch, cx);
            }
            _ => {}
        }
    }

    /// Gives up the log in memory, unless the converted peer may only have survived a forced lead
    /// of the others. This replica then lacks the marker, and has another primary, or ops of a view
    /// after the peer's log view.
    fn on_missed_switch(
        &mut self,
        (from, log_view): (ReplicaId, View),
        switch: SwitchId,
        cx: &mut Context,
    ) {
        self.converted_peers.insert(from);
        let replica = &self.part.replica;
        let is_current = match replica.is_normal() {
            true => replica.primary() == from,
            false => self.storage.checkpoints.view() <= log_view,
        };
        let is_in_own_log = self.awaited_switch() == Some(switch);
        if is_current || is_in_own_log || self.converted_peers.len() >= quorum(cx) {
            let log = LogState::Missed;
            self.set_outcome(ConversionRecord { switch, log }, cx);
        }
    }

    fn answer_as_converted(&self, to: ReplicaId, cx: &mut Context) {
        if let Some(record) = self.part.spec.converted {
            self.send_notice(to, NoticeKind::Converted, record.switch, cx);
        }
    }

    /// Answers a request that only a replica without a prepare log makes, if this one is converted.
    /// Returns whether it did.
    pub(in crate::group) fn refuses_memory_log(
        &self,
        from: ReplicaId,
        request: &RequestStateTransferHeader,
        cx: &mut Context,
    ) -> bool {
        let is_of_memory_log = if PeerQuery::is_query(request) {
            PeerQuery::is_for_positions(request) && !mutated!(ConvertedAnswersPositions)
        } else {
            Mark::MemoryLog.is_in(request.nonce()) && !mutated!(ConvertedOffersToMemory)
        };
        let refuses = is_of_memory_log
            && self.part.spec.converted.is_some()
            && !cx.peers.without_conversion.contains(from);
        if refuses {
            self.answer_as_converted(from, cx);
        }
        refuses
    }
}
