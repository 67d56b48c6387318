//! Many requests with one sync: each does its part in the page cache, and the file system is synced
//! for all. A request for which anything fails is executed again alone, and so gets its own result.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use biplane_journal::{DiskCompletion, DiskOp, DiskReply, DiskRequest};

use super::execute::{Files, Route, Worker, make_dirs};
use super::sync_meter::Synced;

/// A request on its way.
struct Staged {
    request: DiskRequest,
    /// The device whose sync it waits for; `None` once it has to be executed alone.
    device: Option<u64>,
    /// The folders that it has made, the deepest first.
    made: Vec<PathBuf>,
}

impl Staged {
    fn is_replacing(&self) -> bool {
        self.device.is_some() && matches!(self.request.op, DiskOp::Replace { .. })
    }
}

pub(super) fn execute(requests: Vec<DiskRequest>, worker: &mut Worker) -> Vec<DiskCompletion> {
    let stage = |request| {
        let mut made = Vec::new();
        let device = stage(&request, &mut made, worker).ok();
        Staged {
            request,
            device,
            made,
        }
    };
    let mut all: Vec<Staged> = requests.into_iter().map(stage).collect();
    let files = worker.files();
    sync(all.iter_mut(), files);

    for staged in all.iter_mut().filter(|staged| staged.is_replacing()) {
        let is_renamed = files.put_in_place(staged.request.op.path()).is_ok();
        staged.device = staged.device.filter(|_| is_renamed);
    }
    sync(all.iter_mut().filter(|staged| staged.is_replacing()), files);

    // A repetition would find them there, and report durable what was never synced.
    let failed = all.iter().rev().filter(|staged| staged.device.is_none());
    for folder in failed.flat_map(|staged| &staged.made) {
        let _ = fs::remove_dir(folder);
    }
    let complete = |Staged {
                        request, device, ..
                    }| match device {
        Some(_) => DiskCompletion {
            queue: request.queue,
            token: request.token,
            result: Ok(DiskReply::Done),
        },
        None => worker.execute(request),
    };
    all.into_iter().map(complete).collect()
}

/// Does all of a request that comes before its sync; the device of its file.
fn stage(request: &DiskRequest, made: &mut Vec<PathBuf>, worker: &mut Worker) -> io::Result<u64> {
    let place = worker.files().real(request.op.path());
    match &request.op {
        DiskOp::Write {
            path, offset, data, ..
        } => _ = worker.write(request.queue, path, *offset, data, Route::Cached)?,
        DiskOp::Replace { path, data } => {
            return Ok(worker
                .files()
                .write_temporary(path, data)?
                .metadata()?
                .dev());
        }
        DiskOp::CreateDirs { .. } => make_dirs(&place, made)?,
        DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => {}
        _ => return Err(io::ErrorKind::Unsupported.into()),
    }
    Ok(fs::metadata(place)?.dev())
}

/// Syncs each of their devices once.
fn sync<'a>(requests: impl Iterator<Item = &'a mut Staged>, files: &Files) {
    let sync_device = |device| {
        files
            .meter
            .time(Synced::Partition, || files.systems.sync(device))
    };
    let mut results = BTreeMap::new();
    for staged in requests {
        let is_synced = |device: &u64| {
            *results
                .entry(*device)
                .or_insert_with(|| sync_device(*device))
        };
        staged.device = staged.device.filter(is_synced);
    }
}
