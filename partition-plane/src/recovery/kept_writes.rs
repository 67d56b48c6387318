//! Preserves writes from the redo files whose partition folder is missing at startup, for example
//! because its disk is not mounted.
//!
//! Startup empties the redo files, which may have the only copy of acknowledged prepares. So these
//! *kept writes* move to one file for each partition, until a later startup finds the folder again:
//!
//! ```text
//!   entries: path length 8 | path | data length 8 | data | offset 8;  then XXH3 8
//! ```
//!
//! Each file has a *flag file* at the top of the data folder, which contains the path of one of the
//! partition's prepare logs. The flag file is written after the file and removed before it, so that
//! startup notices a missing file.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{Chunk, DiskError, DiskOp, DiskPath, DiskView, Replay};
use biplane_wire::xxh3;

use super::scan;
use crate::format::paths;
use crate::format::removal::{self, RemovalReason};

/// The result of [`kept_writes`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct KeptWrites {
    /// Whether some writes are lost. If so, the host must mark the node as amnesic before it runs
    /// the steps.
    pub is_damaged: bool,
    /// The files that are damaged or missing.
    pub damaged: Vec<DiskPath>,
    /// The disk ops to run in order, before the redo files are emptied and before any plane opens.
    pub steps: Vec<DiskOp>,
    /// The disk ops that write the flag files. The host runs them after the steps, if it has
    /// enabled [the feature](crate::Features::file_records) that records which files must exist.
    pub records: Vec<DiskOp>,
}

impl KeptWrites {
    fn add_damaged(&mut self, file: &DiskPath) {
        self.is_damaged = true;
        self.damaged.push(file.clone());
    }

    fn add_flag_file(&mut self, file: &DiskPath, log: &DiskPath) {
        let write = paths::replace(paths::kept_writes_flag_file(file), log.as_str());
        self.records.push(write);
    }

    fn remove_flag_file(&mut self, file: &DiskPath) {
        self.steps.extend([
            removal::discard(paths::kept_writes_flag_file(file)),
            paths::sync_dir(DiskPath::root()),
        ]);
    }
}

/// Plans to apply kept writes to the folders that have returned, and to keep the writes from the
/// redo files (`replay`) whose folders are missing. It only reads `disk`, and blocks on it.
///
/// # Errors
///
/// Fails if the kept writes cannot be read.
pub fn kept_writes(replay: &Replay, disk: &dyn DiskView) -> Result<KeptWrites, DiskError> {
    let mut plan = KeptWrites::default();
    for entry in disk.list(&DiskPath::root())? {
        // The data folder may also have a user's files, so the name must be a partition folder's.
        if let Some(name) = entry.name.strip_suffix(paths::KEPT_WRITES_FLAG_SUFFIX)
            && name.starts_with("streams-")
            // A partition applies its kept commits itself.
            && !name.ends_with(paths::KEPT_COMMITS_SUFFIX)
            && let Ok(file) = paths::kept_writes_dir().join(name)
            && !entry.is_dir
            && disk.len(&file)?.is_none()
        {
            check_missing(&file, disk, &mut plan)?;
        }
    }
    for entry in disk.list(&paths::kept_writes_dir())? {
        if let Ok(file) = paths::kept_writes_dir().join(&entry.name)
            && !entry.name.ends_with(".tmp")
            && !entry.name.ends_with(paths::KEPT_COMMITS_SUFFIX)
        {
            put_back(file, disk, &mut plan)?;
        }
    }
    let mut kept: BTreeMap<DiskPath, (&DiskPath, Vec<u8>)> = BTreeMap::new();
    // The orphans are the writes to files that do not exist.
    for (path, writes) in replay.orphans() {
        if let Some(folder) = missing_folder(path, disk)? {
            let (_, bytes) = kept.entry(folder).or_insert((path, Vec::new()));
            for (offset, data) in writes {
                encode(path, *offset, data, bytes);
            }
        }
    }
    for (folder, (log, mut bytes)) in kept {
        let file = paths::kept_writes(&folder);
        bytes.extend(xxh3(&bytes).to_le_bytes());
        plan.add_flag_file(&file, log);
        plan.steps.push(DiskOp::CreateDirs {
            path: paths::kept_writes_dir(),
        });
        plan.steps.push(paths::replace(file, bytes));
    }
    Ok(plan)
}

/// Returns the partition folder of a prepare log or its witness, if that folder is missing.
fn missing_folder(path: &DiskPath, disk: &dyn DiskView) -> Result<Option<DiskPath>, DiskError> {
    let Some(folder) = path.parent().and_then(|prepares| prepares.parent()) else {
        return Ok(None);
    };
    Ok(disk.list(&folder)?.is_empty().then_some(folder))
}

