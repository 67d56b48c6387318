//! O6 and O7: offsets, and what readers see of them.
//!
//! Between two purge markers each offset of a partition maps to one message, also across a loss;
//! committed batches follow each other without a gap, but for jumps; a poll returns a contiguous
//! run of committed messages, as they were written. A node that knows of a purge serves nothing
//! from before it, and puts no new message there.

mod purges;
mod reads;

use std::collections::BTreeMap;
use std::ops::Range;

use biplane_partition_plane::ConsumerKey;
use biplane_partition_plane::offset_request::OffsetRequest;
use biplane_wire::v12::FetchEntry;
use biplane_wire::{
    Batch, ClientId, Codec as _, GroupId, Message, Op, Operation, PrepareHeader, Verify,
    response::PolledMessages, xxh3,
};

use self::purges::Numbering;
pub(super) use self::purges::is_purge;
use super::sends::{SendKey, send_of};
use super::{GroupKey, Violation};
use crate::cipher::decrypted;
use crate::machine::Machine;

/// The client that the server's own requests name.
pub(super) const SERVER: ClientId = ClientId(u128::MAX);
/// A marker of retention deletes the offset of this group; its request number is the offset of a
/// drop marker, or [`ROLL`].
const RETENTION_MARKER: ConsumerKey = ConsumerKey::Group(u32::MAX - 2);
const ROLL: u64 = 1 << 63;
/// The same for a drop marker that ignores consumers.
const STRICT_DROP_MARKER: ConsumerKey = ConsumerKey::Group(u32::MAX - 4);
/// The same for a jump; the request number is the next offset.
const JUMP_MARKER: ConsumerKey = ConsumerKey::Group(u32::MAX - 3);

/// What is at an offset: the id of the message and a digest of what it carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Value {
    /// Id the producer gave.
    pub id: u128,
    /// Digest of payload and user headers.
    pub digest: u64,
}

/// A purge generation, and an offset in it.
type End = (u64, u64);

/// The messages between two purges of a partition.
#[derive(Debug, Default)]
struct Epoch {
    generation: u64,
    /// By offset.
    values: BTreeMap<u64, Value>,
    next: u64,
    /// A consumer may have read everything below, and would skip a new message there.
    given_out: u64,
    /// The targets of its jumps.
    resumed_at: Vec<u64>,
    /// Every id with its offset.
    ids: BTreeMap<u128, u64>,
    /// Offsets of jumps, and those that a lone replica has reported as lost: polls may skip them.
    gaps: Vec<Range<u64>>,
    /// The highest offset of a drop marker. It can reach a node before the options that led to it.
    dropped_below: u64,
}

/// The messages of one partition.
#[derive(Debug, Default)]
pub(crate) struct Partition {
    /// The present one last; there is one as soon as there is a message or a marker.
    epochs: Vec<Epoch>,
    /// Purges that metadata has committed.
    purges: u64,
    numbering: Numbering,
    /// Where the messages end after each op that has moved their end.
    ends: BTreeMap<Op, End>,
    /// The same after each send.
    requests: BTreeMap<SendKey, End>,
    /// Messages of ops that were lost, by offset.
    lost: BTreeMap<u64, Vec<Value>>,
    /// The end of what clients were told of.
    told: End,
    /// A lone replica has lost power since it last opened the partition.
    has_lost_power: bool,
    /// It has reported since then that messages from this offset on may be lost.
    reported: Option<u64>,
    /// Where the state ended that a primary without a position went on from. It may have been that
    /// of ops which were lost before.
    adopted: End,
}

impl Partition {
    /// Whether a drop marker has taken this offset, for a node in this purge generation.
    fn is_dropped(&self, generation: u64, offset: u64) -> bool {
        let mut epochs = self.epochs.iter();
        epochs.any(|epoch| epoch.generation >= generation && offset < epoch.dropped_below)
    }

    /// The offset the next message gets, unless a purge comes before it.
    #[must_use]
    pub(crate) fn next_offset(&self) -> u64 {
        self.epochs.last().map_or(0, |epoch| epoch.next)
    }

