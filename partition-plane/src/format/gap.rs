//! Builds and recognises gap batches: placeholder batches that stand for damaged messages that an
//! operator has given up (`biplane recover accept-damage`), or for offsets that were skipped.
//!
//! A gap batch is a valid batch with the size and the offsets of what it replaces. So the segments
//! stay contiguous, and every version can verify and transfer them. Polls skip it. It is recognised
//! by its origin timestamp, the header field that otherwise has the producer's clock. A gap batch
//! derives that field from its base timestamp. The primary assigns base timestamps, so a producer
//! cannot forge a gap batch.

use std::ops::Range;

use biplane_wire::batch::FRAME_HEADER_SIZE;
use biplane_wire::{BatchBuilder, BatchHeader, stamp_batch};

use super::batch::BATCH_HEADER;
use super::consumer_offsets::ConsumerKey;

/// The consumer group as which `biplane backup` polls. Only its polls return gap batches too. No
/// real consumer group has this id.
pub(crate) const BACKUP_COMMAND_KEY: ConsumerKey = ConsumerKey::Group(u32::MAX);
/// A gap batch has the origin timestamp `base_timestamp ^ GAP_TAG`.
const GAP_TAG: u64 = u64::from_be_bytes(*b"\0\0\0gap!\0");
/// The target size of one gap batch.
const TARGET_BYTES: u64 = 256 << 10;
const HEADER: u64 = BATCH_HEADER as u64;
/// The size of a message without a payload.
const FRAME: u64 = FRAME_HEADER_SIZE as u64;

/// Whether the batch at the start of `bytes` is a gap batch.
pub fn is_gap(bytes: &[u8]) -> bool {
    BatchHeader::over(bytes)
        .is_some_and(|it| it.origin_timestamp() == it.base_timestamp() ^ GAP_TAG)
}

/// Whether the polls of `reader` skip the batch at the start of `bytes`.
pub(crate) fn is_skipped(bytes: &[u8], reader: ConsumerKey) -> bool {
    is_gap(bytes) && reader != BACKUP_COMMAND_KEY
}

/// Returns the smallest gap batches that cover `offsets`, with `timestamp` as their base timestamp.
pub fn batches(
    partition: u32,
    offsets: Range<u64>,
    timestamp: u64,
) -> impl Iterator<Item = Vec<u8>> {
    let bytes = bytes_for(offsets.end.saturating_sub(offsets.start));
    batches_with_size(partition, offsets, bytes, timestamp)
}

/// Returns the number of bytes that [`batches`] needs for `count` offsets.
pub(crate) fn bytes_for(count: u64) -> u64 {
    let frames = count.saturating_mul(FRAME);
    frames.saturating_add(frames.div_ceil(TARGET_BYTES) * HEADER)
}

/// Whether batches with `count` messages in total can have exactly `bytes` bytes.
pub(crate) fn can_contain_messages(bytes: u64, count: u64) -> bool {
    match count {
        0 => bytes == 0,
        _ => count.saturating_mul(FRAME).saturating_add(HEADER) <= bytes,
    }
}

/// Whether `bytes` is too small for `count` messages with payloads, which indicates gap batches for
/// skipped offsets. Beyond the message headers, it then leaves room for at most one batch header
/// per `GapSegment::COUNT / 2` messages.
pub(crate) fn is_too_small_for_payloads(bytes: u64, count: u64) -> bool {
    let spare = bytes.saturating_sub(count.saturating_mul(FRAME));
    spare <= count.div_ceil(GapSegment::COUNT / 2) * HEADER
}

/// Returns gap batches that cover `offsets` with exactly `bytes` bytes. Returns none if no batches
/// of that size can contain so many messages.
pub(crate) fn batches_with_size(
    partition: u32,
    mut offsets: Range<u64>,
    mut bytes: u64,
    timestamp: u64,
) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        let count = offsets.end.checked_sub(offsets.start)?;
        if count == 0 || !can_contain_messages(bytes, count) {
            return None;
        }
        let spare = bytes - count * FRAME;
        let pieces = bytes.div_ceil(TARGET_BYTES).min(count).min(spare / HEADER);
        let taken = count / pieces;
        let piece = offsets.start..offsets.start + taken;
        let batch = batch_with_size(partition, piece, spare / pieces + taken * FRAME, timestamp)?;
        offsets.start += taken;
        bytes -= batch.len() as u64;
        Some(batch)
    })
}

