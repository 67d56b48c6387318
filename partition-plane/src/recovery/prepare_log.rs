//! Locates and reads a partition's prepare log at startup, and opens it for writing. Only a topic
//! with a `persisted` policy has one: a replica writes each prepare there before it acknowledges
//! the op (spec chapter 06 section 3.3). The journal crate implements the log itself, as `Wal`
//! (write-ahead log).

use std::collections::BTreeSet;
use std::ops::Range;

use biplane_journal::{
    self as journal, DirEntry, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskVerb, DiskView,
    Entry, LogScope, QueueId, Reference, Wal, WalConfig, WalOutput, Witnessing,
};
use biplane_vsr::LogEntry;
use biplane_wire::{Message, Op, PrepareHeader, xxh3};

use crate::config::limits::Limits;
use crate::config::options::RecoveryOptions;
use crate::config::spec::{GroupSpec, NodeIdentity};
use crate::format::batch::BatchHeader;
use crate::format::paths::{self, Paths};
use crate::format::segments;

/// The name of the log in its directory.
pub(crate) const FILE_NAME: &str = "prepares.wal";

/// Why a prepare log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    #[error(transparent)]
    Path(#[from] journal::PathError),
    #[error(transparent)]
    Open(#[from] journal::OpenError),
}

/// What the log has of a placed batch whose `bytes` in the segment `file` are damaged or missing.
#[derive(Debug)]
pub(crate) struct DamagedBatch {
    pub(crate) prepare: PrepareHeader,
    pub(crate) batch: BatchHeader,
    pub(crate) file: String,
    pub(crate) bytes: Range<u64>,
}

/// The content of the prepare log at startup, if the partition has one.
#[derive(Debug, Default)]
pub(crate) struct RecoveredLog {
    found: Option<journal::Recovered>,
}

impl RecoveredLog {
    /// Reads the log. The effects of the ops up to `floor` are already in synced files.
    pub(super) fn read(
        config: &WalConfig,
        options: &RecoveryOptions,
        disk: &dyn DiskView,
        floor: Op,
    ) -> Result<Self, LogError> {
        let found = journal::recover_witnessed(config, witnessing(options), disk, floor)?;
        // `fenced` lists the files that keep the unreadable bytes which were cut out of the log.
        for path in found.fenced() {
            tracing::warn!(%path, "quarantined unreadable bytes of a prepare log");
        }
        Ok(Self { found: Some(found) })
    }

    /// Opens the log for writing, and appends its first outputs, such as disk requests, to `out`.
    pub(crate) fn open(
        &self,
        config: WalConfig,
        options: &RecoveryOptions,
        out: &mut Vec<WalOutput>,
    ) -> Result<Wal, LogError> {
        match &self.found {
            Some(found) => Ok(Wal::open(config, found, out)),
            None => open_new(config, None, options, out),
        }
    }

    /// Returns the intact prepares above `applied`.
    pub(crate) fn prepares_above(&self, applied: Op) -> impl Iterator<Item = &Message> {
        let entries = self.found.iter().flat_map(|found| &found.entries);
        entries.filter_map(move |entry| match entry {
            Entry::Intact(it) if it.header::<PrepareHeader>().op() > applied => Some(it),
            _ => None,
        })
    }

    /// Returns the intact prepare of `op`.
    pub(super) fn prepare_at(&self, op: Op) -> Option<&Message> {
        let mut entries = self.found.iter().flat_map(|found| &found.entries);
        entries.find(|entry| entry.op() == op)?.message()
    }

    /// Whether a log was read.
    pub(super) fn exists(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.existed)
    }

    /// Returns the references to placed batches, each with the start offset of its segment.
    pub(crate) fn references(&self) -> impl Iterator<Item = (u64, &Reference)> {
        let references = self.found.iter().flat_map(|found| &found.references);
        references.filter_map(|it| Some((segments::start_of_log(&it.file)?, it)))
    }

    /// Returns the placed batches of the ops above `applied` that their segments lack.
    pub(crate) fn damaged_batches(&self, applied: Op) -> impl Iterator<Item = DamagedBatch> {
        let damaged = self.found.iter().flat_map(|it| &it.damaged_references);
        damaged.filter(move |it| it.op > applied).filter_map(|it| {
            let (header, prefix) = it.beginning()?;
            Some(DamagedBatch {
                prepare: *header,
                batch: BatchHeader::read(prefix)?,
                file: it.file.clone(),
                bytes: it.bytes.clone(),
            })
        })
    }

    /// Returns the names of those segments.
    pub(crate) fn damaged_segments(&self, applied: Op) -> BTreeSet<String> {
        self.damaged_batches(applied).map(|it| it.file).collect()
    }

    /// Returns the segment and the position at which the last of those batches ends.
    pub(super) fn referenced_end(&self) -> Option<(u64, u64)> {
        let ends = self
            .references()
            .map(|(segment, it)| (segment, it.bytes.end));
        ends.max()
    }

    /// Returns the entries in the form that the consensus core expects.
    pub(crate) fn entries(&self) -> Vec<LogEntry> {
        let entries = self.found.iter().flat_map(|found| &found.entries);
        let convert = |entry: &Entry| match entry {
            Entry::Intact(message) => LogEntry::Intact(message.clone()),
            Entry::Damaged(op) => LogEntry::Damaged(*op),
        };
        entries.map(convert).collect()
    }

    /// Tells the recovered log that the ops up to `commit` are committed. Unreadable bytes may hide
    /// acknowledged ops just above that point, so the log marks those ops as damaged.
    pub(crate) fn set_commit_point(&mut self, commit: Op) {
        if let Some(found) = &mut self.found {
            found.heed_commit(commit);
        }
    }
}

