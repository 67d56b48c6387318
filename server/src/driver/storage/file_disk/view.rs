//! Blocking reads of a data folder, with compressed segments under their plain names.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use biplane_journal::{DirEntry, DiskError, DiskErrorKind, DiskPath, DiskVerb, DiskView};
use rustix::fs::Access;
use rustix::io::Errno;

use super::location::Location;
use super::{direct, disk_error};
use crate::driver::limits::descriptors::retrying;
use crate::driver::storage::compression::{
    Form, Layer, ReadFiles, StoredFile, StoredSegment, names,
};

/// Blocking reads of a data folder.
#[derive(Debug, Clone)]
pub(crate) struct FileView {
    pub(super) location: Arc<Location>,
    pub(super) layer: Arc<Layer>,
    /// What the reader must be able to do with the files of partitions.
    pub(super) needs: Access,
}

impl FileView {
    /// Returns a view of a folder that the caller has locked.
    pub(crate) fn of(root: &Path) -> Self {
        Self {
            location: Arc::new(Location::fixed(root)),
            layer: Arc::default(),
            needs: Access::READ_OK,
        }
    }

    /// A partition that the node could not write to fails as one that it cannot read.
    pub(crate) fn for_node(root: &Path) -> Self {
        Self {
            needs: Access::WRITE_OK,
            ..Self::of(root)
        }
    }

    pub(in crate::driver::storage) fn layer(&self) -> &Arc<Layer> {
        &self.layer
    }

    /// Returns the plain and the stored size of each segment in `folder`, staged ones included.
    pub(crate) fn segments(&self, folder: &DiskPath) -> Result<Vec<StoredSegment>, DiskError> {
        let files = self.list(folder)?.into_iter().filter(|it| !it.is_dir);
        let paths = files.filter_map(|entry| folder.join(&entry.name).ok());
        let segments = paths.filter(names::is_segment).map(|it| self.measure(&it));
        segments.filter_map(Result::transpose).collect()
    }

    /// Returns the form and the sizes of any file, or `None` if it is absent.
    fn measure(&self, path: &DiskPath) -> Result<Option<StoredSegment>, DiskError> {
        let measured = self.layer.with_either_form(
            &mut &*self,
            path,
            |view| match fs::metadata(view.real(path))? {
                found if found.is_file() => Ok(Some((Form::Plain, found.len(), found.len()))),
                _ => Ok(None),
            },
            |_, it| Ok(Some((it.form(), it.plain_len(), it.stored_len()))),
        );
        match measured {
            Ok(Some((form, plain, stored))) => Ok(Some(StoredSegment {
                path: path.clone(),
                form,
                plain,
                stored,
            })),
            Ok(None) => Err(DiskError {
                verb: DiskVerb::Read,
                path: path.clone(),
                kind: DiskErrorKind::WrongKind,
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(disk_error(DiskVerb::Read, path, &error)),
        }
    }

    fn check_access(&self, path: &DiskPath) -> Result<(), DiskError> {
        if self.needs == Access::READ_OK || !path.as_str().contains("/partitions/") {
            return Ok(());
        }
        match rustix::fs::access(self.real(path), self.needs) {
            Err(error @ (Errno::ACCESS | Errno::ROFS)) => {
                Err(disk_error(DiskVerb::Write, path, &error.into()))
            }
            _ => Ok(()),
        }
    }

    fn real(&self, path: &DiskPath) -> PathBuf {
        self.location.current().join(path.as_str())
    }
}

impl DiskView for FileView {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        let Some(file) = self.measure(path)? else {
            return Ok(None);
        };
        match names::compressed(path) {
            Ok(compressed) if file.form != Form::Plain => self.check_access(&compressed)?,
            _ => self.check_access(path)?,
        }
        Ok(Some(file.plain))
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        let read = self.layer.read(&mut &*self, path, offset, buf);
        read.map_err(|error| disk_error(DiskVerb::Read, path, &error))
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        let list = self.layer.list(|| list_stored(&self.real(path)));
        let list = list.map_err(|error| disk_error(DiskVerb::List, path, &error))?;
        self.check_access(path)?;
        Ok(list)
    }
}

/// Returns the entries of a folder as they are on the disk, in ascending order, or none if the
/// folder is absent.
pub(super) fn list_stored(folder: &Path) -> io::Result<Vec<DirEntry>> {
    let entries = match retrying(|| fs::read_dir(folder)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut list = Vec::new();
    for entry in entries {
        let entry = entry?;
        let is_dir = entry.file_type()?.is_dir();
        // A name no plane ever writes cannot be a plane's file.
        if let Ok(name) = entry.file_name().into_string() {
            list.push(DirEntry { name, is_dir });
        }
    }
    list.sort();
    Ok(list)
}

impl ReadFiles for &FileView {
    type File = File;

    fn open(&self, path: &DiskPath) -> io::Result<File> {
        retrying(|| File::open(self.real(path)))
    }

    fn exists(&self, path: &DiskPath) -> io::Result<bool> {
        fs::exists(self.real(path))
    }
}

impl StoredFile for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        direct::read_at(self, offset, buf)
    }
}
