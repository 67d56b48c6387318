//! The redo files of a node without peers: two *mirrors*, which get the same batches.
//!
//! Such a node has the only copy of its data. In a single file, batches that damage has erased look
//! like batches that were never written, so each batch is synced in both files before it counts.
//!
//! A mirror has a head block and two halves, which the epochs use in turn. Heads and batches have
//! the format of the other redo files, without the copy that follows each batch there. This module
//! only builds disk operations and reads their result. Its user decides when they run.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use super::format::{self, BLOCK_BYTES, Batch, Head};
use super::{GroupCommitConfig, MIRROR_QUEUES, WRITE_BACK_QUEUES, replay};
use crate::disk::{Chunk, DiskError, DiskOp, DiskView, QueueId};
use crate::path::DiskPath;
use crate::scan::{MEDIUM_ERROR, read_around_damage};

const MIRRORS: [&str; 2] = ["commits/redo.a", "commits/redo.b"];
/// An empty file that exists only while both mirrors do, so that a start notices the loss of their
/// whole folder.
const MARKER: &str = "redo.mirrored";
/// The smallest half has space for a batch with 16 KiB of data, and for two without writes.
const HALF_BYTES_MIN: u64 = 7 * BLOCK_BYTES;

fn path(name: &str) -> DiskPath {
    DiskPath::new(name).expect("a legal path")
}

/// Derives a number that tells one run of a node from the others. It has only half as many bits as
/// the secret salt, so it may be stored in other files.
fn run_id_of(salt: u64) -> u32 {
    xxh3_64(&salt.to_le_bytes()) as u32
}

/// The position at which the mirrors get their next batch.
#[derive(Debug)]
pub struct Mirrors {
    paths: [DiskPath; 2],
    salt: u64,
    half_bytes: u64,
    epoch: u64,
    /// The number of the epoch's next batch.
    batch: u64,
    /// The bytes that the epoch has used of its half.
    used: u64,
}

impl Mirrors {
    /// The disk queue for the creation and the removal of the files.
    pub const QUEUE: QueueId = QueueId(MIRROR_QUEUES.start);
    /// The most batches that may be in flight, all of one epoch. A batch counts as durable only
    /// once the previous one does.
    pub const BATCHES_IN_FLIGHT_MAX: usize = 2;

    /// Returns mirrors of about `config.file_bytes` each, which do not exist yet.
    #[must_use]
    pub fn new(config: &GroupCommitConfig) -> Self {
        let blocks = config.file_bytes.saturating_sub(BLOCK_BYTES) / BLOCK_BYTES;
        Self {
            paths: MIRRORS.map(path),
            salt: config.salt,
            half_bytes: (blocks / 2 * BLOCK_BYTES).max(HALF_BYTES_MIN),
            epoch: 1,
            batch: 0,
            used: 0,
        }
    }

    /// Returns the number by which [`MirrorContent::run_id`] names the run that wrote the mirrors.
    #[must_use]
    pub fn run_id(&self) -> u32 {
        run_id_of(self.salt)
    }

