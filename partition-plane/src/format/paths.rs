//! Builds the paths of a partition's files, relative to the data folder (spec chapter 06 section
//! 14.1), and the disk ops on them that several modules need. It keeps the layout of a partition
//! folder in one place, and performs no I/O.
//!
//! An "op" that a function returns is a `DiskOp`, and a `revision` is the one that created the
//! partition.

use std::sync::OnceLock;

use biplane_journal::{
    Chunk, DiskOp, DiskPath, SuperblockCopy, SuperblockRecord, encode_superblock,
};
use biplane_wire::{Op, PartitionKey};

use super::checkpoint::CHECKPOINTS_FILE;
use super::consumer_offsets::{self, ConsumerKey};
use super::purge_record::{self, Floor};
use super::{segment_manifest, segments};

/// Folder of all consumer offsets, below the partition folder.
pub(crate) const OFFSETS: &str = "offsets";
/// Folder of the offsets of consumers that belong to no consumer group.
pub(crate) const CONSUMERS: &str = "offsets/consumers";
/// Folder of the offsets of consumer groups.
pub(crate) const GROUPS: &str = "offsets/groups";
/// Suffix of the files that an unfinished state transfer is filling.
pub(crate) const STAGING: &str = ".staging";

/// Suffix of a deleted offset file that `segments.table` may still list.
pub(crate) const TOMBSTONE: &str = ".deleted";

/// Suffix of a quarantined file that could not be moved to a quarantine folder.
pub(crate) const QUARANTINED_IN_PLACE: &str = ".fenced";

/// A file that exists while transferred state is being installed. It tells a restart that the
/// install did not finish.
pub(crate) const INSTALL_BEGUN_FILE: &str = "install.begun";

/// The file that counts how often the node had replaced a lost folder of this partition when it
/// created the present one.
pub(crate) const REPLACEMENT_COUNT_FILE: &str = "refills";
/// The file in which a clean stop saves what it knew about the sends of protocol 0.12 sessions, to
/// recognise their retries.
pub(crate) const RECEIPTS: &str = "receipts";

/// Paths of one partition.
#[derive(Debug, Clone)]
pub(crate) struct Paths {
    dir: DiskPath,
    /// The cached path of `segments.end`, which a node without peers writes for every send.
    end_file: OnceLock<DiskPath>,
    /// The cached path of `checkpoints`, which a node with peers writes for every flush.
    checkpoints: OnceLock<DiskPath>,
}

impl Paths {
    /// Returns the paths of the partition with the stream, topic and partition ids in `key`.
    pub(crate) fn new(key: PartitionKey) -> Self {
        let PartitionKey {
            stream,
            topic,
            partition,
        } = key;
        let dir = format!("streams/{stream}/topics/{topic}/partitions/{partition}");
        Self {
            dir: DiskPath::new(&dir).expect("decimal parts make a path"),
            end_file: OnceLock::new(),
            checkpoints: OnceLock::new(),
        }
    }

    /// Returns the partition folder.
    pub(crate) fn dir(&self) -> &DiskPath {
        &self.dir
    }

    /// Returns the folder that contains the partition folder and its quarantine folders.
    pub(crate) fn parent(&self) -> DiskPath {
        self.dir
            .parent()
            .expect("a partition folder lies in another")
    }

    /// Returns quarantine folder number `n`: a sibling folder that receives damaged content.
    pub(crate) fn quarantine_dir(&self, n: u64) -> DiskPath {
        self.dir
            .with_suffix(&format!(".fenced.{n}"))
            .expect("a suffix of allowed characters")
    }

    /// Returns the folder that replaces a quarantined partition folder. It is complete before the
    /// old one moves, so the persisted views survive a crash in between.
    pub(crate) fn replacement_dir(&self) -> DiskPath {
        self.dir
            .with_suffix(".next")
            .expect("a suffix of allowed characters")
    }

