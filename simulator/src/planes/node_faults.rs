//! Faults of a single running node: a clock that jumps, a disk that hangs, a deleted file, and an
//! operator's commands.

use biplane_journal::{DiskOp, DiskRequest};
use biplane_server_core::{Input, Steering};
use biplane_wire::ReplicaId;

/// Something that happens to a running node, and ends after so many of its ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mishap {
    /// Its clock is off by so many microseconds.
    ClockJump(i64),
    /// No sync of its disk completes, nor what is queued behind one.
    HungDisk,
    /// `biplane drain`, and then `--undo`.
    Drain,
    /// `biplane lead`.
    Lead(u8),
    /// Its file system is frozen: no write completes either.
    FrozenDisk,
    /// `biplane freeze` gives its order once.
    Freeze,
    /// The same with `--undo`.
    Thaw,
    /// Its driver reports that another program has deleted a data file. The script itself decides
    /// what the next start finds on the disk.
    FileLost,
}

#[derive(Default)]
pub(super) struct NodeFaults {
    /// Each with the tick at which it ends.
    present: Vec<(Mishap, u64)>,
    orders: Vec<Steering>,
    hanging: Vec<DiskRequest>,
}

impl NodeFaults {
    pub(super) fn begin(&mut self, mishap: Mishap, until: u64) {
        self.orders.extend(match mishap {
            Mishap::Drain => Some(Steering::Drain),
            Mishap::Lead(node) => Some(Steering::Lead(ReplicaId(node))),
            Mishap::Freeze => Some(Steering::Freeze),
            Mishap::Thaw => Some(Steering::Thaw),
            _ => None,
        });
        self.present.push((mishap, until));
    }

    pub(super) fn is_any(&self) -> bool {
        !self.present.is_empty()
    }

    pub(super) fn clock_error(&self) -> i64 {
        let errors = self.present.iter().map(|(it, _)| match it {
            Mishap::ClockJump(by) => *by,
            _ => 0,
        });
        errors.sum()
    }

    fn hangs(&self) -> bool {
        self.has(Mishap::HungDisk) || self.has(Mishap::FrozenDisk)
    }

    fn has(&self, wanted: Mishap) -> bool {
        self.present.iter().any(|(mishap, _)| *mishap == wanted)
    }

    /// Returns the request if the disk may execute it now, and otherwise queues it.
    pub(super) fn pass(&mut self, request: DiskRequest) -> Option<DiskRequest> {
        let syncs = !matches!(
            request.op,
            DiskOp::Write { sync: false, .. }
                | DiskOp::Read { .. }
                | DiskOp::Rename { .. }
                | DiskOp::Remove { .. }
        );
        let is_frozen = self.has(Mishap::FrozenDisk) && !matches!(request.op, DiskOp::Read { .. });
        let hangs = is_frozen || syncs && self.hangs();
        if hangs || self.hanging.iter().any(|it| it.queue == request.queue) {
            self.hanging.push(request);
            return None;
        }
        Some(request)
    }

    /// The inputs of this tick, and the requests that hang no longer.
    pub(super) fn tick(&mut self, now: u64) -> (Vec<Input>, Vec<DiskRequest>) {
        for (mishap, _) in self.present.extract_if(.., |it| it.1 <= now) {
            self.orders
                .extend((mishap == Mishap::Drain).then_some(Steering::Undrain));
        }
        let released = if self.hangs() {
            Vec::new()
        } else {
            std::mem::take(&mut self.hanging)
        };
        let mut inputs = Vec::from_iter(self.orders.drain(..).map(Input::Steer));
        if self.has(Mishap::FileLost) {
            inputs.push(Input::FileLost("a data file was deleted".to_owned()));
        }
        (inputs, released)
    }
}
