//! Builds and sends the frames of the consensus protocol. Every `Output::Send` is created in this
//! file.
//!
//! Each function asserts which role may send its frame, in which status and view, and what must be
//! on disk first. The callers have already checked those conditions. So a failed assertion is a
//! bug, and stops the replica before it can make a false promise to its peers.
//!
//! In the assertions, "members" are the group's replicas, "silent" means sending nothing, a "held"
//! op is one that the log has, and an "evicted" op has been dropped from the log in memory.

use biplane_wire::{
    Command, CommitHeader, DoViewChangeHeader, FramePrefix, Message, Op, PrepareHeader,
    PrepareOkHeader, ReplicaId, RequestStartViewHeader, StartViewChangeHeader, StartViewHeader,
    SuffixBuilder,
};

use super::{Heartbeat, Replica};
use crate::config::Forward;
use crate::io::Output;
use crate::parts::bypass::SizeClass;
use crate::role::election::Election;
use crate::role::primary::ProbeAnswer;

impl Replica {
    fn set_frame_sender(&self, frame: &mut FramePrefix) {
        frame.set_cluster(self.config.cluster);
        frame.set_replica(self.config.replica);
        frame.set_view(self.view());
    }

    pub(super) fn send(&self, to: ReplicaId, message: Message, out: &mut Vec<Output>) {
        assert!(to != self.config.replica, "nothing is sent to oneself");
        assert!(to.0 < self.config.replica_count, "only to members");
        assert!(self.halted.is_none(), "a stopped replica is silent");
        out.push(Output::Send { to, message });
    }

    fn assert_view_is_durable(&self) {
        assert!(
            self.view_is_durable(),
            "a view is durable before its frames leave"
        );
    }

    fn assert_may_change_view(&self) {
        assert!(
            self.role.election().is_some(),
            "view change messages are sent in a view change only"
        );
        self.assert_view_is_durable();
    }

    fn broadcast(&self, message: &Message, out: &mut Vec<Output>) {
        for to in (0..self.config.replica_count).map(ReplicaId) {
            if to != self.config.replica {
                self.send(to, message.clone(), out);
            }
        }
    }

    /// Sends a prepare to the next connected replica of the ring, unless that is the primary. The
    /// primary also sends it past each slow backup; which ones count as slow depends on whether the
    /// prepare is small or large.
    pub(super) fn forward_prepare(&self, prepare: &Message, out: &mut Vec<Output>) {
        self.assert_prepare_may_leave(prepare);
        for next in self.peers.next_hops(self.primary(), SizeClass::of(prepare)) {
            self.send(next, prepare.clone(), out);
        }
    }

    /// Retransmits a prepare to a replica whose acknowledgement is missing.
    pub(super) fn retransmit_prepare(&mut self, op: Op, to: ReplicaId, out: &mut Vec<Output>) {
        assert!(self.leads(), "only the primary sends prepares again");
        let view = self.view();
        let Some(stored) = self.log.entry_mut(op) else {
            return;
        };
        if self.config.forward == Forward::AfterDurable && !stored.is_durable() {
            return;
        }
        stored.message = stored.message.prepare_in_view(view);
        let message = stored.message.clone();
        self.assert_prepare_may_leave(&message);
        self.send(to, message, out);
    }

    fn assert_prepare_may_leave(&self, prepare: &Message) {
        let header = prepare.header::<PrepareHeader>();
        assert!(
            header.frame.command() == Command::Prepare,
            "a prepare goes out as a prepare"
        );
        assert!(self.is_normal(), "prepares leave normal replicas");
        assert!(
            header.frame.view() == self.view(),
            "a prepare leaves under the current view"
        );
        if self.leads() {
            assert!(
                header.op() > self.commit_min(),
                "the primary does not send applied ops"
            );
            self.assert_view_is_durable();
        }
        let stored = self
            .log
            .entry(header.op())
            .expect("a prepare that is sent is in the log");
        assert!(
            stored.checksum() == header.frame.checksum(),
            "a prepare that is sent equals the log entry"
        );
        let is_ready = self.config.forward == Forward::Immediately || stored.is_durable();
        assert!(is_ready, "a prepare is durable before it is forwarded");
    }

    /// Acknowledges `op`, which is in the log.
    pub(super) fn send_prepare_ok(&mut self, op: Op, out: &mut Vec<Output>) {
        assert!(op <= self.op_head, "PrepareOk is for an op of the log");
        let stored = self.log.entry(op).expect("PrepareOk is for a held op");
        assert!(stored.is_durable(), "PrepareOk is for a durable op");
        assert!(self.log.is_verified(op), "PrepareOk is for a verified op");
        let header = PrepareOkHeader::acknowledging(stored.header());
        self.send_acknowledgement(header, out);
    }

    fn send_acknowledgement(&mut self, mut header: PrepareOkHeader, out: &mut Vec<Output>) {
        assert!(
            !self.is_transferring(),
            "no PrepareOk during state transfer"
        );
        self.assert_view_is_durable();
        assert!(
            self.log_view_is_durable(),
            "the log view is durable before PrepareOk"
        );
        self.set_frame_sender(&mut header.frame);
        header.set_group(self.config.group);
        header.set_commit(self.commit_max());
        let backup = self
            .role
            .backup_mut()
            .expect("only a backup sends PrepareOk");
        // The backup seals the frame in a buffer that it reuses.
        let message = backup.acknowledgement(header);
        self.send(self.primary(), message, out);
    }

