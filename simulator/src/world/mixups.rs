//! An operator who starts nodes on the wrong folders, and then puts the right ones back.
//!
//! A node on a wrong folder is a *guest*: a real core on this world's network, whose disk belongs
//! to a second world. The other oracles take that node for down, so they demand all of its data.
//!
//! O33: nodes of two histories exchange no consensus frames, and no partition holds a message that
//! was sent to another.

use std::collections::BTreeSet;

use biplane_journal::{Disk as _, DiskOp, DiskPath};
use biplane_server_core::boot::Folder as _;
use biplane_wire::{Command, GroupId, Message, decode_replica};

use super::removals::group_of;
use super::{Event, World};
use crate::disk::{BootDisk, CrashMode};
use crate::machine::{Cause, Effect};
use crate::options::{MachineKind, Mixup};
use crate::oracle::Violation;
use crate::oracle::removals::checksums;
use crate::play::Play;
use crate::report::catch_core;
use crate::time::{Nanos, SECOND, TICK};

const NAME: &str = "O33 histories";
/// For how long the other cluster has served its own clients.
const FOREIGN_MILLISECONDS: u64 = 1_500;

#[derive(Default)]
pub(super) struct Mixups {
    other: Option<Box<World>>,
    /// The guests. The last one gets its own folder back first.
    guests: Vec<u8>,
    /// When the next guest gets its folder back; `None` until the guests are a cluster.
    due: Option<Nanos>,
    /// The batches of the other cluster that were put on a disk of this one.
    planted: BTreeSet<u64>,
}

impl Mixups {
    pub(super) fn is_guest(&self, node: u8) -> bool {
        self.guests.contains(&node)
    }

    /// Whether two nodes run on folders of different histories.
    pub(super) fn separates(&self, node: u8, peer: u8) -> bool {
        self.is_guest(node) != self.is_guest(peer)
    }

    pub(super) fn is_planted(&self, segment: &[u8]) -> bool {
        !self.planted.is_empty() && checksums(segment).any(|sum| self.planted.contains(&sum))
    }
}

impl World {
    /// Makes the mistake of this run, if it has one, in a cluster at rest; says whether.
    pub(super) fn mix_up(&mut self) -> bool {
        let mut nodes = Vec::from_iter(0..self.options.replicas);
        // Only a connection tells which process has sent a frame.
        let is_possible = self.options.machine == MachineKind::Planes
            && nodes.len() > 1
            && !self.options.network.datagram;
        let Some(mixup) = self.options.variation.mixup.take().filter(|_| is_possible) else {
            return false;
        };
        self.streams.stream("mixup").shuffle(&mut nodes);
        if mixup == Mixup::Partitions && !self.may_wipe(nodes[0]) {
            return false;
        }
        self.log(|| format!("the operator mixes up folders: {mixup:?}"));
        self.counters.add("operator: folders mixed up", 1);
        let mut other = self.other_cluster(mixup);
        if mixup == Mixup::Partitions {
            self.plant(nodes[0], &mut other);
        } else {
            for node in nodes.iter().copied() {
                self.crash(node, CrashMode::KeepAll);
            }
            for node in nodes.iter().copied() {
                other.start(node);
                self.with_network(|network, now, events| network.start(now, node, events));
            }
            self.mixups.guests = nodes;
            self.queue.schedule(self.queue.now(), Event::GuestTick);
        }
        self.mixups.other = Some(other);
        true
    }

    /// A stopped cluster of the same name and size, in which the same ids mean other topics.
    fn other_cluster(&self, mixup: Mixup) -> Box<World> {
        let own = &self.options;
        let mut play = Play::with(!own.seed, own.replicas, own.machine, |options| {
            options.partitions = own.partitions;
        });
        if mixup != Mixup::Empty {
            play.run(FOREIGN_MILLISECONDS);
        }
        (0..own.replicas).for_each(|node| play.crash(node, CrashMode::KeepAll));
        crate::bugs::switch_on(own);
        Box::new(play.world)
    }

    /// A node gets a new disk, on which the other cluster's `streams/` is mounted.
    fn plant(&mut self, node: u8, other: &mut World) {
        self.wipe(node);
        let source = &mut other.nodes[usize::from(node)].disk;
        let mut target = BootDisk::new(&mut self.nodes[usize::from(node)].disk);
        let files = source.inventory().into_iter();
        for (name, ..) in files.filter(|file| file.0.starts_with("streams/")) {
            let path = DiskPath::new(&name).expect("the path of a file");
            let bytes = source.content(&path).expect("an intact file");
            self.mixups.planted.extend(checksums(&bytes));
            let folder = path.parent().expect("it is below streams/");
            let data = vec![bytes.into()];
            for op in [
                DiskOp::CreateDirs { path: folder },
                DiskOp::Replace { path, data },
            ] {
                target.execute(&op).expect("a disk with room");
            }
        }
        let planted = self.mixups.planted.len() as u64;
        self.counters.add("foreign batches planted", planted);
        self.start_later(node);
    }

