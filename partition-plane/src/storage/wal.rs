//! The prepare log of a topic with a persisted policy: every prepare is on disk before this replica
//! acknowledges it (chapter 06 sections 3.3 and 7.2).

mod tidying;

use biplane_journal::{AppendRefusal, DiskCompletion, DiskError, Wal, WalOutput};
use biplane_vsr as vsr;
use biplane_wire::{Message, Op, PrepareHeader};

use self::tidying::{Mark, Motive, Tidying};
use super::offsets::OffsetWriter;
use super::superblock::Superblock;
use super::sync::Syncer;
use crate::log::acks::Obstacle;
use crate::log::admission::LogSpace;
use crate::log::partition::Partition;
use crate::node::context::{Context, while_busy};
use crate::node::io::Output;
use crate::node::reasons::Halt;

/// At least what a record of the log has beside its frame.
const RECORD_OVERHEAD: u64 = 64;

/// The prepare log, if the group has one, and how far it may forget.
pub(crate) struct PrepareLog {
    wal: Option<Wal>,
    /// Op through which the log was last drained.
    drained: Op,
    tidying: Tidying,
    early: Option<Early>,
}

/// A checkpoint on its way, of a log that is not half full.
#[derive(Debug, Clone, Copy)]
struct Early {
    motive: Motive,
    mark: Mark,
    /// The background round that records its messages as synced. Behind that record a start cuts
    /// at a defect, and counts on the log for the rest.
    round: u64,
}

impl PrepareLog {
    pub(crate) fn new(wal: Option<Wal>, part: &Partition) -> Self {
        let tidying = wal.as_ref().map(|wal| Tidying::open(wal, part));
        Self {
            wal,
            drained: Op::ZERO,
            tidying: tidying.unwrap_or_default(),
            early: None,
        }
    }

    pub(crate) fn wake(&self) -> u64 {
        while_busy(self.needs_tick()).min(self.tidying.wake())
    }

    /// Bytes of memory that a checkpoint would free.
    pub(crate) fn memory(&self, part: &Partition) -> usize {
        self.wal
            .as_ref()
            .map_or(0, |wal| tidying::memory(wal, part) as usize)
    }

    pub(crate) fn want_memory(&mut self) {
        self.tidying.want_memory();
    }

    fn needs_tick(&self) -> bool {
        self.wal.as_ref().is_some_and(Wal::needs_tick)
    }

    /// What the disk has no space for, while the log waits for some.
    pub(crate) fn no_room(&self) -> Option<&DiskError> {
        self.wal.as_ref().and_then(Wal::no_room)
    }

    /// Whether another file may say that `op` is applied. A restart takes the record at that op
    /// for its name, so one that was replaced has to be off the disk first.
    pub(crate) fn may_restart_at(&self, op: Op) -> bool {
        !self.wal.as_ref().is_some_and(|wal| wal.is_outdated(op)) || vsr::mutated!(StaleRecordNames)
    }

    /// What admission must know of it.
    pub(crate) fn space(&self, cx: &Context) -> Option<LogSpace> {
        self.wal.as_ref().map(|wal| LogSpace {
            frame_bytes_max: cx.limits.wal_prepare_bytes_max,
            free_bytes: wal.free_bytes().saturating_sub(RECORD_OVERHEAD),
        })
    }

    /// Whether the log can take a prepare. What stands above a hole leaves space for what fills
    /// it: nothing is applied before, and nothing leaves the log.
    pub(crate) fn fits(&self, prepare: &PrepareHeader, part: &Partition, cx: &Context) -> bool {
        let Some(space) = self.space(cx) else {
            return true;
        };
        let (log, size) = (part.replica.log(), u64::from(prepare.frame.size()));
        let reserve = space.frame_bytes_max as u64 + RECORD_OVERHEAD;
        if space.free_bytes >= size + reserve
            || log.checksum(prepare.op()) == Some(prepare.frame.checksum())
        {
            return true;
        }
        let mut next = part.replica.commit_min().next();
        while next < prepare.op() && log.checksum(next).is_some() {
            next = next.next();
        }
        next == prepare.op() && space.free_bytes >= size
    }

