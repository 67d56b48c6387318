//! Turns the calls of a log into disk requests, in order and one at a time.

use std::collections::VecDeque;

use biplane_wire::{HEADER_SIZE, Message, Op};

use super::file::{Slot, Stored, Truncation};
use super::in_flight::{AfterRewrite, InFlight, Step};
use super::witness::Witness;
use super::{SpaceWait, Wal, WalOutput};
use crate::disk::{Chunk, DiskError, DiskOp, DiskRequest};
use crate::path::DiskPath;
use crate::recovery::{FileRange, Recovered};
use crate::reference;
use crate::witness::Witnessing;

/// The ticks between two attempts on a full disk.
const RETRY_TICKS: u32 = 10;

#[derive(Clone, Debug)]
pub(super) enum Job {
    CreateDirs,
    CreateFile,
    /// Save a copy of bytes that `Wal::open` removes from the file.
    Quarantine {
        path: DiskPath,
        bytes: Chunk,
    },
    /// Make records durable that the last process may not have synced, before they are witnessed.
    Sync,
    /// Write the rows that the witness lacks.
    Witness,
    /// The work that recovery left ends here.
    Opened,
    /// Cut what recovery found torn.
    Cut {
        len: u64,
    },
    /// Replace garbage by markers.
    Rewrite,
    Append {
        op: u64,
        append_id: u64,
        len: u64,
    },
    /// Replace the references by their prepares.
    Inline,
    /// The work of one [`Wal::inline`] ends here.
    Inlined,
    Truncate {
        from: u64,
    },
    Drain {
        checkpoint: u64,
        rewrite_bytes_min: u64,
    },
}

impl Job {
    /// The work that recovery leaves.
    pub(super) fn at_open(recovered: &Recovered) -> VecDeque<Self> {
        let layout = &recovered.layout;
        let mut jobs = VecDeque::new();
        let mut is_rewritten = !layout.garbage.is_empty();
        if let Some(witness_update) = &layout.witness_update {
            let quarantined = witness_update.quarantined.iter().cloned();
            jobs.extend(quarantined.map(|(path, bytes)| Self::Quarantine { path, bytes }));
            let is_unwitnessed = recovered.existed && !witness_update.is_current;
            jobs.extend(is_unwitnessed.then_some(Self::Sync));
            // The last process may have ended at a failed sync, which a second one does not undo.
            let is_unproven = is_unwitnessed && witness_update.witnessing == Witnessing::Strict;
            is_rewritten |= witness_update.is_damaged || is_unproven || !recovered.existed;
        }
        jobs.extend((!recovered.existed).then_some(Self::CreateDirs));
        jobs.push_back(match (is_rewritten, recovered.torn) {
            (true, _) => Self::Rewrite,
            _ if !recovered.existed => Self::CreateFile,
            (_, Some(torn)) => Self::Cut { len: torn.offset },
            (_, None) => Self::Witness,
        });
        jobs.extend(layout.witness_update.is_some().then_some(Self::Witness));
        jobs.push_back(Self::Opened);
        jobs
    }
}

impl Wal {
    /// Starts the next job when nothing is in flight. Jobs that need no disk are done at once.
    pub(super) fn pump(&mut self, out: &mut Vec<WalOutput>) {
        while self.in_flight.is_none() && !self.halted && !self.awaits_body() {
            let Some(job) = self.jobs.pop_front() else {
                return;
            };
            match job {
                Job::CreateDirs => self.submit(InFlight::CreateDirs, out),
                Job::CreateFile => self.submit(InFlight::CreateFile, out),
                Job::Quarantine { path, bytes } => {
                    self.submit(InFlight::Quarantine { path, bytes }, out)
                }
                Job::Sync => self.submit(InFlight::Sync, out),
                Job::Witness if self.witness_is_behind() => self.submit(InFlight::Witness, out),
                Job::Witness => {}
                Job::Opened => self.is_open = true,
                Job::Cut { len } => self.cut(len, None, out),
                Job::Rewrite => self.rewrite(AfterRewrite::Nothing, out),
                Job::Append { op, append_id, len } if self.replaces(op, append_id) => {
                    self.take_reference(append_id);
                    self.rewrite(AfterRewrite::Replaced { op, append_id, len }, out);
                }
                Job::Append { op, append_id, len } => self.write_batch(op, append_id, len, out),
                Job::Inline if self.file.has_live_references(&self.slots) => {
                    self.rewrite(AfterRewrite::Inlined, out);
                }
                Job::Inline => {}
                Job::Inlined => self.inlinings -= 1,
                Job::Truncate { from } => self.start_truncate(from, out),
                Job::Drain {
                    checkpoint,
                    rewrite_bytes_min,
                } => {
                    let drained = WalOutput::Drained {
                        checkpoint: Op(checkpoint),
                    };
                    if self.file.dead_bytes(&self.slots) >= rewrite_bytes_min.max(1) {
                        self.rewrite(AfterRewrite::Report(drained), out);
                    } else {
                        out.push(drained);
                    }
                }
            }
        }
    }

