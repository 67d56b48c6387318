//! Records when this process gave messages their timestamps, by a clock that cannot be set.
//!
//! A machine may boot with its wall clock days behind. Once that is corrected, the messages of the
//! last seconds look days old. Retention therefore takes a message that this process has stamped to
//! be no older than the time measured since. All other messages age by their timestamps.

use std::ops::Range;

use crate::format::segments::Segments;
use crate::node::cluster::clock::MajorityClock;

/// The messages of such an interval share an entry. It is shorter than the tolerance for clocks, so
/// that sharing never looks like a jump.
const INTERVAL_MICROS: u64 = MajorityClock::TOLERANCE_MICROS / 2;
/// The number of new entries that cause a compaction, beyond those that the last one left.
const SLACK: usize = 8;

/// A moment by both clocks, in microseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) wall_micros: u64,
    /// The time for which the plane has run, including any suspension of the machine.
    pub(crate) elapsed_micros: u64,
}

/// The messages that were stamped in one interval.
#[derive(Debug)]
struct Entry {
    offsets: Range<u64>,
    first: Moment,
    /// The elapsed time at the last of them.
    last_micros: u64,
}

/// The entries of one partition, ascending by offset and by time.
#[derive(Debug, Default)]
pub(crate) struct StampTimes {
    entries: Vec<Entry>,
    /// The messages that have no entry yet, and the timestamp of the first.
    unmeasured: Option<(Range<u64>, u64)>,
    /// The number of entries that the last compaction left.
    compacted: usize,
}

impl StampTimes {
    /// Records that the messages at `offsets` have got this timestamp. The consensus core stamps
    /// them without access to the elapsed time, so [`Self::measure`] must follow.
    #[inline]
    pub(crate) fn on_stamped(&mut self, offsets: Range<u64>, timestamp: u64) {
        let (unmeasured, _) = self.unmeasured.get_or_insert((offsets.clone(), timestamp));
        *unmeasured = unmeasured.start.min(offsets.start)..offsets.end;
    }

    /// Gives the messages that were stamped since the last call this elapsed time.
    #[inline]
    pub(crate) fn measure(&mut self, elapsed_micros: u64, segments: &Segments) {
        let Some((offsets, wall_micros)) = self.unmeasured.take() else {
            return;
        };
        let now = Moment {
            wall_micros,
            elapsed_micros,
        };
        match self.entries.last_mut() {
            Some(last)
                if last.offsets.end == offsets.start
                    && now.elapsed_micros < last.first.elapsed_micros + INTERVAL_MICROS =>
            {
                last.offsets.end = offsets.end;
                last.last_micros = now.elapsed_micros;
            }
            _ => self.push(offsets, now, segments),
        }
    }

    #[cold]
    fn push(&mut self, offsets: Range<u64>, now: Moment, segments: &Segments) {
        // Offsets are assigned again after a purge, or after a view change has discarded ops.
        let kept = self
            .entries
            .partition_point(|entry| entry.offsets.start < offsets.start);
        self.entries.truncate(kept);
        if let Some(last) = self.entries.last_mut() {
            last.offsets.end = last.offsets.end.min(offsets.start);
        }
        if self.entries.len() >= 2 * self.compacted + SLACK {
            self.compact(segments);
        }
        self.entries.push(Entry {
            offsets,
            first: now,
            last_micros: now.elapsed_micros,
        });
    }

    /// Keeps the last entry of each segment, because a segment expires with its newest message.
    fn compact(&mut self, segments: &Segments) {
        let segment_of = |entry: &Entry| Some(segments.locate(entry.offsets.start)?.start);
        self.entries
            .retain(|entry| entry.offsets.end > segments.start());
        self.entries.dedup_by(|later, earlier| {
            let is_same = segment_of(later).is_some() && segment_of(later) == segment_of(earlier);
            if is_same {
                std::mem::swap(later, earlier);
            }
            is_same
        });
        self.compacted = self.entries.len();
    }

    /// Returns the offset of the first message that is younger than `expiry`, and that looks older
    /// than it is because the wall clock has jumped since.
    pub(crate) fn first_misdated(&self, expiry: u64, now: Moment) -> Option<u64> {
        let age = |entry: &Entry| now.elapsed_micros.saturating_sub(entry.last_micros);
        let young = self.entries.partition_point(|entry| age(entry) >= expiry);
        let is_misdated = |entry: &&Entry| {
            let apparent_age = now.wall_micros.saturating_sub(entry.first.wall_micros);
            apparent_age > age(entry).saturating_add(MajorityClock::TOLERANCE_MICROS)
        };
        let first = self.entries[young..].iter().find(is_misdated)?;
        Some(first.offsets.start)
    }
}
