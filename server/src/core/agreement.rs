//! Agreement between nodes: on settings, on who leads, and on the time.
//!
//! The nodes exchange [reports](report). After every tick and every report the core derives anew
//! which peers the planes see as connected, whose answers an empty node counts, where its groups
//! belong, and what time it is. Peers that send no reports are taken as they come.

mod clock;
mod commands;
mod conditions;
mod disk_health;
mod features;
mod freeze;
mod heartbeats;
mod history;
mod incarnations;
mod invariants;
mod leadership;
mod past;
mod peers;
mod report;
mod settings;
mod small_file;

use biplane_journal::{DiskCompletion, DiskRequest, DiskView};
use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_metadata_plane::state::users::ROOT_USER_ID;
use biplane_metadata_plane::{MetadataPlane, io as metadata};
use biplane_partition_plane::{self as partition, DiskPace, Lead};
use biplane_vsr::{PeerQuery, Quorums, ReplicaSet};
use biplane_wire::{Command, ReplicaFrame, ReplicaId, View};
use tracing::{info, warn};

use self::clock::Clock;
use self::disk_health::DiskHealth;
pub(super) use self::features::Feature;
use self::features::Features;
use self::freeze::Freezing;
use self::heartbeats::CoalescedHeartbeats;
use self::history::ClusterHistory;
use self::history::partition_folders::PartitionFolders;
use self::history::stale_folder::{StaleFolderAction, StaleFolderCheck};
pub(crate) use self::history::stored_history_id;
use self::incarnations::barriers::Barriers;
pub(super) use self::incarnations::view_floor::ViewFloor;
use self::leadership::{Leadership, LeaveCauses};
use self::peers::{Peer, Peers};
pub(crate) use self::report::Origin;
pub(super) use self::report::Settings;
use self::report::{Condition, FolderAge};
use self::settings::comparison::{OwnState, SettingsComparison};
use self::settings::keys::Keys;
use self::settings::root_reset::RootReset;
pub(super) use self::settings::root_user::Password;
pub use self::settings::root_user::ROOT_FILE;
use self::settings::root_user::RootCredentials;
use super::clients::{Gate, Work};
use super::cluster_identity::ClusterIdentity;
use super::level::LevelReport;
use super::monitor::{Notice, Planes};
use super::network::{Moment, Reported, RoundTrips};
use super::used_keys::OtherKeys;
use super::{Core, Halt, JobResult, Output, shard};

/// What this node knows of its peers, and has made of it.
pub(super) struct Agreement {
    peers: Peers,
    history: ClusterHistory,
    partition_folders: PartitionFolders,
    barriers: Barriers,
    root: RootCredentials,
    root_reset: RootReset,
    disk_health: DiskHealth,
    view_floor: ViewFloor,
    features: Features,
    keys: Keys,
    pub(super) freezing: Freezing,
    stale_folder: StaleFolderCheck,
    clock: Clock,
    leadership: Leadership,
    heartbeats: CoalescedHeartbeats,
    comparison: SettingsComparison,
    condition: Condition,
    lead: Lead,
    /// The peers that the planes see as connected.
    admitted: ReplicaSet,
    /// The peers of which only queries and reports are heard.
    barred: ReplicaSet,
    /// The barred peers to which only queries and reports are sent.
    blocked: ReplicaSet,
}

impl Agreement {
    pub(super) fn new(
        metadata: &MetadataPlane,
        settings: Settings,
        other_keys: OtherKeys,
        password: Option<Password>,
        view_floor: ViewFloor,
        disk: &dyn DiskView,
    ) -> Self {
        Self {
            keys: Keys::read(disk, &settings, other_keys),
            peers: Peers::new(metadata.replica().config(), settings),
            history: ClusterHistory::read(disk, metadata),
            partition_folders: PartitionFolders::default(),
            barriers: Barriers::default(),
            root: RootCredentials::new(password),
            root_reset: RootReset::read(disk),
            disk_health: DiskHealth::default(),
            view_floor,
            features: Features::read(disk),
            freezing: Freezing::read(disk),
            stale_folder: StaleFolderCheck::read(disk),
            clock: Clock::default(),
            leadership: Leadership::default(),
            heartbeats: CoalescedHeartbeats::default(),
            comparison: SettingsComparison::NONE,
            condition: Condition::default(),
            lead: Lead::Keep,
            admitted: ReplicaSet::EMPTY,
            barred: ReplicaSet::EMPTY,
            blocked: ReplicaSet::EMPTY,
        }
    }

