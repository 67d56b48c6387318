//! Data folders as plain values, so that a test can edit them and start a cluster on the result.

use std::collections::BTreeMap;

use biplane_journal::{Chunk, DiskOp, DiskPath, DiskView as _};
use biplane_server_core::boot::Folder as _;

use super::Play;
use crate::Verdict;
use crate::disk::BootDisk;
use crate::partitions::Cuts;
use crate::time::SECOND;

/// The entries of a data folder by their paths: the bytes of a file, or `None` for a directory.
pub type Entries = BTreeMap<String, Option<Vec<u8>>>;

impl Play {
    /// The data folder of a node, as a process would read it now.
    ///
    /// # Panics
    ///
    /// When a file has an unreadable sector.
    #[must_use]
    pub fn folder(&self, node: u8) -> Entries {
        let disk = &self.world.nodes[usize::from(node)].disk;
        let mut entries = Entries::new();
        let mut unlisted = vec![DiskPath::root()];
        while let Some(directory) = unlisted.pop() {
            for entry in disk.list(&directory).expect("a directory") {
                let path = directory.join(&entry.name).expect("a path of the disk");
                let bytes = (!entry.is_dir).then(|| disk.content(&path).expect("a readable file"));
                entries.insert(path.to_string(), bytes);
                unlisted.extend(entry.is_dir.then_some(path));
            }
        }
        entries
    }

    /// The same machines a second later, all down, with these data folders. No oracle watches the
    /// new play, because the caller may have taken any data away.
    ///
    /// # Panics
    ///
    /// When a path is illegal, or there is not one folder for each node.
    #[must_use]
    pub fn with_folders(&self, folders: &[Entries]) -> Self {
        assert_eq!(folders.len(), self.world.nodes.len());
        let now = self.now + SECOND;
        let mut world = self.world.successor(now);
        for (node, entries) in world.nodes.iter_mut().zip(folders) {
            let mut disk = BootDisk::new(&mut node.disk);
            // A directory sorts before its entries.
            for (path, bytes) in entries {
                let path = DiskPath::new(path).expect("a legal path");
                let op = match bytes.clone() {
                    Some(bytes) => DiskOp::Replace {
                        path,
                        data: vec![Chunk::from(bytes)],
                    },
                    None => DiskOp::CreateDirs { path },
                };
                disk.execute(&op).expect("a disk with free space");
            }
            disk.sync_all().expect("a disk with power");
        }
        let cuts = Cuts::none(world.options.replicas);
        Self { world, now, cuts }
    }

    /// Starts a node that is down, and cuts its power if the boot needs more than this many disk
    /// requests. The node then starts again by itself.
    pub fn start_until(&mut self, node: u8, requests: u64, mode: crate::disk::CrashMode) {
        self.world.start_until(node, requests, mode);
    }

    /// Takes the panic or the refused start that has ended the play, so that it can go on.
    pub fn take_failure(&mut self) -> Option<Verdict> {
        self.world.failure.take()
    }
}
