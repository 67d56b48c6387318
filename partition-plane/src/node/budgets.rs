//! The work that only so many groups of a plane may do at once.

use biplane_repair as repair;
use biplane_state_transfer::PullBudget;

use super::pace::Pace;
use crate::config::limits::Limits;

/// Repair sessions of all groups at once, and how many may start in one tick.
const REPAIRS_LIVE_MAX: u32 = 64;
const REPAIRS_ARMED_MAX: u32 = 16;
/// Ticks for which a step of shedding keeps the other groups from beginning. Each copy may need
/// the space of a segment.
const SHED_TURN_TICKS: u64 = 500;
/// Prepare logs of a node that may begin an early rewrite in one turn, and the ticks of a turn.
const TIDIED_MAX: usize = 8;
pub(crate) const TIDY_TURN_TICKS: u64 = 50;

/// Bytes that a plane has pulled and not written yet. The groups count them anew in each tick, so
/// one that is closed leaks none.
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

pub(crate) struct Budgets {
    pub(crate) repairs: repair::Budget,
    pub(crate) pulls: PullBudget,
    pub(crate) unwritten: Unwritten,
    pub(crate) elections: Pace,
    planes: usize,
    /// Until this tick some group has the turn to shed gap batches.
    sheds_until: u64,
    /// The last turn in which logs began to be tidied, and how many.
    tidied: (u64, usize),
}

impl Budgets {
    /// Of one of a node's `planes`, whose `limits` are divided already.
    pub(super) fn new(planes: usize, limits: &Limits) -> Self {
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

    /// Planes of the node.
    pub(crate) fn planes(&self) -> usize {
        self.planes
    }

    pub(crate) fn begin_tick(&mut self) {
        self.repairs.begin_tick();
        self.pulls.begin_tick();
        self.unwritten.last_tick = std::mem::take(&mut self.unwritten.this_tick);
    }

    /// Whether one more prepare log may.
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
