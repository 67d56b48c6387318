//! Moves one position at the target, and records that the copy has put it there.
//!
//! Each owner has a [record](super::records), whose external offset in a partition names two
//! positions. A position and its record cannot change together. So before a move the record gets
//! the old and the new position, and after the move only the new one. Any other position is the
//! work of another client.
//!
//! ```text
//!   bit 62        set, so that the number lies beyond every real offset
//!   bits 61..31   a hash of the old position
//!   bits 30..0    a hash of the new position
//! ```

use biplane_wire::v12::status;
use biplane_wire::xxh3;

use super::client::{Client, OffsetKey};
use super::failure::{Failure, Result};
use super::source::{self, Partition};
use super::target::Target;
use crate::tools::connect::{Error, Outcome};

const HASH_BITS: u32 = 31;
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;

fn hash(position: u64) -> u64 {
    xxh3(&position.to_le_bytes()) & HASH_MASK
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Record(u64);

impl Record {
    fn at(position: u64) -> Self {
        Self(hash(position)).with_old(position)
    }

    fn with_old(self, position: u64) -> Self {
        Self(1 << (2 * HASH_BITS) | hash(position) << HASH_BITS | self.0 & HASH_MASK)
    }

    /// Keeps the new position of `earlier` in place of the old one.
    fn after(self, earlier: Self) -> Self {
        Self(self.0 & !(HASH_MASK << HASH_BITS) | (earlier.0 & HASH_MASK) << HASH_BITS)
    }

    fn names(self, position: u64) -> bool {
        [self.0 >> HASH_BITS, self.0]
            .iter()
            .any(|it| it & HASH_MASK == hash(position))
    }
}

pub(super) enum Move {
    Done,
    /// A consumer has come in between.
    Refused,
    /// A second run has moved the target's end.
    Stale,
}

/// The position of one owner in one partition of the target. `None` means that it has no offset,
/// which a record does not tell from position 0.
pub(super) struct TargetPosition<'p, 'a> {
    pub(super) target: &'p Target<'p>,
    pub(super) writer: &'p mut Client<'a>,
    pub(super) partition: Partition,
    /// The partition's end. It is the condition of each write to the record, so that a late write
    /// does not replace the record of a run that has copied more.
    pub(super) end: u64,
    pub(super) key: OffsetKey<'p>,
    /// The name of the owner's record.
    pub(super) record: &'p str,
}

fn read(writer: &mut Client<'_>, partition: Partition, key: OffsetKey<'_>) -> Outcome<Option<u64>> {
    let stored = writer.offset(partition, key)?;
    Ok(match key {
        OffsetKey::External(_) => stored,
        _ => stored.map(|last_read| last_read + 1),
    })
}

impl TargetPosition<'_, '_> {
    /// Returns the position, and whether the copy has left it there. `is_at_start` tells that a
    /// group without an offset was moved to the start, which a partition does not report.
    pub(super) fn inspect(&mut self, is_at_start: bool) -> Result<(Option<u64>, bool)> {
        let before = self.read_record()?;
        let present = self.read()?.or(is_at_start.then_some(0));
        // A purge moves the groups to the start, and removes their records.
        let is_unset = present.is_none() || present == Some(0) && self.partition.was_purged();
        let names =
            |record: Option<Record>| record.map_or(is_unset, |it| it.names(present.unwrap_or(0)));
        // A second run may have moved it between the two reads.
        Ok((present, names(before) || names(self.read_record()?)))
    }

    /// Records that the copy has left the position here. It keeps the new position of the record,
    /// to which a second run may be moving. Returns false if the end has moved.
    pub(super) fn claim(&mut self, position: u64) -> Result<bool> {
        match self.read_record()? {
            Some(record) if record.names(position) => Ok(true),
            Some(record) => self.write_record(record.with_old(position)),
            None => self.write_record(Record::at(position)),
        }
    }

    pub(super) fn move_to(&mut self, from: Option<u64>, to: Option<u64>) -> Result<Move> {
        let (old, new) = (from.unwrap_or(0), to.unwrap_or(0));
        // The move of a run that was killed may still arrive, so the record goes on naming it. A
        // group that has completed its move to the start has a position.
        let lacks_start = from.is_none() && matches!(self.key, OffsetKey::Group(_));
        let is_open = |it: &Record| it.0 & HASH_MASK != hash(old) || lacks_start;
        let unfinished = self.read_record()?.filter(is_open);
        let intent = Record::at(new).with_old(old);
        if !self.write_record(intent)? {
            return Ok(Move::Stale);
        }
        let is_moved = self.store(from, to)?;
        let reached = if is_moved { new } else { old };
        let record = self.read_record()?;
        // If a second run has moved the position since, the record is left to that run.
        if self.read()?.unwrap_or(0) == reached {
            if record == Some(intent) {
                let closed = Record::at(reached);
                self.write_record(unfinished.map_or(closed, |it| closed.after(it)))?;
            } else {
                self.claim(reached)?;
            }
        }
        Ok(if is_moved { Move::Done } else { Move::Refused })
    }

    fn store(&mut self, from: Option<u64>, to: Option<u64>) -> Result<bool> {
        let (partition, key) = (self.partition, self.key);
        let offset = match key {
            OffsetKey::Group(id) => return self.target.seek(id, partition.id, to.unwrap_or(0)),
            OffsetKey::Consumer(_) => to.and_then(|next| next.checked_sub(1)),
            OffsetKey::External(_) => to,
        };
        let mut is_repeat = false;
        let stored = self.writer.with_retries(|writer| {
            // The consumer may have read on during a failover.
            if std::mem::replace(&mut is_repeat, true) {
                let present = read(writer, partition, key)?;
                if present != from {
                    return Ok(present == to);
                }
            }
            source::is_pinned(writer.write_offset(partition, key, offset, None))
        });
        stored.map_err(Failure::Target)
    }

    fn read(&mut self) -> Result<Option<u64>> {
        read(self.writer, self.partition, self.key).map_err(Failure::Target)
    }

    fn read_record(&mut self) -> Result<Option<Record>> {
        let key = OffsetKey::External(self.record);
        let stored = self.writer.offset(self.partition, key);
        Ok(stored.map_err(Failure::Target)?.map(Record))
    }

    /// Returns false if the end has moved.
    fn write_record(&mut self, Record(record): Record) -> Result<bool> {
        let (partition, key, end) = (self.partition, OffsetKey::External(self.record), self.end);
        let write =
            |it: &mut Client<'_>| match it.write_offset(partition, key, Some(record), Some(end)) {
                Err(Error::Status(status::END_MISMATCH)) => Ok(false),
                written => written.map(|()| true),
            };
        self.writer.with_retries(write).map_err(Failure::Target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_names_its_old_and_its_new_position_and_no_other() {
        let named = |record: Record| Vec::from_iter((0..1000).filter(|it| record.names(*it)));
        assert_eq!(named(Record::at(0)), [0]);
        assert_eq!(named(Record::at(9).with_old(5)), [5, 9]);
        assert_eq!(named(Record::at(9).with_old(5).with_old(8)), [8, 9]);
        assert_eq!(
            named(Record::at(9).after(Record::at(7).with_old(5))),
            [7, 9]
        );
        assert_eq!(Record::at(u64::MAX).0 >> 62, 1);
    }
}
