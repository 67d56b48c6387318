//! The file format of the tail log. A node appends the small applied ops of many partitions to that
//! log, so that one sync makes them all durable. The records are needed until the partitions' own
//! files have those ops. A *batch* here is one write of records, not a batch of messages.
//!
//! ```text
//! name    streams/NUMBER-SALT.tail, both in hexadecimal
//! batch   "bipltal1" | length of the records 8 | synced length of the file 8 | records | XXH3 8
//! record  created revision 8 | serial 8 | view 4 | log view 4 | prepare
//! ```
//!
//! The numbers are sizes in bytes. The checksum is seeded with the file's *salt*, a number in its
//! name, and with the batch's byte position. So neither a message payload nor a block of a removed
//! file can be mistaken for a batch, and a reader can safely search for the next batch after a
//! *defect*: bytes that do not verify.

pub(crate) mod manifest;

use biplane_journal::DiskPath;
use biplane_wire::{GroupId, HEADER_SIZE, Header as _, Message, PrepareHeader, View};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::checkpoint::{OpViews, take};

pub(crate) const SUFFIX: &str = ".tail";
/// The suffix of a quarantined file, which startup does not read.
pub(crate) const QUARANTINE_SUFFIX: &str = ".tail.fenced";
const MAGIC: &[u8; 8] = b"bipltal1";
const BATCH_HEAD_BYTES: usize = 24;
const RECORD_HEAD_BYTES: usize = 24;
const CHECKSUM_BYTES: usize = 8;
/// The size at which a batch ends when a whole file is written at once. Damage destroys a whole
/// batch, so batches stay small.
const BATCH_BYTES: usize = 32 << 10;

/// A partition, with the revision that created it.
pub(crate) type Incarnation = (GroupId, u64);

pub(crate) fn folder() -> DiskPath {
    DiskPath::new("streams").expect("letters")
}

/// The name of a tail log file. Its salt seeds the checksums, so encoding and decoding are its
/// methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) number: u64,
    pub(crate) salt: u64,
}

/// Returns an empty head, with capacity for `record_bytes` and the checksum.
fn begin_batch(record_bytes: usize) -> Vec<u8> {
    let mut batch = Vec::with_capacity(BATCH_HEAD_BYTES + record_bytes + CHECKSUM_BYTES);
    batch.resize(BATCH_HEAD_BYTES, 0);
    batch
}

