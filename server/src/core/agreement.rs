//! Agreement between nodes: on settings, on who leads, and on the time.
//!
//! The nodes exchange [reports](report). After every tick and every report the core derives anew
//! which peers the planes see as connected, whose answers an empty node counts, where its groups
//! belong, and what time it is. Peers that send no reports are taken as they come.

mod clock;
mod commands;
mod disk_health;
mod features;
mod freeze;
mod heartbeats;
mod history;
mod incarnations;
mod leadership;
mod peers;
mod report;
mod routing;
mod settings;
mod small_file;

use biplane_journal::{DiskRequest, DiskView};
use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_partition_plane::{Conditions, Coordination, DiskPace, History, PeerRecord};
use biplane_vsr::{ReplicaSet, mutated};
use biplane_wire::{Command, ReplicaId};

use self::clock::Clock;
use self::disk_health::DiskHealth;
pub(super) use self::features::Feature;
use self::features::Features;
use self::freeze::Freezing;
use self::heartbeats::CoalescedHeartbeats;
use self::history::ClusterHistory;
pub(crate) use self::history::stored_history_id;
use self::incarnations::Incarnations;
pub(super) use self::incarnations::ViewFloor;
use self::leadership::Leadership;
use self::peers::{Peer, Peers};
use self::report::Condition;
pub(crate) use self::report::Origin;
pub(super) use self::report::Settings;
pub(super) use self::settings::Password;
pub use self::settings::ROOT_FILE;
use self::settings::SharedSettings;
use super::clients::Gate;
use super::cluster_identity::ClusterIdentity;
use super::level::LevelReport;
use super::monitor::Notice;
use super::network::{Moment, Reported, RoundTrips};
use super::used_keys::{KeyReport, OtherKeys, UsedKeys};
use super::{Output, shard};

const LOG_TARGET: &str = module_path!();

