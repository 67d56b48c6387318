//! A hostile disk: unsynced bytes and names, latency, errors, damage.
//!
//! It implements the journal crate's disk interface. Requests of one queue are executed in order,
//! each at a random time; requests of different queues overtake each other. A request has no effect
//! until it is executed, unless a crash interrupts it: then some of its system calls have been
//! made. The caller advances the disk's time with [`VirtualDisk::run_until`].

mod boot;
mod broken;
mod calls;
mod compression;
mod content;
mod device;
mod folder_mistakes;
mod misdirected;
mod outage;
mod pages;
mod reserve;
mod space;
#[cfg(test)]
pub(crate) mod tests;
mod unreadable;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use biplane_journal::disk_model;
use biplane_journal::{
    Chunk, DirEntry, Disk, DiskCompletion, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskReply,
    DiskRequest, DiskVerb, DiskView, QueueId, ReadBuffer,
};

pub(crate) use self::boot::{BootDisk, Power};
use self::broken::Accesses;
pub use self::broken::{Access, BrokenAccess};
use self::calls::Breakpoint;
pub use self::calls::Stall;
pub use self::content::{CrashMode, Damage, FileContent, SECTOR, Stray};
pub(crate) use self::device::Speed;
use self::device::{Device, syncs_of};
pub use self::folder_mistakes::FolderSlip;
pub(crate) use self::reserve::Reserve;
use crate::prng::Prng;
use crate::time::Nanos;

type Tree = disk_model::Tree<FileContent>;

/// How slow and how faulty a disk is. Probabilities in parts of a million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// Shortest time of any operation.
    pub latency_min: Nanos,
    /// Mean of the time above it.
    pub latency_mean: Nanos,
    /// Mean of the extra time of operations that wait for stable storage.
    pub sync_mean: Nanos,
    /// Operations that take a hundred times as long.
    pub slow_parts: u32,
    /// Writes that fail without effect.
    pub write_error_parts: u32,
    /// Syncs that fail, with unknown effect.
    pub sync_error_parts: u32,
    /// Reads that fail once.
    pub read_error_parts: u32,
}

impl DiskOptions {
    /// Quick and without errors.
    #[must_use]
    pub const fn calm() -> Self {
        Self {
            latency_min: 20_000,
            latency_mean: 80_000,
            sync_mean: 400_000,
            slow_parts: 0,
            write_error_parts: 0,
            sync_error_parts: 0,
            read_error_parts: 0,
        }
    }

    /// Whether operations may fail by draw.
    #[must_use]
    pub(crate) const fn has_errors(&self) -> bool {
        self.write_error_parts > 0 || self.sync_error_parts > 0 || self.read_error_parts > 0
    }
}

/// What happened on a disk, for the report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// Requests executed.
    pub executed: u64,
    /// Requests that failed by draw.
    pub errors: u64,
    /// Unsynced changes a crash found.
    pub unsynced_at_crash: u64,
    /// Requests a crash interrupted.
    pub interrupted: u64,
    /// Sectors damaged.
    pub damaged: u64,
    /// Unsynced changes of which a crash kept a part, or garbage.
    pub torn: u64,
    /// Reads that met a damaged sector.
    pub damage_met: u64,
    /// Requests refused because the disk was full.
    pub refused: u64,
    /// Reads that met a write that went to another place, there or where it should be.
    pub misplaced_met: u64,
    /// Reads that brought the bytes of another place.
    pub misread: u64,
    /// Reads that met a write that never happened.
    pub unwritten_met: u64,
}

/// Changes whenever the durable bytes under a name do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    inode: u64,
    generation: u64,
}

#[derive(Debug)]
struct Waiting {
    request: DiskRequest,
    start: Nanos,
    due: Nanos,
}

/// The names and bytes of a disk at one moment.
#[derive(Debug)]
pub(crate) struct Image(Tree);

