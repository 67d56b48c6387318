//! Chooses which partitions to convert to `persisted` next, and ticks those that are converting.
//! `group/conversion.rs` converts one.
//!
//! Each conversion pauses the writes of its partition and costs some syncs, so only a few run at a
//! time. Dormant partitions come last, because they have nothing to lose and need new files.

use std::collections::BTreeSet;
use std::ops::Bound;

use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;

use super::PartitionPlane;
use super::conditions::Conditions;
use crate::config::spec::{ConversionStage, GroupSpec};
use crate::group::Group;
use crate::group::conversion::ConversionStep;

/// The most conversions that a node begins at a time.
const CONVERSIONS_MAX: usize = 4;
/// The most partitions that one tick considers.
const VISITS_MAX: usize = 64;
/// The time after a failed attempt in which no conversion begins.
const POSTPONED_TICKS: u64 = ticks_from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Conversions {
    /// The partitions that may have yet to be converted. A *pass* visits them in order.
    wanted: BTreeSet<GroupId>,
    /// The last one that the current pass has visited.
    cursor: Option<GroupId>,
    /// Whether the current pass has begun to convert a partition with files.
    has_begun_written: bool,
    /// Whether the previous pass began none.
    takes_dormant: bool,
    is_allowed: bool,
    has_room: bool,
    postponed_until: u64,
}

impl Conversions {
    pub(super) fn record(&mut self, spec: &GroupSpec) {
        if spec.conversion != ConversionStage::NotWanted {
            self.wanted.insert(spec.group);
        }
    }
}

impl PartitionPlane {
    /// Whether the log runs here, and acknowledges only what is synced. Once every node says so of
    /// a log that [converts](crate::Log::converts), the host sets its policy to `Persisted`.
    pub fn is_persisted(&self, group: GroupId) -> bool {
        self.running(group).is_some_and(Group::is_persisted)
    }

    /// Whether the disk had the space for a conversion at the last tick: that of one prepare log.
    pub fn has_room_to_convert(&self) -> bool {
        self.conversions.has_room
    }

    pub(super) fn allow_conversions(&mut self, conditions: &Conditions) {
        let it = &mut self.conversions;
        it.has_room = !conditions.is_disk_full
            && !conditions.lacks_inodes
            && conditions.disk_room >= self.cx.limits.wal_bytes_max;
        it.is_allowed = conditions.may_convert && !conditions.is_closed;
        self.cx.peers.without_conversion = conditions.features.peers_without_conversion;
    }

    pub(super) fn tick_conversions(&mut self) {
        self.begin_conversions();
        for (id, was_paused) in Vec::from_iter(self.cx.converting.clone()) {
            let tick = |group: &mut Group, cx: &mut _| {
                (group.tick_conversion(cx), group.is_paused_for_conversion())
            };
            let (step, is_paused) = self
                .call_group(id, tick)
                .unwrap_or((ConversionStep::Ended, false));
            if step == ConversionStep::Continue {
                self.cx.converting.insert(id, is_paused);
            } else if !self.running(id).is_some_and(Group::has_conversion) {
                self.cx.converting.remove(&id);
            }
            match step {
                ConversionStep::Continue if is_paused || !was_paused => continue,
                ConversionStep::Continue | ConversionStep::Ended => {}
                ConversionStep::Postponed => {
                    self.conversions.postponed_until = self.cx.now + POSTPONED_TICKS;
                }
                ConversionStep::Reopen => self.reopen(id, None),
            }
            self.release_parked(id);
        }
    }

    fn begin_conversions(&mut self) {
        let (it, cx) = (&self.conversions, &self.cx);
        let has_all_peers = cx.peers.disconnected().union(cx.peers.without_conversion);
        if it.wanted.is_empty()
            || !(it.is_allowed && it.has_room && has_all_peers.is_empty())
            || cx.now < it.postponed_until
            || cx.is_stopping
        {
            return;
        }
        let limit = CONVERSIONS_MAX.div_ceil(cx.budgets.planes());
        for _ in 0..VISITS_MAX {
            if self.cx.converting.len() >= limit {
                return;
            }
            let it = &mut self.conversions;
            let after = it.cursor.map_or(Bound::Unbounded, Bound::Excluded);
            it.cursor = it.wanted.range((after, Bound::Unbounded)).next().copied();
            match it.cursor {
                Some(id) => self.visit_for_conversion(id),
                None => return it.takes_dormant = !std::mem::take(&mut it.has_begun_written),
            }
        }
    }

    fn visit_for_conversion(&mut self, id: GroupId) {
        let it = &mut self.conversions;
        let slot = self.slots.get(&id);
        let spec = slot.and_then(|slot| slot.spec());
        let running = slot.and_then(|slot| slot.running());
        if spec.is_none_or(|spec| spec.conversion == ConversionStage::NotWanted)
            || running.is_some_and(Group::is_persisted)
        {
            it.wanted.remove(&id);
        } else if let Some(group) = running
            && (it.takes_dormant || !group.is_dormant())
            && group.may_begin_conversion(&self.cx)
        {
            it.has_begun_written |= !group.is_dormant();
            self.call_group(id, Group::begin_conversion);
        }
    }
}