    /// Gives the next guest its folder back when that is due; whether any was left.
    pub(super) fn is_mixed_up(&mut self) -> bool {
        let now = self.queue.now();
        let Mixups {
            other, guests, due, ..
        } = &mut self.mixups;
        let Some((other, node)) = other.as_ref().zip(guests.last().copied()) else {
            return false;
        };
        let is_ready = |guest: &u8| other.machine(*guest).is_some_and(|core| core.is_ready());
        if due.is_none() && guests.iter().all(is_ready) {
            *due = Some(now + SECOND);
        } else if due.is_some_and(|due| due <= now) {
            *due = Some(now + SECOND);
            guests.pop();
            self.with_network(|network, now, events| network.stop(now, node, events));
            (0..self.options.replicas).for_each(|peer| self.wires.renew((node, peer)));
            self.start(node);
        }
        true
    }

    pub(super) fn tick_guests(&mut self) {
        let now = self.queue.now();
        for node in self.mixups.guests.clone() {
            let wall_micros = self.nodes[usize::from(node)].clock.wall_micros(now);
            self.step_guest(node, Cause::Tick { wall_micros });
        }
        if !self.mixups.guests.is_empty() {
            self.queue.schedule(now + TICK, Event::GuestTick);
        }
    }

    /// A guest's disk takes no time.
    pub(super) fn step_guest(&mut self, node: u8, cause: Cause) {
        let other = self.mixups.other.as_mut().expect("guests have a world");
        let guest = &mut other.nodes[usize::from(node)];
        let machine = guest.machine.as_mut().expect("a guest runs");
        let disk = &mut guest.disk;
        let mut frames = Vec::new();
        let mut next = Some(cause);
        while let Some(cause) = next {
            let mut effects = Vec::new();
            if let Err(panic) = catch_core(|| machine.step(cause, &*disk, &mut effects)) {
                return self.panicked(node, &panic);
            }
            for effect in effects {
                match effect {
                    Effect::Send { to, message } => frames.push((to, message)),
                    Effect::Disk(request) => disk.submit(request),
                    _ => {}
                }
            }
            while let Some(due) = disk.next_due() {
                disk.run_until(due);
            }
            next = disk.poll().map(Cause::Disk);
        }
        for (to, message) in frames {
            self.hand_to_network((node, to), message);
        }
    }

    /// A frame enters a connection between two histories. It is judged now, because by its arrival
    /// either node may run on another folder.
    pub(super) fn judge_crossing(&mut self, (from, to): (u8, u8), message: Message) {
        use Command::{RequestStateTransfer, StateChunk, StateTransferTarget};
        let Ok(frame) = decode_replica(message) else {
            return;
        };
        self.counters.add("frames between histories", 1);
        let command = frame.message().command();
        let is_harmless = frame.route() == Some(GroupId::METADATA)
            && matches!(
                command,
                RequestStateTransfer | StateChunk | StateTransferTarget
            );
        if !is_harmless {
            let text = format!("n{from} sends {command:?} to n{to}, which has another history");
            self.judge(Err(Violation::new(NAME, frame.group(), text)));
        }
    }

    /// After a mix-up, each stored batch must be one that its partition has committed.
    pub(super) fn judge_provenance(&mut self) -> Result<(), Violation> {
        if self.mixups.other.is_none() {
            return Ok(());
        }
        for node in 0..self.options.replicas {
            let files = self.nodes[usize::from(node)].disk.inventory().into_iter();
            for (name, ..) in files.filter(|file| file.0.ends_with(".log")) {
                let path = DiskPath::new(&name).expect("the path of a file");
                let Some(group) = path.parent().as_ref().and_then(group_of) else {
                    continue;
                };
                let disk = &self.nodes[usize::from(node)].disk;
                let bytes = disk.content(&path).unwrap_or_default();
                let key = self.key_on(node, group);
                let is_own = |sum| key.is_some_and(|key| self.removals.has_committed(key, sum));
                if !checksums(&bytes).all(is_own) {
                    let text = format!("n{node} {name} has messages that were not sent there");
                    return Err(Violation::new(NAME, group, text));
                }
            }
        }
        Ok(())
    }
}
