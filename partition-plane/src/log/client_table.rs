//! A flat table with one row for each client of a partition.
//!
//! Every send looks its client up, and the tables of a thousand partitions do not fit the CPU
//! cache. A B-tree of 16-byte ids would miss the cache at each level. Here a lookup searches a
//! short array of two-byte hashes, and then reads one row.

use std::collections::BTreeMap;

use biplane_wire::{ClientId, prefetch};

/// A search reads only a small part of more hashes than this.
const PREFETCHED_HASHES_MAX: usize = 256;

/// The rows are in the order of their hashes, which means nothing to a caller.
#[derive(Debug, Clone)]
pub(super) struct ClientTable<R> {
    /// The hash of each row's client id, ascending. Clients with equal hashes are adjacent.
    hashes: Vec<u16>,
    rows: Vec<(ClientId, R)>,
}

impl<R> Default for ClientTable<R> {
    fn default() -> Self {
        Self {
            hashes: Vec::new(),
            rows: Vec::new(),
        }
    }
}

impl<R> From<BTreeMap<ClientId, R>> for ClientTable<R> {
    fn from(rows: BTreeMap<ClientId, R>) -> Self {
        let mut rows = Vec::from_iter(rows);
        rows.sort_unstable_by_key(|(client, _)| hash_of(*client));
        let hashes = rows.iter().map(|(client, _)| hash_of(*client)).collect();
        Self { hashes, rows }
    }
}

fn hash_of(ClientId(id): ClientId) -> u16 {
    let folded = id as u64 ^ (id >> 64) as u64;
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16
}

impl<R> ClientTable<R> {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the index of the client's row, or else the index at which to insert it.
    fn find(&self, client: ClientId) -> Result<usize, usize> {
        let hash = hash_of(client);
        let first = self.hashes.partition_point(|other| *other < hash);
        let mut same_hash = (first..self.len()).take_while(|at| self.hashes[*at] == hash);
        same_hash.find(|at| self.rows[*at].0 == client).ok_or(first)
    }

    pub(super) fn get(&self, client: ClientId) -> Option<&R> {
        self.find(client).ok().map(|at| &self.rows[at].1)
    }

    pub(super) fn get_mut(&mut self, client: ClientId) -> Option<&mut R> {
        self.find(client).ok().map(|at| &mut self.rows[at].1)
    }

    /// Adds or replaces the client's row.
    pub(super) fn insert(&mut self, client: ClientId, row: R) {
        match self.find(client) {
            Ok(at) => self.rows[at].1 = row,
            Err(at) => {
                // Doubling would leave up to half of the memory of every partition's table unused.
                if self.rows.len() == self.rows.capacity() {
                    self.rows.reserve_exact(1 + self.len() / 4);
                }
                self.hashes.insert(at, hash_of(client));
                self.rows.insert(at, (client, row));
            }
        }
    }

    /// Removes and returns the row with the lowest `age`. The lowest client id breaks a tie, so
    /// that all replicas remove the same row.
    pub(super) fn remove_oldest(&mut self, age: impl Fn(&R) -> u64) -> Option<R> {
        let rows = self.rows.iter().enumerate();
        let (at, _) = rows.min_by_key(|(_, (client, row))| (age(row), *client))?;
        self.hashes.remove(at);
        Some(self.rows.remove(at).1)
    }

    /// Returns the rows in ascending client order.
    pub(super) fn sorted(&self) -> impl ExactSizeIterator<Item = &(ClientId, R)> {
        let mut rows = Vec::from_iter(&self.rows);
        rows.sort_unstable_by_key(|(client, _)| *client);
        rows.into_iter()
    }

    pub(super) fn prefetch(&self) {
        if self.len() <= PREFETCHED_HASHES_MAX {
            prefetch::value(&self.hashes[..]);
        }
    }

    pub(super) fn prefetch_row(&self, client: ClientId) {
        let hash = hash_of(client);
        let first = self.hashes.partition_point(|other| *other < hash);
        prefetch::optional(self.rows.get(first));
    }
}

#[cfg(test)]
mod tests {
    use biplane_vsr::Prng;

    use super::*;

    #[test]
    fn it_behaves_like_an_ordered_map_also_with_equal_hashes() {
        let mut table = ClientTable::default();
        let mut model = BTreeMap::new();
        let mut prng = Prng::new(1);
        for _ in 0..2_000 {
            // Ids whose halves differ in the same bits have the same hash.
            let (hashed, half) = (u128::from(prng.up_to(7)), u128::from(prng.up_to(7)));
            let client = ClientId((half << 64) | (half ^ hashed));
            assert_eq!(table.get(client), model.get(&client));
            if prng.up_to(2) > 0 {
                let age = prng.up_to(3);
                table.insert(client, age);
                model.insert(client, age);
            } else {
                let oldest = model.iter().min_by_key(|(_, age)| **age).map(|it| *it.0);
                let expected = oldest.and_then(|client| model.remove(&client));
                assert_eq!(table.remove_oldest(|age| *age), expected);
            }
            assert!(table.sorted().copied().eq(model.clone()));
            if prng.up_to(99) == 0 {
                table = model.clone().into();
            }
        }
    }
}
