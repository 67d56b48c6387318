//! A *reference* is a record that stands for a prepare whose body is in another file, so that a
//! large body is written only once. That file is in the folder that contains the log's folder.
//!
//! The record is a prepare of the same op without an operation, which no primary makes. Its body:
//!
//! ```text
//!   the prepare's header 256 | XXH3 of its frame 8 | position 8 | length of the prefix 4
//!     | prefix | name of the file
//! ```
//!
//! The *prefix* is the beginning of the prepare's body. The other file need not have it, so its
//! readers cannot mistake the rest for valid data.

use std::collections::BTreeSet;
use std::ops::Range;

use biplane_wire::{
    Checksum, Command, FrameBuffer, HEADER_SIZE, Header, Message, Op, PrepareHeader,
};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::disk::{DiskError, DiskView};
use crate::path::DiskPath;
use crate::record::frame_hash;
use crate::scan::{Finding, ScannedRange, read_range_around_damage};

/// Where the body of a prepare is, if the log has only a reference to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyLocation {
    /// The name of a file in the folder that contains the log's folder.
    pub file: String,
    /// The position of the body's first byte in that file.
    pub position: u64,
    /// The number of leading bytes of the body that the log keeps itself.
    pub prefix_len: u32,
}

/// A reference that recovery has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The op.
    pub op: Op,
    /// The identity of its prepare.
    pub identity: Checksum,
    /// The name of the file with its body.
    pub file: String,
    /// The bytes of that file which the body takes.
    pub bytes: Range<u64>,
    pub(crate) record: Message,
}

impl Reference {
    /// Returns what the log itself has of the prepare: its header, and the prefix of its body.
    #[must_use]
    pub fn beginning(&self) -> Option<(&PrepareHeader, &[u8])> {
        Decoded::of(&self.record).map(|it| (it.header(), it.prefix))
    }
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
struct Fields {
    header: [u8; HEADER_SIZE],
    frame_hash: U64,
    position: U64,
    prefix_len: U32,
}

/// Returns the record that stands for `prepare`.
pub(crate) fn encode(prepare: &Message, location: &BodyLocation) -> Message {
    let original = prepare.header::<PrepareHeader>();
    let mut header = PrepareHeader::new(Command::Prepare);
    header.frame.set_cluster(original.frame.cluster());
    header.frame.set_view(original.frame.view());
    header.set_group(original.group());
    header.set_op(original.op());
    header.set_commit(original.commit());
    header.set_parent(original.parent());
    // The scan takes a second record with the same identity for a misdirected write.
    header.set_request_checksum(original.frame.checksum());
    let fields = Fields {
        header: *prepare.header_bytes(),
        frame_hash: frame_hash(prepare).into(),
        position: location.position.into(),
        prefix_len: location.prefix_len.into(),
    };
    let prefix = &prepare.body()[..location.prefix_len as usize];
    let body = [fields.as_bytes(), prefix, location.file.as_bytes()].concat();
    biplane_wire::prepare::build_with_body(header, &body)
}

/// A reference as it is in the log.
struct Decoded<'a> {
    fields: &'a Fields,
    prefix: &'a [u8],
    file: &'a str,
}

impl<'a> Decoded<'a> {
    fn of(record: &'a Message) -> Option<Self> {
        let header = record.header::<PrepareHeader>();
        if header.operation_byte() != 0 {
            return None;
        }
        let (fields, rest) = Fields::ref_from_prefix(record.body()).ok()?;
        let (prefix, file) = rest.split_at_checked(fields.prefix_len.get() as usize)?;
        let decoded = Self {
            fields,
            prefix,
            file: str::from_utf8(file).ok()?,
        };
        let original = decoded.header();
        let is_valid = original.op() == header.op()
            && original.frame.checksum() == original.identity()
            && original.frame.size() as usize >= HEADER_SIZE + prefix.len();
        is_valid.then_some(decoded)
    }

    fn header(&self) -> &'a PrepareHeader {
        PrepareHeader::over(&self.fields.header)
    }

    fn bytes(&self) -> Range<u64> {
        let position = self.fields.position.get();
        let len = u64::from(self.header().frame.size()) - HEADER_SIZE as u64;
        position..position.saturating_add(len)
    }

    /// Reads the whole prepare. Returns `None` if its body is missing or does not verify.
    fn read(&self, log: &DiskPath, view: &dyn DiskView) -> Result<Option<Message>, DiskError> {
        let folder = log.parent().and_then(|own| own.parent());
        let Some(path) = folder.and_then(|folder| folder.join(self.file).ok()) else {
            return Ok(None);
        };
        let bytes = self.bytes();
        if view.len(&path)?.is_none_or(|len| len < bytes.end) {
            return Ok(None);
        }
        let mut frame = FrameBuffer::zeroed(self.header().frame.size() as usize);
        frame.set_header(self.header());
        let (prefix, rest) = frame.body_mut().split_at_mut(self.prefix.len());
        prefix.copy_from_slice(self.prefix);
        read_range_around_damage(view, &path, bytes.start + prefix.len() as u64, rest)?;
        let prepare = frame.freeze();
        Ok((frame_hash(&prepare) == self.fields.frame_hash.get()).then_some(prepare))
    }
}

/// Returns the identity of the prepare that `record` is, or stands for.
pub(crate) fn identity(record: &Message) -> Checksum {
    let header = Decoded::of(record).map_or_else(|| record.header(), |it| it.header());
    header.frame.checksum()
}

/// The references among the records of a log.
#[derive(Debug, Default)]
pub(crate) struct Resolved {
    pub(crate) intact: Vec<Reference>,
    /// Those whose body is missing or damaged.
    pub(crate) damaged: Vec<Reference>,
    /// For each reference, its position in the log and the size of its prepare, in file order.
    pub(crate) sizes: Vec<(u64, usize)>,
}

/// Replaces each reference in `found` by its prepare, or by damage to its op. Those below `floor`
/// stay as they are, because their bodies may have been removed.
pub(crate) fn resolve(
    found: &mut [ScannedRange],
    floor: Op,
    log: &DiskPath,
    view: &dyn DiskView,
) -> Result<Resolved, DiskError> {
    let mut resolved = Resolved::default();
    let mut later_ops = BTreeSet::new();
    for each in found.iter_mut().rev() {
        let Finding::Intact(record) = &each.finding else {
            continue;
        };
        let is_repaired = !later_ops.insert(record.header::<PrepareHeader>().op());
        let Some(reference) = Decoded::of(record) else {
            continue;
        };
        let header = *reference.header();
        let (op, identity) = (header.op(), header.frame.checksum());
        let size = header.frame.size() as usize;
        resolved.sizes.push((each.offset, size));
        if op < floor {
            continue;
        }
        // A repair has appended the whole prepare, so this record counts as a damage marker.
        if is_repaired {
            each.finding = Finding::BodyDamaged {
                op,
                checksum: Checksum::ZERO,
                commit: header.commit(),
                covers: None,
            };
            continue;
        }
        let listed = Reference {
            op,
            identity,
            file: reference.file.to_owned(),
            bytes: reference.bytes(),
            record: record.clone(),
        };
        each.finding = match reference.read(log, view)? {
            Some(prepare) => {
                resolved.intact.push(listed);
                Finding::Intact(prepare)
            }
            None => {
                resolved.damaged.push(listed);
                Finding::BodyDamaged {
                    op,
                    checksum: identity,
                    commit: header.commit(),
                    covers: None,
                }
            }
        };
    }
    resolved.intact.reverse();
    resolved.damaged.reverse();
    resolved.sizes.sort_unstable();
    Ok(resolved)
}
