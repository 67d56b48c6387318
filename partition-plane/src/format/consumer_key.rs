//! The key under which a consumer offset is stored, and what the stored number means.
//!
//! Prepares, files and state transfers know only two kinds of keys: consumers and consumer groups.
//! Here a *group* is always a consumer group, and a *plain* consumer belongs to none. A group can
//! also store "nothing read yet" or an external offset. Those use reserved ranges of group ids, so
//! that no format has to change (docs/protocol/consumer-offsets.md).

/// The size of a reserved range. Only groups with lower ids can use such a range.
const RANGE_IDS: u32 = 1 << 28;
const NOTHING_READ_BASE: u32 = 0xD000_0000;
const EXTERNAL_BASE: u32 = 0xE000_0000;

/// Identifies a stored consumer offset. Consumers and groups are separate key spaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConsumerKey {
    /// A plain consumer: its numeric id, or the hash of its name.
    Consumer(u32),
    /// A consumer group: its numeric id, or a reserved id from [`ConsumerKey::of_group`].
    Group(u32),
}

/// What the number stored under a [`ConsumerKey`] means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Meaning {
    /// The offset of the last message that was read. Retention keeps the later messages.
    LastRead,
    /// The group will read from the start, so retention keeps all messages. The number is 0.
    NothingRead,
    /// An arbitrary number, for a group that is managed elsewhere. Retention ignores it.
    External,
}

impl ConsumerKey {
    /// The key of no consumer, under which a purge that keeps the numbering stores the offset at
    /// which the partition continues. Its presence makes the next purge keep the numbering too.
    ///
    /// As the last external offset, it retains nothing and is never clamped, and checkpoints, state
    /// transfers and backups carry it.
    pub const PURGE_START: Self = Self::Group(EXTERNAL_BASE + RANGE_IDS - 1);

    /// Returns the key under which a group stores a number with this meaning, or `None` if the
    /// group's id is too high.
    ///
    /// Replicas of Apache Iggy treat every number as [`Meaning::LastRead`], so a host must store no
    /// other meaning while the cluster has such replicas.
    pub fn of_group(id: u32, meaning: Meaning) -> Option<Self> {
        let (base, ids) = match meaning {
            Meaning::LastRead => (0, NOTHING_READ_BASE),
            Meaning::NothingRead => (NOTHING_READ_BASE, RANGE_IDS),
            Meaning::External => (EXTERNAL_BASE, RANGE_IDS - 1),
        };
        (id < ids).then(|| Self::Group(base + id))
    }

    /// Returns what the number stored under this key means.
    pub fn meaning(self) -> Meaning {
        let Self::Group(id) = self else {
            return Meaning::LastRead;
        };
        match id - id % RANGE_IDS {
            NOTHING_READ_BASE => Meaning::NothingRead,
            EXTERNAL_BASE => Meaning::External,
            _ => Meaning::LastRead,
        }
    }

    /// Returns the consumer or group that this key belongs to, with its real id.
    #[must_use]
    pub fn owner(self) -> Self {
        match self {
            Self::Group(id) if self.meaning() != Meaning::LastRead => Self::Group(id % RANGE_IDS),
            _ => self,
        }
    }

    /// Returns the first offset that the number `stored` protects ("holds") from retention, if it
    /// protects any.
    pub fn holds_from(self, stored: u64) -> Option<u64> {
        match self.meaning() {
            Meaning::LastRead => Some(stored.saturating_add(1)),
            Meaning::NothingRead => Some(0),
            Meaning::External => None,
        }
    }

    /// Returns the path of the offset file, relative to the partition folder.
    pub fn file(self) -> String {
        match self {
            Self::Consumer(id) => format!("offsets/consumers/{id}"),
            Self::Group(id) => format!("offsets/groups/{id}"),
        }
    }

    /// Clamps `stored` to a partition whose messages lie below `end`. Returns `None` for a
    /// last-read offset in a partition that has never had a message.
    pub(crate) fn clamp_to_end(self, stored: u64, end: u64) -> Option<u64> {
        match self.meaning() {
            Meaning::LastRead => end.checked_sub(1).map(|last| stored.min(last)),
            Meaning::NothingRead | Meaning::External => Some(stored),
        }
    }

    /// Returns a group's "nothing read" key for its "last read" key, and the reverse. Storing or
    /// deleting either of the two deletes the other.
    pub(crate) fn mutually_exclusive_key(self) -> Option<Self> {
        match (self, self.meaning()) {
            (Self::Group(id), Meaning::LastRead) => Self::of_group(id, Meaning::NothingRead),
            (_, Meaning::NothingRead) => Some(self.owner()),
            _ => None,
        }
    }

    /// Whether two keys count against the same limit on the number of stored offsets. Plain
    /// consumers, groups and external offsets each have their own limit.
    pub(super) fn shares_limit_with(self, other: Self) -> bool {
        let is_group = |key| matches!(key, Self::Group(_));
        let is_external = |key: Self| key.meaning() == Meaning::External;
        other != Self::PURGE_START
            && is_group(self) == is_group(other)
            && is_external(self) == is_external(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // A marker is encoded as a request for a consumer offset with a reserved id.
    #[test]
    fn reserved_ranges_overlap_neither_each_other_nor_the_ids_of_markers() {
        for meaning in [Meaning::LastRead, Meaning::NothingRead, Meaning::External] {
            for id in [0, RANGE_IDS - 2] {
                let key = ConsumerKey::of_group(id, meaning).unwrap();
                assert_eq!(key.meaning(), meaning);
                assert_eq!(key.owner(), ConsumerKey::Group(id));
            }
            assert_eq!(ConsumerKey::of_group(NOTHING_READ_BASE, meaning), None);
        }
        assert_eq!(
            ConsumerKey::of_group(RANGE_IDS - 1, Meaning::External),
            None
        );
        assert_eq!(ConsumerKey::PURGE_START.meaning(), Meaning::External);
        for key in [
            ConsumerKey::Group(u32::MAX),
            ConsumerKey::Consumer(EXTERNAL_BASE),
        ] {
            assert_eq!(key.meaning(), Meaning::LastRead);
            assert_eq!((key.owner(), key.mutually_exclusive_key()), (key, None));
        }
    }
}
