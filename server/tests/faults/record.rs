//! What clients were told about each partition, and the rules that every further reply must keep.
//!
//! A purge or a new topic of the same name is a *reset*. A node need not know of it before a client
//! logs in, so only the replies on connections that began after the last reset are evidence. The
//! count of finished resets is the *era*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::support::Random;
use crate::support::outages::Outages;
use crate::support::polled::RawMessage;

/// The topics, each named after its policy for messages and consumer offsets.
pub(crate) const TOPICS: [&str; 2] = ["replicated", "persisted"];
/// Messages that one poll with auto-commit asks for.
pub(crate) const NEXT_COUNT: u32 = 3;

/// A partition of one of the topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopicPartition {
    pub(crate) topic: &'static str,
    pub(crate) partition: u32,
}

/// The connection that a reply came on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source {
    pub(crate) node: usize,
    /// Before its login.
    pub(crate) era: u64,
}

/// The payload of a message follows from its id, whose upper half is the length.
pub(crate) fn payload(id: u128) -> Vec<u8> {
    Random::new(id as u64).bytes((id >> 64) as usize)
}

/// What is known of one partition since its last reset.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// The id at every position that was acknowledged or read.
    log: BTreeMap<u64, u128>,
    /// With their jumps.
    offsets: BTreeMap<u128, u64>,
    /// Retries that were confirmed, which names no offset.
    unplaced: BTreeSet<u128>,
    /// The last acknowledged store of each consumer. A consumer's stores ascend.
    stored: BTreeMap<u32, u64>,
    /// Every consumer and offset that a store was sent for.
    attempted: BTreeSet<(u32, u64)>,
    /// What each node last answered for each consumer.
    answered: BTreeMap<(usize, u32), u64>,
    /// No poll with auto-commit can have returned this offset or a later one.
    undelivered: u64,
}

impl Facts {
    /// The offset after the last message that is known.
    pub(crate) fn end(&self) -> u64 {
        self.log.last_key_value().map_or(0, |(last, _)| last + 1)
    }

    pub(crate) fn stored(&self) -> BTreeMap<u32, u64> {
        self.stored.clone()
    }

    /// The highest consumer that a store was sent for.
    pub(crate) fn last_consumer(&self) -> u32 {
        self.attempted.last().map_or(1, |(consumer, _)| *consumer)
    }

    /// A confirmed message that no node has shown yet.
    pub(crate) fn missing(&self) -> Option<u128> {
        let mut unplaced = self.unplaced.iter().copied();
        unplaced.find(|id| !self.offsets.contains_key(id))
    }
}

#[derive(Debug, Default)]
struct Partition {
    facts: Facts,
    /// The era from which replies count; `u64::MAX` during a reset.
    since: u64,
    /// Messages that no node may serve, and why.
    barred: BTreeMap<u128, &'static str>,
    /// Stores that may take effect at any later time, so that their offsets prove nothing.
    stray: BTreeSet<(u32, u64)>,
}

impl Partition {
    fn place(&mut self, outages: &Outages, offset: u64, id: u128) -> Result<(), String> {
        if let Some(reason) = self.barred.get(&id) {
            return Err(format!("offset {offset} holds {id:x}, which was {reason}"));
        }
        let known = *self
            .facts
            .log
            .entry(outages.position(offset)?)
            .or_insert(id);
        if known != id {
            return Err(format!("offset {offset} held {known:x} and holds {id:x}"));
        }
        let first = *self.facts.offsets.entry(id).or_insert(offset);
        if first != offset {
            return Err(format!("{id:x} is at the offsets {first} and {offset}"));
        }
        Ok(())
    }
}

