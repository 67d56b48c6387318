//! Builds a plane at boot: reads its files, decides whether the replica is amnesic, restores the
//! snapshot, and replays the committed ops of the log (protocol specification, chapter 04, sections
//! 5.3 and 5.4).

use biplane_journal::{DiskOp, DiskView, Entry, Identity, Pairing, Recovered, WalConfig};
use biplane_repair::{Budget, PlaneKind as RepairPlane, RepairLimits, Requester, RequesterConfig};
use biplane_state_transfer::{
    MemorySpool, PlaneKind, ProvideLimits, Provider, ProviderConfig, PullBudget, PullLimits,
    Puller, PullerConfig, SEGMENT_BYTES_MAX_DEFAULT, TICK_MILLIS,
};
use biplane_vsr::sessions::ClientTable;
use biplane_vsr::{Boot, Delays, FirstBoot, Forward, Lag, Limits, LogEntry, Prng, Replica, Start};
use biplane_wire::{GroupId, Message, Op, PrepareHeader, View, xxh3};

use super::MetadataPlane;
use super::config::{BootOptions, Config, OpenError};
use super::confirmation::RecentStateNotifier;
use super::credential_ages::CredentialAges;
use super::first_boot::FirstBootMembers;
use super::load_files::FolderContents;
use super::new_partitions::NewOpBound;
use super::peer_liveness::PeerLiveness;
use super::pending_logouts::PendingLogouts;
use super::recovery_mark::{MetadataLoss, RecoveryMark};
use super::request_queue::RequestQueue;
use super::stale_grants::StaleGrants;
use super::state_machine::StateMachine;
use super::storage::{QUEUE_LOG, SnapshotOpRecord, Storage};
use super::waiters::Waiters;
use crate::forwarding::Forwarding;
use crate::io::{HaltReason, Output};
use crate::options::Durability;
use crate::preflight::{CreatedViews, GroupNumbers};
use crate::sessions;
use crate::state::MetadataState;

impl MetadataPlane {
    /// Opens the plane from its files.
    pub(super) fn boot(
        config: Config,
        options: BootOptions,
        disk: &dyn DiskView,
        wall_micros: u64,
    ) -> Result<(Self, Vec<Output>), OpenError> {
        config.limits.validate()?;
        let (found, mark) = read(&config, options, disk)?;
        let first_boot_members = if options.trusts_empty_disk {
            FirstBootMembers::complete(config.replica_count)
        } else {
            FirstBootMembers::default()
        };
        let first_boot = match options.first_boot_waits_for_all {
            // Other files show that this node has run before, so the cluster is not new.
            _ if options.has_run => FirstBoot::Never,
            true => FirstBoot::AllReplicas,
            false => FirstBoot::Majority,
        };
        let amnesic = match mark.loss() {
            MetadataLoss::Nothing | MetadataLoss::State => None,
            MetadataLoss::SinceRestore => Some(FirstBoot::Restored),
            MetadataLoss::AcknowledgedOps => Some(first_boot),
        };
        let (state, table) = restore(&config, &found)?;
        let mut requests = Vec::new();
        let storage = Storage::open(
            &found.files,
            check_snapshot_op_record(&config, &found),
            mark,
            &mut requests,
        )?;
        let mut replica = open_replica(&config, &found, amnesic)?;
        // Nodes that start together may have data from different times. The first election waits
        // for all connected peers, so that the newest data wins.
        replica.hear_all_first();
        // A restart during a first boot must remember which peers were blank along with this node.
        replica.recall_cofounders(storage.recovery_mark().first_boot_peers());
        if options.force_lead {
            replica.force_lead();
        }
        let mut numbers = GroupNumbers::above(state.streams().consensus_group_id_max());
        numbers.views = CreatedViews::new(config.replica_count);
        // This records the snapshot's numbers and views. It does not show whether partitions were
        // deleted before it, so the allocator assumes that some were.
        numbers.note_state(state.streams());
        let snapshot_op = found.snapshot_op();
        let mut applied_timestamp = 0;
        // Include the uncommitted prepares: they may still commit, so their numbers are in use.
        for prepare in found.files.log.entries.iter().filter_map(Entry::message) {
            let header = prepare.header::<PrepareHeader>();
            numbers.raise_from(header.operation(), prepare.body());
            if header.op() == snapshot_op {
                applied_timestamp = header.timestamp();
            }
        }
        let state_machine = StateMachine {
            state,
            client_table: table,
            partition_numbers: numbers,
            applied_timestamp,
            client_table_op: Op::ZERO,
            caught_up: false,
            registers_in_flight: 0,
            requests_not_in_log: std::collections::BTreeMap::new(),
            logins_refused: None,
            op_limit: storage.op_limit(),
            has_log_capacity: true,
            is_boot_log_synced: false,
        };
        // The log keeps the entry at the snapshot's op, if it can be trusted.
        let has_snapshot_op_entry = replica.log().contains(snapshot_op);
        let evicted_through = snapshot_op
            .previous()
            .filter(|_| has_snapshot_op_entry)
            .unwrap_or(snapshot_op);
        let mut plane = Self::compose(
            config,
            options.default_durability(),
            state_machine,
            storage,
            replica,
            first_boot_members,
            evicted_through,
        );
        plane.wall_micros = wall_micros;
        let mut out: Vec<Output> = requests.into_iter().map(Output::Disk).collect();
        plane.begin_transfer_wait(&mut out);
        // This replays the committed ops of the log.
        plane.settle(&mut out);
        plane.applied_at_boot = plane.commit_min();
        // This node may already have executed deletions in the log that are not known to be
        // committed (*unresolved*). No partition opens until they are applied or truncated.
        plane.find_unresolved_deletions(found.files.log.entries.iter().filter_map(Entry::message));
        match take_halt_reason(&mut out) {
            Some(HaltReason::Undecodable { op, reason }) => {
                Err(OpenError::Undecodable { op: op.0, reason })
            }
            _ => Ok((plane, out)),
        }
    }