    /// The offset behind the last jump that the messages have passed in this generation, or else
    /// its start.
    pub(crate) fn resumed_at(&self) -> u64 {
        let last = self.epochs.last().and_then(|epoch| epoch.resumed_at.last());
        last.copied().unwrap_or(self.start())
    }

    /// That of the last purge marker.
    pub(crate) fn generation(&self) -> u64 {
        self.epochs.last().map_or(0, |epoch| epoch.generation)
    }

    fn end(&self) -> End {
        (self.generation(), self.next_offset())
    }

    /// Returns the offset below which all messages must be served.
    #[must_use]
    pub(crate) fn owed(&self) -> u64 {
        if self.awaits_purge() {
            0
        } else {
            self.next_offset()
        }
    }

    /// Whether metadata has committed a purge whose marker the log lacks.
    #[must_use]
    pub(crate) fn awaits_purge(&self) -> bool {
        self.purges > self.generation()
    }

    /// The message at an offset.
    #[must_use]
    pub(crate) fn get(&self, offset: u64) -> Option<Value> {
        self.epochs.last()?.get(offset)
    }

    pub(crate) fn offset_of(&self, generation: u64, id: u128) -> Option<u64> {
        let epoch = self.epochs.iter().find(|it| it.generation == generation)?;
        epoch.ids.get(&id).copied()
    }

    /// The offsets at which a replica may have a message. With `has_lost_ops` they include those of
    /// ops that the group has lost.
    pub(crate) fn places_of(&self, generation: u64, id: u128, has_lost_ops: bool) -> Vec<u64> {
        let end = if has_lost_ops {
            u64::MAX
        } else {
            self.adopted.1
        };
        let lost = self.lost.range(..end);
        let lost = lost.filter(|(_, values)| values.iter().any(|it| it.id == id));
        lost.map(|(at, _)| *at)
            .chain(self.offset_of(generation, id))
            .collect()
    }

    /// Whether these records begin with a message that only other purge generations have.
    pub(crate) fn is_of_another_generation(&self, generation: u64, records: &[u8]) -> bool {
        let batch = Batch::decode_prefix(records, Verify::Layout).ok();
        let id = batch.and_then(|(it, _)| Some(it.frames().next()?.header.id()));
        id.is_some_and(|id| {
            self.epochs.iter().any(|it| it.ids.contains_key(&id))
                && self.places_of(generation, id, true).is_empty()
        })
    }

    /// Whether a poll may skip these offsets.
    pub(crate) fn may_skip(&self, mut offsets: Range<u64>) -> bool {
        let gaps = || self.epochs.iter().flat_map(|epoch| &epoch.gaps);
        while !offsets.is_empty() {
            match gaps().find(|gap| gap.contains(&offsets.start)) {
                Some(gap) => offsets.start = gap.end,
                None => return false,
            }
        }
        true
    }

    /// Makes the messages end at `end`.
    fn resize(&mut self, end: End) -> &mut Epoch {
        self.cut(end);
        let generation = end.0;
        if self.epochs.is_empty() || self.generation() < generation {
            self.epochs.push(Epoch {
                generation,
                ..Epoch::default()
            });
        }
        let epoch = self.epochs.last_mut().expect("there is one");
        epoch.next = end.1;
        epoch
    }

    /// Gives up what comes after `end`.
    fn cut(&mut self, (generation, next): End) {
        for epoch in self
            .epochs
            .iter_mut()
            .filter(|it| it.generation >= generation)
        {
            let keeps = if epoch.generation == generation {
                next
            } else {
                0
            };
            epoch.next = epoch.next.min(keeps);
            epoch.resumed_at.retain(|offset| *offset <= keeps);
            for (offset, value) in epoch.values.split_off(&keeps) {
                self.lost.entry(offset).or_default().push(value);
            }
            epoch.ids.retain(|_, at| *at < keeps);
        }
        self.epochs.retain(|it| it.generation <= generation);
        self.told = self.told.min(self.end());
    }
}

/// What a node may serve.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    /// The purges that it knew of when it was asked.
    pub(crate) purges: u64,
    /// Whether it has applied ops that its group has lost.
    pub(crate) has_lost_ops: bool,
}

