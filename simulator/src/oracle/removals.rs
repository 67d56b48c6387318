//! O31: messages leave a disk only for a reason that the true history has.
//!
//! The oracle sees disk requests, not what a node says of them. It follows the first commit of each
//! metadata op, and so knows which partitions exist, how often they were purged, and which of their
//! messages have ever been due under the options that were in force at the time. Due
//! messages that a consumer has never read may go only if their topic has had strict retention.

mod readers;

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::topology::PartitionSpec;
use biplane_wire::{Batch, GroupId, Message, Verify};

use self::readers::Readers;
pub(crate) use self::readers::first_unread;
use super::messages::Messages;
use super::{GroupKey, Violation};
use crate::time::{MICROSECOND, Nanos};

const NAME: &str = "O31 removals";

#[derive(Debug)]
struct Committed {
    first: u64,
    next: u64,
    bytes: u64,
    /// When the batch was stamped, in world time.
    stamped: Nanos,
}

/// One purge generation of a partition.
#[derive(Debug, Default)]
struct Generation {
    batches: Vec<Committed>,
    /// The highest offset that the messages have reached, lost ones included.
    reached: u64,
    /// A segment that ends by this offset has expired, or a client has asked to delete it.
    due_below: u64,
    /// A segment that begins below this offset has been over the size limit.
    surplus_below: u64,
    readers: Readers,
    /// The messages below this offset have existed while the topic had strict retention.
    strict_below: u64,
}

/// What a run's settings mean for the options of topics.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Scale {
    pub(crate) size_divisor: u64,
    /// By how much the clocks may overstate an age.
    pub(crate) clock_slack: Nanos,
}

#[derive(Debug, Default)]
pub(crate) struct Removals {
    scale: Scale,
    topology: BTreeMap<GroupId, PartitionSpec>,
    /// The partitions whose topics have strict retention now.
    strict: BTreeSet<GroupId>,
    generations: BTreeMap<(GroupKey, u64), Generation>,
    /// The checksums of all batches that have ever committed, lost ones included.
    checksums: BTreeSet<(GroupKey, u64)>,
}

fn key_of(spec: &PartitionSpec) -> GroupKey {
    GroupKey {
        group: spec.group,
        incarnation: spec.created_revision,
    }
}

impl Generation {
    /// These options have been in force until `now`.
    fn age(&mut self, spec: &PartitionSpec, scale: Scale, now: Nanos) {
        let expiry = spec.settings.message_expiry.saturating_mul(MICROSECOND);
        let share =
            spec.settings.max_topic_size / scale.size_divisor / u64::from(spec.partitions_count);
        let mut bytes = 0;
        for batch in self.batches.iter().rev() {
            bytes += batch.bytes;
            if batch.stamped.saturating_add(expiry) <= now + scale.clock_slack {
                self.due_below = self.due_below.max(batch.next);
            }
            if bytes > share {
                self.surplus_below = self.surplus_below.max(batch.next);
            }
        }
    }
}

impl Removals {
    pub(crate) fn new(scale: Scale) -> Self {
        Self {
            scale,
            ..Self::default()
        }
    }

    fn aged(&mut self, spec: &PartitionSpec, now: Nanos) -> &mut Generation {
        let generation = self
            .generations
            .entry((key_of(spec), spec.purge_generation))
            .or_default();
        generation.age(spec, self.scale, now);
        generation
    }

    /// Metadata has come further than on any node before.
    pub(crate) fn on_metadata(&mut self, state: &MetadataState, now: Nanos) {
        let mut before = std::mem::take(&mut self.topology);
        self.strict.clear();
        for spec in state.topology() {
            let found = state.streams().partition(spec.group);
            if found.is_some_and(|(topic, _)| topic.options.has_strict_retention()) {
                self.strict.insert(spec.group);
                let place = (key_of(&spec), spec.purge_generation);
                let generation = self.generations.entry(place).or_default();
                generation.strict_below = generation.reached;
            }
            let earlier = before.remove(&spec.group);
            if let Some(earlier) = earlier.filter(|earlier| *earlier != spec) {
                self.aged(&earlier, now);
            }
            let request = |spec: PartitionSpec| (spec.purge_generation, spec.deleted_up_to_offset);
            if spec.deleted_up_to_offset > 0 && earlier.map(request) != Some(request(spec)) {
                // A client can only have meant messages that existed.
                let generation = self.aged(&spec, now);
                let meant = generation.reached.min(spec.deleted_up_to_offset + 1);
                generation.due_below = generation.due_below.max(meant);
            }
            self.topology.insert(spec.group, spec);
        }
    }