    /// The time to use while the own clock shows `own`.
    #[inline]
    pub(super) fn time(&self, own: u64) -> u64 {
        self.clock.majority().correct(own)
    }

    /// What the connected peers say of their links.
    pub(super) fn reported(&self) -> impl Iterator<Item = (ReplicaId, Option<Reported<'_>>)> {
        let admitted = self
            .peers
            .iter()
            .filter(|peer| self.admitted.contains(peer.id));
        admitted.map(|peer| (peer.id, peer.reported()))
    }

    pub(super) fn round_trips(&self, peer: ReplicaId) -> Option<&RoundTrips> {
        Some(&self.peers.get(peer)?.round_trips)
    }

    #[inline]
    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }

    #[inline]
    pub(super) fn gate(&self, feature: Feature) -> Gate {
        self.features.gate(feature)
    }

    pub(super) fn level_report(&self, config: &biplane_vsr::Config) -> LevelReport {
        self.features.report(&self.peers, config)
    }

    /// The shards have this revision of the topology; whether the peers have yet to be told.
    pub(super) fn on_revision(&mut self, revision: u64, out: &mut Vec<Output>) -> bool {
        self.barriers.set_own(revision, out)
    }

    pub(super) fn on_topology_change(&mut self, change: &TopologyChange) {
        self.barriers.on_topology_change(change);
    }

    pub(super) fn awaited_peers(&self, now: u64) -> ReplicaSet {
        self.stale_folder.awaited(now)
    }

    pub(super) fn is_drained(&self) -> bool {
        self.leadership.is_drained
    }

    pub(super) fn is_silent(&self) -> bool {
        self.condition.is_silent
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.condition.is_stalled
    }

    /// Whether a majority has another key, so that this node must serve no messages.
    pub(super) fn is_outvoted(&self) -> bool {
        self.comparison.is_outvoted
    }

    pub(super) fn is_restored(&self) -> bool {
        self.history.is_restored()
    }

    /// The setting, or the old copy, for which this node cannot be relied on.
    pub(super) fn unready_reason(&self) -> Option<Notice> {
        let differing = self.comparison.reason(&self.peers).or(self.keys.reason());
        (self.history.reason(&self.peers).or(differing)).or(self.stale_folder.reason())
    }

    /// Whether a frame of the metadata group must not reach a peer that may have another history.
    #[inline]
    pub(super) fn blocks(&self, peer: ReplicaId, command: Command) -> bool {
        use Command::{RequestStateTransfer, StateTransferTarget};
        self.blocked.contains(peer)
            && !matches!(command, RequestStateTransfer | StateTransferTarget)
    }

    /// Whether a frame of the metadata group is a vote that must neither leave nor count yet.
    pub(super) fn withholds(&self, command: Command, now: u64) -> bool {
        command == Command::DoViewChange && self.stale_folder.withholds_votes(&self.peers, now)
    }

    /// A message may be stamped with this time.
    pub(super) fn on_send(&mut self, micros: u64) {
        self.clock.record_stamp(micros);
    }

    pub(super) fn on_disk_request(&mut self, request: &DiskRequest, now: u64) {
        self.disk_health.on_request(request.queue, now);
        self.stale_folder.on_request(&request.op);
    }

    /// Stores and reports the highest view of partitions; a higher one, if a peer has reported it.
    fn share_view_floor(&mut self, known: View, now: u64, out: &mut Vec<Output>) -> Option<View> {
        out.extend(self.view_floor.raise(known, now).map(Output::Disk));
        self.condition.view_floor = self.view_floor.stored().0;
        let conditions = self.peers.iter().filter_map(Peer::condition);
        let reported = conditions.map(|condition| View(condition.view_floor)).max();
        reported.filter(|reported| *reported > known)
    }

    pub(super) fn owns_job(token: u64) -> bool {
        RootCredentials::owns(token)
    }
}

