//! Identifies a cluster's history. A cluster that is wiped or restored keeps its name and reuses
//! ids and op numbers, so nodes need this to avoid mixing data from before and after.

/// The life of a cluster since its first boot or its restore. Ids, revisions and op numbers repeat
/// in every history, so they mean the same thing only within one.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct History {
    /// A hash of the saved data (a copy made by `biplane backup`) that the cluster was restored
    /// from; `None` if it began empty.
    pub origin: Option<u64>,
    /// A random id. `None` until a majority has confirmed it, and in the data of older releases.
    pub id: Option<u64>,
}

/// The result of [`History::compare`]: two nodes or data folders have *kinship* if they belong to
/// the same history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kinship {
    /// The history is the same. The data may still differ, because two copies of a data folder can
    /// each get different writes within one history.
    Same,
    /// The histories differ.
    Other,
    /// An id is missing, so the caller needs other evidence.
    Unknown,
}

impl History {
    /// Returns the history for a stored record that has an id field but no origin.
    pub fn with_id(id: Option<u64>) -> Self {
        Self { origin: None, id }
    }

    /// Compares by id if both ids are known. Otherwise different origins prove different histories,
    /// but equal origins prove nothing, because the same saved data can be restored twice.
    pub fn compare(self, other: Self) -> Kinship {
        match self.id.zip(other.id) {
            Some((own, theirs)) if own == theirs => Kinship::Same,
            None if self.origin == other.origin => Kinship::Unknown,
            _ => Kinship::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_ids_make_one_history() {
        let of = |origin, id| History { origin, id };
        let production = of(Some(1), Some(7));
        for (other, expected) in [
            (production, Kinship::Same),
            (of(None, Some(7)), Kinship::Same),
            (of(Some(1), Some(8)), Kinship::Other),
            (of(None, None), Kinship::Other),
            (of(Some(1), None), Kinship::Unknown),
        ] {
            assert_eq!(production.compare(other), expected);
            assert_eq!(other.compare(production), expected);
        }
    }
}
