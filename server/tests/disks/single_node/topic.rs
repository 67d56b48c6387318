//! One `persisted` topic with its only client, which sends, polls, stores offsets, and may purge or
//! delete it. The client remembers what it was promised, and checks a node against that.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use biplane_wire::request::{CreateTopic, TopicRequest};
use biplane_wire::response::SendConfirmations;
use biplane_wire::{
    BatchBuilder, ClientCode, Codec as _, ErrorCode, Name, Operation, Options, TlvBuilder, TlvKind,
};

use crate::backup::site::STREAM;
use crate::support::bodies::{batch_body, named};
use crate::support::checker::{Checker, Duplicates, Jumps, Required};
use crate::support::deployment::LIMIT;
use crate::support::outages::Outages;
use crate::support::polled::RawMessage;
use crate::support::raw_client::{RawClient, RawError};
use crate::support::{Random, wait_until};

const SEGMENT_BYTES: u64 = 1 << 20;
const REFUSED: u32 = ErrorCode::TransientNotAccepted.as_u32();
const UNKNOWN: u32 = ErrorCode::TransientNotCommitted.as_u32();

/// What happens to a topic's messages.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fate {
    /// Many partitions get small sends, and rarely a large batch.
    Kept,
    /// One partition gets many large batches, so its segments roll.
    Rolled,
    /// The same with a size limit, so retention removes segments.
    Trimmed,
    Purged,
    Recreated,
}

/// A phase that ends in "ing" has a request without an answer, which may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Creating,
    Live,
    Purging,
    Deleting,
    Deleted,
}

#[derive(Clone, Default)]
struct Partition {
    /// The consumer's offset, as last acknowledged or read.
    stored: Option<u64>,
    /// Later stores without an answer.
    uncertain: Vec<u64>,
    /// Retention or a purge was seen to have removed all messages below this offset.
    start: u64,
    /// Set from a purge until a read has shown the first message after it.
    purged: Option<Purged>,
}

/// Where a purged partition may begin.
#[derive(Debug, Clone, Copy, Default)]
struct Purged {
    /// The end that the client has seen. Unanswered sends may have moved it.
    end: u64,
    must_keep_numbering: bool,
    may_keep_numbering: bool,
}

#[derive(Clone)]
pub(super) struct Topic {
    name: String,
    fate: Fate,
    phase: Phase,
    checker: Checker,
    partitions: Vec<Partition>,
    random: Random,
    next_number: u64,
    /// The acknowledged purges and deletions.
    removals: u32,
    /// The payload bytes of all acknowledged sends.
    bytes: u64,
}

/// The code of an error reply.
fn code_of(error: &RawError) -> Option<u32> {
    match error {
        RawError::Status(code) | RawError::Rejected(code) => Some(*code),
        _ => None,
    }
}

/// Whether the node asks the client to try again.
pub(super) fn is_transient(error: &RawError) -> bool {
    matches!(code_of(error), Some(REFUSED | UNKNOWN))
}

/// Repeats a read while the node refuses it.
fn answered<T>(mut read: impl FnMut() -> Result<T, RawError>) -> Result<T, RawError> {
    wait_until("an answer", LIMIT, || match read() {
        Err(error) if is_transient(&error) => Err(error.to_string()),
        other => Ok(other),
    })
}

impl Topic {
    /// Its first step creates it.
    pub(super) fn new(index: u64, fate: Fate, seed: u64) -> Self {
        let partitions = match fate {
            Fate::Kept => 8,
            Fate::Rolled | Fate::Trimmed => 1,
            Fate::Purged | Fate::Recreated => 3,
        };
        Self {
            name: format!("{fate:?}-{index}").to_lowercase(),
            fate,
            phase: Phase::Creating,
            checker: Checker::new(Duplicates::Forbidden, Jumps::After(Outages::default())),
            partitions: vec![Partition::default(); partitions],
            random: Random::new(seed),
            next_number: index << 40,
            removals: 0,
            bytes: 0,
        }
    }

