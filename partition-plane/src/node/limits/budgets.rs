//! Limits how many groups of a plane do expensive work at once: repair, state transfer, elections,
//! segment splits and the compaction of prepare logs.
//!
//! A node has thousands of groups, and one event, such as a peer's restart, can make all of them
//! want the same work.

use biplane_repair as repair;
use biplane_state_transfer::PullBudget;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

use super::election_limit::ElectionLimit;
use super::space_claims::SpaceClaims;
use super::transfer_memory::{CopyBudget, TransferMemory};
use crate::config::limits::Limits;
use crate::config::options::RecoveryOptions;

/// The most repair sessions of a node at once, and the most that may start in one tick.
const REPAIRS_LIVE_MAX: u32 = 64;
const REPAIRS_STARTED_MAX: u32 = 16;
/// The time for which the lock of a split lasts, unless its group renews it. A plane runs only one
/// split at a time, because each may need free space for a copy of a whole segment.
const SPLIT_LOCK_TICKS: u64 = ticks_from_secs(5);
/// The most prepare logs of a node that may begin a compaction in one period, and the length of
/// that period.
const COMPACTIONS_MAX: usize = 8;
pub(crate) const COMPACTION_PERIOD_TICKS: u64 = ticks_from_millis(500);

/// The bytes that a plane has fetched in state transfers and not written yet. The groups report
/// them again in each tick, so a closed group cannot leak any.
#[derive(Default)]
pub(crate) struct UnwrittenTransferBytes {
    last_tick: usize,
    this_tick: usize,
}

impl UnwrittenTransferBytes {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.this_tick += bytes;
    }

    pub(crate) fn bytes(&self) -> usize {
        self.last_tick
    }
}

/// One plane's part of the node's limits.
pub(crate) struct Budgets {
    /// Limits the repair sessions.
    pub(crate) repairs: repair::Budget,
    /// Limits the groups that fetch state from a peer.
    pub(crate) transfer_pulls: PullBudget,
    pub(crate) unwritten_transfers: UnwrittenTransferBytes,
    /// Limits the memory with which installs append staged tails to their segments.
    pub(crate) tail_copies: CopyBudget,
    /// Limits the segments that are written plain, to be compressed afterwards.
    pub(crate) space_claims: SpaceClaims,
    /// Limits the elections that run at once, and queues the groups that wait for one.
    pub(crate) elections: ElectionLimit,
    planes: usize,
    /// The tick until which some group has the exclusive right to split a segment.
    split_until: u64,
    /// The last period in which logs asked to begin a compaction, and how many asked.
    compactions: (u64, usize),
}

impl Budgets {
    /// Returns the budgets of one of a node's `planes`. The `limits` must be divided already.
    pub(in crate::node) fn new(planes: usize, limits: &Limits) -> Self {
        let share = |whole: u32| whole.div_ceil(u32::try_from(planes).unwrap_or(u32::MAX));
        let pulled = u32::try_from(limits.transfers_pulled_max).unwrap_or(u32::MAX);
        Self {
            repairs: repair::Budget::new(share(REPAIRS_LIVE_MAX), share(REPAIRS_STARTED_MAX)),
            transfer_pulls: PullBudget::new(pulled),
            unwritten_transfers: UnwrittenTransferBytes::default(),
            tail_copies: CopyBudget::default(),
            space_claims: SpaceClaims::default(),
            elections: ElectionLimit::of(planes),
            planes,
            split_until: 0,
            compactions: (0, 0),
        }
    }

    /// Returns the number of planes (shards) of the node.
    pub(crate) fn planes(&self) -> usize {
        self.planes
    }

    /// Returns this plane's part of the node's memory for state transfers.
    pub(crate) fn transfer_memory(&self, options: &RecoveryOptions) -> TransferMemory {
        TransferMemory::new(options.transfer_memory_bytes, self.planes)
    }

    pub(crate) fn begin_tick(&mut self) {
        self.repairs.begin_tick();
        self.transfer_pulls.begin_tick();
        self.unwritten_transfers.last_tick =
            std::mem::take(&mut self.unwritten_transfers.this_tick);
    }

    /// Counts a prepare log that wants to begin a compaction, and returns whether it may.
    pub(crate) fn try_begin_compaction(&mut self, now: u64) -> bool {
        let period = now / COMPACTION_PERIOD_TICKS;
        let begun = if self.compactions.0 == period {
            self.compactions.1
        } else {
            0
        };
        self.compactions = (period, begun + 1);
        begun < COMPACTIONS_MAX.div_ceil(self.planes)
    }

    pub(crate) fn may_begin_split(&self, now: u64) -> bool {
        now >= self.split_until
    }

    pub(crate) fn extend_split_lock(&mut self, now: u64) {
        self.split_until = now + SPLIT_LOCK_TICKS;
    }

    pub(crate) fn release_split_lock(&mut self) {
        self.split_until = 0;
    }
}