/// The simulated disk of one node, with random latency, errors and loss of unsynced data.
#[derive(Debug)]
pub struct VirtualDisk {
    tree: Tree,
    options: DiskOptions,
    prng: Prng,
    now: Nanos,
    queues: BTreeMap<QueueId, VecDeque<Waiting>>,
    finished: VecDeque<DiskCompletion>,
    counts: DiskCounts,
    /// Whether names are never synced: a disk that lies.
    forgets_names: bool,
    /// See [`DiskCounts::damage_met`].
    damage_met: Cell<u64>,
    /// Reads that returned wrong bytes, by [`Stray`]: misplaced, misread, unwritten.
    strays_met: [Cell<u64>; 3],
    /// Whether the disk has no free space.
    full: bool,
    /// Whether a write has taken the last of the free space since the disk became full.
    is_exhausted: bool,
    pub(crate) reserve: Reserve,
    /// Whether logs keep the bytes that their last writes replaced, so that a write can be undone.
    remembers: bool,
    /// Whether sealed segments may be compressed, and the number of requests to do that.
    pub(crate) compresses: bool,
    pub(crate) compressions: u64,
    /// Whether random errors of writes and syncs are suspended.
    spared: bool,
    /// Executed requests after which nothing more is executed until the crash.
    power_off_at: Option<u64>,
    breakpoint: Breakpoint,
    slip: Option<FolderSlip>,
    pub(crate) accesses: Accesses,
    /// The model of the device's speed. Without one, any number of queues run at once.
    device: Option<Device>,
    bytes_read: Cell<u64>,
    bytes_written: u64,
}

impl VirtualDisk {
    /// An empty disk.
    #[must_use]
    pub fn new(options: DiskOptions, prng: Prng) -> Self {
        Self {
            tree: Tree::default(),
            options,
            prng,
            now: 0,
            queues: BTreeMap::new(),
            finished: VecDeque::new(),
            counts: DiskCounts::default(),
            forgets_names: false,
            damage_met: Cell::new(0),
            strays_met: Default::default(),
            full: false,
            is_exhausted: false,
            reserve: Reserve::Absent,
            remembers: false,
            compresses: false,
            compressions: 0,
            spared: false,
            power_off_at: None,
            breakpoint: Breakpoint::default(),
            slip: None,
            accesses: Accesses::default(),
            device: None,
            bytes_read: Cell::new(0),
            bytes_written: 0,
        }
    }

    /// Makes syncs of directories ineffective from now on.
    pub(crate) fn forget_names(&mut self) {
        self.forgets_names = true;
    }

    /// Executes nothing after its request number `executed` until it crashes: for crashes at an
    /// exact request.
    pub fn power_off_at(&mut self, executed: u64) {
        self.power_off_at = Some(executed);
    }

    /// Whether the disk has reached the request given to [`VirtualDisk::power_off_at`].
    #[must_use]
    pub(crate) fn is_powered_off(&self) -> bool {
        self.power_off_at
            .is_some_and(|last| self.counts.executed >= last)
    }

    /// Other latencies and error rates from now on.
    pub(crate) fn set_options(&mut self, options: DiskOptions) {
        self.options = options;
    }

    /// Suspends or resumes the random errors of writes and syncs.
    pub fn spare(&mut self, spared: bool) {
        self.spared = spared;
    }

    /// What happened so far.
    #[must_use]
    pub fn counts(&self) -> DiskCounts {
        DiskCounts {
            damage_met: self.damage_met.get(),
            misplaced_met: self.strays_met[0].get(),
            misread: self.strays_met[1].get(),
            unwritten_met: self.strays_met[2].get(),
            ..self.counts
        }
    }

    /// The bytes read and written so far.
    pub(crate) fn traffic(&self) -> (u64, u64) {
        (self.bytes_read.get(), self.bytes_written)
    }

    /// When the next request is to be executed.
    #[must_use]
    pub(crate) fn next_due(&self) -> Option<Nanos> {
        let head = self.next_head().map(|(due, _)| due);
        head.into_iter().chain(self.next_piece()).min()
    }

    fn next_head(&self) -> Option<(Nanos, QueueId)> {
        let queues = self.queues.iter();
        queues
            .filter(|(queue, _)| !self.breakpoint.blocks(**queue))
            .filter_map(|(queue, waiting)| Some((waiting.front()?.due, *queue)))
            .min()
    }