    /// Creates the remaining parts, and assembles the plane.
    fn compose(
        config: Config,
        default_durability: Durability,
        state_machine: StateMachine,
        storage: Storage,
        replica: Replica,
        first_boot_members: FirstBootMembers,
        evicted_through: Op,
    ) -> Self {
        let mut seeds = Prng::new(config.seed);
        let retry_millis = u64::from(config.timers.repair_retry_ticks) * TICK_MILLIS;
        let frame_bytes_max = config.limits.frame_bytes_max;
        let requester = Requester::new(RequesterConfig {
            cluster: config.cluster,
            group: GroupId::METADATA,
            replica: config.replica,
            replica_count: config.replica_count,
            plane: RepairPlane::Metadata,
            limits: RepairLimits {
                retry_ticks: config.timers.repair_retry_ticks,
                gap_debounce_ticks: config.timers.repair_gap_debounce_ticks,
                ..RepairLimits::default()
            },
            seed: seeds.next_u64(),
        });
        let puller = Puller::new(PullerConfig {
            cluster: config.cluster,
            group: GroupId::METADATA,
            replica: config.replica,
            replica_count: config.replica_count,
            plane: PlaneKind::Metadata,
            limits: PullLimits::new(retry_millis, frame_bytes_max, SEGMENT_BYTES_MAX_DEFAULT),
            seed: seeds.next_u64(),
        });
        let provider = Provider::new(ProviderConfig {
            cluster: config.cluster,
            replica: config.replica,
            replica_count: config.replica_count,
            limits: ProvideLimits::new(
                retry_millis,
                frame_bytes_max,
                SEGMENT_BYTES_MAX_DEFAULT,
                SEGMENT_BYTES_MAX_DEFAULT,
            ),
        });
        let new_op_bound = NewOpBound::of(&replica);
        let stale_grants = StaleGrants::of_snapshot(&state_machine.state);
        let forwarding = Forwarding::new(config.cluster, config.replica, config.incarnation);
        let random = seeds.next_u64();
        Self {
            liveness: PeerLiveness::new(&replica, random),
            first_boot_members,
            read_index_rounds: super::ReadIndexRounds::new(!random),
            lag: Lag::default(),
            applied_at_boot: Op::ZERO,
            committed_at_boot: replica.commit_max(),
            conflict: None,
            config,
            default_durability,
            replica,
            state_machine,
            storage,
            repair_requester: requester,
            // A budget limits what many groups fetch at once, and this plane has only one.
            repair_budget: Budget::unlimited(),
            transfer_puller: puller,
            last_catch_up_error: None,
            pull_budget: PullBudget::unlimited(),
            spool: MemorySpool::default(),
            transfer_provider: provider,
            install: None,
            forwarding,
            waiters: Waiters::default(),
            queued_requests: RequestQueue::new(),
            stale_grants,
            credential_ages: CredentialAges::default(),
            removed_tokens: Default::default(),
            user_updates: 0,
            is_silent: false,
            pending_logouts: PendingLogouts::default(),
            recent_state_notifier: RecentStateNotifier::default(),
            new_op_bound,
            unresolved_deletion_op: None,
            expired_tokens: Vec::new(),
            evicted_through,
            delays: Delays::default(),
            wall_micros: 0,
            ticks: 0,
            core_outputs: Vec::new(),
            halted: false,
        }
    }
}