    /// Returns the file with this partition's kept writes.
    pub(crate) fn kept_writes(&self) -> DiskPath {
        kept_writes(&self.dir)
    }

    /// Returns the path of a file or folder in the partition folder.
    pub(crate) fn file(&self, name: &str) -> DiskPath {
        self.dir
            .join(name)
            .expect("names of this crate are allowed")
    }

    /// Returns the path of `segments.end`.
    pub(crate) fn end_file(&self) -> DiskPath {
        self.end_file
            .get_or_init(|| self.file(segment_manifest::END_NAME))
            .clone()
    }

    pub(crate) fn checkpoints(&self) -> DiskPath {
        let build = || self.file(CHECKPOINTS_FILE);
        self.checkpoints.get_or_init(build).clone()
    }

    /// Returns the `.log` file, which has the batches, of the segment that starts at offset
    /// `start`.
    pub(crate) fn log(&self, start: u64) -> DiskPath {
        self.file(&segments::log_name(start))
    }

    /// Returns the index file of the segment that starts at `start`.
    pub(crate) fn index(&self, start: u64) -> DiskPath {
        self.file(&segments::index_name(start))
    }

    /// Returns the file with the consumer offset of `key`.
    pub(crate) fn offset(&self, key: ConsumerKey) -> DiskPath {
        self.file(&key.file())
    }

    /// Returns the name that a deleted offset file has until `segments.table` no longer lists it.
    pub(crate) fn tombstone(&self, key: ConsumerKey) -> DiskPath {
        self.file(&(key.file() + TOMBSTONE))
    }

    /// Returns the log and index file of the segment that starts at `start`.
    pub(crate) fn segment(&self, start: u64) -> [DiskPath; 2] {
        [self.log(start), self.index(start)]
    }

    /// Returns the staging names that these two files have while a state transfer fills them.
    pub(crate) fn staged(&self, start: u64) -> [DiskPath; 2] {
        [segments::log_name(start), segments::index_name(start)]
            .map(|name| self.file(&(name + STAGING)))
    }

    pub(crate) fn offset_folders(&self) -> [DiskPath; 2] {
        [CONSUMERS, GROUPS].map(|name| self.file(name))
    }

    pub(crate) fn sync_dir(&self) -> DiskOp {
        sync_dir(self.dir.clone())
    }

    /// Returns the ops that durably create an empty segment at `start`.
    pub(crate) fn create_segment(&self, start: u64) -> [DiskOp; 3] {
        let [log, index] = self
            .segment(start)
            .map(|path| write(path, 0, Vec::new(), true));
        [log, index, self.sync_dir()]
    }

    /// Returns the op that records that the purge of this generation begins at the log entry `op`.
    pub(crate) fn begin_purge(&self, generation: u64, op: Op, revision: u64) -> DiskOp {
        let floor = Floor::at(generation, op).encode(revision);
        replace(self.file(purge_record::FLOOR_NAME), floor)
    }

    /// Returns the ops that give a folder, which a purge has emptied, its files for the offsets
    /// from `start` on.
    pub(crate) fn continue_after_purge(&self, start: u64) -> impl Iterator<Item = DiskOp> {
        let record = consumer_offsets::after_purge(start);
        let record = record.map(|(key, offset)| self.write_offset(key, offset, true));
        self.create_segment(start).into_iter().chain(record)
    }

    /// Returns the ops that record that the purge of this generation, at `op`, has finished.
    pub(crate) fn record_purge(&self, generation: u64, op: Op, revision: u64) -> [DiskOp; 2] {
        let bytes = purge_record::encode(generation, revision);
        let floor = Floor::at(generation, op).encode_finished(revision);
        [
            replace(self.file(purge_record::FILE_NAME), bytes),
            replace(self.file(purge_record::FLOOR_NAME), floor),
        ]
    }

