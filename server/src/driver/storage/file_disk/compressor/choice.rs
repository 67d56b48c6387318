//! The rules of the compressor, as pure functions: which segments get a job, how much free space a
//! job needs, and how long it pauses.

use std::time::Duration;

use biplane_partition_plane::offline::SealedSegment;

use super::changes::Partition;
use crate::driver::storage::compression::{Form, Progress, StoredSegment};

/// A smaller segment would save at most one block of the file system.
const SEGMENT_BYTES_MIN: u64 = 8 << 10;
/// A job writes at most this much between two checks of the free space.
const PIECE_BYTES: u64 = 1 << 20;
/// While the disk is late with other requests, a job pauses this many times as long as it works.
/// It never stops entirely, because a slow disk under a steady load is always late.
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// One segment to compress, or whose patches to fold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Job {
    pub(super) partition: Partition,
    /// The offset in the segment's name.
    pub(super) start: u64,
    /// Its plain length.
    pub(super) bytes: u64,
    /// Tells it from a purged segment with the same name and length.
    pub(super) max_timestamp: u64,
    pub(super) is_fold: bool,
}

/// Returns the offset in the name of a segment, and `None` for a staged one.
pub(super) fn start_of(file: &StoredSegment) -> Option<u64> {
    file.path.name().strip_suffix(".log")?.parse().ok()
}

/// Returns the jobs for a partition with these files. `sealed` is its table, in ascending order.
/// Without `compresses` there are only folds.
pub(super) fn jobs(
    partition: Partition,
    files: &[StoredSegment],
    sealed: &[SealedSegment],
    compresses: bool,
) -> Vec<Job> {
    // Consumers at the end of the partition read the last segment with messages, and so does every
    // start.
    let with_messages = files.iter().filter(|file| file.plain > 0);
    let last = with_messages.filter_map(start_of).max();
    let job = |file: &StoredSegment| {
        let start = start_of(file)?;
        let found = sealed.binary_search_by_key(&start, |segment| segment.start);
        let listed = found.ok().map(|index| sealed[index]);
        let is_finished = |it: SealedSegment| it.bytes == file.plain && !it.has_gaps;
        let is_due = match file.form {
            // The repair would cancel the job, or patch its result.
            _ if listed.is_some_and(|it| it.is_damaged) => false,
            Form::Plain => {
                compresses
                    && Some(start) != last
                    && file.plain >= SEGMENT_BYTES_MIN
                    && listed.is_some_and(is_finished)
            }
            Form::Patched => true,
            Form::Compressed => false,
        };
        is_due.then_some(Job {
            partition,
            start,
            bytes: file.plain,
            max_timestamp: listed.map_or(0, |it| it.max_timestamp),
            is_fold: file.form != Form::Plain,
        })
    };
    files.iter().filter_map(job).collect()
}

/// Returns the plain minus the stored bytes of the compressed segments, or `None` if there are
/// none.
pub(super) fn saved_bytes(files: &[StoredSegment]) -> Option<i64> {
    let compressed = files
        .iter()
        .filter(|file| file.form != Form::Plain && start_of(file).is_some());
    let saved = compressed.map(|file| file.plain as i64 - file.stored as i64);
    saved.reduce(i64::saturating_add)
}

/// Returns the free bytes that a job needs to go on. The estimate may be too low, so the next piece
/// must fit even if it does not shrink.
pub(super) fn space_needed(progress: &Progress) -> u64 {
    let plain_left = progress.plain_total.saturating_sub(progress.plain_done);
    let estimate_left = progress.stored_estimate.saturating_sub(progress.stored);
    estimate_left.max(plain_left.min(PIECE_BYTES))
}

/// Whether a job has the space to go on, given the free bytes at its start and now.
pub(super) fn fits(progress: &Progress, free_at_start: u64, free: u64) -> bool {
    // Btrfs shows the job's own writes only after a sync.
    let left = free_at_start.saturating_sub(progress.stored);
    space_needed(progress) <= left.min(free)
}

