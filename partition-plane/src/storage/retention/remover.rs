//! Deletes the files of the segments that retention has dropped from the partition's list of
//! segments in memory.
//!
//! The segment manifest file `segments.end` has two *slots*, copies of its record that are written
//! in turn: each write has a *sequence number*, whose parity selects the slot. Both must name the
//! new first segment before a file is deleted, or a restart would report the segments as lost.
//!
//! A partition whose log is in memory acknowledges ops before it has written them. If its flushes
//! wait behind slow requests, the write backlog ages, and the disk rule stops the node's
//! acknowledgements. So only the writes share the disk queue of the flushes, `queues.files()`, and
//! the syncs and deletions run in `queues.removal()`.
//!
//! A failed step never aborts a removal, because a full disk needs the removal most. A failed
//! deletion is repeated until it succeeds, and holds up no other one.

use std::collections::BTreeMap;

use biplane_journal::{DiskCompletion, DiskErrorKind, DiskOp, QueueId};
use biplane_vsr::constants::ticks_from_secs;

use crate::format::paths;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};

/// The pause after a failed deletion.
const RETRY_TICKS: u64 = ticks_from_secs(1);

/// The unfinished removals of one group.
#[derive(Debug, Default)]
pub(crate) struct Remover {
    job: Option<Box<Job>>,
    deletions: Deletions,
}

/// The deletions that were submitted, and have not succeeded yet.
#[derive(Debug, Default)]
struct Deletions {
    /// By token.
    in_flight: BTreeMap<u64, DiskOp>,
    failed: Vec<DiskOp>,
    /// The tick at which the failed ones are repeated.
    retry_at: u64,
}

impl Deletions {
    fn submit(&mut self, deletions: Vec<DiskOp>, queue: QueueId, cx: &mut Context) {
        for deletion in deletions {
            let token = cx.submit(queue, deletion.clone());
            self.in_flight.insert(token, deletion);
        }
    }

    fn complete(&mut self, done: &DiskCompletion, now: u64) {
        if let Some(deletion) = self.in_flight.remove(&done.token)
            && let Err(error) = &done.result
            && error.kind != DiskErrorKind::NotFound
        {
            if self.failed.is_empty() {
                self.retry_at = now + RETRY_TICKS;
            }
            self.failed.push(deletion);
        }
    }
}

/// One run of the removal: it updates both slots, and then deletes the files.
#[derive(Debug)]
struct Job {
    stage: Stage,
    /// The token of the last request of that stage.
    token: u64,
    /// The slots of `segments.end` that have been written and synced for `removals`.
    slots: [bool; 2],
    removals: Vec<DiskOp>,
    /// The removals that were requested after the job had begun. They form the next job.
    later: Vec<DiskOp>,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// `segments.end` is being written, with this sequence number.
    Writing(u64),
    Syncing(u64),
    Removing,
}

impl Remover {
    /// Whether no removal is running, apart from the repetitions of failed deletions.
    pub(crate) fn is_idle(&self) -> bool {
        self.job.is_none()
    }

    /// Whether all files are gone. An install, and a purge that restarts at offset 0, must wait for
    /// this, because they may use the names of those files again.
    pub(crate) fn is_done(&self) -> bool {
        self.is_idle() && self.deletions.in_flight.is_empty() && self.deletions.failed.is_empty()
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.deletions.failed.is_empty()
    }

    pub(super) fn wake(&self) -> u64 {
        if self.deletions.failed.is_empty() {
            NEVER
        } else {
            self.deletions.retry_at
        }
    }

    /// Repeats the failed deletions once their pause is over. They need no sync, because a start
    /// deletes a file that a power cut has brought back.
    pub(super) fn retry(&mut self, part: &Partition, cx: &mut Context) {
        if cx.now >= self.wake() {
            let failed = std::mem::take(&mut self.deletions.failed);
            self.deletions.submit(failed, part.queues.removal(), cx);
        }
    }

    /// Starts or queues `removals`. If all segments are removed, `successor` is the start offset of
    /// the empty segment that replaces them. If its creation fails, the next flush or restart
    /// creates its files.
    pub(super) fn remove(
        &mut self,
        removals: Vec<DiskOp>,
        successor: Option<u64>,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        if !part.state.has_memory_log() {
            return self.remove_at_once(removals, successor, part, cx);
        }
        match &mut self.job {
            Some(job) => job.later.extend(removals),
            None => self.job = Some(Job::begin(removals, part, cx)),
        }
        if let Some(start) = successor {
            for path in part.paths.segment(start) {
                cx.submit(
                    part.queues.files(),
                    paths::write(path, 0, Vec::new(), false),
                );
            }
        }
    }

    /// Handles a disk completion, and ignores it unless it is of a removal.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        self.deletions.complete(done, cx.now);
        let Some(mut job) = self.job.take_if(|job| job.token == done.token) else {
            return;
        };
        match job.stage {
            Stage::Writing(sequence) => job.sync_end(sequence, part, cx),
            Stage::Syncing(sequence) => job.on_end_synced(sequence, &mut self.deletions, part, cx),
            Stage::Removing if job.later.is_empty() => return,
            Stage::Removing => job = Job::begin(job.later, part, cx),
        }
        self.job = Some(job);
    }

    /// Submits all steps to the queue of the flushes, for a partition that acknowledges nothing
    /// from memory.
    fn remove_at_once(
        &mut self,
        removals: Vec<DiskOp>,
        successor: Option<u64>,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let mut steps = vec![part.write_end_file(true, cx), part.write_end_file(true, cx)];
        if let Some(start) = successor {
            steps.extend(part.paths.create_segment(start));
        }
        for step in steps {
            cx.submit(part.queues.files(), step);
        }
        self.deletions.submit(removals, part.queues.files(), cx);
        cx.submit(part.queues.files(), part.paths.sync_dir());
    }
}

impl Job {
    fn begin(removals: Vec<DiskOp>, part: &mut Partition, cx: &mut Context) -> Box<Self> {
        let token = write_end(part, cx);
        Box::new(Self {
            stage: Stage::Writing(part.manifest.sequence),
            token,
            slots: [false; 2],
            removals,
            later: Vec::new(),
        })
    }

    fn sync_end(&mut self, sequence: u64, part: &Partition, cx: &mut Context) {
        // The directory entry of the first remaining segment must be durable before the others are
        // deleted.
        if self.slots.contains(&true) && part.manifest.dir_synced_for < Some(part.segments.start())
        {
            cx.submit(part.queues.removal(), part.paths.sync_dir());
        }
        let path = part.paths.end_file();
        self.stage = Stage::Syncing(sequence);
        self.token = cx.submit(part.queues.removal(), DiskOp::Sync { path });
    }

    /// Writes the other slot, or deletes the files once both are synced. The slots are tracked one
    /// by one: if a sync round writes the file meanwhile, the next write may hit the same slot
    /// again.
    fn on_end_synced(
        &mut self,
        sequence: u64,
        deletions: &mut Deletions,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        part.manifest.on_end_synced(sequence);
        self.slots[(sequence % 2) as usize] = true;
        if self.slots.contains(&false) {
            self.token = write_end(part, cx);
            self.stage = Stage::Writing(part.manifest.sequence);
            return;
        }
        self.stage = Stage::Removing;
        let queue = part.queues.removal();
        deletions.submit(std::mem::take(&mut self.removals), queue, cx);
        self.token = cx.submit(queue, part.paths.sync_dir());
    }
}

fn write_end(part: &mut Partition, cx: &mut Context) -> u64 {
    let write = part.write_end_file(false, cx);
    cx.submit(part.queues.files(), write)
}
