//! Finds the quarantine folders (`{partition}.fenced.{n}`) that the node may later delete by
//! itself.
//!
//! A power cut just after the start of a new segment can tear the segment before it, and recovery
//! then quarantines the later ones. The peers usually have the same messages, so that *torn folder*
//! can be deleted once the replica has fetched the messages at its offsets again. Every other
//! quarantine folder is left to the operator.

use std::collections::BTreeSet;
use std::ops::Range;

use biplane_journal::{DiskOp, DiskPath, DiskView};
use biplane_wire::PartitionKey;

use super::{Recovered, scan};
use crate::format::paths::Paths;
use crate::format::removal;
use crate::format::segments::{self, Segment};
use crate::format::walk::Walk;

/// A quarantine folder that contains only what followed a torn write.
#[derive(Debug)]
pub(crate) struct TornFolder {
    pub(crate) path: DiskPath,
    /// Ranges that include the offset of every message in the folder.
    pub(crate) offsets: Vec<Range<u64>>,
}

/// Warns that the node will not delete this quarantine folder.
pub(crate) fn log_kept(path: &DiskPath) {
    tracing::warn!(%path, "a quarantined folder stays until an operator deletes it");
}

/// Returns the partition id in the name of a quarantine folder.
pub(super) fn partition_of(name: &str) -> Option<u32> {
    name.split_once(".fenced.")?.0.parse().ok()
}

/// Finds the quarantine folders of many partitions. It caches the last directory listing, which
/// consecutive partitions of one topic share.
#[derive(Default)]
pub(crate) struct QuarantineScanner {
    parent: Option<DiskPath>,
    folders: Vec<DiskPath>,
}

impl QuarantineScanner {
    /// Returns a partition's torn folders, including the one that the fixups in `found`, the result
    /// of its recovery, will create. Logs a warning for each of its other quarantine folders.
    pub(crate) fn torn_folders(
        &mut self,
        key: PartitionKey,
        found: &Recovered,
        disk: &dyn DiskView,
    ) -> Vec<TornFolder> {
        let paths = Paths::new(key);
        self.list(paths.parent(), disk);
        let is_own = |path: &&DiskPath| partition_of(path.name()) == Some(key.partition);
        let earlier = self.folders.iter().filter(is_own);
        let earlier = earlier.map(|path| (path, earlier_offsets(path, key, disk)));
        let created = found.fixups.iter().filter_map(|fixup| match fixup {
            DiskOp::CreateDirs { path } => Some(path),
            _ => None,
        });
        let planned = created.filter(is_own).map(|path| {
            let names = planned_names(path, &found.fixups);
            (path, torn_offsets(&names, paths.dir(), key, disk))
        });
        let mut torn = Vec::new();
        for (path, offsets) in earlier.chain(planned) {
            let path = path.clone();
            match offsets {
                Some(offsets) => torn.push(TornFolder { path, offsets }),
                None => log_kept(&path),
            }
        }
        torn
    }

    fn list(&mut self, parent: DiskPath, disk: &dyn DiskView) {
        if self.parent.as_ref() != Some(&parent) {
            let entries = disk.list(&parent).unwrap_or_default().into_iter();
            let quarantined = entries.filter(|entry| partition_of(&entry.name).is_some());
            self.folders = quarantined
                .flat_map(|entry| parent.join(&entry.name))
                .collect();
            self.parent = Some(parent);
        }
    }
}

/// Returns the names of the files that `fixups` put into `folder`.
fn planned_names<'a>(folder: &DiskPath, fixups: &'a [DiskOp]) -> Vec<&'a str> {
    let targets = fixups.iter().map(removal::target);
    let inside = targets.filter(|path| path.parent().as_ref() == Some(folder));
    inside.map(DiskPath::name).collect()
}

/// Returns the offsets in an existing quarantine folder, or `None` if it is not a torn folder.
fn earlier_offsets(
    folder: &DiskPath,
    key: PartitionKey,
    disk: &dyn DiskView,
) -> Option<Vec<Range<u64>>> {
    let entries = disk.list(folder).ok()?;
    let names: Vec<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
    // An install quarantines diverged segments without their indexes. The peers may lack those
    // messages, so such a folder must stay.
    let has_index = names.iter().any(|name| name.ends_with(".index"));
    if !has_index || entries.iter().any(|entry| entry.is_dir) {
        return None;
    }
    torn_offsets(&names, folder, key, disk)
}

/// Returns the offsets that these files may contain. Returns `None` unless they are readable
/// segments, currently in `folder`, plus at most the truncated end of the segment before them.
fn torn_offsets(
    names: &[&str],
    folder: &DiskPath,
    key: PartitionKey,
    disk: &dyn DiskView,
) -> Option<Vec<Range<u64>>> {
    let mut starts = BTreeSet::new();
    let mut cut_segments = Vec::new();
    for name in names {
        let (digits, kind) = name.split_once('.')?;
        let start: u64 = digits.parse().ok()?;
        if *name == segments::log_name(start) || *name == segments::index_name(start) {
            starts.insert(start);
        } else {
            // `{start}.log.{number}` has the end that was cut off a torn segment.
            kind.strip_prefix("log.")?.parse::<u64>().ok()?;
            cut_segments.push(start);
        }
    }
    let first = *starts.first()?;
    let mut offsets = Vec::new();
    match cut_segments[..] {
        [] => {}
        [start] if start < first => offsets.push(start..first),
        _ => return None,
    }
    while let Some(start) = starts.pop_first() {
        let path = folder.join(&segments::log_name(start)).ok()?;
        let len = disk.len(&path).ok()?.unwrap_or(0);
        match starts.first() {
            _ if len == 0 => {}
            Some(following) => offsets.push(start..*following),
            None => {
                let mut walk = Walk::new(key.partition, Segment::empty(start), len, u64::MAX);
                scan::run_walk(disk, &path, &mut walk, |_, _| {}).ok()?;
                let (whole, _) = walk.finish();
                // `whole` is the segment up to its last good batch, and `next` is the offset after
                // that. One more offset suffices for a torn batch: batches are replicated whole, so
                // a replica with its first message has all of them.
                offsets.push(start..whole.next.saturating_add(u64::from(whole.size < len)));
            }
        }
    }
    Some(offsets)
}
