//! A plain disk on real files: the only module of the protocol crates that performs IO.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use crate::buffer::ReadBuffer;
use crate::disk::{
    Chunk, DirEntry, Disk, DiskCompletion, DiskError, DiskErrorKind, DiskOp, DiskReply,
    DiskRequest, DiskVerb, DiskView,
};
use crate::path::DiskPath;

/// A [`Disk`] on the files of one folder, for Unix. Needs the feature `files`.
///
/// [`Disk::poll`] executes the oldest request on the calling thread, and blocks until it is done.
/// A host whose syncs may outlast the heartbeat timeout gives the disk a thread of its own.
#[derive(Debug)]
pub struct BlockingDisk {
    root: PathBuf,
    requests: VecDeque<DiskRequest>,
    _lock: File,
}

impl BlockingDisk {
    /// Creates the folder if it is missing, locks it, and syncs all that it holds: a process that
    /// was killed leaves writes in the page cache, and a plane takes what it reads for durable.
    ///
    /// # Errors
    ///
    /// Those of the file system, and [`ErrorKind::WouldBlock`] while another `BlockingDisk` has
    /// the folder.
    pub fn open(folder: impl AsRef<Path>) -> io::Result<Self> {
        let root = std::path::absolute(folder)?;
        let missing = root.ancestors().take_while(|dir| !dir.exists()).count();
        fs::create_dir_all(&root)?;
        let lock = File::open(&root)?;
        lock.try_lock()?;
        sync_tree(&root)?;
        let parents = root.ancestors().skip(1);
        parents.take(missing.max(1)).try_for_each(sync)?;
        Ok(Self {
            root,
            requests: VecDeque::new(),
            _lock: lock,
        })
    }

    fn locate(&self, path: &DiskPath) -> PathBuf {
        self.root.join(path.as_str())
    }

    fn execute(&self, op: &DiskOp) -> io::Result<DiskReply> {
        let path = self.locate(op.path());
        let mut writing = File::options();
        writing.write(true);
        match op {
            DiskOp::Write {
                offset, data, sync, ..
            } => {
                let mut file = writing.create(true).truncate(false).open(path)?;
                file.seek(SeekFrom::Start(*offset))?;
                write_chunks(&file, data)?;
                if *sync {
                    file.sync_data()?;
                }
            }
            DiskOp::Sync { .. } => writing.open(path)?.sync_data()?,
            DiskOp::Truncate { len, .. } => {
                let file = writing.open(path)?;
                file.set_len(*len)?;
                file.sync_all()?;
            }
            DiskOp::Read { offset, len, .. } => {
                let mut buffer = ReadBuffer::zeroed(*len as usize);
                let count = read_at(&path, *offset, buffer.as_mut_bytes())?;
                buffer.truncate(count);
                return Ok(DiskReply::Data(buffer.freeze()));
            }
            DiskOp::Replace { path: name, data } => {
                let temporary = name.with_suffix(".tmp");
                let temporary = self.locate(&temporary.map_err(|_| ErrorKind::IsADirectory)?);
                let file = File::create(&temporary)?;
                write_chunks(&file, data)?;
                file.sync_all()?;
                fs::rename(temporary, &path)?;
                sync(path.parent().unwrap_or(&self.root))?;
            }
            DiskOp::Rename { to, .. } => fs::rename(path, self.locate(to))?,
            DiskOp::Remove { .. } => or_absent(fs::remove_file(path))?,
            DiskOp::RemoveTree { .. } => or_absent(remove_tree(&path))?,
            DiskOp::CreateDirs { .. } => {
                fs::create_dir_all(&path)?;
                // Also those that existed: an earlier attempt may have failed before its syncs.
                path.ancestors()
                    .take_while(|dir| dir.starts_with(&self.root))
                    .try_for_each(sync)?;
            }
            // The dot makes it fail on a file.
            DiskOp::SyncDir { .. } => sync(&path.join("."))?,
        }
        Ok(DiskReply::Done)
    }
}

impl Disk for BlockingDisk {
    fn submit(&mut self, request: DiskRequest) {
        self.requests.push_back(request);
    }

    fn poll(&mut self) -> Option<DiskCompletion> {
        let DiskRequest { queue, token, op } = self.requests.pop_front()?;
        let result = self.execute(&op).map_err(failure(op.verb(), op.path()));
        Some(DiskCompletion {
            queue,
            token,
            result,
        })
    }
}

impl DiskView for BlockingDisk {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        let len = fs::metadata(self.locate(path)).and_then(|found| {
            if found.is_dir() {
                Err(ErrorKind::IsADirectory.into())
            } else {
                Ok(Some(found.len()))
            }
        });
        or_absent(len).map_err(failure(DiskVerb::Read, path))
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        read_at(&self.locate(path), offset, buf).map_err(failure(DiskVerb::Read, path))
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        or_absent(list(&self.locate(path))).map_err(failure(DiskVerb::List, path))
    }
}

fn remove_tree(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        // Only a mount point is left.
        Err(error) if error.kind() == ErrorKind::ResourceBusy && list(dir)?.is_empty() => sync(dir),
        removed => removed,
    }
}

fn list(dir: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        entries.push(DirEntry {
            name: entry.file_name().to_string_lossy().into_owned(),
            is_dir: entry.path().is_dir(),
        });
    }
    entries.sort();
    Ok(entries)
}

fn read_at(path: &Path, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut filled = 0;
    while filled < buf.len() {
        match file.read(&mut buf[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

fn write_chunks(mut file: &File, data: &[Chunk]) -> io::Result<()> {
    let mut slices = data.iter().flat_map(Chunk::slices);
    slices.try_for_each(|slice| file.write_all(slice))
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        // At the top of a volume there is a folder that only root may read.
        if path.is_dir() && !path.ends_with("lost+found") {
            sync_tree(&path)?;
        } else if path.is_file() {
            sync(&path)?;
        }
    }
    sync(dir)
}

/// Turns "not found" into the empty answer.
fn or_absent<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}

fn failure(verb: DiskVerb, path: &DiskPath) -> impl FnOnce(io::Error) -> DiskError {
    move |error| DiskError {
        verb,
        path: path.clone(),
        kind: match error.kind() {
            ErrorKind::NotFound => DiskErrorKind::NotFound,
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => DiskErrorKind::NoSpace,
            ErrorKind::PermissionDenied => DiskErrorKind::Permission,
            ErrorKind::IsADirectory | ErrorKind::NotADirectory | ErrorKind::AlreadyExists => {
                DiskErrorKind::WrongKind
            }
            _ => DiskErrorKind::Io(error.raw_os_error()),
        },
    }
}
