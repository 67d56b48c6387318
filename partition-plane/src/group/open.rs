//! Builds a running group from what recovery has read in its folder.
//!
//! The replica must restart at exactly the op that its files are the result of, and in no lower
//! view than it has persisted. The op comes from the superblock, the checkpoint or the tail log,
//! depending on where the partition keeps its log (chapter 03 section 9.3, chapter 04 section 5.3,
//! chapter 06 section 16.3).

use std::collections::BTreeMap;

use biplane_journal::{Wal, WalOutput};
use biplane_vsr as vsr;
use biplane_wire::{Op, PrepareHeader};

use super::Group;
use super::damaged_batches::DamagedBatches;
use super::recency::LagStatus;
use super::waking::WakeState;
use crate::clients::polls::Polls;
use crate::clients::requests::Clients;
use crate::clients::write_queues::WriteQueues;
use crate::config::options::{Loss, LossCause};
use crate::config::spec::GroupSpec;
use crate::format::batch::BatchHeader;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::marker::Marker;
use crate::format::segment_manifest::ScrubPosition;
use crate::format::tail_log::Record;
use crate::log::acks::WithholdReason;
use crate::log::lease::Lease;
use crate::log::message_status::{SegmentOverlap, StoredMessageStatus};
use crate::log::partition::Partition;
use crate::log::state::{LogState, LogStorage};
use crate::node::context::Context;
use crate::node::io::Output;
use crate::node::problems::reasons::Unusable;
use crate::node::shared_files::rows::RegistryRow;
use crate::purge::Purge;
use crate::recovery::{Recovered, prepare_log};
use crate::repair::Repair;
use crate::restart::divergence::DivergenceDetector;
use crate::restart::membership::Membership;
use crate::restart::older_primary::OlderPrimaryQuery;
use crate::segment_repair::SegmentRepair;
use crate::storage::Storage;
use crate::storage::checkpoints::Checkpoints;
use crate::storage::opening::{self, Opening, StartKind};
use crate::storage::placement::Tail;
use crate::storage::retention::rule;
use crate::storage::superblock::Superblock;
use crate::storage::torn_folders::TornFolders;
use crate::storage::wal::PrepareLog;
use crate::transfer::offers::Offers;
use crate::transfer::pull::Transfer;

