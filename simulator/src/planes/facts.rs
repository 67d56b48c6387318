//! What oracles and clients read of a node's committed metadata.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::DiskPath;
use biplane_metadata_plane::options::{Durability as TopicDurability, TopicSettings};
use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::topology::PartitionSpec;
use biplane_server_core::Core;
use biplane_vsr::Durability;
use biplane_wire::{GroupId, Op, Operation};

use crate::machine::{Directory, GroupFacts};

/// A cache: oracles ask after every step.
#[derive(Default)]
pub(super) struct Facts {
    applied: Option<Op>,
    groups: BTreeMap<GroupId, (GroupFacts, Option<TopicSettings>)>,
    /// Those of `groups` that the metadata has deleted while their shard was at work.
    deleted: BTreeSet<GroupId>,
    /// The partitions of topics that convert, or have done so.
    converted: BTreeSet<GroupId>,
}

impl Facts {
    /// A shard hears of the topology when its job has ended, and so do the facts of its groups.
    pub(super) fn update(&mut self, core: &Core) {
        let metadata = core.metadata();
        if self.applied.replace(metadata.commit_min()) != self.applied {
            let specs = metadata.state().topology();
            let known =
                specs.filter_map(|it| Some((it.group, (facts_of(&it)?, Some(it.settings)))));
            let mut groups: BTreeMap<_, _> = known
                .chain([(GroupId::METADATA, (metadata_facts(), None))])
                .collect();
            let streams = metadata.state().streams();
            let converts = |group: &GroupId| {
                let found = streams.partition(*group);
                found.is_some_and(|(topic, _)| topic.options.has_conversion())
            };
            self.converted = groups.keys().copied().filter(converts).collect();
            let is_away = |group: &GroupId| core.partition_plane(*group).is_none();
            self.deleted.clear();
            if groups.keys().chain(self.groups.keys()).any(is_away) {
                self.applied = None;
                self.groups.retain(|group, _| is_away(group));
                for (group, (known, _)) in &self.groups {
                    let present = groups.get(group).map(|(facts, _)| facts.incarnation);
                    if present != Some(known.incarnation) {
                        self.deleted.insert(*group);
                    }
                }
                groups.retain(|group, _| !is_away(group));
                groups.append(&mut self.groups);
            }
            self.groups = groups;
        }
    }

    pub(super) fn is_deleted(&self, group: GroupId) -> bool {
        self.deleted.contains(&group)
    }

    pub(super) fn of(&self, group: GroupId) -> Option<GroupFacts> {
        self.groups.get(&group).map(|(facts, _)| facts.clone())
    }

    /// `is_persisted` says whether the running replica has been converted. Each converts by itself,
    /// before the topic's options say so, and O37 judges that.
    pub(super) fn durability(
        &self,
        group: GroupId,
        operation: Operation,
        is_persisted: impl FnOnce() -> Option<bool>,
    ) -> Durability {
        let settings = self.groups.get(&group).and_then(|(_, it)| it.as_ref());
        let may_convert = settings.is_some_and(|it| {
            it.consumer_offset_durability == TopicDurability::Replicated
                && (it.durability == TopicDurability::Replicated || self.converted.contains(&group))
        });
        if may_convert && let Some(is_persisted) = is_persisted() {
            return if is_persisted {
                Durability::Disk
            } else {
                Durability::Memory
            };
        }
        let policy = settings.map(|settings| match operation {
            Operation::SendMessages => settings.durability,
            _ => settings.consumer_offset_durability,
        });
        if group.is_metadata() || policy == Some(TopicDurability::Persisted) {
            Durability::Disk
        } else {
            Durability::Memory
        }
    }
}

/// What a client would learn from listing streams, topics, consumer groups and users.
pub(crate) fn directory(state: &MetadataState) -> Directory {
    let mut groups = Vec::new();
    for stream in state.streams().by_id().values() {
        for topic in stream.topics().values() {
            let ids = topic
                .groups()
                .keys()
                .filter_map(|&id| u32::try_from(id).ok());
            groups.extend(ids.map(|id| (stream.id, topic.id, id)));
        }
    }
    Directory {
        streams: state.streams().by_id().keys().copied().collect(),
        partitions: state
            .topology()
            .filter_map(|spec| spec.group.unpack())
            .collect(),
        groups,
        users: state.users().by_id().keys().copied().collect(),
    }
}

fn metadata_facts() -> GroupFacts {
    let path = |text: &str| DiskPath::new(text).expect("letters and dots");
    GroupFacts::lasting(path("metadata"), Some((path("metadata/journal.wal"), 0)))
}

fn facts_of(spec: &PartitionSpec) -> Option<GroupFacts> {
    let key = spec.group.unpack()?;
    let (stream, topic, partition) = (key.stream, key.topic, key.partition);
    let dir = format!("streams/{stream}/topics/{topic}/partitions/{partition}");
    let revision = spec.created_revision;
    let log = DiskPath::new(&format!("{dir}/prepares-{revision}/prepares.wal")).ok()?;
    Some(GroupFacts {
        incarnation: revision,
        purges: spec.purge_generation,
        deleted_up_to: spec.deleted_up_to_offset,
        expires: spec.settings.message_expiry != u64::MAX
            || spec.settings.max_topic_size != u64::MAX,
        first_view: spec.created_view,
        superblock: DiskPath::new(&dir).ok()?,
        prepare_log: Some((log, 8)),
    })
}
