//! Tries keys on a few messages of the segment files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use biplane_partition_plane::cipher::{self, HEAD_BYTES};
use biplane_partition_plane::segments::{INDEX_ENTRY_BYTES, IndexEntry};
use biplane_wire::FRAME_SIZE_MAX_LIMIT;

use super::aes::Key;

/// Messages that a key must fail on before the others are left untried.
const SAMPLES_MAX: usize = 256;

/// The keys that decrypt any of the messages that are tried; `None` when there is none. What
/// cannot be read is passed over: recovery deals with it.
pub(super) fn decrypting<'a>(keys: &'a [Key], folder: &Path) -> Option<Vec<&'a Key>> {
    let partitions = numbered(folder.join("streams"))
        .flat_map(|stream| numbered(stream.join("topics")))
        .flat_map(|topic| numbered(topic.join("partitions")));
    let logs = partitions.flat_map(entries);
    let logs = logs.filter(|path| path.extension().is_some_and(|it| it == "log"));
    let results = logs.flat_map(|log| {
        // Apache Iggy lets an operator turn encryption on in the middle of a segment.
        let positions = [Some(0), last_indexed(&log)].into_iter().flatten();
        positions.filter_map(move |at| key_of(keys, &first_message(&log, at)?))
    });
    let mut results = results.take(SAMPLES_MAX).peekable();
    results.peek()?;
    let mut found = BTreeSet::new();
    for number in results.flatten() {
        found.insert(number);
        if found.len() == keys.len() {
            break;
        }
    }
    Some(found.into_iter().map(|number| &keys[number]).collect())
}

/// Which of the keys decrypts a batch, if any does; `None` if the batch says nothing about keys.
pub(super) fn key_of(keys: &[Key], batch: &[u8]) -> Option<Option<usize>> {
    for (number, key) in keys.iter().enumerate() {
        if cipher::decrypts_first(key, batch)? {
            return Some(Some(number));
        }
    }
    Some(None)
}

fn entries(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.map_while(Result::ok).map(|entry| entry.path())
}

/// Quarantined directories have a suffix behind their number.
fn numbered(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    entries(folder).filter(|path| path.extension().is_none())
}

fn last_indexed(log: &Path) -> Option<u64> {
    let index = File::open(log.with_extension("index")).ok()?;
    let (size, mut entry) = (INDEX_ENTRY_BYTES as u64, [0; INDEX_ENTRY_BYTES]);
    let last = (index.metadata().ok()?.len() / size).checked_sub(1)?;
    index.read_exact_at(&mut entry, last * size).ok()?;
    Some(IndexEntry::decode_all(&entry).first()?.position)
}

/// The batch at `position`, up to the end of its first message.
fn first_message(log: &Path, position: u64) -> Option<Vec<u8>> {
    let (file, mut head) = (File::open(log).ok()?, [0; HEAD_BYTES]);
    file.read_exact_at(&mut head, position).ok()?;
    let end = cipher::first_message_end(&head).filter(|it| *it <= FRAME_SIZE_MAX_LIMIT as usize)?;
    let mut bytes = vec![0; end];
    file.read_exact_at(&mut bytes, position).ok()?;
    Some(bytes)
}