/// Returns the pause after a piece that took `worked`. On a full disk, sends wait for the job.
pub(super) fn pause(worked: Duration, is_throttled: bool, is_disk_full: bool) -> Duration {
    if is_throttled && !is_disk_full {
        PAUSE_MAX.min(worked * PAUSE_FACTOR)
    } else {
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use biplane_journal::DiskPath;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn file(name: &str, form: Form, plain: u64) -> StoredSegment {
        StoredSegment {
            path: DiskPath::new(name).unwrap(),
            form,
            plain,
            stored: if form == Form::Plain {
                plain
            } else {
                plain / 4
            },
        }
    }

    fn sealed(start: u64, bytes: u64) -> SealedSegment {
        let mut segment = SealedSegment::default();
        (segment.start, segment.bytes) = (start, bytes);
        segment
    }

    fn chosen(files: &[StoredSegment], table: &[SealedSegment], compresses: bool) -> Vec<u64> {
        let jobs = jobs(Partition::default(), files, table, compresses);
        jobs.iter().map(|job| job.start).collect()
    }

    #[test]
    fn the_last_segment_with_messages_stays_plain_even_if_it_is_sealed() {
        let table = [sealed(0, MIB), sealed(1, MIB)];
        for (active_bytes, expected) in [(0, &[0][..]), (300, &[0, 1])] {
            let files = [
                file("0.log", Form::Plain, MIB),
                file("1.log", Form::Plain, MIB),
                file("2.log", Form::Plain, active_bytes),
                file("9.log.staging", Form::Plain, MIB),
            ];
            assert_eq!(chosen(&files, &table, true), expected);
            assert_eq!(chosen(&files, &table, false), [0; 0]);
        }
    }

    #[test]
    fn each_kind_of_segment_gets_the_job_that_it_needs() {
        let whole = sealed(0, MIB);
        let (mut damaged, mut with_gaps) = (whole, whole);
        (damaged.is_damaged, with_gaps.has_gaps) = (true, true);
        // The last two say whether it gets a job with the setting, and without.
        for (form, bytes, listed, expected) in [
            (Form::Plain, MIB, Some(whole), [true, false]),
            (Form::Plain, MIB, None, [false; 2]),
            (Form::Plain, MIB + 1, Some(whole), [false; 2]),
            (Form::Plain, 4096, Some(sealed(0, 4096)), [false; 2]),
            (Form::Plain, MIB, Some(damaged), [false; 2]),
            (Form::Plain, MIB, Some(with_gaps), [false; 2]),
            (Form::Compressed, MIB, Some(whole), [false; 2]),
            (Form::Patched, MIB, Some(whole), [true; 2]),
            (Form::Patched, MIB, Some(with_gaps), [true; 2]),
            (Form::Patched, MIB, None, [true; 2]),
            (Form::Patched, MIB, Some(damaged), [false; 2]),
        ] {
            let files = [file("0.log", form, bytes), file("1.log", Form::Plain, 300)];
            let has_job = |compresses| chosen(&files, listed.as_slice(), compresses) == [0];
            assert_eq!([true, false].map(has_job), expected, "{form:?} {listed:?}");
        }
    }

    #[test]
    fn only_compressed_segments_of_the_partition_count_as_saved() {
        let mut files = vec![
            file("0.log", Form::Plain, 400),
            file("5.log.staging", Form::Compressed, 400),
        ];
        assert_eq!(saved_bytes(&files), None);
        files.push(file("1.log", Form::Compressed, 400));
        files.push(file("2.log", Form::Patched, 40));
        assert_eq!(saved_bytes(&files), Some(330));
    }

    #[test]
    fn a_job_needs_the_rest_of_its_estimate_and_at_least_its_next_piece() {
        let needed = |plain_done, stored| {
            space_needed(&Progress {
                plain_done,
                plain_total: 100 * MIB,
                stored,
                stored_estimate: 20 * MIB,
            })
        };
        assert_eq!(needed(0, 0), 20 * MIB);
        assert_eq!(needed(50 * MIB, 10 * MIB), 10 * MIB);
        assert_eq!(needed(50 * MIB, 30 * MIB), MIB);
        assert_eq!(needed(100 * MIB, 30 * MIB), 0);
    }

    #[test]
    fn a_throttled_job_keeps_a_quarter_of_the_time_and_all_of_it_on_a_full_disk() {
        let worked = Duration::from_millis(5);
        assert_eq!(pause(worked, false, false), Duration::ZERO);
        assert_eq!(pause(worked, true, false), worked * 3);
        assert_eq!(pause(worked, true, true), Duration::ZERO);
        assert_eq!(pause(Duration::from_secs(60), true, false), PAUSE_MAX);
    }
}
