//! All that a host tells the plane about its node and the cluster, as one value for each tick.

use biplane_vsr::{Delays, ReplicaSet};

use super::handovers::Lead;
use crate::node::arrears::DiskPace;
use crate::node::clock::MajorityClock;
use crate::node::pacing::DiskGrant;

/// The input of [`PartitionPlane::tick`](crate::PartitionPlane::tick). What [`Conditions::new`]
/// does not ask for has a safe default, for nodes that all run this release.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Conditions {
    /// This node's wall clock, in microseconds since the epoch.
    pub wall_micros: u64,
    /// Who keeps the nodes in step.
    pub coordination: Coordination,
    /// What the other replicas understand.
    pub features: Features,
    /// The disk is too full for messages, so sends are refused.
    pub is_disk_full: bool,
    /// Bytes that messages may still take on the disk. Well before they run out, the plane stops
    /// [holding ops](crate::RecoveryOptions::hold_ticks). With 0 on a full disk, it writes held
    /// messages only if a later op could not be stored without them.
    pub disk_room: u64,
    /// Partitions of the node whose files a stop can sync in time. No more than these begin to
    /// hold ops.
    pub holders_max: usize,
    /// The host takes no more writes, so those that [wait](crate::Terms::wait_ticks) are refused.
    pub is_closed: bool,
    /// From the [`DiskRule`](crate::DiskRule) of a host that [coordinates](Coordination::ByHost).
    pub disk_grant: DiskGrant,
    /// So few inodes are left that the first offset of a consumer is refused.
    pub lacks_inodes: bool,
    /// Where the groups that this node leads belong. With `None` they only leave a full disk.
    pub lead: Option<Lead>,
    /// The peers that are given their spread logs under [`Lead::Gather`].
    pub spread_hosts: ReplicaSet,
    /// What the host has measured of the links. Only timers follow from it.
    pub delays: Delays,
    /// The least `prepare_queue_depth` of the roster, if nodes differ in it.
    pub pipeline_depth: u16,
    /// The nodes whose primaries the host knows to work; idle groups that they lead need few
    /// heartbeats. This node may be among them only if its peers are told so too.
    pub vouching: ReplicaSet,
    /// Ticks since the nodes that have just left `vouching` last vouched.
    pub vouching_age: u32,
    /// Other planes of the node that scrub now: the configured rate is the node's.
    pub others_scrubbing: u64,
    /// No log created after this revision has run here before this start, so damage that the start
    /// found in the shared files does not concern it.
    pub past_revision: Option<u64>,
    /// Whether a confirmed round also proves that the plane has been given every committed purge.
    /// A group that has applied a later purge then forgets it, so that it carries out the next one.
    #[doc(hidden)]
    pub rounds_confirm_purges: bool,
}

impl Conditions {
    /// The conditions of a healthy node.
    pub fn new(wall_micros: u64, coordination: Coordination) -> Self {
        Self {
            wall_micros,
            coordination,
            features: Features::ALL,
            is_disk_full: false,
            disk_room: u64::MAX,
            holders_max: usize::MAX,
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
            past_revision: None,
            rounds_confirm_purges: false,
        }
    }
}

/// Who applies the rules that span a whole node. All nodes of a cluster must choose alike.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Coordination {
    /// The plane, which is the only one of its node. It exchanges clocks and revisions with its
    /// peers, and watches its disk.
    ByPlane {
        /// The plane has been given every creation, update and deletion of a log up to this one.
        /// A log talks to a peer once both have reached the revision that created it.
        topology_revision: u64,
    },
    /// The host, which has several planes or peers of other software. It also calls
    /// [`set_shared_revision`](crate::PartitionPlane::set_shared_revision), without which no frame
    /// passes, and gives [`Input::TopologyConfirmed`](crate::Input::TopologyConfirmed).
    ByHost {
        /// The time by this node's clock and [those of its peers](crate::PeerRecord::clock).
        clock: MajorityClock,
        /// From one [`DiskRule`](crate::DiskRule) for all planes of the node.
        disk_pace: DiskPace,
        /// The node has heard no quorum for a heartbeat timeout. Its primaries fall silent and
        /// refuse requests, so that the other nodes elect.
        is_cut_off: bool,
        /// The disconnected peers that may have a link to another node.
        linked_elsewhere: ReplicaSet,
        /// The next round of the host's read index, by which retention learns that its options are
        /// current. See [`wants_round`](crate::PartitionPlane::wants_round).
        next_round: u64,
        /// The last round whose changes the plane has been given.
        confirmed_round: u64,
    },
}

/// What older replicas would misread. A host turns one off only while it has such a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Features {
    /// Segments go by an op of their log. Otherwise each replica removes full ones by itself.
    pub retention_markers: bool,
    /// A view that may have lost messages skips their offsets. Otherwise it uses them again.
    pub jumps: bool,
    /// A prepare says which login sent its request, with a hash of the content. Otherwise replicas
    /// compute that hash themselves, which they cannot for encrypted messages.
    pub fingerprints: bool,
    /// The peers that take the state at the first `RangeEvicted`, and serve several segments at
    /// once; `None` for all.
    pub eager_peers: Option<ReplicaSet>,
    /// A transfer compares segments by sums that are known without a read. Otherwise both sides
    /// hash them, and a primary does so ahead while a peer is down.
    pub segment_sums: bool,
    /// Quiet partitions without a prepare log may [hold ops](crate::RecoveryOptions::hold_ticks) in
    /// a log that they share. Builds up to 0.4.0 do not read it, so this is off while the node
    /// may go back to one.
    pub tail_log: bool,
    /// The plane records which files must exist, so that a start notices a missing or shortened
    /// one. Builds up to 0.5.0 would leave those records stale, so this is off while the node may
    /// go back to one. A record that exists stays true after a host has turned this off again.
    pub file_records: bool,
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
    };
}