    /// Returns the length of each mirror.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        BLOCK_BYTES + 2 * self.half_bytes
    }

    /// Returns the disk queue on which the writes of a batch are put into the file `path`. Files
    /// have different queues, so that their syncs overlap.
    #[must_use]
    pub fn write_back_queue(path: &DiskPath) -> QueueId {
        let count = WRITE_BACK_QUEUES.end - WRITE_BACK_QUEUES.start;
        QueueId(WRITE_BACK_QUEUES.start + xxh3_64(path.as_str().as_bytes()) % count)
    }

    /// Returns the operations that create empty mirrors. Each may run only after the previous one
    /// has succeeded.
    pub fn create(&mut self) -> Vec<DiskOp> {
        (self.epoch, self.batch, self.used) = (1, 0, 0);
        let data = format::empty_file(self.salt, self.file_bytes());
        let [first, second] = self.paths.clone();
        let replace = |path, data| DiskOp::Replace { path, data };
        vec![
            DiskOp::CreateDirs {
                path: format::redo_dir(),
            },
            replace(first, data.clone()),
            replace(second, data),
            replace(path(MARKER), Vec::new()),
        ]
    }

    /// Returns the operations that durably remove the mirrors, and whatever a failed
    /// [creation](Self::create) has left. Each may run only after the previous one has succeeded.
    #[must_use]
    pub fn remove(&self) -> Vec<DiskOp> {
        let temporary = |mirror: &DiskPath| mirror.with_suffix(".tmp").expect("a legal suffix");
        let files = self.paths.iter().flat_map(|it| [it.clone(), temporary(it)]);
        let mut steps = Vec::from(remove_marker());
        steps.extend(files.map(|path| DiskOp::Remove { path }));
        steps.push(sync_folder());
        steps
    }

    /// Returns the bytes that a write takes in a batch.
    #[must_use]
    pub fn entry_bytes(path: &DiskPath, data: &[Chunk]) -> u64 {
        format::entry_bytes(path, data)
    }

    /// Whether the epoch has space for a batch with entries of this many bytes, and then for a
    /// batch without writes that retires the previous epoch.
    #[must_use]
    pub fn has_space(&self, entry_bytes: u64) -> bool {
        self.used + format::batch_len(entry_bytes) + BLOCK_BYTES <= self.half_bytes
    }

    /// Whether an epoch has that space after a first batch without writes.
    #[must_use]
    pub fn can_ever_hold(&self, entry_bytes: u64) -> bool {
        format::batch_len(entry_bytes) + 2 * BLOCK_BYTES <= self.half_bytes
    }

    /// Continues in the other half. A durable batch must have retired the epoch that used it.
    pub fn begin_epoch(&mut self) {
        (self.epoch, self.batch, self.used) = (self.epoch + 1, 0, 0);
    }

    /// Returns the synced write of the next batch for each mirror, with a queue on which it waits
    /// for no other. `retires_previous` says that the writes of the previous epoch are synced in
    /// their own files.
    pub fn append<'a>(
        &mut self,
        writes: impl Iterator<Item = (&'a DiskPath, u64, &'a [Chunk])> + Clone,
        retires_previous: bool,
    ) -> [(QueueId, DiskOp); 2] {
        let first_queue = MIRROR_QUEUES.start + self.batch % 2 * 2;
        let unretired = if retires_previous { 1 } else { 2 };
        let head = Head {
            epoch: self.epoch,
            batch: self.batch,
            retired: self.epoch.saturating_sub(unretired),
        };
        let data = format::encode_once(head, writes, self.salt);
        let offset = BLOCK_BYTES + self.epoch % 2 * self.half_bytes + self.used;
        self.batch += 1;
        self.used += Chunk::total(&data);
        debug_assert!(self.used <= self.half_bytes, "a batch stays in its half");
        [0, 1].map(|mirror| {
            let write = DiskOp::Write {
                path: self.paths[mirror].clone(),
                offset,
                data: data.clone(),
                sync: true,
            };
            (QueueId(first_queue + mirror as u64), write)
        })
    }
}

fn remove_marker() -> [DiskOp; 2] {
    let root = DiskPath::root();
    let path = path(MARKER);
    [DiskOp::Remove { path }, DiskOp::SyncDir { path: root }]
}

fn sync_folder() -> DiskOp {
    let path = format::redo_dir();
    DiskOp::SyncDir { path }
}

/// What the mirrors of an earlier process contain.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MirrorContent {
    /// The [`Mirrors::run_id`] of that process, unless no head block is intact.
    pub run_id: Option<u32>,
    /// The path, position and bytes of each write of the epochs that were not retired, in order.
    pub writes: Vec<(DiskPath, u64, Vec<u8>)>,
    /// The mirrors that are damaged or missing.
    pub damaged: Vec<DiskPath>,
    /// Whether writes that were reported durable may be missing from both mirrors.
    pub is_incomplete: bool,
    /// The mirrors that exist, the better one last.
    files: Vec<DiskPath>,
}

/// One mirror as it was found.
struct Mirror {
    path: DiskPath,
    bytes: Vec<u8>,
    /// Whether it has its head and its length, and all of it could be read.
    is_whole: bool,
}

