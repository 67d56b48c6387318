//! The prepare log, which batches its appends and can be truncated at either end.
//!
//! The log in memory changes at once, and the file follows in the order of the calls, one disk
//! request at a time. Appends that arrive while a write and its sync are in flight share the next
//! write. A truncation shortens the file if the dropped records are its last ones. Otherwise, and
//! to drop a drained prefix, the remaining records are written to a new file that atomically
//! replaces the old one.
//!
//! A prepare is reported durable once it and everything written before it is on stable storage,
//! unless it was truncated or replaced meanwhile. A different prepare for an op that is in the file
//! also replaces the file: with two records of one op, damage to the newer would bring the older
//! back.
//!
//! A log that was opened with a witness keeps it in step with the file (`wal/witness.rs`). With
//! [`Witnessing::Paired`](crate::Witnessing::Paired) an append is two requests at once.
//!
//! A request that finds the disk full is retried until there is free space, and later requests wait
//! behind it, so the caller sees only a slow disk. Any other failure ends the log: what is on disk
//! is then unknown, nothing more is written, and the plane must stop the group.

mod capacity;
mod file;
mod in_flight;
mod invariants;
mod references;
mod witness;
mod work;

use std::collections::{BTreeMap, VecDeque};

use biplane_wire::{Checksum, Message, Op, PrepareHeader};
use thiserror::Error;

use self::file::{Content, File, Placed, Slot, Stored};
use self::in_flight::{AfterRewrite, InFlight, Step};
use self::references::PendingReference;
use self::witness::Witness;
use self::work::Job;
use crate::disk::{DiskCompletion, DiskError, DiskErrorKind, DiskRequest, QueueId};
use crate::recovery::{Entry, Recovered};
use crate::wal_config::WalConfig;

/// A disk request of a log, or the result of an earlier call. Handle them in order.
#[derive(Clone, Debug)]
pub enum WalOutput {
    /// Hand this to the disk and its completion to [`Wal::complete`].
    Disk(DiskRequest),
    /// The prepare of this op with this identity is on stable storage.
    Durable {
        /// The op.
        op: Op,
        /// Its identity.
        checksum: Checksum,
    },
    /// The truncation is durable: no crash can bring back a prepare that it removed.
    Truncated {
        /// The lowest op cut off.
        from: Op,
    },
    /// The ops below the checkpoint no longer count against the limits of the file.
    Drained {
        /// The op that is kept.
        checkpoint: Op,
    },
}

/// Why a prepare was not taken. The log is as before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AppendRefusal {
    /// The log has no free slot or no free bytes: a checkpoint must drain the log first.
    #[error("the log is full")]
    Full,
    /// The op was drained: a checkpoint covers it.
    #[error("the op is covered by a checkpoint")]
    Drained,
    /// The prepare is of another cluster or group.
    #[error("the prepare belongs to another cluster or group")]
    Foreign,
    /// The prepare has no identity, so recovery could not distinguish it from garbage.
    #[error("the prepare carries no identity")]
    Unsealed,
    /// Larger than the largest frame.
    #[error("the prepare exceeds the log's record size limit")]
    TooLong,
    /// An earlier request failed.
    #[error("the log has failed and accepts no more writes")]
    Halted,
}

