//! Corruption of sectors in the files of a node.
//!
//! Any byte of any [kind of file](FileKind) may be hit, on any node, as long as the node can
//! rebuild it or another node keeps a good copy. The oracles can then demand that nothing is lost.

use std::collections::BTreeSet;
use std::ops::Range;

use biplane_journal::{DiskOp, DiskPath, DiskView as _, WITNESS_SUFFIX};
use biplane_partition_plane::CHECKPOINTS_FILE;
use biplane_server_core::file_kinds::{FileKind, Role};
use biplane_vsr::TransferStage;
use biplane_wire::GroupId;

use super::World;
use super::nodes::Node;
use crate::disk::{CrashMode, Damage, SECTOR, VirtualDisk};
use crate::machine::commit_min;
use crate::options::MachineKind;
use crate::oracle::Violation;
use crate::oracle::promises::OpenRecord;

/// Bytes of the header of a batch, and where its length stands.
const BATCH_HEADER: u64 = 256;
const BATCH_LENGTH: Range<usize> = 32..40;

/// The plain bytes of a frame of a compressed segment, and a size of which tiny segments have
/// several.
const FRAME_SIZES: [u64; 2] = [128 << 10, 2 * SECTOR];

fn counter(role: Role) -> &'static str {
    match role {
        Role::Log => "damaged: logs",
        Role::Witness => "damaged: witnesses",
        Role::Snapshot => "damaged: snapshots",
        Role::Segment => "damaged: segments",
        Role::Offset => "damaged: offset files",
        Role::Derived => "damaged: indexes and summaries",
        Role::State => "damaged: state files",
        Role::Setting => "damaged: settings",
        Role::Scratch => "damaged: scratch files",
    }
}

impl World {
    /// Picks a role and a kind of file first, so that the few snapshots are hit as often as the
    /// many segments.
    pub(super) fn fault_rot(&mut self) -> bool {
        let node = self.fault_prng.below(u64::from(self.options.replicas)) as u8;
        let files = self.nodes[usize::from(node)].disk.inventory().into_iter();
        let files = files.filter(|(_, len, _)| *len > 0);
        let files = files.filter_map(|(path, len, _)| Some((self.kind_on_disk(&path)?, path, len)));
        let mut files: Vec<_> = files.collect();
        let roles = Vec::from_iter(BTreeSet::from_iter(files.iter().map(|file| file.0.0)));
        let role = self.fault_prng.pick(&roles).copied();
        files.retain(|file| Some(file.0.0) == role);
        let kinds = Vec::from_iter(BTreeSet::from_iter(files.iter().map(|file| file.0)));
        let kind = self.fault_prng.pick(&kinds).copied();
        files.retain(|file| Some(file.0) == kind);
        let Some(((role, _), path, len)) = self.fault_prng.pick(&files).cloned() else {
            return true;
        };
        let path = DiskPath::new(&path).expect("it is on a disk");
        // The end of a file is where damage looks most like an interrupted write.
        let position = if self.fault_prng.chance(300_000) {
            len - 1 - self.fault_prng.below(len.min(SECTOR))
        } else {
            self.fault_prng.below(len)
        };
        let disk = &self.nodes[usize::from(node)].disk;
        if disk.may_be_compressed(&path) && self.fault_prng.chance(500_000) {
            let size = FRAME_SIZES[self.fault_prng.index(FRAME_SIZES.len())];
            let start = position - position % size;
            let frame = start..len.min(start + size);
            if self.corrupt(node, role, &path, frame.clone(), Damage::Unreadable) {
                self.counters.add("damaged: frames of segments", 1);
                self.nodes[usize::from(node)]
                    .disk
                    .damage_frame(&path, frame);
            }
            return true;
        }
        let (damage, bytes) = if self.fault_prng.chance(200_000) {
            (Damage::Unreadable, sector_at(position, len))
        } else {
            (
                Damage::rot(position, &mut self.fault_prng),
                position..position + 1,
            )
        };
        self.corrupt(node, role, &path, bytes, damage);
        true
    }

    /// Damages these bytes of one sector, if the cluster can do without them. Returns whether it
    /// did.
    fn corrupt(
        &mut self,
        node: u8,
        role: Role,
        path: &DiskPath,
        bytes: Range<u64>,
        damage: Damage,
    ) -> bool {
        let is_allowed = self.claim(role, node, path, &bytes);
        if is_allowed {
            self.log(|| format!("n{node} {path} goes bad at {bytes:?}"));
            self.counters.add(counter(role), 1);
            self.healed.harm(node);
            if matches!(role, Role::State | Role::Setting) {
                self.corrupt_state(node);
                self.nodes[usize::from(node)]
                    .damaged_state
                    .insert(path.clone());
            }
            let this = &mut self.nodes[usize::from(node)];
            this.disk.damage(path, bytes.start, damage);
            this.damaged_partitions
                .extend(path.parent().filter(|_| role == Role::Segment));
        }
        is_allowed
    }