/// Like [`batches_with_size`], but returns a single batch, however large.
pub(crate) fn batch_with_size(
    partition: u32,
    offsets: Range<u64>,
    bytes: u64,
    timestamp: u64,
) -> Option<Vec<u8>> {
    let count = offsets.end - offsets.start;
    let padding = vec![0; usize::try_from(bytes.checked_sub(HEADER + count * FRAME)?).ok()?];
    let mut builder = BatchBuilder::new();
    for at in 0..count {
        // The payload of the first message pads the batch to its size.
        let payload = if at == 0 { &padding[..] } else { &[] };
        builder.push(0, timestamp ^ GAP_TAG, payload, &[]).ok()?;
    }
    let mut batch = builder.finish().ok()?;
    stamp_batch(&mut batch, partition, offsets.start, timestamp).ok()?;
    Some(batch)
}

/// A virtual segment of gap batches, generated as it is read. A state transfer sends it in place of
/// skipped offsets to an Apache Iggy peer, which accepts only contiguous segments.
#[derive(Debug, Clone)]
pub(crate) struct GapSegment {
    pub(crate) partition: u32,
    pub(crate) offsets: Range<u64>,
    pub(crate) timestamp: u64,
}

impl GapSegment {
    /// The number of messages in each batch but the last. It is fixed, so that the batch at any
    /// byte position can be computed.
    pub(crate) const COUNT: u64 = 5_000;
    /// The size of such a batch.
    const STRIDE: u64 = HEADER + Self::COUNT * FRAME;

    /// The maximum number of offsets in one such segment. A peer rejects a segment that is too
    /// large.
    pub(crate) const OFFSETS_MAX: u64 = 400 * Self::COUNT;

    pub(crate) fn len(&self) -> u64 {
        let count = self.offsets.end - self.offsets.start;
        count * FRAME + count.div_ceil(Self::COUNT) * HEADER
    }

    /// Generates this range of the segment's bytes, up to the end of the segment.
    pub(crate) fn read(&self, bytes: Range<u64>) -> Vec<u8> {
        let batch = |number: u64| {
            let first = self.offsets.start + number * Self::COUNT;
            let offsets = first..self.offsets.end.min(first + Self::COUNT);
            batches(self.partition, offsets, self.timestamp)
        };
        let numbers = bytes.start / Self::STRIDE..bytes.end.div_ceil(Self::STRIDE);
        let whole = numbers.flat_map(batch).collect::<Vec<_>>().concat();
        let from = whole.len().min((bytes.start % Self::STRIDE) as usize);
        let len = (whole.len() - from).min((bytes.end - bytes.start) as usize);
        whole[from..from + len].to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::batch;
    // `T` is an arbitrary timestamp.
    use crate::format::testing::{T, two_batch_segment};

    #[test]
    fn a_gap_segment_reads_the_same_in_pieces_and_verifies() {
        let gap_segment = GapSegment {
            partition: 3,
            offsets: 7..12_345,
            timestamp: T,
        };
        let whole = gap_segment.read(0..gap_segment.len());
        let starts = (0..gap_segment.len()).step_by(100_003);
        let pieces = starts.flat_map(|start| gap_segment.read(start..start + 100_003));
        assert!(pieces.eq(whole.iter().copied()));
        let mut walk = biplane_state_transfer::SegmentWalk::new(7, gap_segment.len());
        walk.feed(&whole, |_| {}).unwrap();
        let walked = walk.finish().unwrap();
        assert_eq!(
            (walked.next_offset, walked.length),
            (12_345, gap_segment.len())
        );
    }

    #[test]
    fn gap_batches_fill_exactly_the_bytes_and_offsets() {
        let least = (bytes_for(20_000), 20_000);
        for (bytes, count) in [(304, 1), (9_056, 100), (1 << 20, 2), (999_999, 77), least] {
            let mut next = 10;
            let mut total = 0;
            for bytes in batches_with_size(3, 10..10 + count, bytes, T) {
                let header = batch::verify(&bytes).unwrap();
                assert!(is_gap(&bytes));
                assert_eq!((header.partition_id, header.base_offset), (3, next));
                next = header.meta().next_offset();
                total += header.length;
            }
            assert_eq!((total, next), (bytes, 10 + count));
        }
        assert!(!is_gap(&two_batch_segment()));
    }
}