/// Reads the folder, and plans the disk ops that must precede all other writes: the recovery mark
/// and the quarantine of damaged files.
fn read(
    config: &Config,
    options: BootOptions,
    disk: &dyn DiskView,
) -> Result<(FolderContents, RecoveryMark), OpenError> {
    let identity = Identity {
        cluster: config.cluster,
        replica: config.replica,
        replica_count: config.replica_count,
    };
    let log_config = WalConfig::metadata(
        QUEUE_LOG,
        config.cluster,
        config.limits.journal_slots,
        config.limits.frame_bytes_max,
    );
    let mut found = FolderContents::read(identity, log_config, disk)?;
    for damage in &found.damage {
        tracing::error!(%damage, "metadata is damaged");
    }
    let suffix = format!(".{:016x}.fenced", xxh3(&config.incarnation.to_le_bytes()));
    let mut steps = Vec::new();
    let mark = if config.replica_count == 1 {
        // Without peers, a damaged snapshot or superblock cannot be fetched again.
        if let Some(refusal) = found.refusal.take() {
            return Err(refusal);
        }
        if options.force_lead {
            steps = found.drop_damaged_ops(disk, &suffix)?;
        }
        RecoveryMark::without_peers(disk, steps.clone())?
    } else {
        for from in found.to_quarantine.iter().cloned() {
            let to = from.with_suffix(&suffix)?;
            steps.push(DiskOp::Rename { from, to });
        }
        let has_lost_data = found.is_empty() || !found.files.log.existed;
        let is_trusted = options.trusts_empty_disk || biplane_vsr::mutated!(EmptyNodeLeads);
        let loss = if has_lost_data && !is_trusted {
            MetadataLoss::AcknowledgedOps
        } else {
            found.loss
        };
        RecoveryMark::read(disk, loss, steps.clone())?
    };
    let kept = steps.iter().filter_map(|step| match step {
        DiskOp::Rename { to: path, .. } | DiskOp::Replace { path, .. } => Some(path),
        _ => None,
    });
    let kept = kept.filter(|path| path.as_str().ends_with(&suffix));
    for path in kept.chain(found.files.log.fenced()) {
        tracing::warn!(%path, "quarantined unusable metadata");
    }
    Ok((found, mark))
}

/// Returns the metadata and the client table from the snapshot. Without one, there is only the root
/// user and no session.
fn restore(
    config: &Config,
    found: &FolderContents,
) -> Result<(MetadataState, ClientTable), OpenError> {
    let capacity = usize::try_from(config.limits.clients_table_max).unwrap_or(usize::MAX);
    match &found.snapshot {
        Some(snapshot) => {
            let table = sessions::restore(&snapshot.table, capacity)?;
            Ok((snapshot.state.clone(), table))
        }
        None => {
            let root = &config.root;
            let state = MetadataState::with_root(&root.username, &root.password_hash);
            Ok((state, ClientTable::new(capacity)))
        }
    }
}

