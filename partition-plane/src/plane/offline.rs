//! Works on partitions without a running node, for `biplane backup` and `biplane restore`.
//! [`StoppedNode`] verifies and reads the partitions in a data folder. [`restored_files`] and
//! [`summary_files`] build the files with which a restored partition starts.

mod adoption;
mod replay;
mod sealed;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use biplane_journal::{
    DiskError, DiskPath, DiskView, Overlay, SuperblockCopy, SuperblockRecord, encode_superblock,
    read_file,
};
use biplane_wire::{
    Checksum, GroupId, Message, Op, PrepareHeader, ReplicaId, RoutedRequestHeader, View, prepare,
};

pub use self::adoption::{OwnFolders, forget_logs};
pub use self::sealed::{SEGMENT_TABLE_FILE, SealedSegment, host_queue, sealed_segments};
use crate::config::limits::{DurabilityPolicy, Limits};
use crate::config::log::Log;
use crate::config::options::RecoveryOptions;
use crate::config::spec::{GroupSpec, NodeIdentity};
use crate::format::batch::{self, BatchError, BatchHeader};
use crate::format::checkpoint::{self, CHECKPOINTS_FILE, Checkpoint};
use crate::format::commit_mark::CommitMark;
use crate::format::consumer_offsets::{self, ConsumerKey};
use crate::format::marker::Marker;
use crate::format::paths::{INSTALL_BEGUN_FILE, Paths};
use crate::format::purge_record::{self, Floor};
use crate::format::restore_jump;
use crate::format::segment_manifest::{
    END_NAME, EndRecord, ScrubPosition, SegmentTable, TABLE_NAME,
};
use crate::format::segments::{INDEX_ENTRY_BYTES, IndexEntry, Segment, index_name, log_name};
use crate::format::tail_log::Record;
use crate::node::shared_files::bundle::SharedFiles;
use crate::node::shared_files::rows::REGISTRY_FILE;
use crate::recovery::file_state::Damage;
use crate::recovery::{self, Recovered, RecoveryOutcome, prepare_log};

/// Bytes of a segment that are read at once.
const READ_BYTES: u64 = 4 << 20;
/// The op at which the log of a restored partition begins. No log has op 1, so an empty replica
/// cannot catch up by journal repair, and has to fetch the segments.
const RESTORED_OP: Op = Op(2);

/// The state of a partition other than its batches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contents {
    /// Offset after the last message.
    pub end: u64,
    /// Consumer offsets.
    pub offsets: BTreeMap<ConsumerKey, u64>,
}

impl Contents {
    /// Returns the contents of a partition that ends at `end`.
    pub fn new(end: u64, offsets: impl IntoIterator<Item = (ConsumerKey, u64)>) -> Self {
        let offsets = offsets.into_iter().collect();
        Self { end, offsets }
    }

    /// Returns the contents after a purge that continues at offset `start`.
    fn purged(start: u64) -> Self {
        Self::new(start, consumer_offsets::after_purge(start))
    }

    /// Moves the end far above every offset that the old cluster can have assigned.
    pub fn jump(&mut self) {
        self.offsets = self.clamped().collect();
        self.end = restore_jump::target(self.end);
    }

    /// Returns the consumer offsets, clamped to the last message.
    fn clamped(&self) -> impl Iterator<Item = (ConsumerKey, u64)> + Clone {
        let offsets = self.offsets.iter();
        offsets.filter_map(|(key, offset)| Some((*key, key.clamp_to_end(*offset, self.end)?)))
    }
}

/// A callback that receives a verified batch, and returns whether to continue.
pub type Sink<'a> = dyn FnMut(&BatchHeader, &[u8]) -> ControlFlow<()> + 'a;

/// Why a stopped node has only a part of a partition, although no file is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lack {
    /// The partition has run on the node, and its directory is gone.
    Directory,
    /// The node was fetching it from its peers.
    Refilling,
    /// Its directory is a copy from a node that had not stopped cleanly, whose tail log may have
    /// had its newest ops.
    TailLog,
}

