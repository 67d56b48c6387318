//! Throttles producers smoothly to the rate of the disk.
//!
//! The page cache accepts messages faster than any disk. If only the age of unsynced data limited
//! producers, they would write many seconds of work at once and then wait just as long. So this is
//! a token bucket. Each tick grants bytes: any number while the write backlog is short, the disk's
//! rate when the backlog is at its target, and less beyond that.

use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

use super::write_backlog::Arrears;

/// The bytes per tick that a disk is assumed to sync until its rate has been measured.
const ASSUMED_RATE: u64 = 120_000;
/// The least size of a sync that is measured. Smaller syncs show the disk's latency, not its rate.
const MEASURED_BYTES_MIN: u64 = 1 << 20;
/// The rate is averaged over about this many *busy* ticks: those with a sync large enough to
/// measure.
const RATE_TICKS: u64 = ticks_from_secs(4);
/// The backlog up to which producers are never throttled, on any disk.
const UNTHROTTLED_BYTES_MIN: u64 = 4 << 20;
/// The backlog at which groups begin their sync rounds without waiting for the sync delay, however
/// fast the disk is. A round lowers the backlog only when it ends, so long rounds make the grant
/// alternate between too much and nothing. But each group adds requests to a round, so each raises
/// this threshold, up to a maximum.
const SYNC_BYTES_MIN: u64 = 32 << 20;
const SYNC_BYTES_PER_GROUP: u64 = 1 << 20;
const SYNC_BYTES_MAX: u64 = 96 << 20;
/// The target backlog is what the disk syncs in a number of ticks. It grows by one tick for this
/// many groups, because a group's sync round costs several requests whatever its size. Otherwise
/// short rounds would lower the measured rate, and the lower rate would shorten the rounds further.
const GROUPS_PER_TICK: u64 = 5;
/// The time for which an unused grant is kept.
const BURST_TICKS: u64 = ticks_from_millis(100);

/// How many more bytes the planes of a node may acknowledge during one tick before they are synced.
/// It comes from [`DiskRule::grant`](crate::DiskRule::grant). The default has no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskGrant {
    /// The granted bytes. The last batch of a tick may exceed them.
    pub(super) bytes: u64,
    /// The node's write backlog at which its groups sync without waiting for the sync delay.
    pub(super) sync_from: u64,
    /// Whether so many groups have unsynced data that all of them must sync now.
    pub(super) must_sync_all: bool,
}

impl Default for DiskGrant {
    fn default() -> Self {
        Self {
            bytes: u64::MAX,
            sync_from: SYNC_BYTES_MAX,
            must_sync_all: false,
        }
    }
}

impl DiskGrant {
    /// Whether producers must wait during this tick.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }
}

/// Measures how many bytes the disk has recently synced, and in how many ticks. Only busy ticks
/// count, or a throttled disk would confirm its own low rate for ever.
#[derive(Debug, Default)]
struct Rate {
    bytes: u64,
    ticks: u64,
    /// The busy ticks since the last completed sync.
    ticks_since_sync: u64,
}

impl Rate {
    fn on_tick(&mut self, before: &Arrears, now: &Arrears) {
        let synced = now.synced_bytes.saturating_sub(before.synced_bytes);
        if before.syncing_bytes.max(synced) < MEASURED_BYTES_MIN {
            self.ticks_since_sync = 0;
            return;
        }
        self.ticks_since_sync += 1;
        if synced > 0 {
            self.bytes += synced;
            self.ticks += std::mem::take(&mut self.ticks_since_sync);
        }
        if self.ticks > RATE_TICKS {
            self.bytes /= 2;
            self.ticks /= 2;
        }
    }

    fn bytes_per_tick(&self, now: &Arrears) -> u64 {
        if self.bytes < MEASURED_BYTES_MIN {
            if self.ticks_since_sync > 0 {
                // There is no measurement yet, but a faster disk would already have finished the
                // syncs in flight.
                let most = (self.bytes + now.syncing_bytes) / (self.ticks + self.ticks_since_sync);
                most.min(ASSUMED_RATE)
            } else {
                ASSUMED_RATE
            }
        } else {
            self.bytes / self.ticks
        }
    }
}

/// Computes the grant of each tick.
#[derive(Debug, Default)]
pub(super) struct ProducerThrottle {
    rate: Rate,
    /// The granted bytes that are unused. It is negative after a batch has exceeded the grant.
    balance: i64,
    grant: DiskGrant,
}