impl Group {
    /// Opens a group whose files have been prepared. The error says why the files cannot be used.
    pub(crate) fn open(
        opening: Opening,
        registry_row: RegistryRow,
        cx: &mut Context,
    ) -> Result<Self, Unusable> {
        let spec = opening.spec;
        let queues = opening.queues;
        let mut recovered = opening.recovered;
        let mut wal = None;
        let mut wal_out = Vec::new();
        let log_storage = match cx.has_peers() {
            true if spec.options.needs_prepare_log() => LogStorage::PrepareLog,
            true => LogStorage::Memory,
            false => LogStorage::SingleNode,
        };
        // A dormant group opens its prepare log when it creates its other files.
        if log_storage == LogStorage::PrepareLog && opening.row.is_none() {
            let config = prepare_log::config(cx.identity, &cx.limits, &spec, queues.prepare_log())?;
            wal = Some(recovered.log.open(config, &cx.options, &mut wal_out)?);
        }
        let in_memory = log_storage == LogStorage::Memory;
        let mut boot = boot_state(&spec, &recovered, opening.start_kind, cx);
        let superblock =
            Superblock::new(opening.superblock, opening.row, &recovered, boot.commit_min);
        if in_memory {
            // An interrupted conversion may have recorded a checkpoint in the superblock.
            boot.commit_min = Op::ZERO;
        }
        if let Some(checkpoint) = recovered.checkpoint.as_ref().filter(|_| in_memory) {
            boot.commit_min = checkpoint.op;
            boot.commit_min_checksum = Some(checkpoint.identity).filter(|it| !it.is_zero());
        }
        // The tail log may have applied ops after the checkpoint. The replica starts after those.
        let records = cx.files.tail_log.continue_partition(
            &spec,
            &mut recovered,
            &cx.options,
            &mut cx.findings,
        );
        if let Some(last) = records.last() {
            boot.commit_min = last.header().op();
            boot.commit_min_checksum = Some(last.header().frame.checksum());
        }
        let mut state = state_of(&recovered, boot.commit_min, log_storage, cx);
        // Acknowledge nothing until the prepares found at the start are synced and in the witness.
        let is_log_open = wal.as_ref().is_none_or(Wal::is_open);
        state
            .withheld_acks
            .withhold_if(WithholdReason::OpeningLog, !is_log_open);
        let data = (state, std::mem::take(&mut recovered.segments));
        let mut part = Partition::open(spec, queues, (boot, !registry_row.is_amnesic), data, cx)?;

        // The stored receipts are valid only for the segment content that this hash identifies.
        let messages = part.messages_hash();
        part.state.receipts.restore(&recovered.receipts, messages);
        part.manifest = recovered.manifest.clone();
        part.segments.gap_runs = std::mem::take(&mut recovered.gap_runs);
        part.segments.sums = std::mem::take(&mut recovered.sums);
        if part.segments.first_offset().is_none() {
            part.manifest.scrub_position = ScrubPosition::finished(cx.wall_micros);
        }
        part.faults = std::mem::take(&mut recovered.faults);
        report_damage(&recovered, &part, cx);
        let mut checkpoints = Checkpoints::default();
        if in_memory {
            checkpoints = resume(&mut part, &mut recovered, records.last(), registry_row, cx);
        }
        // The operator may have accepted the loss of messages that no peer can supply.
        let is_accepting = cx.options.accept_damage.includes(part.spec.group);
        let segment_repair =
            is_accepting.then(|| Box::new(SegmentRepair::accepting_loss(&mut part)));

        let replica = &mut part.replica;
        // Otherwise thousands of groups would send their heartbeats on one tick, and overflow the
        // queues to the peers.
        replica.stagger_heartbeat(replica.config().seed);
        // Nodes that start together may have data of different ages, so the first election waits
        // for all connected peers. It also waits for peers that only another node can reach.
        replica.hear_all_first();
        replica.set_linked_elsewhere(cx.peers.linked_elsewhere);
        // A partial replica, whose install was interrupted, votes but starts no view.
        replica.set_partial(recovered.is_install_unfinished && part.state.has_prepare_log());
        if cx.options.force_lead.includes(part.spec.group) {
            replica.force_lead();
        }
        if registry_row.is_amnesic {
            replica.amnesia_marked(&mut part.state, &mut cx.scratch.vsr);
        }
        let mut storage = Storage::new(superblock, PrepareLog::new(wal, &part), checkpoints, cx);
        storage.tail = Tail::recovered(&recovered.log, &mut part);
        // A tombstone marks a deleted consumer offset, so that its missing file is not damage.
        storage.offsets.take_over_tombstones(&recovered.tombstones);
        storage.replay(&records, &mut part, cx);
        // Unsynced writes of the previous process are readable, but a power cut could still lose
        // them.
        let is_urgent = part.manifest.lacks_end_file || part.spec.options.needs_prepare_log();
        if part.manifest.has_uncertain_bytes && is_urgent {
            storage.syncer.schedule_now(cx);
        } else if part.manifest.has_uncertain_bytes {
            storage.syncer.on_written(None, &part, cx);
        }
        // A sync round updates the partition's own files where they are out of date: the shared
        // file has its views, a file was rebuilt, a checkpoint is unsynced, or `segments.table`
        // lists the wrong offset files or lacks the gap runs.
        if recovered.views.is_some()
            || !recovered.damaged_files.is_empty()
            || storage.checkpoints.needs_sync()
            || recovered.has_outdated_offset_list
            || recovered.lacks_gap_runs
        {
            storage.syncer.schedule(&part, cx);
        }
        // With the open commit mark of a crash, a later loss of redo files would count here too.
        if part.manifest.needs_end_sync_at_stop {
            storage.syncer.on_written(None, &part, cx);
        }
        let mut group = Self {
            storage,
            clients: Clients::default(),
            write_queues: WriteQueues::default(),
            polls: Polls::default(),
            purge: Purge::new(
                recovered.purge_generation,
                // The generation is above that of the metadata, and no checksum confirms it.
                recovered.is_generation_unverified,
                &mut part,
                cx.now,
            ),
            transfer: Transfer::new(&part, cx).resume(&mut recovered),
            offers: Offers::default(),
            older_primary: OlderPrimaryQuery::new(
                &part,
                opening.start_kind == StartKind::MayHaveRun,
                recovered.purge_generation > 0,
            ),
            divergence_detector: DivergenceDetector::recovered(&recovered, &part),
            membership: Membership::new(registry_row),
            repair: Repair::new(&part, cx),
            segment_repair,
            damaged_batches: DamagedBatches::recovered(&recovered, is_accepting),
            pending_offer: None,
            torn_folders: TornFolders::new(recovered.torn_folders, cx),
            lag_status: LagStatus::Unknown,
            conversion: None,
            converted_peers: vsr::ReplicaSet::EMPTY,
            wake_state: WakeState::new(cx.now),
            part,
        };
        for output in wal_out {
            if let WalOutput::Disk(request) = output {
                cx.out.push(Output::Disk(request));
            }
        }
        group.report_loaded_memory(cx);
        group.publish_role(cx);
        group.settle(cx);
        Ok(group)
    }
}

