//! One disk request on the file system. Each operation keeps the promise written at its
//! [`DiskOp`] variant before it returns.

mod layered;
pub(in crate::driver::storage) mod remove_tree;
mod unreadable;

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use biplane_journal::{
    Chunk, DiskCompletion, DiskOp, DiskPath, DiskReply, DiskRequest, GroupCommit, QueueId,
    ReadBuffer, ReadBytes,
};
use biplane_partition_plane::QueueClass;
use biplane_wire::{Command, PrepareHeader, Recycler, ReplicaId};

pub(crate) use self::unreadable::clear_unreadable;
use super::compressor::{self, Changes};
use super::direct::{Direct, read_at};
use super::file_systems::FileSystems;
use super::handles::Handles;
use super::inventory::{Inventory, OpenFile};
use super::location::Location;
use super::new_folders::create_dirs;
use super::pieces::Portion;
use super::reserve_guard::ReserveGuard;
use super::sync_meter::{SyncMeter, Synced};
use super::{OwnReplica, disk_error, page_cache, writeback};
use crate::core::disk::Scheduler;
use crate::driver::limits::descriptors::retrying;
use crate::driver::os::platform;
use crate::driver::storage::compression::Layer;

/// Slices of one vectored write.
const SLICES_MAX: usize = 1024;
/// The unit in which common file systems allocate.
const BLOCK_BYTES: u64 = 4096;
/// A flush is this large when it has gathered behind a slow one. The page cache takes it, or the
/// backlog would grow until the backup drops prepares.
const BACKLOG_MIN: usize = 12 << 20;

/// How a write reaches the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// As its request says. A large write may go around the page cache.
    Alone,
    /// Through the page cache and without its sync, which it shares with other requests.
    Shared,
}

/// What all disk threads share.
pub(super) struct Files {
    pub(super) location: Arc<Location>,
    pub(super) inventory: Inventory,
    pub(super) replica: OwnReplica,
    pub(super) handles: Arc<Handles>,
    pub(super) systems: Arc<FileSystems>,
    pub(super) layer: Arc<Layer>,
    /// Threads for one class of syncs.
    pub(super) syncs_max: usize,
    /// Whether the scheduler throttles reads, so that they are split into pieces.
    pub(super) throttles_reads: AtomicBool,
    /// See [`Self::may_compress`].
    pub(super) may_compress: AtomicBool,
    /// Tells the compressor which partitions to scan again.
    pub(super) changes: Changes,
    /// Set once the compressor has started.
    pub(super) compressor: OnceLock<Arc<compressor::Shared>>,
    pub(super) meter: SyncMeter,
    pub(super) guard: Arc<ReserveGuard>,
    /// The memory pool for large reads.
    pub(super) memory: Arc<dyn Recycler>,
}

impl Files {
    pub(super) fn real(&self, path: &DiskPath) -> PathBuf {
        self.location.current().join(path.as_str())
    }

    /// Whether `partition.compress` is on, and the folder has the feature level that it needs.
    pub(super) fn may_compress(&self) -> bool {
        self.may_compress.load(Ordering::Relaxed)
    }

    pub(super) fn open(&self, queue: QueueId, path: &DiskPath) -> io::Result<Arc<OpenFile>> {
        let open = || self.inventory.open(path, false);
        self.handles.get(queue, path, open)
    }

    /// Whether a request only copies from the page cache of an open file.
    #[inline]
    pub(super) fn is_cached_read(&self, request: &DiskRequest) -> bool {
        // A read of no bytes may ask for a compression.
        let DiskOp::Read {
            path,
            offset,
            len: len @ 1..,
        } = &request.op
        else {
            return false;
        };
        let has_all = |file: Arc<OpenFile>| page_cache::has_all(&file, *offset, (*len).into());
        self.handles.peek(request.queue, path).and_then(has_all) == Some(true)
    }

