//! Reads the folders of partitions for the compressor.

use std::io;

use biplane_journal::{DiskPath, ReadFileError};
use biplane_partition_plane::offline::sealed_segments;

use super::super::FileView;
use super::super::execute::Files;
use super::super::view::list_stored;
use super::changes::{LEVELS, Partition};
use super::choice::{self, Job};

/// What a scan has found in one partition.
#[derive(Debug, Default)]
pub(super) struct Scan {
    pub(super) jobs: Vec<Job>,
    /// See [`choice::saved_bytes`].
    pub(super) saved: Option<i64>,
}

/// Without `compresses`, only folds count as jobs.
pub(super) fn partition(
    view: &FileView,
    partition: Partition,
    compresses: bool,
) -> Result<Scan, ReadFileError> {
    let folder = partition.folder();
    let files = view.segments(&folder)?;
    let saved = choice::saved_bytes(&files);
    // Most of a large number of partitions have never filled a segment.
    if files.len() < 2 && saved.is_none() {
        return Ok(Scan::default());
    }
    let sealed = sealed_segments(view, &folder)?;
    let jobs = choice::jobs(partition, &files, &sealed, compresses);
    Ok(Scan { jobs, saved })
}

/// Whether a partition's folder has a compressed or a temporary file. This reads only names.
pub(super) fn has_files_of_layer(files: &Files, partition: Partition) -> io::Result<bool> {
    let entries = list_stored(&files.real(&partition.folder()))?;
    Ok(entries.iter().any(|entry| entry.name.contains(".zst")))
}

/// Returns the ids that have a folder below those in `parents`: of streams, topics or partitions.
pub(super) fn ids_below(files: &Files, parents: &[u32]) -> io::Result<Vec<u32>> {
    let mut folder = files.real(&DiskPath::root());
    for (level, id) in LEVELS.into_iter().zip(parents) {
        folder.extend([level, &id.to_string()]);
    }
    let entries = list_stored(&folder.join(LEVELS[parents.len()]))?;
    let ids = entries.iter().filter_map(|entry| entry.name.parse().ok());
    Ok(ids.collect())
}
