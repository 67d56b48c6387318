//! O6: the offset at which a partition continues after a purge.
//!
//! It keeps its numbering if a consumer offset is stored at the marker, or if the purge before has
//! kept it. Otherwise it restarts at 0.

use std::collections::{BTreeMap, BTreeSet};

use biplane_partition_plane::ConsumerKey;
use biplane_partition_plane::offset_request::OffsetRequest;
use biplane_wire::{Checksum, Message, Op, Operation, PrepareHeader};

use super::{Epoch, GroupKey, Messages, Partition, Violation, is_marker};

/// A purge marker deletes the offset of this group; its request number is the generation.
const PURGE_MARKER: ConsumerKey = ConsumerKey::Group(u32::MAX);
/// The size of that delete. The start follows it, unless it is 0.
const DELETE_BYTES: usize = 25;

pub(in crate::oracle) fn is_purge(prepare: &Message) -> bool {
    is_marker(prepare, PURGE_MARKER)
}

/// What decides the start of a partition's next purge generation.
#[derive(Debug, Default)]
pub(super) struct Numbering {
    /// The first offset of each generation. It outlives a lost marker, whose state a primary
    /// without a position may adopt.
    starts: BTreeMap<u64, u64>,
    /// The consumers that are certain to have a stored offset.
    consumers: BTreeSet<ConsumerKey>,
    /// Whether the partition may have offsets of other consumers.
    is_incomplete: bool,
    /// The identity of the last prepare.
    head: Option<Checksum>,
    /// The purges up to this generation may restart at 0 in any case.
    may_restart_through: u64,
}

impl Numbering {
    fn follow(&mut self, prepare: &Message) {
        let header: &PrepareHeader = prepare.header();
        let head = self.head.replace(header.frame.checksum());
        // The group has lost ops, or a single node has restarted from its files.
        if head.map_or(header.op() != Op(1), |head| head != header.parent()) {
            self.consumers.clear();
            self.is_incomplete = true;
        }
        if header.operation() != Operation::SendMessages
            && let Ok(request) = OffsetRequest::decode(header.operation(), prepare.body())
        {
            // A group's position has one of two keys, and a request for either replaces both.
            let key = match request.key.holds_from(0) {
                Some(_) => request.key.owner(),
                None => request.key,
            };
            match request.offset {
                Some(_) => self.consumers.insert(key),
                None => self.consumers.remove(&key),
            };
        }
    }
}

impl Partition {
    /// The first offset of a purge generation.
    pub(super) fn start_of(&self, generation: u64) -> u64 {
        self.numbering.starts.get(&generation).copied().unwrap_or(0)
    }

    /// The first offset of the present purge generation.
    pub(crate) fn start(&self) -> u64 {
        self.start_of(self.generation())
    }

    /// Follows a canonical prepare, and begins a generation if it is the marker of a new one.
    pub(super) fn follow_purges(
        &mut self,
        key: GroupKey,
        prepare: &Message,
    ) -> Result<(), Violation> {
        self.numbering.follow(prepare);
        let header: &PrepareHeader = prepare.header();
        let generation = header.request().0;
        if !is_purge(prepare) || generation <= self.generation() {
            return Ok(());
        }
        let trailer = prepare.body()[DELETE_BYTES..].first_chunk();
        let start = trailer.copied().map_or(0, u64::from_le_bytes);
        let (next, has_kept) = (self.next_offset(), self.start() > 0);
        let numbering = &mut self.numbering;
        let must_keep = has_kept || !numbering.consumers.is_empty();
        let may_keep = must_keep || numbering.is_incomplete;
        let may_restart = !must_keep || generation <= numbering.may_restart_through;
        if !(start == next && may_keep || start == 0 && may_restart) {
            let text = format!(
                "purge {generation} continues at {start} after offset {next}; the purge before \
                 kept the numbering: {has_kept}; stored offsets: {:?}",
                numbering.consumers
            );
            return Err(Violation::new("O6 offsets", key.group, text));
        }
        numbering.starts.insert(generation, start);
        numbering.consumers.clear();
        numbering.is_incomplete = false;
        self.epochs.push(Epoch {
            generation,
            next: start,
            given_out: start,
            ..Epoch::default()
        });
        self.ends.insert(header.op(), (generation, start));
        Ok(())
    }
}

impl Messages {
    /// Metadata has committed this many purges of a partition.
    pub(crate) fn purged(&mut self, key: GroupKey, purges: u64) {
        let partition = self.partitions.entry(key).or_default();
        partition.purges = partition.purges.max(purges);
    }

    /// A node that knows of this many purges would restart the numbering in spite of consumers.
    pub(crate) fn may_restart(&mut self, key: GroupKey, purges: u64) {
        let numbering = &mut self.partitions.entry(key).or_default().numbering;
        numbering.may_restart_through = numbering.may_restart_through.max(purges);
    }
}
