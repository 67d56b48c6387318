//! Tries keys on a few messages of the segment files.

use std::collections::BTreeSet;
use std::path::Path;

use biplane_journal::{DiskPath, DiskView as _};
use biplane_partition_plane::cipher::{self, HEAD_BYTES};
use biplane_partition_plane::segments::{INDEX_ENTRY_BYTES, IndexEntry};
use biplane_wire::FRAME_SIZE_MAX_LIMIT;

use super::aes::Key;
use crate::driver::storage::file_disk::FileView;

/// Messages that a key must fail on before the others are left untried.
const SAMPLES_MAX: usize = 256;

/// The keys that decrypt any of the messages that are tried; `None` when there is none. What
/// cannot be read is passed over: recovery deals with it.
pub(super) fn decrypting<'a>(keys: &'a [Key], folder: &Path) -> Option<Vec<&'a Key>> {
    let view = &FileView::of(folder);
    let partitions = numbered(view, &DiskPath::root(), "streams")
        .flat_map(|stream| numbered(view, &stream, "topics"))
        .flat_map(|topic| numbered(view, &topic, "partitions"));
    let files = partitions.flat_map(|partition| entries(view, &partition));
    let logs = files.filter(|path| path.name().ends_with(".log"));
    let results = logs.flat_map(|log| {
        // Apache Iggy lets an operator turn encryption on in the middle of a segment.
        let positions = [Some(0), last_indexed(view, &log)].into_iter().flatten();
        positions.filter_map(move |at| key_of(keys, &first_message(view, &log, at)?))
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

fn entries(view: &FileView, folder: &DiskPath) -> Vec<DiskPath> {
    let entries = view.list(folder).unwrap_or_default();
    entries
        .iter()
        .flat_map(|it| folder.join(&it.name))
        .collect()
}

/// Returns the folders in `parent/name`. Quarantined ones have a suffix behind their number.
fn numbered(
    view: &FileView,
    parent: &DiskPath,
    name: &str,
) -> impl Iterator<Item = DiskPath> + use<> {
    let folders = parent.join(name).map(|folder| entries(view, &folder));
    let folders = folders.unwrap_or_default().into_iter();
    folders.filter(|path| !path.name().contains('.'))
}

fn last_indexed(view: &FileView, log: &DiskPath) -> Option<u64> {
    let index = DiskPath::new(&format!("{}index", log.as_str().strip_suffix("log")?)).ok()?;
    let size = INDEX_ENTRY_BYTES as u64;
    let last = (view.len(&index).ok()?? / size).checked_sub(1)?;
    let entry = read_exact(view, &index, last * size, INDEX_ENTRY_BYTES)?;
    Some(IndexEntry::decode_all(&entry).first()?.position)
}

/// The batch at `position`, up to the end of its first message.
fn first_message(view: &FileView, log: &DiskPath, position: u64) -> Option<Vec<u8>> {
    let head: [u8; HEAD_BYTES] = read_exact(view, log, position, HEAD_BYTES)?
        .try_into()
        .ok()?;
    let end = cipher::first_message_end(&head).filter(|it| *it <= FRAME_SIZE_MAX_LIMIT as usize)?;
    read_exact(view, log, position, end)
}

fn read_exact(view: &FileView, path: &DiskPath, position: u64, len: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; len];
    (view.read(path, position, &mut bytes).ok()? == len).then_some(bytes)
}