/// Returns how the log syncs its witness. With redo files, a record and its entry in the witness
/// share one sync. Otherwise the entry has a sync of its own.
fn witnessing(options: &RecoveryOptions) -> Witnessing {
    if options.has_group_commit {
        Witnessing::Paired
    } else {
        Witnessing::Strict
    }
}

/// Returns the name of the log's directory. It includes the revision, so that incarnations do not
/// share a log.
pub(crate) fn directory(spec: &GroupSpec) -> String {
    format!("prepares-{}", spec.created_revision)
}

/// Returns the location and the size limits of a partition's log, whose writes run in `queue`.
pub(crate) fn config(
    node: NodeIdentity,
    limits: &Limits,
    spec: &GroupSpec,
    queue: QueueId,
) -> Result<WalConfig, LogError> {
    // Every record of the log must carry this cluster and group.
    let scope = LogScope {
        cluster: node.cluster,
        group: spec.group,
    };
    let frame_max = u32::try_from(limits.message_bytes_max).unwrap_or(u32::MAX);
    let paths = Paths::new(spec.group.unpack().expect("only partitions have one"));
    let dir = paths.dir();
    let revision = spec.created_revision;
    let bytes_max = limits.prepare_log_bytes_max();
    let config = WalConfig::partition(dir, revision, queue, scope, bytes_max, frame_max)?;
    Ok(config)
}

/// Returns the path of a partition's log.
pub(crate) fn path(paths: &Paths, spec: &GroupSpec) -> DiskPath {
    let folder = paths.file(&directory(spec));
    folder.join(FILE_NAME).expect("the name is allowed")
}

/// Returns the operations that durably create a partition's log, with at most one record.
pub(crate) fn create(paths: &Paths, spec: &GroupSpec, only: Option<&Message>) -> [DiskOp; 2] {
    let content = only.map(file_with).unwrap_or_default();
    let file = paths::replace(path(paths, spec), content);
    let path = paths.file(&directory(spec));
    [DiskOp::CreateDirs { path }, file]
}

/// Returns the content of a log whose only record is `prepare`: its frame and a checksum.
pub(crate) fn file_with(prepare: &Message) -> Vec<u8> {
    let frame = prepare.to_vec();
    [&frame[..], &xxh3(&frame).to_le_bytes()].concat()
}

/// Opens a log that has no file yet, or one whose `only` record was just written.
pub(crate) fn open_new(
    config: WalConfig,
    only: Option<&Message>,
    options: &RecoveryOptions,
    out: &mut Vec<WalOutput>,
) -> Result<Wal, LogError> {
    let disk = KnownFile(only.map(|prepare| (config.path.clone(), file_with(prepare))));
    let floor = only.map_or(Op::ZERO, |it| it.header::<PrepareHeader>().op());
    let found = journal::recover_witnessed(&config, witnessing(options), &disk, floor)?;
    Ok(Wal::open(config, &found, out))
}

/// A disk with at most one file, whose content is known. A running group must not block on the real
/// one.
struct KnownFile(Option<(DiskPath, Vec<u8>)>);

impl KnownFile {
    fn get(&self, path: &DiskPath) -> Option<&[u8]> {
        let (_, bytes) = self.0.as_ref().filter(|(known, _)| known == path)?;
        Some(bytes)
    }
}

impl DiskView for KnownFile {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        Ok(self.get(path).map(|bytes| bytes.len() as u64))
    }

    fn read(&self, path: &DiskPath, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let bytes = self.get(path).ok_or_else(|| DiskError {
            verb: DiskVerb::Read,
            path: path.clone(),
            kind: DiskErrorKind::NotFound,
        })?;
        let rest = bytes.get(offset as usize..).unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn list(&self, _path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        Ok(Vec::new())
    }
}