impl Name {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (number, salt) = text.strip_suffix(SUFFIX)?.split_once('-')?;
        let name = Self {
            number: u64::from_str_radix(number, 16).ok()?,
            salt: u64::from_str_radix(salt, 16).ok()?,
        };
        (name.path().name() == text).then_some(name)
    }

    /// Returns a name for a file with copies of these records, or `None` if there are none. The
    /// same records always get the same name.
    pub(crate) fn for_copy_of<'a>(records: impl IntoIterator<Item = &'a Record>) -> Option<Self> {
        let identities = records.into_iter().map(|it| it.header().frame.checksum());
        let salt = identities.map(|it| it.0 as u64).reduce(u64::wrapping_add)?;
        Some(Self { number: 0, salt })
    }

    pub(crate) fn path(self) -> DiskPath {
        self.path_with(SUFFIX)
    }

    /// Returns the path that the file has in quarantine.
    pub(crate) fn quarantine_path(self) -> DiskPath {
        self.path_with(QUARANTINE_SUFFIX)
    }

    fn path_with(self, suffix: &str) -> DiskPath {
        let text = format!("{:016x}-{:016x}{suffix}", self.number, self.salt);
        folder().join(&text).expect("digits, letters and a dash")
    }

    fn checksum(self, position: u64, checksummed: &[u8]) -> [u8; CHECKSUM_BYTES] {
        xxh3_64_with_seed(checksummed, self.salt ^ position).to_le_bytes()
    }

    /// Encodes a batch of already encoded `records` for `position` in this file.
    pub(crate) fn encode_batch(self, position: u64, synced_len: u64, records: &[u8]) -> Vec<u8> {
        let mut batch = begin_batch(records.len());
        batch.extend(records);
        self.finish_batch(position, synced_len, batch)
    }

    /// Encodes a batch of `records` for `position` in this file, with one copy of each.
    pub(crate) fn encode_records(
        self,
        position: u64,
        synced_len: u64,
        records: &[Record],
    ) -> Vec<u8> {
        let mut batch = begin_batch(records.iter().map(Record::size).sum::<u64>() as usize);
        records.iter().for_each(|record| record.encode(&mut batch));
        self.finish_batch(position, synced_len, batch)
    }

    /// Fills in the head of a batch that has its records, and appends its checksum.
    fn finish_batch(self, position: u64, synced_len: u64, mut batch: Vec<u8>) -> Vec<u8> {
        let len = (batch.len() - BATCH_HEAD_BYTES) as u64;
        let head = [&MAGIC[..], &len.to_le_bytes(), &synced_len.to_le_bytes()].concat();
        batch[..BATCH_HEAD_BYTES].copy_from_slice(&head);
        batch.extend(self.checksum(position, &batch));
        batch
    }

    /// Encodes a whole file. The file must be synced before it gets this name, because each batch
    /// claims that all earlier bytes are synced.
    pub(crate) fn encode_file<'a>(self, records: impl IntoIterator<Item = &'a Record>) -> Vec<u8> {
        let mut file = Vec::new();
        let mut append = |encoded: &[u8]| {
            let position = file.len() as u64;
            file.extend(self.encode_batch(position, position, encoded));
        };
        let mut encoded = Vec::new();
        for record in records {
            if encoded.len() >= BATCH_BYTES {
                append(&std::mem::take(&mut encoded));
            }
            record.encode(&mut encoded);
        }
        append(&encoded);
        // An empty batch records that the last records are synced too.
        append(&[]);
        file
    }

    /// Decodes all intact batches of a file. `listed_len` is its synced length according to
    /// `tail.manifest`, the list of all tail log files, or zero.
    pub(crate) fn decode(self, file: &[u8], listed_len: u64) -> Content {
        let mut records = Vec::new();
        let mut first_defect = None;
        let mut synced_len = listed_len;
        let mut position = 0;
        while position < file.len() {
            let Some((synced, mut encoded)) = self.batch_at(position, file) else {
                first_defect.get_or_insert(position as u64);
                position += 1;
                continue;
            };
            position += BATCH_HEAD_BYTES + encoded.len() + CHECKSUM_BYTES;
            synced_len = synced_len.max(synced);
            records.extend(std::iter::from_fn(|| Record::decode(&mut encoded)));
        }
        // A defect beyond the synced length is a torn write, and not damage.
        let damage = match first_defect.filter(|position| *position < synced_len) {
            _ if (file.len() as u64) < synced_len => Some(Damage::Cut(file.len() as u64)),
            defect => defect.map(Damage::At),
        };
        Content {
            records,
            synced_len,
            damage,
        }
    }

    /// Returns the synced length and the encoded records of the batch at `position`, if it
    /// verifies.
    fn batch_at(self, position: usize, file: &[u8]) -> Option<(u64, &[u8])> {
        let rest = &mut file[position..].strip_prefix(MAGIC)?;
        let length = usize::try_from(u64::from_le_bytes(take(rest)?)).ok()?;
        let synced_len = u64::from_le_bytes(take(rest)?);
        let encoded = rest.split_off(..length)?;
        let checksummed = &file[position..][..BATCH_HEAD_BYTES + length];
        let checksum: [u8; CHECKSUM_BYTES] = take(rest)?;
        (checksum == self.checksum(position as u64, checksummed)).then_some((synced_len, encoded))
    }
}

/// The decoded content of a tail log file.
pub(crate) struct Content {
    pub(crate) records: Vec<Record>,
    /// The number of bytes that are known to have been synced.
    pub(crate) synced_len: u64,
    pub(crate) damage: Option<Damage>,
}