impl Epoch {
    fn get(&self, offset: u64) -> Option<Value> {
        self.values.get(&offset).copied()
    }
}

/// The messages of all partitions.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    partitions: BTreeMap<GroupKey, Partition>,
    /// Messages that got an offset.
    pub assigned: u64,
    /// Messages read and compared.
    pub polled: u64,
}

/// The messages of one record, by offset.
fn values(bytes: &[u8]) -> Result<Vec<(u64, Value)>, String> {
    let (batch, rest) = Batch::decode_prefix(bytes, Verify::Checksums)
        .map_err(|error| format!("the batch does not verify: {error}"))?;
    if !rest.is_empty() {
        return Err("bytes behind the batch".to_owned());
    }
    Ok(of_stored(&batch))
}

/// The messages of a batch whose fields `read` turns into plain text.
fn of_batch(batch: &Batch<'_>, read: fn(&[u8]) -> Vec<u8>) -> Vec<(u64, Value)> {
    let value = |frame: &biplane_wire::MessageFrame<'_>| Value {
        id: frame.header.id(),
        digest: xxh3(&[read(frame.payload), read(frame.user_headers)].concat()),
    };
    batch
        .frames()
        .map(|frame| (batch.offset_of(&frame), value(&frame)))
        .collect()
}

/// Returns the offsets and values in a stored batch, which is encrypted if the node has a cipher.
fn of_stored(batch: &Batch<'_>) -> Vec<(u64, Value)> {
    of_batch(batch, |field| {
        decrypted(field).unwrap_or_else(|| field.to_vec())
    })
}

/// Whether a prepare has a message that is not encrypted.
pub(crate) fn is_stored_plain(prepare: &Message) -> bool {
    let is_send = prepare.header::<PrepareHeader>().operation() == Operation::SendMessages;
    is_send
        && Batch::decode_prefix(prepare.body(), Verify::Layout)
            .is_ok_and(|(batch, _)| batch.frames().any(|it| decrypted(it.payload).is_none()))
}

/// An entry of a 0.12 read as the answer to a 0.11 poll.
pub(crate) fn polled_body(entry: &FetchEntry, records: &[u8]) -> Vec<u8> {
    [
        &PolledMessages::head(entry.partition, entry.current_offset, entry.messages_count),
        records,
    ]
    .concat()
}

/// First and last offset of a poll's answer.
pub(crate) fn offsets(body: &[u8]) -> Option<(u64, u64)> {
    let answer = PolledMessages::decode(body).ok()?;
    let batches: Vec<_> = answer
        .batches(Verify::Layout)
        .collect::<Result<_, _>>()
        .ok()?;
    let first = batches.first()?;
    let first = first.offset_of(&first.frames().next()?);
    let last = batches.last()?.offset_last()?;
    Some((first, last))
}

/// The offset of the first message of a prepare, if it has messages.
pub(crate) fn base_offset(prepare: &Message) -> Option<u64> {
    let is_send = prepare.header::<PrepareHeader>().operation() == Operation::SendMessages;
    let found = is_send.then(|| values(prepare.body()).ok())??;
    found.first().map(|(offset, _)| *offset)
}

pub(crate) fn is_jump(prepare: &Message) -> bool {
    is_marker(prepare, JUMP_MARKER)
}

fn is_marker(prepare: &Message, key: ConsumerKey) -> bool {
    let header: &PrepareHeader = prepare.header();
    header.client() == SERVER
        && OffsetRequest::decode(header.operation(), prepare.body())
            .is_ok_and(|request| request.key == key)
}

impl Messages {
    /// The messages of a partition.
    #[must_use]
    pub(crate) fn partition(&self, key: GroupKey) -> Option<&Partition> {
        self.partitions.get(&key)
    }

