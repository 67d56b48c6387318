//! Copies the *positions* of consumers and groups, each the next offset to read in a partition.
//!
//! Offsets can differ between the two sides, so a position is translated: the number of messages
//! between it and the copy's cursor is counted back from the target's end. The message found there
//! must be the one that the consumer would read next at the source. A position only moves forward,
//! and never beyond the copied messages.
//!
//! A consumer outside a group cannot store that it has read nothing. While one is in that state at
//! the target, the copy's own consumer keeps the messages from retention. That is the *hold*.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use super::checkpoint::Cursor;
use super::client::{Client, OffsetKey};
use super::context::Context;
use super::failure::{Failure, Result};
use super::resume::Pair;
use super::source::{self, Amount, Partition};
use super::target::Target;
use crate::tools::commands::checkpoint_group::belongs_to_copy;

/// The consumers of all copies have ids in this range, so that no copy takes another's offsets for
/// a position. A server keeps only a consumer's id, and not its name.
const COPY_CONSUMERS: Range<u32> = 3_141_590_000..3_141_600_000;

/// Returns the id of the consumer that makes a source wait for a copy to the target with this hash.
pub(super) fn consumer_of_copy(target_hash: u64) -> u32 {
    COPY_CONSUMERS.start + (target_hash % COPY_CONSUMERS.len() as u64) as u32
}

/// Whose position it is.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    Consumer(u32),
    Group(String),
    /// A group that is managed elsewhere, and stores external offsets.
    External(String),
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Consumer(id) => write!(f, "consumer {id}"),
            Self::Group(name) | Self::External(name) => write!(f, "group {name:?}"),
        }
    }
}

/// Why an owner does not continue at the target where it would at the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Problem {
    Ahead,
    Deleted,
    Different,
    NothingRead,
}

