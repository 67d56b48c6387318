//! Schedules the scrub, which finds damage before a consumer does. A *pass* verifies all segments
//! of all groups, one read at a time and at a configured rate. This file also reports damage to the
//! host.
//!
//! Each partition records when its last pass began and how far it got, so restarts neither repeat
//! nor postpone the work. The first pass after a start covers the partitions that are unfinished or
//! due. The second begins when the earliest of the others is due.
//!
//! A node may have several planes (shards). Those that scrub at the same time share the rate.

use std::cmp::Reverse;

use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;

use super::PartitionPlane;
use crate::config::options::ScrubTotals;
use crate::format::segment_manifest::ScrubPosition;
use crate::group::Group;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::recovery::file_state::Damage;
use crate::segment_repair::{ScrubMode, ScrubStep};

const TICKS_PER_SECOND: u64 = 1_000 / biplane_vsr::constants::TICK_MILLIS;
const MICROS_PER_TICK: u64 = 10_000;
/// The tick of the first pass. The delay leaves the disk to the node's start.
const FIRST_TICK: u64 = ticks_from_secs(1);
/// How long a pass waits for groups that are being opened.
const OPENING_TICKS: u64 = ticks_from_secs(60);
/// The maximum number of groups that a pass visits in one tick.
const VISITS_MAX: usize = 64;
/// Every read counts as at least this many bytes, so many small files are paced too.
const READ_BYTES_MIN: u64 = 16 << 10;

/// The progress of the current pass, and the schedule of the next one.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// The groups that the pass has yet to finish, the current one last.
    pass: Option<Vec<GroupId>>,
    /// How the current group is scrubbed.
    mode: Option<ScrubMode>,
    /// The tick at which the next pass begins, or `None` before the first pass.
    due: Option<u64>,
    /// When the last pass began, in microseconds since the Unix epoch.
    began: u64,
    /// During the first pass: the bytes that may still be read from groups that are not due. It
    /// starts at one second's worth, so a small data folder is verified at each start.
    allowance: Option<u64>,
    /// The bytes read ahead of the rate, multiplied by the ticks per second. Each tick subtracts
    /// the rate, and the next read waits for 0.
    bytes_ahead: u64,
    /// The number of the node's other planes that have a pass under way.
    others: u64,
    coverage: Coverage,
}

/// What a pass has covered so far, which decides whether it counts as a complete pass.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Coverage {
    /// The pass counts: it has skipped no group.
    #[default]
    NoneSkipped,
    /// The pass does not count: it has skipped groups, and found none that was due.
    SomeSkipped,
    /// The pass counts: it completes what was due.
    DueCompleted,
    /// The pass does not count: it only has groups that opened after the previous pass had ended.
    LateGroupsOnly,
}

impl Scrub {
    pub(super) fn set_others_scrubbing(&mut self, others: u64) {
        self.others = others;
    }

    /// Adds a group that has opened with stored messages. A starting node may open it after the
    /// first pass began, and the next pass is a whole interval away.
    pub(super) fn on_opened(&mut self, group: GroupId) {
        if self.due.is_some() {
            if self.pass.is_none() {
                self.coverage = Coverage::LateGroupsOnly;
            }
            self.pass.get_or_insert_default().insert(0, group);
        }
    }

    /// Decides where the scrub of a group starts. Returns `None` to skip the group.
    fn mode_for(&mut self, part: &Partition, cx: &Context) -> Option<ScrubMode> {
        let from_start = ScrubPosition {
            began: self.began,
            below: 0,
        };
        let Some(allowance) = &mut self.allowance else {
            return Some(ScrubMode::From(from_start));
        };
        let position = part.manifest.scrub_position;
        let age = cx
            .wall_micros
            .checked_sub(position.began)
            .filter(|_| position.began > 0);
        // `left` is the ticks until the group is due, or `None` if it is overdue or has no valid
        // time of its last pass.
        let left = age.and_then(|age| {
            cx.options
                .scrub_interval_ticks
                .checked_sub(age / MICROS_PER_TICK)
        });
        let mut passed = part
            .stored_segments()
            .take_while(|segment| segment.start < position.below);
        // A segment with known or suspected damage is not expected to have a sum.
        let lacks_sum = passed.any(|segment| {
            part.segments.sums.of(segment).is_none() && !part.faults.affects(segment.start)
        });
        // `rest` is what the allowance would be after this group, or `None` if the group is too
        // large for it.
        let rest = allowance.checked_sub(part.segments.bytes().max(READ_BYTES_MIN));
        let (mode, coverage) = match (left, rest) {
            // State transfers need each segment's sum, which the scrub computes.
            _ if lacks_sum => (Some(ScrubMode::From(from_start)), Coverage::DueCompleted),
            (_, None) if !position.is_finished() => {
                let began = left.map_or(self.began, |_| position.began);
                (
                    Some(ScrubMode::From(ScrubPosition { began, ..position })),
                    Coverage::DueCompleted,
                )
            }
            (Some(_), None) => (None, Coverage::SomeSkipped),
            (Some(_), Some(_)) if position.is_finished() => {
                (Some(ScrubMode::Extra), Coverage::NoneSkipped)
            }
            _ => (Some(ScrubMode::From(from_start)), Coverage::DueCompleted),
        };
        *allowance = rest.unwrap_or(*allowance);
        self.coverage = self.coverage.max(coverage);
        if let (Some(left), None) = (left, rest) {
            self.due = self.due.min(Some(cx.now.saturating_add(left)));
        }
        mode
    }
}

