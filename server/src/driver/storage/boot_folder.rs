//! The data folder for the core's boot, and for commands on a stopped node: each request is
//! executed on the calling thread.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use biplane_journal::{Chunk, DirEntry, DiskError, DiskOp, DiskPath, DiskView};
use biplane_partition_plane::{REGISTRY_FILE, recovery};
use biplane_wire::GroupId;

use super::compression::{Gain, Outcome, Progress, ReadFiles, WriteFiles};
use super::file_disk::{
    FileView, FolderError, clear_unreadable, create_durably, remove_tree, sync_inherited,
};
use crate::core::boot::formats::RUNTIME;
use crate::core::boot::{FileError, Folder};
use crate::driver::os::atomic_file;

/// Exists in a folder whose messages are encrypted, and tells their key from others.
pub(crate) const FINGERPRINT: &str = "encryption.fingerprint";

/// Exists in a folder that `biplane restore` has made, with a random id. By it `biplane backup`
/// tells the restored cluster from its source.
pub(crate) const RESTORE_ID: &str = "restore.id";

pub(crate) fn restore_id(root: &Path) -> Option<String> {
    let bytes = fs::read(root.join(RESTORE_ID)).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim().to_owned())
}

#[derive(Debug, thiserror::Error)]
#[error("it is empty, and a backup was restored into {}", .0.display())]
pub(crate) struct RestoredNearby(PathBuf);

/// Refuses an empty data folder directly above or below a restored one that never ran. Such nodes
/// would form an empty cluster that looks healthy.
pub(crate) fn check_restored_nearby(root: &Path, runtime: &str) -> Result<(), FolderError> {
    if root.join("metadata").exists() {
        return Ok(());
    }
    let below = fs::read_dir(root).into_iter().flatten().flatten();
    let mut nearby = below
        .map(|it| it.path())
        .chain(root.parent().map(Path::to_owned));
    match nearby.find(|it| it.join(RESTORE_ID).exists() && !it.join(runtime).exists()) {
        None => Ok(()),
        Some(restored) => Err(FolderError::Unusable {
            path: root.to_owned(),
            source: io::Error::other(RestoredNearby(restored)),
        }),
    }
}

/// Refuses a folder of Apache Iggy that must not be opened. It only reads, and needs no lock.
pub(crate) fn check_iggy_folder(
    root: &Path,
    is_current: &dyn Fn(GroupId) -> bool,
) -> Result<(), FolderError> {
    // Only a folder on which this server has run has a partition registry.
    if root.join(REGISTRY_FILE).exists() {
        return Ok(());
    }
    let checked = recovery::check_iggy_folder(&FileView::of(root), is_current);
    checked.map_err(|refusal| FolderError::Unusable {
        path: root.to_owned(),
        source: io::Error::other(refusal),
    })
}

/// A data folder that this process has locked.
pub(crate) struct BootFolder {
    root: PathBuf,
    runtime: PathBuf,
    /// The view of `root`, whose compression layer the changes use too.
    view: FileView,
}

impl BootFolder {
    /// For work that leaves the runtime folder alone.
    pub(crate) fn of(root: &Path) -> Self {
        Self::with_runtime(root, root.join(RUNTIME))
    }

    pub(crate) fn with_runtime(root: &Path, runtime: PathBuf) -> Self {
        Self {
            root: root.to_owned(),
            runtime,
            view: FileView::for_node(root),
        }
    }

    /// Runs a [job](super::compression::Layer::compress) on the calling thread.
    pub(crate) fn compress(
        &mut self,
        path: &DiskPath,
        proceed: &mut dyn FnMut(Progress) -> bool,
    ) -> io::Result<Outcome> {
        let layer = self.view.layer();
        layer.compress(&mut Stored(self), path, Gain::Required, proceed)
    }

    /// Does `work`, and names the real file in its error.
    pub(crate) fn run<T>(
        &mut self,
        work: impl FnOnce(&mut dyn Folder) -> Result<T, FileError>,
    ) -> Result<T, FolderError> {
        work(self).map_err(|error| self.unusable(error))
    }

    pub(crate) fn unusable(&self, FileError { path, source }: FileError) -> FolderError {
        let path = self.real(&path);
        FolderError::Unusable { path, source }
    }

    /// The real folder that holds `path`, and the way from there.
    fn locate(&self, path: &DiskPath) -> (&Path, DiskPath) {
        let (first, rest) = path.as_str().split_once('/').unwrap_or((path.as_str(), ""));
        match first {
            RUNTIME => (
                &self.runtime,
                DiskPath::new(rest).expect("a part of a path"),
            ),
            _ => (&self.root, path.clone()),
        }
    }

