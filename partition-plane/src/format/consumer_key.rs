//! Whose position is stored, and what the stored number means.
//!
//! Prepares, files and transfers know only consumers and groups. The other things that a group can
//! have are stored under reserved ranges of group ids (docs/protocol/consumer-offsets.md).

/// A reserved range has room for the groups with ids below this.
const RANGE_IDS: u32 = 1 << 28;
const NOTHING_READ_BASE: u32 = 0xD000_0000;
const EXTERNAL_BASE: u32 = 0xE000_0000;

/// Whose position. Consumers and groups are separate key spaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConsumerKey {
    /// A plain consumer: its numeric id, or the hash of its name.
    Consumer(u32),
    /// A consumer group: its numeric id, or one that [`ConsumerKey::of_group`] has made of it.
    Group(u32),
}

/// What the number under a [`ConsumerKey`] says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Meaning {
    /// The offset of the last message that was read. It holds the later ones.
    LastRead,
    /// The group is to read from the start, so it holds all messages. The number is 0.
    NothingRead,
    /// Any number, of a group that is managed elsewhere. It holds nothing.
    External,
}

impl ConsumerKey {
    /// The key under which a group stores a number of this meaning, unless its id is too high.
    ///
    /// Older replicas take every number for [`Meaning::LastRead`], so a host must store no other
    /// beside them.
    pub fn of_group(id: u32, meaning: Meaning) -> Option<Self> {
        let (base, ids) = match meaning {
            Meaning::LastRead => (0, NOTHING_READ_BASE),
            Meaning::NothingRead => (NOTHING_READ_BASE, RANGE_IDS),
            Meaning::External => (EXTERNAL_BASE, RANGE_IDS),
        };
        (id < ids).then(|| Self::Group(base + id))
    }

    /// What the number under this key says.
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

    /// The consumer or group that this key belongs to, by its own id.
    #[must_use]
    pub fn owner(self) -> Self {
        match self {
            Self::Group(id) if self.meaning() != Meaning::LastRead => Self::Group(id % RANGE_IDS),
            _ => self,
        }
    }

    /// The first offset that `stored` keeps from being deleted, if it keeps any.
    pub fn holds_from(self, stored: u64) -> Option<u64> {
        match self.meaning() {
            Meaning::LastRead => Some(stored.saturating_add(1)),
            Meaning::NothingRead => Some(0),
            Meaning::External => None,
        }
    }

    /// Path of the offset file below the partition folder.
    pub fn file(self) -> String {
        match self {
            Self::Consumer(id) => format!("offsets/consumers/{id}"),
            Self::Group(id) => format!("offsets/groups/{id}"),
        }
    }

    /// What is left of `stored` in a partition whose messages lie below `end`.
    pub(crate) fn within(self, stored: u64, end: u64) -> Option<u64> {
        match self.meaning() {
            Meaning::LastRead => end.checked_sub(1).map(|last| stored.min(last)),
            Meaning::NothingRead | Meaning::External => Some(stored),
        }
    }

    /// The other form of a group's position. Storing or deleting either form deletes the other.
    pub(crate) fn rival(self) -> Option<Self> {
        match (self, self.meaning()) {
            (Self::Group(id), Meaning::LastRead) => Self::of_group(id, Meaning::NothingRead),
            (_, Meaning::NothingRead) => Some(self.owner()),
            _ => None,
        }
    }

    /// Consumers, groups and external groups each have their own limit.
    pub(super) fn shares_limit_with(self, other: Self) -> bool {
        let is_group = |key| matches!(key, Self::Group(_));
        let is_external = |key: Self| key.meaning() == Meaning::External;
        is_group(self) == is_group(other) && is_external(self) == is_external(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_meet_neither_each_other_nor_the_markers() {
        for meaning in [Meaning::LastRead, Meaning::NothingRead, Meaning::External] {
            for id in [0, RANGE_IDS - 1] {
                let key = ConsumerKey::of_group(id, meaning).unwrap();
                assert_eq!(key.meaning(), meaning);
                assert_eq!(key.owner(), ConsumerKey::Group(id));
            }
            assert_eq!(ConsumerKey::of_group(NOTHING_READ_BASE, meaning), None);
        }
        assert_eq!(ConsumerKey::of_group(RANGE_IDS, Meaning::External), None);
        for key in [
            ConsumerKey::Group(u32::MAX),
            ConsumerKey::Consumer(EXTERNAL_BASE),
        ] {
            assert_eq!(key.meaning(), Meaning::LastRead);
            assert_eq!((key.owner(), key.rival()), (key, None));
        }
    }
}
