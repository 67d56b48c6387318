//! A device with a rate, a sync time and a queue, behind the server's own scheduler.
//!
//! An unsynced write goes to the page cache. A sync waits for a place in the device's queue, for
//! the unsynced bytes of its files, and then for the sync time.

use biplane_journal::{Chunk, DiskOp, DiskRequest};
use biplane_server::core::disk::{Job, Scheduler};

use super::VirtualDisk;
use crate::prng::Prng;
use crate::time::{MILLISECOND, Nanos, SECOND};

/// How fast a device is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Speed {
    pub(crate) sync_time: Nanos,
    pub(crate) bytes_per_second: u64,
    pub(crate) requests_max: usize,
    /// The node's threads for syncs. With few, the groups of a run make a crowd.
    pub(crate) threads: usize,
}

impl Speed {
    /// A cloud volume.
    pub(crate) fn with_sync_time(sync_time: Nanos) -> Self {
        Self {
            sync_time,
            bytes_per_second: 125_000_000,
            requests_max: 16,
            threads: 2,
        }
    }

    pub(crate) fn drawn(prng: &mut Prng) -> Self {
        Self {
            sync_time: prng.between(MILLISECOND / 2, 5 * MILLISECOND),
            bytes_per_second: 1 << prng.between(23, 27),
            requests_max: 1 << prng.between(2, 5),
            threads: 1 << prng.between(0, 3),
        }
    }
}

#[derive(Debug)]
pub(super) struct Device {
    pub(super) speed: Speed,
    pub(super) scheduler: Scheduler,
    /// When each place of its queue is free.
    places: Vec<Nanos>,
    /// When it has transferred all bytes so far.
    transferred_at: Nanos,
}

impl Device {
    pub(super) fn new(speed: Speed) -> Self {
        Self {
            speed,
            scheduler: Scheduler::new(speed.threads),
            places: vec![0; speed.requests_max],
            transferred_at: 0,
        }
    }

    /// When a sync of so many bytes ends that is asked for `now`.
    fn sync(&mut self, bytes: u64, now: Nanos) -> Nanos {
        let place = self.places.iter_mut().min().expect("a device has a queue");
        let start = now.max(*place).max(self.transferred_at);
        self.transferred_at = start + bytes * SECOND / self.speed.bytes_per_second;
        *place = self.transferred_at + self.speed.sync_time;
        *place
    }
}

impl VirtualDisk {
    pub(crate) fn set_speed(&mut self, speed: Option<Speed>) {
        self.device = speed.map(Device::new);
    }

    /// Starts what the scheduler lets through.
    pub(super) fn start_jobs(&mut self) {
        while let Some(job) = self
            .device
            .as_mut()
            .and_then(|device| device.scheduler.next_job())
        {
            let requests = match job {
                Job::One(request) => vec![request],
                Job::Shared(requests) => requests,
                _ => unreachable!("the scheduler has no other job"),
            };
            let due = self.end_of(&requests);
            for request in requests {
                self.enqueue(request, self.now, due);
            }
        }
    }

    fn end_of(&mut self, requests: &[DiskRequest]) -> Nanos {
        let ops = || requests.iter().map(|request| &request.op);
        let bytes = ops().map(|op| self.bytes_to_sync(op)).sum();
        let syncs = ops().map(syncs_of).max().unwrap_or(0);
        let mut due = self.now + self.latency(&requests[0].op);
        if let Some(device) = &mut self.device {
            for bytes in [bytes, 0].into_iter().take(syncs) {
                due = device.sync(bytes, due);
            }
        }
        due
    }

    fn bytes_to_sync(&self, op: &DiskOp) -> u64 {
        let unsynced = self
            .tree
            .file(op.path())
            .map_or(0, |file| file.unsynced_bytes());
        match op {
            DiskOp::Write { data, .. } => unsynced + Chunk::total(data),
            DiskOp::Replace { data, .. } => Chunk::total(data),
            _ => unsynced,
        }
    }
}

/// How often an operation waits for stable storage.
pub(super) fn syncs_of(op: &DiskOp) -> usize {
    match op {
        DiskOp::Write { sync: false, .. }
        | DiskOp::Read { .. }
        | DiskOp::Rename { .. }
        | DiskOp::Remove { .. }
        | DiskOp::RemoveTree { .. } => 0,
        DiskOp::Replace { .. } => 2,
        _ => 1,
    }
}
