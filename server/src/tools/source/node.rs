//! The data folder of a stopped node, or a copy of it, as a source. Nothing in it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::{ControlFlow, Range};
use std::path::Path;

use biplane_journal::{
    DiskPath, DiskView, Entry, Identity, JOURNAL_SLOTS_DEFAULT, Overlay, QueueId, Replay,
    SuperblockRecord, WalConfig, check_pairing, decode_superblock, open_snapshot, read_file,
    recover,
};
use biplane_metadata_plane::snapshot::{Snapshot, TableImage, decode_snapshot};
use biplane_metadata_plane::state::{MetadataState, Prepared};
use biplane_metadata_plane::{RECOVERY_MARK, find_damage};
use biplane_partition_plane::offline::{Contents, Lack, OwnFolders, Sink, StoppedNode};
use biplane_partition_plane::recovery::{NodeIdentity, kept_writes};
use biplane_partition_plane::{CommitReplay, Log, REGISTRY_FILE};
use biplane_wire::{ClusterId, FRAME_SIZE_MAX_LIMIT, HEADER_SIZE, Header as _};
use biplane_wire::{GroupId, Op, PrepareHeader, ReplicaId};

use super::Severity::{Bookkeeping, Data, Incomplete, Leftover, Misplaced, Tail, Unsynced};
use super::older;
use super::{Finding, Foreign, Origin, Partitions, Source, SourceError};
use crate::core::boot::{self, migrate};
use crate::driver::node::root;
use crate::driver::os::platform;
use crate::driver::storage::file_disk::{FileView, LOCK};
use crate::tools::files::{At as _, Lock, partition_folder};
use crate::tools::progress::Progress;

const SNAPSHOT: &str = "metadata/snapshot.bin";
const JOURNAL: &str = "metadata/journal.wal";
const TAIL_MANIFEST: &str = "streams/tail.manifest";
const SUPERBLOCKS: [&str; 2] = ["superblock.a", "superblock.b"];

struct Node<'a> {
    stopped_cleanly: bool,
    /// Whether the last build would have listed any partition that had run, and has listed none.
    has_run_no_partition: bool,
    view: &'a dyn DiskView,
    partitions: StoppedNode<'a>,
    foreign: BTreeMap<GroupId, Foreign>,
}

pub(super) fn with<T>(path: &Path, work: impl FnOnce(Source<'_>) -> T) -> Result<T, SourceError> {
    let lock = Lock::shared(&path.join(LOCK))?;
    let _lock = lock.ok_or_else(|| SourceError::Running(path.to_owned()))?;
    if path.join(boot::FRESH_UNFINISHED).exists() {
        return Err(SourceError::PartlyDeleted(path.to_owned()));
    }
    if path.join(boot::RESTORE_UNFINISHED).exists() {
        return Err(SourceError::Unfinished(path.to_owned()));
    }
    if !["metadata", "streams"]
        .iter()
        .any(|it| path.join(it).is_dir())
    {
        return Err(SourceError::Unknown(path.to_owned()));
    }
    // A folder that this user may not read is not damaged.
    match fs::File::open(path.join(JOURNAL)) {
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            Err(error).at(&path.join(JOURNAL))?;
        }
        _ => {}
    }
    let files = FileView::of(path);
    let mut findings = Vec::new();
    // A later feature level may store messages in files that this build does not read.
    boot::levels::check(&files)
        .map_err(|error| error.source)
        .at(path)?;
    let migration = older::migration(path);
    let files: &dyn DiskView = &migration.view(&files);
    let own = OwnFolders::new(files, boot::stored_history_id(files));
    let replay = Replay::read(&own).unwrap_or_else(|error| {
        findings.push(Finding::new(Data, None, error));
        Replay::default()
    });
    let kept = check_writes(&replay, &own, &mut findings);
    let with_kept = kept.view(files);
    let commits = check_commits(files, path.join(boot::CLEAN_STOP).exists(), &mut findings);
    let with_commits = commits.view(&with_kept);
    let view = replay.view(&with_commits);
    let record = superblock(&path.join("metadata"));
    let cluster = record.map_or_else(|| cluster_of_log(&view), |it| it.identity.cluster);
    match find_damage(&view) {
        Ok(damage) => findings.extend(damage.iter().map(|it| Finding::new(Data, None, it))),
        Err(error) => findings.push(Finding::new(Data, None, error)),
    }
    let mut more = Vec::new();
    let metadata = read_metadata(path, &view, cluster, record, &mut more);
    // Reading stops at the damage that is listed already.
    for file in [SNAPSHOT, JOURNAL] {
        if findings.iter().any(|it| it.text.contains(file)) {
            more.retain(|it| !it.text.contains(file));
        }
    }
    findings.append(&mut more);
    let identity = record.or_else(|| partition_superblock(path, &metadata.state));
    let Identity {
        replica,
        replica_count,
        ..
    } = identity.map_or(single(cluster), |record| record.identity);
    let identity = NodeIdentity {
        cluster,
        replica,
        replica_count,
    };
    let page_cache_id = fs::File::open(path.join(LOCK)).map_or(0, |it| platform::cache_id(&it));
    let partitions = StoppedNode::open(identity, &view).with_page_cache_id(page_cache_id);
    let shared = partitions.shared_damage();
    findings.extend(shared.map(|text| Finding::new(Bookkeeping, None, text)));
    let foreign = Foreign::find(
        path,
        &FileView::of(path),
        &metadata.state,
        replica_count > 1,
    );
    let stopped_cleanly = migration.trusts_clean_stop() && path.join(boot::CLEAN_STOP).exists();
    let of_tail = partitions.tail_damage();
    findings.extend(of_tail.map(|text| tail_finding(path, text, stopped_cleanly)));
    Ok(work(Source {
        title: format!("data folder of node {replica} of {replica_count}"),
        origin: Origin::Node {
            path,
            is_final: stopped_cleanly && replica_count == 1,
        },
        metadata,
        findings,
        partitions: &Node {
            stopped_cleanly,
            // The earliest release has no registry, and never runs above the first level.
            has_run_no_partition: migrate::is_above_first_level(files)
                && !path.join(REGISTRY_FILE).exists(),
            view: &view,
            partitions,
            foreign,
        },
    }))
}

