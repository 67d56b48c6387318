//! Translates the server's configuration into the settings that the core and its planes are opened
//! with. The server and the simulator share this code, so both run with the same limits and timers.

use biplane_journal::GroupCommitConfig;
use biplane_metadata_plane as metadata;
use biplane_metadata_plane::options::Durability;
use biplane_partition_plane as partition;
use biplane_state_transfer::{CHUNK_BYTES_MAX, CHUNK_PIECES_MAX};
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

use super::agreement::{Password, Settings};
use super::level::Level;
use super::used_keys::OtherKeys;
use crate::config::{Config, Identity};

/// The server version that clients are told.
pub const SERVER_VERSION: &str = "0.9.0";
/// That version as the reply to the client request `GetStats` encodes it: major * 1,000,000 + minor
/// * 1,000 + patch.
pub(super) const SERVER_VERSION_NUMBER: u32 = 9_000;
/// Verifying this many bytes of small messages takes about as long as lending a shard to another
/// thread.
const SHARD_JOB_BYTES_MIN: usize = 64 << 10;
/// How long a partition may defer a small flush.
const FLUSH_DEFERRAL_TICKS: u64 = ticks_from_secs(120);
/// The shortest time for which a hole in the log must last before its repair starts.
const GAP_DEBOUNCE_TICKS_MIN: u32 = ticks_from_millis(500) as u32;

/// What a core is opened with. A simulator may shrink limits and timers.
#[derive(Debug)]
pub struct Setup {
    /// The settings of the core itself.
    pub policy: Policy,
    /// The settings of the metadata plane.
    pub metadata: metadata::Config,
    /// How the metadata plane starts.
    pub metadata_options: metadata::BootOptions,
    /// The settings of the partition plane.
    pub partitions: partition::Config,
    /// How partitions start. The driver sets `stopped_cleanly` when the previous process ended
    /// with a clean [`Output::Stopped`](super::Output::Stopped).
    pub partition_options: partition::RecoveryOptions,
    /// The settings of the redo files, by which the writes of all partitions share syncs (a group
    /// commit).
    pub commit: GroupCommitConfig,
    /// Whether the file system needs no free space to overwrite a file. Shared commits rely on that
    /// when the disk is full.
    pub overwrites_in_place: bool,
    /// Whether the node uses shared commits. Only `Core::boot`, which replays them, sets it.
    pub(super) shares_commits: bool,
    /// The commits of the last run, if `Core::boot` could neither apply nor save them.
    pub(super) unfinished_replay: Option<partition::CommitReplay>,
    /// The disk space that the driver releases when the disk is full.
    pub reserve_bytes: u64,
    /// The number of shards among which the partitions are divided, 1 to
    /// [`SHARDS_MAX`](super::SHARDS_MAX). It may differ at every start.
    pub shards: usize,
    /// The amount of work, in bytes of batches, at which a shard is lent to another thread.
    pub shard_job_bytes_min: usize,
    /// The initial tick count. It lets a simulated node begin where a real one is after years.
    pub first_tick: u64,
    /// The memory budget, if [`Setup::limit_memory`] has set one.
    pub(super) memory: Option<super::Shares>,
    /// The settings that the node compares with those of its peers.
    pub(super) reported_settings: Settings,
    /// The encryption keys other than the one that encrypts.
    pub(super) other_keys: OtherKeys,
    /// The root password that the node was started with.
    pub(super) root_password: Option<Password>,
}

