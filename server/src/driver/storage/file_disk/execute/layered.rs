//! Puts the compression layer between a worker's requests and its files.
//!
//! Most requests are for a plain file that is open already. Those bypass the layer.

use std::sync::Arc;
use std::{fs, io};

use biplane_journal::{DiskOp, DiskPath, DiskReply, QueueId, ReadBuffer, ReadBytes};

use super::super::inventory::OpenFile;
use super::super::view::list_stored;
use super::{Files, Route, Worker};
use crate::driver::storage::compression::{
    Gain, Outcome, Progress, ReadFiles, Reader, StoredFile, WriteFiles, names,
};

impl Worker {
    /// Executes a read or a write of a plain file that its queue has open. Returns `None` for any
    /// other op, and where it would have to wait for a segment's lock.
    #[inline]
    pub(super) fn run_if_open(
        &mut self,
        op: &DiskOp,
        queue: QueueId,
        route: Route,
    ) -> Option<io::Result<DiskReply>> {
        let files = &*self.files;
        match op {
            DiskOp::Read { path, offset, len } => {
                let file = files.handles.peek(queue, path)?;
                Some(self.read(&file, *offset, *len).map(DiskReply::Data))
            }
            DiskOp::Write { path, .. } => {
                let is_segment = names::is_segment(path);
                let _lock = match is_segment {
                    true => Some(files.layer.try_lock(path)?),
                    false => None,
                };
                // The first write went through the layer, and a swap closes the file. So a segment
                // that was written since it was opened has no compressed form.
                let file = files.handles.peek(queue, path);
                let file = file.filter(|file| !is_segment || file.is_written())?;
                let written = files.write(&mut self.direct, queue, op, route, Some(file));
                Some(written.map(|()| DiskReply::Done))
            }
            _ => None,
        }
    }

    /// Executes any op.
    pub(super) fn run(
        &mut self,
        op: &DiskOp,
        queue: QueueId,
        route: Route,
    ) -> io::Result<DiskReply> {
        if let Some(result) = self.run_if_open(op, queue, route) {
            return result;
        }
        let layer = Arc::clone(&self.files.layer);
        let mut stored = self.stored(queue, route);
        let DiskOp::Read { path, offset, len } = op else {
            return layer.execute(&mut stored, op).map(|()| DiskReply::Done);
        };
        let bytes = layer.with_either_form(
            &mut stored,
            path,
            |it| {
                let file = it.open(path)?;
                it.worker.read(&file, *offset, *len)
            },
            |it, reader| read_compressed(&it.worker.files, reader, *offset, *len),
        );
        bytes.map(DiskReply::Data)
    }

    /// Executes a write without its sync. A compressed segment is not supported, since each of its
    /// writes has syncs of its own.
    pub(in super::super) fn write_unsynced(
        &mut self,
        op: &DiskOp,
        queue: QueueId,
    ) -> io::Result<()> {
        let result = match self.run_if_open(op, queue, Route::Shared) {
            Some(result) => result.map(drop),
            None if self.files.is_compressed(op.path()) => Err(io::ErrorKind::Unsupported.into()),
            None => self.run(op, queue, Route::Shared).map(drop),
        };
        self.files.changes.on_executed(op);
        result
    }

    /// Runs a [job](crate::driver::storage::compression::Layer::compress) on the calling thread.
    /// No other thread may use `queue` meanwhile.
    pub(in super::super) fn compress(
        &mut self,
        queue: QueueId,
        path: &DiskPath,
        gain: Gain,
        proceed: &mut dyn FnMut(Progress) -> bool,
    ) -> io::Result<Outcome> {
        let layer = Arc::clone(&self.files.layer);
        layer.compress(&mut self.stored(queue, Route::Alone), path, gain, proceed)
    }

    /// Removes what a crash during a job or an expansion has left in a partition's folder.
    pub(in super::super) fn remove_leftovers(
        &mut self,
        queue: QueueId,
        folder: &DiskPath,
    ) -> io::Result<()> {
        let layer = Arc::clone(&self.files.layer);
        let entries = list_stored(&self.files.real(folder))?;
        layer.remove_leftovers(&mut self.stored(queue, Route::Alone), folder, &entries)
    }

    fn stored(&mut self, queue: QueueId, route: Route) -> Stored<'_> {
        Stored {
            worker: self,
            queue,
            route,
        }
    }
}

impl Files {
    /// Whether `path` is a segment that has a compressed form.
    pub(in super::super) fn is_compressed(&self, path: &DiskPath) -> bool {
        names::is_segment(path) && names::compressed(path).is_ok_and(|it| self.real(&it).exists())
    }
}

fn read_compressed(
    files: &Files,
    mut reader: Reader<'_, Arc<OpenFile>>,
    offset: u64,
    len: u32,
) -> io::Result<ReadBytes> {
    let len = reader.plain_len().saturating_sub(offset).min(len.into());
    let mut buffer = ReadBuffer::recycled(len as usize, &files.memory);
    reader.read(offset, buffer.as_mut_bytes())?;
    Ok(buffer.freeze())
}

/// A worker's files under the names that they have on the disk.
struct Stored<'a> {
    worker: &'a mut Worker,
    queue: QueueId,
    route: Route,
}

impl ReadFiles for Stored<'_> {
    type File = Arc<OpenFile>;

    fn open(&self, path: &DiskPath) -> io::Result<Self::File> {
        self.worker.files.open(self.queue, path)
    }

    fn exists(&self, path: &DiskPath) -> io::Result<bool> {
        fs::exists(self.worker.files.real(path))
    }
}

impl WriteFiles for Stored<'_> {
    fn execute(&mut self, op: &DiskOp) -> io::Result<()> {
        let result = self.worker.change(op, self.queue, self.route);
        // A patch or an expansion changes what a segment takes.
        if op.path().name().ends_with(".log.zst") {
            self.worker.files.changes.record(op.path());
        }
        result
    }
}

impl StoredFile for Arc<OpenFile> {
    fn size(&self) -> io::Result<u64> {
        fs::File::size(self)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        fs::File::read_at(self, offset, buf)
    }
}
