//! The checker of acknowledged sends. A test reports what its clients sent to one topic, what they
//! were answered and what they read, and each report is compared with all earlier ones.
//!
//! A message is known by a number that the test chooses. Its *position* is the offset that it would
//! have without jumps (see [`Outages`]). A send without an answer may be stored or not. The rules:
//!
//! 1. A partition holds only messages that were sent to it, and none that was refused or purged.
//! 2. An offset never names two messages, even if the first one was lost.
//! 3. A message that was acknowledged or read keeps its position and its offset.
//! 4. A send that begins after an acknowledgement gets a higher offset.
//! 5. No message is stored twice.
//! 6. Offsets jump only after an outage that may have lost messages.
//! 7. A node that has caught up holds every message that was acknowledged or read.
//! 8. A consumer group receives every acknowledged message, and only once if nothing failed.
//!
//! A test relaxes a rule only where the server does not promise it: with [`Duplicates`], [`Jumps`],
//! [`Checker::permit_loss_from`] and [`Checker::permit_offset_reuse`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use super::outages::Outages;

/// A partition, and an offset in it.
pub(crate) type Location = (u32, u64);

/// Whether a message may be stored twice, as when a client repeats a send in a new session.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Duplicates {
    Forbidden,
    Permitted,
}

/// When offsets may jump.
#[derive(Debug, Clone)]
pub(crate) enum Jumps {
    /// Only after these outages.
    After(Outages),
    /// At any time, for a topic that moves between clusters. Positions are then plain offsets.
    Permitted,
}

/// Which messages a node must hold.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Required {
    /// All of them. No producer may be running.
    All,
    /// Those that were sent by this time, from the first one that retention has left.
    RetainedAndSentBy(Instant),
}

#[derive(Debug, Clone)]
struct Message {
    /// `None` if the client library chooses the partition.
    partition: Option<u32>,
    sent_at: Instant,
    /// The last batch that the partition had acknowledged when the send began.
    sent_after: Option<Batch>,
    is_acknowledged: bool,
    /// Where an acknowledgement or a read first showed it.
    location: Option<Location>,
    /// Why no node may serve it.
    forbidden_as: Option<&'static str>,
    /// The position from which its loss is permitted.
    may_be_lost_from: Option<u64>,
}

impl Message {
    fn may_be_lost_at(&self, position: u64) -> bool {
        self.may_be_lost_from.is_some_and(|from| position >= from)
    }
}

/// A batch that was acknowledged with an offset.
#[derive(Debug, Clone, Copy)]
struct Batch {
    first_number: u64,
    /// The position after its last message.
    end: u64,
    /// What jumps have added to its offsets.
    skipped: u64,
}

#[derive(Debug, Clone, Default)]
struct Partition {
    /// By the position of their first message.
    batches: BTreeMap<u64, Batch>,
    /// The messages that were acknowledged as retries, for which the server names no offset.
    retries: BTreeSet<u64>,
    /// The position, offset and number of every message that was acknowledged or read.
    observed: BTreeSet<(u64, u64, u64)>,
}

impl Partition {
    fn last_batch(&self) -> Option<Batch> {
        self.batches.values().next_back().copied()
    }
}

/// The history of one topic. Each method that returns an error describes the broken rule in it.
#[derive(Debug, Clone)]
pub(crate) struct Checker {
    duplicates: Duplicates,
    jumps: Jumps,
    may_reuse_offsets: bool,
    messages: BTreeMap<u64, Message>,
    partitions: BTreeMap<u32, Partition>,
    /// How often each consumer group has received each message.
    deliveries: BTreeMap<(&'static str, u64), u32>,
}

impl Checker {
    pub(crate) fn new(duplicates: Duplicates, jumps: Jumps) -> Self {
        Self {
            duplicates,
            jumps,
            may_reuse_offsets: false,
            messages: BTreeMap::new(),
            partitions: BTreeMap::new(),
            deliveries: BTreeMap::new(),
        }
    }

    /// Call it before the first attempt to send these messages. Later calls change nothing. Rule 4
    /// applies only if the partition is given.
    pub(crate) fn on_send(&mut self, partition: Option<u32>, numbers: Range<u64>) {
        let sent_after = partition.and_then(|id| self.partitions.get(&id)?.last_batch());
        let sent_at = Instant::now();
        for number in numbers {
            self.messages.entry(number).or_insert(Message {
                partition,
                sent_at,
                sent_after,
                is_acknowledged: false,
                location: None,
                forbidden_as: None,
                may_be_lost_from: None,
            });
        }
    }

