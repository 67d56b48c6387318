//! A follower reads its own folder between rounds, to find damage while the backup can repair it.

use std::time::{Duration, Instant};

use biplane_wire::GroupId;

use super::round::Standby;
use super::segments::Folder;
use super::target::read_record;
use crate::config::Config;
use crate::tools::files::FileError;
use crate::tools::words;

/// The time between the starts of two passes, in multiples of a pass's duration, unless
/// `partition.scrub_interval` is shorter.
const PERIOD_FACTOR: u32 = 10;
const PERIOD_MIN: Duration = Duration::from_secs(5);
/// A smaller segment counts as this many bytes, for the cost of opening it.
const SEGMENT_BYTES_MIN: u64 = 16 << 10;

pub(super) struct Scrub {
    /// In bytes a second; 0 turns the scrub off.
    rate: u64,
    interval: Duration,
    /// Group and offset from which the pass goes on.
    position: (u64, u64),
    /// How long the reads of this pass take at the rate.
    length: Duration,
    due_at: Instant,
}

impl Scrub {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            rate: config.partition.scrub_rate.0,
            interval: config.partition.scrub_interval.0,
            position: (0, 0),
            length: Duration::ZERO,
            due_at: Instant::now(),
        }
    }

    /// Checks the segments that are due before `end`. Returns whether it has marked any as damaged.
    pub(super) fn run_until(
        &mut self,
        standby: &mut Standby,
        end: Instant,
    ) -> Result<bool, FileError> {
        let mut has_marked = false;
        self.due_at = self.due_at.max(Instant::now());
        while self.rate > 0 && self.due_at.max(Instant::now()) < end {
            let mut partitions = standby
                .record
                .complete_or_current_partitions()
                .range(self.position.0..);
            let next = partitions.find_map(|(group, partition)| {
                let passed = partition
                    .pieces
                    .partition_point(|segment| (*group, segment.start) < self.position);
                Some((*group, partition, partition.pieces.get(passed)?))
            });
            let Some((group, partition, segment)) = next else {
                self.end_pass(standby)?;
                break;
            };
            let bytes = segment.size.max(SEGMENT_BYTES_MIN);
            let cost = Duration::from_micros(bytes.saturating_mul(1_000_000) / self.rate);
            self.position = (group, segment.next);
            self.length += cost;
            self.due_at += cost;
            let folder = Folder::of(standby.target.root(), GroupId(group), partition);
            let start = segment.start;
            if !segment.is_damaged
                && let Some(damage) = folder.check(segment)?
            {
                words::complain(format_args!("{damage}. The standby copies it again"));
                standby.record.mark_damaged(group, start);
                has_marked = true;
            }
        }
        if has_marked {
            standby.commit()?;
        }
        Ok(has_marked)
    }

    fn end_pass(&mut self, standby: &mut Standby) -> Result<(), FileError> {
        let length = std::mem::take(&mut self.length);
        let period = (length * PERIOD_FACTOR).max(PERIOD_MIN).min(self.interval);
        self.due_at += period.saturating_sub(length);
        self.position = (0, 0);
        if read_record(standby.target.root()).is_ok_and(|record| record.is_followed) {
            return Ok(());
        }
        words::complain("the record of the standby is damaged. The standby writes it again");
        standby.commit()
    }
}