    /// Calls the log, and forwards what it says to the disk and the replica.
    fn call<T>(
        &mut self,
        part: &mut Partition,
        cx: &mut Context,
        call: impl FnOnce(&mut Wal, &mut Vec<WalOutput>) -> T,
    ) -> Option<T> {
        let mut outputs = Vec::new();
        let wal = self.wal.as_mut()?;
        let result = call(wal, &mut outputs);
        part.state
            .acks
            .hold_if(Obstacle::OpeningLog, !wal.is_open());
        for output in outputs {
            match output {
                WalOutput::Disk(request) => cx.out.push(Output::Disk(request)),
                WalOutput::Durable { op, checksum } => {
                    part.step(vsr::Input::Appended { op, checksum }, cx)
                }
                WalOutput::Truncated { from } => part.step(vsr::Input::Truncated { from }, cx),
                WalOutput::Drained { .. } => {}
            }
        }
        Some(result)
    }

    pub(crate) fn append(&mut self, prepare: Message, part: &mut Partition, cx: &mut Context) {
        let header = prepare.header::<PrepareHeader>();
        let (op, checksum) = (header.op(), header.frame.checksum());
        let result = self.call(part, cx, |wal, out| wal.append(prepare, out));
        match result.expect("only groups with a prepare log ask for durable operations") {
            Ok(_) => {}
            // A checkpoint covers it: its effect is in files that are synced.
            Err(AppendRefusal::Drained) => part.step(vsr::Input::Appended { op, checksum }, cx),
            Err(_) => part.step(vsr::Input::AppendFailed { op, checksum }, cx),
        }
    }

    pub(crate) fn truncate(&mut self, from: Op, part: &mut Partition, cx: &mut Context) {
        self.call(part, cx, |wal, out| wal.truncate(from, out))
            .unwrap_or_else(|| part.step(vsr::Input::Truncated { from }, cx));
    }

    /// Whether a checkpoint waits for the partition's files.
    pub(super) fn awaits_files(&self, cx: &Context) -> bool {
        self.early.is_some() || self.is_half_full(cx)
    }

    fn is_half_full(&self, cx: &Context) -> bool {
        self.wal
            .as_ref()
            .is_some_and(|wal| wal.free_bytes() < cx.limits.wal_bytes_max / 2)
    }

    /// The superblock has `checkpoint`.
    pub(crate) fn drain(&mut self, checkpoint: Op, part: &mut Partition, cx: &mut Context) {
        let early = self.early.take_if(|early| early.mark.op <= checkpoint);
        if let Some(wal) = &self.wal
            && (checkpoint > self.drained || early.is_some())
        {
            self.drained = checkpoint;
            let usual = cx.limits.wal_bytes_max / 4;
            let mut dead_min = early.map_or(usual, |early| {
                self.tidying.finish(early.motive, early.mark, wal, part)
            });
            if self.is_half_full(cx) {
                dead_min = dead_min.min(usual);
            }
            self.call(part, cx, |wal, out| {
                wal.drain_with(checkpoint, dead_min, out)
            });
            // The log never completes an append that it drains; the synced files have its effect.
            let log = part.replica.log();
            let headers = log.iter().map(Message::header::<PrepareHeader>);
            let drained = headers.take_while(|it| it.op() < checkpoint);
            let unfinished = drained.filter(|it| !log.is_durable(it.op()));
            let unfinished: Vec<_> = unfinished
                .map(|it| (it.op(), it.frame.checksum()))
                .collect();
            for (op, checksum) in unfinished {
                part.step(vsr::Input::Appended { op, checksum }, cx);
            }
            // The prepare at which a start has begun was never resident, so no eviction takes it.
            if let Some(oldest) = part.state.resident.front()
                && let Some(below) = oldest.op.min(checkpoint).previous()
            {
                part.replica.log_mut().evict_through(below);
            }
        }
    }