/// Handles a flag file whose `file` is missing. That is a loss only once the prepare log has
/// returned: a deleted partition no longer needs the writes, and the log of a later partition with
/// the same ids has another path.
fn check_missing(
    file: &DiskPath,
    disk: &dyn DiskView,
    plan: &mut KeptWrites,
) -> Result<(), DiskError> {
    let text = scan::read(disk, &paths::kept_writes_flag_file(file), 0, u64::MAX)?;
    if let Ok(log) = DiskPath::new(&String::from_utf8_lossy(&text))
        && !text.is_empty()
    {
        if missing_folder(&log, disk)?.is_some() {
            return Ok(());
        }
        if disk.len(&log)?.is_some() {
            plan.add_damaged(file);
        }
    }
    plan.remove_flag_file(file);
    Ok(())
}

/// Plans to apply and then remove one file of kept writes, unless its folder is still missing.
fn put_back(file: DiskPath, disk: &dyn DiskView, plan: &mut KeptWrites) -> Result<(), DiskError> {
    let bytes = scan::read(disk, &file, 0, u64::MAX)?;
    let Some(writes) = decode(&bytes) else {
        quarantine(file, &bytes, plan);
        return Ok(());
    };
    if let Some(first) = writes.first()
        && missing_folder(first.path(), disk)?.is_some()
    {
        if disk.len(&paths::kept_writes_flag_file(&file))?.is_none() {
            plan.add_flag_file(&file, first.path());
        }
        return Ok(());
    }
    let mut written = BTreeSet::new();
    for write in writes {
        if disk.len(write.path())?.is_some() {
            written.insert(write.path().clone());
            plan.steps.push(write);
        }
    }
    // The logs must be durable before the only other copy is removed.
    plan.steps
        .extend(written.into_iter().map(|path| DiskOp::Sync { path }));
    plan.remove_flag_file(&file);
    plan.steps.extend([
        removal::discard(file),
        paths::sync_dir(paths::kept_writes_dir()),
    ]);
    Ok(())
}

/// Plans to quarantine a damaged file. The file leaves its folder, which then has only files that a
/// start can apply.
fn quarantine(file: DiskPath, bytes: &[u8], plan: &mut KeptWrites) {
    let name = format!("{}.{:016x}.fenced", file.name(), xxh3(bytes));
    plan.add_damaged(&file);
    plan.remove_flag_file(&file);
    plan.steps.extend([
        match DiskPath::new(&name) {
            Ok(fenced) => RemovalReason::Damaged.move_away(file, fenced),
            // The name is too long, so no node can have written this file.
            Err(_) => removal::discard(file),
        },
        paths::sync_dir(DiskPath::root()),
        paths::sync_dir(paths::kept_writes_dir()),
    ]);
}

pub(crate) fn encode(path: &DiskPath, offset: u64, data: &[Chunk], out: &mut Vec<u8>) {
    out.extend((path.as_str().len() as u64).to_le_bytes());
    out.extend(path.as_str().as_bytes());
    out.extend(Chunk::total(data).to_le_bytes());
    out.extend(data.iter().flat_map(Chunk::slices).flatten());
    out.extend(offset.to_le_bytes());
}

pub(crate) fn decode(bytes: &[u8]) -> Option<Vec<DiskOp>> {
    let (mut rest, checksum) = bytes.split_last_chunk::<8>()?;
    if xxh3(rest).to_le_bytes() != *checksum {
        return None;
    }
    let mut writes = Vec::new();
    while !rest.is_empty() {
        let path = DiskPath::new(str::from_utf8(take_bytes(&mut rest)?).ok()?).ok()?;
        let data = Chunk::from(take_bytes(&mut rest)?.to_vec());
        writes.push(paths::write(
            path,
            take_number(&mut rest)?,
            vec![data],
            false,
        ));
    }
    Some(writes)
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?))
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_number(rest)?).ok()?;
    rest.split_off(..len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_read_back_unless_a_byte_has_changed() {
        let mut bytes = Vec::new();
        encode(
            &paths::kept_writes_dir(),
            7,
            &[Chunk::from(vec![1, 2])],
            &mut bytes,
        );
        bytes.extend(xxh3(&bytes).to_le_bytes());
        let writes = decode(&bytes).unwrap();
        assert!(
            matches!(&writes[..], [DiskOp::Write { offset: 7, data, .. }]
            if data[0].slices()[0] == [1, 2])
        );
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            assert!(decode(&changed).is_none());
        }
    }
}
