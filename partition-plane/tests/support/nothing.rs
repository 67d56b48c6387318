//! An empty disk, for the test and the benchmark that measure only the plane.

use biplane_journal::{DirEntry, DiskError, DiskErrorKind, DiskPath, DiskVerb, DiskView};

pub(crate) struct Nothing;

impl DiskView for Nothing {
    fn len(&self, _: &DiskPath) -> Result<Option<u64>, DiskError> {
        Ok(None)
    }

    fn read(&self, path: &DiskPath, _: u64, _: &mut [u8]) -> Result<usize, DiskError> {
        let path = path.clone();
        Err(DiskError {
            verb: DiskVerb::Read,
            path,
            kind: DiskErrorKind::NotFound,
        })
    }

    fn list(&self, _: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        Ok(Vec::new())
    }
}
