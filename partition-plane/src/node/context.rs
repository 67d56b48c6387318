//! What the groups of a node share: configuration, clock, budgets, shared files, and the outputs
//! of the running step.

use std::collections::BTreeSet;

use biplane_journal::{DiskOp, DiskRequest, QueueId};
use biplane_repair as repair;
use biplane_state_transfer as transfer;
use biplane_vsr as vsr;
use biplane_wire::{GroupId, Message, Operation, ReplicaId};

use super::arrears::{Debts, DiskPace};
use super::barriers::Barriers;
use super::fingerprints::Fingerprints;
use super::incarnations::Incarnations;
use super::io::{Output, Outputs};
use super::overreach::Overreach;
use super::pace::Pace;
use super::read_index::ReadIndex;
use super::reasons::{Divergence, Halt};
use super::rows::{DormantViews, Known};
use super::shared_file::SharedFile;
use crate::config::cipher::Cipher;
use crate::config::limits::Limits;
use crate::config::options::{Loss, RecoveryOptions, ScrubTotals};
use crate::config::spec::{Config, GroupSpec, NodeIdentity};
use crate::format::poll_reply::PollReply;
use crate::format::reply::Confirmations;
use crate::format::status;
use crate::recovery::Views;

/// Repair sessions of all groups at once, and how many may start in one tick.
const REPAIRS_LIVE_MAX: u32 = 64;
const REPAIRS_ARMED_MAX: u32 = 16;

/// The wake-up of a machine that has nothing to do.
pub(crate) const NEVER: u64 = u64::MAX;

/// The wake-up of a machine that needs every tick while it is busy.
pub(crate) fn while_busy(is_busy: bool) -> u64 {
    if is_busy { 0 } else { NEVER }
}

/// Owned by the plane, and lent to a group for each call.
pub(crate) struct Context {
    pub(crate) identity: NodeIdentity,
    /// Planes of the node.
    pub(crate) planes: usize,
    pub(crate) limits: Limits,
    pub(crate) timers: vsr::Timers,
    pub(crate) view_probe_attempts_max: u8,
    pub(crate) seed: u64,
    pub(crate) options: RecoveryOptions,
    /// See [`crate::PartitionPlane::set_cut_off`].
    pub(crate) is_cut_off: bool,
    /// See [`crate::PartitionPlane::set_disk_full`].
    pub(crate) is_disk_full: bool,
    /// See [`crate::PartitionPlane::set_lacks_inodes`].
    pub(crate) lacks_inodes: bool,
    /// See [`crate::PartitionPlane::set_disk_pace`].
    pub(crate) disk_pace: DiskPace,
    pub(crate) debts: Debts,
    /// The caller's outputs, for the length of a step.
    pub(crate) out: Outputs,
    /// Ticks since the node started.
    pub(crate) now: u64,
    /// Wall clock in microseconds, as the driver last said it.
    pub(crate) wall_micros: u64,
    /// See [`crate::PartitionPlane::set_retention_clock`].
    pub(crate) retention_micros: Option<u64>,
    pub(crate) read_index: ReadIndex,
    /// See [`crate::PartitionPlane::set_logs_retention`].
    pub(crate) logs_retention: bool,
    /// See [`crate::PartitionPlane::set_logs_jumps`].
    pub(crate) logs_jumps: bool,
    /// Until this tick some group has the turn to shed gap batches.
    pub(crate) sheds_until: u64,
    /// See [`crate::PartitionPlane::set_prompt_retention`].
    pub(crate) prompt: BTreeSet<GroupId>,
    pub(crate) barriers: Barriers,
    /// See [`crate::PartitionPlane::set_eager_peers`].
    pub(crate) eager_peers: vsr::ReplicaSet,
    /// See [`crate::PartitionPlane::set_linked_elsewhere`].
    pub(crate) linked_elsewhere: vsr::ReplicaSet,
    /// See [`crate::PartitionPlane::heed_delays`].
    pub(crate) delays: vsr::Delays,
    /// See [`crate::PartitionPlane::limit_pipelines`].
    pub(crate) depth_max: u16,
    /// Peers that are not connected.
    pub(crate) absent: vsr::ReplicaSet,
    /// Peers that have shown on their present link that they keep checkpoints, and that they do
    /// not.
    pub(crate) current: vsr::ReplicaSet,
    pub(crate) older: vsr::ReplicaSet,
    /// See [`crate::PartitionPlane::set_vouching`].
    pub(crate) vouching: vsr::ReplicaSet,
    pub(crate) incarnations: Incarnations,
    pub(crate) repairs: repair::Budget,
    pub(crate) pulls: transfer::PullBudget,
    pub(crate) provider: transfer::Provider,
    pub(crate) pace: Pace,
    pub(crate) fingerprints: Fingerprints,
    pub(crate) overreach: Overreach,
    /// Bytes of prepares in the memory of all groups.
    pub(crate) resident_total: usize,
    /// Groups that ask to be quarantined and opened again without data.
    pub(crate) resets: Vec<(GroupId, Divergence)>,
    pub(crate) losses: Vec<Loss>,
    pub(crate) scrub: ScrubTotals,
    /// See [`crate::PartitionPlane::set_preallocating`].
    pub(crate) preallocating: BTreeSet<GroupId>,
    pub(crate) dormant: SharedFile<DormantViews>,
    pub(crate) registry: SharedFile<Known>,
    pub(crate) views: SharedFile<Views>,
    pub(crate) scratch: Scratch,
    tokens: u64,
}