impl ProducerThrottle {
    /// Computes the next grant from the backlogs of the last two ticks. `sync_bound` is the age of
    /// unsynced data, in ticks, at which the node stops acknowledging.
    pub(super) fn on_tick(&mut self, before: &Arrears, now: &Arrears, sync_bound: u64) {
        self.rate.on_tick(before, now);
        let rate = self.rate.bytes_per_tick(now);
        let target_ticks = (sync_bound / 4 + now.groups / GROUPS_PER_TICK).min(sync_bound / 5 * 3);
        let unthrottled = (rate.saturating_mul(target_ticks) / 2).max(UNTHROTTLED_BYTES_MIN);
        let backlog = now.backlog();
        let added_bytes = added_bytes(rate, backlog, 2 * unthrottled);
        self.balance = match unthrottled.checked_sub(backlog) {
            Some(headroom) => headroom.cast_signed().saturating_add_unsigned(added_bytes),
            None => {
                let taken = now.accepted_bytes().saturating_sub(before.accepted_bytes());
                let left = self.balance.saturating_sub_unsigned(taken);
                // Limit the deficit: a backup must apply what the other nodes commit, whatever it
                // has granted.
                let least = -(backlog - unthrottled).cast_signed();
                let most = (added_bytes * BURST_TICKS).cast_signed();
                left.saturating_add_unsigned(added_bytes).clamp(least, most)
            }
        };
        let round_bytes = SYNC_BYTES_MIN + now.groups * SYNC_BYTES_PER_GROUP;
        self.grant = DiskGrant {
            bytes: self.balance.try_into().unwrap_or(0),
            sync_from: unthrottled.min(round_bytes).min(SYNC_BYTES_MAX),
            ..DiskGrant::default()
        };
    }

    pub(super) fn grant(&self) -> DiskGrant {
        self.grant
    }
}

/// Returns the bytes that one tick adds: the disk's rate at the target backlog, a quarter of it at
/// twice the target, and never more than twice the rate.
fn added_bytes(rate: u64, backlog: u64, target: u64) -> u64 {
    let percent = (target.saturating_mul(100) / backlog.max(1)).min(200);
    (rate * percent * percent / 10_000).min(2 * rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC_BOUND: u64 = 520;
    const TICKS: u64 = 6_000;

    #[derive(Debug, Default)]
    struct Outcome {
        share_of_disk: f64,
        longest_wait: u64,
        greatest_age: u64,
    }

    struct Round {
        since: u64,
        end: u64,
    }

    /// Simulates producers of 1 MB batches that use every grant. A sync round takes `delay` ticks
    /// longer than its bytes need.
    fn under_overload(bytes_per_tick: u64, delay: u64, groups: u64) -> Outcome {
        let mut throttle = ProducerThrottle::default();
        let mut outcome = Outcome::default();
        let mut before = Arrears::default();
        let mut backlog = Arrears { groups, ..before };
        let mut waiting_since = None;
        let mut running: Option<Round> = None;
        let mut granted_at = 0;
        for tick in 0..TICKS {
            throttle.on_tick(&before, &backlog, SYNC_BOUND);
            before = backlog;
            let grant = throttle.grant();
            if !grant.is_empty() {
                backlog.unsynced_bytes += grant.bytes.next_multiple_of(1_000_000);
                waiting_since.get_or_insert(tick);
                granted_at = tick;
            }
            outcome.longest_wait = outcome.longest_wait.max(tick - granted_at);
            if let Some(round) = running.take_if(|round| round.end <= tick) {
                backlog.unsynced_bytes -= backlog.syncing_bytes;
                backlog.synced_bytes += std::mem::take(&mut backlog.syncing_bytes);
                outcome.greatest_age = outcome.greatest_age.max(tick - round.since);
            }
            if running.is_none() && backlog.unsynced_bytes >= grant.sync_from {
                backlog.syncing_bytes = backlog.unsynced_bytes;
                let end = tick + delay + backlog.syncing_bytes.div_ceil(bytes_per_tick);
                running = waiting_since.take().map(|since| Round { since, end });
            }
        }
        outcome.share_of_disk = backlog.synced_bytes as f64 / (TICKS * bytes_per_tick) as f64;
        outcome
    }

    #[test]
    fn producers_are_slowed_evenly_to_the_rate_of_the_disk() {
        for megabytes_per_second in [5, 10, 60, 125, 500, 2_000] {
            let outcome = under_overload(megabytes_per_second * 10_000, 2, 1);
            let is_even = outcome.longest_wait < 150 && outcome.greatest_age < SYNC_BOUND;
            assert!(
                is_even && outcome.share_of_disk > 0.9,
                "{megabytes_per_second} MB/s: {outcome:?}"
            );
        }
    }

    #[test]
    fn on_a_fast_disk_few_groups_begin_their_rounds_earlier_than_many() {
        let mut throttle = ProducerThrottle::default();
        throttle.rate.bytes = 1 << 30;
        throttle.rate.ticks = 100;
        let mebibytes = [4, 1_000].map(|groups| {
            let backlog = Arrears {
                groups,
                ..Arrears::default()
            };
            throttle.on_tick(&backlog, &backlog, SYNC_BOUND);
            throttle.grant().sync_from >> 20
        });
        assert_eq!(mebibytes, [36, 96]);
    }

    #[test]
    fn a_first_sync_that_lasts_lowers_the_assumed_rate() {
        let backlog = Arrears {
            unsynced_bytes: 4_000_000,
            syncing_bytes: 4_000_000,
            ..Arrears::default()
        };
        let mut rate = Rate::default();
        let after_ticks = [10, 90].map(|ticks| {
            (0..ticks).for_each(|_| rate.on_tick(&backlog, &backlog));
            rate.bytes_per_tick(&backlog)
        });
        assert_eq!(after_ticks, [ASSUMED_RATE, 40_000]);
    }

    #[test]
    fn the_long_rounds_of_many_groups_do_not_lower_the_grant_further_and_further() {
        let outcome = under_overload(1_250_000, 80, 1_000);
        assert!(outcome.share_of_disk > 0.45, "{outcome:?}");
    }
}
