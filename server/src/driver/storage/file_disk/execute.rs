//! One disk request on the file system. Each operation keeps the promise written at its
//! [`DiskOp`] variant before it returns.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use biplane_journal::{
    Chunk, DiskCompletion, DiskOp, DiskPath, DiskReply, DiskRequest, QueueId, ReadBuffer,
};
use biplane_partition_plane::QueueClass;
use biplane_wire::{Command, PrepareHeader, Recycler, ReplicaId};

use super::direct::{Direct, read_at};
use super::handles::Handles;
use super::space::ReserveGuard;
use super::sync_meter::{SyncMeter, Synced};
use super::{OwnReplica, disk_error, page_cache, writeback};
use crate::driver::limits::descriptors::retrying;

/// Slices of one vectored write.
const SLICES_MAX: usize = 1024;
/// A flush is this large when it has gathered behind a slow one. The page cache takes it, or the
/// backlog would grow until the backup drops prepares.
const BACKLOG_MIN: usize = 12 << 20;
/// The largest write and read that the node's loop executes itself.
const QUICK_WRITE_MAX: u64 = 64 << 10;
const QUICK_READ_MAX: u32 = 2 << 20;

/// The state of one disk thread.
pub(super) struct Worker {
    root: PathBuf,
    replica: OwnReplica,
    handles: Handles,
    direct: Direct,
    meter: Arc<SyncMeter>,
    guard: Arc<ReserveGuard>,
    /// Of large reads.
    memory: Arc<dyn Recycler>,
}

impl Worker {
    pub(super) fn new(
        root: PathBuf,
        replica: OwnReplica,
        generation: Arc<AtomicU64>,
        handles_max: usize,
        meter: Arc<SyncMeter>,
        guard: Arc<ReserveGuard>,
        memory: Arc<dyn Recycler>,
    ) -> Self {
        Self {
            root,
            replica,
            handles: Handles::new(generation, handles_max),
            direct: Direct::default(),
            meter,
            guard,
            memory,
        }
    }

    /// For a thread without work: a deleted file keeps its space for as long as it is open.
    pub(super) fn idle(&mut self) {
        self.handles.close_stale();
        self.direct.release();
        // Read buffers are freed by other threads, and stay with this one until it collects them.
        mimalloc::collect(false);
    }

    /// Whether `op` writes a few pages and does not wait for the disk.
    pub(super) fn is_small_write(op: &DiskOp) -> bool {
        matches!(op, DiskOp::Write { data, sync: false, .. }
            if (1..=QUICK_WRITE_MAX).contains(&Chunk::total(data)))
    }

    /// Whether `op` only copies to or from the page cache of an open file. A write can still be
    /// held up, which a replica with peers must not risk on its loop.
    pub(super) fn is_quick(&self, op: &DiskOp) -> bool {
        match op {
            DiskOp::Read { path, offset, len } if *len <= QUICK_READ_MAX => {
                let has_all = |file| page_cache::has_all(file, *offset, u64::from(*len));
                self.handles.peek(path).and_then(has_all) == Some(true)
            }
            DiskOp::Write { path, .. } if self.replica.is_alone && Self::is_small_write(op) => {
                self.handles.peek(path).is_some()
            }
            _ => false,
        }
    }

    /// `is_behind` when more requests wait than the disk keeps up with.
    pub(super) fn execute(&mut self, request: DiskRequest, is_behind: bool) -> DiskCompletion {
        let DiskRequest { queue, token, op } = request;
        let (verb, path) = (op.verb(), op.path().clone());
        let result = self.run(op, queue, is_behind);
        DiskCompletion {
            queue,
            token,
            result: result.map_err(|error| disk_error(verb, &path, &error)),
        }
    }