    pub(super) fn is_live(&self) -> bool {
        self.phase == Phase::Live
    }

    /// Whether the load has done to it what its fate says.
    pub(super) fn has_met_its_fate(&self) -> bool {
        match self.fate {
            Fate::Kept => self.partitions.iter().all(|it| it.stored.is_some()),
            Fate::Rolled => self.bytes > 2 * SEGMENT_BYTES,
            Fate::Trimmed => self.partitions[0].start > 0,
            Fate::Purged | Fate::Recreated => self.removals > 0,
        }
    }

    /// Takes the next step of the load. After an error it may be called again, with any connection.
    pub(super) fn step(&mut self, client: &mut RawClient) -> Result<(), RawError> {
        self.phase = match (self.phase, self.fate) {
            (Phase::Live, Fate::Purged) if self.random.one_in(30) => Phase::Purging,
            (Phase::Live, Fate::Recreated) if self.random.one_in(30) => Phase::Deleting,
            (Phase::Deleted, _) if self.random.one_in(4) => Phase::Creating,
            (phase, _) => phase,
        };
        match self.phase {
            Phase::Creating => self.create(client),
            Phase::Purging => self.remove(client, Operation::PurgeTopic, Phase::Live),
            Phase::Deleting => self.remove(client, Operation::DeleteTopic, Phase::Deleted),
            Phase::Deleted => {
                std::thread::sleep(Duration::from_millis(5));
                Ok(())
            }
            Phase::Live => {
                let id = self.random.between(1, self.partitions.len() as u64) as u32 - 1;
                // A full disk refuses the send, and must still serve the consumer.
                let sent = self.send(client, id);
                // Retention waits for the consumer only once that has an offset.
                if self.partitions[id as usize].stored.is_none() || self.random.one_in(3) {
                    self.consume(client, id)?;
                }
                sent
            }
        }
    }

    fn create(&mut self, client: &mut RawClient) -> Result<(), RawError> {
        let mut options = TlvBuilder::new();
        for key in ["durability", "consumer_offset_durability"] {
            options.option(key, TlvKind::STRING, b"persisted");
        }
        options.option("segment_size", TlvKind::U64, &SEGMENT_BYTES.to_le_bytes());
        if self.fate == Fate::Trimmed {
            let limit = 2 * SEGMENT_BYTES;
            options.option("max_topic_size", TlvKind::U64, &limit.to_le_bytes());
        }
        let request = CreateTopic {
            stream: named(STREAM),
            partitions: self.partitions.len() as u32,
            name: Name::new(&self.name).expect("a name"),
            options: Options::parse(options.bytes()).expect("options"),
        };
        match client.write_next(Operation::CreateTopic, &request.encode()) {
            Err(error) if code_of(&error) != Some(ErrorCode::TopicNameAlreadyExists.as_u32()) => {
                return Err(error);
            }
            _ => self.phase = Phase::Live,
        }
        Ok(())
    }

    fn request(&self) -> Vec<u8> {
        let (stream, topic) = (named(STREAM), named(&self.name));
        TopicRequest { stream, topic }.encode()
    }

    fn remove(
        &mut self,
        client: &mut RawClient,
        operation: Operation,
        next: Phase,
    ) -> Result<(), RawError> {
        client.next_request();
        if let Err(error) = client.write(operation, &self.request()) {
            let is_gone = code_of(&error) == Some(ErrorCode::TopicIdNotFound.as_u32());
            if !(is_gone && next == Phase::Deleted) {
                return Err(error);
            }
        }
        for (id, partition) in (0..).zip(&mut self.partitions) {
            let purged = partition.after_purge(self.checker.observed_end(id));
            *partition = Partition {
                purged: (next == Phase::Live).then_some(purged),
                ..Partition::default()
            };
        }
        self.checker.on_purge();
        self.removals += 1;
        self.phase = next;
        Ok(())
    }