    /// A transfer brought this replica to an op: the log goes on from its prepare. `false` when it
    /// cannot yet, and this has to be called again.
    pub(crate) fn restart_at(
        &mut self,
        prepare: Message,
        superblock: &mut Superblock,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        let op = prepare.header::<PrepareHeader>().op();
        // A log that has failed stops the group; one that is full has no record of this op.
        self.call(part, cx, |wal, out| wal.append_checkpoint(prepare, out));
        let is_ready = self.may_restart_at(op);
        if is_ready {
            superblock.advance_checkpoint(op);
        }
        is_ready
    }

    /// A completion of the prepare log's queue.
    pub(crate) fn on_write(
        &mut self,
        done: DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        if let Some(Err(error)) = self.call(part, cx, |wal, out| wal.complete(done, out)) {
            cx.halt(part.id(), Halt::PrepareLog(error));
        }
    }

    /// A restart shall begin where everything below is in synced files: the superblock learns it
    /// first, then the log is drained. Checked after every step, since the last of these files may
    /// be a segment or a consumer offset.
    pub(super) fn checkpoint(
        &mut self,
        part: &mut Partition,
        superblock: &mut Superblock,
        offsets: &OffsetWriter,
        syncer: &mut Syncer,
        cx: &mut Context,
    ) {
        let Some(wal) = &self.wal else {
            return;
        };
        let checkpoint = superblock.checkpoint();
        self.early
            .take_if(|early| early.mark.epoch != Some(part.ledger.epoch));
        if self.early.is_none()
            && let Some(motive) = self.tidying.motive(wal, part, cx)
        {
            let mark = Mark::newest(part).unwrap_or_else(|| Mark::unmoved(checkpoint, part));
            let round = syncer.ask_for_round(cx);
            self.early = Some(Early {
                motive,
                mark,
                round,
            });
        }
        let through = match self.early {
            _ if self.is_half_full(cx) => Mark::newest(part).map_or(checkpoint, |mark| mark.op),
            Some(early) if syncer.has_closed(early.round) => early.mark.op,
            _ => return,
        };
        if self.drained < checkpoint || self.early.is_some_and(|early| early.mark.op <= checkpoint)
        {
            // A restart found a log that was not drained any more, or one that a purge has cut
            // short, or the superblock is on its way.
            let durable = superblock.durable().record;
            if durable.is_some_and(|record| record.checkpoint_op >= checkpoint) {
                self.drain(checkpoint, part, cx);
            } else if superblock.is_idle() {
                superblock.write(superblock.frontier(), part, cx);
            }
        }
        if self.drained >= checkpoint
            && through > checkpoint
            && offsets.has_written(through, part)
            && self.may_restart_at(through)
            && !part.ledger.has_unsynced
        {
            superblock.advance_checkpoint(through);
            superblock.write(superblock.frontier(), part, cx);
        }
    }