    fn run(&mut self, op: DiskOp, queue: QueueId, is_behind: bool) -> io::Result<DiskReply> {
        let of = Synced::of(queue);
        match op {
            DiskOp::Write {
                path,
                offset,
                data,
                sync,
            } => {
                if self.guard.refuses(&path) {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                let file = self.handles.get(&self.root, &path, true)?;
                let len = data.iter().map(Chunk::len).sum();
                if len == 0 && offset > 0 {
                    if let Err(error) = super::preallocate::reserve(file, offset) {
                        tracing::warn!(%path, %error, "no disk space was reserved");
                    }
                    return Ok(DiskReply::Done);
                }
                let is_behind = is_behind || len >= BACKLOG_MIN;
                let is_direct = !is_behind
                    && self.direct.is_worth(len)
                    && !is_served_by(self.replica.id, &data);
                if !is_direct || !self.direct.write(file, offset, &data)? {
                    write_at(file, offset, &data)?;
                }
                self.guard.note_written(len);
                if sync {
                    self.meter.time(of, || sync_or_forget(file, &path))?;
                }
            }
            DiskOp::Sync { path } => {
                let file = self.handles.get(&self.root, &path, false)?;
                if QueueClass::of(queue) == QueueClass::Background {
                    writeback::pace(file).inspect_err(|_| forget(file, &path))?;
                }
                self.meter.time(of, || sync_or_forget(file, &path))?;
            }
            DiskOp::Truncate { path, len } => {
                let file = self.handles.get(&self.root, &path, false)?;
                file.set_len(len)?;
                self.meter.time(of, || file.sync_all())?;
            }
            DiskOp::Read { path, offset, len } => {
                let file = self.handles.get(&self.root, &path, false)?;
                // The file's length bounds the buffer: a request beyond the end costs nothing.
                let left = file
                    .metadata()?
                    .len()
                    .saturating_sub(offset)
                    .min(u64::from(len));
                let left = usize::try_from(left).unwrap_or(0);
                if self.direct.is_worth_reading(file, offset, left) {
                    return Ok(DiskReply::Data(self.direct.read(file, offset, left)?));
                }
                let mut buffer = ReadBuffer::recycled(left, &self.memory);
                let read = read_at(file, offset, buffer.as_mut_bytes())?;
                buffer.truncate(read);
                return Ok(DiskReply::Data(buffer.freeze()));
            }
            DiskOp::Replace { path, data } => self.replace(&path, &data, of)?,
            DiskOp::Rename { from, to } => {
                fs::rename(self.real(&from), self.real(&to))?;
                self.handles.names_changed();
            }
            DiskOp::Remove { path } => {
                absent_is_fine(fs::remove_file(self.real(&path)))?;
                self.handles.names_changed();
            }
            DiskOp::RemoveTree { path } => {
                absent_is_fine(retrying(|| fs::remove_dir_all(self.real(&path))))?;
                self.handles.names_changed();
            }
            DiskOp::CreateDirs { path } => self.create_dirs(&path, of)?,
            DiskOp::SyncDir { path } => self.sync_dir(&self.real(&path), of)?,
        }
        Ok(DiskReply::Done)
    }

    fn real(&self, path: &DiskPath) -> PathBuf {
        self.root.join(path.as_str())
    }

    fn replace(&mut self, path: &DiskPath, data: &[Chunk], of: Synced) -> io::Result<()> {
        let target = self.real(path);
        let temporary = self.root.join(format!("{path}.tmp"));
        let file = retrying(|| File::create(&temporary))?;
        write_at(&file, 0, data)?;
        self.guard.note_written(data.iter().map(Chunk::len).sum());
        self.meter.time(of, || file.sync_all())?;
        drop(file);
        fs::rename(&temporary, &target)?;
        self.handles.names_changed();
        self.sync_dir(parent_of(&target)?, of)
    }

    fn create_dirs(&self, path: &DiskPath, of: Synced) -> io::Result<()> {
        create_dirs(&self.real(path), |parent| self.sync_dir(parent, of))
    }

    fn sync_dir(&self, path: &Path, of: Synced) -> io::Result<()> {
        let directory = retrying(|| File::open(path))?;
        self.meter.time(of, || directory.sync_all())
    }
}

/// Whether these are batches that `replica` took as the primary, which is where consumers poll.
fn is_served_by(replica: ReplicaId, data: &[Chunk]) -> bool {
    matches!(data.last(), Some(Chunk::Body(prepare)) if prepare.command() == Command::Prepare
        && prepare.header::<PrepareHeader>().frame.replica() == replica)
}

/// Creates what is missing from the top down, then makes each new name durable in its parent by
/// `sync`. In this order the first sync has the names of all of them in it on file systems with a
/// journal, and the others find their work done.
///
/// When that fails, what was made goes again: a repetition would find it there, and report durable
/// what was never synced.
pub(super) fn create_dirs(path: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|it| !it.is_dir()).collect();
    let make = || {
        for directory in missing.iter().rev() {
            match fs::create_dir(directory) {
                Err(error) if !directory.is_dir() => return Err(error),
                _ => {}
            }
        }
        missing
            .iter()
            .try_for_each(|directory| sync(parent_of(directory)?))
    };
    make().inspect_err(|_| {
        for directory in &missing {
            // One that is in use by now stays.
            let _ = fs::remove_dir(directory);
        }
    })
}

fn sync_or_forget(file: &File, path: &DiskPath) -> io::Result<()> {
    file.sync_data().inspect_err(|_| forget(file, path))
}

/// After a failed sync Linux marks the pages clean and keeps them, so they are dropped: a restart
/// must not read back as stored what the disk never got. Those of a segment stay, because the
/// partition plane writes them again from there.
fn forget(file: &File, path: &DiskPath) {
    if !path.name().ends_with(".log") {
        page_cache::forget(file);
    }
}

fn parent_of(path: &Path) -> io::Result<&Path> {
    path.parent()
        .ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

fn absent_is_fine(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Writes the chunks back to back from `offset` with as few calls as possible.
fn write_at(file: &File, mut offset: u64, data: &[Chunk]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = data
        .iter()
        .flat_map(Chunk::slices)
        .filter(|slice| !slice.is_empty())
        .map(IoSlice::new)
        .collect();
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let most = rest.len().min(SLICES_MAX);
        match rustix::io::pwritev(file, &rest[..most], offset).map_err(io::Error::from) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                IoSlice::advance_slices(&mut rest, written);
                offset += written as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn folders_whose_names_could_not_be_synced_are_made_and_synced_again() {
        let root = tempfile::tempdir().expect("a folder");
        let path = root.path().join("a/b/c");
        for failing in 1..=3 {
            let calls = Cell::new(0);
            let sync = |_: &Path| {
                calls.set(calls.get() + 1);
                match calls.get() {
                    call if call == failing => Err(io::ErrorKind::StorageFull.into()),
                    _ => Ok(()),
                }
            };
            create_dirs(&path, sync).expect_err("a sync fails");
            assert!(!root.path().join("a").exists(), "call {failing}");
        }
        let synced = Cell::new(0);
        let sync = |_: &Path| {
            synced.set(synced.get() + 1);
            Ok(())
        };
        create_dirs(&path, sync).expect("all is well");
        create_dirs(&path, sync).expect("nothing to do");
        assert!(root.path().join("a/b/c").is_dir());
        assert_eq!(synced.get(), 3);
    }
}