/// Vectors reused from step to step, so that a step of an idle group allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    pub(crate) vsr: Vec<vsr::Output>,
    pub(crate) repair: Vec<repair::RepairOutput>,
    pub(crate) pull: Vec<transfer::PullOutput>,
    pub(crate) disk: Vec<DiskRequest>,
    pub(crate) confirmations: Confirmations,
}

impl Context {
    /// The node's cipher, for an operation that carries messages.
    pub(crate) fn cipher_for(&self, operation: Operation) -> Option<&dyn Cipher> {
        let cipher = self.options.cipher.as_ref()?;
        (operation == Operation::SendMessages).then(|| cipher.get())
    }

    pub(crate) fn new(config: Config, options: RecoveryOptions) -> Self {
        let identity = NodeIdentity {
            cluster: config.cluster,
            replica: config.replica,
            replica_count: config.replica_count,
        };
        let pulled = u32::try_from(config.limits.transfers_pulled_max).unwrap_or(u32::MAX);
        Self {
            identity,
            planes: 1,
            provider: transfer::Provider::new(provider_config(identity, &config.limits)),
            limits: config.limits,
            timers: config.timers,
            view_probe_attempts_max: config.view_probe_attempts_max,
            seed: config.seed,
            options,
            is_cut_off: false,
            is_disk_full: false,
            lacks_inodes: false,
            disk_pace: DiskPace::default(),
            debts: Debts::default(),
            out: Vec::new(),
            now: 0,
            wall_micros: 0,
            retention_micros: None,
            read_index: ReadIndex::default(),
            logs_retention: false,
            logs_jumps: false,
            sheds_until: 0,
            prompt: BTreeSet::new(),
            barriers: Barriers::default(),
            eager_peers: vsr::ReplicaSet::EMPTY,
            linked_elsewhere: vsr::ReplicaSet::EMPTY,
            delays: vsr::Delays::default(),
            depth_max: u16::MAX,
            absent: vsr::ReplicaSet::EMPTY,
            current: vsr::ReplicaSet::EMPTY,
            older: vsr::ReplicaSet::EMPTY,
            vouching: vsr::ReplicaSet::EMPTY,
            incarnations: Incarnations::default(),
            repairs: repair::Budget::new(REPAIRS_LIVE_MAX, REPAIRS_ARMED_MAX),
            pulls: transfer::PullBudget::new(pulled),
            pace: Pace::default(),
            fingerprints: Fingerprints::default(),
            overreach: Overreach::default(),
            resident_total: 0,
            resets: Vec::new(),
            losses: Vec::new(),
            scrub: ScrubTotals::default(),
            preallocating: BTreeSet::new(),
            dormant: SharedFile::new(identity),
            registry: SharedFile::new(identity),
            views: SharedFile::new(identity),
            scratch: Scratch::default(),
            tokens: 0,
        }
    }

