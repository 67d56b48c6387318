//! An operator makes the same mistake with the data folder of every node of an idle cluster. All
//! nodes start with it, and later without it.

use super::World;
use crate::disk::{CrashMode, FolderSlip};
use crate::time::{Nanos, SECOND};

/// The next restart of all nodes: with which mistake, if any, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct FolderRestart {
    slip: Option<FolderSlip>,
    due: Nanos,
}

impl World {
    pub(super) fn begin_folder_mistake(&mut self) {
        let slip = [FolderSlip::WrongOwner, FolderSlip::NotMounted][self.fault_prng.index(2)];
        self.counters.add("slips on all nodes", 1);
        self.folder_restart = Some(FolderRestart {
            slip: Some(slip),
            due: self.queue.now(),
        });
    }

    /// Restarts all nodes if that is due. Returns whether a further restart is pending.
    pub(super) fn advance_folder_mistake(&mut self) -> bool {
        let now = self.queue.now();
        if let Some(FolderRestart { slip, .. }) =
            self.folder_restart.take_if(|next| next.due <= now)
        {
            self.restart_all_with(slip);
            let due = now + 3 * SECOND;
            self.folder_restart = slip.map(|_| FolderRestart { slip: None, due });
        }
        self.folder_restart.is_some()
    }

    pub(crate) fn restart_all_with(&mut self, slip: Option<FolderSlip>) {
        let nodes = 0..self.options.replicas;
        for node in nodes.clone() {
            self.healed.harm(node);
            // The oracles that check a crash must see the whole disk.
            self.nodes[usize::from(node)].disk.set_folder_mistake(None);
            self.crash(node, CrashMode::KeepAll);
            let disk = &mut self.nodes[usize::from(node)].disk;
            // An unmount syncs everything.
            disk.settle(CrashMode::KeepAll);
            disk.set_folder_mistake(slip);
        }
        self.log(|| format!("all nodes start with the slip {slip:?}"));
        nodes.for_each(|node| self.start(node));
    }
}
