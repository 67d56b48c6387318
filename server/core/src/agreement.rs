//! Agreement between nodes on everything that the replicated logs cannot decide.
//!
//! # The problem
//!
//! Viewstamped Replication assumes that all replicas belong to one cluster, run the same software
//! with the same settings, and keep their disks. Operators break each of these assumptions: they
//! mount the wrong volume, restore an old copy, upgrade node by node, or change a key. The nodes
//! must notice that before they exchange ops, so they cannot use a log for it. Thousands of groups
//! also share questions that are best answered once for each node: who leads, who is alive, and
//! what time it is.
//!
//! So the nodes run a second protocol, in the style of gossip. Each node sends every peer a *node
//! report* with its settings and condition: on a new link, on important changes, and once in every
//! *report interval* (1 s by default). After every tick and every report, a node derives its
//! decisions anew from the last report of each peer. A lost report therefore only delays a
//! decision. A node of Apache Iggy sends no reports, and takes part in replication with few of
//! these checks.
//!
//! # The parts
//!
//! `report` defines the report, `peers` exchanges it and keeps the state of each peer, and
//! `small_file` stores values on disk. Each subject below has one type that owns its state, reads
//! the peers' reports, and writes its part of this node's report. [`Agreement`] contains them and
//! answers the core's queries. `routing` calls them in a fixed order, and `commands` runs operator
//! commands.
//!
//! | Subject | Decides |
//! |---|---|
//! | `history` | which peers have data of this cluster, and whether this folder is an old copy |
//! | `settings` | what happens if the number of nodes, the key or the root user differs |
//! | `features` | which features all nodes understand, and when the feature level rises |
//! | `freeze` | the phase of `biplane freeze`, which stops all writes before a cluster is copied |
//! | `conversions` | when `replicated` topics convert to `persisted`, and when that is done |
//! | `disk_health` | whether a node with a hung disk withdraws, so that its peers replace it |
//! | `leadership` | which node should be the primary of the groups |
//! | `heartbeats` | whether reports replace most heartbeats of idle partitions |
//! | `incarnations` | when a partition with a reused id may use a link |
//! | `clock` | which time the node uses if its own clock is wrong |
//! | `beside_iggy` | which purges and creations are refused while a node runs Apache Iggy |
//!
//! # An example
//!
//! Nodes 0 and 1 have data of history H, and node 1 is the primary. Node 2 starts on a new disk.
//!
//! 1. The link between nodes 0 and 2 comes up. Each end blocks the other, because it does not know
//!    which data is behind the link, and sends a peer query. The answers show that both accept
//!    reports, so each sends one.
//! 2. Node 0 reads that node 2 is empty, which is harmless, and tells its planes that node 2 is
//!    connected. Node 2 reads that node 0 has history H. One node is no quorum and may have the
//!    wrong volume, so node 2 keeps it blocked.
//! 3. Node 1 reports H too. Node 2 takes H as its own, connects both peers, and merges their level
//!    records. It writes the history id, and the cluster's root user if its own differs.
//! 4. Only when those writes are durable may node 2's metadata replica act on its peers' answers.
//!    It fetches the metadata, and the partitions open. Node 2 now reports that it is fit to lead.
//! 5. An operator drains node 1. To find live successors, it raises `round`, a counter in its
//!    report that its peers echo at once. Node 2 is the next fit node in the ring, so node 1 hands
//!    all groups over to it.
//!
//! # Invariants, and the tests that guard them
//!
//! The simulator also calls [`Agreement::check_invariants`] between steps.
//!
//! - Only peer queries and reports pass between nodes of different histories.
//!   `simulator/tests/mixups.rs`: `all_nodes_start_on_foreign_folders_and_get_their_own_back`.
//! - A node with data never changes its history. `server/tests/operations/histories.rs`:
//!   `nodes_that_ran_without_their_volumes_get_them_back_one_at_a_time`.
//! - An old copy of a folder does not help to elect a primary that lacks committed ops.
//!   `simulator/tests/coincidences.rs`:
//!   `a_node_on_an_old_copy_elects_nobody_beside_a_lagging_one_and_refills_by_itself`.
//! - A crash never makes a folder look like an old copy. `server/tests/operations/copies.rs`:
//!   `kills_a_wipe_and_a_damaged_counter_make_no_old_copy`.
//! - An empty node stores the cluster's root user before it applies an op.
//!   `server/tests/agreement/settings.rs`: `a_refilled_node_takes_the_root_user_of_its_cluster`.
//! - A node encrypts with a new key only after every peer has reported that it has the key.
//!   `server/tests/backup/key_changes.rs`:
//!   `a_node_with_a_key_that_a_peer_lacks_neither_leads_nor_encrypts`.
//! - The feature level rises only when every node that may have data allows it, and never falls.
//!   `server/tests/operations/levels.rs`:
//!   `an_upgrade_waits_for_every_node_and_for_the_key_and_the_level_never_falls`.
//! - Once a freeze is complete, no new write is confirmed, and all confirmed ones are durable.
//!   `simulator/tests/stage/freeze.rs`:
//!   `a_complete_freeze_holds_through_partitions_and_power_cuts`.
//! - A node with a hung disk withdraws only if a quorum of its peers can elect without it.
//!   `simulator/tests/stage/disks.rs`:
//!   `when_all_disks_hang_sends_wait_at_the_bound_and_no_view_changes`.
//! - In a healthy cluster one node leads all groups but those of spread topics, and keeps them.
//!   `server/tests/agreement/leader.rs`:
//!   `nodes_that_start_one_by_one_end_with_one_leader_and_keep_it`.
//! - Coalesced heartbeats do not keep a failed primary in place.
//!   `server/tests/agreement/reliance.rs`:
//!   `many_idle_partitions_send_few_heartbeats_and_still_replace_a_frozen_primary`.
//! - No frame of a deleted partition reaches the partition that reuses its id.
//!   `simulator/tests/network.rs`:
//!   `the_backlog_of_a_deleted_topic_does_not_reach_the_one_that_takes_its_ids`.
//! - One wrong clock deletes no message. `server/tests/agreement/time.rs`:
//!   `one_clock_that_is_ahead_deletes_no_message`.
//!
//! `docs/protocol/agreement.md` has the rules in full.

