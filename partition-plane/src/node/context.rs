//! The state that all groups of a plane share: configuration, clocks, budgets, shared files, and
//! the outputs of the current call from the host.
//!
//! Groups keep no references to each other or to the plane. The plane passes this one value, named
//! `cx` everywhere, into each call.

use std::collections::BTreeMap;

use biplane_journal::{DiskOp, DiskPath, DiskRequest, QueueId};
use biplane_repair as repair;
use biplane_state_transfer as transfer;
use biplane_vsr as vsr;
use biplane_wire::{GroupId, Message, Operation, ReplicaId};

use super::cluster::barriers::Barriers;
use super::cluster::clock::MajorityClock;
use super::cluster::folder_owners::FolderOwners;
use super::cluster::incarnation_guard::IncarnationGuard;
use super::cluster::peers::Peers;
use super::cluster::read_index::ReadIndex;
use super::cluster::retention_policy::RetentionPolicy;
use super::cluster::topic_surveys::TopicSurveys;
use super::disk::queues::Queues;
use super::disk::state::DiskState;
use super::disk::write_backlog::PlaneBacklog;
use super::io::{Output, Outputs};
use super::limits::budgets::Budgets;
use super::limits::deferral_budget::DeferralBudget;
use super::problems::findings::Findings;
use super::problems::reasons::Halt;
use super::requests::fingerprints::Fingerprints;
use super::requests::refused_writes::RefusedWrites;
use super::shared_files::bundle::SharedFiles;
use super::shared_files::tail_log::{TailContext, TailLog};
use crate::config::cipher::Cipher;
use crate::config::limits::Limits;
use crate::config::options::RecoveryOptions;
use crate::config::spec::{Config, GroupSpec, NodeIdentity};
use crate::format::poll_reply::PollReply;
use crate::format::reply::SendReplyPool;
use crate::format::status;

/// The wake-up tick of a state machine that has nothing to do.
pub(crate) const NEVER: u64 = u64::MAX;

/// Returns the wake-up tick of a state machine that needs every tick while it is busy.
pub(crate) fn while_busy(is_busy: bool) -> u64 {
    if is_busy { 0 } else { NEVER }
}

/// Counts of a plane's work since its start. Divided by the sends, they show what a send costs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkCounts {
    /// How often the plane has given a group an input or a tick.
    pub group_visits: u64,
    /// How often a group has then run all of its state machines.
    pub settles: u64,
}

/// The shared state. The plane owns it, and a group borrows it for each call.
pub(crate) struct Context {
    /// The cluster's id, this node's replica id, and the number of replicas.
    pub(crate) identity: NodeIdentity,
    pub(crate) limits: Limits,
    pub(crate) timers: vsr::Timers,
    /// How often a restarted replica probes for the view before it takes part in elections.
    pub(crate) view_probe_attempts_max: u8,
    /// The seed for all jitter and nonces.
    pub(crate) seed: u64,
    /// The options for this start of the node, such as the cipher and the sync delay.
    pub(crate) options: RecoveryOptions,
    /// Whether the node has heard from no quorum for a heartbeat timeout.
    pub(crate) is_cut_off: bool,
    /// Whether the host accepts no more writes, because the node is stopping or frozen.
    pub(crate) is_closed_to_writes: bool,
    /// Whether the node has begun to stop.
    pub(crate) is_stopping: bool,
    /// Whether the host allows new records in the tail log.
    pub(crate) has_tail_log: bool,
    /// Whether the host allows references to placed batches in the prepare logs.
    pub(crate) places_batches: bool,
    /// Whether the plane records which files must exist, so that a restart notices a missing one
    /// ([`Features::file_records`](crate::Features::file_records)).
    pub(crate) lists_required_files: bool,
    /// Whether small synced writes may be marked as shared commits.
    pub(crate) shares_commits: bool,
    /// Whether a stop has put all shared commits in place, and has removed the redo files.
    pub(crate) are_commits_closed: bool,
    /// The latest writes that were refused, so that the sends that follow them are refused too.
    pub(crate) refused_writes: RefusedWrites,
    /// The outputs that the current call has produced for the host.
    pub(crate) out: Outputs,
    /// The number of ticks since the node started.
    pub(crate) now: u64,
    /// The wall clock in microseconds, as the host last reported it.
    pub(crate) wall_micros: u64,
    /// The value of [`Self::stamp_micros`] at the last tick.
    pub(crate) tick_micros: u64,
    /// The clocks of all nodes at the last tick. Timestamps follow the majority of them.
    pub(crate) clock: MajorityClock,
    /// Which peers are connected, and which features they support.
    pub(crate) peers: Peers,
    /// The disk's free space, whether it keeps up, and the write backlog.
    pub(crate) disk: DiskState,
    /// The shared files and the tail log.
    pub(crate) files: SharedFiles,
    /// The limits on concurrent repairs, state transfers, elections, splits of segments (to remove
    /// gap batches) and compactions of prepare logs.
    pub(crate) budgets: Budgets,
    /// Limits how many groups defer their flush, and schedules those flushes.
    pub(crate) deferrals: DeferralBudget,
    pub(crate) findings: Findings,
    /// The inputs of retention that come from the host, and not from a topic's options.
    pub(crate) retention: RetentionPolicy,
    pub(crate) surveys: TopicSurveys,
    /// Tracks whether the topic options are current, which retention must know before it deletes.
    pub(crate) read_index: ReadIndex,
    pub(crate) barriers: Barriers,
    /// Detects frames of another incarnation from peers that send no barriers.
    pub(crate) incarnation_guard: IncarnationGuard,
    /// What the `owner` file of each partition folder must say about its partition and history.
    pub(crate) folder_owners: FolderOwners,
    /// Serves state transfers to peers.
    pub(crate) transfer_provider: transfer::Provider,
    pub(crate) fingerprints: Fingerprints,
    /// The bytes of prepares that all groups together keep in memory.
    pub(crate) resident_total: usize,
    /// The bytes that each group has loaded from the disk or from parked frames, since the host
    /// last asked. The host cannot see this growth of memory in its inputs.
    pub(crate) loaded_bytes: BTreeMap<GroupId, usize>,
    /// The groups with a running conversion, and whether each had paused its writes at the last
    /// tick.
    pub(crate) converting: BTreeMap<GroupId, bool>,
    pub(crate) scratch: Scratch,
    pub(crate) work: WorkCounts,
    /// The last token that was issued.
    tokens: u64,
}

