//! Limits how many groups of a plane do expensive work at once: repair, state transfer, elections,
//! segment splits and the compaction of prepare logs.
//!
//! A node has thousands of groups, and one event, such as a peer's restart, can make all of them
//! want the same work.

use biplane_repair as repair;
use biplane_state_transfer::PullBudget;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

use super::pace::Pace;
use crate::config::limits::Limits;

/// The most repair sessions of a node at once, and the most that may start in one tick.
const REPAIRS_LIVE_MAX: u32 = 64;
const REPAIRS_ARMED_MAX: u32 = 16;
/// The time for which each step of a segment split keeps other groups from beginning one. Only one
/// runs at a time, because each copy may need the space of a whole segment.
const SHED_TURN_TICKS: u64 = ticks_from_secs(5);
/// The most prepare logs of a node that may begin a compaction in one period, and the length of
/// that period.
const TIDIED_MAX: usize = 8;
pub(crate) const TIDY_TURN_TICKS: u64 = ticks_from_millis(500);

/// The bytes that a plane has fetched in state transfers and not written yet. The groups report
/// them again in each tick, so a closed group cannot leak any.
#[derive(Default)]
pub(crate) struct Unwritten {
    last_tick: usize,
    this_tick: usize,
}

impl Unwritten {
    pub(crate) fn note(&mut self, bytes: usize) {
        self.this_tick += bytes;
    }

    pub(crate) fn bytes(&self) -> usize {
        self.last_tick
    }
}

/// One plane's share of the node's limits.
pub(crate) struct Budgets {
    pub(crate) repairs: repair::Budget,
    pub(crate) pulls: PullBudget,
    pub(crate) unwritten: Unwritten,
    pub(crate) elections: Pace,
    planes: usize,
    /// The tick until which some group has the exclusive right to split a segment.
    sheds_until: u64,
    /// The last period in which logs asked to begin a compaction, and how many did.
    tidied: (u64, usize),
}

impl Budgets {
    /// Returns the budgets of one of a node's `planes`. The `limits` must be divided already.
    pub(in crate::node) fn new(planes: usize, limits: &Limits) -> Self {
        let part = |whole: u32| whole.div_ceil(u32::try_from(planes).unwrap_or(u32::MAX));
        let pulled = u32::try_from(limits.transfers_pulled_max).unwrap_or(u32::MAX);
        Self {
            repairs: repair::Budget::new(part(REPAIRS_LIVE_MAX), part(REPAIRS_ARMED_MAX)),
            pulls: PullBudget::new(pulled),
            unwritten: Unwritten::default(),
            elections: Pace::of(planes),
            planes,
            sheds_until: 0,
            tidied: (0, 0),
        }
    }

    /// Returns the number of planes (shards) of the node.
    pub(crate) fn planes(&self) -> usize {
        self.planes
    }

    pub(crate) fn begin_tick(&mut self) {
        self.repairs.begin_tick();
        self.pulls.begin_tick();
        self.unwritten.last_tick = std::mem::take(&mut self.unwritten.this_tick);
    }

    /// Counts a prepare log that wants to begin a compaction, and returns whether it may.
    pub(crate) fn begin_tidying(&mut self, now: u64) -> bool {
        let turn = now / TIDY_TURN_TICKS;
        let begun = if self.tidied.0 == turn {
            self.tidied.1
        } else {
            0
        };
        self.tidied = (turn, begun + 1);
        begun < TIDIED_MAX.div_ceil(self.planes)
    }

    pub(crate) fn may_begin_shedding(&self, now: u64) -> bool {
        now >= self.sheds_until
    }

    pub(crate) fn keep_shedding(&mut self, now: u64) {
        self.sheds_until = now + SHED_TURN_TICKS;
    }

    pub(crate) fn end_shedding(&mut self) {
        self.sheds_until = 0;
    }
}
