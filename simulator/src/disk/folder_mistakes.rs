//! What an operator gets wrong about a data folder, while all its bytes stay intact.

use biplane_journal::{DiskErrorKind, DiskPath};

use super::VirtualDisk;
use super::content::FileContent;

/// A mistake with the data folder of a stopped node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FolderSlip {
    /// The segments belong to another user.
    WrongOwner,
    /// `streams/` is on a disk that is not mounted.
    NotMounted,
}

/// Where `streams/` is while it is mounted, and while it is not.
fn mount_points() -> [DiskPath; 2] {
    ["streams", "unmounted"].map(|name| DiskPath::new(name).expect("letters"))
}

impl VirtualDisk {
    /// Applies a mistake to the data folder, or with `None` corrects the last one.
    pub(crate) fn set_folder_mistake(&mut self, slip: Option<FolderSlip>) {
        let [mounted, unmounted] = mount_points();
        // A node without partitions has neither folder.
        if std::mem::replace(&mut self.slip, slip) == Some(FolderSlip::NotMounted) {
            let _ = self.tree.remove(&mounted, true);
            let _ = self.tree.rename(&unmounted, &mounted);
        }
        if slip == Some(FolderSlip::NotMounted) {
            let _ = self.tree.rename(&mounted, &unmounted);
        }
        let _ = self.tree.sync_dir(&DiskPath::root());
    }

    /// A file as the node's user may open it.
    pub(super) fn permitted(&self, path: &DiskPath) -> Result<&FileContent, DiskErrorKind> {
        let file = self.tree.file(path)?;
        match self.slip {
            Some(FolderSlip::WrongOwner) if path.name().ends_with(".log") => {
                Err(DiskErrorKind::Permission)
            }
            _ => Ok(file),
        }
    }

    /// The bytes of a file, for oracles: permissions do not apply, and the read is not counted.
    pub(crate) fn content(&self, path: &DiskPath) -> Option<Vec<u8>> {
        let file = self.tree.file(path).ok()?;
        let mut bytes = vec![0; file.size() as usize];
        file.read(0, &mut bytes).map(|_| bytes)
    }
}