    /// Whether a node may have no message at an offset that was given out.
    pub(crate) fn is_gone(&self, machine: &dyn Machine, group: GroupId, offset: u64) -> bool {
        machine.facts(group).is_none_or(|facts| {
            let partition = self.partition(GroupKey::of(group, &facts));
            facts.expires
                || offset.max(1) <= facts.deleted_up_to
                || partition.is_some_and(|known| {
                    let generation = machine.purge_generation(group);
                    offset < known.start_of(generation)
                        || known.is_dropped(generation, offset)
                        || known.may_skip(offset..offset + 1)
                })
        })
    }

    /// A prepare became canonical. `fresh` says that no node has been restarted yet: the
    /// memory of what was sent before is complete, so that no repetition may get through. Says
    /// whether this is a repetition of messages that are there already.
    ///
    /// # Errors
    ///
    /// An offset that is skipped or used again, a message that is there twice, or a batch that
    /// does not verify.
    pub(crate) fn committed(
        &mut self,
        key: GroupKey,
        prepare: &Message,
        fresh: bool,
    ) -> Result<bool, Violation> {
        let header: &PrepareHeader = prepare.header();
        // Bare groups have no incarnation and carry opaque bytes.
        if key.group.is_metadata() || key.incarnation == 0 {
            return Ok(false);
        }
        let op = header.op();
        let partition = self.partitions.entry(key).or_default();
        if (is_marker(prepare, RETENTION_MARKER) || is_marker(prepare, STRICT_DROP_MARKER))
            && header.request().0 != ROLL
            && let Some(epoch) = partition.epochs.last_mut()
        {
            epoch.dropped_below = epoch.dropped_below.max(header.request().0);
        }
        partition.follow_purges(key, prepare)?;
        if is_jump(prepare) {
            let skipped = partition.next_offset()..header.request().0;
            let end = (partition.generation(), skipped.end);
            let epoch = partition.resize(end);
            epoch.gaps.push(skipped);
            epoch.resumed_at.push(end.1);
            partition.ends.insert(op, end);
        }
        if header.operation() != Operation::SendMessages {
            return Ok(false);
        }
        let wrong = |text| Violation::new("O6 offsets", key.group, text);
        let found = values(prepare.body()).map_err(|text| wrong(format!("op {op}: {text}")))?;
        if partition.epochs.is_empty() {
            partition.epochs.push(Epoch::default());
        }
        let epoch = partition.epochs.last_mut().expect("there is one");
        let mut repeats = false;
        for (offset, value) in found {
            self.assigned += 1;
            let next = epoch.next;
            if offset != next {
                let text = format!("op {op} puts {value:x?} at offset {offset}; {next} is next");
                return Err(wrong(text));
            }
            let is_back = partition
                .lost
                .get(&offset)
                .is_some_and(|lost| lost.contains(&value));
            if offset < epoch.given_out && !is_back {
                let text = format!("op {op} gives out offset {offset} again, which consumers skip");
                return Err(wrong(text));
            }
            epoch.values.insert(offset, value);
            epoch.next = offset + 1;
            epoch.given_out = epoch.given_out.max(epoch.next);
            let before = epoch.ids.insert(value.id, offset);
            repeats |= before.is_some();
            if let (Some(before), true) = (before, fresh) {
                let text = format!(
                    "op {op} brings {:x} of offset {before} again at {offset}",
                    value.id
                );
                return Err(wrong(text));
            }
        }
        let end = partition.end();
        partition.ends.insert(op, end);
        partition.requests.insert(send_of(prepare), end);
        Ok(repeats)
    }

    /// A group has lost its ops above `prefix`.
    pub(crate) fn rewind(&mut self, key: GroupKey, prefix: Op) {
        let partition = self.partitions.entry(key).or_default();
        partition.ends.split_off(&prefix.next());
        let end = partition.ends.last_key_value().map(|(_, end)| *end);
        partition.cut(end.unwrap_or_default());
    }

    /// Where the messages end after a canonical op.
    pub(crate) fn end_at(&self, key: GroupKey, op: Op) -> End {
        let last = self
            .partitions
            .get(&key)
            .and_then(|it| it.ends.range(..=op).next_back());
        last.map_or((0, 0), |(_, end)| *end)
    }

