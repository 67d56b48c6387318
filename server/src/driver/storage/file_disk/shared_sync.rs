//! Many requests with one sync: each does its part in the page cache, and the file system is synced
//! for all. A request for which anything fails is executed again alone, and so gets its own result.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use biplane_journal::{DiskCompletion, DiskError, DiskOp, DiskReply, DiskRequest};

use super::execute::{Files, Worker, parent_of, sync_or_forget};
use super::new_folders::NewFolders;
use super::{disk_error, race};
use crate::driver::limits::descriptors::retrying;

/// A request on its way.
struct Staged {
    request: DiskRequest,
    fate: Fate,
    made: NewFolders,
}

enum Fate {
    /// The syncs of this device make it durable.
    Shared(u64),
    /// It has to be executed alone.
    Alone,
    /// Its file's own sync has failed. The kernel says so once, so a second would seem to succeed.
    Failed(DiskError),
}

/// What a sync has to make durable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Content,
    /// The directory entries of the files that have replaced others.
    Names,
}

impl Staged {
    fn is_shared(&self) -> bool {
        matches!(self.fate, Fate::Shared(_))
    }

    fn is_replacing(&self) -> bool {
        self.is_shared() && matches!(self.request.op, DiskOp::Replace { .. })
    }

    fn sync_alone(&self, phase: Phase, files: &Files) -> io::Result<()> {
        let sync = |place: &Path| retrying(|| File::open(place))?.sync_all();
        let path = self.request.op.path();
        match self.request.op {
            _ if phase == Phase::Names => sync(parent_of(&files.real(path))?),
            DiskOp::Replace { .. } => sync(&files.temporary(path)),
            DiskOp::CreateDirs { .. } => self.made.sync(sync),
            DiskOp::SyncDir { .. } => sync(&files.real(path)),
            _ => match files.open(self.request.queue, path) {
                Ok(file) => sync_or_forget(&file, path),
                // A job has compressed the segment since the write, and has synced the new file.
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && files.is_compressed(path) =>
                {
                    sync(parent_of(&files.real(path))?)
                }
                Err(error) => Err(error),
            },
        }
    }

    fn complete(self, worker: &mut Worker) -> DiskCompletion {
        let result = match self.fate {
            Fate::Shared(_) => Ok(DiskReply::Done),
            Fate::Failed(error) => Err(error),
            Fate::Alone => return worker.execute(self.request),
        };
        DiskCompletion {
            queue: self.request.queue,
            token: self.request.token,
            result,
        }
    }
}

pub(super) fn execute(requests: Vec<DiskRequest>, worker: &mut Worker) -> Vec<DiskCompletion> {
    let stage = |request| {
        let mut made = NewFolders::default();
        let fate = stage(&request, &mut made, worker).map_or(Fate::Alone, Fate::Shared);
        Staged {
            request,
            fate,
            made,
        }
    };
    let mut all: Vec<Staged> = requests.into_iter().map(stage).collect();
    let files = worker.files();
    sync(all.iter_mut(), Phase::Content, files);

    for staged in all.iter_mut().filter(|staged| staged.is_replacing()) {
        if files.put_in_place(staged.request.op.path()).is_err() {
            staged.fate = Fate::Alone;
        }
    }
    let renamed = all.iter_mut().filter(|staged| staged.is_replacing());
    sync(renamed, Phase::Names, files);

    // A repetition would find them there, and report durable what was never synced.
    let failed = all.iter().rev().filter(|staged| !staged.is_shared());
    failed.for_each(|staged| staged.made.undo());
    all.into_iter()
        .map(|staged| staged.complete(worker))
        .collect()
}

/// Does all of a request that comes before its sync; the device of its file.
fn stage(request: &DiskRequest, made: &mut NewFolders, worker: &mut Worker) -> io::Result<u64> {
    let place = worker.files().real(request.op.path());
    match &request.op {
        DiskOp::Write { .. } => worker.write_unsynced(&request.op, request.queue)?,
        DiskOp::Replace { path, data } => {
            return Ok(worker
                .files()
                .write_temporary(path, data)?
                .metadata()?
                .dev());
        }
        DiskOp::CreateDirs { .. } => made.make(&place, super::modes::DATA)?,
        DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => {}
        _ => return Err(io::ErrorKind::Unsupported.into()),
    }
    Ok(fs::metadata(place)?.dev())
}

/// Syncs each of their devices once.
fn sync<'a>(requests: impl Iterator<Item = &'a mut Staged>, phase: Phase, files: &Files) {
    let mut by_device = BTreeMap::<_, Vec<_>>::new();
    for staged in requests {
        if let Fate::Shared(device) = staged.fate {
            by_device.entry(device).or_default().push(staged);
        }
    }
    for (device, requests) in by_device {
        sync_device(device, requests, phase, files);
    }
}

fn sync_device(device: u64, requests: Vec<&mut Staged>, phase: Phase, files: &Files) {
    let systems = Arc::clone(&files.systems);
    let sync_all = move || systems.sync(device);
    let sync_one = |staged: &&mut Staged| staged.sync_alone(phase, files);
    let race = || race::run(sync_all, &requests, sync_one, files.syncs_max);
    let Some(errors) = files.meter.time_shared(requests.len(), race) else {
        for staged in requests {
            staged.fate = Fate::Alone;
        }
        return;
    };
    // An error concerns all requests of its file, whichever of them was told.
    let path_at = |position: usize| requests[position].request.op.path().clone();
    let errors: HashMap<_, _> = errors
        .into_iter()
        .map(|(position, error)| (path_at(position), error))
        .collect();
    for staged in requests {
        let op = &staged.request.op;
        if let Some(error) = errors.get(op.path()) {
            staged.fate = Fate::Failed(disk_error(op.verb(), op.path(), error));
        }
    }
}
