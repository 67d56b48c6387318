//! The periodic work that needs the metadata and all shards at once: the check of readiness, and
//! the node's part in retention and in conversions.

use std::collections::BTreeSet;
use std::sync::Arc;

use biplane_partition_plane::TopicSurvey;

use super::monitor::{NodeConditions, Planes};
use super::orphan_offsets::OrphanOffsets;
use super::shard::Input;
use super::{Core, Output};

impl Core {
    /// Checks readiness now or, if a shard is lent, at the end of the first batch that finds all
    /// shards back.
    pub(super) fn check_health(&mut self, out: &mut Vec<Output>) {
        let planes = Planes::of(&self.metadata, &self.shards);
        self.is_health_check_due = planes.is_none();
        let peer_mismatch = self.agreement.unready_reason();
        let conditions = NodeConditions {
            stopping: self.stop.is_stopping(),
            disk_full: self.is_disk_full,
            lost_file: self.agreement.lost_file(),
            disk_stalled: self.agreement.is_stalled(),
            disk_failure: self.backlog.failure(),
            peer_mismatch: peer_mismatch.as_ref(),
        };
        let changed = planes.and_then(|it| self.monitor.check(it, conditions, self.tick));
        out.extend(changed.map(Output::Health));
        let running = planes.filter(|_| !self.stop.is_stopping());
        let inputs = running.map(|planes| retention_inputs(planes, &mut self.orphans, self.tick));
        for input in inputs.unwrap_or_default() {
            self.queue_shard(input);
            self.run(out);
        }
        if !self.stop.is_stopping() {
            self.check_conversions(out);
        }
    }
}

/// Returns the inputs that let retention go on: the deletes of offsets whose consumer group is
/// gone, and a survey of the topics whose partitions wait for one.
fn retention_inputs(planes: Planes<'_>, orphans: &mut OrphanOffsets, tick: u64) -> Vec<Input> {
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
