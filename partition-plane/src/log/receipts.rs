//! Exactly-once sends for sessions of client protocol 0.12 and for idempotent producers (chapter 12
//! section 12).
//!
//! The deduplication table can prove that a request was executed, but never that it was not,
//! because it evicts clients. A *receipt* can: it records the last batch that this replica applied
//! for a session, and the replica has applied every op since. Receipts are not part of a state
//! transfer, and only a graceful stop [saves](saved) them.
//!
//! Producers have ids, epochs and sequence numbers as in Kafka; that epoch is not the session's.

mod saved;

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use biplane_vsr::mutated;
use biplane_wire::v12::status::{
    LIFECYCLE_BUSY, PRODUCER_FENCED, PRODUCER_OUT_OF_ORDER, PRODUCER_UNKNOWN, REQUEST_TOO_OLD,
};
use biplane_wire::v12::{self, Producer};
use biplane_wire::{Op, Operation, PrepareHeader, RoutedRequestHeader};

use super::client_table::ClientTable;
use super::dedup::{Dedup, Verdict};
use crate::format::batch::{BATCH_HEADER, BatchHeader};
use crate::format::status;

/// The number of a producer's latest batches whose retries are recognised. A Kafka producer has at
/// most this many in flight.
const BATCHES_MAX: usize = 5;

/// The op and the first offset of a stored batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchLocation {
    pub(crate) op: Op,
    pub(crate) base_offset: u64,
}

/// A stored batch that a request repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredCopy {
    /// The request is a retry of this batch.
    Certain(BatchLocation),
    /// The message ids differ, so only a comparison of the messages can decide.
    Possible(BatchLocation),
}

/// The result of a duplicate check: the earlier copy, `None` to go on with the request, or the
/// status that refuses it.
pub(crate) type DuplicateCheck = Result<Option<StoredCopy>, u32>;

/// The last send of a session that this replica has applied, and the tick at which it did.
#[derive(Debug)]
struct Receipt {
    request: u64,
    location: BatchLocation,
    tick: u64,
}

/// Distinguishes a batch from another one that its producer sent with the same sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Content {
    count: u32,
    /// The id of its first message.
    first_id: [u8; 16],
}

