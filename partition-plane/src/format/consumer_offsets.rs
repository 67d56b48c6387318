//! The stored offsets of a partition's consumers and consumer groups, and the format of their
//! *offset files*, one for each key (spec chapter 06 section 10). They let a consumer resume where
//! it stopped. A *store* is a request to set such an offset, and a *group* here is a consumer
//! group.
//!
//! There are two layers. *Committed* offsets are equal on every replica. *Eager* offsets exist only
//! on the primary: a poll with auto-commit advances them before its store commits, so that the next
//! poll does not return the same messages. The files follow the committed layer. A key whose file
//! is out of date is *dirty* until a write of the newest value completes. A *promise* in the public
//! API is a pending store: one that is admitted and not yet committed.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::checksum::xxh3;

pub use super::consumer_key::{ConsumerKey, Meaning};

/// Size of an offset file: the offset and its checksum.
pub const FILE_BYTES: usize = 16;

/// Encodes the content of an offset file.
pub(crate) fn encode_file(offset: u64) -> [u8; FILE_BYTES] {
    let mut out = [0; FILE_BYTES];
    let value = offset.to_le_bytes();
    out[..8].copy_from_slice(&value);
    out[8..].copy_from_slice(&xxh3(&value).to_le_bytes());
    out
}

/// The decoded content of an offset file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileValue {
    /// A usable offset.
    Offset(u64),
    /// The file is complete, but its checksum is wrong.
    Damaged,
    /// The file is too short to contain an offset.
    Absent,
}

/// Decodes an offset file. A file of 8 to 15 bytes is an offset without a checksum (spec chapter 06
/// section 10.5).
pub fn decode_file(bytes: &[u8]) -> FileValue {
    let Some((value, rest)) = bytes.split_first_chunk::<8>() else {
        return FileValue::Absent;
    };
    match rest.first_chunk::<8>() {
        Some(sum) if *sum != xxh3(value).to_le_bytes() => FileValue::Damaged,
        _ => FileValue::Offset(u64::from_le_bytes(*value)),
    }
}

/// Returns the only offset that a partition has after a purge that continues at `start`, if any.
pub(crate) fn after_purge(start: u64) -> Option<(ConsumerKey, u64)> {
    (start > 0).then_some((ConsumerKey::PURGE_START, start))
}

/// A pending write or removal of one offset file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileChange {
    /// The file's key.
    pub key: ConsumerKey,
    /// New content, or `None` to remove the file.
    pub value: Option<u64>,
}

/// The stores of one key that are prepared or queued.
#[derive(Debug, Clone, Copy, Default)]
struct PendingStores {
    count: u32,
    /// The highest offset among them.
    max_offset: u64,
}

/// The consumer offsets of one partition.
#[derive(Debug, Clone, Default)]
pub struct ConsumerOffsets {
    committed: BTreeMap<ConsumerKey, u64>,
    eager: BTreeMap<ConsumerKey, u64>,
    dirty: BTreeSet<ConsumerKey>,
    /// The keys with uncommitted stores, which admission counts against the limit.
    pending: BTreeMap<ConsumerKey, PendingStores>,
    /// The maximum number of keys of each kind: plain consumers (those in no group), groups, and
    /// external offsets.
    limit: usize,
}