    /// Whether the file already has a prepare for the op of this waiting append, which then needs a
    /// rewrite. A damaged record does not count, so a repair is an ordinary append, unless that
    /// record is the reference to another prepare.
    fn replaces(&self, op: u64, append_id: u64) -> bool {
        let Some(slot) = self
            .slots
            .get(&op)
            .filter(|slot| slot.append_id == append_id)
        else {
            return false;
        };
        let is_other = |record| Some(reference::identity(record)) != slot.content.checksum();
        let previous = slot.previous.as_ref().map(|stored| &stored.content);
        previous.is_some_and(|it| it.message().is_some() || it.record().is_some_and(is_other))
            || self.file.has_dead(op)
    }

    /// Whether a crash could bring back a prepare of `op` that was truncated or replaced, because
    /// the file has not followed yet. It becomes false once the work requested so far is done.
    #[must_use]
    pub fn is_outdated(&self, op: Op) -> bool {
        let slot = self.slots.get(&op.0);
        if self.in_flight.is_none() && !self.awaits_body()
            || slot.is_some_and(|slot| slot.place.is_some())
        {
            return false;
        }
        let append_id = slot.map(|slot| slot.append_id);
        let is_on_its_way = match &self.in_flight {
            Some(InFlight::Append { written, .. } | InFlight::Rewrite { written, .. }) => written
                .iter()
                .any(|(at, stored)| *at == op.0 && Some(stored.append_id) != append_id),
            _ => false,
        };
        is_on_its_way
            || self.file.has_dead(op.0)
            || append_id.is_some_and(|append_id| self.replaces(op.0, append_id))
    }

    /// Writes an append and the appends right behind it in one request.
    fn write_batch(&mut self, op: u64, append_id: u64, len: u64, out: &mut Vec<WalOutput>) {
        let mut written = Vec::new();
        let mut batch_len = 0;
        let mut offset = self.file.len;
        let mut next = Some((op, append_id, len));
        while let Some((op, append_id, len)) = next {
            let reference = self.take_reference(append_id);
            let slot = self
                .slots
                .get(&op)
                .filter(|slot| slot.append_id == append_id);
            // An append that was truncated or replaced while it waited is not written at all.
            if let Some(Slot { content, .. }) = slot
                && let Some(message) = content.message()
            {
                let record = reference.as_ref().unwrap_or(message);
                let place = FileRange {
                    offset,
                    len: self.config.form.record_len(record.size()),
                };
                offset = place.end();
                let content = content.with_reference(reference);
                written.push((
                    op,
                    Stored {
                        content,
                        append_id,
                        place,
                    },
                ));
                batch_len += len;
            } else {
                self.pending_bytes -= len;
            }
            next = match self.jobs.front() {
                Some(&Job::Append { op, append_id, len })
                    if batch_len + len <= self.config.batch_bytes_max
                        && !self.replaces(op, append_id)
                        && !self.awaits_body() =>
                {
                    self.jobs.pop_front();
                    Some((op, append_id, len))
                }
                _ => None,
            };
        }
        if written.is_empty() {
            return;
        }
        let len = batch_len;
        self.submit(InFlight::Append { written, len }, out);
    }

    fn start_truncate(&mut self, from: u64, out: &mut Vec<WalOutput>) {
        let truncated = WalOutput::Truncated { from: Op(from) };
        match self.file.truncation(from, &self.slots) {
            Truncation::Nothing => out.push(truncated),
            Truncation::Cut { len } => self.cut(len, Some(truncated), out),
            Truncation::Rewrite => self.rewrite(AfterRewrite::Report(truncated), out),
        }
    }

    fn cut(&mut self, len: u64, then: Option<WalOutput>, out: &mut Vec<WalOutput>) {
        self.submit(InFlight::Cut { len, then }, out);
    }

    /// Replaces the file with one that has only the live records.
    fn rewrite(&mut self, then: AfterRewrite, out: &mut Vec<WalOutput>) {
        self.submit(self.rewritten(then), out);
    }

    fn rewritten(&self, then: AfterRewrite) -> InFlight {
        let replacing = match then {
            AfterRewrite::Replaced { append_id, .. } => Some(append_id),
            AfterRewrite::Nothing | AfterRewrite::Inlined | AfterRewrite::Report(_) => None,
        };
        let mut written = Vec::new();
        let mut file_len = 0;
        for (&op, slot) in &self.slots {
            let stored = if replacing == Some(slot.append_id) {
                Some((&slot.content, slot.append_id))
            } else {
                slot.stored()
            };
            let Some((content, append_id)) = stored else {
                continue;
            };
            let content = match then {
                AfterRewrite::Inlined => content.with_reference(None),
                _ => content.clone(),
            };
            let size = content.record().map_or(HEADER_SIZE, Message::size);
            let place = FileRange {
                offset: file_len,
                len: self.config.form.record_len(size),
            };
            file_len += place.len;
            written.push((
                op,
                Stored {
                    content,
                    append_id,
                    place,
                },
            ));
        }
        InFlight::Rewrite { written, then }
    }

    fn submit(&mut self, work: InFlight, out: &mut Vec<WalOutput>) {
        self.submit_from(Step::Before, work, out);
    }