pub(crate) mod beside_iggy;
mod clock;
mod commands;
mod conversions;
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

use self::beside_iggy::DeletedPartitions;
use self::clock::Clock;
pub(super) use self::conversions::ConversionReport;
use self::conversions::Conversions;
use self::disk_health::DiskHealth;
pub(super) use self::features::Feature;
use self::features::Features;
use self::freeze::Freezing;
use self::heartbeats::CoalescedHeartbeats;
use self::history::ClusterHistory;
pub use self::history::stored_history_id;
use self::incarnations::Incarnations;
pub(super) use self::incarnations::ViewFloor;
use self::leadership::Leadership;
use self::peers::{Peer, Peers};
use self::report::Condition;
pub use self::report::Origin;
pub(super) use self::report::Settings;
pub(super) use self::settings::Password;
pub use self::settings::ROOT_FILE;
use self::settings::SharedSettings;
use super::clients::FeatureGate;
use super::cluster_identity::ClusterIdentity;
use super::level::{Level, LevelReport};
use super::monitor::OperatorWarning;
use super::network::{Moment, PeerLinkReport, RoundTrips};
use super::used_keys::{KeyReport, OtherKeys, UsedKeys};
use super::{Output, shard};

/// The log target of this module, which two of its parts log under as well.
const LOG_TARGET: &str = module_path!();

/// What this node knows about its peers, and the decisions that it has derived from that.
pub(super) struct Agreement {
    peers: Peers,
    /// This node's condition. Each subject updates its own fields, and the next report carries
    /// them.
    condition: Condition,
    history: ClusterHistory,
    settings: SharedSettings,
    features: Features,
    pub(super) freezing: Freezing,
    conversions: Conversions,
    disk_health: DiskHealth,
    leadership: Leadership,
    heartbeats: CoalescedHeartbeats,
    incarnations: Incarnations,
    clock: Clock,
    deleted_partitions: DeletedPartitions,
}

