//! Connects the subjects of the agreement to the rest of the core.
//!
//! The subjects own their state, but their decisions affect the planes, the clients and the node's
//! shutdown. This file feeds them frames, link changes, disk completions and ticks, and carries out
//! their results. `Core::update_agreement` fixes the order in which they run.

use biplane_journal::DiskCompletion;
use biplane_metadata_plane::io as metadata;
use biplane_partition_plane::{self as partition, Lead};
use biplane_vsr::PeerQuery;
use biplane_wire::{ErrorCode, ReplicaFrame, ReplicaId};
use tracing::info;

use super::features::Feature;
use super::history::{self, OldCopyAction};
use super::leadership::{self, LeaveCauses};
use super::peers::Peer;
use super::{Agreement, LOG_TARGET, commands};
use crate::clients::Work;
use crate::cluster_identity::ClusterIdentity;
use crate::disk::volatile_folder;
use crate::freeze::FreezeReport;
use crate::monitor::Planes;
use crate::network::Moment;
use crate::{Account, Core, Halt, JobResult, Output, Steering, shard};

impl Core {
    /// Returns whether a peer's frame should go on to the planes. Reports, barriers and the answer
    /// to the peer query that begins each link are consumed here.
    pub(crate) fn accepts_frame(
        &mut self,
        from: ReplicaId,
        frame: &ReplicaFrame,
        out: &mut Vec<Output>,
    ) -> bool {
        let is_metadata = || frame.route().is_some_and(|it| it.is_metadata());
        match frame {
            ReplicaFrame::StateChunk(_) | ReplicaFrame::StateTransferTarget(_) if is_metadata() => {
                let config = self.metadata.replica().config();
                let now = self.moment();
                if self.network.on_probe_frame(from, frame, config, now, out) {
                    return false;
                }
                if self.agreement.peers.on_frame(from, frame, config, now) {
                    self.update_agreement(out);
                    return false;
                }
            }
            // Even a blocked peer's query is answered, or the two nodes could never exchange
            // reports.
            ReplicaFrame::RequestStateTransfer(it)
                if is_metadata() && PeerQuery::is_query(it.header()) =>
            {
                return true;
            }
            // A node whose folder may be an old copy neither sends nor accepts metadata votes.
            _ if self
                .agreement
                .withholds_vote(frame.message().command(), self.tick)
                && is_metadata() =>
            {
                return false;
            }
            _ => {}
        }
        // A node that is sealed by a freeze drops the frames of peers that are not sealed yet.
        let unsealed = self.agreement.freezing.unsealed();
        !self.agreement.peers.drops_frames_from(from) && !unsealed.contains(from)
    }

    /// Returns the current tick, with the time of this node's own clock, even if a majority
    /// disagrees with that.
    pub(crate) fn moment(&self) -> Moment {
        Moment {
            tick: self.tick,
            micros: self.own_micros,
        }
    }

    /// Handles a link to `peer` that has come up, gone down, or replaced another one.
    pub(crate) fn on_link(&mut self, peer: ReplicaId, is_linked: bool, out: &mut Vec<Output>) {
        self.network.on_link(peer);
        self.agreement.peers.on_link(peer, is_linked, self.tick);
        self.classify_peers();
        self.exchange_barriers(out);
        // A new link is blocked until the peer has identified its data, so the planes see every
        // change as a disconnect first. That also tells them of a link that replaces another one.
        self.notify_planes(peer, false);
        self.update_agreement(out);
    }

    /// Tells both planes whether a peer is connected.
    fn notify_planes(&mut self, replica: ReplicaId, connected: bool) {
        self.queue_metadata(metadata::Input::Peer { replica, connected });
        self.queue_plane(partition::Input::Peer { replica, connected });
    }