    /// Submits the first request that `work` needs, from the step `first` on. Returns the work if
    /// it needs none, and is therefore done.
    fn submit_from(
        &mut self,
        first: Step,
        work: InFlight,
        out: &mut Vec<WalOutput>,
    ) -> Option<InFlight> {
        debug_assert!(self.in_flight.is_none(), "one piece of work at a time");
        let witness = self.witness.as_ref();
        let main = || (Step::Main, self.op_of(&work));
        let request = match first {
            Step::Before => {
                let before = witness.and_then(|it| it.before(&work));
                Some(before.map_or_else(main, |op| (Step::Before, op)))
            }
            Step::Main | Step::Pair => Some(main()),
            Step::After => witness.and_then(|it| Some((Step::After, it.after(&work)?))),
        };
        let Some((step, op)) = request else {
            return Some(work);
        };
        let paired = witness.filter(|_| step == Step::Main);
        let paired = paired.and_then(|it| it.paired(&work));
        self.step = if paired.is_some() { Step::Pair } else { step };
        self.in_flight = Some(work);
        for op in [op].into_iter().chain(paired) {
            self.token += 1;
            out.push(WalOutput::Disk(DiskRequest {
                queue: self.config.queue,
                token: self.token,
                op,
            }));
        }
        None
    }

    /// Continues `work` after one of its requests has succeeded. Returns the work if it is done.
    pub(super) fn next_step(
        &mut self,
        work: InFlight,
        out: &mut Vec<WalOutput>,
    ) -> Option<InFlight> {
        let done = match self.step {
            Step::Before => self.submit_from(Step::Main, work, out)?,
            Step::Main => self.submit_from(Step::After, work, out)?,
            Step::After | Step::Pair => work,
        };
        if let Some(witness) = &mut self.witness {
            witness.on_work_done(&done);
        }
        Some(done)
    }

    /// Returns the main disk op of the work. A retry gets an equal op, because nothing else changes
    /// the file meanwhile.
    fn op_of(&self, in_flight: &InFlight) -> DiskOp {
        let path = self.config.path.clone();
        match in_flight {
            InFlight::CreateDirs => DiskOp::CreateDirs {
                path: path.parent().unwrap_or_else(DiskPath::root),
            },
            InFlight::CreateFile => DiskOp::Replace {
                path,
                data: Vec::new(),
            },
            InFlight::Quarantine { path, bytes } => DiskOp::Replace {
                path: path.clone(),
                data: vec![bytes.clone()],
            },
            InFlight::Sync => DiskOp::Sync { path },
            InFlight::Witness => self
                .witness
                .as_ref()
                .expect("the log has a witness")
                .catch_up(),
            InFlight::Append { written, .. } => DiskOp::Write {
                path,
                offset: self.file.len,
                data: self.encoded(written),
                sync: true,
            },
            InFlight::Cut { len, .. } => DiskOp::Truncate { path, len: *len },
            InFlight::Rewrite { written, .. } => DiskOp::Replace {
                path,
                data: self.encoded(written),
            },
        }
    }

    fn encoded(&self, written: &[(u64, Stored)]) -> Vec<Chunk> {
        let (form, scope) = (self.config.form, self.config.scope);
        let mut data = Vec::new();
        for (op, stored) in written {
            match stored.content.record() {
                Some(message) => form.encode(message, &mut data),
                None => form.encode_marker(scope, Op(*op), &mut data),
            }
        }
        data
    }

    /// Keeps a request that found the disk full in flight, so that nothing overtakes it, until a
    /// tick retries it. The retry overwrites what the failed attempt appended, which a reader
    /// meanwhile sees as a torn tail.
    pub(super) fn wait_for_space(&mut self, refused: InFlight, error: DiskError) {
        // A sync that failed once may report nothing the next time, and a length may have changed
        // without being durable. A new file does not depend on the old one.
        let rewrite = match &refused {
            InFlight::Cut { then, .. } => Some(
                then.clone()
                    .map_or(AfterRewrite::Nothing, AfterRewrite::Report),
            ),
            InFlight::Sync => {
                // The rewrite also does the job that the sync prepared.
                self.jobs.pop_front();
                Some(AfterRewrite::Nothing)
            }
            _ => None,
        };
        if rewrite.is_some() {
            self.step = Step::Before;
        }
        self.in_flight = Some(rewrite.map_or(refused, |then| self.rewritten(then)));
        let pause = RETRY_TICKS;
        self.space_wait = Some(SpaceWait { error, pause });
    }

    /// Advances time by one tick of 10 ms, to retry a request that found the disk full. See
    /// [`Wal::needs_tick`].
    pub fn tick(&mut self, out: &mut Vec<WalOutput>) {
        let Some(waiting) = self.space_wait.as_mut().filter(|waiting| waiting.pause > 0) else {
            return;
        };
        waiting.pause -= 1;
        if waiting.pause == 0
            && let Some(refused) = self.in_flight.take()
        {
            self.submit_from(self.step, refused, out);
        }
    }

    pub(super) fn witness_is_behind(&self) -> bool {
        self.witness.as_ref().is_some_and(Witness::is_behind)
    }
}
