//! Writes of the redo files whose partition folder is missing, as on a disk that is not mounted.
//!
//! A start empties the redo files, which may hold the only copy of acknowledged prepares. So such
//! writes wait in one file for each partition, until a start finds the folder again:
//!
//! ```text
//!   entries: path length 8 | path | data length 8 | data | offset 8;  then XXH3 8
//! ```

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{Chunk, DiskError, DiskOp, DiskPath, DiskView, Replay};
use biplane_wire::xxh3;

use super::scan;
use crate::format::{paths, removal};

/// The result of [`kept_writes`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct KeptWrites {
    /// Some are lost. Before the steps, the host must mark the node as one that has forgotten.
    pub is_damaged: bool,
    /// To be executed in order, before the group commit and any plane open.
    pub steps: Vec<DiskOp>,
}

/// Plans to put kept writes into the folders that are back, and to keep the writes of `replay`
/// whose folders are missing. Blocks on the disk.
///
/// # Errors
///
/// The kept writes cannot be read.
pub fn kept_writes(replay: &Replay, view: &dyn DiskView) -> Result<KeptWrites, DiskError> {
    let mut plan = KeptWrites::default();
    for entry in view.list(&paths::kept_folder())? {
        if let Ok(file) = paths::kept_folder().join(&entry.name)
            && !entry.name.ends_with(".tmp")
        {
            put_back(file, view, &mut plan)?;
        }
    }
    let mut kept: BTreeMap<DiskPath, Vec<u8>> = BTreeMap::new();
    for (path, writes) in replay.orphans() {
        if let Some(folder) = missing_folder(path, view)? {
            let bytes = kept.entry(folder).or_default();
            for (offset, data) in writes {
                encode(path, *offset, data, bytes);
            }
        }
    }
    for (folder, mut bytes) in kept {
        bytes.extend(xxh3(&bytes).to_le_bytes());
        plan.steps.push(DiskOp::CreateDirs {
            path: paths::kept_folder(),
        });
        plan.steps
            .push(paths::replace(paths::kept_writes(&folder), bytes));
    }
    Ok(plan)
}

/// The partition folder of a prepare log or its witness, if it is missing.
fn missing_folder(path: &DiskPath, view: &dyn DiskView) -> Result<Option<DiskPath>, DiskError> {
    let Some(folder) = path.parent().and_then(|prepares| prepares.parent()) else {
        return Ok(None);
    };
    Ok(view.list(&folder)?.is_empty().then_some(folder))
}

fn put_back(file: DiskPath, view: &dyn DiskView, plan: &mut KeptWrites) -> Result<(), DiskError> {
    let writes = decode(&scan::read(view, &file, 0, u64::MAX)?);
    plan.is_damaged |= writes.is_none();
    let writes = writes.unwrap_or_default();
    if let Some(first) = writes.first()
        && missing_folder(first.path(), view)?.is_some()
    {
        return Ok(());
    }
    let mut written = BTreeSet::new();
    for write in writes {
        if view.len(write.path())?.is_some() {
            written.insert(write.path().clone());
            plan.steps.push(write);
        }
    }
    plan.steps
        .extend(written.into_iter().map(|path| DiskOp::Sync { path }));
    plan.steps.extend([
        removal::discard(file),
        paths::sync_dir(paths::kept_folder()),
    ]);
    Ok(())
}

fn encode(path: &DiskPath, offset: u64, data: &[Chunk], out: &mut Vec<u8>) {
    out.extend((path.as_str().len() as u64).to_le_bytes());
    out.extend(path.as_str().as_bytes());
    out.extend(Chunk::total(data).to_le_bytes());
    out.extend(data.iter().flat_map(Chunk::slices).flatten());
    out.extend(offset.to_le_bytes());
}

fn decode(bytes: &[u8]) -> Option<Vec<DiskOp>> {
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
            &paths::kept_folder(),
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
