//! What clients were told about each partition. Replies about messages go to the checker, and the
//! rules for consumer offsets are here.
//!
//! A purge or a new topic of the same name is a *reset*. A node need not know of it before a client
//! logs in, so only the replies on connections that began after the last reset are evidence. The
//! count of finished resets is the *era*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::support::Random;
use crate::support::checker::{Checker, Duplicates, Jumps};
use crate::support::lock;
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

/// A message's id holds the length of its payload above this bit, and a counter below.
const LENGTH_SHIFT: u32 = 32;

/// The payload of a message follows from its id.
pub(crate) fn payload(id: u64) -> Vec<u8> {
    Random::new(id).bytes((id >> LENGTH_SHIFT) as usize)
}

/// The id of a message that has the right payload for it.
fn id_if_intact(message: &RawMessage) -> Option<u64> {
    let id = u64::try_from(message.id).ok()?;
    let has_length = id >> LENGTH_SHIFT == message.payload.len() as u64;
    (has_length && message.payload == payload(id)).then_some(id)
}

/// What is known of the consumers of one partition since its last reset.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// The last acknowledged store of each consumer. A consumer's stores ascend.
    stored: BTreeMap<u32, u64>,
    /// Every consumer and offset that a store was sent for.
    attempted: BTreeSet<(u32, u64)>,
    /// What each node last answered for each consumer.
    answered: BTreeMap<(usize, u32), u64>,
    /// No poll with auto-commit can have returned this offset or a later one.
    undelivered: u64,
    /// Whether such a poll has returned messages. Until then `undelivered` counts from the start.
    has_delivered: bool,
}

impl Facts {
    pub(crate) fn stored(&self) -> BTreeMap<u32, u64> {
        self.stored.clone()
    }

    /// The highest consumer that a store was sent for.
    pub(crate) fn last_consumer(&self) -> u32 {
        self.attempted.last().map_or(1, |(consumer, _)| *consumer)
    }
}

#[derive(Debug)]
struct Partition {
    checker: Checker,
    facts: Facts,
    /// The era from which replies count; `u64::MAX` during a reset.
    since: u64,
    /// The position of the first message. A purge may keep the numbering, so after a reset it is
    /// not known until a poll from an earlier position shows it.
    start: Option<u64>,
    /// Stores that may take effect at any later time, so that their offsets prove nothing.
    stray: BTreeSet<(u32, u64)>,
}

impl Partition {
    fn new(outages: Outages) -> Self {
        Self {
            // A client repeats a send only as the same request, which the server must recognize.
            checker: Checker::new(Duplicates::Forbidden, Jumps::After(outages)),
            facts: Facts::default(),
            since: 0,
            start: Some(0),
            stray: BTreeSet::new(),
        }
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

impl Record {
    /// For topics of so many partitions.
    pub(crate) fn new(partitions: u32, outages: Outages) -> Self {
        let of = |topic| (0..partitions).map(move |partition| TopicPartition { topic, partition });
        let places = TOPICS.into_iter().flat_map(of);
        Self {
            partitions: places
                .map(|place| (place, Mutex::new(Partition::new(outages.clone()))))
                .collect(),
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

    /// The id of a message with so many bytes that is about to be sent.
    pub(crate) fn new_id(&self, place: TopicPartition, length: u64) -> u64 {
        let id = length << LENGTH_SHIFT | self.numbers.fetch_add(1, Ordering::Relaxed);
        let mut partition = lock(&self.partitions[&place]);
        partition.checker.on_send(Some(place.partition), id..id + 1);
        id
    }

    /// The position after the last message that was acknowledged or read.
    pub(crate) fn end(&self, place: TopicPartition) -> u64 {
        let partition = lock(&self.partitions[&place]);
        partition.checker.observed_end(place.partition)
    }

    /// Call it after the whole partition was read.
    pub(crate) fn assert_acknowledged_were_read(&self, place: TopicPartition) {
        let checked = lock(&self.partitions[&place])
            .checker
            .check_acknowledged_were_read();
        assert_eq!(checked, Ok(()), "{place:?}");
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
            partition.facts = Facts::default();
            partition.start = None;
            partition.checker.on_purge();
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
    pub(crate) fn on_confirmed(&self, at: (TopicPartition, Source), id: u64, offset: Option<u64>) {
        let location = offset.map(|offset| (at.0.partition, offset));
        self.judge(at, |partition| {
            partition.checker.on_acknowledged(id..id + 1, location)
        });
    }

    /// The only attempt to send a message was not accepted.
    pub(crate) fn on_refused(&self, at: (TopicPartition, Source), id: u64) {
        self.judge(at, |partition| partition.checker.on_refused(id));
    }

    /// A poll from offset `from` has returned these messages.
    pub(crate) fn on_polled(
        &self,
        at: (TopicPartition, Source),
        from: u64,
        messages: &[RawMessage],
    ) {
        let ids: Vec<_> = messages.iter().map(id_if_intact).collect();
        self.judge(at, |partition| {
            if let (None, Some(first)) = (partition.start, messages.first()) {
                let first = self.outages.position(first.offset)?;
                let known = partition.checker.observed_start(at.0.partition);
                let is_start = first > from && known.is_none_or(|known| known >= first);
                partition.start = is_start.then_some(first);
            }
            let from = from.max(partition.start.unwrap_or(0));
            for ((offset, message), id) in (from..).zip(messages).zip(ids) {
                let id = id.ok_or_else(|| format!("offset {} was altered", message.offset))?;
                if self.outages.position(message.offset)? != offset {
                    return Err(format!("offset {} in place of {offset}", message.offset));
                }
                partition
                    .checker
                    .on_read((at.0.partition, message.offset), id)?;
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
            let mut due = partition.facts.undelivered;
            if !std::mem::replace(&mut partition.facts.has_delivered, true) {
                let known = partition.checker.observed_start(at.0.partition);
                due += partition.start.or(known).unwrap_or(0);
            }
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
