//! The producer section of a batch header (chapter 11 section 7, chapter 12 section 12.4).

use std::ops::Range;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::{Batch, BatchError, BatchFault, BatchHeader, Checksum, Verify};

const SECTION: Range<usize> = 52..72;
const CHECKSUM: Range<usize> = 40..48;
const SEQUENCE_MASK: u32 = u32::MAX >> 1;

#[derive(PartialEq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Section {
    flag: U32,
    id: U64,
    epoch: U16,
    zero: U16,
    sequence: U32,
}

/// The place of a batch among those of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Producer {
    /// 63 bits.
    pub id: u64,
    /// 15 bits.
    pub epoch: u16,
    /// The number of the first message; 31 bits.
    pub sequence: u32,
}

impl Producer {
    /// Drops the highest bit of each value.
    #[must_use]
    pub const fn new(id: u64, epoch: u16, sequence: u32) -> Self {
        Self {
            id: id & u64::MAX >> 1,
            epoch: epoch & u16::MAX >> 1,
            sequence: sequence & SEQUENCE_MASK,
        }
    }

    /// The place of the batch that follows one of `count` messages.
    #[must_use]
    pub const fn after(self, count: u32) -> Self {
        Self::new(self.id, self.epoch, self.sequence.wrapping_add(count))
    }

    /// As it travels in the `request_checksum` of a prepare.
    #[must_use]
    pub fn pack(self) -> Checksum {
        let rest = u128::from(self.epoch) << 32 | u128::from(self.sequence);
        Checksum(1 << 127 | u128::from(self.id) << 64 | rest)
    }

    /// `None` for a checksum that is one.
    #[must_use]
    pub fn unpack(Checksum(bits): Checksum) -> Option<Self> {
        (bits >> 127 == 1).then(|| Self::new((bits >> 64) as u64, (bits >> 32) as u16, bits as u32))
    }

    /// Takes the section out of `batch`, which becomes one that 0.11.0 decodes. A batch without a
    /// section stays as it is, unchecked.
    ///
    /// # Errors
    ///
    /// The section, the layout or the batch checksum is wrong. The batch is of no use then.
    pub fn take(batch: &mut [u8]) -> Result<Option<Self>, BatchError> {
        let section = batch.get(SECTION).filter(|it| it[0] != 0);
        let Some(section) = section.and_then(|it| Section::read_from_bytes(it).ok()) else {
            return Ok(None);
        };
        let producer = Self::new(
            section.id.get(),
            section.epoch.get(),
            section.sequence.get(),
        );
        if producer.section() != section {
            return Err(BatchError::Malformed(BatchFault::ReservedNotZero));
        }
        batch[SECTION].fill(0);
        let view = Batch::decode(batch, Verify::Layout)?;
        let (stored, computed) = (view.header().batch_checksum(), producer.checksum(&view));
        if stored != computed {
            return Err(BatchError::BatchChecksum { stored, computed });
        }
        let plain = checksum(&view, &[]);
        batch[CHECKSUM].copy_from_slice(&plain.to_le_bytes());
        Ok(Some(producer))
    }

    /// Puts the section into a batch that has none.
    ///
    /// # Errors
    ///
    /// When `batch` is not one by its layout.
    pub fn put(self, batch: &mut [u8]) -> Result<(), BatchError> {
        let checksum = self.checksum(&Batch::decode(batch, Verify::Layout)?);
        batch[CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
        batch[SECTION].copy_from_slice(self.section().as_bytes());
        Ok(())
    }

    fn section(self) -> Section {
        Section {
            flag: 1.into(),
            id: self.id.into(),
            epoch: self.epoch.into(),
            zero: 0.into(),
            sequence: self.sequence.into(),
        }
    }

    fn checksum(self, batch: &Batch<'_>) -> u64 {
        let it = self.section();
        let fields = [
            &[1],
            it.id.as_bytes(),
            it.epoch.as_bytes(),
            it.sequence.as_bytes(),
        ];
        checksum(batch, &fields.concat())
    }
}

fn checksum(batch: &Batch<'_>, producer: &[u8]) -> u64 {
    let frames = batch.frames().map(|frame| frame.header.checksum());
    BatchHeader::checksum_with(batch.header(), producer, frames)
}
