//! The configuration of a plane, the identity of its node, and the metadata of one partition. The
//! plane reads no configuration and no metadata itself, so the host passes these in.

use biplane_journal::Identity;
use biplane_vsr as vsr;
use biplane_wire::{ClusterId, GroupId, ReplicaId, View};

use super::conversion::ConversionRecord;
use super::limits::{DurabilityPolicy, Limits, TopicOptions};

/// The configuration from which a plane is built.
#[derive(Debug, Clone)]
pub struct Config {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The replica id of this node, which is the same in all groups.
    pub replica: ReplicaId,
    /// The number of replicas in the cluster.
    pub replica_count: u8,
    /// Size and time limits.
    pub limits: Limits,
    /// Timers of the consensus core, in ticks.
    pub timers: vsr::Timers,
    /// How many times a restarted replica asks for the current view before it takes part in
    /// elections.
    pub view_probe_attempts_max: u8,
    /// The seed for all jitter and nonces. It must differ at every boot.
    pub seed: u64,
}

/// The cluster and the replica id of this node. Its superblocks must record the same values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The replica id of this node.
    pub replica: ReplicaId,
    /// The number of replicas in the cluster.
    pub replica_count: u8,
}

impl NodeIdentity {
    pub(crate) fn peers(self) -> vsr::ReplicaSet {
        vsr::ReplicaSet::all(self.replica_count).without(self.replica)
    }

    /// Returns the same identity as the journal crate's type.
    pub(crate) fn journal(self) -> Identity {
        Identity {
            cluster: self.cluster,
            replica: self.replica,
            replica_count: self.replica_count,
        }
    }
}

/// The part of a [`Log`](super::log::Log) that belongs to one incarnation of a group, and how the
/// host gave it. The other settings apply to the group id at once, so the context keeps them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupSpec {
    /// The id of the partition's group, which combines its stream, topic and partition ids.
    pub(crate) group: GroupId,
    /// The topology revision that created the partition. It distinguishes incarnations of one id.
    pub(crate) created_revision: u64,
    /// The view in which a new group starts, which selects its first primary (chapter 06 section
    /// 2.1). The plane ignores it if the partition already has files.
    pub(crate) created_view: View,
    /// Whether the op that creates the partition is being applied right now. After a restart, or
    /// when metadata came by state transfer, the group may have run elsewhere for a long time. If
    /// its folder is missing then, the replica asks its peers before it takes part.
    pub(crate) is_new: bool,
    /// Options of the topic. Once the folder was read, `durability` is that of this replica.
    pub(crate) options: TopicOptions,
    /// Committed purge generation.
    pub(crate) purge_generation: u64,
    /// Sealed segments up to this offset are to be deleted (chapter 06 section 15.2); 0 for none.
    pub(crate) deleted_up_to: u64,
    pub(crate) conversion: ConversionStage,
    /// Set if this replica was converted, or began after the conversion.
    pub(crate) converted: Option<ConversionRecord>,
}

/// How far the conversion of a topic to `persisted` has come, as the host says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConversionStage {
    NotWanted,
    Running,
    /// Every node has converted the partition.
    Finished,
}

impl GroupSpec {
    pub(crate) fn set_converted(&mut self, record: ConversionRecord) {
        self.converted = Some(record);
        self.options.durability = DurabilityPolicy::Persisted;
    }

    /// Returns the spec of a replica whose folder has this record of a conversion.
    pub(crate) fn of_folder(mut self, record: Option<ConversionRecord>) -> Self {
        let is_finished = self.conversion == ConversionStage::Finished;
        match record.or(is_finished.then(ConversionRecord::default)) {
            Some(record) => self.set_converted(record),
            None if self.converted.take().is_some() => {
                self.options.durability = DurabilityPolicy::Replicated;
            }
            None => {}
        }
        self
    }

    /// Whether `next` changes no durability policy, other than by a conversion.
    pub(crate) fn may_become(&self, next: &Self) -> bool {
        let (old, new) = (&self.options, &next.options);
        // If the offsets are `persisted`, the messages already go through the prepare log.
        let only_renames = old.needs_prepare_log() && new.durability == DurabilityPolicy::Persisted;
        old.consumer_offset_durability == new.consumer_offset_durability
            && (old.durability == new.durability
                || only_renames
                || self.converted.is_some()
                || next.conversion == ConversionStage::Finished)
    }

    /// Applies the host's update, which does not change how this replica stores its log.
    pub(crate) fn update(&mut self, mut next: Self) {
        next.converted = self.converted;
        if next.options.needs_prepare_log() != self.options.needs_prepare_log() {
            next.options.durability = self.options.durability;
        }
        *self = next;
    }
}
