//! Sends batches as an idempotent producer (chapter 12 section 12.4): a batch whose outcome is not
//! known is sent again, and the partition knows it by its sequence.

use std::collections::HashMap;
use std::fmt;

use biplane_wire::v12::{self, Producer, status};
use biplane_wire::{Codec as _, ErrorCode, Operation, Partitioning, SendMetadata};

use super::input::{Batch, Spread};
use super::outage::{Notices, Pause};
use super::stop::Stop;
use crate::tools::connect::{Attempts, Error, Outcome, Session, random};
use crate::tools::words;

/// The lines of the input that a chunk covers.
#[derive(Clone, Copy)]
pub(super) struct Lines {
    pub(super) first: u64,
    pub(super) last: u64,
}

impl fmt::Display for Lines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self { first, last } if first == last => write!(f, "line {first}"),
            Self { first, last } => write!(f, "lines {first} to {last}"),
        }
    }
}

/// The state of the retries of one chunk.
struct Retries {
    lines: Lines,
    /// Those of the present batch.
    attempts: Attempts,
    notices: Notices,
}

pub(super) struct Sender<'a> {
    session: Session<'a>,
    spread: Spread,
    stop: &'a Stop,
    pause: Pause,
    /// The input cannot be read again, so lines that the sender gives up are lost.
    has_only_copy: bool,
    id: u64,
    /// The epoch and sequence of the next batch, by partition.
    next: HashMap<u32, Producer>,
    /// An attempt at the present batch may have been executed.
    is_uncertain: bool,
    /// Some of the present chunk is acknowledged, or may be stored under an earlier epoch.
    has_begun: bool,
}

impl<'a> Sender<'a> {
    pub(super) fn new(
        session: Session<'a>,
        spread: Spread,
        stop: &'a Stop,
        pause: Pause,
        has_only_copy: bool,
    ) -> Outcome<Self> {
        Ok(Self {
            session,
            spread,
            stop,
            pause,
            has_only_copy,
            id: u64::from_le_bytes(random()?),
            next: HashMap::new(),
            is_uncertain: false,
            has_begun: false,
        })
    }

    /// Returns once all are acknowledged.
    pub(super) fn send(&mut self, batches: &mut [Batch], lines: Lines) -> Outcome<()> {
        self.has_begun = false;
        let mut retries = Retries {
            lines,
            attempts: Attempts::default(),
            notices: Notices::new(),
        };
        for batch in batches {
            retries.attempts = if self.has_only_copy {
                Attempts::unlimited()
            } else {
                Attempts::default()
            };
            while let Err(error) = self.send_one(batch, &mut retries) {
                self.redirect(batch, error, &mut retries)?;
            }
            self.has_begun = true;
        }
        self.pause.set(false);
        retries.notices.on_acknowledged();
        Ok(())
    }

    /// Prepares the next attempt after `error`, or returns the error if there is to be none.
    fn recover(&mut self, error: Error, retries: &mut Retries) -> Outcome<()> {
        if self.stop.ends_retries() {
            return Err(error);
        }
        self.pause.set(true);
        let cause = error.to_string();
        self.session.recover(error, &mut retries.attempts)?;
        if self.has_only_copy {
            retries.notices.on_retry(retries.lines, &cause);
        }
        Ok(())
    }

    /// Lets a batch be sent as a new one, although an earlier attempt may have been executed. Only
    /// lines that would otherwise be lost are worth the duplicates.
    fn forget_attempts(&mut self, reason: &str, lines: Lines) -> Outcome<()> {
        if !self.is_uncertain {
            return Ok(());
        } else if !self.has_only_copy {
            return Err(reason.into());
        }
        words::complain(format_args!(
            "{reason}, so that is sent again: {lines} may be stored twice"
        ));
        self.is_uncertain = false;
        self.has_begun = true;
        Ok(())
    }

