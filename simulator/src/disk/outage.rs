//! What the end of a process, a power cut and a change of disks leave.

use super::content::{CrashMode, Fate, Fates, FileContent};
use super::{Image, Tree, VirtualDisk};

impl VirtualDisk {
    /// Power off and on. Requests vanish; of the running ones a drawn part had been done.
    pub fn crash(&mut self, mode: CrashMode) {
        self.kill();
        self.settle(mode);
    }

    /// The process ends. What it has not synced stays so.
    pub(crate) fn kill(&mut self) {
        let mut queues = std::mem::take(&mut self.queues);
        queues.retain(|queue, _| !self.breakpoint.has_cut(*queue));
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
        self.breakpoint.clear();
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

    /// Replaces the disk by an empty one.
    pub fn wipe(&mut self) {
        self.forget_requests();
        self.tree = Tree::default();
    }

    /// A snapshot of the volume.
    pub(crate) fn image(&self) -> Image {
        Image(self.tree.clone())
    }

    /// Replaces the disk by a snapshot; `mode` decides what is kept of its unsynced changes.
    pub(crate) fn restore(&mut self, Image(tree): Image, mode: CrashMode) {
        self.wipe();
        self.tree = tree;
        self.crash(mode);
    }
}