    /// The role and the pattern of a file whose damage a node can notice.
    fn kind_on_disk(&self, path: &str) -> Option<(Role, &'static str)> {
        // A bare group keeps the files of the metadata group in a folder of its own.
        let kind = match self.options.machine {
            MachineKind::Planes => FileKind::of(path),
            MachineKind::Bare => FileKind::of(&format!("metadata/{}", path.rsplit('/').next()?)),
        }?;
        (kind.role != Role::Scratch).then_some((kind.role, kind.pattern))
    }

    /// A file that the table of kinds lacks would escape all damage, so it fails the run.
    pub(super) fn judge_file_kind(&mut self, node: u8, op: &DiskOp) {
        if let DiskOp::Write {
            path, offset: 0, ..
        }
        | DiskOp::Replace { path, .. } = op
            && self.options.machine == MachineKind::Planes
            && FileKind::of(path.as_str()).is_none()
        {
            let text = format!("n{node} writes {path}, which the table of file kinds lacks");
            self.judge(Err(Violation::new("O16 files", GroupId::METADATA, text)));
        }
    }

    /// The damage shows at the next start, from which on the node may have forgotten anything. It
    /// goes down at once, while the cluster can do without its disk.
    fn corrupt_state(&mut self, node: u8) {
        self.crash_for_a_while(node);
        self.nodes[usize::from(node)].has_forgotten = true;
        self.release_promises(node);
    }

    /// Takes a node down, and corrupts a byte at the start of a file that its partitions share.
    pub(crate) fn corrupt_shared_file(&mut self, node: u8, path: &DiskPath) -> bool {
        self.crash(node, CrashMode::KeepAll);
        self.release_promises(node);
        let this = &mut self.nodes[usize::from(node)];
        this.has_forgotten = true;
        this.disk
            .damage(path, 0, Damage::rot(0, &mut self.fault_prng))
    }

    /// Corrupts a byte of a segment, if the cluster can do without it. Returns whether it did.
    pub(crate) fn corrupt_segment(&mut self, node: u8, path: &DiskPath, position: u64) -> bool {
        if !self.claim(Role::Segment, node, path, &(position..position + 1)) {
            return false;
        }
        self.healed.harm(node);
        let this = &mut self.nodes[usize::from(node)];
        this.damaged_partitions.extend(path.parent());
        let damage = Damage::rot(position, &mut self.fault_prng);
        this.disk.damage(path, position, damage)
    }

    /// The sector of a file at `position` becomes unreadable, if the cluster can do without it.
    pub(crate) fn break_sector(&mut self, node: u8, path: &DiskPath, position: u64) -> bool {
        let len = self.nodes[usize::from(node)].disk.len(path);
        let (Some((role, _)), Ok(Some(len))) = (self.kind_on_disk(path.as_str()), len) else {
            return false;
        };
        let bytes = sector_at(position, len);
        position < len && self.corrupt(node, role, path, bytes, Damage::Unreadable)
    }

    /// Whether the cluster can do without these bytes of a node.
    fn claim(&mut self, role: Role, node: u8, path: &DiskPath, bytes: &Range<u64>) -> bool {
        let disk = &self.nodes[usize::from(node)].disk;
        let Some((content, _)) = disk
            .durable(path)
            .filter(|it| it.0.len() as u64 >= bytes.end)
        else {
            return false;
        };
        match role {
            // With fewer nodes no other has a spare copy. The tests in `damage` cover those files.
            _ if self.nodes.len() < 3 && role != Role::Derived => false,
            Role::Log => self.claim_records(node, path, bytes),
            _ if self.nodes.iter().any(Node::is_refilling) => false,
            Role::Witness => !is_damaged(disk, &twin(path)),
            Role::Snapshot => self.others(node).all(|other| {
                !is_damaged(&other.disk, path) && self.has_applied_all_of(other, node)
            }),
            Role::Segment => self.has_copy(node, path, &batches_around(content, bytes)),
            Role::Offset => self.has_copy(node, path, &(0..content.len() as u64)),
            Role::Derived | Role::Scratch => true,
            Role::State | Role::Setting => self.machine(node).is_some() && self.may_wipe(node),
        }
    }

    /// As [`World::claim`] for a log; if so, the oracles are told which records are corrupted.
    fn claim_records(&mut self, node: u8, path: &DiskPath, bytes: &Range<u64>) -> bool {
        let this = &self.nodes[usize::from(node)];
        let len = this.disk.durable(path).map_or(0, |it| it.0.len() as u64);
        if bytes.end > len.saturating_sub(self.options.rot_spares) {
            return false;
        }
        let mut records = self
            .oracles
            .promises
            .inner_records(this.look(), |_, _| true);
        let (start, end) = (bytes.start as usize, bytes.end as usize);
        records.retain(|it| it.path == *path && it.bytes.start < end && start < it.bytes.end);
        let hit = |it: &OpenRecord| it.bytes.end.min(end) - it.bytes.start.max(start);
        let is_allowed = records.iter().map(hit).sum::<usize>() == end - start
            && records.iter().all(|it| self.may_lose(node, it));
        if is_allowed {
            let promises = &mut self.oracles.promises;
            records.iter().for_each(|it| promises.damaged(node, it));
        }
        is_allowed
    }