    /// Retries what failed.
    pub(crate) fn tick(&mut self, part: &mut Partition, cx: &mut Context) {
        if self.needs_tick() {
            self.call(part, cx, Wal::tick);
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_journal::DiskErrorKind;

    use super::*;
    use crate::log::state::Keeping;
    use crate::log::testing::{batch_request, complete, partition};
    use crate::recovery::prepare_log::{self, RecoveredLog};

    /// A new log of a primary, whose files are being made.
    fn opened(has_group_commit: bool) -> (PrepareLog, Partition, Context) {
        let ((mut part, mut cx), mut out) = (partition(3), Vec::new());
        part.state.keeping = Keeping::PrepareLog;
        cx.options.has_group_commit = has_group_commit;
        let queue = part.queues.prepare_log();
        let config = prepare_log::config(cx.identity, &cx.limits, &part.spec, queue).unwrap();
        let wal = RecoveredLog::default().open(config, &cx.options, &mut out);
        let mut log = PrepareLog::new(Some(wal.unwrap()), &part);
        log.call(&mut part, &mut cx, |_, outputs| outputs.append(&mut out));
        (log, part, cx)
    }

    /// Answers the requests under way; how many there were.
    fn answer(
        log: &mut PrepareLog,
        error: Option<DiskErrorKind>,
        part: &mut Partition,
        cx: &mut Context,
    ) -> usize {
        let done = complete(cx, error).into_iter();
        done.map(|done| log.on_write(done, part, cx)).count()
    }

    /// An open log that was given the first op.
    fn appending(has_group_commit: bool) -> (PrepareLog, Partition, Context) {
        let (mut log, mut part, mut cx) = opened(has_group_commit);
        while answer(&mut log, None, &mut part, &mut cx) > 0 {}
        let (state, out) = (&mut part.state, &mut cx.scratch.vsr);
        let _ = part.replica.admit(batch_request(1), 1, 1, state, out);
        let prepare = part.replica.log().get(Op(1)).unwrap().clone();
        log.append(prepare, &mut part, &mut cx);
        (log, part, cx)
    }

    #[test]
    fn nothing_is_acknowledged_before_the_log_is_open() {
        let (mut log, mut part, mut cx) = opened(true);
        assert!(!cx.out.is_empty());
        while !cx.out.is_empty() {
            assert!(!vsr::Plane::may_acknowledge(&part.state));
            answer(&mut log, None, &mut part, &mut cx);
        }
        assert!(vsr::Plane::may_acknowledge(&part.state) && log.wake() == u64::MAX);
    }

    #[test]
    fn an_append_that_a_checkpoint_overtakes_counts_as_durable() {
        let (mut log, mut part, mut cx) = appending(true);
        log.drain(Op(2), &mut part, &mut cx);
        while answer(&mut log, None, &mut part, &mut cx) > 0 {}
        assert!(part.replica.log().is_durable(Op(1)));
    }

    #[test]
    fn a_prepare_is_durable_with_its_record_and_its_row() {
        for (has_group_commit, rounds) in [(true, &[2][..]), (false, &[1, 1])] {
            let (mut log, mut part, mut cx) = appending(has_group_commit);
            for requests in rounds {
                assert!(!part.replica.log().is_durable(Op(1)));
                assert_eq!(answer(&mut log, None, &mut part, &mut cx), *requests);
            }
            assert!(part.replica.log().is_durable(Op(1)));
        }
    }

    #[test]
    fn a_full_disk_is_waited_out() {
        let (mut log, mut part, mut cx) = appending(true);
        answer(&mut log, Some(DiskErrorKind::NoSpace), &mut part, &mut cx);
        assert!(log.no_room().is_some() && log.wake() == 0 && cx.out.is_empty());
        assert!(!part.replica.log().is_durable(Op(1)));
        (0..10).for_each(|_| log.tick(&mut part, &mut cx));
        assert_eq!(answer(&mut log, None, &mut part, &mut cx), 2);
        assert!(log.no_room().is_none() && part.replica.log().is_durable(Op(1)));
    }

    #[test]
    fn any_other_failure_of_record_or_row_halts_the_group() {
        for failing in 0..2 {
            let (mut log, mut part, mut cx) = appending(true);
            let failed = complete(&mut cx, Some(DiskErrorKind::Io(None)));
            for (index, mut done) in failed.into_iter().enumerate() {
                if index != failing {
                    done.result = Ok(biplane_journal::DiskReply::Done);
                }
                log.on_write(done, &mut part, &mut cx);
            }
            assert!(matches!(cx.out[..], [Output::Halt { .. }]));
            assert!(!part.replica.log().is_durable(Op(1)));
        }
    }
}
