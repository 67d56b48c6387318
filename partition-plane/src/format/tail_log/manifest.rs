//! The manifest of the tail log: which files exist, and how many bytes of each are synced. Without
//! it, startup could not notice that a file was deleted or truncated.
//!
//! ```text
//! name   streams/tail.manifest
//! entry  number of the file 8 | its salt 8 | synced length 8 | XXH3 8
//! ```
//!
//! The numbers are sizes in bytes.
//!
//! Zeros follow the entries, so appending an entry does not change the file's length. Each entry is
//! valid by itself, and a reader skips one that does not verify. So a torn or damaged manifest has
//! less information, but never wrong information.

use std::collections::BTreeMap;

use biplane_journal::DiskPath;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Name;
use crate::format::checkpoint::take;

const ENTRY_BYTES: usize = 32;
const BLOCK_BYTES: usize = 4096;
const SEED: u64 = u64::from_le_bytes(*b"bipltam1");

/// The synced length of each file.
pub(crate) type Lengths = BTreeMap<Name, u64>;

pub(crate) fn path() -> DiskPath {
    let path = super::folder().join("tail.manifest");
    path.expect("letters and a dot")
}

pub(crate) fn encode<'a>(entries: impl IntoIterator<Item = (&'a Name, &'a u64)>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, len) in entries {
        let fields = [name.number, name.salt, *len].map(u64::to_le_bytes);
        bytes.extend(fields.as_flattened());
        bytes.extend(xxh3_64_with_seed(fields.as_flattened(), SEED).to_le_bytes());
    }
    bytes
}

/// Returns the length of a new file with `used` bytes of entries. At least half of it is free.
pub(crate) fn file_len(used: usize) -> usize {
    (2 * used).next_multiple_of(BLOCK_BYTES)
}

/// Returns the highest synced length that an intact entry gives for each file.
pub(crate) fn decode(file: &[u8]) -> Lengths {
    let mut lengths = Lengths::new();
    for (name, len) in file.chunks(ENTRY_BYTES).filter_map(decode_entry) {
        let longest = lengths.entry(name).or_default();
        *longest = len.max(*longest);
    }
    lengths
}

fn decode_entry(entry: &[u8]) -> Option<(Name, u64)> {
    let rest = &mut &*entry;
    let mut word = || take(rest).map(u64::from_le_bytes);
    let (number, salt, len, checksum) = (word()?, word()?, word()?, word()?);
    let is_intact = checksum == xxh3_64_with_seed(&entry[..ENTRY_BYTES - 8], SEED);
    is_intact.then_some((Name { number, salt }, len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_byte_costs_only_its_entry() {
        let name = Name { number: 7, salt: 9 };
        let mut file = encode([(&name, &100), (&name, &200)]);
        file.resize(3 * ENTRY_BYTES, 0);
        for position in 0..file.len() {
            let mut changed = file.clone();
            changed[position] ^= 0x40;
            let left = [200, 100, 200][position / ENTRY_BYTES];
            assert_eq!(decode(&changed), [(name, left)].into());
        }
    }
}