/// How a file has lost bytes that were synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    Missing,
    /// The file is truncated to this length.
    Cut(u64),
    /// The position of the first batch that does not verify.
    At(u64),
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Missing => f.write_str("is missing"),
            Self::Cut(len) => write!(f, "is damaged: it is cut off after {len} bytes"),
            Self::At(position) => write!(f, "is damaged at byte {position}"),
        }
    }
}

/// One applied op in the tail log.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    /// The revision that created the partition.
    pub(crate) revision: u64,
    /// A number that rises with each record of a partition, even where op numbers repeat.
    pub(crate) serial: u64,
    /// The view and the log view that a checkpoint at this op would record.
    pub(crate) views: OpViews,
    pub(crate) prepare: Message,
}

impl Record {
    pub(crate) fn header(&self) -> &PrepareHeader {
        self.prepare.header()
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        (self.header().group(), self.revision)
    }

    pub(crate) fn size(&self) -> u64 {
        (RECORD_HEAD_BYTES + self.prepare.size()) as u64
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.revision.to_le_bytes());
        out.extend(self.serial.to_le_bytes());
        out.extend(self.views.view.0.to_le_bytes());
        out.extend(self.views.log_view.0.to_le_bytes());
        out.extend(self.header().bytes());
        out.extend(self.prepare.body());
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let revision = u64::from_le_bytes(take(rest)?);
        let serial = u64::from_le_bytes(take(rest)?);
        let view = View(u32::from_le_bytes(take(rest)?));
        let log_view = View(u32::from_le_bytes(take(rest)?));
        let header = *PrepareHeader::over(&take::<HEADER_SIZE>(rest)?);
        let body_len = (header.frame.size() as usize).checked_sub(HEADER_SIZE)?;
        Some(Self {
            revision,
            serial,
            views: OpViews { view, log_view },
            prepare: Message::from_parts(header, rest.split_off(..body_len)?),
        })
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::Command;

    use super::*;

    const NAME: Name = Name { number: 7, salt: 9 };

    fn encoded(serial: u64, body: &[u8]) -> Vec<u8> {
        let record = Record {
            revision: 3,
            serial,
            views: OpViews::default(),
            prepare: Message::from_parts(PrepareHeader::new(Command::Prepare), body),
        };
        let mut bytes = Vec::new();
        record.encode(&mut bytes);
        bytes
    }

    fn serials(content: &Content) -> Vec<u64> {
        content.records.iter().map(|record| record.serial).collect()
    }

    #[test]
    fn a_defect_costs_its_batch_and_is_damage_only_where_the_file_was_synced() {
        let mut file = NAME.encode_batch(0, 0, &encoded(0, b"first"));
        let size = file.len();
        for serial in [1, 2] {
            file.extend(NAME.encode_batch(
                file.len() as u64,
                size as u64,
                &encoded(serial, b"later"),
            ));
        }
        for position in 0..file.len() {
            let mut changed = file.clone();
            changed[position] ^= 0x80;
            let content = NAME.decode(&changed, 0);
            let mut left = vec![0, 1, 2];
            left.remove(position / size);
            assert_eq!(serials(&content), left);
            assert_eq!(content.damage, (position < size).then_some(Damage::At(0)));
            let cut = NAME.decode(&file[..position], 0);
            assert_eq!((cut.records.len(), cut.damage), (position / size, None));
            for bytes in [&changed[..], &file[..position]] {
                let damage = NAME.decode(bytes, 2 * size as u64).damage;
                assert_eq!(damage.is_some(), position < 2 * size);
            }
        }
    }

    #[test]
    fn a_batch_is_valid_only_at_its_position_in_its_file() {
        let batch = NAME.encode_batch(0, 0, &encoded(1, b"inner"));
        assert!(
            Name { salt: 10, ..NAME }
                .decode(&batch, 0)
                .records
                .is_empty()
        );
        let mut outer = NAME.encode_batch(0, 0, &encoded(2, &batch));
        outer[0] = 0;
        assert!(NAME.decode(&outer, 0).records.is_empty());
    }
}