    /// Whether a request only copies to the page cache, if its file is open. That can still block,
    /// which a replica with peers must not risk on its loop.
    pub(super) fn is_quick_write(&self, request: &DiskRequest) -> bool {
        self.replica.is_alone && Scheduler::is_small_write(request)
    }

    pub(super) fn temporary(&self, path: &DiskPath) -> PathBuf {
        self.location.current().join(format!("{path}.tmp"))
    }

    /// The file that will replace `path`, not yet synced.
    pub(super) fn write_temporary(&self, path: &DiskPath, data: &[Chunk]) -> io::Result<File> {
        let (temporary, len) = (self.temporary(path), Chunk::total(data));
        let grant = self.guard.admit(path, true, || len)?;
        let file = retrying(|| File::create(&temporary))?;
        if let Err(error) = write_at(&file, 0, data) {
            // On a full disk the part that was written has taken the last free blocks.
            let _ = fs::remove_file(temporary);
            return Err(error);
        }
        grant.record_written(len);
        Ok(file)
    }

    pub(super) fn put_in_place(&self, path: &DiskPath) -> io::Result<()> {
        self.rewrite(path, || fs::rename(self.temporary(path), self.real(path)))?;
        self.changes.record(path);
        Ok(())
    }

    /// Runs `action`, which replaces or truncates the file `path`.
    fn rewrite(&self, path: &DiskPath, action: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let result = self.inventory.change(&[path], action);
        self.handles.close_beside(path);
        self.inventory.add_tree(path);
        result
    }

    fn rename(&self, from: &DiskPath, to: &DiskPath) -> io::Result<()> {
        let rename = || fs::rename(self.real(from), self.real(to));
        let result = self.inventory.change(&[from, to], rename);
        if result.is_ok() && !self.real(to).is_file() {
            self.handles.close_all();
        } else {
            self.handles.close_beside(from);
            self.handles.close_beside(to);
        }
        self.inventory.add_tree(to);
        result
    }

    /// Executes the write `op`. `open` is its file, if the caller has looked that up.
    fn write(
        &self,
        direct: &mut Direct,
        queue: QueueId,
        op: &DiskOp,
        route: Route,
        open: Option<Arc<OpenFile>>,
    ) -> io::Result<()> {
        let DiskOp::Write {
            path,
            offset,
            data,
            sync,
        } = op
        else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let (offset, len) = (*offset, data.iter().map(Chunk::len).sum());
        let growth = || growth(&self.real(path), offset + len as u64);
        let grant = self.guard.admit(path, false, growth)?;
        let create = || self.inventory.open(path, true);
        let file = open.map_or_else(|| self.handles.get(queue, path, create), Ok)?;
        let is_compressed_below = || self.systems.compresses_segment(path, &file);
        if len == 0 && offset > 0 {
            drop(grant);
            if !is_compressed_below()
                && let Err(error) = super::preallocate::reserve(&file, offset)
            {
                tracing::warn!(%path, %error, "no disk space was reserved");
            }
        } else {
            // Acknowledgements stop while a flush waits for the disk, as a direct one can.
            let is_flush = !sync && !is_background(queue);
            let is_direct = route == Route::Alone
                && !is_flush
                && len < BACKLOG_MIN
                && (direct.is_worth(len) || GroupCommit::is_urgent(queue) && direct.is_possible())
                && !is_served_by(self.replica.id, data)
                && !is_compressed_below();
            let write_cached = || write_at(&file, offset, data);
            let written = match is_direct.then(|| direct.write(&file, offset, data)) {
                None | Some(Ok(false)) => write_cached(),
                Some(direct) => direct.map(drop),
            };
            if let Err(error) = written {
                let bytes = offset..offset + len as u64;
                unreadable::clear_and_retry(error, self, path, &file, bytes, write_cached)?;
            }
            grant.record_written(len as u64);
            file.record_written(offset + len as u64);
        }
        if *sync && route == Route::Alone {
            let of = Synced::of(queue);
            self.meter.time(of, || sync_or_forget(&file, path))?;
        }
        Ok(())
    }