/// The settings that belong to no plane.
#[derive(Debug)]
pub struct Policy {
    /// This node's replica id, and the roster.
    pub identity: Identity,
    /// The most access tokens per user.
    pub tokens_max: usize,
    /// Ticks between the heartbeats of a client.
    pub heartbeat_ticks: u64,
    /// Whether a consumer group member that sends no heartbeats is evicted.
    pub evicts_silent_members: bool,
    /// Microseconds after which a consumer group member loses a partition that it has not released.
    pub rebalance_micros: u64,
    /// Ticks for which a read waits for this node's metadata to reach what its client has seen.
    pub catch_up_ticks: u64,
    /// The ticks that a graceful stop may take.
    pub stop_ticks: u64,
    /// Divides the size limits of segments and topics, so that a simulation reaches them. It is 1
    /// in the server.
    pub size_divisor: u64,
    /// With more partitions than this, heartbeats are coalesced: the node's reports replace ("vouch
    /// for") most heartbeats of idle partitions.
    pub vouches_above: usize,
    /// The ticks for which the node announces an automatic conversion before it agrees to it.
    pub conversion_delay_ticks: u64,
    /// `cluster.front`: the address of a load balancer, which clients of the binary protocol are
    /// told as the address of every node.
    pub(crate) shared_address: Option<crate::config::Front>,
    /// Whether messages are encrypted at rest.
    pub(crate) is_encrypted: bool,
    /// Whether the data folder is on a file system without a disk, such as a tmpfs.
    pub is_folder_in_memory: bool,
}

/// What a node learns from its machine, and not from its configuration.
pub struct Host {
    /// The memory budget.
    pub memory: super::Shares,
    /// The number of shards.
    pub shards: usize,
    /// Changes whenever unsynced writes may have been lost from the page cache. 0 means unknown.
    pub page_cache_id: u64,
    /// The cipher for encryption at rest.
    pub cipher: Option<partition::cipher::SharedCipher>,
    /// A value that identifies the cipher's key, so that nodes can compare their keys.
    pub key_fingerprint: Option<String>,
    pub other_keys: OtherKeys,
    /// The root password that the node was started with.
    pub root_password: Option<String>,
    /// Random numbers, which must be new at every start.
    pub random: [u64; 4],
}

impl Host {
    /// Describes a machine with one shard, no cipher, and an unknown page cache.
    pub fn new(memory: super::Shares, random: [u64; 4]) -> Self {
        Self {
            memory,
            shards: 1,
            page_cache_id: 0,
            cipher: None,
            key_fingerprint: None,
            other_keys: OtherKeys::default(),
            root_password: None,
            random,
        }
    }
}

impl Setup {
    /// Builds the full setup of a server. [`Core::boot`](super::Core::boot) adds what the small
    /// files in its data folder record, such as a clean stop.
    pub fn of_node(
        config: &Config,
        identity: Identity,
        root: metadata::RootUser,
        host: Host,
    ) -> Self {
        let mut setup = Self::new(config, identity, root, host.random);
        setup.limit_memory(host.memory);
        setup.shards = host.shards;
        setup.reported_settings.key = host.key_fingerprint;
        setup.reported_settings.previous_keys = host.other_keys.previous.clone();
        setup.other_keys = host.other_keys;
        setup.root_password = host.root_password.map(|it| Password(it.into()));
        let options = &mut setup.partition_options;
        setup.policy.is_encrypted = host.cipher.is_some();
        options.cipher = host.cipher;
        options.page_cache_id = host.page_cache_id;
        options.hold_ticks = FLUSH_DEFERRAL_TICKS;
        options.offset_lease = config.partition.offset_reservation_lease;
        options.scrub_bytes_per_second = config.partition.scrub_rate.0;
        options.scrub_interval_ticks = config.partition.scrub_interval.ticks().into();
        setup
    }

