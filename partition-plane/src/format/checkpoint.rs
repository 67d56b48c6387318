//! Encodes and decodes the `checkpoints` file. A partition without a prepare log keeps its log only
//! in memory, so after a restart this file must say which op its segments are the result of.
//!
//! The file is a sequence of entries. An entry is usable only if the segments contain its messages.
//! It lists the consumer offsets that changed since the previous entry, or all of them if it is
//! *full*. An empty file stands for op 0. Decoding stops at the first entry that does not verify.
//!
//! A *clean stop* is an orderly shutdown, whose last entry also has the prepares that are still in
//! memory. Below, numbers are sizes in bytes, and the first `offsets` is the count of consumer
//! offsets.
//!
//! ```text
//! length 8 | flags 4 | view 4 | log view 4 | offsets 4 | op 8 | identity 16 | purge generation 8 |
//! next offset 8 | header of the op 256, if flagged | offsets: key 8, value 8 | prepares | XXH3 8
//! ```

use std::collections::BTreeMap;

use biplane_wire::{Checksum, HEADER_SIZE, Header as _, Message, Op, PrepareHeader, View};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::consumer_offsets::ConsumerKey;

/// Name of the file in the partition's directory.
pub const CHECKPOINTS_FILE: &str = "checkpoints";

// The flags of an entry.
const FULL: u32 = 1;
const HAS_HEADER: u32 = 1 << 1;
const MEMBER: u32 = 1 << 2;
// Older builds ignore the next three flags.
const IS_DROP_MARKER: u32 = 1 << 3;
const INVALIDATES_TAIL_LOG: u32 = 1 << 4;
const USES_TAIL_LOG: u32 = 1 << 5;

// Flags in an encoded consumer key, above its 32-bit id.
const GROUP: u64 = 1 << 32;
const DELETED: u64 = 1 << 33;

/// A partition's state after one op.
#[derive(Debug, Clone, Default)]
pub(crate) struct Checkpoint {
    /// The view of the replica's position, which elections compare.
    pub(crate) view: View,
    /// The last view that the replica had adopted.
    pub(crate) log_view: View,
    pub(crate) op: Op,
    /// The identity of the op's prepare, or zero if it is not known.
    pub(crate) identity: Checksum,
    pub(crate) header: Option<Box<PrepareHeader>>,
    /// Set if the op is a drop marker: the offset below which it removes segments. The removal may
    /// happen after this checkpoint is written.
    pub(crate) dropped_below: Option<u64>,
    /// The purge generation.
    pub(crate) purge_generation: u64,
    pub(crate) next_offset: u64,
    pub(crate) consumer_offsets: BTreeMap<ConsumerKey, u64>,
    /// The prepares above the op. Only the checkpoint of a clean stop has any.
    pub(crate) prepares: Vec<Message>,
    /// Set by a clean stop if the replica has acknowledged no op that this checkpoint lacks, so
    /// that it may vote after the restart.
    pub(crate) is_member: bool,
    /// Set when an install has replaced state that contradicted the group's log: no record of the
    /// tail log may continue this state.
    pub(crate) invalidates_tail_log: bool,
    /// Whether the tail log may have later ops, so that the folder is not complete by itself. A
    /// clean stop clears it.
    pub(crate) uses_tail_log: bool,
}

/// The view and the log view that a checkpoint records for an op.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OpViews {
    pub(crate) view: View,
    pub(crate) log_view: View,
}

impl OpViews {
    /// Returns the higher of each of the two views.
    pub(crate) fn at_least(self, other: Self) -> Self {
        Self {
            view: self.view.max(other.view),
            log_view: self.log_view.max(other.log_view),
        }
    }
}

/// One decoded entry of the file.
#[derive(Debug)]
pub(crate) struct Entry {
    /// The checkpoint, with only the consumer offsets that this entry lists.
    pub(crate) checkpoint: Checkpoint,
    /// The consumer offsets that were deleted since the previous entry.
    deleted: Vec<ConsumerKey>,
    pub(crate) is_full: bool,
    /// The byte position at which the entry ends in the file.
    pub(crate) end: u64,
}

impl Checkpoint {
    /// Whether the checkpoint can serve as the replica's position. Op 0 can only if the partition
    /// has never had a message or a purge, since the position would not account for those.
    pub(crate) fn is_valid_position(&self) -> bool {
        self.op > Op::ZERO || self.next_offset == 0 && self.purge_generation == 0
    }

    /// Advances the checkpoint to the op of this prepare.
    pub(crate) fn set_prepare(&mut self, header: &PrepareHeader) {
        self.op = header.op();
        self.identity = header.frame.checksum();
        self.header = Some(Box::new(*header));
        self.dropped_below = None;
        self.invalidates_tail_log = false;
    }