/// Whether a partition's folder may lack later ops that are in the tail log of the node that wrote
/// it. That is never so after a clean stop. Folders record it only from feature level 4 on.
pub fn uses_tail_log(group: GroupId, created_revision: u64, view: &dyn DiskView) -> bool {
    let path = group.unpack().map(|key| Paths::new(key).checkpoints());
    let file = path.and_then(|path| read_file(view, &path, u64::MAX).ok()?);
    let bytes = file.as_ref().map_or(&[][..], |file| file.as_bytes());
    let last = checkpoint::decode(bytes, created_revision).pop();
    // The checkpoint must end the file, because an unreadable one after it may be from a clean
    // stop.
    last.is_some_and(|last| last.checkpoint.uses_tail_log && last.end == bytes.len() as u64)
}

/// Whether a partition's folder may lack later commits that are in the redo files of the single
/// node that wrote it. That is never so after a clean stop.
pub fn uses_shared_commits(group: GroupId, view: &dyn DiskView) -> bool {
    let path = group.unpack().map(|key| Paths::new(key).end_file());
    let file = path.and_then(|path| read_file(view, &path, u64::MAX).ok()?);
    file.is_some_and(|file| CommitMark::is_open_in(file.as_bytes()))
}

/// Read-only access to the partitions of a stopped node.
pub struct StoppedNode<'a> {
    identity: NodeIdentity,
    view: &'a dyn DiskView,
    shared: SharedFiles,
    page_cache_id: Option<u64>,
}

impl<'a> StoppedNode<'a> {
    /// Reads the files that all partitions share.
    pub fn open(identity: NodeIdentity, view: &'a dyn DiskView) -> Self {
        let shared = SharedFiles::read(identity, view);
        Self {
            identity,
            view,
            shared,
            page_cache_id: None,
        }
    }

    /// Gives the [`RecoveryOptions::page_cache_id`] that a start would have. If the node ran with
    /// another one, the machine may have lost power since, even after a clean stop.
    #[must_use]
    pub fn with_page_cache_id(mut self, id: u64) -> Self {
        self.page_cache_id = Some(id);
        self
    }

    /// Describes the damage in the shared files. Each text begins with the file's name.
    pub fn shared_damage(&self) -> impl Iterator<Item = &str> {
        self.shared.damage()
    }

    /// Describes the damage in the tail log, which may have the newest ops of any partition.
    pub fn tail_damage(&self) -> impl Iterator<Item = &str> {
        let inherited = &self.shared.tail_log.recovered_records;
        let damage = inherited.damage().iter().map(|(_, text)| text.as_str());
        damage.chain(inherited.unavailable())
    }

    /// Returns the partition's ops that only the tail log has: those that a start would replay, and
    /// the stranded ones.
    fn tail_log_records(&self, spec: &GroupSpec, found: &mut Recovered) -> Vec<Record> {
        let inherited = &self.shared.tail_log.recovered_records;
        let records = inherited.get((spec.group, spec.created_revision));
        let mut chain = found.records_to_replay(records);
        chain.extend(found.stranded(records));
        chain
    }

    /// Returns why the node has only a part of this partition, if that is so.
    pub fn lack(&self, log: &Log, stopped_cleanly: bool) -> Option<Lack> {
        let spec = &log.spec(false);
        let SharedFiles {
            dormant, registry, ..
        } = &self.shared;
        let paths = Paths::new(spec.group.unpack()?);
        let registry_row = registry.row(spec.group, spec.created_revision);
        // This file exists from the beginning of an install until its end.
        let is_installing = read_file(self.view, &paths.file(INSTALL_BEGUN_FILE), 4096);
        if registry_row.is_some_and(|it| it.is_amnesic)
            || is_installing.is_ok_and(|it| it.is_some())
        {
            return Some(Lack::Refilling);
        }
        let incarnation = (spec.group, spec.created_revision);
        if stopped_cleanly
            && self
                .shared
                .tail_log
                .recovered_records
                .get(incarnation)
                .is_empty()
            && uses_tail_log(spec.group, spec.created_revision, self.view)
        {
            return Some(Lack::TailLog);
        }
        let is_empty =
            |path: &DiskPath| recovery::scan::list(self.view, path).is_ok_and(|it| it.is_empty());
        let has_no_row = dormant.row(spec.group, spec.created_revision).is_none();
        let is_gone = is_empty(paths.dir()) && is_empty(&paths.replacement_dir());
        // The earliest build opens all partitions, and records neither a registry nor a clean stop.
        let registry = DiskPath::new(REGISTRY_FILE).ok()?;
        let has_run =
            registry_row.is_some() || !stopped_cleanly && self.view.len(&registry) == Ok(None);
        (has_run && dormant.damage().is_none() && has_no_row && is_gone).then_some(Lack::Directory)
    }