    /// Whether a record is the only one of its op that is corrupted, and the only thing on its node
    /// that names it.
    pub(super) fn may_lose(&self, node: u8, record: &OpenRecord) -> bool {
        let has_applied = |other: &Node| {
            let machine = other.machine.as_deref();
            machine.is_some_and(|it| commit_min(it, record.key.group) >= record.op)
        };
        // A replica that has forgotten may have had the other copy.
        let members = || self.others(node).filter(|other| !other.is_refilling());
        let has_holder = members().count() + 1 == self.nodes.len() || members().any(has_applied);
        has_holder
            && !self.oracles.promises.went_bad_elsewhere(node, record)
            && !is_damaged(&self.nodes[usize::from(node)].disk, &twin(&record.path))
    }

    /// Whether a file other than a log is damaged on a node other than this one.
    pub(super) fn has_damage_elsewhere(&self, node: u8) -> bool {
        let is_copy = |path: &str| {
            self.kind_on_disk(path)
                .is_some_and(|kind| kind.0 != Role::Log)
        };
        self.others(node)
            .any(|other| other.disk.damaged_files().iter().any(|path| is_copy(path)))
    }

    /// Whether a poll may meet damage in this run.
    pub(super) fn has_damaged_partitions(&self) -> bool {
        let is_hit = |role: Role| self.counters.get(counter(role)) > 0;
        is_hit(Role::Segment) || is_hit(Role::Derived)
    }

    fn others(&self, node: u8) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |other| other.id != node)
    }

    fn has_applied_all_of(&self, other: &Node, node: u8) -> bool {
        let applied = |it: &Node| Some(commit_min(it.machine.as_deref()?, GroupId::METADATA));
        applied(&self.nodes[usize::from(node)]).is_some_and(|own| applied(other) >= Some(own))
    }

    /// Whether another node has these bytes, durable and undamaged, and keeps them.
    fn has_copy(&self, node: u8, path: &DiskPath, bytes: &Range<u64>) -> bool {
        let own = self.nodes[usize::from(node)].disk.bytes_at(path, bytes);
        let is_copy = |other: &Node| {
            other.disk.bytes_at(path, bytes) == own
                && !other.disk.has_damage(path, bytes)
                && stays(other, path)
        };
        own.is_some() && self.others(node).any(is_copy)
    }
}

/// The bytes of the sector at `position`, in a file of `len` bytes.
fn sector_at(position: u64, len: u64) -> Range<u64> {
    let start = position - position % SECTOR;
    start..len.min(start + SECTOR)
}

fn is_damaged(disk: &VirtualDisk, path: &DiskPath) -> bool {
    disk.has_damage(path, &(0..u64::from(u32::MAX)))
}

/// Whether a file of a partition is part of the state with which a node would restart. A start cuts
/// messages that no durable checkpoint covers, and a state transfer replaces them.
fn stays(node: &Node, file: &DiskPath) -> bool {
    let Some(machine) = node.machine.as_deref() else {
        return false;
    };
    machine.groups().into_iter().any(|group| {
        let folder = machine.facts(group).map(|it| it.superblock);
        let folder = folder.filter(|it| file.is_within(it));
        folder
            .zip(machine.replica(group))
            .is_some_and(|(folder, replica)| {
                let checkpoints = folder.join(CHECKPOINTS_FILE).expect("a legal name");
                let durable = node.disk.durable(&checkpoints).map(|it| it.0.len() as u64);
                let is_whole = !replica.is_partial() && !replica.is_detached();
                is_whole
                    && replica.transfer_stage() == TransferStage::Idle
                    && node.disk.len(&checkpoints) == Ok(durable)
            })
    })
}

/// The witness of a log, and the log of a witness.
fn twin(path: &DiskPath) -> DiskPath {
    let twin = match path.as_str().strip_suffix(WITNESS_SUFFIX) {
        Some(stem) => format!("{stem}.wal"),
        None => path.as_str().replace(".wal", WITNESS_SUFFIX),
    };
    DiskPath::new(&twin).expect("as legal as the other")
}

/// The whole batches of a segment that `bytes` touch.
fn batches_around(segment: &[u8], bytes: &Range<u64>) -> Range<u64> {
    let mut around = 0..0;
    while around.end < bytes.end {
        let field = segment.get(around.end as usize..);
        let field = field.and_then(|rest| rest.get(BATCH_LENGTH)?.try_into().ok());
        let len = field.map_or(0, u64::from_le_bytes).max(BATCH_HEADER);
        around.end = around.end.saturating_add(len);
        if around.end <= bytes.start {
            around.start = around.end;
        }
    }
    around
}