/// Buffers for the outputs of a group's state machines. They are reused, so that running an idle
/// group allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    pub(crate) vsr: Vec<vsr::Output>,
    pub(crate) repair: Vec<repair::RepairOutput>,
    pub(crate) pull: Vec<transfer::PullOutput>,
    pub(crate) disk: Vec<DiskRequest>,
    /// The pool of buffers for the replies to committed sends.
    pub(crate) send_replies: SendReplyPool,
}

impl Context {
    /// Returns the node's cipher, if it has one and the operation carries messages.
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
        Self {
            identity,
            transfer_provider: transfer::Provider::new(provider_config(identity, &config.limits)),
            budgets: Budgets::new(1, &config.limits),
            deferrals: DeferralBudget::new(&options, 1),
            limits: config.limits,
            timers: config.timers,
            view_probe_attempts_max: config.view_probe_attempts_max,
            seed: config.seed,
            options,
            is_cut_off: false,
            is_closed_to_writes: false,
            is_stopping: false,
            has_tail_log: false,
            places_batches: false,
            lists_required_files: false,
            shares_commits: false,
            are_commits_closed: false,
            refused_writes: RefusedWrites::default(),
            out: Vec::new(),
            now: 0,
            wall_micros: 0,
            tick_micros: 0,
            clock: MajorityClock::default(),
            peers: Peers::new(),
            disk: DiskState::default(),
            files: SharedFiles::new(identity),
            findings: Findings::default(),
            retention: RetentionPolicy::default(),
            surveys: TopicSurveys::default(),
            read_index: ReadIndex::default(),
            barriers: Barriers::default(),
            incarnation_guard: IncarnationGuard::default(),
            folder_owners: FolderOwners::default(),
            fingerprints: Fingerprints::default(),
            resident_total: 0,
            loaded_bytes: BTreeMap::new(),
            converting: BTreeMap::new(),
            scratch: Scratch::default(),
            work: WorkCounts::default(),
            tokens: 0,
        }
    }

    /// Reduces the budgets to this plane's part, on a node with several `planes`, one for each
    /// shard. The plane must have no groups yet.
    pub(crate) fn divide_budgets(&mut self, planes: usize) {
        let limits = &mut self.limits;
        limits.transfers_served_max = limits.transfers_served_max.div_ceil(planes);
        limits.transfers_pulled_max = limits.transfers_pulled_max.div_ceil(planes);
        // Each plane must still be able to park the largest frame.
        let largest_frame = limits.message_bytes_max.min(limits.park_bytes);
        limits.park_bytes = (limits.park_bytes / planes).max(largest_frame);
        self.transfer_provider = transfer::Provider::new(provider_config(self.identity, limits));
        self.budgets = Budgets::new(planes, limits);
        self.deferrals = DeferralBudget::new(&self.options, planes);
    }

    /// Calls the closure `step` with the tail log, the parts of this context that the log needs,
    /// and the plane's write backlog.
    pub(crate) fn with_tail_log(
        &mut self,
        step: impl FnOnce(&mut TailLog, &mut TailContext<'_>, &mut PlaneBacklog),
    ) {
        let mut tail_cx = TailContext {
            now: self.now,
            seed: self.seed,
            limits: &self.limits,
            options: &self.options,
            is_closed_to_writes: self.is_closed_to_writes,
            is_disk_full: self.disk.is_full,
            lists_required_files: self.lists_required_files,
            tokens: &mut self.tokens,
            out: &mut self.out,
        };
        step(
            &mut self.files.tail_log,
            &mut tail_cx,
            &mut self.disk.backlog,
        );
    }

    pub(crate) fn record_loaded(&mut self, group: GroupId, bytes: usize) {
        let loaded = self.loaded_bytes.entry(group).or_default();
        *loaded = loaded.saturating_add(bytes);
    }

    /// Returns the timestamp for a prepare that is created now.
    pub(crate) fn stamp_micros(&self) -> u64 {
        self.clock.stamp(self.wall_micros)
    }

    /// Whether the cluster has other nodes.
    pub(crate) fn has_peers(&self) -> bool {
        self.identity.replica_count > 1
    }

    /// Whether this node should leave its partitions to its peers, because a partition's first
    /// files have failed since this tick. The node then reports that work as its write backlog, so
    /// that its disk counts as stalled. Without a quorum of other nodes, that would only stop the
    /// partitions that work.
    pub(crate) fn should_withdraw(&self, failing_since: u64) -> bool {
        let nodes = self.identity.replica_count;
        let connected = (nodes - 1).saturating_sub(self.peers.disconnected().len());
        self.now - failing_since >= u64::from(self.timers.heartbeat)
            && connected >= biplane_vsr::Quorums::new(nodes).view_change
    }

    /// Returns a token that no earlier request of this plane has used.
    pub(crate) fn token(&mut self) -> u64 {
        self.tokens += 1;
        self.tokens
    }

    /// Returns a number for the name of a folder, which no earlier process is likely to have used.
    pub(crate) fn unique_number(&self) -> u64 {
        self.wall_micros.max(self.now)
    }

    /// Submits a disk request, and returns the token that its completion will carry.
    pub(crate) fn submit(&mut self, queue: QueueId, op: DiskOp) -> u64 {
        let token = self.token();
        self.out
            .push(Output::Disk(DiskRequest { queue, token, op }));
        token
    }

    /// Asks the host to compress a segment file, and returns the token of that request.
    pub(crate) fn compress(&mut self, queues: Queues, path: DiskPath) -> u64 {
        let (offset, len) = (0, 0);
        self.submit(queues.compression(), DiskOp::Read { path, offset, len })
    }

    /// Sends a frame of the group `spec`. If a connected peer does not know this incarnation of the
    /// group yet, the frame is queued or dropped.
    pub(crate) fn send(&mut self, spec: &GroupSpec, to: ReplicaId, message: Message) {
        if self.barriers.admits(to, Some(spec)) {
            self.out.push(Output::Send { to, message });
        } else if !self.peers.disconnected().contains(to) {
            self.barriers
                .enqueue(spec, to, message, self.limits.park_bytes);
        }
    }

    /// Whether the segments of a group also roll by age and by the topic's size limit, before they
    /// are full.
    pub(crate) fn rolls_early(&self, group: GroupId) -> bool {
        self.limits.retention_enabled && self.retention.rolls_early(group)
    }

    /// Answers a poll with `TransientNotAccepted`.
    pub(crate) fn refuse_poll(&mut self, token: u64) {
        let reply = PollReply::refused(status::NOT_ACCEPTED);
        self.out.push(Output::PollReply { token, reply });
    }

    /// Tells the host to stop the process, because `group` cannot continue.
    pub(crate) fn halt(&mut self, group: GroupId, reason: Halt) {
        let reason = reason.to_string();
        self.out.push(Output::Halt { group, reason });
    }

    /// Moves the disk requests that a state machine of the journal crate has made to the outputs.
    pub(crate) fn forward_disk_requests(&mut self) {
        self.out
            .extend(self.scratch.disk.drain(..).map(Output::Disk));
    }
}

/// Returns the timeouts and sizes for serving state transfers.
fn provider_config(identity: NodeIdentity, limits: &Limits) -> transfer::ProviderConfig {
    transfer::ProviderConfig {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count,
        limits: transfer::ProvideLimits {
            chunk_bytes: limits.transfer_chunk_bytes,
            // An offer expires after `idle_ticks` without a request, or `served_ticks` once it was
            // sent in full. A request waits `build_ticks` for its offer to be built.
            idle_ticks: limits.repair_retry_ticks.saturating_mul(10),
            served_ticks: limits.repair_retry_ticks.saturating_mul(3),
            build_ticks: limits.repair_retry_ticks.saturating_mul(3),
            groups_served_max: u32::try_from(limits.transfers_served_max).unwrap_or(u32::MAX),
            // These limit the hashing of artifacts for an offer, and the size of disk reads.
            hash_bytes_max: limits.transfer_hash_bytes,
            read_bytes: u32::try_from(limits.read_chunk_bytes).unwrap_or(u32::MAX),
            hash_reads: limits.transfer_hash_reads,
            block_bytes: limits.transfer_block_bytes,
        },
    }
}