    /// Offers a disk completion to the subjects. Each ignores the queues that are not its own.
    pub(crate) fn on_disk_completion(&mut self, done: &DiskCompletion, out: &mut Vec<Output>) {
        let it = &mut self.agreement;
        let now = self.tick;
        it.disk_health.on_completion(done, now);
        it.incarnations.on_completion(done, now);
        it.features.on_completion(done, now);
        // Decisions wait for these writes, so they continue now and not with the next tick. For
        // `settings` that is the file with the cluster's root user; if its write has failed, the
        // next tick repeats it.
        let is_awaited = it.history.on_completion(done, now)
            || it.freezing.on_completion(done, now)
            || it
                .settings
                .on_completion(done, &mut it.peers, &mut self.metadata, now);
        if is_awaited {
            self.update_agreement(out);
        }
    }

    /// Handles the result of checking root's password against a hash.
    pub(crate) fn on_root_checked(
        &mut self,
        token: u64,
        result: &JobResult,
        out: &mut Vec<Output>,
    ) {
        self.agreement.settings.on_job_done(token, result);
        // An update would restart a failed job at once, so that is left to the next tick.
        if !matches!(result, JobResult::Failed) {
            self.update_agreement(out);
        }
    }

    /// Runs the agreement for one tick, and refreshes the warnings once per report interval.
    pub(crate) fn tick_agreement(&mut self, out: &mut Vec<Output>) {
        let Agreement { peers, clock, .. } = &mut self.agreement;
        peers.tick(self.network.occupied(self.tick), self.tick);
        // A suspension makes the clock jump ahead of the ticks. After all nodes were suspended
        // together, each would compare its clock with the peers' outdated reports, and take it for
        // wrong. So a jump of the clock is reported at once.
        if clock.tick(self.own_micros, peers, self.tick) {
            peers.expedite_reports();
        }
        self.advance_root_reset(out);
        self.update_agreement(out);
        let Agreement {
            peers,
            clock,
            settings,
            features,
            conversions,
            ..
        } = &self.agreement;
        let replica = self.metadata.replica();
        if self.tick.is_multiple_of(replica.config().timers.beat()) {
            let mut warnings = settings.warnings(peers);
            warnings.extend(history::warning(peers));
            warnings.extend(clock.warnings(peers, replica.last_timestamp(), self.tick));
            warnings.extend(features.warnings(peers));
            warnings.extend(conversions.warning());
            warnings.extend(self.clients.eviction.warning(self.tick));
            let tokens = self.expiring_tokens();
            warnings.extend(crate::clients::expiry_warning(&tokens, self.wall_micros));
            warnings.extend(self.network.warnings());
            warnings.extend(volatile_folder::warning(&self.metadata, &self.policy));
            warnings.extend(self.disk_failures.warnings(self.tick));
            warnings.extend(leadership::front_warning(
                &self.metadata,
                self.policy.shared_address.as_ref(),
            ));
            self.monitor.update_warnings(warnings, self.tick);
        }
    }

    /// Derives all decisions from the peers' reports and this node's state, and acts on them.
    pub(crate) fn update_agreement(&mut self, out: &mut Vec<Output>) {
        if self.stop.is_offline() {
            return;
        }
        let now = self.moment();
        // This comes first because it hides the reports of foreign peers from all other subjects.
        self.classify_peers();
        self.update_settings(out);
        self.agreement.update_features(&self.metadata, now, out);
        self.update_keys(now, out);
        self.update_history(now, out);
        self.update_freeze(out);
        self.update_disk_health(out);
        // Which frames pass to and from each peer depends on the histories, the settings and the
        // check for an old copy, all updated above.
        self.update_peer_states();
        self.update_leadership();
        self.update_heartbeats();
        self.exchange_members();
        self.share_view_floor(out);
        // The steps above may have left outputs in the metadata plane, such as for a handover.
        self.route_metadata(out);
        // Once per process, the shards clean up the folders that belong to no known partition.
        if !self.stop.is_stopping()
            && let Some(folder_cleanup) = self.agreement.history.take_folder_cleanup(&self.metadata)
        {
            self.queue_shard(folder_cleanup);
        }
        // Reports go out after all subjects have written their parts.
        self.send_reports(now, out);
        self.exchange_barriers(out);
    }

    fn classify_peers(&mut self) {
        let it = &mut self.agreement;
        it.history
            .classify_peers(&mut it.peers, &mut it.features, &self.metadata);
    }

