//! What the host says about this node, and what metadata says about a partition.

use biplane_journal::Identity;
use biplane_vsr as vsr;
use biplane_wire::{ClusterId, GroupId, ReplicaId, View};

use super::limits::{Limits, TopicOptions};

/// What a plane is made from.
#[derive(Debug, Clone)]
pub struct Config {
    /// The cluster.
    pub cluster: ClusterId,
    /// This replica.
    pub replica: ReplicaId,
    /// Replicas in the roster.
    pub replica_count: u8,
    /// Bounds.
    pub limits: Limits,
    /// Timers of the consensus core, in ticks.
    pub timers: vsr::Timers,
    /// Probes of a restarted replica before it takes part in elections.
    pub view_probe_attempts_max: u8,
    /// For all jitter and nonces; another one at every boot.
    pub seed: u64,
}

/// Who this node is, as its superblocks must say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// This replica.
    pub replica: ReplicaId,
    /// Replicas in the roster.
    pub replica_count: u8,
}

impl NodeIdentity {
    pub(crate) fn peers(self) -> vsr::ReplicaSet {
        vsr::ReplicaSet::all(self.replica_count).without(self.replica)
    }

    pub(crate) fn journal(self) -> Identity {
        Identity {
            cluster: self.cluster,
            replica: self.replica,
            replica_count: self.replica_count,
        }
    }
}

/// What metadata says about one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSpec {
    /// The packed stream, topic and partition.
    pub group: GroupId,
    /// Metadata revision that created the partition: tells incarnations of one id apart.
    pub created_revision: u64,
    /// View a fresh group starts in (chapter 06 section 2.1); ignored when files exist.
    pub created_view: View,
    /// Whether the creating operation is being applied right now. After a restart, or when
    /// metadata came by a transfer, the group may have run for long elsewhere: then a missing
    /// folder makes the replica ask its peers before it takes part.
    pub is_new: bool,
    /// Options of the topic.
    pub options: TopicOptions,
    /// Committed purge generation.
    pub purge_generation: u64,
    /// Committed deletion watermark (chapter 06 section 15.2); 0 for none.
    pub deleted_up_to: u64,
}
