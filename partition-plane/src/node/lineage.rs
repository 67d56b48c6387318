//! What the host has said about where its partitions come from.

use std::collections::{BTreeMap, VecDeque};

use biplane_wire::GroupId;

use crate::config::log::Log;
use crate::config::spec::GroupSpec;
use crate::format::owner::Owner;

#[derive(Debug, Default)]
pub(crate) struct Lineage {
    pub(crate) history_id: Option<u64>,
    /// The revision and the time of each creation.
    creations: BTreeMap<GroupId, (u64, u64)>,
    /// The partitions that were there before the id, so that their folders may lack it.
    pub(crate) unnamed: VecDeque<GroupId>,
}

impl Lineage {
    pub(crate) fn set_history_id(&mut self, id: Option<u64>) {
        if self.history_id.is_none() && id.is_some() {
            self.unnamed = self.creations.keys().copied().collect();
        } else if self.history_id != id {
            self.unnamed.clear();
        }
        self.history_id = id;
    }

    pub(crate) fn note(&mut self, log: &Log) {
        if let Some(time) = log.created_at {
            (self.creations).insert(log.group, (log.created_revision, time));
        }
    }

    pub(crate) fn forget(&mut self, group: GroupId) {
        self.creations.remove(&group);
    }

    /// What the partition's folder must say; `None` if the host names no time of creation.
    pub(crate) fn owner(&self, spec: &GroupSpec) -> Option<Owner> {
        let (revision, created_at) = *self.creations.get(&spec.group)?;
        (revision == spec.created_revision).then_some(Owner {
            revision,
            created_at,
            history_id: self.history_id,
        })
    }
}