/// A clean stop removes the tail log with its manifest, unless a partition never opened. So a
/// manifest beside the mark of a clean stop is usually from another time than that mark.
fn tail_finding(root: &Path, damage: &str, stopped_cleanly: bool) -> Finding {
    if !(stopped_cleanly && root.join(TAIL_MANIFEST).exists()) {
        return Finding::new(Data, None, damage);
    }
    let text = format!(
        "{TAIL_MANIFEST} lies beside {}, although a clean stop removes it, and does not match the \
         tail log ({damage}). The folder was probably copied over an earlier copy, as by rsync \
         without --delete",
        boot::CLEAN_STOP
    );
    Finding::new(Leftover, None, text)
}

/// Checks the files with writes that the prepare logs lack. Returns the kept writes, which a start
/// puts in place before those of the redo files.
fn check_writes(replay: &Replay, files: &dyn DiskView, findings: &mut Vec<Finding>) -> Overlay {
    for path in replay.shortened() {
        let text = format!("{path} is cut off behind its last write");
        findings.push(Finding::new(Bookkeeping, None, text));
    }
    match kept_writes(replay, files) {
        Ok(kept) => {
            let text = |path| format!("{path} is damaged or missing");
            findings.extend(
                kept.damaged
                    .iter()
                    .map(|path| Finding::new(Data, None, text(path))),
            );
            Overlay::of(&kept.steps)
        }
        Err(error) => {
            findings.push(Finding::new(Data, None, error));
            Overlay::default()
        }
    }
}

/// Checks the redo files of a single node. Returns the writes that a start would apply.
fn check_commits(
    files: &dyn DiskView,
    stopped_cleanly: bool,
    findings: &mut Vec<Finding>,
) -> Overlay {
    let replay = CommitReplay::read(files, stopped_cleanly).unwrap_or_else(|error| {
        findings.push(Finding::new(Data, None, error));
        None
    });
    let Some(replay) = replay else {
        return Overlay::default();
    };
    let (severity, effect) = if replay.is_incomplete {
        (Data, "recent messages and consumer offsets may be lost")
    } else {
        (
            Bookkeeping,
            "the other redo file has all its writes, and a start needs no more",
        )
    };
    for path in &replay.damaged {
        let text = format!("{path} is damaged or missing: {effect}");
        findings.push(Finding::new(severity, None, text));
    }
    for unapplied in replay.folders.iter().filter(|it| it.writes.is_none()) {
        let text = format!(
            "commits/ has writes for {}, which is missing, unreadable or another copy",
            unapplied.folder
        );
        findings.push(Finding::new(Data, None, text));
    }
    replay.overlay()
}