    /// Builds a setup without a memory budget, offset lease, scrub or deferred flushes. `random`
    /// must be new at every start.
    pub fn new(
        config: &Config,
        identity: Identity,
        root: metadata::RootUser,
        random: [u64; 4],
    ) -> Self {
        /// The number of the primary's heartbeat (`Commit`) intervals for which a read waits until
        /// the metadata has caught up (spec chapter 07 section 7.1).
        const CATCH_UP_INTERVALS: u64 = 6;
        let [seed, high, low, salt] = random;
        let incarnation = u128::from(high) << 64 | u128::from(low) | 1;
        let mut metadata_options = metadata::BootOptions::default();
        metadata_options.first_boot_waits_for_all = config.cluster.first_boot_waits_for_all_nodes;
        metadata_options.replicated_by_default =
            config.partition.durability_of_new_topics() == Durability::Replicated;
        let mut partition_options = partition::RecoveryOptions::default();
        partition_options.sync_delay_ticks = config.partition.sync_delay.ticks().into();
        partition_options.has_group_commit = true;
        partition_options.offset_lease = 0;
        partition_options.scrub_bytes_per_second = 0;
        partition_options.compresses = config.partition.compress;
        let rebalance = config.consumer_group.rebalancing_timeout.0.as_micros();
        let commit_ticks = u64::from(config.cluster.commit_broadcast_interval.ticks());
        Self {
            metadata: metadata_config(config, &identity, root, incarnation, seed),
            metadata_options,
            partitions: partition_config(config, &identity, seed ^ 1),
            partition_options,
            commit: GroupCommitConfig::new(salt),
            overwrites_in_place: true,
            shares_commits: false,
            unfinished_replay: None,
            reserve_bytes: u64::MAX,
            shards: 1,
            shard_job_bytes_min: SHARD_JOB_BYTES_MIN,
            first_tick: 0,
            memory: None,
            reported_settings: reported_keys(config),
            other_keys: OtherKeys::default(),
            root_password: None,
            policy: Policy {
                identity,
                tokens_max: config.personal_access_token.max_tokens_per_user as usize,
                heartbeat_ticks: config.heartbeat.interval.ticks().into(),
                evicts_silent_members: config.heartbeat.enabled,
                rebalance_micros: narrow(rebalance, u64::MAX),
                catch_up_ticks: commit_ticks * CATCH_UP_INTERVALS,
                stop_ticks: config.sharding.shutdown_drain_timeout.ticks().into(),
                size_divisor: 1,
                vouches_above: 64,
                conversion_delay_ticks: config.partition.conversion_delay.ticks().into(),
                shared_address: config.front(),
                is_encrypted: false,
                is_folder_in_memory: false,
            },
        }
    }
}

/// Returns the configuration keys that a node reports. A node warns if a peer's limits differ.
fn reported_keys(config: &Config) -> Settings {
    let metadata = &config.metadata;
    let partition = &config.partition;
    let limits = [
        (
            "message_bus.max_message_size",
            config.message_bus.max_message_size.as_usize(),
        ),
        ("metadata.prepare_queue_depth", metadata.prepare_queue_depth),
        ("metadata.clients_table_max", metadata.clients_table_max),
        (Settings::PIPELINE_DEPTH, partition.prepare_queue_depth),
        ("partition.dedup_clients_max", partition.dedup_clients_max),
    ];
    Settings {
        limits: limits
            .map(|(key, value)| (key.to_owned(), value as u64))
            .into(),
        level_max: config.node.feature_level_max.map(Level),
        compresses: partition.compress,
        persists: config.partition.durability_of_new_topics() == Durability::Persisted,
        ..Settings::default()
    }
}

pub fn message_size_max(config: &Config) -> u32 {
    u32::try_from(config.message_bus.max_message_size.0).unwrap_or(u32::MAX)
}

fn replica_timers(config: &Config) -> biplane_vsr::Timers {
    let cluster = &config.cluster;
    biplane_vsr::Timers {
        prepare: cluster.prepare_retransmit_interval.ticks(),
        commit: cluster.commit_broadcast_interval.ticks(),
        commit_idle: cluster.commit_broadcast_interval.ticks(),
        heartbeat: cluster.heartbeat_timeout.ticks(),
        view_change_retransmit: cluster.view_change_retransmit_interval.ticks(),
        view_change_status: cluster.view_change_status_timeout.ticks(),
        request_start_view: cluster.request_start_view_retransmit_interval.ticks(),
    }
}