    /// A batch was acknowledged, with the location of its first message if the reply names one.
    pub(crate) fn on_acknowledged(
        &mut self,
        numbers: Range<u64>,
        location: Option<Location>,
    ) -> Result<(), String> {
        for number in numbers.clone() {
            let message = self.message(number)?;
            message.is_acknowledged = true;
            if let (Some(id), None) = (message.partition, location) {
                let partition = self.partitions.entry(id).or_default();
                partition.retries.insert(number);
            }
        }
        let Some((id, offset)) = location else {
            return Ok(());
        };
        let position = self.position(offset)?;
        let batch = Batch {
            first_number: numbers.start,
            end: position + (numbers.end - numbers.start),
            skipped: offset - position,
        };
        if let Some(earlier) = self.message(numbers.start)?.sent_after
            && (position < earlier.end || batch.skipped < earlier.skipped)
        {
            return Err(format!(
                "offset {offset} of partition {id} was acknowledged after {earlier:?}"
            ));
        }
        for (offset, number) in (offset..).zip(numbers) {
            self.on_read((id, offset), number)?;
        }
        let partition = self.partitions.entry(id).or_default();
        partition.batches.insert(position, batch);
        Ok(())
    }

    /// The only attempt to send a message was refused.
    pub(crate) fn on_refused(&mut self, number: u64) -> Result<(), String> {
        let message = self.message(number)?;
        message.forbidden_as = Some("refused");
        match message.location {
            Some(location) => Err(format!("the refused message {number} is at {location:?}")),
            None => Ok(()),
        }
    }

    /// A node has served a message.
    pub(crate) fn on_read(&mut self, location: Location, number: u64) -> Result<(), String> {
        let (id, offset) = location;
        let position = self.position(offset)?;
        self.check_may_hold(id, number)?;
        let observed = &mut self.partitions.entry(id).or_default().observed;
        let may_be_lost = |number: u64| self.messages[&number].may_be_lost_at(position);
        let same_position = (position, 0, 0)..(position + 1, 0, 0);
        for &(_, known_offset, known) in observed.range(same_position) {
            let is_kept = match (known_offset == offset, known == number) {
                (true, true) => true,
                (true, false) if !self.may_reuse_offsets => false,
                _ => may_be_lost(known) || may_be_lost(number),
            };
            if !is_kept {
                return Err(format!(
                    "partition {id} had message {known} at offset {known_offset}, \
                     and has message {number} at offset {offset}"
                ));
            }
        }
        observed.insert((position, offset, number));
        let first = *self.message(number)?.location.get_or_insert(location);
        if first != location && self.duplicates == Duplicates::Forbidden {
            return Err(format!(
                "message {number} is stored at {first:?} and at {location:?}"
            ));
        }
        Ok(())
    }

    /// A member of a consumer group has received a message. Returns whether it is new to the group.
    pub(crate) fn on_delivered(&mut self, group: &'static str, number: u64) -> bool {
        let count = self.deliveries.entry((group, number)).or_default();
        *count += 1;
        *count == 1
    }

    /// The topic was purged or created again, so offsets may begin anew.
    pub(crate) fn on_purge(&mut self) {
        self.partitions.clear();
        for message in self.messages.values_mut() {
            message.is_acknowledged = false;
            message.sent_after = None;
            if message.location.take().is_some() {
                message.forbidden_as = Some("purged");
            }
        }
    }

    /// After a fault that may lose messages: permits the loss of what was sent to a partition so
    /// far, from the first batch at `position` or above. The partition's producer must be stopped,
    /// and must number its messages in ascending order.
    pub(crate) fn permit_loss_from(&mut self, id: u32, position: u64) {
        let partition = self.partitions.entry(id).or_default();
        partition.batches.retain(|first, _| *first < position);
        let last_kept = partition.last_batch();
        let from = last_kept.map_or(position, |batch| batch.end.max(position));
        let is_kept = |number: &u64| last_kept.is_some_and(|batch| *number < batch.first_number);
        partition.retries.retain(is_kept);
        for message in self.messages.values_mut() {
            if message.partition == Some(id) && !message.may_be_lost_at(from) {
                message.may_be_lost_from = Some(from);
            }
        }
    }

    /// After a restore, or the loss of a majority of disks: the offset of a message whose loss is
    /// permitted may be given to another one.
    pub(crate) fn permit_offset_reuse(&mut self) {
        self.may_reuse_offsets = true;
    }