impl Agreement {
    /// Reads the subjects' files from the data folder. No peer is known yet. `other_keys` are the
    /// configured keys beside the one that encrypts, and `password` is root's configured password.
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
            conversions: Conversions::default(),
            disk_health: DiskHealth::default(),
            leadership: Leadership::default(),
            heartbeats: CoalescedHeartbeats::default(),
            incarnations: Incarnations::new(view_floor),
            clock: Clock::default(),
            deleted_partitions: DeletedPartitions::default(),
        }
    }

    /// Returns the time to use while the own clock shows `own`, in microseconds since the epoch.
    #[inline]
    pub(super) fn time(&self, own: u64) -> u64 {
        self.clock.majority().correct(own)
    }

    /// Returns each connected peer, with what it has reported about its link queues.
    pub(super) fn peer_link_reports(
        &self,
    ) -> impl Iterator<Item = (ReplicaId, Option<PeerLinkReport<'_>>)> {
        let connected = self.peers.iter().filter(|peer| peer.is_connected());
        connected.map(|peer| (peer.id, peer.link_report()))
    }

    /// Returns the round-trip times that were measured on the current link to `peer`.
    pub(super) fn round_trips(&self, peer: ReplicaId) -> Option<&RoundTrips> {
        Some(&self.peers.get(peer)?.round_trips)
    }

    /// Whether this node may use the feature now.
    #[inline]
    pub(super) fn has_feature(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }

    /// Returns whether the feature is usable, undecided, or ruled out by a certain node.
    #[inline]
    pub(super) fn feature_gate(&self, feature: Feature) -> FeatureGate {
        self.features.gate(feature)
    }

    /// Returns the peers that last ran Apache Iggy. One that is down counts, because it would learn
    /// of a purge late.
    pub(super) fn iggy_nodes(&self) -> ReplicaSet {
        let record = self.features.record();
        self.peers
            .matching(|peer| record.builds().any(|build| build == (peer.id, Level(0))))
    }

    /// Returns the feature level, and what keeps it from rising, for `biplane status`.
    pub(super) fn level_report(&self, config: &biplane_vsr::Config) -> LevelReport {
        self.features.report(&self.peers, config)
    }

    /// Returns the history that this node's data belongs to.
    pub(super) fn history(&self) -> History {
        self.history.history()
    }

    /// Returns the input that gives the shards a changed history id. The core must queue it before
    /// it opens any partition of that history.
    pub(super) fn take_history_change(&mut self) -> Option<shard::Input> {
        self.history.take_history_change()
    }

    /// Returns the cluster's identity. An empty node that has not chosen a history yet uses a
    /// peer's, so that commands can still reach it and ask why it waits.
    #[inline]
    pub(super) fn cluster_identity(&self) -> Option<ClusterIdentity> {
        self.features.record().identity.or_else(|| {
            let mut peers = self.peers.iter();
            peers.find_map(|peer| peer.report.as_ref()?.levels.as_ref()?.identity)
        })
    }

    /// Whether this node's data descends from `biplane restore`.
    pub(super) fn is_restored(&self) -> bool {
        self.history.is_restored()
    }

    /// Returns the peers whose data folders are newer than this node's, which may be an old copy.
    /// The first election of each group after this start waits for them.
    pub(super) fn peers_with_newer_folders(&self, now: u64) -> ReplicaSet {
        self.history.old_copy_check().peers_with_newer_folders(now)
    }

    /// Whether an operator has told this node to lead nothing.
    pub(super) fn is_drained(&self) -> bool {
        self.leadership.is_drained
    }

    /// Whether this node has withdrawn from the cluster because its disk is stalled.
    pub(super) fn is_silent(&self) -> bool {
        self.condition.is_silent
    }

    /// Whether this node's disk hangs or fails.
    pub(super) fn is_stalled(&self) -> bool {
        self.condition.is_stalled
    }

    /// Returns a sentence about a data file that is lost, after which the node accepts no writes.
    #[inline]
    pub(super) fn lost_file(&self) -> Option<&str> {
        self.disk_health.lost_file()
    }

    /// Whether the cluster uses another encryption key, so that this node must serve no messages.
    pub(super) fn cluster_uses_other_key(&self) -> bool {
        self.settings.cluster_uses_other_key()
    }

    /// Whether this node must refuse sends, because a peer might be unable to decrypt them.
    #[inline]
    pub(super) fn refuses_sends(&self) -> bool {
        self.cluster_uses_other_key() || !self.settings.keys().may_encrypt()
    }

    /// Returns the record of the encryption keys that the cluster has used.
    pub(super) fn used_keys(&self) -> &UsedKeys {
        self.settings.keys().used()
    }

    /// Returns each encryption key with its use, such as encrypting or only decrypting, for
    /// `biplane status`.
    pub(super) fn key_report(&self) -> Vec<KeyReport> {
        self.settings.keys().report(self.peers.settings())
    }

    /// Returns why this node fails its readiness check, if the cause is a foreign peer, a setting
    /// or an old copy.
    pub(super) fn unready_reason(&self) -> Option<OperatorWarning> {
        let differing = self.settings.reason(&self.peers);
        self.history
            .reason(&self.peers)
            .or(differing)
            .or(self.history.old_copy_check().reason())
    }

    /// Whether an outgoing frame of the metadata group must be dropped because `peer` is blocked.
    /// The commands that carry peer queries and their answers always pass.
    #[inline]
    pub(super) fn blocks_frame_to(&self, peer: ReplicaId, command: Command) -> bool {
        use Command::{RequestStateTransfer, StateTransferTarget};
        self.peers.is_blocked(peer)
            && !matches!(command, RequestStateTransfer | StateTransferTarget)
    }

    /// Whether a frame of the metadata group is a `DoViewChange` that must be neither sent nor
    /// accepted, because this node's folder may be an old copy.
    pub(super) fn withholds_vote(&self, command: Command, now: u64) -> bool {
        command == Command::DoViewChange
            && self
                .history
                .old_copy_check()
                .withholds_votes(&self.peers, now)
    }

    /// Whether the job with this token is a check of root's password that the agreement started.
    pub(super) fn owns_job(token: u64) -> bool {
        SharedSettings::owns_job(token)
    }

    /// Records that all shards have reached this topology revision. Returns whether it is new, in
    /// which case the core must send barriers.
    #[inline]
    pub(super) fn on_revision(&mut self, revision: u64, out: &mut Vec<Output>) -> bool {
        self.incarnations.on_revision(revision, out)
    }

    /// Records deleted partitions, whose queued frames must be dropped before the next barrier.
    pub(super) fn on_topology_change(&mut self, change: &TopologyChange) {
        if matches!(change, TopologyChange::TopicUpdated { .. }) {
            self.conversions.on_topology_change();
        }
        self.incarnations.on_topology_change(change);
        let iggy_nodes = self.iggy_nodes();
        self.deleted_partitions
            .on_topology_change(change, iggy_nodes);
    }

    /// Records that a client's message may get this timestamp.
    pub(super) fn on_send(&mut self, micros: u64) {
        self.clock.record_stamp(micros);
    }

    /// Records a disk request of the planes, to notice a hung queue and a changed folder.
    pub(super) fn on_disk_request(&mut self, request: &DiskRequest, now: u64) {
        self.disk_health.on_request(request.queue, now);
        self.history.on_disk_request(&request.op);
    }

    /// Updates the feature level and the history id, which share the level record.
    pub(super) fn update_features(
        &mut self,
        metadata: &MetadataPlane,
        now: Moment,
        out: &mut Vec<Output>,
    ) {
        let config = metadata.replica().config();
        self.features
            .merge_and_raise(&self.peers, self.condition, config);
        // The order matters: a primary must propose the latest identity among the merged records,
        // and the record must contain that proposal when it is stored and reported.
        self.history
            .advance(&mut self.peers, &mut self.features, metadata, now, out);
        self.features.update(&mut self.peers, now.tick, out);
    }

    /// Returns what the partition planes need to know for this tick. `disk_pace` is the disk rule's
    /// decision. The core adds the delays of the links and the free disk space.
    pub(super) fn conditions(
        &mut self,
        own_micros: u64,
        disk_pace: DiskPace,
        metadata: &MetadataPlane,
    ) -> Conditions {
        // A peer without a link to this node may still acknowledge ops over its other links.
        let is_absent = |peer: &Peer| !peer.is_connected() && !mutated!(UnlinkedIsAbsent);
        let absent = self.peers.matching(is_absent);
        let connected = self.peers.iter().filter(|peer| peer.is_connected());
        // The core, and not each plane, applies the rules that span the whole node.
        let coordination = Coordination::ByHost {
            clock: self.clock.majority(),
            disk_pace,
            is_cut_off: metadata.is_cut_off(),
            linked_elsewhere: PeerRecord::reached(
                absent,
                connected.map(Peer::known_clock_and_links),
            ),
            next_round: metadata.next_round(),
            confirmed_round: metadata.confirmed_round(),
        };
        let mut conditions = Conditions::new(own_micros, coordination);
        self.features.fill_conditions(&self.peers, &mut conditions);
        // No partition that was created after this revision has run here before this start, so
        // damage that the start found in the shared files cannot affect it.
        conditions.past_revision = metadata.past_revision();
        // Under a freeze the planes also refuse the writes that already wait for capacity.
        conditions.is_closed = self.freezing.admission().is_frozen();
        let own = metadata.replica().config().replica;
        conditions.may_convert = Conversions::may_begin(&self.peers, &self.features, own);
        self.leadership.fill_conditions(&mut conditions);
        self.heartbeats.fill_conditions(&mut conditions);
        conditions
    }

    /// Asserts what must be true between any two steps of the core.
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
