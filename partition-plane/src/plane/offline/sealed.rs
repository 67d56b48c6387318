//! Tells a host which segments a partition has finished writing, so that it can choose how to store
//! them. The answer is a hint: the plane may still truncate, repair or remove any segment.

use biplane_journal::{DiskPath, DiskView, QueueId, ReadFileError, read_file};

use crate::format::segment_manifest::{SegmentTable, TABLE_BYTES_MAX, TABLE_NAME};
use crate::node::disk::queues::Queues;

/// The file of a partition's folder that [`sealed_segments`] reads. A new one replaces it whole.
pub const SEGMENT_TABLE_FILE: &str = TABLE_NAME;

/// A segment that is sealed and synced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SealedSegment {
    /// The offset in the name of its file.
    pub start: u64,
    /// The length of that file.
    pub bytes: u64,
    /// The timestamp of its newest message. It differs for a segment that has taken the name of a
    /// purged one.
    pub max_timestamp: u64,
    /// Whether it waits for a repair.
    pub is_damaged: bool,
    /// Whether it has gap batches, which the plane may still cut off.
    pub has_gaps: bool,
}

/// Returns a background queue that no group uses, for what the host does to segments by itself.
#[must_use]
pub fn host_queue() -> QueueId {
    Queues::of_slot(1 << 48).background()
}

/// Returns the sealed segments of the partition in `folder`, in ascending order.
///
/// The table's checksum depends on the partition's incarnation, which a host's disk does not know,
/// and is not verified. So compare each length with that of the file.
///
/// # Errors
/// The table exists and cannot be read.
pub fn sealed_segments(
    view: &dyn DiskView,
    folder: &DiskPath,
) -> Result<Vec<SealedSegment>, ReadFileError> {
    let Ok(path) = folder.join(TABLE_NAME) else {
        return Ok(Vec::new());
    };
    let file = read_file(view, &path, TABLE_BYTES_MAX)?;
    let table = file.and_then(|file| SegmentTable::decode_unverified(file.as_bytes()));
    Ok(table.as_ref().map_or(Vec::new(), describe))
}

fn describe(table: &SegmentTable) -> Vec<SealedSegment> {
    let runs = table.gap_runs.as_deref().unwrap_or_default();
    let sealed = table.sealed.iter().map(|segment| {
        let first_run = runs.partition_point(|run| run.offsets.end <= segment.start);
        SealedSegment {
            start: segment.start,
            bytes: segment.size,
            max_timestamp: segment.max_timestamp,
            is_damaged: table.damaged.binary_search(&segment.start).is_ok(),
            has_gaps: runs
                .get(first_run)
                .is_some_and(|run| run.offsets.start < segment.next),
        }
    });
    sealed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::gap_runs::GapRun;
    use crate::format::segments::Segment;

    #[test]
    fn damage_and_gaps_belong_to_their_own_segments_and_no_content_panics() {
        let segment = |start| Segment {
            next: start + 10,
            size: 400,
            ..Segment::empty(start)
        };
        let table = SegmentTable {
            sealed: [0, 10, 20, 30].map(segment).into(),
            damaged: vec![30],
            gap_runs: Some(vec![GapRun {
                bytes: 0..400,
                offsets: 10..20,
            }]),
            ..SegmentTable::default()
        };
        let bytes = table.encode(7);
        let found = describe(&SegmentTable::decode_unverified(&bytes).unwrap());
        assert_eq!(
            Vec::from_iter(
                found
                    .iter()
                    .map(|it| (it.start, it.has_gaps, it.is_damaged))
            ),
            [
                (0, false, false),
                (10, true, false),
                (20, false, false),
                (30, false, true)
            ]
        );
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 0x80;
            for damaged in [&flipped[..], &bytes[..at]] {
                let found = SegmentTable::decode_unverified(damaged);
                assert!(found.is_none_or(|table| describe(&table).len() <= 4));
            }
        }
    }
}