    /// Finds another partition for a batch whose own was deleted, or gives `error` back.
    fn redirect(&mut self, batch: &mut Batch, error: Error, retries: &mut Retries) -> Outcome<()> {
        if error.code() != Some(ErrorCode::PartitionNotFound) {
            return Err(error);
        }
        let partitions = loop {
            match self.session.partitions() {
                Ok(count) => break count,
                Err(error) => self.recover(error, retries)?,
            }
        };
        let successor = self.spread.successor(batch.partition, partitions);
        batch.partition = successor
            .filter(|_| batch.partition >= partitions)
            .ok_or(error)?;
        // Whatever was stored has gone with the partition.
        self.is_uncertain = false;
        Producer::take(&mut batch.bytes).map_err(|error| error.to_string())?;
        Ok(())
    }

    /// How many partitions the topic has now. An error is ignored here; the next batch will meet
    /// it.
    pub(super) fn partitions(&mut self) -> Option<u32> {
        self.session
            .partitions()
            .map_err(|error| self.session.recover(error, &mut Attempts::default()))
            .ok()
    }

    /// After a failure: whether the cluster may have stored part of the current chunk.
    pub(super) fn may_have_stored(&self) -> bool {
        self.is_uncertain || self.has_begun
    }

    fn send_one(&mut self, batch: &mut Batch, retries: &mut Retries) -> Outcome<()> {
        let malformed = |error: biplane_wire::BatchError| Error::Other(error.to_string());
        let first = Producer::new(self.id, 0, 0);
        let mut producer = self.next.get(&batch.partition).copied().unwrap_or(first);
        producer.put(&mut batch.bytes).map_err(malformed)?;
        loop {
            match self.attempt(batch) {
                Ok(()) => break,
                Err(Error::Status(status::PRODUCER_UNKNOWN)) => {
                    // A partition executes nothing in the epoch in which it first meets a producer.
                    self.is_uncertain &= producer != first;
                    let reason = "no node remembers whether it stored the last batch";
                    self.forget_attempts(reason, retries.lines)?;
                    producer = Producer::new(self.id, producer.epoch + 1, 0);
                    Producer::take(&mut batch.bytes).map_err(malformed)?;
                    producer.put(&mut batch.bytes).map_err(malformed)?;
                }
                Err(Error::Status(status::HISTORY_UNAVAILABLE)) => {
                    let reason = "the topic was purged or created again during the last batch";
                    self.forget_attempts(reason, retries.lines)?;
                    let again = Error::Status(ErrorCode::TransientNotAccepted.as_u32());
                    self.recover(again, retries)?;
                }
                Err(error) => self.recover(error, retries)?,
            }
        }
        self.is_uncertain = false;
        self.next
            .insert(batch.partition, producer.after(batch.count));
        Ok(())
    }

    fn attempt(&mut self, batch: &Batch) -> Outcome<()> {
        let (primary, context) = self.session.route(batch.partition)?;
        let metadata = SendMetadata {
            stream: self.session.stream,
            topic: self.session.topic,
            partitioning: Partitioning::PartitionId(batch.partition),
            messages_count: batch.count,
        }
        .encode();
        let prefix = [&(metadata.len() as u32).to_le_bytes(), &metadata[..]].concat();
        let mut is_sent = false;
        let reply = self.session.at(primary, |link| {
            is_sent = true;
            link.replicate(Operation::SendMessages, context, &prefix, &batch.bytes)
        });
        let not_committed = ErrorCode::TransientNotCommitted.as_u32();
        let error = match reply {
            Ok(reply) if v12::is_committed(reply.header()) => return Ok(()),
            Ok(_) => Error::Status(not_committed),
            Err(error) => error,
        };
        let open = [not_committed, status::REQUEST_TOO_OLD];
        let is_refusal = matches!(error, Error::Status(code) if !open.contains(&code));
        self.is_uncertain |= is_sent && !is_refusal;
        Err(error)
    }
}