    pub(crate) fn views(&self) -> OpViews {
        OpViews {
            view: self.view,
            log_view: self.log_view,
        }
    }

    /// Returns the parent that a tail log record must name to continue this state, or `None` if no
    /// record may continue it.
    pub(crate) fn tail_log_parent(&self) -> Option<Checksum> {
        (!self.invalidates_tail_log && !self.identity.is_zero()).then_some(self.identity)
    }

    /// Encodes a full entry, which supersedes all earlier entries.
    pub(crate) fn encode_full(&self, revision: u64) -> Vec<u8> {
        self.encode(FULL, self.consumer_offsets.keys(), revision)
    }

    /// Encodes an entry that lists only `keys`, the consumer offsets that changed since the
    /// previous entry.
    pub(crate) fn encode_changes<'a>(
        &self,
        keys: impl ExactSizeIterator<Item = &'a ConsumerKey>,
        revision: u64,
    ) -> Vec<u8> {
        self.encode(0, keys, revision)
    }

    fn encode<'a>(
        &self,
        flags: u32,
        keys: impl ExactSizeIterator<Item = &'a ConsumerKey>,
        revision: u64,
    ) -> Vec<u8> {
        let flags = flags
            | (u32::from(self.header.is_some()) * HAS_HEADER)
            | (u32::from(self.dropped_below.is_some()) * IS_DROP_MARKER)
            | (u32::from(self.invalidates_tail_log) * INVALIDATES_TAIL_LOG)
            | (u32::from(self.uses_tail_log) * USES_TAIL_LOG)
            | (u32::from(self.is_member) * MEMBER);
        let count = u32::try_from(keys.len()).expect("the keys of a partition are bounded");
        let mut out = Vec::with_capacity(2 * HEADER_SIZE);
        // The length is filled in at the end.
        out.extend([0; 8]);
        for field in [flags, self.view.0, self.log_view.0, count] {
            out.extend(field.to_le_bytes());
        }
        out.extend(self.op.0.to_le_bytes());
        out.extend(self.identity.0.to_le_bytes());
        out.extend(self.purge_generation.to_le_bytes());
        out.extend(self.next_offset.to_le_bytes());
        if let Some(header) = &self.header {
            out.extend(header.bytes());
        }
        for key in keys {
            let word = match *key {
                ConsumerKey::Consumer(id) => u64::from(id),
                ConsumerKey::Group(id) => GROUP | u64::from(id),
            };
            let stored = self.consumer_offsets.get(key);
            out.extend(stored.map_or(word | DELETED, |_| word).to_le_bytes());
            out.extend(stored.unwrap_or(&0).to_le_bytes());
        }
        for prepare in &self.prepares {
            out.extend(prepare.header::<PrepareHeader>().bytes());
            out.extend(prepare.body());
        }
        let length = out.len() as u64;
        out[..8].copy_from_slice(&length.to_le_bytes());
        // The revision is the seed, so that a file of another incarnation does not verify.
        out.extend(xxh3_64_with_seed(&out, revision).to_le_bytes());
        out
    }

    /// Returns the state that results from applying these entries in order.
    pub(crate) fn from_entries(entries: impl IntoIterator<Item = Entry>) -> Self {
        entries.into_iter().fold(Self::default(), |before, entry| {
            let mut now = entry.checkpoint;
            if !entry.is_full {
                let stored = std::mem::replace(&mut now.consumer_offsets, before.consumer_offsets);
                now.consumer_offsets.extend(stored);
                for key in &entry.deleted {
                    now.consumer_offsets.remove(key);
                }
            }
            now
        })
    }
}

/// Decodes the entries of a file, up to the first one that does not verify.
pub(crate) fn decode(file: &[u8], revision: u64) -> Vec<Entry> {
    // `revision` must be that of the partition's creation, as when the entries were encoded.
    let mut entries = Vec::new();
    let mut at = 0;
    while let Some(entry) = decode_entry(file, at, revision) {
        at = entry.end as usize;
        entries.push(entry);
    }
    entries
}

/// Whether the first entry in `bytes` was written to its end. A failed write leaves a short file,
/// or zeros before the next entry.
pub(crate) fn begins_with_whole_entry(mut bytes: &[u8]) -> bool {
    let length = take(&mut bytes).and_then(|word| usize::try_from(u64::from_le_bytes(word)).ok());
    // The length includes its own 8 bytes but not the 8 of the checksum. So that many bytes after
    // the length field end with the checksum, whose last byte is rarely zero once it is written.
    let last_byte = length.and_then(|length| bytes.get(..length)?.last());
    last_byte.is_some_and(|byte| *byte != 0)
}

/// Splits `N` bytes off the start of `bytes`.
pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*field)
}