/// Returns the partitions that the folder's metadata names, or `None` if it is damaged.
pub(in crate::tools) fn current_partitions(path: &Path) -> Option<BTreeSet<GroupId>> {
    let view = FileView::of(path);
    let record = superblock(&path.join("metadata"));
    let cluster = record.map_or_else(|| cluster_of_log(&view), |it| it.identity.cluster);
    let mut findings = Vec::new();
    let state = read_metadata(path, &view, cluster, record, &mut findings).state;
    let is_whole = findings.iter().all(|it| it.text.contains(boot::ROOT_FILE));
    is_whole.then(|| state.topology().map(|it| it.group).collect())
}

fn single(cluster: ClusterId) -> Identity {
    Identity {
        cluster,
        replica: ReplicaId(0),
        replica_count: 1,
    }
}

/// Returns the newer of the superblock's readable copies.
fn superblock(folder: &Path) -> Option<SuperblockRecord> {
    let read = |name: &&str| decode_superblock(&fs::read(folder.join(name)).ok()?).ok();
    let newest = SUPERBLOCKS.iter().filter_map(read).max_by_key(|it| it.0);
    newest.map(|(_, record)| record)
}

fn partition_superblock(root: &Path, state: &MetadataState) -> Option<SuperblockRecord> {
    state
        .topology()
        .find_map(|it| superblock(&root.join(partition_folder(it.group))))
}

fn cluster_of_log(view: &dyn DiskView) -> ClusterId {
    let mut bytes = [0; HEADER_SIZE];
    let _ = view.read(&disk_path(JOURNAL), 0, &mut bytes);
    PrepareHeader::over(&bytes).frame.cluster()
}

fn disk_path(text: &str) -> DiskPath {
    DiskPath::new(text).expect("a path of the data folder")
}

/// The snapshot and the log behind it, as far as they can be read. Ops that the node does not know
/// to be committed are included, since its primary may have acknowledged them.
fn read_metadata(
    path: &Path,
    view: &dyn DiskView,
    cluster: ClusterId,
    record: Option<SuperblockRecord>,
    findings: &mut Vec<Finding>,
) -> Snapshot {
    let saved = read_snapshot(view, record.as_ref());
    let root = root::stored(path).map_err(|error| error.to_string());
    let root = root.and_then(|it| it.ok_or_else(|| "metadata/root.user is missing".to_owned()));
    if let Err(text) = &root {
        // A snapshot has the root user too.
        let severity = if matches!(saved, Ok(Some(_))) {
            Bookkeeping
        } else {
            Data
        };
        findings.push(Finding::new(severity, None, text));
    }
    let first_boot = || Snapshot {
        created_at: 0,
        op: Op::ZERO,
        state: match &root {
            Ok(root) => MetadataState::with_root(&root.username, &root.password_hash),
            Err(_) => MetadataState::with_root("root", ""),
        },
        table: TableImage::default(),
    };
    let mut metadata = match saved {
        Ok(saved) => saved.unwrap_or_else(first_boot),
        Err(text) => {
            findings.push(Finding::new(Data, None, format!("{SNAPSHOT}: {text}")));
            return first_boot();
        }
    };
    let committed = record.map_or(Op::ZERO, |record| record.commit_max);
    findings.extend(apply_log(view, cluster, committed, &mut metadata).err());
    if path.join(RECOVERY_MARK).exists() {
        let text = format!(
            "the node was fetching the metadata from its peers. If {RECOVERY_MARK} comes from \
             `biplane recover rejoin` and the node has not run since, delete that file"
        );
        findings.push(Finding::new(Incomplete, None, text));
    }
    metadata
}

fn read_snapshot(
    view: &dyn DiskView,
    record: Option<&SuperblockRecord>,
) -> Result<Option<Snapshot>, Box<dyn std::error::Error>> {
    let Some(bytes) = read_file(view, &disk_path(SNAPSHOT), u64::from(u32::MAX))? else {
        check_pairing(record, None)?;
        return Ok(None);
    };
    let file = open_snapshot(&bytes)?;
    let snapshot = decode_snapshot(file.payload.as_bytes())?;
    check_pairing(record, Some((snapshot.op, file.checksum)))?;
    Ok(Some(snapshot))
}