/// Opens the consensus core. `amnesic` is set if the replica may have lost data, and gives the rule
/// by which it may conclude that the cluster is new.
fn open_replica(
    config: &Config,
    found: &FolderContents,
    amnesic: Option<FirstBoot>,
) -> Result<Replica, OpenError> {
    let superblock = found.files.superblock.record.as_ref();
    let log = &found.files.log;
    let snapshot_op = found.snapshot_op();
    let is_fresh = found.is_empty() && amnesic.is_none();
    let start = match (config.replica_count, is_fresh) {
        (1, _) => Start::Single,
        (_, true) => Start::Fresh { view: View(0) },
        // Without a superblock, the log view is unknown, and the view of the log's last prepare is
        // a lower bound for the replica's view.
        (_, false) => {
            let view_floor = if superblock.is_none() {
                log.last_view()
            } else {
                View(0)
            };
            Start::Used {
                await_transfer: amnesic.is_none() || found.has_data(),
                view_floor,
            }
        }
    };
    let commit_max = superblock.map_or(Op::ZERO, |record| record.commit_max);
    let mut seeds = Prng::new(config.seed ^ u64::from(config.replica.0));
    let boot = Boot {
        view: superblock.map_or(View(0), |record| record.view),
        log_view: superblock.map_or(View(0), |record| record.log_view),
        // The node has run but its log file is missing, so it cannot know which ops it had.
        log_lost: superblock.is_some() && !log.existed,
        commit_min: snapshot_op,
        // The core itself decides whether the commit points in the log's prepares raise this.
        commit_max: commit_max.max(snapshot_op),
        log: log_entries(log, snapshot_op, check_snapshot_op_record(config, found)),
        ..Boot::empty(start)
    };
    let core = biplane_vsr::Config {
        cluster: config.cluster,
        replica: config.replica,
        replica_count: config.replica_count,
        group: GroupId::METADATA,
        // `AfterDurable` lets a replica without peers roll back an op whose append fails.
        forward: match config.replica_count {
            1 => Forward::AfterDurable,
            _ => Forward::Immediately,
        },
        halt_on_fork: true,
        single_in_flight: true,
        limits: Limits {
            prepare_queue: config.limits.prepare_queue_depth,
            request_queue: config.limits.prepare_queue_depth.saturating_mul(2),
            view_probe_attempts_max: config.limits.view_probe_attempts_max,
            // A backup buffers no prepares above a missing op.
            early_prepares: 0,
            ..Limits::default()
        },
        timers: config.timers.replica,
        incarnation: config.incarnation | 1,
        seed: seeds.next_u64(),
    };
    Ok(match amnesic {
        Some(first_boot) => Replica::open_amnesic(core, boot, first_boot, 0)?,
        None => Replica::open(core, boot)?,
    })
}

/// Decides whether the log entry at the snapshot's op is the prepare that was committed there.
///
/// It is, once the superblock refers to the snapshot. Before that, the snapshot may be a peer's,
/// and the entry an old one that never committed. The entry is then trusted only if an unbroken
/// hash chain leads to a later prepare whose commit point covers it.
fn check_snapshot_op_record(config: &Config, found: &FolderContents) -> SnapshotOpRecord {
    // `SnapshotNewer` means that a crash came between the writes of the snapshot and the
    // superblock.
    if found.pairing != Pairing::SnapshotNewer || config.replica_count == 1 {
        return SnapshotOpRecord::Committed;
    }
    let snapshot_op = found.snapshot_op();
    let mut expected = None;
    for entry in &found.files.log.entries {
        let Some(prepare) = entry.message() else {
            break;
        };
        let header = prepare.header::<PrepareHeader>();
        if expected.is_some_and(|parent| header.parent() != parent) {
            break;
        }
        if header.op() > snapshot_op && expected.is_some() && header.commit() >= snapshot_op {
            return SnapshotOpRecord::Committed;
        }
        expected = Some(header.frame.checksum());
    }
    SnapshotOpRecord::Unverified
}

/// Returns the log entries for the core, from the snapshot's op on. An unverified entry at that op
/// is left out.
fn log_entries(log: &Recovered, snapshot_op: Op, record: SnapshotOpRecord) -> Vec<LogEntry> {
    let first = match record {
        SnapshotOpRecord::Committed => snapshot_op,
        SnapshotOpRecord::Unverified => snapshot_op.next(),
    };
    log.entries
        .iter()
        .filter(|entry| entry.op() >= first)
        .map(|entry| match entry {
            Entry::Intact(message) => LogEntry::Intact(Message::clone(message)),
            Entry::Damaged(op) => LogEntry::Damaged(*op),
        })
        .collect()
}

/// Removes the topology and session outputs of the replay, since the host reads the full state
/// instead. Also removes and returns the reason to halt, if there is one.
fn take_halt_reason(out: &mut Vec<Output>) -> Option<HaltReason> {
    out.retain(|output| !matches!(output, Output::Topology(_) | Output::Session(_)));
    let at = out
        .iter()
        .position(|output| matches!(output, Output::Halt(_)))?;
    match out.swap_remove(at) {
        Output::Halt(reason) => Some(reason),
        _ => None,
    }
}