    /// Compares this node's settings with the peers'. An amnesic metadata replica may count only
    /// the answers of peers whose settings match, so this tells it which those are.
    fn update_settings(&mut self, out: &mut Vec<Output>) {
        let metadata = &mut self.metadata;
        let it = &mut self.agreement;
        let peers = &it.peers;
        let own = &mut it.condition;
        if let Some(trust) = it
            .settings
            .compare(peers, own, &it.history, metadata, self.tick, out)
        {
            metadata.trust(trust.peers, trust.may_conclude, &mut self.metadata_out);
        }
        let replica = metadata.replica();
        it.condition.is_member = replica.is_member();
        it.condition.has_data = replica.is_member() || replica.op_head().0 > 0;
    }

    /// Decides whether this node may encrypt, and which earlier keys are still needed to decrypt
    /// stored messages.
    fn update_keys(&mut self, now: Moment, out: &mut Vec<Output>) {
        let config = self.metadata.replica().config();
        let it = &mut self.agreement;
        it.settings.update_keys(
            &mut it.peers,
            &it.features,
            it.condition,
            config,
            now.tick,
            out,
        );
        // Only a ready primary knows enough about all partitions to give up an earlier key.
        if self.monitor.is_ready()
            && let Some(planes) = Planes::of(&self.metadata, &self.shards)
            && planes.metadata.replica().leads()
        {
            let micros = it.time(now.micros);
            it.settings
                .scan_for_unneeded_keys(&it.peers, planes, Moment { micros, ..now });
        }
    }

    /// Gives the shards a new history id. Halts the node if its metadata contradicts the cluster's,
    /// or if its folder is an old copy that must be recovered from the peers.
    fn update_history(&mut self, now: Moment, out: &mut Vec<Output>) {
        let replica = self.metadata.replica();
        let it = &mut self.agreement;
        self.work
            .extend(it.history.take_history_change().map(Work::Shard));
        if let Some(conflict) = it.history.conflict(&it.peers, replica, self.tick)
            && !self.stop.is_stopping()
        {
            self.stop.halt(Halt::Conflict(conflict), out);
        }
        let peers = &mut it.peers;
        let own = &mut it.condition;
        match it
            .history
            .check_folder_age(peers, own, &it.features, replica, now, out)
        {
            Some(OldCopyAction::ReportLoss) => self.monitor.on_old_copy_used(),
            Some(OldCopyAction::Restart) if !self.stop.is_stopping() => {
                self.stop.halt(Halt::OldCopy, out)
            }
            Some(OldCopyAction::Restart) | None => {}
        }
    }

    /// Advances a freeze. While the node refuses clients, no read may keep waiting for messages.
    fn update_freeze(&mut self, out: &mut Vec<Output>) {
        let config = self.metadata.replica().config();
        let it = &mut self.agreement;
        let has_feature = it.has_feature(Feature::Freezes);
        it.freezing
            .update(&mut it.peers, has_feature, config, self.tick, out);
        if it.freezing.admission().is_frozen() {
            self.serve(out, |clients, step| clients.end_all_waiting_reads(step));
        }
    }

    pub(crate) fn on_file_lost(&mut self, loss: String, out: &mut Vec<Output>) {
        let has_peers = self.policy.identity.replica_count() > 1;
        if let Some(halt) = self.agreement.disk_health.on_file_lost(loss, has_peers) {
            self.stop.halt(halt, out);
        }
    }

    fn update_disk_health(&mut self, out: &mut Vec<Output>) {
        let config = self.metadata.replica().config();
        let it = &mut self.agreement;
        let pace = self.backlog.pace();
        it.disk_health
            .update(&it.peers, &mut it.condition, pace, config, self.tick, out);
    }

    /// Decides which frames pass to and from each peer, and tells the planes which peers have
    /// become connected or disconnected.
    fn update_peer_states(&mut self) {
        let it = &mut self.agreement;
        let other_node_count = it.settings.other_node_count();
        let changes = it.peers.update_states(&mut it.condition, other_node_count);
        let connected = it.peers.matching(Peer::is_connected);
        for peer in changes.toggled.iter() {
            self.notify_planes(peer, connected.contains(peer));
        }
        // The given-up peers are silent, foreign, old copies or configured differently. Redialing
        // would not bring them back, so the metadata plane need not wait for that.
        for peer in changes.given_up.iter() {
            self.metadata.give_up_link(peer);
        }
    }