/// Logs and counts the damaged files that the start has found. Fixups replace `damaged_files`,
/// other files have the content of `redundant_files`, and `lost_files` may have cost data.
fn report_damage(recovered: &Recovered, part: &Partition, cx: &mut Context) {
    let group = part.id();
    let replaced = recovered.damaged_files.iter().map(String::as_str);
    for file in replaced.chain(recovered.redundant_files.iter().copied()) {
        tracing::warn!(%group, file, "a damaged or missing file is rebuilt");
        cx.findings.scrub.found += 1;
    }
    for file in part
        .faults
        .lost_consumer_offsets
        .iter()
        .map(|key| key.file())
    {
        tracing::warn!(%group, file, "the file of a consumer offset is damaged or missing");
    }
    if recovered.has_damaged_prepares() {
        let file = format!(
            "{}/prepares.wal",
            crate::recovery::prepare_log::directory(&part.spec)
        );
        tracing::warn!(%group, file, "damaged or missing prepares are fetched from the peers");
    }
    for file in recovered.log.damaged_segments(recovered.applied_op()) {
        tracing::warn!(%group, file, "the batches of those prepares are damaged in this segment");
    }
    for name in &recovered.lost_files {
        cx.findings.record_loss(Loss {
            group,
            cause: LossCause::FileDamaged,
            next_offset: part.state.committed_next,
            file: Some(part.paths.file(name).to_string()),
        });
    }
    cx.findings.scrub.found +=
        (part.faults.lost_consumer_offsets.len() + recovered.lost_files.len()) as u64;
}

/// Restores the position of a replica whose log is in memory. Offset files that differ from the
/// checkpoint are marked as dirty, so that they are rewritten.
fn resume(
    part: &mut Partition,
    recovered: &mut Recovered,
    last_record: Option<&Record>,
    registry_row: RegistryRow,
    cx: &mut Context,
) -> Checkpoints {
    let mut resume = vsr::Resume::default();
    let checkpoint = recovered.checkpoint.take();
    resume.is_detached = checkpoint.is_none();
    resume.is_last = Some(Marker::is_switch);
    if let Some(checkpoint) = &checkpoint {
        (resume.view, resume.log_view) = (checkpoint.view, checkpoint.log_view);
        resume.applied = checkpoint.header.as_deref().copied();
        resume.prepares.clone_from(&checkpoint.prepares);
        // If the checkpoint's op is a drop marker, a crash may have interrupted the removal of the
        // segments `below` its offset. If all replicas restarted, no primary repeats that marker.
        if let Some(below) = checkpoint.dropped_below
            && checkpoint.purge_generation == recovered.purge_generation
            && rule::count_below(&part.segments, below) > 0
        {
            part.state.drop_markers.applied = below;
        }
        // An amnesic replica already recovers by stricter rules than one that has only crashed.
        resume.is_member = checkpoint.is_member || registry_row.is_amnesic;
        let offsets = &mut part.state.offsets;
        let lost = std::mem::take(&mut part.faults.lost_consumer_offsets);
        cx.findings.scrub.repaired += lost.len() as u64;
        let files: BTreeMap<_, _> = recovered.offsets.iter().copied().collect();
        let differs = |key: &&ConsumerKey| files.get(key) != checkpoint.consumer_offsets.get(key);
        let keys = files
            .keys()
            .chain(checkpoint.consumer_offsets.keys())
            .filter(differs);
        keys.chain(&lost).for_each(|key| offsets.mark_dirty(*key));
    }
    if let Some(record) = last_record {
        resume.view = record.views.view;
        resume.log_view = record.views.log_view;
        resume.applied = Some(*record.header());
    }
    part.replica.resume(resume);
    let is_unsynced = recovered.checkpoints_len > Some(0) && !cx.options.stopped_cleanly;
    Checkpoints::new(checkpoint, recovered.checkpoints_len, is_unsynced)
}