    /// Returns the op that writes the file of a consumer offset: an atomic replacement with `sync`,
    /// and otherwise an unsynced write in place.
    pub(crate) fn write_offset(&self, key: ConsumerKey, offset: u64, sync: bool) -> DiskOp {
        let bytes = consumer_offsets::encode_file(offset);
        let path = self.offset(key);
        let data = vec![Chunk::Bytes(bytes.into())];
        if sync {
            DiskOp::Replace { path, data }
        } else {
            write(path, 0, data, false)
        }
    }
}

/// Returns the folder of the kept writes of all partitions.
pub(crate) fn kept_writes_dir() -> DiskPath {
    DiskPath::new("kept-writes").expect("letters and a dash")
}

/// Returns the file that keeps writes from the redo files while the partition folder `dir` is
/// missing.
pub(crate) fn kept_writes(dir: &DiskPath) -> DiskPath {
    let name = dir.as_str().replace('/', "-");
    kept_writes_dir().join(&name).expect("the parts of a path")
}

pub(crate) const KEPT_COMMITS_SUFFIX: &str = "-commits";

/// Returns the flag file and the file of the kept commits of the partition folder `dir`.
pub(crate) fn kept_commits(dir: &DiskPath) -> [DiskPath; 2] {
    let file = kept_writes(dir).with_suffix(KEPT_COMMITS_SUFFIX);
    let file = file.expect("a suffix of allowed characters");
    [kept_writes_flag_file(&file), file]
}

/// Returns the partition folder that `path` lies in, at any depth.
pub(crate) fn partition_folder(path: &DiskPath) -> Option<DiskPath> {
    let mut folders = std::iter::successors(path.parent(), DiskPath::parent);
    folders.find(|folder| folder.parent().is_some_and(|it| it.name() == "partitions"))
}

pub(crate) const KEPT_WRITES_FLAG_SUFFIX: &str = ".kept";

/// Returns the file whose presence records that these kept writes exist. It lies outside their
/// folder, so that the loss of that folder is noticed.
pub(crate) fn kept_writes_flag_file(kept_writes: &DiskPath) -> DiskPath {
    let name = format!("{}{KEPT_WRITES_FLAG_SUFFIX}", kept_writes.name());
    DiskPath::new(&name).expect("a part of a path")
}

/// Returns the number of a quarantine folder, or `None` for any other path.
pub(crate) fn quarantine_number(folder: &DiskPath) -> Option<u64> {
    folder.name().split_once(".fenced.")?.1.parse().ok()
}

/// Whether `path` is the log of a segment in a quarantine folder.
pub(crate) fn is_quarantined_segment(path: &DiskPath) -> bool {
    path.as_str().contains(".fenced.") && path.name().ends_with(".log")
}

/// Returns the file in the quarantine folder `fenced` for a copy of the bytes of `file` from
/// `position` on.
pub(crate) fn quarantined_bytes_file(fenced: &DiskPath, file: &str, position: u64) -> DiskPath {
    let name = format!("{}.{position}", file.replace('/', "-"));
    fenced.join(&name).expect("names of this crate are allowed")
}

pub(crate) fn write(path: DiskPath, offset: u64, data: Vec<Chunk>, sync: bool) -> DiskOp {
    DiskOp::Write {
        path,
        offset,
        data,
        sync,
    }
}

pub(crate) fn replace(path: DiskPath, bytes: impl Into<Vec<u8>>) -> DiskOp {
    let data = vec![Chunk::from(bytes.into())];
    DiskOp::Replace { path, data }
}

/// Returns the op that replaces one of the two superblock copies in `dir`. `sequence` counts the
/// writes of the superblock, and selects the copy.
pub(crate) fn superblock_write(dir: &DiskPath, record: &SuperblockRecord, sequence: u64) -> DiskOp {
    let path = dir.join(SuperblockCopy::of(sequence).name());
    let path = path.expect("a name of allowed characters");
    replace(path, encode_superblock(record, sequence))
}

pub(crate) fn sync_dir(path: DiskPath) -> DiskOp {
    DiskOp::SyncDir { path }
}