    /// Takes this plane's part of the node's budgets, before it has groups.
    pub(crate) fn divide(&mut self, planes: usize) {
        let part = |whole: u32| whole.div_ceil(u32::try_from(planes).unwrap_or(u32::MAX));
        let limits = &mut self.limits;
        limits.transfers_served_max = limits.transfers_served_max.div_ceil(planes);
        limits.transfers_pulled_max = limits.transfers_pulled_max.div_ceil(planes);
        let largest_frame = limits.message_bytes_max.min(limits.park_bytes);
        limits.park_bytes = (limits.park_bytes / planes).max(largest_frame);
        let pulled = u32::try_from(limits.transfers_pulled_max).unwrap_or(u32::MAX);
        self.planes = planes;
        self.provider = transfer::Provider::new(provider_config(self.identity, limits));
        self.pulls = transfer::PullBudget::new(pulled);
        self.repairs = repair::Budget::new(part(REPAIRS_LIVE_MAX), part(REPAIRS_ARMED_MAX));
        self.pace = Pace::of(planes);
    }

    /// Whether other replicas exist.
    pub(crate) fn is_replicated(&self) -> bool {
        self.identity.replica_count > 1
    }

    /// Whether the disk is behind for another reason than a lack of space. A full disk holds back
    /// only sends: stored offsets and the markers of retention are what frees it.
    pub(crate) fn awaits_disk(&self) -> bool {
        self.disk_pace != DiskPace::KeepsUp && !self.is_disk_full
    }

    /// A token no request of this plane carried before.
    pub(crate) fn token(&mut self) -> u64 {
        self.tokens += 1;
        self.tokens
    }

    /// Submits `op` and returns its token.
    pub(crate) fn submit(&mut self, queue: QueueId, op: DiskOp) -> u64 {
        let token = self.token();
        self.out
            .push(Output::Disk(DiskRequest { queue, token, op }));
        token
    }

    /// Sends a frame of the group `spec`.
    pub(crate) fn send(&mut self, spec: &GroupSpec, to: ReplicaId, message: Message) {
        if self.barriers.admits(to, Some(spec)) {
            self.out.push(Output::Send { to, message });
        } else if !self.absent.contains(to) {
            self.barriers
                .hold(spec, to, message, self.limits.park_bytes);
        }
    }

    /// Whether the segments of a group also close by age and by the topic's size limit.
    pub(crate) fn rolls_early(&self, group: GroupId) -> bool {
        self.logs_retention && self.limits.retention_enabled && self.prompt.contains(&group)
    }

    pub(crate) fn refuse_poll(&mut self, token: u64) {
        let reply = PollReply::refused(status::NOT_ACCEPTED);
        self.out.push(Output::PollReply { token, reply });
    }

    pub(crate) fn halt(&mut self, group: GroupId, reason: Halt) {
        let reason = reason.to_string();
        self.out.push(Output::Halt { group, reason });
    }

    /// Forwards what a journal machine asked of the disk.
    pub(crate) fn pass_disk(&mut self) {
        self.out
            .extend(self.scratch.disk.drain(..).map(Output::Disk));
    }
}

/// Timers and sizes of the serving side of state transfers.
fn provider_config(identity: NodeIdentity, limits: &Limits) -> transfer::ProviderConfig {
    transfer::ProviderConfig {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count,
        limits: transfer::ProvideLimits {
            chunk_bytes: limits.transfer_chunk_bytes,
            idle_ticks: limits.repair_retry_ticks.saturating_mul(10),
            served_ticks: limits.repair_retry_ticks.saturating_mul(3),
            build_ticks: limits.repair_retry_ticks.saturating_mul(3),
            groups_served_max: u32::try_from(limits.transfers_served_max).unwrap_or(u32::MAX),
            hash_bytes_max: limits.transfer_hash_bytes,
            read_bytes: u32::try_from(limits.read_chunk_bytes).unwrap_or(u32::MAX),
            hash_reads: limits.transfer_hash_reads,
            block_bytes: limits.transfer_block_bytes,
            ..transfer::ProvideLimits::tiny()
        },
    }
}
