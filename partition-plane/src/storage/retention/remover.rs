//! Removing the files of the segments that retention has dropped from memory.
//!
//! Both slots of the end file must name the new first segment before a file goes, or the next start
//! would take the segments for lost. Where a late flush would stop the node's acknowledgements,
//! only those two writes use the queue of the flushes. Their syncs and the removals run in the
//! background.
//!
//! No failure ends a removal, because a full disk needs it most.

use biplane_journal::{DiskCompletion, DiskOp};

use crate::format::paths;
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The removals of one group.
#[derive(Debug, Default)]
pub(crate) struct Remover(Option<Box<Job>>);

#[derive(Debug)]
struct Job {
    stage: Stage,
    /// The last request of that stage.
    token: u64,
    /// The slots of the end file that were written and synced for `removals`.
    slots: [bool; 2],
    removals: Vec<DiskOp>,
    /// The removals that came after the job had begun.
    later: Vec<DiskOp>,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// The write of the end file with this sequence number.
    Writing(u64),
    Syncing(u64),
    Removing,
}

impl Remover {
    /// A purge or an install must wait for this: neither knows of the files that are still to go.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// `successor` is the start of the empty segment that follows if all segments go. Should its
    /// creation fail, the next flush or start makes its files.
    pub(super) fn remove(
        &mut self,
        removals: Vec<DiskOp>,
        successor: Option<u64>,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        if !part.state.is_in_memory() {
            return remove_at_once(removals, successor, part, cx);
        }
        match &mut self.0 {
            Some(job) => job.later.extend(removals),
            None => self.0 = Some(Job::begin(removals, part, cx)),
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

    /// A completion that may belong to a removal.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let Some(mut job) = self.0.take_if(|job| job.token == done.token) else {
            return;
        };
        match job.stage {
            Stage::Writing(sequence) => job.sync_end(sequence, part, cx),
            Stage::Syncing(sequence) => job.on_end_synced(sequence, part, cx),
            Stage::Removing if job.later.is_empty() => return,
            Stage::Removing => job = Job::begin(job.later, part, cx),
        }
        self.0 = Some(job);
    }
}

impl Job {
    fn begin(removals: Vec<DiskOp>, part: &mut Partition, cx: &mut Context) -> Box<Self> {
        let token = write_end(part, cx);
        Box::new(Self {
            stage: Stage::Writing(part.ledger.sequence),
            token,
            slots: [false; 2],
            removals,
            later: Vec::new(),
        })
    }

    fn sync_end(&mut self, sequence: u64, part: &Partition, cx: &mut Context) {
        // The first segment that stays needs a durable name before the others go.
        if self.slots.contains(&true) && part.ledger.named < Some(part.segments.start()) {
            cx.submit(part.queues.removal(), part.paths.sync_dir());
        }
        let path = part.paths.end();
        self.stage = Stage::Syncing(sequence);
        self.token = cx.submit(part.queues.removal(), DiskOp::Sync { path });
    }

    /// If a sync round has written the file meanwhile, the next write may go to the same slot.
    fn on_end_synced(&mut self, sequence: u64, part: &mut Partition, cx: &mut Context) {
        part.ledger.note_end_synced(sequence);
        self.slots[(sequence % 2) as usize] = true;
        if self.slots.contains(&false) {
            self.token = write_end(part, cx);
            self.stage = Stage::Writing(part.ledger.sequence);
            return;
        }
        self.stage = Stage::Removing;
        for removal in self.removals.drain(..) {
            cx.submit(part.queues.removal(), removal);
        }
        self.token = cx.submit(part.queues.removal(), part.paths.sync_dir());
    }
}

fn write_end(part: &mut Partition, cx: &mut Context) -> u64 {
    let write = part.write_end(false, cx);
    cx.submit(part.queues.files(), write)
}

fn remove_at_once(
    removals: Vec<DiskOp>,
    successor: Option<u64>,
    part: &mut Partition,
    cx: &mut Context,
) {
    let mut steps = vec![part.write_end(true, cx), part.write_end(true, cx)];
    if let Some(start) = successor {
        steps.extend(part.paths.create_segment(start));
    }
    steps.extend(removals);
    steps.push(part.paths.sync_dir());
    for step in steps {
        cx.submit(part.queues.files(), step);
    }
}
