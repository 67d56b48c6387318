//! The node's periodic part in retention, which needs the metadata and all shards at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use biplane_partition_plane::TopicSurvey;

use super::monitor::Planes;
use super::orphan_offsets::OrphanOffsets;
use super::shard::Input;

/// Returns the inputs that let retention go on: the deletes of offsets whose consumer group is
/// gone, and a survey of the topics whose partitions wait for one.
pub(super) fn inputs(planes: Planes<'_>, orphans: &mut OrphanOffsets, tick: u64) -> Vec<Input> {
    let deletes = orphans.search(planes, tick).into_iter().map(Input::Plane);
    let streams = planes.metadata.state().streams();
    let has_other_groups = |group, known: &BTreeSet<u32>| {
        let is_known = |id: &u64| u32::try_from(*id).is_ok_and(|id| known.contains(&id));
        let found = streams.partition(group);
        found.is_none_or(|(topic, _)| !topic.groups().keys().all(is_known))
    };
    let all = Vec::from_iter(planes.partitions.planes());
    let survey = TopicSurvey::take(&all, has_other_groups);
    deletes
        .chain(survey.map(|it| Input::TopicSurvey(Arc::new(it))))
        .collect()
}
