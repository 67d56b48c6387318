//! What the end of a process, a power cut and a change of disks leave.

use biplane_journal::DiskOp;

use super::content::{CrashMode, Fate, Fates, FileContent};
use super::{Image, Tree, VirtualDisk, gather};

impl VirtualDisk {
    /// The part of a running operation that had been done when the power failed.
    pub(super) fn interrupt(&mut self, op: &DiskOp) {
        // An error changes nothing here: the operation would have failed anyway.
        let _ = match op {
            DiskOp::Write {
                path, offset, data, ..
            } => {
                let written = self.tree.open_or_create(path);
                written.map(|file| file.write(*offset, gather(data)))
            }
            DiskOp::Truncate { path, len } => {
                self.tree.file_mut(path).map(|file| file.set_len(*len))
            }
            DiskOp::Replace { path, data } => {
                let name = match self.prng.chance(500_000) {
                    true => path.clone(),
                    false => path.with_suffix(".tmp").expect("far below the limit"),
                };
                let file = FileContent::durable_from(gather(data));
                self.tree.create_file(&name, file)
            }
            DiskOp::CreateDirs { .. }
            | DiskOp::Rename { .. }
            | DiskOp::Remove { .. }
            | DiskOp::RemoveTree { .. } => self.execute(op).map(|_| ()),
            DiskOp::Sync { .. } | DiskOp::SyncDir { .. } | DiskOp::Read { .. } => Ok(()),
        };
    }

    /// Power off and on. Requests vanish; of the running ones a drawn part had been done.
    pub fn crash(&mut self, mode: CrashMode) {
        self.kill();
        self.settle(mode);
    }

    /// The process ends. What it has not synced stays so.
    pub(crate) fn kill(&mut self) {
        let queues = std::mem::take(&mut self.queues);
        self.forget_requests();
        self.power_off_at = None;
        for mut waiting in queues.into_values() {
            let head = waiting.pop_front();
            let running = head.filter(|head| head.start <= self.now);
            if let Some(head) = running
                && self.prng.chance(500_000)
            {
                self.counts.interrupted += 1;
                self.interrupt(&head.request.op);
            }
        }
    }

    fn forget_requests(&mut self) {
        self.queues.clear();
        self.finished.clear();
        self.set_speed(self.device.as_ref().map(|device| device.speed));
    }

    /// Number of changes that no sync has covered.
    pub(super) fn unsynced(&self) -> u64 {
        let of_files: u64 = self.tree.files().map(FileContent::unsynced).sum();
        of_files + self.tree.unsynced_names().count() as u64
    }

    /// Leaves nothing unsynced; `mode` decides what becomes of it.
    pub(crate) fn settle(&mut self, mode: CrashMode) {
        let unsynced = self.unsynced();
        self.counts.unsynced_at_crash += unsynced;
        let mut fates = Fates::new(mode, unsynced, &mut self.prng);
        self.tree.crash(
            &mut fates,
            |fates, _| fates.next() != Fate::Lose,
            |fates, file| file.crash(fates),
        );
        self.counts.torn += fates.torn;
        if mode != CrashMode::KeepAll {
            self.chill();
        }
    }

    /// An empty disk in place of this one.
    pub fn wipe(&mut self) {
        self.forget_requests();
        self.tree = Tree::default();
    }

    /// A snapshot of the volume.
    pub(crate) fn image(&self) -> Image {
        Image(self.tree.clone())
    }

    /// A disk made from a snapshot in place of this one; `mode` decides on what was not synced.
    pub(crate) fn restore(&mut self, Image(tree): Image, mode: CrashMode) {
        self.wipe();
        self.tree = tree;
        self.crash(mode);
    }
}
