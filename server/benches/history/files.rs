//! What the rows do to a node's files from outside.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};

/// Partition 0 of the first topic, in a data folder.
const FIRST_PARTITION: &str = "streams/0/topics/0/partitions/0";

/// A running node may remove any of them.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let expand = |path: PathBuf| {
        if path.is_dir() {
            files_below(&path)
        } else {
            vec![path]
        }
    };
    entries.map(|entry| entry.path()).flat_map(expand).collect()
}

/// Takes the files below `folder`, and no others, out of the page cache.
pub(crate) fn make_cold(folder: &Path) {
    for file in files_below(folder).iter().flat_map(File::open) {
        file.sync_data().expect("a sync");
        fadvise(&file, 0, None, Advice::DontNeed).expect("advice");
    }
}

pub(crate) fn allocated_bytes(folder: &Path) -> u64 {
    let files = files_below(folder).into_iter().flat_map(fs::metadata);
    files.map(|file| 512 * file.blocks()).sum()
}

/// Returns the segment files of the first partition, oldest first.
pub(crate) fn segments(data: &Path) -> Vec<PathBuf> {
    let is_segment = |path: &PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy();
        let stem = name.strip_suffix(".log");
        stem.is_some_and(|stem| stem.parse::<u64>().is_ok())
    };
    let mut paths = files_below(&data.join(FIRST_PARTITION));
    paths.retain(is_segment);
    paths.sort();
    paths
}

/// Changes a byte in the first batch of the first partition.
pub(crate) fn damage_oldest_batch(data: &Path) {
    const POSITION: u64 = 1000;
    let path = &segments(data)[0];
    let file = File::options().read(true).write(true).open(path);
    let file = file.expect("a segment");
    let mut byte = [0];
    file.read_exact_at(&mut byte, POSITION).expect("a byte");
    file.write_all_at(&[!byte[0]], POSITION).expect("a write");
}

/// Gives each batch of the first partition, which has one segment and one message in each batch,
/// a segment of its own. By size, a node rolls at 1 MiB at the earliest.
pub(crate) fn split_segment(data: &Path, batch_bytes: u64) {
    let folder = data.join(FIRST_PARTITION);
    let whole = fs::read(&segments(data)[0]).expect("a segment");
    for path in files_below(&folder) {
        let name = path.file_name().expect("a name").to_string_lossy();
        if name.starts_with("segments.") || name.ends_with(".index") {
            fs::remove_file(&path).expect("a file that the node rebuilds");
        }
    }
    for (offset, batch) in whole.chunks(batch_bytes as usize).enumerate() {
        fs::write(folder.join(format!("{offset:020}.log")), batch).expect("a segment");
    }
}