    /// Decides which node should lead the groups, and hands the metadata group over if this node is
    /// leaving. The partitions learn the decision with their next tick, or at once when the node
    /// stops.
    fn update_leadership(&mut self) {
        let metadata = &mut self.metadata;
        let it = &mut self.agreement;
        let now = self.tick;
        let causes = LeaveCauses {
            is_stopping: self.stop.is_stopping(),
            is_disk_full: self.is_disk_full,
            is_stalled: it.condition.is_stalled,
            has_key_mismatch: it.settings.has_key_mismatch(),
        };
        let leadership = &mut it.leadership;
        leadership.has_front = self.policy.shared_address.is_some();
        let has_opened = self.monitor.has_opened_groups();
        leadership.update(
            causes,
            has_opened,
            &it.peers,
            &mut it.condition,
            metadata,
            now,
        );
        if let Some(lead @ Lead::Leave(successor)) = leadership.final_choice_when_stopping()
            && self.stop.begin_handover()
        {
            metadata.retire_to(successor, &mut self.metadata_out);
            self.queue_shard(shard::Input::BeginStop(lead));
        } else if let Lead::Leave(Some(successor)) = leadership.lead()
            && metadata.replica().leads()
            && leadership.begins_handover(it.peers.interval(), now)
        {
            info!(target: LOG_TARGET, %successor, "handing the metadata group over");
            metadata.hand_over_to(successor, &mut self.metadata_out);
        }
    }

    /// Decides whose reports count as heartbeats of idle partitions.
    fn update_heartbeats(&mut self) {
        let it = &mut self.agreement;
        // Readiness is unknown while its check waits for a lent shard.
        let is_ready = (!self.is_health_check_due).then(|| self.monitor.is_ready());
        let metadata = &self.metadata;
        let threshold = self.policy.vouches_above;
        it.condition.vouches = it
            .heartbeats
            .update(&it.peers, metadata, threshold, is_ready, self.tick);
    }

    /// Exchanges with the peers which members of consumer groups are connected where. The metadata
    /// log does not show that for a member that has logged in again and written nothing since.
    fn exchange_members(&mut self) {
        let unlocated = self.clients.groups.unlocated();
        let peers = &mut self.agreement.peers;
        let interval = self.metadata.replica().config().timers.beat();
        // The report names those members by the epochs of their sessions.
        peers.set_consumer_members(unlocated.epochs_to_report(interval, self.tick));
        for peer in peers.iter() {
            if let Some(report) = &peer.report {
                unlocated.on_report(peer.id, &report.members, peer.clock_and_links.heard_at());
            }
        }
    }

    /// Stores and reports the highest view of any partition, and adopts a higher one from a peer.
    fn share_view_floor(&mut self, out: &mut Vec<Output>) {
        let known = self.metadata.highest_partition_view();
        let it = &mut self.agreement;
        let peers = &it.peers;
        let own = &mut it.condition;
        if let Some(view) = it
            .incarnations
            .share_view_floor(known, peers, own, self.tick, out)
        {
            self.queue_metadata(metadata::Input::PartitionView(view));
        }
    }

    /// Completes this node's report with the state of its links, and sends it where it is due.
    fn send_reports(&mut self, now: Moment, out: &mut Vec<Output>) {
        let config = self.metadata.replica().config();
        let it = &mut self.agreement;
        it.peers
            .set_outbound_links(self.network.outbound_links(self.tick));
        it.peers.send_due(it.condition, config, now, out);
    }

    /// Sends the barriers that are due, and tells the shards which revision each link has reached.
    pub(crate) fn exchange_barriers(&mut self, out: &mut Vec<Output>) {
        let config = self.metadata.replica().config();
        let it = &mut self.agreement;
        for change in it
            .incarnations
            .exchange_barriers(&mut it.peers, config, self.tick, out)
        {
            self.queue_shard(change);
        }
    }