    fn replace(&self, path: &DiskPath, data: &[Chunk], of: Synced) -> io::Result<()> {
        let file = self.write_temporary(path, data)?;
        self.meter.time(of, || file.sync_all())?;
        drop(file);
        self.put_in_place(path)?;
        self.sync_dir(parent_of(&self.real(path))?, of)
    }

    fn sync_dir(&self, path: &Path, of: Synced) -> io::Result<()> {
        let directory = retrying(|| File::open(path))?;
        self.meter.time(of, || directory.sync_all())
    }
}

/// The state of one thread that executes requests.
pub(super) struct Worker {
    files: Arc<Files>,
    direct: Direct,
}

impl Worker {
    pub(super) fn new(files: Arc<Files>) -> Self {
        let direct = Direct::default();
        Self { files, direct }
    }

    pub(super) fn files(&self) -> &Arc<Files> {
        &self.files
    }

    /// Returns a worker for another thread.
    #[cfg(test)]
    pub(super) fn sibling(&self) -> Self {
        Self::new(Arc::clone(&self.files))
    }

    /// For a thread without work.
    pub(super) fn release_memory(&mut self) {
        self.direct.release();
        // Read buffers are freed by other threads, and stay with this one until it collects them.
        mimalloc::collect(false);
    }

    pub(super) fn execute(&mut self, request: DiskRequest) -> DiskCompletion {
        let result = match &request.op {
            DiskOp::Read { path, .. }
                if QueueClass::of(request.queue) == QueueClass::Compression =>
            {
                compressor::requested::execute(self, request.queue, path)
            }
            op => self.run(op, request.queue, Route::Alone),
        };
        self.files.changes.on_executed(&request.op);
        completion(&request, result)
    }

    /// Executes a read or a write only if it has to open no file, wait for no lock and expand no
    /// frame.
    #[inline]
    pub(super) fn execute_if_open(&mut self, request: &DiskRequest) -> Option<DiskCompletion> {
        let result = self.run_if_open(&request.op, request.queue, Route::Alone)?;
        self.files.changes.on_executed(&request.op);
        Some(completion(request, result))
    }

    /// Executes an op other than a read, on the file that has its name on the disk.
    fn change(&mut self, op: &DiskOp, queue: QueueId, route: Route) -> io::Result<()> {
        let of = Synced::of(queue);
        let files = &*self.files;
        match op {
            DiskOp::Write { .. } => files.write(&mut self.direct, queue, op, route, None)?,
            DiskOp::Sync { path } => {
                let file = files.open(queue, path)?;
                if is_background(queue) {
                    writeback::pace(&file).inspect_err(|_| forget(&file, path))?;
                }
                files.meter.time(of, || sync_or_forget(&file, path))?;
            }
            DiskOp::Truncate { path, len } => {
                let file = files.open(queue, path)?;
                let truncate = || file.set_len(*len);
                if let Err(error) = files.rewrite(path, truncate) {
                    unreadable::clear_and_retry(error, files, path, &file, *len..*len, truncate)?;
                }
                files.meter.time(of, || file.sync_all())?;
            }
            DiskOp::Read { .. } => return Err(io::ErrorKind::Unsupported.into()),
            DiskOp::Replace { path, data } => files.replace(path, data, of)?,
            DiskOp::Rename { from, to } => files.rename(from, to)?,
            DiskOp::Remove { path } => {
                let remove = || fs::remove_file(files.real(path));
                absent_is_fine(files.inventory.change(&[path], remove))?;
                files.handles.close_beside(path);
            }
            DiskOp::RemoveTree { path } => {
                let sync = |folder: &Path| files.sync_dir(folder, of);
                let remove = || retrying(|| remove_tree::run(&files.real(path), sync));
                absent_is_fine(files.inventory.change(&[path], remove))?;
                files.handles.close_all();
            }
            DiskOp::CreateDirs { path } => {
                create_dirs(&files.real(path), super::modes::DATA, |parent| {
                    files.sync_dir(parent, of)
                })?;
            }
            DiskOp::SyncDir { path } => files.sync_dir(&files.real(path), of)?,
        }
        Ok(())
    }