    /// Verifies a partition like [`recovery::verify`], and returns its damaged files. It also
    /// reports lost checkpoints, and an unreadable end in the segments of an earlier release. It is
    /// unknown how many messages those two affect, so their offset ranges end at `u64::MAX`.
    ///
    /// # Errors
    ///
    /// Why the directory cannot be used at all.
    pub fn verify(
        &self,
        log: &Log,
        stopped_cleanly: bool,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Vec<Damage>, String> {
        let spec = &log.spec(false);
        let options = RecoveryOptions {
            stopped_cleanly,
            ..RecoveryOptions::default()
        };
        let settings = (&Limits::default(), &options);
        let mut found = recovery::recover_with(self.identity, settings, spec, None, self.view);
        // A folder that an interrupted removal or creation has left behind does not count.
        self.shared.mark_leftovers_stale(spec, &mut found);
        let spec = &found.replica_spec(spec.clone());
        let records = self.tail_log_records(spec, &mut found);
        let mut damage = recovery::verify_found(&found, spec, self.view, progress)?;
        if !stopped_cleanly && self.may_lose_writes(spec) && found.faults.suspects.is_empty() {
            for it in &mut damage {
                let first = it.offsets.as_ref().map(|offsets| offsets.start);
                it.is_unsynced = first >= Some(found.manifest.synced.next);
            }
        }
        let writer = found.writer_page_cache_id;
        let may_have_lost_power =
            !stopped_cleanly || writer != 0 && self.page_cache_id.is_some_and(|id| id != writer);
        if let Some(active) = found.segments.last().filter(|_| may_have_lost_power) {
            // An index is not synced until its segment's seal is complete, so a power cut can
            // garble that of the active segment, and those of the segments that were being sealed.
            let first_unsealed = active.start.min(found.manifest.synced.start);
            let starts = found.segments.iter().map(|segment| segment.start);
            for index in starts.filter(|it| *it >= first_unsealed).map(index_name) {
                damage.retain(|it| it.file != index);
            }
        }
        let tail = self.damaged_segment_end(spec, &found);
        damage.extend(tail.map_err(|error| error.to_string())?);
        let log = Damage::of_file(spec.group, prepare_log::directory(spec));
        if !stopped_cleanly && self.lacks_committed_ops(spec, &found) && !damage.contains(&log) {
            damage.push(Damage {
                is_incomplete: true,
                ..log
            });
        }
        let written = found.segments.last().map_or(0, |segment| segment.next);
        let recorded = records.iter().map(|record| &record.prepare);
        let logged = recorded.chain(found.log.prepares_above(found.applied_op()));
        let batches = logged.filter_map(BatchHeader::of_prepare);
        let mut end = written;
        for unwritten in batches.filter(|batch| batch.base_offset >= written) {
            progress(unwritten.length);
            end = unwritten.meta().next_offset();
        }
        // With lost checkpoints, the messages up to `end` are still readable. Damage is redundant
        // if other files have all that the damaged one had.
        let is_of_end = |it: &&mut Damage| it.file == CHECKPOINTS_FILE && !it.is_redundant;
        if let Some(lost) = damage.iter_mut().find(is_of_end) {
            lost.offsets = Some(end..u64::MAX);
        }
        Ok(damage)
    }

    /// Whether the node acknowledges messages that neither its disk nor a peer has yet.
    fn may_lose_writes(&self, spec: &GroupSpec) -> bool {
        self.identity.replica_count == 1 && !spec.options.needs_prepare_log()
    }

    /// Returns the offset at which a partition continues whose files end at `end`. After a loss of
    /// unsynced messages that is the end of its lease, as at a start, because the node may have
    /// assigned later offsets than its files show.
    fn next_offset(&self, spec: &GroupSpec, found: &Recovered, end: u64) -> u64 {
        let written = found.lost_messages_end.unwrap_or(0).max(end);
        if !self.may_lose_writes(spec) || written == end && found.skipped_from.is_none() {
            return end;
        }
        let row = self.shared.registry.row(spec.group, spec.created_revision);
        written.max(row.and_then(|row| row.lease_end()).unwrap_or(0))
    }

    /// Whether the prepare log ends below the recorded commit point. That is so while a replica
    /// catches up. It is also the only sign of damage to the last write of a redo file, which looks
    /// like a torn write, and whose ops no segment has if their flush was deferred.
    fn lacks_committed_ops(&self, spec: &GroupSpec, found: &Recovered) -> bool {
        let has_log = spec.options.durability == DurabilityPolicy::Persisted
            && self.identity.replica_count > 1
            && matches!(found.outcome, RecoveryOutcome::Usable)
            && !found.has_lost_log();
        let logged = found.unapplied(found.applied_op());
        let ops = logged.map(|prepare| prepare.header::<PrepareHeader>().op());
        let head = ops.fold(found.applied_op(), Op::max);
        let recorded = self.shared.views.row(spec.group, spec.created_revision);
        has_log && recorded.is_some_and(|views| views.commit_max > head)
    }

    /// Finds damage at the end of segments that an earlier release wrote. Those releases did not
    /// record how far they had written, so recovery treats an unreadable end as a torn write. On a
    /// stopped node, this function reports it as damage.
    fn damaged_segment_end(
        &self,
        spec: &GroupSpec,
        found: &Recovered,
    ) -> Result<Option<Damage>, DiskError> {
        let (RecoveryOutcome::Usable, Some(key)) = (&found.outcome, spec.group.unpack()) else {
            return Ok(None);
        };
        let paths = Paths::new(key);
        // A folder with `segments.end` (`END_NAME`) does record how far it was written.
        let is_purged = found.segments.is_empty() && found.purge_floor.is_some();
        if is_purged || self.view.len(&paths.file(END_NAME))?.is_some() {
            return Ok(None);
        }
        let last = found.segments.last();
        let (start, next) = last.map_or((0, 0), |it| (it.start, it.next));
        let mut is_damaged = self.view.len(&paths.log(start))? > last.map(|it| it.size);
        for entry in self.view.list(paths.dir())? {
            if !entry.name.ends_with(".index") {
                continue;
            }
            let (path, mut bytes) = (paths.file(&entry.name), [0; INDEX_ENTRY_BYTES]);
            let entries = self.view.len(&path)?.unwrap_or(0) / INDEX_ENTRY_BYTES as u64;
            if let Some(before) = entries.checked_sub(1) {
                self.view
                    .read(&path, before * INDEX_ENTRY_BYTES as u64, &mut bytes)?;
                is_damaged |= IndexEntry::decode_all(&bytes)[0].offset >= next;
            }
        }
        Ok(is_damaged.then(|| Damage {
            offsets: Some(next..u64::MAX),
            ..Damage::of_file(spec.group, log_name(start))
        }))
    }

    /// Passes the batches of a partition to `sink` in order: first those in the segments, then
    /// those that are only in a log or were saved by the last stop. It includes ops that the node
    /// does not know to be committed, because the primary may have acknowledged them. The result is
    /// complete only if [`StoppedNode::verify`] finds no damage. The offsets of lost unsynced
    /// messages are skipped.
    ///
    /// # Errors
    ///
    /// Why the files cannot be read to their end.
    pub fn read(&self, log: &Log, sink: &mut Sink<'_>) -> Result<Contents, String> {
        let spec = &log.spec(false);
        // Assuming a clean stop keeps the messages that only a clean stop proves to be newer than
        // the last purge. After a crash, `verify` has reported them.
        let options = RecoveryOptions {
            stopped_cleanly: true,
            ..RecoveryOptions::default()
        };
        let settings = (&Limits::default(), &options);
        let mut found = recovery::recover_with(self.identity, settings, spec, None, self.view);
        self.shared.mark_leftovers_stale(spec, &mut found);
        let spec = &found.replica_spec(spec.clone());
        let records = self.tail_log_records(spec, &mut found);
        if let RecoveryOutcome::Quarantine { reason, .. }
        | RecoveryOutcome::Refused { reason }
        | RecoveryOutcome::Unavailable { reason } = found.outcome
        {
            return Err(reason);
        }
        let (RecoveryOutcome::Usable, Some(key)) = (&found.outcome, spec.group.unpack()) else {
            return Ok(Contents::default());
        };
        let recorded = records.iter().map(|record| &record.prepare);
        let log: Vec<&Message> = recorded
            .chain(found.unapplied(found.applied_op()))
            .collect();
        let marker = log.iter().enumerate().rev().find_map(|(at, prepare)| {
            match Marker::of(prepare.header(), prepare.body())? {
                Marker::Purge { generation, start } => Some((generation, start, &log[at + 1..])),
                _ => None,
            }
        });
        let (generation, start, later) = marker.unwrap_or((found.purge_generation, 0, &log[..]));
        let mut contents = Contents::purged(start);
        if marker.is_none() {
            contents.offsets.extend(found.committed_offsets());
        }
        // The node stopped before its log had a committed purge, so the purge takes effect here.
        if generation < spec.purge_generation {
            if marker.is_none() {
                let written = found.segments.last().map_or(0, |segment| segment.next);
                contents.end = self.next_offset(spec, &found, written);
            }
            return Ok(replay::then_purge(later, contents));
        }
        if marker.is_none() {
            // A start overwrites torn writes with gap batches, and keeps the batches behind them.
            let fixups = Overlay::of(&found.fixups);
            let view = fixups.view(self.view);
            for segment in &found.segments {
                let path = Paths::new(key).log(segment.start);
                if Self::read_segment(&view, &path, segment, sink)?.is_break() {
                    return Ok(contents);
                }
                contents.end = segment.next;
            }
            contents.end = self.next_offset(spec, &found, contents.end);
        }
        for prepare in later {
            if replay::apply(prepare, &mut contents, sink)?.is_break() {
                break;
            }
        }
        Ok(contents)
    }

    fn read_segment(
        view: &dyn DiskView,
        path: &DiskPath,
        segment: &Segment,
        sink: &mut Sink<'_>,
    ) -> Result<ControlFlow<()>, String> {
        let mut position = 0;
        let mut next = segment.start;
        let mut wanted = READ_BYTES;
        let mut buffer = Vec::new();
        while position < segment.size {
            buffer.resize(wanted.min(segment.size - position) as usize, 0);
            let read = view.read(path, position, &mut buffer);
            let mut rest = &buffer[..read.map_err(|error| error.to_string())?];
            let start = position;
            while let Ok(header) = batch::verify_first(rest)
                && header.base_offset == next
            {
                let bytes;
                (bytes, rest) = rest.split_at(header.length as usize);
                if sink(&header, bytes).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                position += header.length;
                next = header.meta().next_offset();
            }
            if position == start {
                // No whole batch was read. It is either longer than the buffer or damaged.
                let is_longer = batch::verify_first(rest) == Err(BatchError::Incomplete);
                let lengths = wanted + 1..=biplane_wire::FRAME_SIZE_MAX_LIMIT.into();
                let length = BatchHeader::read(rest).map(|header| header.length);
                wanted = length
                    .filter(|it| is_longer && lengths.contains(it))
                    .ok_or_else(|| format!("{path} is damaged at offset {next}"))?;
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Returns all files of a restored partition except its segments, each with its path in the
/// partition's directory. Replicas that get the same `contents` start like a group that was stopped
/// with nothing in flight.
pub fn restored_files(
    node: NodeIdentity,
    log: &Log,
    contents: &Contents,
) -> Vec<(String, Vec<u8>)> {
    let spec = &log.spec(false);
    // Clients follow the metadata primary, so all groups begin with the same one.
    let count = u32::from(node.replica_count);
    let view = spec.created_view.0.checked_next_multiple_of(count);
    let view = view.map_or(spec.created_view, View);
    let mut record = SuperblockRecord {
        view,
        log_view: view,
        // A partition has no snapshot, and stores its incarnation in this field.
        checkpoint_checksum: recovery::encode_incarnation(spec.created_revision),
        offset_frontier: contents.end,
        ..SuperblockRecord::fresh(node.journal())
    };
    let clamped = contents.clamped();
    let mut files = Vec::new();
    if node.replica_count > 1 && spec.options.needs_prepare_log() {
        record.commit_max = RESTORED_OP;
        record.checkpoint_op = RESTORED_OP;
        let prepare = checkpoint_prepare(node, spec, view, contents.end);
        let folder = prepare_log::directory(spec);
        let name = format!("{folder}/{}", prepare_log::FILE_NAME);
        files.push((name, prepare_log::file_with(&prepare)));
    } else if node.replica_count > 1 {
        let mut checkpoint = Checkpoint {
            view,
            log_view: view,
            purge_generation: spec.purge_generation,
            next_offset: contents.end,
            consumer_offsets: clamped.clone().collect(),
            is_member: true,
            ..Checkpoint::default()
        };
        checkpoint.set_prepare(checkpoint_prepare(node, spec, view, contents.end).header());
        files.push((
            CHECKPOINTS_FILE.to_owned(),
            checkpoint.encode_full(spec.created_revision),
        ));
    }
    if spec.purge_generation > 0 {
        let bytes = purge_record::encode(spec.purge_generation, spec.created_revision);
        files.push((purge_record::FILE_NAME.to_owned(), bytes.to_vec()));
    }
    // This is the purge floor, which says that no purge is unfinished.
    let floor = Floor::at(spec.purge_generation, Op::ZERO).encode_finished(spec.created_revision);
    files.push((purge_record::FLOOR_NAME.to_owned(), floor.to_vec()));
    for (key, offset) in clamped {
        files.push((key.file(), consumer_offsets::encode_file(offset).to_vec()));
    }
    let superblock = encode_superblock(&record, 1).to_vec();
    files.push((SuperblockCopy::of(1).name().to_owned(), superblock));
    files
}

/// Returns the segment manifest of a restored partition, which saves its first start from reading
/// the `segments`. The segments must be ascending, synced with their indexes, and free of gap
/// batches. Each comes with the wrapping sum of its batches' checksums. The scrub interval counts
/// from `verified_at`, in microseconds since the epoch.
pub fn summary_files(
    log: &Log,
    contents: &Contents,
    segments: &[(Segment, u64)],
    verified_at: u64,
) -> Vec<(String, Vec<u8>)> {
    let spec = &log.spec(false);
    let Some(((active, sum), sealed)) = segments.split_last() else {
        return Vec::new();
    };
    let end = EndRecord {
        sequence: 0,
        // With 0, a start assumes nothing about unsynced writes.
        page_cache_id: 0,
        first: segments[0].0.start,
        written: active.next,
        synced: active.summary(),
        sum: Some(*sum),
        scrubbed: ScrubPosition::finished(verified_at),
        checkpoint_op: Op::ZERO,
        commit_mark: None,
    };
    let (sealed, sums) = sealed
        .iter()
        .map(|(segment, sum)| (segment.summary(), Some(*sum)))
        .unzip();
    let table = SegmentTable {
        sealed,
        sums,
        damaged: Vec::new(),
        gap_runs: Some(Vec::new()),
        keys: contents.clamped().map(|(key, _)| key).collect(),
        // A missing offset file does not count as damage.
        offset_files_must_exist: false,
    };
    vec![
        (END_NAME.to_owned(), end.encode(spec.created_revision)),
        (TABLE_NAME.to_owned(), table.encode(spec.created_revision)),
    ]
}

/// Builds the prepare at the restored checkpoint. View changes and the next op refer to it, but it
/// is never applied.
fn checkpoint_prepare(node: NodeIdentity, spec: &GroupSpec, view: View, end: u64) -> Message {
    let request = Marker::NoOp.request_frame(spec.group);
    let mut header = PrepareHeader::for_request(request.header::<RoutedRequestHeader>());
    header.frame.set_cluster(node.cluster);
    header.frame.set_replica(ReplicaId(0));
    header.frame.set_view(view);
    header.set_group(spec.group);
    header.set_op(RESTORED_OP);
    header.set_commit(Op(RESTORED_OP.0 - 1));
    header.set_timestamp(1);
    header.set_parent(Checksum::of(&end.to_le_bytes()));
    prepare::build(request, header)
}
