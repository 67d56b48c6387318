//! Chooses the files of the last generation that a run reads back, to find damage while the cluster
//! still has the messages. The runs take turns, so that each reads only a share.

use std::collections::BTreeMap;

use crate::tools::archive::Part;
use crate::tools::archive::chunk::Chunk;

/// Every file is read at least once in this many runs. Smaller backups have shorter cycles. All are
/// powers of two, so the bound also holds while a backup grows or shrinks.
const CYCLE_MAX: u64 = 32;
/// A share within this many files and bytes is not divided further.
const SHARE_FILES: u64 = 16;
const SHARE_BYTES: u64 = 1 << 20;
/// With `--every`, a cycle lasts [`CYCLE_MAX`] days, as it does with nightly runs.
const DAY_MICROS: u64 = 86_400 * 1_000_000;

/// How a run chooses its share.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Checks {
    /// The run checks only the lengths of files, including those that an interrupted run has left.
    Lengths,
    ByNumber,
    /// By the time since the last generation, so that more runs do not read more.
    ByTime,
    All,
}

/// The files that one run reads: those whose check slot, modulo `cycle`, is among the `length`
/// slots from `first` on.
pub(super) struct Share {
    cycle: u64,
    first: u64,
    length: u64,
}

impl Share {
    pub(super) const NONE: Self = Self {
        cycle: 1,
        first: 0,
        length: 0,
    };
    pub(super) const ALL: Self = Self {
        length: 1,
        ..Self::NONE
    };

    /// Returns the share of the run with this number.
    pub(super) fn by_number(run: u64, parts: &BTreeMap<u64, Part>) -> Self {
        let chunks = parts.values().flat_map(|part| &part.chunks);
        let files = chunks.clone().count() as u64;
        let bytes: u64 = chunks.map(|chunk| chunk.bytes).sum();
        let shares = files.div_ceil(SHARE_FILES).max(bytes.div_ceil(SHARE_BYTES));
        let cycle = shares.min(CYCLE_MAX).next_power_of_two();
        Self {
            cycle,
            first: run % cycle,
            length: 1,
        }
    }

    /// Returns the share for the time from `then` to `now`, in microseconds, but for at most a day.
    pub(super) fn by_time(then: u64, now: u64) -> Self {
        let cycle = CYCLE_MAX * DAY_MICROS;
        Self {
            cycle,
            first: then % cycle,
            length: now.saturating_sub(then).min(DAY_MICROS),
        }
    }

    pub(super) fn includes(&self, chunk: &Chunk) -> bool {
        self.has_slot(chunk.check_slot())
    }

    fn has_slot(&self, check_slot: u64) -> bool {
        (check_slot % self.cycle + self.cycle - self.first) % self.cycle < self.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_by_time_read_each_file_once_in_a_cycle() {
        let step = DAY_MICROS / 24;
        let starts = (0..CYCLE_MAX * 24).map(|run| 1_234_567 + run * step);
        for check_slot in [0, 1_234_567, 7 * DAY_MICROS, u64::MAX] {
            let has_slot = |then: &u64| Share::by_time(*then, then + step).has_slot(check_slot);
            assert_eq!(starts.clone().filter(has_slot).count(), 1);
        }
    }
}