impl PartitionPlane {
    /// Returns the damage that is known and not repaired yet. This method does not visit idle
    /// groups.
    pub fn damage(&self) -> impl Iterator<Item = Damage> + '_ {
        let groups = self.active.iter().filter_map(|id| self.running(*id));
        groups.flat_map(Group::damage)
    }

    /// Returns the counters of the scrub and of segment repair since the start.
    pub fn scrub_totals(&self) -> ScrubTotals {
        self.cx.findings.scrub
    }

    /// Whether a pass of the scrub is under way.
    pub fn is_scrubbing(&self) -> bool {
        self.scrub.pass.is_some()
    }

    /// Whether the scrub *rests*: it has done what was due, and waits for its next pass.
    pub fn is_scrub_resting(&self) -> bool {
        self.scrub.due.is_some() && !self.is_scrubbing()
    }

    pub(super) fn tick_scrub(&mut self) {
        let rate = self
            .cx
            .options
            .scrub_bytes_per_second
            .div_ceil(self.scrub.others + 1);
        self.scrub.bytes_ahead = self.scrub.bytes_ahead.saturating_sub(rate);
        if rate == 0 || self.scrub.bytes_ahead > 0 {
            return;
        }
        let Some(mut pass) = self.scrub.pass.take().or_else(|| self.begin_pass()) else {
            return;
        };
        for _ in 0..VISITS_MAX {
            let Some(group) = pass.last() else {
                let coverage = std::mem::take(&mut self.scrub.coverage);
                let counts = matches!(coverage, Coverage::NoneSkipped | Coverage::DueCompleted);
                return self.cx.findings.scrub.passes += u64::from(counts);
            };
            if self.scrub.mode.is_none()
                && let Some(running) = self.slots.get(group).and_then(|slot| slot.running())
                && running.part().segments.first_offset().is_some()
            {
                self.scrub.mode = self.scrub.mode_for(running.part(), &self.cx);
            }
            let mode = self.scrub.mode;
            match mode
                .and_then(|mode| self.call_group(*group, |running, cx| running.scrub(mode, cx)))
            {
                Some(ScrubStep::Read(bytes)) => {
                    self.cx.findings.scrub.bytes += bytes;
                    self.scrub.bytes_ahead = bytes.max(READ_BYTES_MIN) * TICKS_PER_SECOND;
                    break;
                }
                Some(ScrubStep::Waiting) => break,
                Some(ScrubStep::Done) | None => {
                    self.scrub.mode = None;
                    pass.pop();
                }
            }
        }
        self.scrub.pass = Some(pass);
    }

    fn begin_pass(&mut self) -> Option<Vec<GroupId>> {
        let now = self.cx.now;
        let interval = self.cx.options.scrub_interval_ticks;
        let due = self.scrub.due.unwrap_or(FIRST_TICK);
        let is_opening =
            !self.opening_or_closing.is_empty() && now < due.saturating_add(OPENING_TICKS);
        if now < due || is_opening || !self.reading_folders.is_empty() || self.slots.is_empty() {
            return None;
        }
        self.scrub.allowance = self
            .scrub
            .due
            .is_none()
            .then_some(self.cx.options.scrub_bytes_per_second);
        self.scrub.due = Some(now.saturating_add(interval));
        self.scrub.began = self.cx.wall_micros;
        let mut groups: Vec<GroupId> = self.groups().collect();
        // Unfinished groups go first, then the oldest, so that a node that restarts often still
        // reaches all of them.
        groups.sort_by_cached_key(|id| {
            let position = self
                .running(*id)
                .map(|group| group.part().manifest.scrub_position);
            Reverse(position.map(|position| (position.is_finished(), position.began)))
        });
        Some(groups)
    }
}