impl MirrorContent {
    /// Reads both mirrors. Returns `None` if the last process has left none.
    ///
    /// # Errors
    ///
    /// A file cannot be read for another reason than bad sectors.
    pub fn read(view: &dyn DiskView) -> Result<Option<Self>, DiskError> {
        let has_marker = view.len(&path(MARKER))?.is_some();
        let mut content = Self::default();
        let mut mirrors = Vec::new();
        for path in MIRRORS.map(path) {
            match Mirror::read(&path, view)? {
                Some(mirror) => mirrors.push(mirror),
                None if has_marker => content.damaged.push(path),
                // A crash has interrupted the creation or the removal.
                None => {}
            }
        }
        if mirrors.is_empty() && !has_marker {
            return Ok(None);
        }
        content.is_incomplete = !mirrors.iter().any(|mirror| mirror.is_whole);
        let salt = mirrors.iter().find_map(|it| format::salt_of(&it.bytes));
        content.run_id = salt.map(run_id_of);

        let mut batches = BTreeMap::new();
        let mut numbers_by_mirror = Vec::new();
        for mirror in &mirrors {
            let found = salt.map(|salt| replay::batches(&mirror.bytes, salt).0);
            let numbered = found.into_iter().flatten().map(|it| (number_of(&it), it));
            let numbered = BTreeMap::from_iter(numbered);
            numbers_by_mirror.push(BTreeSet::from_iter(numbered.keys().copied()));
            batches.extend(numbered);
        }
        let retired = batches.values().map(|it| it.head.retired).max();
        let first = (retired.unwrap_or(0) + 1, 0);
        let mut batches = batches.split_off(&first);
        // The last batch may have overtaken the one before it. Neither was reported durable then.
        if let Some(&(epoch, last @ 1..)) = batches.keys().next_back()
            && !batches.contains_key(&(epoch, last - 1))
            && (last == 1 || batches.contains_key(&(epoch, last - 2)))
        {
            batches.pop_last();
        }
        let has_hole = !is_contiguous(first, batches.keys().copied());
        content.is_incomplete |= has_hole;

        let is_leftover = !has_marker && mirrors.len() < MIRRORS.len();
        let mut ranked = Vec::new();
        for (mirror, numbers) in mirrors.into_iter().zip(numbers_by_mirror) {
            // A crash may have come between the two writes of a batch.
            let mut settled = batches.keys().rev().skip(Mirrors::BATCHES_IN_FLIGHT_MAX);
            let is_intact = mirror.is_whole && !has_hole && settled.all(|it| numbers.contains(it));
            if !is_intact {
                content.damaged.push(mirror.path.clone());
            }
            ranked.push((is_intact, numbers.range(first..).count(), mirror.path));
        }
        ranked.sort();
        content.files = ranked.into_iter().map(|(.., path)| path).collect();
        if is_leftover && content.is_incomplete {
            // The file has no batch yet, or all its writes are in place. A part of them would put
            // old bytes over newer ones.
            content.is_incomplete = false;
            content.damaged.clear();
        } else {
            content.writes = batches.into_values().flat_map(|it| it.writes).collect();
        }
        Ok(Some(content))
    }

    /// Returns the operations that take the mirrors away, once their writes are durable elsewhere.
    /// Incomplete mirrors are renamed to `*.fenced`. The better mirror goes last, because a start
    /// after a crash in between reads it alone.
    #[must_use]
    pub fn removal(&self) -> Vec<DiskOp> {
        let mut steps = Vec::from(remove_marker());
        for path in self.files.iter().cloned() {
            let suffix = format!(".{:08x}.fenced", self.run_id.unwrap_or(0));
            steps.push(match path.with_suffix(&suffix) {
                Ok(to) if self.is_incomplete => DiskOp::Rename { from: path, to },
                _ => DiskOp::Remove { path },
            });
            steps.push(sync_folder());
        }
        steps
    }
}

impl Mirror {
    fn read(path: &DiskPath, view: &dyn DiskView) -> Result<Option<Self>, DiskError> {
        let Some(len) = view.len(path)? else {
            return Ok(None);
        };
        let mut bytes = vec![0; len.min(replay::FILE_BYTES_MAX) as usize];
        let is_readable = match view.read(path, 0, &mut bytes) {
            Ok(read) => read == bytes.len(),
            Err(error) if error.kind == MEDIUM_ERROR => {
                bytes = read_around_damage(view, path)?.unwrap_or_default();
                false
            }
            Err(error) => return Err(error),
        };
        Ok(Some(Self {
            path: path.clone(),
            is_whole: is_readable && format::len_of(&bytes).is_some_and(|made| made <= len),
            bytes,
        }))
    }
}

/// The epoch of a batch, and its number within that epoch.
type BatchNumber = (u64, u64);

fn number_of(batch: &Batch) -> BatchNumber {
    (batch.head.epoch, batch.head.batch)
}

/// Whether the ascending `numbers` begin with `first`, and skip no batch and no epoch.
fn is_contiguous(first: BatchNumber, mut numbers: impl Iterator<Item = BatchNumber>) -> bool {
    let Some(mut last) = numbers.next() else {
        return true;
    };
    last == first
        && numbers.all(|number| {
            let (epoch, batch) = std::mem::replace(&mut last, number);
            number == (epoch, batch + 1) || number == (epoch + 1, 0)
        })
}
