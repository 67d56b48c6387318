//! [`Conditions`]: everything that the host tells the plane about its node and the cluster.
//!
//! It is one value that comes with every tick, so a host cannot forget a setter or leave a stale
//! value behind. A *log* here is the replicated log of one partition.

use biplane_vsr::{Delays, ReplicaSet};

use super::handovers::Lead;
use crate::node::cluster::clock::MajorityClock;
use crate::node::disk::producer_throttle::DiskGrant;
use crate::node::disk::write_backlog::DiskPace;
use crate::node::limits::space_claims::SpaceShare;
use crate::shared_commits::SharedCommits;

/// The input of [`PartitionPlane::tick`](crate::PartitionPlane::tick). The fields that
/// [`Conditions::new`] does not ask for have defaults that are safe if all nodes run this release.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Conditions {
    /// This node's wall clock, in microseconds since the Unix epoch.
    pub wall_micros: u64,
    /// The microseconds since any fixed moment, by a clock that cannot be set and that runs on
    /// while the machine is suspended, such as Linux's `CLOCK_BOOTTIME`. With it, a jump of the
    /// wall clock expires no message early that this plane has stamped.
    pub since_boot_micros: Option<u64>,
    /// Whether the plane or the host applies the rules that span a whole node.
    pub coordination: Coordination,
    /// What the other replicas understand.
    pub features: Features,
    /// The disk is too full for messages, so sends are refused.
    pub is_disk_full: bool,
    /// The free disk space for messages, in bytes. Well before it runs out, the plane stops
    /// [deferring flushes](crate::RecoveryOptions::hold_ticks). If this is 0 and the disk is full,
    /// it writes deferred messages only if a later op could not be stored without them.
    pub disk_room: u64,
    /// The host is compressing plain segments by itself, which frees space. While `disk_room` is
    /// short, catching up waits for that. So the host must clear this if it makes no progress.
    pub is_compressor_busy: bool,
    /// The free bytes beyond `disk_room` that the host keeps for writing compressed segments.
    /// Backups take them only slowly, so that compression can still free space.
    pub compression_room: u64,
    /// How the node's other planes use the free space, from its [`SpaceTurns`](crate::SpaceTurns).
    pub space_share: SpaceShare,
    /// The number of partitions of the node that may begin to defer flushes. It should be the
    /// number whose files a graceful stop can sync in time.
    pub deferring_partitions_max: usize,
    /// The host accepts no more writes, so those that [wait for queue
    /// capacity](crate::Terms::wait_ticks) are refused.
    pub is_closed: bool,
    /// How many bytes the plane may add to the write backlog. A host that
    /// [coordinates](Coordination::ByHost) gets it from its [`DiskRule`](crate::DiskRule).
    pub disk_grant: DiskGrant,
    /// So few inodes are left that a consumer's first stored offset, which needs a new file, is
    /// refused.
    pub lacks_inodes: bool,
    /// Which node should take over the groups that this node leads. With `None`, they move only
    /// when this node's disk is full.
    pub lead: Option<Lead>,
    /// The peers that may lead the partitions of spread topics that prefer them, while
    /// [`Lead::Gather`] moves all other groups to one node.
    pub spread_hosts: ReplicaSet,
    /// The delays that the host has measured on the links. They only adjust timers and the route of
    /// prepares.
    pub delays: Delays,
    /// The limit on a group's prepares in flight: the smallest `prepare_queue_depth` setting in the
    /// cluster, if nodes differ in it.
    pub pipeline_depth: u16,
    /// The nodes that send coalesced heartbeats: the host knows that their primaries work, so their
    /// idle groups need few heartbeats of their own. This node may be listed only if its peers are
    /// told so too.
    pub vouching: ReplicaSet,
    /// Ticks since the last coalesced heartbeat of the nodes that have just left `vouching`.
    pub vouching_age: u32,
    /// The number of other planes of the node that are scrubbing. They all share the configured
    /// rate.
    pub others_scrubbing: u64,
    /// Whether the host gives the planes of its node their [`TopicSurvey`](crate::TopicSurvey).
    /// Otherwise retention considers only this plane's logs of a topic, and their part of its size
    /// limit.
    pub host_surveys_topics: bool,
    /// Every log that ran on this node before this start was created at or before this topology
    /// revision. Damage that the start found in the shared files cannot affect newer logs.
    pub past_revision: Option<u64>,
    /// Whether the [conversion](crate::Log::converts) of a log may begin. A host that knows its
    /// peers' state allows it only while all are healthy. One that has begun goes on.
    pub may_convert: bool,
    /// Whether a stop has put all shared commits in place. `SharedCommits::tick` sets it.
    pub(crate) are_commits_closed: bool,
}

impl Conditions {
    /// Returns the conditions of a healthy node.
    pub fn new(wall_micros: u64, coordination: Coordination) -> Self {
        Self {
            wall_micros,
            since_boot_micros: None,
            coordination,
            features: Features::ALL,
            is_disk_full: false,
            disk_room: u64::MAX,
            is_compressor_busy: false,
            compression_room: 0,
            space_share: SpaceShare::default(),
            deferring_partitions_max: usize::MAX,
            is_closed: false,
            disk_grant: DiskGrant::default(),
            lacks_inodes: false,
            lead: None,
            spread_hosts: ReplicaSet::EMPTY,
            delays: Delays::default(),
            pipeline_depth: u16::MAX,
            vouching: ReplicaSet::EMPTY,
            vouching_age: 0,
            others_scrubbing: 0,
            host_surveys_topics: false,
            past_revision: None,
            may_convert: true,
            are_commits_closed: false,
        }
    }
}