/// Returns the state with which the consensus core starts.
fn boot_state(
    spec: &GroupSpec,
    recovered: &Recovered,
    begin: StartKind,
    cx: &Context,
) -> vsr::Boot {
    let view = spec.created_view;
    let record = recovered.superblock.record;
    // The shared file may have newer views than the superblock.
    let record = record.map(|record| recovered.views.map_or(record, |it| it.applied_to(record)));
    let record = record.unwrap_or_else(|| opening::first_record(spec, begin, None, cx));
    let start = match begin {
        _ if !cx.has_peers() => vsr::Start::Single,
        StartKind::NewPartition => vsr::Start::Fresh { view },
        StartKind::MayHaveRun => vsr::Start::Used {
            await_transfer: false,
            view_floor: view,
        },
    };
    // Without a prepare log, or with one that was quarantined, the log of the last view was lost
    // with the process.
    let log_lost = begin == StartKind::MayHaveRun
        && (recovered.has_lost_log() || !spec.options.needs_prepare_log());
    // Ops before a purge need not be applied again.
    let purged = recovered
        .purge_floor
        .filter(|_| !log_lost && cx.has_peers());
    let purged = purged.map_or(Op::ZERO, |floor| floor.op);
    let timestamps = recovered
        .segments
        .iter()
        .map(|segment| segment.max_timestamp);
    vsr::Boot {
        log_lost: log_lost && cx.has_peers(),
        view: record.view,
        log_view: record.log_view,
        commit_min: record.checkpoint_op.max(purged),
        commit_min_checksum: None,
        // Use the commit point recorded with the log's view, not one that a leftover prepare of
        // another view claims. A lost log commits nothing.
        commit_max: if log_lost {
            Op::ZERO
        } else {
            record.commit_max
        },
        log: recovered.log.entries(),
        last_timestamp: timestamps.max().unwrap_or(0),
        ..vsr::Boot::empty(start)
    }
}

/// Rebuilds the message offsets and the consumer offsets from the segments, the offset files and
/// the prepares above the `applied` op.
fn state_of(recovered: &Recovered, applied: Op, log_storage: LogStorage, cx: &Context) -> LogState {
    let end = recovered.segments.last().map_or(0, |segment| segment.next);
    let mut state = LogState {
        committed_next: end,
        // Repair may bring the messages of deleted segments back into memory.
        retained_from: recovered
            .segments
            .first()
            .map_or(0, |segment| segment.start),
        // Unless the log is in memory, ops that commit again may repeat batches that the segments
        // already have.
        segment_overlap: if end > 0 && log_storage != LogStorage::Memory {
            SegmentOverlap::Possible(recovered.batch_ids.clone())
        } else {
            SegmentOverlap::Ended
        },
        // An interrupted install leaves the stored messages incomplete.
        stored_messages: StoredMessageStatus::recovered(recovered.is_install_unfinished),
        log_storage,
        lease: Lease::new(cx.options.jump_lease),
        ..LogState::new(cx.limits.dedup_clients_max, cx.limits.consumer_offsets_max)
    };
    for (key, offset) in recovered.committed_offsets() {
        state.offsets.restore(key, offset);
    }
    // Prepares above the applied op have their offsets already, so new batches go after them.
    for prepare in recovered.unapplied(applied) {
        let header = prepare.header::<PrepareHeader>();
        match BatchHeader::of_prepare(prepare) {
            Some(batch) => {
                let next = batch.meta().next_offset();
                state.unapplied.batch(header.op(), batch.base_offset, next);
            }
            None => state.record_marker(header, prepare.body()),
        }
    }
    state.recompute_next_offset();
    state
}
