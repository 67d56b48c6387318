//! Stores writes by file, merged so that a busy file needs few of them.

use std::collections::BTreeMap;
use std::ops::Range;

use biplane_journal::{Chunk, DiskOp, DiskPath, ReadBytes};

use crate::format::{paths, removal};

/// Consecutive bytes of a file.
#[derive(Debug, Clone)]
struct Run {
    offset: u64,
    bytes: Vec<u8>,
}

impl Run {
    fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }

    fn overlaps(&self, range: &Range<u64>) -> bool {
        self.offset < range.end && range.start < self.end()
    }
}

/// Copies `bytes` to the index `at` of `target`, which grows as a file would.
fn overwrite(target: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    target.resize(target.len().max(at), 0);
    let (over, beyond) = bytes.split_at(bytes.len().min(target.len() - at));
    target[at..at + over.len()].copy_from_slice(over);
    target.extend_from_slice(beyond);
}

/// The writes to some files. Where two runs of a file overlap, the later one counts.
///
/// The bytes are copies, because a chunk would keep the whole frame of a request in memory.
#[derive(Debug, Default)]
pub(super) struct Writes(BTreeMap<DiskPath, Vec<Run>>);

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &DiskPath> {
        self.0.keys()
    }

    pub(super) fn put(&mut self, path: &DiskPath, offset: u64, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let runs = self.0.entry(path.clone()).or_default();
        let end = offset + bytes.len() as u64;
        let touches = |run: &&mut Run| run.offset < end && offset <= run.end();
        // Only the last run that these bytes touch may take them, or a later one would hide them.
        match runs.iter_mut().rev().find(touches) {
            Some(run) if run.offset <= offset => {
                overwrite(&mut run.bytes, (offset - run.offset) as usize, bytes);
            }
            _ => runs.push(Run {
                offset,
                bytes: bytes.to_vec(),
            }),
        }
    }

    pub(super) fn put_chunks(&mut self, path: &DiskPath, mut offset: u64, data: &[Chunk]) {
        for slice in data.iter().flat_map(Chunk::slices) {
            self.put(path, offset, slice);
            offset += slice.len() as u64;
        }
    }

    /// Adds the writes that `other` has for one file.
    pub(super) fn copy_file(&mut self, path: &DiskPath, other: &Self) {
        for run in other.runs(path) {
            self.put(path, run.offset, &run.bytes);
        }
    }

    fn runs(&self, path: &DiskPath) -> &[Run] {
        self.0.get(path).map_or(&[], Vec::as_slice)
    }

    /// Returns the unsynced writes that put the bytes of one file in place.
    pub(super) fn ops_of<'a>(&'a self, path: &'a DiskPath) -> impl Iterator<Item = DiskOp> + 'a {
        self.runs(path).iter().map(|run| {
            let data = vec![Chunk::Bytes(run.bytes[..].into())];
            paths::write(path.clone(), run.offset, data, false)
        })
    }

    pub(super) fn ops(&self) -> impl Iterator<Item = DiskOp> + '_ {
        self.files().flat_map(|path| self.ops_of(path))
    }

    /// Returns a file whose writes would undo the effect of `op` if they were applied after it.
    pub(super) fn conflicting_file(&self, op: &DiskOp) -> Option<&DiskPath> {
        if self.0.is_empty() {
            return None;
        }
        match op {
            DiskOp::Write {
                path, offset, data, ..
            } => {
                let (file, runs) = self.0.get_key_value(path)?;
                let range = *offset..offset + Chunk::total(data);
                let overlaps = !range.is_empty() && runs.iter().any(|run| run.overlaps(&range));
                overlaps.then_some(file)
            }
            DiskOp::Read { .. }
            | DiskOp::Sync { .. }
            | DiskOp::SyncDir { .. }
            | DiskOp::CreateDirs { .. } => None,
            _ if removal::is_removal(op) => self.files().find(|file| removal::removes(op, file)),
            // It replaces or truncates a file.
            _ => self.0.get_key_value(op.path()).map(|(file, _)| file),
        }
    }

    /// Adds the bytes that lie in the range of a read of the file `path`.
    pub(super) fn add_to_patch(&self, path: &DiskPath, patch: &mut ReadPatch) {
        let range = patch.range.clone();
        for run in self.runs(path).iter().filter(|run| run.overlaps(&range)) {
            let (start, end) = (run.offset.max(range.start), run.end().min(range.end));
            let bytes = &run.bytes[(start - run.offset) as usize..(end - run.offset) as usize];
            patch.runs.push(Run {
                offset: start - range.start,
                bytes: bytes.to_vec(),
            });
        }
    }
}

/// The pending bytes in the range of one read. The file may lack them: it has not got them yet, or
/// the operating system has dropped them after a failed write to the device.
#[derive(Debug)]
pub(super) struct ReadPatch {
    range: Range<u64>,
    /// Their offsets count from the start of the range.
    runs: Vec<Run>,
}

impl ReadPatch {
    pub(super) fn new(range: Range<u64>) -> Self {
        let runs = Vec::new();
        Self { range, runs }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn apply(&self, read: &mut ReadBytes) {
        let is_in_place = |run: &Run| {
            let found = read.as_bytes().get(run.offset as usize..run.end() as usize);
            found == Some(&run.bytes[..])
        };
        if !self.runs.iter().all(is_in_place) {
            let mut bytes = read.as_bytes().to_vec();
            for run in &self.runs {
                overwrite(&mut bytes, run.offset as usize, &run.bytes);
            }
            *read = ReadBytes::copy_of(&bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_three_writes_read_back_as_from_a_file() {
        let path = DiskPath::new("file").unwrap();
        let ranges = (0..5).flat_map(|at| (1..4).map(move |len| (at, len)));
        let ranges: Vec<(usize, usize)> = ranges.collect();
        let count = ranges.len();
        for choice in 0..count.pow(3) {
            let (mut writes, mut file) = (Writes::default(), vec![9; 2]);
            for value in 1..=3 {
                let (at, len) = ranges[choice / count.pow(u32::from(value) - 1) % count];
                writes.put(&path, at as u64, &vec![value; len]);
                overwrite(&mut file, at, &vec![value; len]);
            }
            let mut patch = ReadPatch::new(1..100);
            writes.add_to_patch(&path, &mut patch);
            let mut read = ReadBytes::copy_of(&[9]);
            patch.apply(&mut read);
            assert_eq!(read.as_bytes(), &file[1..], "choice {choice}");
        }
    }
}