    /// Executes everything due by `now`, in the order it is due.
    pub fn run_until(&mut self, now: Nanos) {
        self.now = now;
        self.run_device();
        while !self.is_powered_off()
            && let Some((_, queue)) = self.next_head().filter(|(due, _)| *due <= now)
        {
            let waiting = self.queues.get_mut(&queue).expect("it has a head");
            let head = waiting.pop_front().expect("it has a head");
            if waiting.is_empty() {
                self.queues.remove(&queue);
            }
            if self.stalls_in(&head.request) {
                continue;
            }
            self.finish(head.request);
            if let Some(device) = &mut self.device {
                device.scheduler.finish(queue);
                self.start_jobs();
            }
        }
    }

    fn finish(&mut self, request: DiskRequest) {
        let DiskRequest { queue, token, op } = request;
        self.counts.executed += 1;
        let result = match self.strike(&op) {
            Some(kind) => {
                self.leave_temporary(&op);
                Err(kind)
            }
            None => self.execute(&op),
        };
        let result = result.map_err(|kind| failure(op.verb(), op.path(), kind));
        self.finished.push_back(DiskCompletion {
            queue,
            token,
            result,
        });
    }

    /// Decides whether `op` fails, and if so applies the effect of the failure.
    fn strike(&mut self, op: &DiskOp) -> Option<DiskErrorKind> {
        let options = self.options;
        let failed = DiskErrorKind::Io(Some(5));
        if self.spared && !matches!(op, DiskOp::Read { .. }) {
            return None;
        }
        if !self.take_space(op) {
            return Some(self.run_out_of_space(op));
        }
        match op {
            DiskOp::Read { .. } if self.prng.chance(options.read_error_parts) => {}
            DiskOp::Write {
                path,
                offset,
                data,
                sync: true,
            } if self.prng.chance(options.sync_error_parts) => {
                let file = self.tree.open_or_create(path).ok()?;
                file.write(*offset, gather(data));
                fail_sync(file, path);
            }
            DiskOp::Sync { path } if self.prng.chance(options.sync_error_parts) => {
                fail_sync(self.tree.file_mut(path).ok()?, path);
            }
            DiskOp::Write { .. } | DiskOp::Replace { .. }
                if self.prng.chance(options.write_error_parts) => {}
            _ => return None,
        }
        self.counts.errors += 1;
        Some(failed)
    }

    fn execute(&mut self, op: &DiskOp) -> Result<DiskReply, DiskErrorKind> {
        self.fail_if_broken(op)?;
        if let DiskOp::Write { data, .. } | DiskOp::Replace { data, .. } = op {
            self.bytes_written += Chunk::total(data);
        }
        if let DiskOp::Read { path, offset, len } = op {
            self.tree.file_mut(path)?.pages.warm(*offset, (*len).into());
            let file = self.tree.file(path)?;
            self.note_read(file, *offset, *len as usize);
            let mut buffer = ReadBuffer::zeroed(*len as usize);
            let read = file.read(*offset, buffer.as_mut_bytes());
            buffer.truncate(read.ok_or(DiskErrorKind::Io(Some(5)))?);
            return Ok(DiskReply::Data(buffer.freeze()));
        }
        let calls = self.calls_of(op);
        self.make_calls(&calls)?;
        if let DiskOp::Write {
            path,
            data,
            sync: false,
            ..
        } = op
        {
            let file = self.tree.file_mut(path)?;
            file.pages.add_dirty(Chunk::total(data));
        }
        Ok(DiskReply::Done)
    }

    /// The bytes of a file that a crash cannot take, with a version that changes with them.
    #[must_use]
    pub fn durable(&self, path: &DiskPath) -> Option<(&[u8], Version)> {
        let (inode, file) = self.tree.durable_file(path)?;
        Some((
            file.durable(),
            Version {
                inode,
                generation: file.generation(),
            },
        ))
    }

    /// Damages the sector of a file at `position`; false when there is none.
    pub fn damage(&mut self, path: &DiskPath, position: u64, damage: Damage) -> bool {
        let hit = self
            .tree
            .file_mut(path)
            .is_ok_and(|file| file.damage(position, damage));
        self.counts.damaged += u64::from(hit);
        hit
    }

    /// Whether a request is under way that takes at least `time`.
    pub(crate) fn hangs_for(&self, time: Nanos) -> bool {
        let mut running = self.queues.values().filter_map(VecDeque::front);
        running.any(|request| request.due - request.start >= time)
    }