    /// The first op whose effect goes beyond `end`.
    pub(crate) fn first_beyond(&self, key: GroupKey, end: End) -> Option<Op> {
        let mut ends = self.partitions.get(&key)?.ends.iter();
        ends.find(|(_, it)| **it > end).map(|(op, _)| *op)
    }

    /// A primary without a position calls messages that end at `end` the result of `op`, which
    /// follows `prefix`.
    pub(crate) fn rebase(&mut self, key: GroupKey, (prefix, op): (Op, Op), end: End) {
        let partition = self.partitions.entry(key).or_default();
        partition.ends.split_off(&prefix.next());
        partition.ends.insert(op, end);
        partition.resize(end);
        partition.adopted = end;
    }

    /// A deposed primary commits a prepare that its group has lost.
    pub(crate) fn lost(&mut self, key: GroupKey, prepare: &Message) {
        let partition = self.partitions.entry(key).or_default();
        partition.requests.entry(send_of(prepare)).or_default();
        for (offset, value) in values(prepare.body()).unwrap_or_default() {
            partition.lost.entry(offset).or_default().push(value);
        }
    }

    /// A node that knew of so many purges when it got a send confirms it as `op`.
    pub(crate) fn confirmed(
        &mut self,
        node: u8,
        key: GroupKey,
        op: Op,
        purges: u64,
    ) -> Result<(), Violation> {
        let partition = self.partitions.entry(key).or_default();
        let Some(&end) = partition.ends.get(&op) else {
            return Ok(());
        };
        partition.told = partition.told.max(end);
        if end.0 < purges {
            let text = format!("n{node} knows of purge {purges} and puts op {op} before it");
            return Err(Violation::new("O6 offsets", key.group, text));
        }
        Ok(())
    }

    /// A node confirms a send as a duplicate.
    pub(crate) fn confirmed_again(
        &mut self,
        node: u8,
        key: GroupKey,
        what: SendKey,
    ) -> Result<(), Violation> {
        let partition = self.partitions.entry(key).or_default();
        let Some(&end) = partition.requests.get(&what) else {
            let text = format!("n{node} confirms {what:?} as a duplicate, which never committed");
            return Err(Violation::new("O5 acknowledged kept", key.group, text));
        };
        partition.told = partition.told.max(end.min(partition.end()));
        Ok(())
    }

    /// A lone replica has lost what it had not synced.
    pub(crate) fn lone_power_cut(&mut self) {
        self.partitions
            .values_mut()
            .for_each(|it| it.has_lost_power = true);
    }

    /// A lone replica reports that messages from an offset on may be lost.
    pub(crate) fn lone_report(&mut self, key: GroupKey, from: u64) {
        let partition = self.partitions.entry(key).or_default();
        partition.reported = Some(partition.reported.map_or(from, |it| it.min(from)));
    }

    /// A lone replica opens a partition whose offsets go on at `end`. It confirms only what it has
    /// written, with `is_synced` only what it has synced, and it gives out no such offset twice.
    pub(crate) fn lone_start(
        &mut self,
        key: GroupKey,
        end: End,
        is_synced: bool,
    ) -> Result<(), Violation> {
        let partition = self.partitions.entry(key).or_default();
        let may_lose = std::mem::take(&mut partition.has_lost_power) && !is_synced;
        let told = partition.told;
        let next = end.1;
        let from = partition
            .reported
            .take()
            .map_or(next, |from| from.min(next));
        partition.cut((end.0, u64::MAX));
        let is_known = from <= partition.next_offset() || from == next && end <= partition.end();
        let epoch = partition.resize(end);
        epoch.gaps.push(from..next);
        // It may give out again what it has neither confirmed nor served.
        epoch.given_out = 0;
        partition.told = told.min((end.0, from));
        // It numbers its ops anew.
        partition.ends.clear();
        let is_owed = told.0 >= partition.purges;
        if !is_known || is_owed && (end < told || (end.0, from) < told && !may_lose) {
            let text = format!(
                "n0 opens at (generation, offset) {end:?} with messages up to {from}; it has \
                 confirmed {told:?}"
            );
            return Err(Violation::new("O5 acknowledged kept", key.group, text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