fn metadata_config(
    config: &Config,
    identity: &Identity,
    root: metadata::RootUser,
    incarnation: u128,
    seed: u64,
) -> metadata::Config {
    let cluster = &config.cluster;
    // The node stops if it cannot write its superblock for this long.
    let wedged = cluster.superblock_wedged_fatal_timeout;
    let tokens = &config.personal_access_token.cleaner;
    metadata::Config {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count(),
        root,
        limits: metadata::Limits {
            journal_slots: config.metadata.journal_slots as u64,
            prepare_queue_depth: narrow(config.metadata.prepare_queue_depth, u16::MAX),
            clients_table_max: narrow(config.metadata.clients_table_max, u32::MAX),
            frame_bytes_max: message_size_max(config),
            repair_chunk_max: narrow(cluster.repair_chunk_max, u32::MAX),
            view_probe_attempts_max: narrow(cluster.view_probe_attempts_max, u8::MAX),
        },
        timers: metadata::Timers {
            replica: replica_timers(config),
            repair_retry_ticks: cluster.repair_retry_interval.ticks(),
            repair_gap_debounce_ticks: cluster
                .repair_gap_debounce_interval
                .ticks()
                .max(GAP_DEBOUNCE_TICKS_MIN),
            superblock_stuck_ticks: if wedged.0.is_zero() {
                0
            } else {
                wedged.ticks()
            },
            token_cleaner_ticks: if tokens.enabled {
                tokens.interval.ticks()
            } else {
                0
            },
            ..metadata::Timers::default()
        },
        incarnation,
        seed,
    }
}

fn partition_config(config: &Config, identity: &Identity, seed: u64) -> partition::Config {
    let section = &config.partition;
    let cluster = &config.cluster;
    partition::Config {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count(),
        limits: partition::Limits {
            prepare_queue_depth: section.prepare_queue_depth,
            // This ring buffer caches flushed prepares, and is unrelated to the replication ring.
            ring_entries: section.evicted_ring_capacity,
            ring_bytes: section.evicted_ring_bytes_max.as_usize(),
            dedup_clients_max: section.dedup_clients_max,
            consumer_offsets_max: section.consumer_offsets_max,
            validate_checksum: section.validate_checksum,
            flush_delay_ticks: config.partition.flush_delay.ticks().into(),
            wal_bytes_max: section.wal_bytes_max.0,
            message_bytes_max: config.message_bus.max_message_size.as_usize(),
            transfer_artifact_bytes_max: section.transfer_artifact_bytes_max.0,
            transfers_served_max: transfers_served(config),
            // Despite the name, nothing is reconciled: a parked write is refused after several
            // periods of this length.
            reconcile_ticks: config.sharding.reconcile_periodic_interval.ticks().into(),
            repair_chunk_max: cluster.repair_chunk_max,
            repair_retry_ticks: cluster.repair_retry_interval.ticks(),
            repair_gap_debounce_ticks: cluster
                .repair_gap_debounce_interval
                .ticks()
                .max(GAP_DEBOUNCE_TICKS_MIN),
            retention_ticks: config.data_maintenance.messages.interval.ticks().into(),
            retention_enabled: config.data_maintenance.messages.cleaner_enabled,
            ..partition::Limits::default()
        },
        timers: replica_timers(config).sparing(),
        view_probe_attempts_max: narrow(cluster.view_probe_attempts_max, u8::MAX),
        seed,
    }
}

/// Returns how many state transfers may be served at once (spec chapter 09 section 5.10). Each
/// keeps the chunk in transit and the next two in memory. A chunk joins up to `CHUNK_PIECES_MAX`
/// pieces of `CHUNK_BYTES_MAX`.
fn transfers_served(config: &Config) -> usize {
    const TRANSFER_BYTES: u64 = 3 * CHUNK_BYTES_MAX as u64 * CHUNK_PIECES_MAX as u64;
    let slots = config.partition.transfer_served_cache_bytes_max.0 / TRANSFER_BYTES;
    usize::try_from(slots).unwrap_or(usize::MAX).max(1)
}

/// Converts to a narrower type. Validated values fit, and anything else becomes `max`.
fn narrow<T, N: TryFrom<T>>(value: T, max: N) -> N {
    N::try_from(value).unwrap_or(max)
}