    /// Takes all damage back, frees space, and clears the rates of errors and of slow requests.
    pub fn heal(&mut self) {
        self.fill(false);
        self.tree.for_each_file(|_, file| file.heal());
        self.options.write_error_parts = 0;
        self.options.sync_error_parts = 0;
        self.options.read_error_parts = 0;
        self.options.slow_parts = 0;
    }

    /// Files with their lengths and damaged sectors.
    pub fn inventory(&mut self) -> Vec<(String, u64, usize)> {
        let mut files = Vec::new();
        self.tree.for_each_file(|path, file| {
            files.push((path.to_owned(), file.size(), file.damaged()));
        });
        files
    }

    /// Whether a crash now would find requests running or changes unsynced.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.next_due().is_some() || self.unsynced() > 0
    }

    fn note_read(&self, file: &FileContent, offset: u64, len: usize) {
        let present = file.size().saturating_sub(offset).min(len as u64);
        self.bytes_read.set(self.bytes_read.get() + present);
        let met = u64::from(file.is_damaged(offset, len));
        self.damage_met.set(self.damage_met.get() + met);
        let strays = [Stray::Misplaced, Stray::Misread, Stray::Unwritten];
        for (count, why) in self.strays_met.iter().zip(strays) {
            count.set(count.get() + u64::from(file.meets(offset, len, why)));
        }
    }

    fn latency(&mut self, op: &DiskOp) -> Nanos {
        let waits = syncs_of(op) > 0;
        let mut time = self.options.latency_min + self.prng.exponential(self.options.latency_mean);
        if waits {
            time += self.prng.exponential(self.options.sync_mean);
        }
        if self.prng.chance(self.options.slow_parts) {
            time *= 100;
        }
        time.max(1)
    }

    fn enqueue(&mut self, request: DiskRequest, start: Nanos, due: Nanos) {
        let waiting = self.queues.entry(request.queue).or_default();
        waiting.push_back(Waiting {
            request,
            start,
            due,
        });
    }
}

impl Disk for VirtualDisk {
    fn submit(&mut self, request: DiskRequest) {
        let is_cached = self.cold_bytes(&request.op) == Some(0);
        if let Some(device) = &mut self.device {
            if is_cached {
                device.scheduler.submit_cached(request)
            } else {
                device.scheduler.submit(request)
            }
            return self.start_jobs();
        }
        let time = self.latency(&request.op) + self.compression_time(&request);
        let last = self.queues.get(&request.queue).and_then(VecDeque::back);
        let start = last.map_or(self.now, |last| last.due.max(self.now));
        self.enqueue(request, start, start + time);
    }

    fn poll(&mut self) -> Option<DiskCompletion> {
        self.finished.pop_front()
    }
}

impl DiskView for VirtualDisk {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        match self.permitted(path) {
            Ok(file) => Ok(Some(file.size())),
            Err(DiskErrorKind::NotFound) => Ok(None),
            Err(kind) => Err(failure(DiskVerb::Read, path, kind)),
        }
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        let fail = |kind| failure(DiskVerb::Read, path, kind);
        let file = self.permitted(path).map_err(fail)?;
        self.accesses
            .make(DiskVerb::Read, DiskVerb::Read, path)
            .map_err(fail)?;
        self.note_read(file, offset, buf.len());
        file.read(offset, buf)
            .ok_or_else(|| fail(DiskErrorKind::Io(Some(5))))
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        let fail = |kind| failure(DiskVerb::List, path, kind);
        self.accesses
            .make(DiskVerb::List, DiskVerb::List, path)
            .map_err(fail)?;
        self.tree.list(path).map_err(fail)
    }
}

pub(crate) fn is_journal(path: &str) -> bool {
    path.ends_with("journal.wal")
}

/// As on Linux, no later sync writes the pages. The server evicts them, except those of segments.
fn fail_sync(file: &mut FileContent, path: &DiskPath) {
    file.fail_sync();
    if !path.name().ends_with(".log") {
        file.evict();
    }
}

fn failure(verb: DiskVerb, path: &DiskPath, kind: DiskErrorKind) -> DiskError {
    let path = path.clone();
    DiskError { verb, path, kind }
}

fn gather(data: &[Chunk]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(Chunk::total(data) as usize);
    for slice in data.iter().flat_map(Chunk::slices) {
        bytes.extend_from_slice(slice);
    }
    bytes
}