    /// Acknowledges a prepare that is applied here and no longer in the log.
    pub(super) fn send_prepare_ok_applied(
        &mut self,
        prepare: &PrepareHeader,
        out: &mut Vec<Output>,
    ) {
        assert!(
            prepare.op() <= self.commit_min(),
            "an evicted op is applied"
        );
        self.send_acknowledgement(PrepareOkHeader::acknowledging(prepare), out);
    }

    /// Broadcasts a heartbeat. It carries `commit_min`, not the possibly higher `commit_max`.
    pub(super) fn broadcast_commit(&mut self, out: &mut Vec<Output>) {
        assert!(self.leads(), "only the primary has a heartbeat");
        self.assert_view_is_durable();
        // Backups accept only a rising counter within a view. It continues from the last heartbeat
        // that this replica sent or accepted.
        self.heartbeat = Heartbeat {
            view: self.view(),
            counter: self.heartbeat.counter.saturating_add(1),
        };
        let mut header = CommitHeader::new(Command::Commit);
        self.set_frame_sender(&mut header.frame);
        header.set_group(self.config.group);
        header.set_commit(self.commit_min());
        header.set_timestamp_monotonic(self.heartbeat.counter);
        self.broadcast(&Message::sealed(header, &[]), out);
    }

    pub(super) fn broadcast_start_view_change(&self, out: &mut Vec<Output>) {
        self.assert_may_change_view();
        let mut header = StartViewChangeHeader::new(Command::StartViewChange);
        self.set_frame_sender(&mut header.frame);
        header.set_group(self.config.group);
        self.broadcast(&Message::sealed(header, &[]), out);
    }

    pub(super) fn broadcast_do_view_change(&self, out: &mut Vec<Output>) {
        self.assert_may_change_view();
        assert!(
            self.role.election().is_some_and(Election::has_voted),
            "DoViewChange needs enough StartViewChange messages"
        );
        let mut header = DoViewChangeHeader::new(Command::DoViewChange);
        self.set_frame_sender(&mut header.frame);
        header.set_group(self.config.group);
        // A replica that has lost its log, or the header of its head, claims a lower log view than
        // it recorded, so that its incomplete log is not preferred to a complete one. The commit
        // point that it sends is never above its head.
        header.set_log_view(self.log_view_to_send());
        header.set_commit(self.commit_to_send());
        let message = self.own_suffix().do_view_change(header);
        self.broadcast(&message, out);
    }

    /// Sends the `DoViewChange` of an empty log to a primary-elect that is an Apache Iggy peer.
    /// Such a peer cannot elect by position, so it needs a quorum of votes even from replicas that
    /// are not members.
    pub(super) fn send_empty_vote(&self, out: &mut Vec<Output>) {
        self.assert_may_change_view();
        let mut header = DoViewChangeHeader::new(Command::DoViewChange);
        self.set_frame_sender(&mut header.frame);
        header.set_group(self.config.group);
        let message = SuffixBuilder::new(Op::ZERO).do_view_change(header);
        self.send(self.primary(), message, out);
    }

    /// Broadcasts `StartView`, because the view has just started or the primary of an earlier view
    /// is still sending heartbeats.
    pub(super) fn broadcast_start_view(&self, head: Op, out: &mut Vec<Output>) {
        let message = self.start_view_message(head, 0);
        self.broadcast(&message, out);
    }

    /// Sends `StartView` to a replica that has probed. It repeats the probe's incarnation, so that
    /// the receiver knows that the answer is for its current boot.
    pub(super) fn answer_probe(&self, answer: ProbeAnswer, head: Op, out: &mut Vec<Output>) {
        let message = self.start_view_message(head, answer.incarnation);
        self.send(answer.to, message, out);
    }

    fn start_view_message(&self, head: Op, incarnation: u128) -> Message {
        assert!(self.leads(), "only the primary sends StartView");
        assert!(
            self.views.log_view() == self.view(),
            "StartView is for a view that has started"
        );
        self.assert_view_is_durable();
        let mut header = StartViewHeader::new(Command::StartView);
        self.set_frame_sender(&mut header.frame);
        header.set_group(self.config.group);
        header.set_commit(self.commit_to_send().min(head));
        header.set_incarnation(incarnation);
        self.start_view_suffix(head).start_view(header)
    }

    /// Broadcasts a probe for the current view. A probe promises nothing, so nothing needs to be
    /// durable first.
    pub(super) fn broadcast_request_start_view(&self, out: &mut Vec<Output>) {
        assert!(!self.is_normal(), "a normal replica does not probe");
        let mut header = RequestStartViewHeader::new(Command::RequestStartView);
        self.set_frame_sender(&mut header.frame);
        header.set_group(self.config.group);
        header.set_incarnation(self.config.incarnation);
        self.broadcast(&Message::sealed(header, &[]), out);
    }
}
