//! Remembers why partitions were fenced, that is, taken out of service because their files could
//! not be used. A partition that stays closed for that gets a warning with the cause.

use std::collections::BTreeMap;

use biplane_vsr::Unready;
use biplane_wire::GroupId;

use super::OperatorWarning;
use super::planes::{Planes, group_number};

/// The most partitions that the warnings name. The reason `unusable` counts them all.
const NAMED_MAX: usize = 5;

const ADVICE: &str = "remove the cause or put a good copy of the partition's directory back, and \
                      restart the node. See \"A disk operation keeps failing\" in operations.md";

#[derive(Debug, Default)]
pub(super) struct Fences {
    /// How often a partition was fenced since the start.
    pub(super) count: u64,
    /// The latest reason of each partition.
    reasons: BTreeMap<GroupId, String>,
}

impl Fences {
    pub(super) fn record(&mut self, group: GroupId, reason: &str) {
        self.count += 1;
        self.reasons.insert(group, reason.to_owned());
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.reasons.remove(&group);
    }

    pub(super) fn warnings(&self, planes: Planes<'_>) -> Vec<OperatorWarning> {
        if self.reasons.is_empty() {
            return Vec::new();
        }
        let unready = planes.partitions.unready();
        let unusable = unready.filter(|(_, why)| *why == Unready::Unusable);
        let warnings = unusable.filter_map(|(group, _)| {
            let reason = self.reasons.get(&group)?;
            let message = format!("partition {} is closed: {reason}", group_number(group));
            Some(OperatorWarning::new("partition_unusable", message, ADVICE))
        });
        warnings.take(NAMED_MAX).collect()
    }
}