    /// Chooses the numbers of the next batch, and the length of each payload.
    fn plan_batch(&mut self) -> (Range<u64>, u64) {
        let rarity = match self.fate {
            Fate::Kept => 150,
            Fate::Rolled | Fate::Purged | Fate::Recreated => 20,
            Fate::Trimmed => 8,
        };
        // A batch of more than 256 KiB may bypass the page cache.
        let (count, length) = match self.random.one_in(rarity) {
            true => (self.random.between(1, 40), 10_000),
            false => (1, self.random.between(1, 1_000)),
        };
        self.next_number += count;
        (self.next_number - count..self.next_number, length)
    }

    fn send(&mut self, client: &mut RawClient, id: u32) -> Result<(), RawError> {
        let (numbers, length) = self.plan_batch();
        let count = numbers.end - numbers.start;
        let mut batch = BatchBuilder::new();
        for number in numbers.clone() {
            let payload = Random::new(number).bytes(length as usize);
            let message_id = u128::from(length) << 64 | u128::from(number);
            batch.push(message_id, 1, &payload, &[]).unwrap();
        }
        let body = batch_body(STREAM, &self.name, id, count as usize, batch);
        self.checker.on_send(Some(id), numbers.clone());
        let reply = client.write_next(Operation::SendMessages, &body);
        if matches!(reply, Err(RawError::Status(REFUSED))) {
            for number in numbers.clone() {
                self.checker.on_refused(number).unwrap();
            }
        }
        let confirmed = SendConfirmations::decode(&reply?).unwrap();
        let location = Some((id, confirmed.0[0].base_offset));
        let checked = self.checker.on_acknowledged(numbers, location);
        assert_eq!(checked, Ok(()), "{}", self.name);
        self.bytes += count * length;
        Ok(())
    }

    /// Polls the messages after the stored offset, and stores the offset of the last one.
    fn consume(&mut self, client: &mut RawClient, id: u32) -> Result<(), RawError> {
        let next = self.partitions[id as usize].unconsumed();
        let count = self.random.between(1, 60) as u32;
        let polled = client.poll(STREAM, &self.name, id, next, count)?;
        let next = self.partitions[id as usize].first_expected(next, &polled.messages);
        for (offset, message) in (next..).zip(&polled.messages) {
            assert_eq!(message.offset, offset, "{} {id}", self.name);
            self.on_read(id, message);
        }
        let Some(last) = polled.messages.last() else {
            let end = self.checker.acknowledged_end(id);
            assert!(next >= end, "{} {id} lacks {next}..{end}", self.name);
            return Ok(());
        };
        let partition = &mut self.partitions[id as usize];
        partition.uncertain.push(last.offset);
        client.store_offset(STREAM, &self.name, id, last.offset)?;
        partition.stored = Some(last.offset);
        partition.uncertain.clear();
        if self.fate == Fate::Trimmed {
            let oldest = client.poll(STREAM, &self.name, id, 0, 1)?;
            if let Some(message) = oldest.messages.first() {
                self.on_start(id, message.offset);
            }
        }
        Ok(())
    }

    /// Checks a message that a node has served, and returns its number.
    fn on_read(&mut self, id: u32, message: &RawMessage) -> u64 {
        let (length, number) = ((message.id >> 64) as usize, message.id as u64);
        let checked = self.checker.on_read((id, message.offset), number);
        assert_eq!(checked, Ok(()), "{}", self.name);
        let is_intact = message.payload == Random::new(number).bytes(length);
        assert!(is_intact, "{}: message {number} has changed", self.name);
        number
    }

    /// A partition begins at this offset.
    fn on_start(&mut self, id: u32, start: u64) {
        let partition = &mut self.partitions[id as usize];
        let highest = match self.fate {
            Fate::Trimmed => partition.unconsumed(),
            _ => partition.start,
        };
        let permitted = partition.start..=highest;
        assert!(
            permitted.contains(&start),
            "{} {id} begins at {start}, outside {permitted:?}",
            self.name
        );
        partition.start = start;
    }