    /// Continues a reset of root's password (`biplane recover root-password`) at this node. Only
    /// the metadata primary can carry one out, so this also hands the group to a peer that has one.
    fn advance_root_reset(&mut self, out: &mut Vec<Output>) {
        if self.stop.is_stopping() {
            return;
        }
        let metadata = &mut self.metadata;
        let it = &mut self.agreement;
        let now = self.tick;
        let audit = &mut self.monitor.audit;
        let removal = it.settings.advance_root_reset(
            &mut it.condition,
            &it.peers,
            metadata,
            audit,
            now,
            &mut self.metadata_out,
        );
        // The file that requested the reset is removed once it is done.
        out.extend(removal.map(Output::Disk));
        commands::hand_over_for_root_reset(it, metadata, now, &mut self.metadata_out);
    }

    /// Checks how far the planes have come under a freeze. The core calls it after it has processed
    /// the available inputs, when none is queued for a shard that it has not lent.
    #[inline]
    pub(crate) fn measure_freeze_progress(&mut self, out: &mut Vec<Output>) {
        let freezing = &mut self.agreement.freezing;
        if freezing.is_measurement_due(self.tick)
            && !self.stop.is_offline()
            && let Some(planes) = Planes::of(&self.metadata, &self.shards)
        {
            if freezing.measure_progress(planes, &self.pending, self.tick) {
                self.queue_shard(shard::Input::SyncAll);
            }
            self.update_agreement(out);
            self.run(out);
        }
    }

    /// Returns the state of the freeze, for `biplane status` and `biplane freeze`.
    pub(crate) fn freeze_report(&self) -> FreezeReport {
        let config = self.metadata.replica().config();
        self.agreement
            .freezing
            .report(&self.agreement.peers, config)
    }

    /// Returns why an operator command would have no effect now, or `None` if it would work. Fails
    /// if the operator lacks the permission, or if the operator should retry.
    pub fn check_command(
        &self,
        operator: Account,
        command: Steering,
    ) -> Result<Option<&'static str>, ErrorCode> {
        commands::check(&self.agreement, &self.metadata, operator, command)
    }

    /// Runs an operator command, unless it cannot take effect now.
    pub(crate) fn run_operator_command(&mut self, command: Steering, out: &mut Vec<Output>) {
        let now = Moment {
            tick: self.tick,
            micros: self.wall_micros,
        };
        let metadata = &mut self.metadata;
        let it = &mut self.agreement;
        if commands::run(it, metadata, command, now, &mut self.metadata_out) {
            self.update_agreement(out);
        }
    }

    /// Whether an operator command would change nothing. The command-line tools repeat their
    /// request while they wait.
    pub fn is_in_effect(&self, command: Steering) -> bool {
        commands::is_in_effect(&self.agreement, self.policy.identity.replica, command)
    }

    /// Whether the node refuses client writes and polls because of `biplane freeze`.
    #[inline]
    pub fn is_frozen(&self) -> bool {
        self.agreement.freezing.admission().is_frozen()
    }

    /// Whether the record of used keys has a retired one, whose messages this node cannot decrypt.
    pub fn has_retired_key(&self) -> bool {
        self.agreement.used_keys().has_retired()
    }

    /// Returns the id of the freeze that this node knows to be complete.
    pub fn completed_freeze(&self) -> Option<String> {
        self.agreement.freezing.completed_id()
    }

    /// Whether this node can take over any group.
    pub fn is_fit(&self) -> bool {
        self.agreement.condition.is_fit
    }

    /// Whether enough peers have reported their clocks to overrule this node's clock.
    pub fn has_heard_clocks(&self) -> bool {
        self.agreement.clock.majority().can_outvote()
    }

    /// Returns the cluster's identity, or `None` until a primary has chosen one and this node has
    /// heard of it.
    #[inline]
    pub fn cluster_identity(&self) -> Option<ClusterIdentity> {
        self.agreement.cluster_identity()
    }

    /// Returns the time that the node uses, in microseconds since the Unix epoch. It is that of its
    /// own clock unless a majority disagrees with that.
    #[inline]
    pub fn time(&self) -> u64 {
        self.wall_micros
    }
}
