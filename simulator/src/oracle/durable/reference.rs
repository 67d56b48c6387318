//! Reads the records of a prepare log that refer to a batch in a segment, from the layout in
//! docs/protocol/placement.md.

use biplane_journal::DiskPath;
use biplane_wire::xxh3;

use super::{HEADER, u32_at, u64_at};
use crate::disk::VirtualDisk;

const OPERATION_AT: usize = 208;
const SIZE_AT: usize = 48;

pub(super) struct Reference<'a> {
    /// The header of the prepare that it stands for.
    pub(super) header: &'a [u8],
    frame_hash: u64,
    position: usize,
    prefix: &'a [u8],
    file: &'a str,
}

impl<'a> Reference<'a> {
    /// Decodes a record without its seal, if it is a reference.
    pub(super) fn of(record: &'a [u8]) -> Option<Self> {
        let body = record.get(HEADER..).filter(|_| record[OPERATION_AT] == 0)?;
        let (header, fields) = body.split_at_checked(HEADER)?;
        let prefix_len = u32_at(fields, 16) as usize;
        let (prefix, file) = fields.get(20..)?.split_at_checked(prefix_len)?;
        Some(Self {
            header,
            frame_hash: u64_at(fields, 0),
            position: u64_at(fields, 8) as usize,
            prefix,
            file: str::from_utf8(file).ok()?,
        })
    }

    /// Returns the body of the prepare, if a crash now would leave it in the segment.
    pub(super) fn body(&self, disk: &VirtualDisk, log: &DiskPath) -> Option<Vec<u8>> {
        let (segment, _) = disk.durable(&log.parent()?.parent()?.join(self.file).ok()?)?;
        let len = (u32_at(self.header, SIZE_AT) as usize).checked_sub(HEADER)?;
        let rest = segment.get(self.position + self.prefix.len()..self.position + len)?;
        let mut frame = [self.header, self.prefix, rest].concat();
        (xxh3(&frame) == self.frame_hash).then(|| frame.split_off(HEADER))
    }
}
