//! Verifies, stamps and slices message batches. This is a thin layer over the wire crate's batch
//! format (spec chapter 01 section 12, chapter 06 section 1.4). It adds an owned header, and errors
//! that map to client status codes, so that all parts of the plane check batches in the same way.
//!
//! A node verifies a batch once, where the batch enters it: at admission on the primary, before
//! journaling on a backup, and when it reads a segment. Stamping rewrites three header fields and
//! hashes 44 bytes plus 8 per message, never the payloads. A *frame* here is one message of a
//! batch.

use biplane_wire::batch::BATCH_HEADER_SIZE;
use biplane_wire::{
    Batch, BatchError as WireError, BatchHeader as WireHeader, Verify, stamp_batch,
};

use crate::format::segment::BatchMeta;

/// Size of the batch header.
pub const BATCH_HEADER: usize = BATCH_HEADER_SIZE;

/// The fields of a batch header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// The partition's id within its topic, not its `GroupId`; 0 from a producer.
    pub partition_id: u64,
    /// Offset of the first message; 0 from a producer.
    pub base_offset: u64,
    /// The time at which the primary appended the batch, in microseconds; 0 from a producer.
    pub base_timestamp: u64,
    /// Bytes of the batch, header included.
    pub length: u64,
    /// Checksum over header fields and the frames' checksums.
    pub checksum: u64,
    /// Frames in the batch.
    pub count: u32,
}

/// Why bytes are not a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// Fewer bytes than the header or the announced length.
    #[error("the batch is incomplete")]
    Incomplete,
    /// Reserved bytes are set, the frames do not fill the batch exactly, the count is wrong, or
    /// there are surplus bytes.
    #[error("the batch layout is broken")]
    Layout,
    /// A frame's checksum does not match its bytes.
    #[error("a message checksum does not match")]
    Frame,
    /// The batch checksum does not match.
    #[error("the batch checksum does not match")]
    Checksum,
}

impl BatchError {
    /// Returns the status code that the client receives for this error.
    pub fn status(self) -> u32 {
        match self {
            Self::Incomplete | Self::Layout => crate::format::status::INVALID_COMMAND,
            Self::Frame => crate::format::status::INVALID_MESSAGE_CHECKSUM,
            Self::Checksum => crate::format::status::INVALID_BATCH_CHECKSUM,
        }
    }
}

impl From<WireError> for BatchError {
    fn from(error: WireError) -> Self {
        match error {
            WireError::Malformed(_) => Self::Layout,
            WireError::MessageChecksum { .. } => Self::Frame,
            WireError::BatchChecksum { .. } => Self::Checksum,
        }
    }
}

impl BatchHeader {
    /// Returns the header of the batch in a prepare, or `None` for other operations.
    pub(crate) fn of_prepare(prepare: &biplane_wire::Message) -> Option<Self> {
        let operation = prepare.header::<biplane_wire::PrepareHeader>().operation();
        (operation == biplane_wire::Operation::SendMessages).then(|| Self::read(prepare.body()))?
    }

    /// Reads the header at the start of `bytes`, without verifying anything.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        WireHeader::over(bytes).map(Self::of)
    }

    fn of(header: &WireHeader) -> Self {
        Self {
            partition_id: header.partition_id(),
            base_offset: header.base_offset(),
            base_timestamp: header.base_timestamp(),
            length: header.batch_length(),
            checksum: header.batch_checksum(),
            count: header.message_count(),
        }
    }

    /// Returns the fields that the segment bookkeeping needs.
    pub fn meta(&self) -> BatchMeta {
        BatchMeta {
            base_offset: self.base_offset,
            base_timestamp: self.base_timestamp,
            count: self.count,
            len: self.length,
        }
    }
}

/// Fully verifies the batch at the start of `bytes`. More bytes may follow it.
///
/// # Errors
///
/// Returns the first check that fails: length, layout, or a checksum (spec chapter 01 section
/// 12.4).
pub fn verify_first(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = WireHeader::over(bytes).ok_or(BatchError::Incomplete)?;
    // A short input is reported separately: the caller may read more, or treat it as a torn write.
    let is_header = header.batch_length() >= BATCH_HEADER as u64 && header.reserved_is_zero();
    if is_header && header.batch_length() > bytes.len() as u64 {
        return Err(BatchError::Incomplete);
    }
    let (batch, _) = Batch::decode_prefix(bytes, Verify::Checksums)?;
    Ok(BatchHeader::of(batch.header()))
}

/// Verifies that `bytes` is exactly one batch with at least one message.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn verify(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = verify_first(bytes)?;
    if header.length != bytes.len() as u64 || header.count == 0 {
        return Err(BatchError::Layout);
    }
    Ok(header)
}

/// Writes the base offset and base timestamp into a verified batch, and recomputes the batch
/// checksum, which covers them. The frames are not touched.
///
/// # Panics
///
/// If `batch` is not a valid batch. Admission has already verified it.
pub fn stamp(batch: &mut [u8], base_offset: u64, base_timestamp: u64) -> BatchMeta {
    // Admission has converted the client's batch by writing the partition id into it.
    let partition = BatchHeader::read(batch).and_then(|it| u32::try_from(it.partition_id).ok());
    let partition = partition.expect("a batch converted at admission");
    stamp_batch(batch, partition, base_offset, base_timestamp)
        .expect("a batch verified at admission");
    let header = BatchHeader::read(batch);
    header.expect("a batch has a header").meta()
}

/// A part of a batch: a rewritten header, and a range of frames that are not copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slice {
    /// The rewritten batch header.
    pub header: [u8; BATCH_HEADER],
    /// The frames, as a range of the batch's bytes.
    pub frames: std::ops::Range<usize>,
    /// Number of frames.
    pub count: u32,
}

/// Selects the frames `skip..skip + take` of a batch, or as many of them as it has. Returns `None`
/// if that leaves no frame, or if the layout is broken.
pub fn slice(batch: &[u8], skip: u32, take: u32) -> Option<Slice> {
    let (batch, _) = Batch::decode_prefix(batch, Verify::Layout).ok()?;
    let chosen = || batch.frame_ranges().skip(skip as usize).take(take as usize);
    let mut frames: Option<std::ops::Range<usize>> = None;
    let mut count = 0;
    for (range, _) in chosen() {
        frames = Some(frames.map_or(range.clone(), |before| before.start..range.end));
        count += 1;
    }
    let frames = frames?;
    let mut header = *batch.header();
    header.set_batch_length((BATCH_HEADER + frames.len()) as u64);
    header.set_message_count(count);
    let checksum = header.checksum_over(chosen().map(|(_, frame)| frame.header.checksum()));
    header.set_batch_checksum(checksum);
    Some(Slice {
        header: header.to_bytes(),
        frames,
        count,
    })
}

#[cfg(test)]
mod tests;
