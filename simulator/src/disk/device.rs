//! A device with a rate, a sync time and a queue, behind the server's own scheduler.
//!
//! An unsynced write goes to the page cache. A sync waits for a place in the device's queue, for
//! the unsynced bytes of its files, and then for the sync time. A read of pages that the cache
//! lacks shares that queue and rate. Long transfers take turns in pieces.

use std::collections::VecDeque;

use biplane_journal::{Chunk, DiskOp, DiskRequest};
use biplane_server_core::disk::{Job, Scheduler, SyncTotals};

use super::VirtualDisk;
use crate::prng::Prng;
use crate::time::{MILLISECOND, Nanos, SECOND, TICK};

/// What one job transfers before the others get their turn.
const PIECE_BYTES: u64 = 1 << 20;

/// How fast a device is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Speed {
    pub(crate) sync_time: Nanos,
    pub(crate) bytes_per_second: u64,
    pub(crate) requests_max: usize,
    /// The node's threads for syncs. With few of them, the syncs of a run's groups have to queue.
    pub(crate) threads: usize,
    /// Whether its file system has `syncfs`.
    pub(crate) can_share: bool,
}

impl Speed {
    /// A cloud volume.
    pub(crate) fn with_sync_time(sync_time: Nanos) -> Self {
        Self {
            sync_time,
            bytes_per_second: 125_000_000,
            requests_max: 16,
            threads: 2,
            can_share: true,
        }
    }

    pub(crate) fn drawn(prng: &mut Prng) -> Self {
        Self {
            sync_time: prng.between(MILLISECOND / 2, 5 * MILLISECOND),
            bytes_per_second: 1 << prng.between(23, 27),
            requests_max: 1 << prng.between(2, 5),
            threads: 1 << prng.between(0, 3),
            can_share: true,
        }
    }
}

/// A job between two of its pieces.
#[derive(Debug)]
struct Transfer {
    requests: Vec<DiskRequest>,
    bytes_left: u64,
    due: Nanos,
}

#[derive(Debug)]
pub(super) struct Device {
    pub(super) speed: Speed,
    pub(super) scheduler: Scheduler,
    /// When each slot of the device's queue is free.
    places: Vec<Nanos>,
    /// When it has transferred all bytes so far.
    transferred_at: Nanos,
    /// In the order in which they are due.
    transfers: VecDeque<Transfer>,
    syncs: SyncTotals,
    /// When the last sync of a single file ends.
    syncing_until: Nanos,
}

impl Device {
    pub(super) fn new(speed: Speed) -> Self {
        let mut scheduler = Scheduler::new(speed.threads);
        if !speed.can_share {
            scheduler.stop_sharing();
        }
        let syncs = SyncTotals {
            can_share: speed.can_share,
            ..SyncTotals::default()
        };
        Self {
            speed,
            scheduler,
            syncs,
            syncing_until: 0,
            places: vec![0; speed.requests_max],
            transferred_at: 0,
            transfers: VecDeque::new(),
        }
    }

    /// When a request ends that is made `now`, transfers so many bytes and then waits.
    fn serve(&mut self, bytes: u64, wait: Nanos, now: Nanos) -> Nanos {
        let place = self.places.iter_mut().min().expect("a device has a queue");
        let start = now.max(*place).max(self.transferred_at);
        self.transferred_at = start + bytes * SECOND / self.speed.bytes_per_second;
        *place = self.transferred_at + wait;
        *place
    }

    /// Counts a sync of so many files, as the driver does.
    fn note_sync(&mut self, files: usize, from: Nanos, until: Nanos) {
        let totals = &mut self.syncs;
        let micros = (until - from) / 1_000;
        if files > 1 {
            totals.shared_files += files as u64;
            totals.shared_micros += micros;
        } else {
            totals.singles += 1;
            totals.single_micros += micros;
            totals.busy_micros += until.saturating_sub(from.max(self.syncing_until)) / 1_000;
            self.syncing_until = self.syncing_until.max(until);
        }
    }
}