    fn read(&mut self, file: &File, offset: u64, len: u32) -> io::Result<ReadBytes> {
        // The file's length bounds the buffer: a request beyond the end costs nothing.
        let left = file.metadata()?.len().saturating_sub(offset);
        let len = usize::try_from(left.min(len.into())).unwrap_or(0);
        let portion = if self.files.throttles_reads.load(Ordering::Relaxed) {
            Portion::Pieces
        } else {
            Portion::Whole
        };
        if self.direct.is_worth_reading(file, offset, len) {
            return self
                .direct
                .read(file, offset, len, portion, &self.files.memory);
        }
        platform::set_read_ahead(file, portion == Portion::Whole);
        let mut buffer = ReadBuffer::recycled(len, &self.files.memory);
        let read = portion.fill(offset, buffer.as_mut_bytes(), |at, piece| {
            read_at(file, at, piece)
        })?;
        buffer.truncate(read);
        Ok(buffer.freeze())
    }
}

#[inline]
fn completion(request: &DiskRequest, result: io::Result<DiskReply>) -> DiskCompletion {
    let DiskRequest { queue, token, op } = request;
    DiskCompletion {
        queue: *queue,
        token: *token,
        result: result.map_err(|error| disk_error(op.verb(), op.path(), &error)),
    }
}

/// Whether no client waits for the requests of `queue`.
fn is_background(queue: QueueId) -> bool {
    matches!(
        QueueClass::of(queue),
        QueueClass::Background | QueueClass::Compression
    )
}

/// The disk space that a file takes in addition once it reaches `end`.
fn growth(path: &Path, end: u64) -> u64 {
    let len = fs::metadata(path).map_or(0, |metadata| metadata.len());
    let space = |len: u64| len.next_multiple_of(BLOCK_BYTES);
    space(end).saturating_sub(space(len))
}

/// Whether these are batches that `replica` took as the primary, which is where consumers poll.
fn is_served_by(replica: ReplicaId, data: &[Chunk]) -> bool {
    matches!(data.last(), Some(Chunk::Body(prepare) | Chunk::BodyRange(prepare, _))
        if prepare.command() == Command::Prepare
        && prepare.header::<PrepareHeader>().frame.replica() == replica)
}

pub(super) fn sync_or_forget(file: &File, path: &DiskPath) -> io::Result<()> {
    file.sync_data().inspect_err(|_| forget(file, path))
}

/// After a failed sync Linux marks the pages clean and keeps them, so they are dropped: a restart
/// must not read back as stored what the disk never got. Those of a segment stay, because the
/// partition plane writes them again from there.
fn forget(file: &File, path: &DiskPath) {
    if !path.name().ends_with(".log") {
        platform::forget_pages(file);
    }
}

pub(super) fn parent_of(path: &Path) -> io::Result<&Path> {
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
fn write_at(file: &File, offset: u64, data: &[Chunk]) -> io::Result<()> {
    if let [chunk] = data {
        let [head, rest] = chunk.slices();
        return write_slices(file, offset, &mut [IoSlice::new(head), IoSlice::new(rest)]);
    }
    let slices = data.iter().flat_map(Chunk::slices);
    let mut filled = Vec::with_capacity(data.len());
    filled.extend(slices.filter(|slice| !slice.is_empty()).map(IoSlice::new));
    write_slices(file, offset, &mut filled)
}

fn write_slices(file: &File, mut offset: u64, mut rest: &mut [IoSlice<'_>]) -> io::Result<()> {
    // Drops the empty ones in front: a write of nothing would look like a failure.
    IoSlice::advance_slices(&mut rest, 0);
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