impl Problem {
    pub(super) fn describe(self, owner: &Owner, copy_consumer: u32) -> String {
        match self {
            Self::Ahead => format!(
                "{owner} is further at the target than at the source, and is not moved back"
            ),
            Self::Deleted => {
                format!("the target's retention has deleted messages that {owner} has not read")
            }
            Self::Different => format!(
                "the position of {owner} is not copied where the target's messages differ from \
                 the source's"
            ),
            Self::NothingRead => format!(
                "{owner} has read none of the copied messages of a partition, and has no offset \
                 there. Consumer {copy_consumer} keeps them from the target's retention; once \
                 {owner} has read some, remove it with `biplane release`"
            ),
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Group {
    pub(super) id: u32,
    pub(super) has_members: bool,
}

/// The groups and positions of a topic, without those of copies.
#[derive(Default)]
pub(super) struct Positions {
    pub(super) groups: BTreeMap<String, Group>,
    by_partition: BTreeMap<u32, BTreeMap<Owner, u64>>,
    /// The partitions and ids of the offsets of copies' consumers.
    of_copies: BTreeSet<(u32, u32)>,
}

impl Positions {
    pub(super) fn add_group(&mut self, name: &str, group: Group) {
        if !belongs_to_copy(name) {
            self.groups.insert(name.to_owned(), group);
        }
    }

    pub(super) fn add(&mut self, partition: u32, owner: Owner, next: u64) {
        let is_of_copy = match &owner {
            Owner::Consumer(id) if COPY_CONSUMERS.contains(id) => {
                self.of_copies.insert((partition, *id));
                true
            }
            Owner::Consumer(_) => false,
            Owner::Group(name) | Owner::External(name) => belongs_to_copy(name),
        };
        if !is_of_copy {
            self.by_partition
                .entry(partition)
                .or_default()
                .insert(owner, next);
        }
    }

    fn get(&self, partition: u32, owner: &Owner) -> Option<u64> {
        self.by_partition.get(&partition)?.get(owner).copied()
    }
}

/// The positions of both sides at one review.
pub(super) struct PositionSync<'a> {
    pub(super) at_source: Positions,
    pub(super) at_target: Positions,
    pub(super) target: &'a Target<'a>,
}

enum Translation {
    To(u64),
    /// The consumer's next message is deleted at the target, and the oldest one is at this offset.
    Oldest(u64),
    /// A second run has moved the target's end.
    Stale,
    /// The target has another message where the consumer's next one should be.
    Unknown,
}

/// What a run remembers of one partition's positions.
#[derive(Default)]
pub(super) struct PositionCopy {
    /// The gaps in the source's offsets: the end of each by its start.
    gaps: BTreeMap<u64, u64>,
    /// All gaps from this offset to the cursor are known.
    known_from: u64,
    /// The source's positions that need no more work.
    settled: BTreeMap<Owner, u64>,
    problems: BTreeMap<Owner, Problem>,
    is_held: bool,
}

impl PositionCopy {
    /// Starts anew at a cursor that this run has not reached by its own reads.
    pub(super) fn restart_at(&mut self, next: u64) {
        self.known_from = next;
        self.settled.clear();
    }

    pub(super) fn record_gap(&mut self, gap: Range<u64>) {
        if !gap.is_empty() {
            self.gaps.insert(gap.start, gap.end);
        }
    }

    /// Counts the source's messages at these offsets, of which the first has one. An unknown gap
    /// makes the count too high, which errs towards an earlier position.
    fn count(&self, offsets: Range<u64>) -> u64 {
        let gaps = self.gaps.range(offsets.clone());
        let skipped = gaps.map(|(start, end)| offsets.end.min(*end) - start);
        (offsets.end - offsets.start).saturating_sub(skipped.sum())
    }

    /// Moves the target's positions in one partition. Returns false if the cursor is stale.
    pub(super) fn copy(
        &mut self,
        pair: &mut Pair<'_, '_>,
        cursor: Cursor,
        sync: &PositionSync<'_>,
        cx: &Context<'_>,
    ) -> Result<bool> {
        let id = pair.source.id;
        for (owner, &next) in sync.at_source.by_partition.get(&id).into_iter().flatten() {
            let group = match owner {
                Owner::Consumer(_) => Some(Group::default()),
                Owner::Group(name) | Owner::External(name) => {
                    sync.at_target.groups.get(name).copied()
                }
            };
            let is_due = self.settled.get(owner) != Some(&next) && !cx.is_halted();
            let Some(group) = group.filter(|group| is_due && !group.has_members) else {
                continue;
            };
            let present = sync.at_target.get(id, owner);
            self.problems.remove(owner);
            let (to, problem) = match self.translate(next, pair, cursor, cx)? {
                Translation::Stale => return Ok(false),
                Translation::Unknown => (None, Some(Problem::Different)),
                Translation::To(to) | Translation::Oldest(to) if present >= Some(to) => {
                    (None, (present > Some(to)).then_some(Problem::Ahead))
                }
                Translation::To(0) if matches!(owner, Owner::Consumer(_)) => {
                    self.problems.insert(owner.clone(), Problem::NothingRead);
                    continue;
                }
                Translation::To(to) => (Some(to), None),
                Translation::Oldest(to) => (Some(to), Some(Problem::Deleted)),
            };
            self.problems.extend(problem.map(|it| (owner.clone(), it)));
            if let Some(to) = to {
                let is_moved = match owner {
                    Owner::Group(_) => sync.target.seek(group.id, id, to)?,
                    Owner::External(name) => store(pair, OffsetKey::External(name), Some(to))?,
                    Owner::Consumer(id) => {
                        store(pair, OffsetKey::Consumer(*id), to.checked_sub(1))?
                    }
                };
                cx.tally.positions.fetch_add(is_moved.into(), Relaxed);
                if !is_moved && to > 0 {
                    continue;
                }
            }
            if next <= cursor.next {
                self.settled.insert(owner.clone(), next);
            }
        }
        // A run that is halted has not looked at every consumer.
        if !cx.is_halted() {
            self.problems
                .retain(|owner, _| sync.at_source.get(id, owner).is_some());
            self.is_held = sync.at_target.of_copies.contains(&(id, cx.consumer));
            self.update_hold(pair.writer, pair.target, cursor, cx)?;
        }
        Ok(true)
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = (&Owner, Problem)> {
        // Until the hold is stored, the partition has no message to read.
        let problems = self.problems.iter().map(|(owner, it)| (owner, *it));
        problems.filter(|(_, problem)| *problem != Problem::NothingRead || self.is_held)
    }

    /// Stores or deletes the hold, as the consumers need it. An empty partition takes no offset.
    pub(super) fn update_hold(
        &mut self,
        writer: &mut Client<'_>,
        target: Partition,
        cursor: Cursor,
        cx: &Context<'_>,
    ) -> Result<()> {
        let is_needed = self.problems.values().any(|it| *it == Problem::NothingRead);
        if is_needed != self.is_held && cursor.end > 0 {
            let (key, offset) = (OffsetKey::Consumer(cx.consumer), is_needed.then_some(0));
            let written = writer.with_retries(|it| it.write_offset(target, key, offset, None));
            self.is_held = source::is_pinned(written).map_err(Failure::Target)? && is_needed;
        }
        Ok(())
    }

    fn translate(
        &mut self,
        next: u64,
        pair: &mut Pair<'_, '_>,
        cursor: Cursor,
        cx: &Context<'_>,
    ) -> Result<Translation> {
        if next >= cursor.next || cursor.end == 0 {
            return Ok(Translation::To(cursor.end));
        }
        let page = pair.reader.read(pair.source, next, Amount::One)?;
        let unread = page.first().filter(|record| record.offset < cursor.next);
        let Some((offset, fingerprint)) = unread.map(|it| (it.offset, it.fingerprint())) else {
            return Ok(Translation::To(cursor.end));
        };
        loop {
            let count = self.count(offset..cursor.next);
            let polled = pair.writer.counted_back(pair.target, count.max(1));
            let polled = polled.map_err(Failure::Target)?;
            let found = match polled.page.first() {
                None => return Ok(Translation::To(cursor.end)),
                Some(_) if polled.end != cursor.end => return Ok(Translation::Stale),
                Some(found) => found,
            };
            if found.fingerprint() == fingerprint {
                return Ok(Translation::To(found.offset));
            }
            if offset < self.known_from {
                self.scan(offset, pair, cx)?;
                continue;
            }
            // If retention has deleted the message at the target, the oldest one comes next.
            let oldest = pair
                .writer
                .first_from(pair.target, 0)
                .map_err(Failure::Target)?;
            let is_oldest = oldest
                .page
                .first()
                .is_none_or(|it| it.offset >= found.offset);
            return Ok(if is_oldest {
                Translation::Oldest(found.offset)
            } else {
                Translation::Unknown
            });
        }
    }

    /// Reads the source from `from` to where the gaps are known, to find the earlier ones.
    fn scan(&mut self, from: u64, pair: &mut Pair<'_, '_>, cx: &Context<'_>) -> Result<()> {
        let mut next = from;
        while next < self.known_from {
            if cx.is_halted() {
                return Err(Failure::Stopped);
            }
            let page = pair
                .reader
                .read(pair.source, next, Amount::Bytes(cx.page_bytes()))?;
            if page.first().is_none() {
                break;
            }
            for record in page.records() {
                self.record_gap(next..record.offset);
                next = record.offset + 1;
            }
        }
        self.known_from = from;
        Ok(())
    }
}

/// Stores an offset at the target, if there is one. A consumer that has read nothing has none.
fn store(pair: &mut Pair<'_, '_>, key: OffsetKey<'_>, offset: Option<u64>) -> Result<bool> {
    if offset.is_some() {
        let target = pair.target;
        let stored = pair
            .writer
            .with_retries(|it| it.write_offset(target, key, offset, None));
        stored.map_err(Failure::Target)?;
    }
    Ok(offset.is_some())
}