impl VirtualDisk {
    pub(crate) fn set_speed(&mut self, speed: Option<Speed>) {
        self.device = speed.map(Device::new);
    }

    /// A disk without a speed syncs any number of files at once.
    pub(crate) fn sync_totals(&self) -> SyncTotals {
        let unlimited = SyncTotals {
            can_share: true,
            shared_files: 1,
            ..SyncTotals::default()
        };
        self.device
            .as_ref()
            .map_or(unlimited, |device| device.syncs)
    }

    pub(crate) fn set_rate(&mut self, bytes_per_second: u64) {
        assert!(bytes_per_second > 0, "a device needs a rate");
        let device = self.device.as_mut().expect("a disk with a speed");
        device.speed.bytes_per_second = bytes_per_second;
    }

    /// Takes all synced bytes out of the page cache.
    pub(crate) fn chill(&mut self) {
        if self.device.is_some() {
            self.tree
                .for_each_file(|_, file| file.pages.chill(file.durable().len() as u64));
        }
    }

    pub(super) fn next_piece(&self) -> Option<Nanos> {
        Some(self.device.as_ref()?.transfers.front()?.due)
    }

    /// Advances the device to the disk's current time.
    pub(super) fn run_device(&mut self) {
        if let Some(device) = &mut self.device {
            device.scheduler.tick(self.now / TICK);
        }
        while self.next_piece().is_some_and(|due| due <= self.now)
            && let Some(device) = &mut self.device
            && let Some(transfer) = device.transfers.pop_front()
        {
            self.transfer_piece(transfer);
        }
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
            };
            let ops = requests.iter().map(|request| &request.op);
            let transfer = Transfer {
                bytes_left: ops.map(|op| self.take_bytes_to_transfer(op)).sum(),
                due: self.now + self.latency(&requests[0].op) + self.compression_time(&requests[0]),
                requests,
            };
            self.transfer_piece(transfer);
        }
    }

    fn transfer_piece(&mut self, mut transfer: Transfer) {
        let device = self.device.as_mut().expect("it has started the job");
        if transfer.bytes_left > PIECE_BYTES {
            transfer.bytes_left -= PIECE_BYTES;
            transfer.due = device.serve(PIECE_BYTES, 0, transfer.due);
            return device.transfers.push_back(transfer);
        }
        let ops = transfer.requests.iter().map(|request| &request.op);
        let syncs = ops.map(syncs_of).max().unwrap_or(0);
        let mut due = transfer.due;
        if syncs == 0 && transfer.bytes_left > 0 {
            due = device.serve(transfer.bytes_left, 0, due);
        }
        for bytes in [transfer.bytes_left, 0].into_iter().take(syncs) {
            let from = due;
            due = device.serve(bytes, device.speed.sync_time, from);
            device.note_sync(transfer.requests.len(), from, due);
        }
        for request in transfer.requests {
            self.enqueue(request, self.now, due);
        }
    }

    /// What a read needs from the device; `None` for any other operation.
    pub(super) fn cold_bytes(&self, op: &DiskOp) -> Option<u64> {
        let DiskOp::Read { path, offset, len } = op else {
            return None;
        };
        let file = self.tree.file(path);
        Some(file.map_or(0, |file| file.pages.cold_bytes(*offset, (*len).into())))
    }

    fn take_bytes_to_transfer(&mut self, op: &DiskOp) -> u64 {
        if syncs_of(op) == 0 {
            return self.cold_bytes(op).unwrap_or(0);
        }
        let file = self.tree.file_mut(op.path());
        let dirty = file.map_or(0, |file| file.pages.take_dirty());
        match op {
            DiskOp::Write { data, .. } => dirty + Chunk::total(data),
            DiskOp::Replace { data, .. } => Chunk::total(data),
            _ => dirty,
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
