//! What retention goes by, beside the options of a topic.

use std::collections::BTreeSet;

use biplane_wire::GroupId;

#[derive(Debug, Default)]
pub(crate) struct RetentionPolicy {
    /// Segments go by a marker in their log. Otherwise each replica decides for itself.
    pub(crate) is_logged: bool,
    clock_micros: Option<u64>,
    prompt: BTreeSet<GroupId>,
}

impl RetentionPolicy {
    /// The time by which messages expire.
    pub(crate) fn clock_or(&self, wall_micros: u64) -> u64 {
        self.clock_micros.unwrap_or(wall_micros)
    }

    /// The latest time that a majority of the nodes has reached.
    pub(crate) fn set_clock(&mut self, micros: u64) {
        self.clock_micros = Some(micros);
    }

    /// Whether a group ends segments before they are full, which takes a marker.
    pub(super) fn is_prompt(&self, group: GroupId) -> bool {
        self.is_logged && self.prompt.contains(&group)
    }

    pub(crate) fn set_prompt(&mut self, group: GroupId, is_prompt: bool) {
        match is_prompt {
            true => self.prompt.insert(group),
            false => self.prompt.remove(&group),
        };
    }
}