/// Whether the plane or the host *coordinates*: applies the rules that span a whole node. Those are
/// comparing clocks with the peers, exchanging barriers, the disk rule and the read index. All
/// nodes of a cluster must make the same choice.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Coordination {
    /// The plane applies them, and is the only plane of its node. It exchanges clocks and revisions
    /// with its peers, and monitors its disk.
    ByPlane {
        /// The plane has been given every creation, update and deletion of a log up to this one.
        /// A log exchanges frames with a peer once both nodes have reached the revision that
        /// created it.
        topology_revision: u64,
    },
    /// The host applies them, because it has several planes or peers that run other software. It
    /// reports the topology revision that this node and a peer have both reached with
    /// [`set_shared_revision`](crate::PartitionPlane::set_shared_revision), without which no frame
    /// passes. It also reports that its metadata is current, with
    /// [`Input::TopologyConfirmed`](crate::Input::TopologyConfirmed).
    ByHost {
        /// The time by this node's clock, unless a majority of [its peers'
        /// clocks](crate::PeerRecord::clock) overrules it.
        clock: MajorityClock,
        /// Whether the disk keeps up, from one [`DiskRule`](crate::DiskRule) for all planes of the
        /// node.
        disk_pace: DiskPace,
        /// The node has heard no quorum for a heartbeat timeout. Its primaries stop their
        /// heartbeats and refuse requests, so that the other nodes elect new ones.
        is_cut_off: bool,
        /// The disconnected peers that may have a link to another node.
        linked_elsewhere: ReplicaSet,
        /// The next round (one run) of the host's read index, by which retention learns that its
        /// topic options are current. See [`wants_round`](crate::PartitionPlane::wants_round).
        next_round: u64,
        /// The last round whose metadata changes the plane has been given.
        confirmed_round: u64,
    },
}

/// The features that Apache Iggy or an earlier release would misread. A host turns one off only
/// while it may have such a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Features {
    /// Retention deletes segments through a drop marker in the log. Otherwise each replica deletes
    /// full segments on its own.
    pub retention_markers: bool,
    /// A view that may have lost messages skips their offsets. Otherwise it uses them again.
    pub jumps: bool,
    /// A prepare says which login sent its request, with a hash of the content. Otherwise replicas
    /// compute that hash themselves, which they cannot for encrypted messages.
    pub fingerprints: bool,
    /// The peers that start a state transfer at the first `RangeEvicted` (the answer that requested
    /// prepares are gone), and serve several segments at once. `None` means all peers.
    pub eager_peers: Option<ReplicaSet>,
    /// A state transfer compares segments by the sums of their batch checksums, which need no read.
    /// Otherwise both sides hash the segments, and a primary does that in advance while a peer is
    /// down.
    pub segment_sums: bool,
    /// Partitions with few writes and no prepare log may [defer their
    /// flushes](crate::RecoveryOptions::hold_ticks) through the shared tail log.
    pub tail_log: bool,
    /// The plane records which files must exist, so that a start notices a missing or shortened
    /// one. Existing records stay correct after a host turns this off again.
    ///
    /// Under [`Coordination::ByHost`] it also says that a confirmed round of the read index has
    /// given the plane every committed purge. A group whose files name a later purge then lowers
    /// its purge generation, so that it does not skip the next purge.
    pub file_records: bool,
    /// On a node without peers, small writes of `persisted` topics share their syncs, if the host
    /// has [`SharedCommits`](crate::SharedCommits).
    pub shared_commits: bool,
    /// A plane that [compresses](crate::RecoveryOptions::compresses) may ask its host to do so.
    pub compression: bool,
    /// A `persisted` log accepts batches up to
    /// [`message_bytes_max`](crate::Limits::message_bytes_max). Otherwise it refuses those above
    /// 64 MiB, which a backup of Apache Iggy could not log.
    pub large_prepares: bool,
    /// A purge keeps the numbering of a log in which a consumer offset is stored, and so does every
    /// later purge of that log. Otherwise offsets restart at 0, as they would on an older backup.
    pub kept_numbering: bool,
    /// A replica with a prepare log writes a large batch only to its segment, and logs a reference
    /// to it, which older builds misread. Otherwise it writes the batch to both.
    pub placed_batches: bool,
    /// The peers that run a release without [conversions](crate::Log::converts). None begins beside
    /// them, and they neither vote nor lead in a converted log.
    pub peers_without_conversion: ReplicaSet,
}

impl Features {
    const ALL: Self = Self {
        retention_markers: true,
        jumps: true,
        fingerprints: true,
        eager_peers: None,
        segment_sums: true,
        tail_log: true,
        file_records: true,
        shared_commits: true,
        compression: true,
        large_prepares: true,
        kept_numbering: true,
        placed_batches: true,
        peers_without_conversion: ReplicaSet::EMPTY,
    };
}

impl SharedCommits {
    /// Advances time by one tick, and adds to `conditions` what the planes must learn with theirs.
    /// Call [`Self::flush`] afterwards.
    pub fn tick(&mut self, conditions: &mut Conditions) {
        conditions.features.shared_commits &= !self.has_kept_commits();
        let is_full = conditions.is_disk_full || conditions.lacks_inodes;
        self.advance(if is_full { 0 } else { conditions.disk_room });
        conditions.are_commits_closed = self.is_closed();
    }
}