impl ConsumerOffsets {
    /// Creates an empty set that allows at most `limit` keys of each kind.
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            ..Self::default()
        }
    }

    /// Returns the offset that a poll or a query sees: the committed or the eager one, whichever is
    /// higher.
    pub fn visible(&self, key: ConsumerKey) -> Option<u64> {
        self.committed
            .get(&key)
            .copied()
            .max(self.eager.get(&key).copied())
    }

    /// Returns the committed offset.
    pub fn committed(&self, key: ConsumerKey) -> Option<u64> {
        self.committed.get(&key).copied()
    }

    /// Whether no offset is committed.
    pub(crate) fn is_empty(&self) -> bool {
        self.committed.is_empty()
    }

    /// Whether a delete of `key` would remove something.
    pub(crate) fn is_stored(&self, key: ConsumerKey) -> bool {
        let is_committed = |key| self.committed.contains_key(&key);
        is_committed(key) || key.mutually_exclusive_key().is_some_and(is_committed)
    }

    /// Whether a store of `key` stays within the limit of its kind.
    pub fn has_room(&self, key: ConsumerKey) -> bool {
        if self.is_stored(key) || self.pending.contains_key(&key) {
            return true;
        }
        let same = |other: &ConsumerKey| key.shares_limit_with(*other);
        let stored = self.committed.keys().filter(|other| same(other)).count();
        let new = |other: &&ConsumerKey| same(other) && !self.committed.contains_key(other);
        stored + self.pending.keys().filter(new).count() < self.limit
    }

    /// Records that a store of `key` was admitted and has not committed yet. Until then the key
    /// counts against the limit.
    pub fn promise(&mut self, key: ConsumerKey) {
        self.record_pending_store(key, 0);
    }

    /// Works like [`Self::promise`], and also records the offset of the store.
    pub(crate) fn record_pending_store(&mut self, key: ConsumerKey, offset: u64) {
        let pending = self.pending.entry(key).or_default();
        pending.count += 1;
        pending.max_offset = pending.max_offset.max(offset);
    }

    /// Returns an upper bound on the offset of `key` after its pending stores, or `None` if it has
    /// none.
    pub(crate) fn max_offset_after_pending(&self, key: ConsumerKey) -> Option<u64> {
        let pending = self.pending.get(&key)?;
        self.visible(key).max(Some(pending.max_offset))
    }

    /// Forgets all pending stores and eager offsets. After a view change, nothing that this replica
    /// admitted is certain to commit.
    pub(crate) fn forget_promises(&mut self) {
        self.pending.clear();
        self.eager.clear();
    }

    /// Raises the offset that a consumer sees before its auto-commit has committed.
    pub(crate) fn raise_eager(&mut self, key: ConsumerKey, offset: u64) {
        let known = self.visible(key);
        if known.is_none_or(|known| known < offset) {
            self.eager.insert(key, offset);
        }
    }

    /// Applies a committed explicit store, which may also move the offset backwards.
    pub fn store(&mut self, key: ConsumerKey, offset: u64) {
        self.release_promise(key);
        self.eager.remove(&key);
        self.committed.insert(key, offset);
        self.dirty.insert(key);
    }

    /// Applies a committed auto-commit store by folding it in: the higher offset wins, so it never
    /// moves backwards.
    pub fn fold(&mut self, key: ConsumerKey, offset: u64) {
        self.release_promise(key);
        let stored = self.committed.get(&key).copied();
        if stored.is_none_or(|stored| stored < offset) {
            self.committed.insert(key, offset);
            self.dirty.insert(key);
        }
        if self.eager.get(&key) <= self.committed.get(&key) {
            self.eager.remove(&key);
        }
    }

    /// Applies a committed delete. Deleting a missing key is not an error.
    pub fn delete(&mut self, key: ConsumerKey) {
        self.eager.remove(&key);
        if self.committed.remove(&key).is_some() {
            self.dirty.insert(key);
        }
    }

    /// Records that an admitted store of `key` has committed, or never will.
    pub(crate) fn release_promise(&mut self, key: ConsumerKey) {
        if let Some(pending) = self.pending.get_mut(&key) {
            pending.count -= 1;
            if pending.count == 0 {
                self.pending.remove(&key);
            }
        }
    }

    /// Returns the lowest committed last-read offset, which is that of the slowest consumer. It is
    /// a "barrier" for retention, and is unrelated to the frame of that name.
    pub fn barrier(&self) -> Option<u64> {
        let read = self
            .committed
            .iter()
            .filter(|(key, _)| key.meaning() == Meaning::LastRead);
        read.map(|(_, offset)| *offset).min()
    }

    /// Returns the first offset that a committed consumer offset protects from retention.
    pub(crate) fn retained_from(&self) -> Option<u64> {
        let stored = self
            .committed
            .iter()
            .filter_map(|(key, offset)| key.holds_from(*offset));
        stored.min()
    }

    /// Whether the file of `key` is out of date.
    pub fn is_behind(&self, key: ConsumerKey) -> bool {
        self.dirty.contains(&key)
    }

    /// Returns the keys whose file is out of date, including deleted keys.
    pub(crate) fn dirty_keys(&self) -> impl Iterator<Item = ConsumerKey> {
        self.dirty.iter().copied()
    }

    /// Whether any file is out of date.
    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Returns the next file to write or remove, if any, and marks its key as clean.
    pub fn take_dirty(&mut self) -> Option<FileChange> {
        let first = *self.dirty.first()?;
        // A group has either a "last read" key or a "nothing read" key. When it changes from one to
        // the other, write the new file before removing the old one. Otherwise a crash in between
        // would leave the group without an offset.
        let successor = first.mutually_exclusive_key().filter(|other_key| {
            self.dirty.contains(other_key) && self.committed.contains_key(other_key)
        });
        let key = successor.unwrap_or(first);
        self.dirty.remove(&key);
        Some(FileChange {
            key,
            value: self.committed.get(&key).copied(),
        })
    }

    /// Marks the file of `key` as out of date, for example after a failed write.
    pub(crate) fn mark_dirty(&mut self, key: ConsumerKey) {
        self.dirty.insert(key);
    }

    /// Drops all offsets from memory, as in a purge. The caller removes the files.
    pub fn clear(&mut self) {
        self.committed.clear();
        self.eager.clear();
        self.dirty.clear();
        self.pending.clear();
    }

    /// Sets an offset that comes from its file or from a state transfer, without marking it dirty.
    pub fn restore(&mut self, key: ConsumerKey, offset: u64) {
        self.committed.insert(key, offset);
    }

    /// Returns the committed offsets of plain consumers, ascending by id.
    pub fn consumers(&self) -> Vec<(u32, u64)> {
        let pick = |(key, offset): (&ConsumerKey, &u64)| match key {
            ConsumerKey::Consumer(id) => Some((*id, *offset)),
            ConsumerKey::Group(_) => None,
        };
        self.committed.iter().filter_map(pick).collect()
    }

    /// Returns the committed offsets of groups, ascending by id.
    pub fn groups(&self) -> Vec<(u32, u64)> {
        let pick = |(key, offset): (&ConsumerKey, &u64)| match key {
            ConsumerKey::Group(id) => Some((*id, *offset)),
            ConsumerKey::Consumer(_) => None,
        };
        self.committed.iter().filter_map(pick).collect()
    }

    /// Returns every committed offset, ascending by key.
    pub(crate) fn committed_all(&self) -> Vec<(ConsumerKey, u64)> {
        self.committed
            .iter()
            .map(|(key, offset)| (*key, *offset))
            .collect()
    }

    /// Returns every key with a committed offset.
    pub fn keys(&self) -> Vec<ConsumerKey> {
        self.committed.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: ConsumerKey = ConsumerKey::Consumer(7);

    #[test]
    fn files_match_the_test_vectors() {
        let hex = |offset| hex::encode(encode_file(offset));
        assert_eq!(hex(0), "0000000000000000d9ac876fbb3a7bc7");
        assert_eq!(hex(41), "2900000000000000584d9d3cb7de96e0");
        assert_eq!(hex(101), "6500000000000000ad7f63edfe6feb77");
        assert_eq!(hex(1_234_567_890_123), "cb04fb711f010000a6dd3ea651c684f1");
    }

    #[test]
    fn reading_tolerates_old_and_torn_files() {
        let mut bytes = encode_file(41).to_vec();
        assert_eq!(decode_file(&bytes), FileValue::Offset(41));
        assert_eq!(decode_file(&bytes[..12]), FileValue::Offset(41));
        assert_eq!(decode_file(&bytes[..8]), FileValue::Offset(41));
        assert_eq!(decode_file(&bytes[..7]), FileValue::Absent);
        bytes.push(0);
        assert_eq!(decode_file(&bytes), FileValue::Offset(41));
        bytes[0] ^= 1;
        assert_eq!(decode_file(&bytes), FileValue::Damaged);
    }

    #[test]
    fn a_store_overwrites_and_an_auto_commit_only_advances() {
        let mut offsets = ConsumerOffsets::new(2);
        offsets.store(KEY, 10);
        offsets.fold(KEY, 5);
        assert_eq!(offsets.visible(KEY), Some(10));
        offsets.store(KEY, 3);
        assert_eq!(offsets.visible(KEY), Some(3));
        offsets.fold(KEY, 8);
        assert_eq!(offsets.committed(KEY), Some(8));
        assert_eq!(
            offsets.take_dirty(),
            Some(FileChange {
                key: KEY,
                value: Some(8)
            })
        );
        offsets.delete(KEY);
        assert_eq!(
            offsets.take_dirty(),
            Some(FileChange {
                key: KEY,
                value: None
            })
        );
        offsets.delete(KEY);
        assert_eq!(offsets.take_dirty(), None);
    }

    #[test]
    fn eager_progress_is_seen_until_an_explicit_store_rewinds() {
        let mut offsets = ConsumerOffsets::new(2);
        offsets.raise_eager(KEY, 9);
        assert_eq!(
            (offsets.visible(KEY), offsets.committed(KEY)),
            (Some(9), None)
        );
        offsets.fold(KEY, 4);
        assert_eq!(offsets.visible(KEY), Some(9));
        offsets.store(KEY, 2);
        assert_eq!(offsets.visible(KEY), Some(2));
    }

    #[test]
    fn external_offsets_have_their_own_limit_and_a_full_partition_allows_a_rewind() {
        let key = |id, meaning| ConsumerKey::of_group(id, meaning).unwrap();
        let mut offsets = ConsumerOffsets::new(1);
        offsets.store(key(1, Meaning::LastRead), 5);
        assert!(offsets.has_room(key(1, Meaning::NothingRead)));
        assert!(!offsets.has_room(key(2, Meaning::NothingRead)));
        assert!(offsets.has_room(key(2, Meaning::External)));
        offsets.store(key(2, Meaning::External), 0);
        assert!(!offsets.has_room(key(1, Meaning::External)));
        assert_eq!(offsets.retained_from(), Some(6));
    }

    #[test]
    fn the_file_of_a_groups_new_key_is_written_before_the_old_one_is_removed() {
        let read = ConsumerKey::Group(1);
        let unread = read.mutually_exclusive_key().unwrap();
        for (old, new) in [(read, unread), (unread, read)] {
            let mut offsets = ConsumerOffsets::new(1);
            offsets.restore(old, 0);
            offsets.delete(old);
            offsets.store(new, 0);
            let order = std::iter::from_fn(|| offsets.take_dirty()).map(|change| change.key);
            assert_eq!(Vec::from_iter(order), [new, old]);
        }
    }

    #[test]
    fn the_limit_is_per_kind_and_counts_pending_stores() {
        let mut offsets = ConsumerOffsets::new(1);
        assert!(offsets.has_room(KEY));
        offsets.promise(KEY);
        assert!(offsets.has_room(KEY));
        assert!(!offsets.has_room(ConsumerKey::Consumer(8)));
        assert!(offsets.has_room(ConsumerKey::Group(8)));
        offsets.store(KEY, 1);
        assert!(!offsets.has_room(ConsumerKey::Consumer(8)));
        offsets.delete(KEY);
        assert!(offsets.has_room(ConsumerKey::Consumer(8)));
    }
}