fn decode_entry(file: &[u8], at: usize, revision: u64) -> Option<Entry> {
    let length = u64::from_le_bytes(*file[at..].first_chunk()?);
    let (checksummed, trailer) = file[at..].split_at_checked(usize::try_from(length).ok()?)?;
    if u64::from_le_bytes(*trailer.first_chunk()?) != xxh3_64_with_seed(checksummed, revision) {
        return None;
    }
    let rest = &mut checksummed.get(8..)?;
    let mut word = || take(rest).map(u32::from_le_bytes);
    let (flags, view, log_view, count) = (word()?, word()?, word()?, word()?);
    let header = |rest: &mut &[u8]| take(rest).map(|bytes| *PrepareHeader::over(&bytes));
    let mut checkpoint = Checkpoint {
        view: View(view),
        log_view: View(log_view),
        op: Op(u64::from_le_bytes(take(rest)?)),
        identity: Checksum(u128::from_le_bytes(take(rest)?)),
        purge_generation: u64::from_le_bytes(take(rest)?),
        next_offset: u64::from_le_bytes(take(rest)?),
        is_member: flags & MEMBER != 0,
        invalidates_tail_log: flags & INVALIDATES_TAIL_LOG != 0,
        uses_tail_log: flags & USES_TAIL_LOG != 0,
        ..Checkpoint::default()
    };
    if flags & HAS_HEADER != 0 {
        let of_op = header(rest)?;
        // A drop marker carries its offset in the header's request number.
        checkpoint.dropped_below = (flags & IS_DROP_MARKER != 0).then_some(of_op.request().0);
        checkpoint.header = Some(Box::new(of_op));
    }
    let mut deleted = Vec::new();
    for _ in 0..count {
        let word = u64::from_le_bytes(take(rest)?);
        let offset = take(rest)?;
        let key = match word & GROUP {
            0 => ConsumerKey::Consumer(word as u32),
            _ => ConsumerKey::Group(word as u32),
        };
        if word & DELETED == 0 {
            checkpoint
                .consumer_offsets
                .insert(key, u64::from_le_bytes(offset));
        } else {
            deleted.push(key);
        }
    }
    while !rest.is_empty() {
        let header = header(rest)?;
        let size = (header.frame.size() as usize).checked_sub(HEADER_SIZE)?;
        let body = rest.split_off(..size)?;
        checkpoint.prepares.push(Message::from_parts(header, body));
    }
    Some(Entry {
        checkpoint,
        deleted,
        is_full: flags & FULL != 0,
        end: (at + checksummed.len() + 8) as u64,
    })
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Command, FrameBuffer, prepare};

    use super::*;

    const KEYS: [ConsumerKey; 2] = [ConsumerKey::Consumer(7), ConsumerKey::Group(7)];

    fn prepare(op: u64) -> Message {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.set_op(Op(op));
        header.frame.set_size(HEADER_SIZE as u32 + 3);
        prepare::build(FrameBuffer::from_parts(&header, b"abc"), header)
    }

    /// Returns a file with two entries, and the length of the first. The first is full. The second
    /// deletes a key, changes another, and is that of a clean stop.
    fn file() -> (Vec<u8>, usize) {
        let mut state = Checkpoint::default();
        state.set_prepare(prepare(4).header());
        state.consumer_offsets = [(KEYS[0], 1), (KEYS[1], 2), (ConsumerKey::Group(9), 3)].into();
        let mut file = state.encode_full(5);
        let first = file.len();
        state.set_prepare(prepare(6).header());
        state.consumer_offsets.remove(&KEYS[0]);
        state.consumer_offsets.insert(KEYS[1], 20);
        state.prepares = vec![prepare(7), prepare(8)];
        state.is_member = true;
        file.extend(state.encode_changes(KEYS.iter(), 5));
        (file, first)
    }

    #[test]
    fn entries_add_up_to_the_state_that_was_written() {
        let state = Checkpoint::from_entries(decode(&file().0, 5));
        assert_eq!((state.op, state.is_member), (Op(6), true));
        assert_eq!(state.header.as_deref(), Some(prepare(6).header()));
        assert_eq!(
            state.consumer_offsets,
            [(KEYS[1], 20), (ConsumerKey::Group(9), 3)].into()
        );
        let saved: Vec<_> = state.prepares.iter().map(Message::to_vec).collect();
        assert_eq!(saved, [prepare(7).to_vec(), prepare(8).to_vec()]);
    }

    #[test]
    fn reading_ends_at_any_changed_or_missing_byte() {
        let (file, first) = file();
        for at in 0..file.len() {
            let mut changed = file.clone();
            let intact = usize::from(at >= first);
            changed[at] ^= 0x10;
            assert_eq!(decode(&changed, 5).len(), intact, "byte {at}");
            assert_eq!(decode(&file[..at], 5).len(), intact, "length {at}");
        }
        assert!(decode(&file, 6).is_empty(), "another incarnation");
    }
}