impl Content {
    fn of(batch: &[u8]) -> Self {
        let id = batch.get(BATCH_HEADER + 8..).and_then(<[u8]>::first_chunk);
        Self {
            count: BatchHeader::read(batch).map_or(0, |it| it.count),
            first_id: id.copied().unwrap_or_default(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StoredBatch {
    sequence: u32,
    content: Content,
    /// The stored size. It is unknown if the row came from a file of an older build.
    bytes: Option<NonZeroU32>,
    location: BatchLocation,
}

impl StoredBatch {
    /// Compares this batch with a new one of the same epoch and sequence number, whose stored size
    /// would be `bytes`.
    fn compare(&self, content: Content, bytes: usize) -> DuplicateCheck {
        // Comparing the sizes first keeps a small request from causing a large read.
        let has_same_size = self.bytes.is_none_or(|own| own.get() as usize == bytes);
        if content == self.content {
            Ok(Some(StoredCopy::Certain(self.location)))
        } else if content.count == self.content.count && has_same_size {
            Ok(Some(StoredCopy::Possible(self.location)))
        } else {
            Err(PRODUCER_OUT_OF_ORDER)
        }
    }
}

#[derive(Debug)]
struct ProducerRow {
    producer: Producer,
    /// The batch with sequence number 0 in the producer's epoch.
    first: Option<Content>,
    /// The latest batches of that epoch, oldest first.
    recent: Vec<StoredBatch>,
    tick: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Receipts {
    /// The maximum number of rows in each of the two tables.
    capacity: usize,
    sessions: ClientTable<Receipt>,
    /// The producers, by producer id and user.
    producers: BTreeMap<(u64, u32), ProducerRow>,
    /// No send that was applied at or after this tick has been forgotten.
    complete_since: u64,
}

impl Receipts {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            ..Self::default()
        }
    }

    /// Drops everything, because the replica has received the result of ops without applying them.
    pub(crate) fn forget(&mut self, now: u64) {
        self.sessions.clear();
        self.producers.clear();
        self.complete_since = now + 1;
    }

    /// Drops the producers, because a purge has removed the batches that their rows refer to.
    pub(crate) fn forget_producers(&mut self) {
        self.producers.clear();
    }

    /// Records a batch that the replica has applied, if it came from a 0.12 session.
    pub(super) fn record(
        &mut self,
        header: &PrepareHeader,
        batch: &[u8],
        location: BatchLocation,
        tick: u64,
    ) {
        let (client, request) = (header.client(), header.request().0);
        if !v12::is_key(client) {
            return;
        }
        if self.sessions.len() >= self.capacity
            && self.sessions.get(client).is_none()
            && let Some(evicted) = self.sessions.remove_oldest(|it| it.tick)
        {
            self.complete_since = self.complete_since.max(evicted.tick + 1);
        }
        self.sessions.insert(
            client,
            Receipt {
                request,
                location,
                tick,
            },
        );
        // An idempotent producer's id, epoch and sequence number travel in the checksum field.
        if let Some(producer) = Producer::unpack(header.request_checksum()) {
            let content = Content::of(batch);
            let row = self.producers.get_mut(&(producer.id, header.user_id()));
            let first = match producer.sequence {
                0 => Some(content),
                _ => row.as_ref().and_then(|row| row.first),
            };
            let mut recent = row
                .filter(|row| row.producer.epoch == producer.epoch)
                .map_or_else(Vec::new, |row| std::mem::take(&mut row.recent));
            if recent.len() == BATCHES_MAX {
                recent.remove(0);
            }
            recent.reserve_exact(1);
            recent.push(StoredBatch {
                sequence: producer.sequence,
                content,
                bytes: NonZeroU32::new(batch.len() as u32),
                location,
            });
            self.put_producer(
                header.user_id(),
                ProducerRow {
                    producer,
                    first,
                    recent,
                    tick,
                },
            );
        }
    }

    fn put_producer(&mut self, user: u32, row: ProducerRow) {
        let key = (row.producer.id, user);
        if self.producers.len() >= self.capacity
            && !self.producers.contains_key(&key)
            && let Some((&oldest, _)) = self.producers.iter().min_by_key(|(_, row)| row.tick)
        {
            self.producers.remove(&oldest);
        }
        self.producers.insert(key, row);
    }

    /// Checks the write of a 0.12 session by its request number. If the deduplication table knows
    /// that number, this returns `Ok(None)` and leaves the answer to the table. `created_after` is
    /// a tick before which no node can have seen the write.
    pub(crate) fn check_session(
        &self,
        header: &RoutedRequestHeader,
        created_after: Option<u64>,
        window: &Dedup,
    ) -> DuplicateCheck {
        let (client, request) = (header.client().0, header.request().0);
        let is_send = header.operation() == Operation::SendMessages;
        let receipt = self.sessions.get(header.client());
        if let Some(receipt) = receipt.filter(|it| is_send && it.request == request) {
            return Ok(Some(StoredCopy::Certain(receipt.location)));
        }
        let is_known = match window.check(client, header.user_id(), request) {
            Verdict::New => false,
            Verdict::InFlight => true,
            Verdict::Duplicate => window.is_in_window((client, request)),
        };
        let highest = window
            .highest_request(client)
            .max(receipt.map(|it| it.request));
        // Two deliberate bugs: `RequestNumberIsReceipt` takes a row of the deduplication table for
        // a receipt, and `ExpiredRetryExecuted` executes a send without one however old it is.
        let has_seen_all =
            receipt.is_some() || mutated!(RequestNumberIsReceipt) && highest.is_some();
        match created_after {
            _ if is_known => Ok(None),
            _ if highest > Some(request) => Err(REQUEST_TOO_OLD),
            _ if !is_send || has_seen_all || mutated!(ExpiredRetryExecuted) => Ok(None),
            // Without a receipt, the send is provably new only if it was created after the last
            // time that this replica forgot a send (its horizon). `LIFECYCLE_BUSY` refuses it while
            // its age is unknown, and `BEFORE_HORIZON` tells the host that the client must
            // reconnect.
            None => Err(LIFECYCLE_BUSY),
            Some(tick) if tick < self.complete_since => Err(status::BEFORE_HORIZON),
            Some(_) => Ok(None),
        }
    }

    /// Checks a new request by its producer's epoch and sequence number. No other batch of that
    /// producer may be in flight. Encryption would add `growth` bytes to the batch.
    pub(crate) fn check_producer(
        &mut self,
        user: u32,
        producer: Producer,
        batch: &[u8],
        growth: usize,
        tick: u64,
    ) -> DuplicateCheck {
        let Some(row) = self.producers.get(&(producer.id, user)) else {
            // The deliberate bug `UnknownProducerAccepted` executes an unknown producer's first
            // batch.
            if mutated!(UnknownProducerAccepted) && producer.sequence == 0 {
                return Ok(None);
            }
            // Even a batch with sequence 0 may be the retry of one that was forgotten. The client
            // knows whether it is, and raises the epoch.
            self.put_producer(
                user,
                ProducerRow {
                    producer,
                    first: None,
                    recent: Vec::new(),
                    tick,
                },
            );
            return Err(PRODUCER_UNKNOWN);
        };
        let known = row.producer;
        match row.recent.last() {
            _ if producer.epoch < known.epoch => Err(PRODUCER_FENCED),
            _ if producer.epoch > known.epoch && producer.sequence == 0 => {
                // Rows are kept per user, and the client may have logged in as another user between
                // two attempts. So the row of any user may show that this batch is already stored.
                let mut rows = self
                    .producers
                    .range((producer.id, 0)..=(producer.id, u32::MAX));
                let is_stored = rows.any(|(_, other)| {
                    other.producer.epoch == producer.epoch
                        && other.first == Some(Content::of(batch))
                });
                if is_stored {
                    Err(PRODUCER_UNKNOWN)
                } else {
                    Ok(None)
                }
            }
            None => Err(PRODUCER_UNKNOWN),
            // `after` gives the epoch and sequence number that the next batch must have.
            Some(last) if known.after(last.content.count) == producer => Ok(None),
            Some(_) if producer.epoch > known.epoch => Err(PRODUCER_OUT_OF_ORDER),
            Some(_) => row
                .recent
                .iter()
                .rfind(|stored| stored.sequence == producer.sequence)
                .ok_or(PRODUCER_OUT_OF_ORDER)?
                .compare(Content::of(batch), batch.len() + growth),
        }
    }
}