    /// A batch commits for the first time, in this purge generation.
    pub(crate) fn on_batch(
        &mut self,
        place: (GroupKey, u64),
        prepare: &Message,
        stamped: Nanos,
        now: Nanos,
    ) {
        let Some(stored) = stored_batches(prepare.body()).pop() else {
            return;
        };
        self.checksums.insert((place.0, stored.checksum));
        let generation = self.generations.entry(place).or_default();
        if generation
            .batches
            .last()
            .is_some_and(|last| last.next > stored.first)
        {
            // Messages that became due for removal because of the lost batches stay due.
            if let Some(spec) = self.topology.get(&place.0.group) {
                generation.age(spec, self.scale, now);
            }
            generation
                .batches
                .retain(|batch| batch.first < stored.first);
        }
        generation.reached = generation.reached.max(stored.next);
        generation.batches.push(Committed {
            first: stored.first,
            next: stored.next,
            bytes: prepare.body().len() as u64,
            stamped,
        });
    }

    /// Any op of a partition commits for the first time. For a batch this follows `on_batch`.
    pub(crate) fn on_commit(&mut self, place: (GroupKey, u64), prepare: &Message) {
        let generation = self.generations.entry(place).or_default();
        generation.readers.on_commit(prepare, generation.reached);
        if self.strict.contains(&place.0.group) {
            generation.strict_below = generation.reached;
        }
    }

    /// Returns the partitions with strict retention whose messages expire within `time`.
    pub(crate) fn strictly_expiring(&self, time: Nanos) -> impl Iterator<Item = GroupId> {
        self.strict.iter().copied().filter(move |group| {
            (1..=time / MICROSECOND).contains(&self.topology[group].settings.message_expiry)
        })
    }

    pub(crate) fn has_committed(&self, key: GroupKey, checksum: u64) -> bool {
        self.checksums.contains(&(key, checksum))
    }

    /// Checks that a node may remove these bytes of a segment. By its own consumer offsets, the
    /// messages below `read_here` are read. Returns whether the removal needs strict retention.
    pub(crate) fn judge(
        &mut self,
        group: GroupId,
        bytes: &[u8],
        read_here: u64,
        messages: &Messages,
        now: Nanos,
    ) -> Result<bool, Violation> {
        let Some(spec) = self.topology.get(&group).copied() else {
            return Ok(false);
        };
        let key = key_of(&spec);
        let partition = messages
            .partition(key)
            .filter(|known| known.generation() >= spec.purge_generation);
        let mut live = stored_batches(bytes);
        live.retain(|batch| {
            let committed = partition.and_then(|known| known.get(batch.first));
            committed.is_some_and(|value| value.id == batch.id && value.id != 0)
        });
        let Some((oldest, newest)) = live.first().zip(live.last()) else {
            return Ok(false);
        };
        let generation = self.aged(&spec, now);
        if newest.next <= generation.due_below || oldest.first < generation.surplus_below {
            let read_below = generation.readers.read_below.max(read_here);
            if newest.next <= read_below.max(generation.strict_below) {
                return Ok(newest.next > read_below);
            }
            let text = format!(
                "offsets {}..{} go without strict retention; {read_below} are read",
                oldest.first, newest.next
            );
            return Err(Violation::new(NAME, group, text));
        }
        let text = format!(
            "offsets {}..{} go; {} are due, and {} over the size limit",
            oldest.first, newest.next, generation.due_below, generation.surplus_below
        );
        Err(Violation::new(NAME, group, text))
    }
}

struct Stored {
    first: u64,
    next: u64,
    /// The id of the first message.
    id: u128,
    checksum: u64,
}

/// Returns the checksums of those batches in a segment that clients have sent.
pub(crate) fn checksums(segment: &[u8]) -> impl Iterator<Item = u64> {
    let sent = stored_batches(segment)
        .into_iter()
        .filter(|batch| batch.id != 0);
    sent.map(|batch| batch.checksum)
}

/// The batches of a segment up to the first that does not verify.
fn stored_batches(mut bytes: &[u8]) -> Vec<Stored> {
    let mut found = Vec::new();
    while let Ok((batch, rest)) = Batch::decode_prefix(bytes, Verify::Checksums)
        && let Some((frame, last)) = batch.frames().next().zip(batch.offset_last())
    {
        found.push(Stored {
            first: batch.offset_of(&frame),
            next: last + 1,
            id: frame.header.id(),
            checksum: batch.header().batch_checksum(),
        });
        bytes = rest;
    }
    found
}