    /// Checks what a node holds of a partition, as message numbers by position. Returns how many
    /// messages it has lost with permission.
    pub(crate) fn check_stored(
        &self,
        id: u32,
        stored: &BTreeMap<u64, u64>,
        required: Required,
    ) -> Result<usize, String> {
        for number in stored.values() {
            self.check_may_hold(id, *number)?;
        }
        let Some(partition) = self.partitions.get(&id) else {
            return Ok(0);
        };
        let (start, sent_by) = match required {
            Required::All => (0, Instant::now()),
            Required::RetainedAndSentBy(time) => (*stored.keys().next().unwrap_or(&0), time),
        };
        let mut lost = 0;
        for &(position, offset, number) in partition.observed.range((start, 0, 0)..) {
            let message = &self.messages[&number];
            let found = stored.get(&position);
            if found == Some(&number) || message.sent_at > sent_by {
                continue;
            }
            if !message.may_be_lost_at(position) {
                return Err(format!(
                    "offset {offset} of partition {id} held message {number}, and holds {found:?}"
                ));
            }
            lost += 1;
        }
        // Retention may have removed a retry, whose offset is not known.
        if matches!(required, Required::All) {
            let numbers: BTreeSet<u64> = stored.values().copied().collect();
            if let Some(number) = partition.retries.difference(&numbers).next() {
                return Err(format!("the acknowledged retry {number} is lost"));
            }
        }
        Ok(lost)
    }

    /// Checks that the reads so far have shown every message that was acknowledged without offset.
    pub(crate) fn check_acknowledged_were_read(&self) -> Result<(), String> {
        let mut messages = self.messages.iter();
        match messages.find(|(_, it)| it.is_acknowledged && it.location.is_none()) {
            Some((number, _)) => Err(format!("no node has the acknowledged message {number}")),
            None => Ok(()),
        }
    }

    /// Checks that a group has received every acknowledged message that was sent by this time.
    pub(crate) fn check_delivered(
        &self,
        group: &'static str,
        sent_by: Instant,
    ) -> Result<(), String> {
        for (number, message) in &self.messages {
            let is_due = message.is_acknowledged && message.sent_at <= sent_by;
            if is_due && !self.deliveries.contains_key(&(group, *number)) {
                let location = message.location;
                return Err(format!("{group} lacks message {number}, at {location:?}"));
            }
        }
        Ok(())
    }

    /// Checks that no group has received a message twice, which only a failure excuses.
    pub(crate) fn check_no_redelivery(&self) -> Result<(), String> {
        match self.deliveries.iter().find(|(_, count)| **count > 1) {
            Some(((group, number), count)) => {
                Err(format!("{group} received message {number} {count} times"))
            }
            None => Ok(()),
        }
    }

    /// The acknowledged batches of a partition, with each message of a retry counted as one.
    pub(crate) fn acknowledgements(&self, id: u32) -> usize {
        let partition = self.partitions.get(&id);
        partition.map_or(0, |it| it.batches.len() + it.retries.len())
    }

    /// The position after the last acknowledged message whose loss is not permitted.
    pub(crate) fn acknowledged_end(&self, id: u32) -> u64 {
        let last = self.partitions.get(&id).and_then(Partition::last_batch);
        last.map_or(0, |batch| batch.end)
    }

    /// The position of the first message that was acknowledged or read.
    pub(crate) fn observed_start(&self, id: u32) -> Option<u64> {
        let (position, ..) = self.partitions.get(&id)?.observed.first()?;
        Some(*position)
    }

    /// The position after the last message that was acknowledged or read.
    pub(crate) fn observed_end(&self, id: u32) -> u64 {
        let last = self.partitions.get(&id).and_then(|it| it.observed.last());
        last.map_or(0, |(position, ..)| position + 1)
    }

    fn position(&self, offset: u64) -> Result<u64, String> {
        match &self.jumps {
            Jumps::After(outages) => outages.position(offset),
            Jumps::Permitted => Ok(offset),
        }
    }

    fn message(&mut self, number: u64) -> Result<&mut Message, String> {
        let message = self.messages.get_mut(&number);
        message.ok_or_else(|| format!("message {number} was never sent"))
    }

    fn check_may_hold(&self, id: u32, number: u64) -> Result<(), String> {
        let reason = match self.messages.get(&number) {
            Some(message) if message.partition.is_none_or(|to| to == id) => message.forbidden_as,
            _ => Some("never sent to it"),
        };
        reason.map_or(Ok(()), |reason| {
            Err(format!(
                "partition {id} holds message {number}, which was {reason}"
            ))
        })
    }
}