    /// Runs `read` with the view of the real folder that holds `path`, and the way from there.
    fn with_view<T>(&self, path: &DiskPath, read: impl FnOnce(&FileView, &DiskPath) -> T) -> T {
        match self.locate(path) {
            (folder, path) if folder == self.root => read(&self.view, &path),
            (folder, path) => read(&FileView::for_node(folder), &path),
        }
    }

    fn real(&self, path: &DiskPath) -> PathBuf {
        let (folder, path) = self.locate(path);
        folder.join(path.as_str())
    }
}

impl Folder for BootFolder {
    fn view(&self) -> &dyn DiskView {
        self
    }

    fn sync_all(&mut self) -> io::Result<()> {
        sync_inherited(&self.root);
        Ok(())
    }

    fn execute(&mut self, op: &DiskOp) -> io::Result<()> {
        self.view.layer().execute(&mut Stored(self), op)
    }
}

impl DiskView for BootFolder {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        self.with_view(path, FileView::len)
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        self.with_view(path, |view, path| view.read(path, offset, buf))
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        self.with_view(path, FileView::list)
    }
}

/// The folder's files under the names that they have on the disk.
struct Stored<'a>(&'a BootFolder);

impl ReadFiles for Stored<'_> {
    type File = File;

    fn open(&self, path: &DiskPath) -> io::Result<File> {
        File::open(self.0.real(path))
    }

    fn exists(&self, path: &DiskPath) -> io::Result<bool> {
        fs::exists(self.0.real(path))
    }
}

impl WriteFiles for Stored<'_> {
    fn execute(&mut self, op: &DiskOp) -> io::Result<()> {
        let path = self.0.real(op.path());
        let bytes = |data: &[Chunk]| Vec::from_iter(data.iter().flat_map(Chunk::slices)).concat();
        let sync = |path: &Path| File::open(path)?.sync_all();
        let absent_is_fine = |removed: io::Result<()>| match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        match op {
            DiskOp::Write {
                offset, data, sync, ..
            } => {
                let file = write(op.path(), &path, *offset, &bytes(data))?;
                if *sync { file.sync_data() } else { Ok(()) }
            }
            DiskOp::Truncate { len, .. } => {
                let file = File::options().write(true).open(path)?;
                file.set_len(*len)?;
                file.sync_all()
            }
            DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => sync(&path),
            DiskOp::Replace { data, .. } => replace(&path, &bytes(data), atomic_file::ORDINARY),
            DiskOp::Rename { to, .. } => fs::rename(path, self.0.real(to)),
            DiskOp::CreateDirs { .. } => create_durably(&path, super::file_disk::modes::DATA),
            DiskOp::Remove { .. } => absent_is_fine(fs::remove_file(path)),
            DiskOp::RemoveTree { .. } => absent_is_fine(remove_tree::run(&path, sync)),
            DiskOp::Read { .. } => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// Writes into the file `path`, whose place in the file system is `real`, and returns that file.
fn write(path: &DiskPath, real: &Path, offset: u64, bytes: &[u8]) -> io::Result<File> {
    let mut options = File::options();
    let file = match options.read(true).write(true).open(real) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // It has messages, which only the owner may read.
            let file = options.create_new(true).mode(0o600).open(real)?;
            give_to_owner_of(real.parent().unwrap_or(real), &file)?;
            file
        }
        opened => opened?,
    };
    let place = offset..offset + bytes.len() as u64;
    match file.write_all_at(bytes, offset) {
        Err(error) if clear_unreadable(&error, path, real, &file, place) => {
            file.write_all_at(bytes, offset)?;
        }
        written => written?,
    }
    Ok(file)
}

/// `recover` may run as root, and the node must be able to read the new `file`. Other users cannot
/// change the owner and need not.
fn give_to_owner_of(folder: &Path, file: &File) -> io::Result<()> {
    let owner = fs::metadata(folder)?;
    let _ = std::os::unix::fs::fchown(file, Some(owner.uid()), Some(owner.gid()));
    Ok(())
}

/// Creates or replaces a small file atomically and durably.
pub(crate) fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let parent = path.parent().unwrap_or(path);
    atomic_file::replace(path, bytes, mode, |file| {
        give_to_owner_of(parent, file)?;
        file.sync_all()
    })?;
    File::open(parent)?.sync_all()
}