pub(super) struct Agreement {
    peers: Peers,
    condition: Condition,
    history: ClusterHistory,
    settings: SharedSettings,
    features: Features,
    pub(super) freezing: Freezing,
    disk_health: DiskHealth,
    leadership: Leadership,
    heartbeats: CoalescedHeartbeats,
    incarnations: Incarnations,
    clock: Clock,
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
            settings: SharedSettings::read(disk, &settings, other_keys, password),
            peers: Peers::new(metadata.replica().config(), settings),
            condition: Condition::default(),
            history: ClusterHistory::read(disk, metadata),
            features: Features::read(disk),
            freezing: Freezing::read(disk),
            disk_health: DiskHealth::default(),
            leadership: Leadership::default(),
            heartbeats: CoalescedHeartbeats::default(),
            incarnations: Incarnations::new(view_floor),
            clock: Clock::default(),
        }
    }

    #[inline]
    pub(super) fn time(&self, own: u64) -> u64 {
        self.clock.majority().correct(own)
    }

    pub(super) fn reported(&self) -> impl Iterator<Item = (ReplicaId, Option<Reported<'_>>)> {
        let connected = self.peers.iter().filter(|peer| peer.is_connected());
        connected.map(|peer| (peer.id, peer.reported()))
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

    pub(super) fn history(&self) -> History {
        self.history.history()
    }

    pub(super) fn new_history(&mut self) -> Option<shard::Input> {
        self.history.announce()
    }

    #[inline]
    pub(super) fn cluster_identity(&self) -> Option<ClusterIdentity> {
        self.features.record().identity.or_else(|| {
            let mut peers = self.peers.iter();
            peers.find_map(|peer| peer.report.as_ref()?.levels.as_ref()?.identity)
        })
    }

    pub(super) fn is_restored(&self) -> bool {
        self.history.is_restored()
    }

    pub(super) fn awaited_peers(&self, now: u64) -> ReplicaSet {
        self.history.stale_folder().awaited(now)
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

    pub(super) fn is_outvoted(&self) -> bool {
        self.settings.is_outvoted()
    }

    #[inline]
    pub(super) fn refuses_sends(&self) -> bool {
        self.is_outvoted() || !self.settings.keys().may_encrypt()
    }

    pub(super) fn used_keys(&self) -> &UsedKeys {
        self.settings.keys().used()
    }

    pub(super) fn key_report(&self) -> Vec<KeyReport> {
        self.settings.keys().report(self.peers.settings())
    }

    pub(super) fn unready_reason(&self) -> Option<Notice> {
        let differing = self.settings.reason(&self.peers);
        (self.history.reason(&self.peers).or(differing)).or(self.history.stale_folder().reason())
    }

    #[inline]
    pub(super) fn blocks(&self, peer: ReplicaId, command: Command) -> bool {
        use Command::{RequestStateTransfer, StateTransferTarget};
        self.peers.is_blocked(peer)
            && !matches!(command, RequestStateTransfer | StateTransferTarget)
    }

    pub(super) fn withholds(&self, command: Command, now: u64) -> bool {
        command == Command::DoViewChange
            && self
                .history
                .stale_folder()
                .withholds_votes(&self.peers, now)
    }

    pub(super) fn owns_job(token: u64) -> bool {
        SharedSettings::owns_job(token)
    }

    pub(super) fn on_revision(&mut self, revision: u64, out: &mut Vec<Output>) -> bool {
        self.incarnations.on_revision(revision, out)
    }

    pub(super) fn on_topology_change(&mut self, change: &TopologyChange) {
        self.incarnations.on_topology_change(change);
    }

    pub(super) fn on_send(&mut self, micros: u64) {
        self.clock.record_stamp(micros);
    }

    pub(super) fn on_disk_request(&mut self, request: &DiskRequest, now: u64) {
        self.disk_health.on_request(request.queue, now);
        self.history.on_disk_request(&request.op);
    }

    pub(super) fn update_features(
        &mut self,
        metadata: &MetadataPlane,
        now: Moment,
        out: &mut Vec<Output>,
    ) {
        let config = metadata.replica().config();
        self.features
            .merge_and_raise(&self.peers, self.condition, config);
        (self.history).advance(&mut self.peers, &mut self.features, metadata, now, out);
        self.features
            .update(&mut self.peers, &mut self.condition, config, now.tick, out);
    }

    pub(super) fn conditions(
        &mut self,
        own_micros: u64,
        disk_pace: DiskPace,
        metadata: &MetadataPlane,
    ) -> Conditions {
        let is_absent = |peer: &Peer| !peer.is_connected() && !mutated!(UnlinkedIsAbsent);
        let absent = self.peers.matching(is_absent);
        let connected = self.peers.iter().filter(|peer| peer.is_connected());
        let coordination = Coordination::ByHost {
            clock: self.clock.majority(),
            disk_pace,
            is_cut_off: metadata.is_cut_off(),
            linked_elsewhere: PeerRecord::reached(absent, connected.map(Peer::status)),
            next_round: metadata.next_round(),
            confirmed_round: metadata.confirmed_round(),
        };
        let mut conditions = Conditions::new(own_micros, coordination);
        self.features
            .fill_conditions(&self.peers, self.condition, &mut conditions);
        conditions.past_revision = metadata.past_revision();
        conditions.is_closed = self.freezing.admission().is_closed();
        self.leadership.fill_conditions(&mut conditions);
        self.heartbeats.fill_conditions(&mut conditions);
        conditions
    }

    pub(super) fn check_invariants(&self, metadata: &MetadataPlane) {
        self.peers.check_invariants();
        self.history
            .check_invariants(self.features.record(), metadata);
        self.settings.check_invariants(self.peers.settings());
        self.features.check_invariants();
        self.freezing.check_invariants();
        self.disk_health.check_invariants(self.condition);
        self.incarnations.check_invariants(self.condition);
    }
}
