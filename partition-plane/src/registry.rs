//! Which partitions have run on this node: what tells a lost directory from one that never was.
//!
//! The file lies outside the partitions' directories. A partition is entered after its first state
//! is durable and before it takes part in anything, so an entry without state means that the state
//! was lost. Such a replica is marked as amnesic before anything new is written, and stays so
//! until it is refilled. A node without peers cannot refill: it refuses the partition, and its
//! entry bounds the offsets that it gave out.

use biplane_journal::{DiskCompletion, QueueId};
use biplane_wire::GroupId;

use crate::context::Queues;
use crate::io::{GroupSpec, Outputs};
use crate::plane::PartitionPlane;
use crate::reconcile::Slot;
use crate::recovery::{Recovered, Verdict};
use crate::shared_file::{Change, Row, SharedFile};

/// Path of the registry below the data folder.
pub const REGISTRY_FILE: &str = "partitions.known";
/// Offsets that a node without peers reserves at once. It reserves again when half are used, which
/// takes minutes at any rate of writes, so no write waits for it.
const OFFSETS_RESERVED: u64 = 1 << 32;

pub(crate) type Registry = SharedFile<Known>;

/// One partition that has run here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) revision: u64,
    pub(crate) is_amnesic: bool,
    /// Without peers: no offset from here on was given out.
    pub(crate) reserved: u64,
}

impl Known {
    /// The entry of a replica that remembers. `next_offset` is there on a node without peers.
    pub(crate) fn member(spec: &GroupSpec, next_offset: Option<u64>) -> Self {
        Self {
            revision: spec.created_revision,
            is_amnesic: false,
            reserved: next_offset.map_or(0, |next| next.saturating_add(OFFSETS_RESERVED)),
        }
    }

    /// Whether more offsets have to be reserved.
    pub(crate) fn runs_out(reserved: u64, next_offset: u64) -> bool {
        reserved.saturating_sub(next_offset) < OFFSETS_RESERVED / 2
    }

    pub(crate) fn change(self, group: GroupId) -> Change<Self> {
        Change {
            group,
            revision: self.revision,
            line: Some(self),
        }
    }
}

impl Row for Known {
    const NAME: &str = REGISTRY_FILE;
    const MAGIC: &[u8; 8] = b"biplknow";

    fn queue() -> QueueId {
        Queues::shared().files()
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn encode(&self) -> u128 {
        u128::from(self.reserved) | u128::from(self.is_amnesic) << 64
    }

    fn decode(revision: u64, value: u128) -> Option<Self> {
        Some(Self {
            revision,
            is_amnesic: value >> 64 != 0,
            reserved: value as u64,
        })
    }
}

impl PartitionPlane {
    /// Says that partitions created up to this metadata revision may have run here before the node
    /// lost its data. The host calls it before it opens them.
    pub fn set_refilled_revision(&mut self, revision: u64) {
        self.refilled_revision = self.refilled_revision.max(revision);
    }

    pub(crate) fn known(&self, spec: &GroupSpec) -> Option<Known> {
        self.registry.line(spec.group, spec.created_revision)
    }

    /// Whether a replica with peers may have promised more than its files say.
    pub(crate) fn has_forgotten(&self, spec: &GroupSpec, recovered: &Recovered) -> bool {
        let refilled = recovered
            .refilled_revision
            .unwrap_or(self.refilled_revision);
        let is_lost = match self.known(spec) {
            Some(known) => known.is_amnesic || self.lacks_state(spec, recovered),
            None => !spec.is_new && (self.has_lost_registry || spec.created_revision <= refilled),
        };
        match recovered.verdict {
            _ if !self.node.is_replicated() => false,
            Verdict::Refused { .. } => false,
            Verdict::SetAside { .. } => true,
            Verdict::Absent | Verdict::Stale | Verdict::Usable => {
                is_lost || self.has_lost_views && !spec.is_new && !recovered.is_restart
            }
        }
    }

    /// On a node without peers: the offsets reserved for a partition whose files are gone.
    pub(crate) fn missing_directory(&self, spec: &GroupSpec, recovered: &Recovered) -> Option<u64> {
        let is_missing = !self.node.is_replicated()
            && !matches!(recovered.verdict, Verdict::Refused { .. })
            && recovered.segments.is_empty()
            && self.lacks_state(spec, recovered);
        let known = self.known(spec).filter(|_| is_missing)?;
        Some(known.reserved)
    }

    fn lacks_state(&self, spec: &GroupSpec, recovered: &Recovered) -> bool {
        let line = self.shared.line(spec.group, spec.created_revision);
        recovered.superblock.record.is_none() && line.is_none()
    }

    /// Marks a replica as amnesic; it is opened when that is durable.
    pub(crate) fn mark_amnesic(&mut self, spec: GroupSpec, recovered: Recovered) {
        let known = Known {
            is_amnesic: true,
            ..Known::member(&spec, None)
        };
        self.known_changes.push(known.change(spec.group));
        self.unsettled.insert(spec.group);
        let group = spec.group;
        self.slots
            .insert(group, Slot::Marking(Box::new((spec, recovered))));
    }

    /// Whether the registry lets a group whose files are in order run. If not, it will.
    pub(crate) fn register(&mut self, group: GroupId) -> bool {
        let Some(Slot::Opening(opening)) = self.slots.get_mut(&group) else {
            return false;
        };
        let end = opening.recovered.segments.last().map(|last| last.next);
        let next_offset = (!self.node.is_replicated()).then(|| end.unwrap_or(0));
        let known = self.registry.line(group, opening.spec.created_revision);
        let suffices =
            |known: &Known| next_offset.is_none_or(|next| !Known::runs_out(known.reserved, next));
        opening.known = known.filter(suffices);
        opening.awaits_registry = opening.known.is_none();
        if opening.awaits_registry {
            let known = Known::member(&opening.spec, next_offset);
            self.known_changes.push(known.change(group));
        }
        !opening.awaits_registry
    }

    /// The partition is gone.
    pub(crate) fn unregister(&mut self, spec: &GroupSpec) {
        let (group, revision) = (spec.group, spec.created_revision);
        if self.known(spec).is_some() {
            self.known_changes.push(Change::removal(group, revision));
        }
        if self.views.line(group, revision).is_some() {
            self.view_changes.push(Change::removal(group, revision));
        }
    }

    /// The answer to a write of the registry: the groups that waited for it go on.
    pub(crate) fn registry_disk(&mut self, done: &DiskCompletion, out: &mut Outputs) {
        let (now, most) = (self.now(), self.node.limits.disk_retry_ticks_max);
        for change in self.registry.complete(done.token, &done.result, now, most) {
            let (group, Some(known)) = (change.group, change.line) else {
                continue;
            };
            let slot = self.slots.get(&group);
            match slot.filter(|slot| slot.revision() == Some(known.revision)) {
                Some(Slot::Marking(_)) if known.is_amnesic => {
                    if let Some(Slot::Marking(waiting)) = self.slots.remove(&group) {
                        self.unsettled.remove(&group);
                        self.begin_opening(waiting.0, waiting.1, out);
                    }
                }
                Some(Slot::Opening(opening)) if opening.awaits_registry => self.run(group, out),
                Some(Slot::Running(_)) if !known.is_amnesic => {
                    self.visit(group, out, |group, context| group.on_registered(context));
                }
                _ => {}
            }
        }
        self.registry.pump(now, out);
    }
}