impl Core {
    /// Whether the frame is for the planes.
    pub(super) fn accepts_frame(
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
                if self.network.hear(from, frame, config, now, out) {
                    return false;
                }
                if self.agreement.peers.on_frame(from, frame, config, now) {
                    self.update_agreement(out);
                    return false;
                }
            }
            ReplicaFrame::RequestStateTransfer(it)
                if is_metadata() && PeerQuery::is_query(it.header()) =>
            {
                return true;
            }
            _ if self
                .agreement
                .withholds(frame.message().command(), self.tick)
                && is_metadata() =>
            {
                return false;
            }
            _ => {}
        }
        let unsealed = self.agreement.freezing.unsealed();
        !self.agreement.barred.union(unsealed).contains(from)
    }

    pub(super) fn moment(&self) -> Moment {
        Moment {
            tick: self.tick,
            micros: self.own_micros,
        }
    }

    pub(super) fn on_link(&mut self, peer: ReplicaId, is_linked: bool, out: &mut Vec<Output>) {
        self.network.on_link(peer);
        self.agreement.peers.on_link(peer, is_linked, self.tick);
        self.agreement.classify_peers(&self.metadata);
        self.exchange_barriers(out);
        // The planes hear of a link that replaces another one too.
        self.notify_planes(peer, is_linked && !self.agreement.barred.contains(peer));
        self.update_agreement(out);
    }

    fn notify_planes(&mut self, replica: ReplicaId, connected: bool) {
        match connected {
            true => _ = self.agreement.admitted.insert(replica),
            false => self.agreement.admitted.remove(replica),
        }
        self.queue_metadata(metadata::Input::Peer { replica, connected });
        self.queue_plane(partition::Input::Peer { replica, connected });
    }

    /// Notes a completion. A write of the root user that failed is repeated with the next tick.
    pub(super) fn on_disk_completion(&mut self, done: &DiskCompletion, out: &mut Vec<Output>) {
        self.agreement.disk_health.on_completion(done, self.tick);
        self.agreement.view_floor.on_completion(done, self.tick);
        self.agreement.features.on_completion(done, self.tick);
        self.agreement.keys.on_completion(done, self.tick);
        self.agreement.stale_folder.on_completion(done, self.tick);
        self.agreement.root_reset.on_completion(done, self.tick);
        if self.agreement.history.on_completion(done, self.tick)
            || self.agreement.freezing.on_completion(done, self.tick)
        {
            self.update_agreement(out);
        }
        if let Some(root) = self.agreement.root.on_completion(done, self.tick) {
            self.metadata.adopt_root(root);
            let (root, settings) = (
                self.metadata.first_root(),
                self.agreement.peers.settings_mut(),
            );
            settings.root_name.clone_from(&root.username);
            settings.root_hash.clone_from(&root.password_hash);
            self.update_agreement(out);
        }
    }

    pub(super) fn on_root_checked(
        &mut self,
        token: u64,
        result: &JobResult,
        out: &mut Vec<Output>,
    ) {
        self.agreement.root.on_job_done(token, result);
        if !matches!(result, JobResult::Failed) {
            self.update_agreement(out);
        }
    }

    pub(super) fn tick_agreement(&mut self, out: &mut Vec<Output>) {
        let Agreement { peers, clock, .. } = &mut self.agreement;
        peers.tick(self.network.occupied(self.tick), self.tick);
        // After a suspend of all nodes each would outvote its own clock until the next report.
        if clock.tick(self.own_micros, peers, self.tick) {
            peers.expedite_reports();
        }
        self.advance_root_reset(out);
        self.update_agreement(out);
        let Agreement {
            peers,
            clock,
            comparison,
            features,
            ..
        } = &self.agreement;
        let replica = self.metadata.replica();
        if self.tick.is_multiple_of(replica.config().timers.beat()) {
            let mut warnings = comparison.warnings(peers);
            warnings.extend(history::warning(peers));
            warnings.extend(clock.warnings(peers, replica.last_timestamp(), self.tick));
            warnings.extend(features.warnings(peers));
            warnings.extend(self.clients.crowding.warning(self.tick));
            warnings.extend(self.network.warnings());
            warnings.extend(leadership::spread::warning(
                &self.metadata,
                self.policy.front.as_ref(),
            ));
            self.monitor.note_warnings(warnings, self.tick);
        }
    }

    /// Derives all from the reports and from how this node is, and tells whom it concerns.
    pub(super) fn update_agreement(&mut self, out: &mut Vec<Output>) {
        if self.stop.is_offline() {
            return;
        }
        self.agreement.classify_peers(&self.metadata);
        self.update_settings(out);
        let now = self.moment();
        self.agreement.update_features(&self.metadata, now, out);
        (self.agreement).update_keys(self.metadata.replica(), self.tick, out);
        if self.monitor.is_ready()
            && let Some(planes) = Planes::of(&self.metadata, &self.shards)
        {
            self.agreement.review_keys(planes, now);
        }
        self.work
            .extend(self.agreement.new_history().map(Work::Shard));
        let Agreement { history, peers, .. } = &mut self.agreement;
        if let Some(conflict) = history.conflict(peers, self.metadata.replica(), self.tick)
            && !self.stop.is_stopping()
        {
            self.stop.halt(Halt::Conflict(conflict), out);
        }
        match self
            .agreement
            .update_stale_folder(self.metadata.replica(), now, out)
        {
            Some(StaleFolderAction::ReportLoss) => self.monitor.note_old_copies(),
            Some(StaleFolderAction::Restart) if !self.stop.is_stopping() => {
                self.stop.halt(Halt::OldCopy, out)
            }
            Some(StaleFolderAction::Restart) | None => {}
        }
        self.update_freeze(out);
        self.update_disk_health(out);
        self.update_links();
        self.update_leadership();
        self.update_heartbeats();
        self.exchange_members();
        let known = self.metadata.highest_partition_view();
        if let Some(view) = self.agreement.share_view_floor(known, self.tick, out) {
            self.queue_metadata(metadata::Input::PartitionView(view));
        }
        self.route_metadata(out);
        if !self.stop.is_stopping()
            && let Some(sweep) = self.agreement.partition_folders.sweep(&self.metadata)
        {
            self.queue_shard(sweep);
        }
        let Agreement {
            peers, condition, ..
        } = &mut self.agreement;
        let config = self.metadata.replica().config();
        condition.waits = self.network.waits(self.tick);
        peers.set_outlets(self.network.outlets(self.tick));
        peers.send_due(*condition, config, now, out);
        self.exchange_barriers(out);
    }

    pub(super) fn exchange_barriers(&mut self, out: &mut Vec<Output>) {
        let agreement = &mut self.agreement;
        let peers = (&mut agreement.peers, agreement.blocked);
        let config = self.metadata.replica().config();
        for change in agreement.barriers.advance(peers, config, self.tick, out) {
            self.queue_shard(change);
        }
    }

    fn exchange_members(&mut self) {
        let unplaced = self.clients.groups.unplaced();
        let peers = &mut self.agreement.peers;
        let interval = self.metadata.replica().config().timers.beat();
        peers.set_members(unplaced.named(interval, self.tick));
        for peer in peers.iter() {
            if let Some(report) = &peer.report {
                unplaced.hear(peer.id, &report.members, peer.record.heard_at());
            }
        }
    }

    fn update_settings(&mut self, out: &mut Vec<Output>) {
        let (metadata, it) = (&mut self.metadata, &mut self.agreement);
        let root = metadata.state().users().by_id().get(&ROOT_USER_ID);
        let own = OwnState {
            is_empty: metadata.is_empty(),
            has_first_root: root.is_some_and(|it| metadata.is_first_root_hash(&it.password_hash)),
        };
        let mut comparison =
            SettingsComparison::of(&it.peers, &it.keys, &mut it.root, own, self.tick, out);
        comparison.may_conclude &= !own.is_empty || it.history.is_decided(&it.peers);
        if std::mem::replace(&mut it.comparison, comparison) != comparison {
            metadata.trust(
                comparison.trusted,
                comparison.may_conclude,
                &mut self.metadata_out,
            );
        }
        let replica = metadata.replica();
        it.condition.has_first_root = own.has_first_root;
        it.condition.is_member = replica.is_member();
        it.condition.has_data = replica.is_member() || replica.op_head().0 > 0;
    }

    fn update_disk_health(&mut self, out: &mut Vec<Output>) {
        let (config, it) = (self.metadata.replica().config(), &mut self.agreement);
        let pace = self.backlog.pace();
        let hangs = it
            .disk_health
            .hangs(config.timers.heartbeat.into(), self.tick);
        let is_stalled = hangs || pace == DiskPace::Stalled;
        let is_asked = !it.peers.with_condition(|peer| peer.is_stalled).is_empty();
        let healthy = it
            .peers
            .with_condition(|peer| peer.is_member && peer.has_synced && !peer.is_stalled);
        let voters = healthy.union(it.peers.matching(Peer::is_older)).len();
        let is_silent = is_stalled && voters >= Quorums::new(config.replica_count).view_change;
        if is_silent && !it.condition.is_silent {
            warn!("the disk hangs or fails; the node takes no part until it has caught up");
        }
        it.condition.has_synced = it.disk_health.probe(is_asked, self.tick, out)
            && (pace == DiskPace::KeepsUp || it.condition.has_synced);
        (it.condition.is_stalled, it.condition.is_silent) = (is_stalled, is_silent);
    }

    fn update_links(&mut self) {
        let it = &mut self.agreement;
        // A silent node still hears its peers, or it would come back in a view change of its own.
        let given_up = it
            .peers
            .with_condition(|peer| peer.is_silent || peer.age == FolderAge::Old)
            .union(it.peers.matching(|_| it.condition.age == FolderAge::Old))
            .union(
                it.peers
                    .matching(|peer| peer.is_foreign() && peer.is_linked()),
            )
            .union(it.comparison.other_node_count);
        it.barred = given_up.union(it.blocked);
        let (wanted, admitted) = (it.peers.linked().minus(it.barred), it.admitted);
        let unlinked = it.peers.iter().filter(|peer| !wanted.contains(peer.id));
        it.condition.unlinked = unlinked.map(|peer| 1 << peer.id.0).sum();
        for peer in wanted.minus(admitted).union(admitted.minus(wanted)).iter() {
            self.notify_planes(peer, wanted.contains(peer));
        }
        for peer in given_up.iter() {
            self.metadata.give_up_link(peer);
        }
    }

    fn update_leadership(&mut self) {
        let (metadata, it, now) = (&mut self.metadata, &mut self.agreement, self.tick);
        let causes = LeaveCauses {
            is_stopping: self.stop.is_stopping(),
            is_disk_full: self.is_disk_full,
            is_stalled: it.condition.is_stalled,
            has_key_mismatch: it.comparison.is_outvoted || it.keys.must_leave(),
        };
        let (interval, leadership) = (
            metadata.replica().config().timers.beat(),
            &mut it.leadership,
        );
        it.lead = leadership.update(causes, &it.peers, metadata, now);
        it.condition.is_leaving = leadership.is_leaving();
        it.condition.round = leadership.round();
        it.condition.settled_view = leadership.settled_view(interval, now);
        it.condition.is_fit = leadership.has_recovered(interval, now)
            && metadata.unready().is_none()
            && self.monitor.has_opened();
        if let Some(lead @ Lead::Leave(successor)) = leadership.last_choice()
            && self.stop.begin_handover()
        {
            metadata.retire_to(successor, &mut self.metadata_out);
            self.queue_shard(shard::Input::BeginStop(lead));
        } else if let Lead::Leave(Some(successor)) = it.lead
            && metadata.replica().leads()
            && leadership.begins_handover(interval, now)
        {
            info!(%successor, "handing the metadata group over");
            metadata.hand_over_to(successor, &mut self.metadata_out);
        }
    }

    fn update_heartbeats(&mut self) {
        let (config, now) = (self.metadata.replica().config(), self.tick);
        let Agreement {
            heartbeats,
            peers,
            condition,
            admitted,
            ..
        } = &mut self.agreement;
        let interval = config.timers.beat();
        if now.is_multiple_of(interval) {
            heartbeats.count_partitions(&self.metadata, self.policy.vouches_above);
        }
        let is_ready = (!self.is_check_wanted).then(|| self.monitor.is_ready());
        condition.vouches = heartbeats.update_own(is_ready, interval, now);
        heartbeats.update_coalescing(condition.vouches, peers, *admitted, config);
        heartbeats.update_hosts(peers, interval, now);
    }

    /// Whether this node can take over any group.
    #[doc(hidden)]
    pub fn is_fit(&self) -> bool {
        self.agreement.condition.is_fit
    }

    /// Whether enough peers have reported to outvote this node's clock.
    #[doc(hidden)]
    pub fn has_heard_clocks(&self) -> bool {
        self.agreement.clock.majority().can_outvote()
    }

    /// `None` until a primary has drawn it, and this node has heard of it.
    #[inline]
    pub(crate) fn cluster_identity(&self) -> Option<ClusterIdentity> {
        self.agreement.cluster_identity()
    }

    /// The time that the node goes by, in microseconds since the epoch.
    #[inline]
    pub(crate) fn time(&self) -> u64 {
        self.wall_micros
    }
}
