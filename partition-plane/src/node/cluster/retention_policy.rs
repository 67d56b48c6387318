//! The inputs of retention that come from the host and not from a topic's options: the cluster's
//! time, whether all replicas understand drop markers, which groups roll segments early, and which
//! have strict retention.

use std::collections::BTreeSet;

use biplane_wire::GroupId;

#[derive(Debug, Default)]
pub(crate) struct RetentionPolicy {
    /// Whether a drop marker in the log removes segments. Otherwise each replica decides for
    /// itself.
    pub(crate) uses_drop_markers: bool,
    clock_micros: Option<u64>,
    /// The host's first and latest time since boot, if it supplies one.
    since_boot_micros: Option<(u64, u64)>,
    /// The groups whose segments roll before they are full, so that messages expire on time.
    early_rolling: BTreeSet<GroupId>,
    /// The groups whose retention does not wait for consumers.
    strict: BTreeSet<GroupId>,
}

impl RetentionPolicy {
    /// Returns the time by which messages expire: the cluster's time if it is known, or else
    /// `wall_micros`.
    pub(crate) fn clock_or(&self, wall_micros: u64) -> u64 {
        self.clock_micros.unwrap_or(wall_micros)
    }

    /// Sets the latest time that a majority of the nodes has reached.
    pub(crate) fn set_clock(&mut self, micros: u64) {
        self.clock_micros = Some(micros);
    }

    pub(crate) fn set_since_boot(&mut self, micros: u64) {
        let first = self.since_boot_micros.map_or(micros, |(first, _)| first);
        self.since_boot_micros = Some((first, micros));
    }

    /// Returns the time for which the plane has run, if the host measures it.
    #[inline]
    pub(crate) fn elapsed_micros(&self) -> Option<u64> {
        let (first, latest) = self.since_boot_micros?;
        Some(latest.saturating_sub(first))
    }

    /// Whether a group rolls segments before they are full. All replicas must roll at the same op,
    /// so that needs a roll marker, which they understand if they understand drop markers.
    pub(crate) fn rolls_early(&self, group: GroupId) -> bool {
        self.uses_drop_markers && self.early_rolling.contains(&group)
    }

    pub(crate) fn set_rolls_early(&mut self, group: GroupId, rolls_early: bool) {
        if rolls_early {
            self.early_rolling.insert(group)
        } else {
            self.early_rolling.remove(&group)
        };
    }

    pub(crate) fn is_strict(&self, group: GroupId) -> bool {
        self.strict.contains(&group)
    }

    pub(crate) fn set_strict(&mut self, group: GroupId, is_strict: bool) {
        if is_strict {
            self.strict.insert(group)
        } else {
            self.strict.remove(&group)
        };
    }
}