fn apply_log(
    view: &dyn DiskView,
    cluster: ClusterId,
    committed: Op,
    metadata: &mut Snapshot,
) -> Result<(), Finding> {
    let found = |severity, text: String| Finding::new(severity, None, format!("{JOURNAL}: {text}"));
    let queue = QueueId(0);
    let slots = JOURNAL_SLOTS_DEFAULT;
    let config = WalConfig::metadata(queue, cluster, slots, FRAME_SIZE_MAX_LIMIT);
    let log = recover(&config, view, metadata.op);
    let log = log.map_err(|error| Finding::new(Data, None, error))?;
    let (floor, head) = (metadata.op, log.contiguous_head());
    for prepare in log.entries.iter().filter_map(Entry::message) {
        let header = prepare.header::<PrepareHeader>();
        if floor < header.op() && header.op() <= head {
            let applied = metadata.state.apply(&Prepared {
                operation: header.operation(),
                client: header.client(),
                user_id: header.user_id(),
                timestamp: header.timestamp(),
                body: prepare.body(),
            });
            applied.map_err(|error| found(Data, format!("op {}: {error}", header.op())))?;
            metadata.op = header.op();
            metadata.created_at = header.timestamp();
        }
    }
    let is_damaged = |entry: &Entry| entry.message().is_none() && entry.op() > floor;
    let next = head.next();
    if !log.existed {
        Err(found(Data, "the file is missing".to_owned()))
    } else if log.entries.iter().any(is_damaged) {
        Err(found(Data, format!("it cannot be read from op {next} on")))
    } else if head < committed.max(log.commit_max) {
        Err(found(Incomplete, format!("it lacks committed op {next}")))
    } else {
        Ok(())
    }
}

impl Node<'_> {
    fn findings(&self, spec: &Log, progress: &mut dyn FnMut(u64)) -> Vec<Finding> {
        let found = |severity, text: &str| Finding::new(severity, Some(spec.group), text);
        let mut findings = Vec::new();
        match self.partitions.lack(spec, self.stopped_cleanly) {
            // The node has crashed while it was creating its first partitions.
            Some(Lack::Directory) if self.has_run_no_partition => {}
            Some(Lack::Directory) => return vec![found(Data, "its directory is missing")],
            Some(Lack::TailLog) => findings.push(found(Data, Foreign::CopyAfterCrash.words())),
            Some(_) => findings.push(found(Incomplete, "the node was fetching it from its peers")),
            None => {}
        }
        match self.partitions.verify(spec, self.stopped_cleanly, progress) {
            Err(text) => findings.push(found(Data, &text)),
            Ok(damage) => findings.extend(damage.into_iter().map(|it| {
                let severity = match &it.offsets {
                    _ if it.is_unsynced => Unsynced,
                    _ if it.is_incomplete => Incomplete,
                    Some(offsets) if offsets.end == u64::MAX => Tail,
                    None if it.is_redundant || it.file.ends_with(".index") => Bookkeeping,
                    _ => Data,
                };
                let cause = if it.is_unsynced {
                    " lacks them, since the node crashed before it had synced them"
                } else if it.is_incomplete {
                    " lacks the last committed writes, as after a crash while the node caught up"
                } else {
                    ""
                };
                Finding {
                    offsets: it.offsets,
                    ..found(severity, &format!("{}{cause}", it.file))
                }
            })),
        }
        findings
    }
}

impl Partitions for Node<'_> {
    fn bytes(&self, spec: &Log) -> u64 {
        let folder = disk_path(&partition_folder(spec.group));
        let entries = self.view.list(&folder).unwrap_or_default();
        let logs = entries.iter().filter(|entry| entry.name.ends_with(".log"));
        logs.filter_map(|entry| self.view.len(&folder.join(&entry.name).ok()?).ok()?)
            .sum()
    }

    fn check(&self, spec: &Log, progress: &Progress) -> Vec<Finding> {
        let mut findings = self.findings(spec, &mut |bytes| progress.add(bytes));
        let foreign = self.foreign.get(&spec.group);
        findings
            .extend(foreign.map(|whose| Finding::new(Misplaced, Some(spec.group), whose.words())));
        findings
    }

    fn read(
        &self,
        spec: &Log,
        offsets: Range<u64>,
        accept: &mut dyn FnMut(&Finding) -> bool,
        sink: &mut Sink<'_>,
    ) -> Result<Contents, Finding> {
        let sink: &mut Sink<'_> = &mut |header, bytes| {
            if offsets.contains(&header.base_offset) {
                sink(header, bytes)
            } else {
                ControlFlow::Continue(())
            }
        };
        let mut findings = self.findings(spec, &mut |_| {}).into_iter();
        let is_fatal = |finding: &Finding| match finding.severity {
            Bookkeeping => false,
            Tail | Unsynced => !accept(finding),
            _ => true,
        };
        match findings.find(is_fatal) {
            Some(finding) => Err(finding),
            None => self
                .partitions
                .read(spec, sink)
                .map_err(|text| Finding::new(Data, Some(spec.group), text)),
        }
    }
}
