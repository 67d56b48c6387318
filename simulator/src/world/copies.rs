//! Disks that come back from copies, taken at different times as volume snapshots are.
//!
//! The present disk of one node stands for the newest copy. All nodes start together, so nothing
//! may be lost, and every oracle goes on as before.

use super::{Event, World};
use crate::disk::{CrashMode, Image};
use crate::machine::Cause;
use crate::options::MachineKind;
use crate::time::{Nanos, SECOND};

/// A node's disk at one moment.
#[derive(Debug)]
pub(super) struct Copy {
    image: Image,
    has_forgotten: bool,
    must_refill: bool,
}

/// How far a restore of all disks has come.
#[derive(Clone, Copy, Debug)]
pub(super) enum Restoring {
    Due(Nanos),
    /// All disks but that of the survivor are lost at this time.
    FromOne {
        at: Nanos,
        survivor: u8,
    },
    /// The nodes are paused until all are connected: one that is not counts as starting late.
    Linking,
}

impl World {
    pub(super) fn schedule_copies(&mut self) {
        if self.options.machine == MachineKind::Planes && self.options.faults.crash.is_some() {
            let mut prng = self.streams.stream("copies");
            for node in 0..self.options.replicas {
                let due = SECOND + prng.below(self.options.safety_min + 1);
                self.queue.schedule(due, Event::Copy { node });
            }
        }
    }

    pub(crate) fn copy_disk(&mut self, node: u8) {
        let this = &mut self.nodes[usize::from(node)];
        this.copy = Some(Copy {
            image: this.disk.image(),
            has_forgotten: this.is_refilling(),
            must_refill: this.must_refill,
        });
    }

    /// A node goes down, and its copy takes the place of its disk, if it has one.
    pub(crate) fn restore_disk(&mut self, node: u8) {
        self.crash(node, CrashMode::KeepAll);
        let this = &mut self.nodes[usize::from(node)];
        if let Some(copy) = this.copy.take() {
            this.disk.restore(copy.image, CrashMode::Subset);
            this.has_forgotten = copy.has_forgotten;
            this.must_refill = copy.must_refill;
            this.power_cuts += 1;
            self.log(|| format!("n{node} gets an earlier copy of its disk"));
            self.counters.add("disks restored from copies", 1);
            self.release_promises(node);
        }
    }

    /// A node has found that its folder is an old copy, and starts itself again.
    pub(super) fn restart_old_copy(&mut self, node: u8) {
        self.counters.add("old copies recognised", 1);
        self.crash(node, CrashMode::KeepAll);
        self.release_promises(node);
        self.must_refill(node);
        self.start(node);
    }

    /// Whether the disk of any one node may stand for the newest copy.
    pub(super) fn may_restore(&self) -> bool {
        let is_sound = |node: &super::Node| node.copy.as_ref().is_some_and(|it| !it.has_forgotten);
        self.nodes.len() > 1 && !self.is_decayed() && self.nodes.iter().all(is_sound)
    }

    /// Restores all disks but one, once that one has had the time to write everything.
    pub(super) fn restore_all_but(&mut self, newest: u8) {
        self.nodes[usize::from(newest)].copy = None;
        self.restoring = Some(Restoring::Due(self.queue.now() + SECOND));
    }

    /// Goes on with a restore; whether one is under way.
    pub(super) fn is_restoring(&mut self) -> bool {
        let nodes = 0..self.options.replicas;
        let is_linked = |node: &super::Node| {
            let links = node.inbox.iter().filter(|it| {
                matches!(
                    it,
                    super::arrival::Arrival::Cause(Cause::Peer {
                        connected: true,
                        ..
                    })
                )
            });
            node.links.len() + links.count() + 1 >= nodes.len()
        };
        match self.restoring {
            None => return false,
            Some(Restoring::Due(at)) if at <= self.queue.now() => {
                nodes.clone().for_each(|node| self.restore_disk(node));
                for node in nodes {
                    self.start(node);
                    self.pause(node);
                }
                self.restoring = Some(Restoring::Linking);
            }
            Some(Restoring::FromOne { at, survivor }) if at <= self.queue.now() => {
                // A survivor that has just caught up may still be writing. No disk but its own
                // would then have those ops, and the order would have to lose them.
                if self.nodes[usize::from(survivor)].disk.next_due().is_some() {
                    let at = self.queue.now() + SECOND;
                    self.restoring = Some(Restoring::FromOne { at, survivor });
                } else {
                    self.force_lead(survivor);
                    self.restoring = None;
                }
            }
            Some(Restoring::Linking) if self.nodes.iter().all(is_linked) => {
                nodes.for_each(|node| self.resume(node));
                self.restoring = None;
            }
            Some(_) => {}
        }
        true
    }
}