/// The record of all partitions.
#[derive(Debug)]
pub(crate) struct Record {
    partitions: BTreeMap<TopicPartition, Mutex<Partition>>,
    pub(crate) outages: Outages,
    era: AtomicU64,
    numbers: AtomicU64,
    violations: Mutex<Vec<String>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Record {
    /// For topics of so many partitions.
    pub(crate) fn new(partitions: u32, outages: Outages) -> Self {
        let of = |topic| (0..partitions).map(move |partition| TopicPartition { topic, partition });
        let places = TOPICS.into_iter().flat_map(of);
        Self {
            partitions: places.map(|place| (place, Mutex::default())).collect(),
            outages,
            era: AtomicU64::new(0),
            numbers: AtomicU64::new(1),
            violations: Mutex::default(),
        }
    }

    pub(crate) fn places(&self) -> Vec<TopicPartition> {
        self.partitions.keys().copied().collect()
    }

    pub(crate) fn era(&self) -> u64 {
        self.era.load(Ordering::SeqCst)
    }

    /// The id of a new message with so many bytes.
    pub(crate) fn new_id(&self, length: u64) -> u128 {
        u128::from(length) << 64 | u128::from(self.numbers.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn facts<T>(&self, place: TopicPartition, read: impl FnOnce(&Facts) -> T) -> T {
        read(&lock(&self.partitions[&place]).facts)
    }

    /// Notes a broken rule. The thread of the test fails at its next [`Record::assert_kept`].
    pub(crate) fn violate(&self, what: String) {
        let mut violations = lock(&self.violations);
        if violations.is_empty() {
            super::site::trace(format_args!("VIOLATION: {what}"));
        }
        violations.push(what);
    }

    pub(crate) fn assert_kept(&self) {
        let violations = lock(&self.violations).clone();
        let first = &violations[..violations.len().min(10)];
        assert!(first.is_empty(), "{}", first.join("\n"));
    }

    /// Applies a rule to a reply, if that is evidence.
    fn judge(
        &self,
        (place, source): (TopicPartition, Source),
        rule: impl FnOnce(&mut Partition) -> Result<(), String>,
    ) {
        let mut partition = lock(&self.partitions[&place]);
        if source.era >= partition.since
            && let Err(what) = rule(&mut partition)
        {
            let (topic, id, node) = (place.topic, place.partition, source.node);
            self.violate(format!("{topic}/{id} at node {node}: {what}"));
        }
    }

    /// Before the first request of a reset.
    pub(crate) fn begin_reset(&self, topic: &str) {
        for (_, partition) in self.partitions.iter().filter(|it| it.0.topic == topic) {
            let mut partition = lock(partition);
            partition.since = u64::MAX;
            let ids = std::mem::take(&mut partition.facts).offsets.into_keys();
            partition.barred.extend(ids.map(|id| (id, "removed")));
        }
    }

    /// After its last acknowledgement.
    pub(crate) fn end_reset(&self, topic: &str) {
        let era = self.era() + 1;
        for (_, partition) in self.partitions.iter().filter(|it| it.0.topic == topic) {
            lock(partition).since = era;
        }
        self.era.store(era, Ordering::SeqCst);
    }

    /// A send was confirmed, with an offset unless it was a retry.
    pub(crate) fn on_confirmed(&self, at: (TopicPartition, Source), id: u128, offset: Option<u64>) {
        self.judge(at, |partition| match offset {
            Some(offset) => partition.place(&self.outages, offset, id),
            None => {
                partition.facts.unplaced.insert(id);
                Ok(())
            }
        });
    }

    /// The only attempt to send a message was not accepted.
    pub(crate) fn on_refused(&self, at: (TopicPartition, Source), id: u128) {
        self.judge(at, |partition| {
            partition.barred.insert(id, "refused");
            let offset = partition.facts.offsets.get(&id).copied();
            offset.map_or(Ok(()), |offset| partition.place(&self.outages, offset, id))
        });
    }

    /// A poll from offset `from` has returned these messages.
    pub(crate) fn on_polled(
        &self,
        at: (TopicPartition, Source),
        from: u64,
        messages: &[RawMessage],
    ) {
        let is_sent = |it: &RawMessage| {
            it.id >> 64 == it.payload.len() as u128 && it.payload == payload(it.id)
        };
        let altered = messages.iter().find(|it| !is_sent(it));
        self.judge(at, |partition| {
            if let Some(message) = altered {
                return Err(format!("offset {} was never sent so", message.offset));
            }
            for (offset, message) in (from..).zip(messages) {
                if self.outages.position(message.offset)? != offset {
                    return Err(format!("offset {} in place of {offset}", message.offset));
                }
                partition.place(&self.outages, message.offset, message.id)?;
            }
            Ok(())
        });
    }

    /// A poll with auto-commit was not refused. Without `messages` its reply was lost.
    pub(crate) fn on_next(&self, at: (TopicPartition, Source), messages: Option<&[RawMessage]>) {
        let mut partition = lock(&self.partitions[&at.0]);
        let is_evidence = at.1.era >= partition.since;
        let Some(messages) = messages.filter(|_| is_evidence) else {
            partition.facts.undelivered += u64::from(NEXT_COUNT);
            return;
        };
        drop(partition);
        let Some(first) = messages.first() else {
            return;
        };
        let first = match self.outages.position(first.offset) {
            Ok(position) => position,
            Err(what) => return self.violate(what),
        };
        self.on_polled(at, first, messages);
        self.judge(at, |partition| {
            let due = partition.facts.undelivered;
            partition.facts.undelivered = due.max(first + messages.len() as u64);
            if first <= due {
                Ok(())
            } else {
                Err(format!("auto-commit skips from offset {due} to {first}"))
            }
        });
    }

    /// Before a store is sent.
    pub(crate) fn begin_store(&self, place: TopicPartition, store: (u32, u64)) {
        lock(&self.partitions[&place]).facts.attempted.insert(store);
    }

    /// A store has ended. It `is_stray` if the node may not even have read it yet.
    pub(crate) fn end_store(
        &self,
        (place, source): (TopicPartition, Source),
        store: (u32, u64),
        (is_confirmed, is_stray): (bool, bool),
    ) {
        let mut partition = lock(&self.partitions[&place]);
        if is_stray || source.era < partition.since {
            partition.stray.insert(store);
        } else if is_confirmed {
            partition.facts.stored.insert(store.0, store.1);
        }
    }

    /// A node has named the offset of a consumer. It had applied a store of `floor` before.
    pub(crate) fn on_offset(
        &self,
        at: (TopicPartition, Source),
        (consumer, offset): (u32, Option<u64>),
        floor: Option<u64>,
    ) {
        self.judge(at, |partition| {
            if offset.is_some_and(|it| partition.stray.contains(&(consumer, it))) {
                return Ok(());
            }
            let (facts, key) = (&mut partition.facts, (at.1.node, consumer));
            let floor = floor.max(facts.answered.get(&key).copied());
            if offset < floor {
                return Err(format!(
                    "the offset of consumer {consumer} went back from {floor:?} to {offset:?}"
                ));
            }
            let Some(offset) = offset else {
                return Ok(());
            };
            facts.answered.insert(key, offset);
            if facts.attempted.contains(&(consumer, offset)) {
                Ok(())
            } else {
                Err(format!("consumer {consumer} never stored {offset}"))
            }
        });
    }

    /// Whether `offset` is what a consumer may have after a store of `floor`.
    pub(crate) fn covers(
        &self,
        place: TopicPartition,
        consumer: u32,
        offset: u64,
        floor: u64,
    ) -> bool {
        let partition = lock(&self.partitions[&place]);
        offset >= floor || partition.stray.contains(&(consumer, offset))
    }
}