/// The log can no longer be trusted to write: stop the group.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the prepare log failed: {0}")]
pub struct WalError(#[from] pub DiskError);

/// A request that found the disk full.
#[derive(Clone, Debug)]
struct SpaceWait {
    /// How the last attempt failed.
    error: DiskError,
    /// Ticks until the next attempt; 0 while one is in flight.
    pause: u32,
}

/// The prepare log of one group. It performs no I/O: each call appends disk requests and results to
/// `out`, and the caller passes the completions to [`Wal::complete`].
#[derive(Clone, Debug)]
pub struct Wal {
    config: WalConfig,
    slots: BTreeMap<u64, Slot>,
    file: File,
    jobs: VecDeque<Job>,
    /// The appends among the jobs that become references, in the same order.
    pending_references: VecDeque<PendingReference>,
    /// The calls of [`Wal::inline`] that are not done.
    inlinings: u32,
    in_flight: Option<InFlight>,
    /// Which request of that work the disk has.
    step: Step,
    /// How the first request of a pair failed, until the second is answered.
    pair_error: Option<DiskError>,
    witness: Option<Witness>,
    /// The work that recovery left is done.
    is_open: bool,
    /// Set while the request in flight is waiting for free space.
    space_wait: Option<SpaceWait>,
    /// Ops up to here are drained.
    floor: u64,
    /// Bytes of appends that are not in the file yet.
    pending_bytes: u64,
    token: u64,
    append_id: u64,
    halted: bool,
}

impl Wal {
    /// Opens the log that [`recover`](crate::recover) has read. It creates the file if it is
    /// absent, cuts its torn tail, and replaces garbage with damage markers. After
    /// [`recover_witnessed`](crate::recover_witnessed) it first keeps a copy of those bytes, and
    /// brings the witness up to date.
    #[must_use]
    pub fn open(config: WalConfig, recovered: &Recovered, out: &mut Vec<WalOutput>) -> Self {
        let update = recovered.layout.witness_update.as_ref();
        let mut wal = Self {
            witness: update.map(|update| Witness::open(&config, update)),
            step: Step::Main,
            pair_error: None,
            is_open: false,
            config,
            slots: BTreeMap::new(),
            file: File::from_layout(&recovered.layout),
            jobs: Job::at_open(recovered),
            pending_references: VecDeque::new(),
            inlinings: 0,
            in_flight: None,
            space_wait: None,
            floor: recovered.floor.0.saturating_sub(1),
            pending_bytes: 0,
            token: 0,
            append_id: 0,
            halted: false,
        };
        for entry in &recovered.entries {
            let op = entry.op().0;
            let content = match entry {
                Entry::Intact(message) => Content::of(message.clone()),
                Entry::Damaged(op) => {
                    let reference = recovered.damaged_references.iter().find(|it| it.op == *op);
                    Content::Damaged(reference.map(|it| it.record.clone()))
                }
            };
            let place = recovered.layout.places.get(&op).copied();
            wal.append_id += 1;
            wal.slots.insert(
                op,
                Slot {
                    content,
                    append_id: wal.append_id,
                    first_append_id: wal.append_id,
                    place,
                    previous: None,
                },
            );
        }
        wal.pump(out);
        wal
    }

    /// Whether this very prepare is on stable storage.
    #[must_use]
    pub fn is_durable(&self, op: Op, checksum: Checksum) -> bool {
        let slot = self.slots.get(&op.0);
        slot.is_some_and(|slot| slot.place.is_some() && slot.content.checksum() == Some(checksum))
    }

    /// Whether the op was found damaged and has not been repaired.
    #[must_use]
    pub fn is_damaged(&self, op: Op) -> bool {
        self.slots
            .get(&op.0)
            .is_some_and(|slot| slot.content.checksum().is_none())
    }

    /// Returns the lowest op in the log, damaged ones and those still being written included.
    #[must_use]
    pub fn first_op(&self) -> Option<Op> {
        self.slots.first_key_value().map(|(op, _)| Op(*op))
    }

    /// Returns the highest op in the log, damaged ones and those still being written included.
    #[must_use]
    pub fn last_op(&self) -> Option<Op> {
        self.slots.last_key_value().map(|(op, _)| Op(*op))
    }

    /// Whether nothing is in flight or waiting.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_none() && self.jobs.is_empty()
    }

    /// Whether the work that recovery left is done. Until then a record that was found intact may
    /// be neither synced nor witnessed, and must not be acknowledged.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether the log must keep getting [`Wal::tick`]: it waits for free space, or is still
    /// bringing its witness up to date after opening.
    #[must_use]
    pub fn needs_tick(&self) -> bool {
        self.space_wait.is_some() || self.witness_is_behind() && !self.halted
    }

    /// Whether a request has failed.
    #[must_use]
    pub fn is_halted(&self) -> bool {
        self.halted
    }

    /// The queue whose completions belong here.
    #[must_use]
    pub fn queue(&self) -> QueueId {
        self.config.queue
    }

    /// Takes a prepare. [`WalOutput::Durable`] follows, at once when it is durable already.
    ///
    /// # Errors
    ///
    /// Why it was not taken.
    ///
    /// # Panics
    ///
    /// When the message is not a prepare.
    pub fn append(
        &mut self,
        prepare: Message,
        out: &mut Vec<WalOutput>,
    ) -> Result<(), AppendRefusal> {
        self.append_within(self.free_bytes(), prepare, out)
    }

    /// Appends the prepare of an op that is about to become the checkpoint. It replaces another
    /// record of that op even if no bytes are free: only that checkpoint frees space, and a restart
    /// from it must not find the other one. The file may therefore exceed its budget by this
    /// record.
    ///
    /// # Errors
    ///
    /// As [`Wal::append`].
    ///
    /// # Panics
    ///
    /// When the message is not a prepare.
    pub fn append_checkpoint(
        &mut self,
        prepare: Message,
        out: &mut Vec<WalOutput>,
    ) -> Result<(), AppendRefusal> {
        let op = prepare.header::<PrepareHeader>().op();
        if self.slots.contains_key(&op.0) {
            self.append_within(u64::MAX, prepare, out)
        } else {
            self.append(prepare, out)
        }
    }

    fn append_within(
        &mut self,
        free_bytes: u64,
        prepare: Message,
        out: &mut Vec<WalOutput>,
    ) -> Result<(), AppendRefusal> {
        let header = *prepare.header::<PrepareHeader>();
        assert!(
            header.frame.command() == biplane_wire::Command::Prepare,
            "repair frames are restored before they are journaled"
        );
        let op = header.op().0;
        let checksum = header.frame.checksum();
        let len = self.config.form.record_len(prepare.size());
        if let Some(slot) = self.slots.get(&op)
            && slot.content.checksum() == Some(checksum)
            && !self.halted
        {
            if slot.place.is_some() {
                out.push(WalOutput::Durable {
                    op: Op(op),
                    checksum,
                });
            }
            return Ok(());
        }
        self.check_append(&header, len <= free_bytes)?;
        self.append_id += 1;
        let append_id = self.append_id;
        let displaced = self.slots.remove(&op);
        let first_append_id = match &displaced {
            Some(Slot {
                content: Content::Prepare { .. },
                first_append_id,
                ..
            }) => *first_append_id,
            _ => append_id,
        };
        let previous = displaced.and_then(Slot::into_stored);
        let content = Content::of(prepare);
        self.slots.insert(
            op,
            Slot {
                content,
                append_id,
                first_append_id,
                place: None,
                previous,
            },
        );
        self.pending_bytes += len;
        self.jobs.push_back(Job::Append { op, append_id, len });
        self.pump(out);
        Ok(())
    }

    fn check_append(&self, header: &PrepareHeader, fits: bool) -> Result<(), AppendRefusal> {
        let op = header.op().0;
        if self.halted {
            return Err(AppendRefusal::Halted);
        }
        if !self.config.scope.contains(header) {
            return Err(AppendRefusal::Foreign);
        }
        if header.frame.checksum().is_zero() {
            return Err(AppendRefusal::Unsealed);
        }
        if header.frame.size() > self.config.frame_bytes_max {
            return Err(AppendRefusal::TooLong);
        }
        if op <= self.floor {
            return Err(AppendRefusal::Drained);
        }
        if op - self.floor > self.config.slots_max || !fits {
            return Err(AppendRefusal::Full);
        }
        Ok(())
    }

    /// Cuts off every prepare from `from` on: at once for readers of this log, and in the file
    /// before anything that is appended later. Answered by exactly one
    /// [`WalOutput::Truncated`].
    ///
    /// Damaged ops stay, because an unreadable record may have been acknowledged. An op is no
    /// longer damaged once it is appended again or drained.
    pub fn truncate(&mut self, from: Op, out: &mut Vec<WalOutput>) {
        for (op, slot) in self.slots.split_off(&from.0) {
            match slot.into_stored() {
                Some(Stored {
                    content: content @ Content::Damaged(_),
                    append_id,
                    place,
                }) => {
                    self.slots.insert(op, Slot::at(content, append_id, place));
                }
                Some(stored) => self.file.mark_dead(op, stored.place),
                None => {}
            }
        }
        self.jobs.push_back(Job::Truncate { from: from.0 });
        self.pump(out);
    }

    /// Drops every op below `checkpoint`, which a durable snapshot covers, and keeps that op
    /// itself. Answered by exactly one [`WalOutput::Drained`].
    pub fn drain(&mut self, checkpoint: Op, out: &mut Vec<WalOutput>) {
        self.drain_with(checkpoint, self.config.rewrite_bytes_min, out);
    }

    /// Like [`Wal::drain`], with another [`WalConfig::rewrite_bytes_min`] for this call.
    pub fn drain_with(&mut self, checkpoint: Op, rewrite_bytes_min: u64, out: &mut Vec<WalOutput>) {
        let kept = self.slots.split_off(&checkpoint.0);
        for (op, slot) in std::mem::replace(&mut self.slots, kept) {
            if let Some(stored) = slot.into_stored() {
                self.file.mark_dead(op, stored.place);
            }
        }
        self.floor = self.floor.max(checkpoint.0.saturating_sub(1));
        self.jobs.push_back(Job::Drain {
            checkpoint: checkpoint.0,
            rewrite_bytes_min,
        });
        self.pump(out);
    }

    /// Whether this completion changes nothing, so that the caller may drop it: the records of an
    /// append have succeeded, and the completion of their witness rows follows.
    #[must_use]
    pub fn can_skip(&self, completion: &DiskCompletion) -> bool {
        self.is_first_of_pair(completion) && completion.result.is_ok()
    }

    fn is_first_of_pair(&self, completion: &DiskCompletion) -> bool {
        self.step == Step::Pair && completion.token + 1 == self.token
    }

    /// Takes the completion of a request of this log's queue. A request that found the disk full is
    /// retried by [`Wal::tick`].
    ///
    /// # Errors
    ///
    /// The request failed otherwise: the log has ended, stop the group.
    ///
    /// # Panics
    ///
    /// When it does not answer the request in flight.
    pub fn complete(
        &mut self,
        completion: DiskCompletion,
        out: &mut Vec<WalOutput>,
    ) -> Result<(), WalError> {
        assert!(
            completion.queue == self.config.queue,
            "the queue is this log's own"
        );
        if self.is_first_of_pair(&completion) {
            self.pair_error = completion.result.err();
            return Ok(());
        }
        assert!(
            completion.token == self.token,
            "one request is in flight, and this is it"
        );
        let done = self
            .in_flight
            .take()
            .expect("a completion answers a request in flight");
        self.space_wait = None;
        if let Some(error) = self.pair_error.take().or(completion.result.err()) {
            if error.kind == DiskErrorKind::NoSpace {
                self.wait_for_space(done, error);
                return Ok(());
            }
            self.halted = true;
            self.jobs.clear();
            return Err(WalError(error));
        }
        let Some(done) = self.next_step(done, out) else {
            return Ok(());
        };
        match done {
            InFlight::CreateDirs
            | InFlight::CreateFile
            | InFlight::Quarantine { .. }
            | InFlight::Sync
            | InFlight::Witness => {}
            InFlight::Append { written, len } => {
                self.file.extend(&written);
                self.pending_bytes -= len;
                self.record_places(&written, Some(out));
            }
            InFlight::Cut { len, then } => {
                self.file.cut(len);
                out.extend(then);
            }
            InFlight::Rewrite { written, then } => {
                self.file.replaced(&written);
                self.record_places(&written, None);
                match then {
                    AfterRewrite::Nothing | AfterRewrite::Inlined => {}
                    AfterRewrite::Report(event) => out.push(event),
                    AfterRewrite::Replaced { op, append_id, len } => {
                        self.pending_bytes -= len;
                        self.report(op, append_id, out);
                    }
                }
            }
        }
        self.pump(out);
        Ok(())
    }

    /// Records the positions of the written records. After an append, which passes `out`, it also
    /// reports them as durable. A record whose op was truncated or replaced during the write is
    /// marked as dead.
    fn record_places(&mut self, written: &[(u64, Stored)], mut out: Option<&mut Vec<WalOutput>>) {
        for (op, stored) in written {
            let mut slot = self.slots.get_mut(op);
            let placed = slot.as_mut().and_then(|slot| slot.record_place(stored));
            let is_rewrite = out.is_none();
            match (placed, slot) {
                (
                    Some(Placed {
                        displaced: Some(displaced),
                    }),
                    _,
                ) if !is_rewrite => {
                    self.file.mark_dead(*op, displaced);
                }
                // The records that a rewrite displaced were in the old file.
                (Some(_), _) => {}
                (None, slot) => {
                    if let (Some(slot), true) = (slot, is_rewrite) {
                        slot.on_marker_omitted();
                    }
                    self.file.mark_dead(*op, stored.place);
                }
            }
            if let Some(out) = &mut out {
                self.report(*op, stored.append_id, out);
            }
        }
    }

    fn report(&self, op: u64, append_id: u64, out: &mut Vec<WalOutput>) {
        let slot = self
            .slots
            .get(&op)
            .filter(|slot| slot.append_id == append_id);
        if let Some(checksum) = slot.and_then(|slot| slot.content.checksum()) {
            out.push(WalOutput::Durable {
                op: Op(op),
                checksum,
            });
        }
    }
}