    /// Reads the whole topic. The node must have all that it has acknowledged or served, without a
    /// gap in the offsets, and nothing that it has removed.
    pub(super) fn check(&mut self, client: &mut RawClient) {
        let request = self.request();
        let details = answered(|| client.read(ClientCode::GetTopic, &request));
        let exists = !details.expect("the topic or an empty reply").is_empty();
        match self.phase {
            Phase::Live | Phase::Purging => assert!(exists, "{} is gone", self.name),
            Phase::Deleted => assert!(!exists, "{} is back", self.name),
            Phase::Creating | Phase::Deleting => {}
        }
        for id in (0..self.partitions.len() as u32).filter(|_| exists) {
            self.check_partition(client, id);
        }
    }

    fn check_partition(&mut self, client: &mut RawClient, id: u32) {
        let place = format!("{} {id}, {:?}", self.name, self.phase);
        let offset = answered(|| client.consumer_offset(STREAM, &self.name, id)).expect(&place);
        let held = self.read_all(client, id);
        if self.phase == Phase::Purging && held.is_empty() {
            return;
        }
        let partition = &mut self.partitions[id as usize];
        let Partition {
            stored, uncertain, ..
        } = &*partition;
        assert!(
            offset == *stored || offset.is_some_and(|it| uncertain.contains(&it)),
            "{place}: the consumer is at {offset:?}, after storing {stored:?} and {uncertain:?}"
        );
        partition.stored = offset;
        partition.uncertain.clear();
        if let Some(start) = held.keys().next() {
            self.on_start(id, *start);
        }
        let required = Required::RetainedAndSentBy(Instant::now());
        let lost = self.checker.check_stored(id, &held, required);
        assert_eq!(lost, Ok(0), "{place}");
    }

    /// Returns the numbers of a partition's messages by their offsets.
    fn read_all(&mut self, client: &mut RawClient, id: u32) -> BTreeMap<u64, u64> {
        let mut held = BTreeMap::new();
        let mut next = 0;
        loop {
            let polled = answered(|| client.poll(STREAM, &self.name, id, next, 100_000));
            let messages = polled.expect(&self.name).messages;
            let Some(first) = messages.first() else {
                return held;
            };
            if self.fate == Fate::Purged {
                next = self.partitions[id as usize].first_expected(next, &messages);
            }
            // Retention may run between two polls.
            if self.fate == Fate::Trimmed && first.offset > next {
                held.clear();
                next = first.offset;
            }
            for message in &messages {
                assert_eq!(message.offset, next, "{} {id} has a gap", self.name);
                held.insert(next, self.on_read(id, message));
                next += 1;
            }
        }
    }
}

impl Partition {
    fn after_purge(&self, observed_end: u64) -> Purged {
        let earlier = self.purged.unwrap_or_default();
        let must = self.stored.is_some() || self.start > 0 || earlier.must_keep_numbering;
        Purged {
            end: observed_end.max(earlier.end),
            must_keep_numbering: must,
            may_keep_numbering: must || !self.uncertain.is_empty() || earlier.may_keep_numbering,
        }
    }

    /// Returns the offset with which `messages`, polled from `next`, must begin. The first ones
    /// after a purge show where the partition begins.
    fn first_expected(&mut self, next: u64, messages: &[RawMessage]) -> u64 {
        if let Some(first) = messages.first()
            && let Some(purged) = self.purged.take()
        {
            self.start = first.offset;
            let is_permitted = match self.start {
                0 => !purged.must_keep_numbering,
                start => purged.may_keep_numbering && start >= purged.end,
            };
            assert!(is_permitted, "begins at {} after {purged:?}", self.start);
        }
        next.max(self.start)
    }

    /// The offset after the last one that the consumer has stored, or may have stored.
    fn unconsumed(&self) -> u64 {
        let last = self.uncertain.last().copied().or(self.stored);
        last.map_or(0, |offset| offset + 1)
    }
}
