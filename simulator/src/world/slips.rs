//! The same slip on every node of a cluster at rest: all start with it, and later without it.

use super::World;
use crate::disk::{CrashMode, FolderSlip};
use crate::time::{Nanos, SECOND};

/// What all nodes restart with next, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slipping {
    slip: Option<FolderSlip>,
    due: Nanos,
}

impl World {
    pub(super) fn slip_everywhere(&mut self) {
        let slip = [FolderSlip::WrongOwner, FolderSlip::NotMounted][self.fault_prng.index(2)];
        self.counters.add("slips on all nodes", 1);
        self.slipping = Some(Slipping {
            slip: Some(slip),
            due: self.queue.now(),
        });
    }

    /// Goes on with such a slip; whether one is under way.
    pub(super) fn is_slipping(&mut self) -> bool {
        let now = self.queue.now();
        if let Some(Slipping { slip, .. }) = self.slipping.take_if(|next| next.due <= now) {
            self.restart_all_with(slip);
            let due = now + 3 * SECOND;
            self.slipping = slip.map(|_| Slipping { slip: None, due });
        }
        self.slipping.is_some()
    }

    pub(crate) fn restart_all_with(&mut self, slip: Option<FolderSlip>) {
        let nodes = 0..self.options.replicas;
        for node in nodes.clone() {
            self.healed.harm(node);
            // The oracles of a crash look at the whole disk.
            self.nodes[usize::from(node)].disk.set_slip(None);
            self.crash(node, CrashMode::KeepAll);
            let disk = &mut self.nodes[usize::from(node)].disk;
            // As an unmount does.
            disk.settle(CrashMode::KeepAll);
            disk.set_slip(slip);
        }
        self.log(|| format!("all nodes start with the slip {slip:?}"));
        nodes.for_each(|node| self.start(node));
    }
}
