//! The sections and keys of the configuration file as the server reads them (chapter 09 section 5).
//!
//! These structs have no defaults: [`super::schema`] has the default and the meaning of every key,
//! and a file is merged with the defaults before it is deserialized.

mod listeners;

use std::collections::BTreeSet;

use biplane_metadata_plane::options::Durability;
use serde::Deserialize;

pub use self::listeners::{
    Http, HttpCors, HttpJwt, HttpTls, ListenerTls, Quic, QuicCertificate, Tcp, WebSocket,
};
use super::refusal::Sources;
use super::values::{ConfigDuration, ConfigSize, Secret};
use super::warning::Warning;

/// The whole file.
#[derive(Debug, Clone, Deserialize)]
pub struct Config {
    /// Data folder; created when missing.
    pub path: String,
    /// Files that are written anew at each boot.
    pub runtime: Runtime,
    /// Replica roster, timers and authentication.
    pub cluster: Cluster,
    /// Address reported to clients when clustering is off.
    pub node: NodeSection,
    /// Frame and queue limits of all connections.
    pub message_bus: MessageBus,
    /// Metadata plane limits.
    pub metadata: Metadata,
    /// Partition plane limits.
    pub partition: Partition,
    /// Client TCP listener.
    pub tcp: Tcp,
    /// Client WebSocket listener.
    pub websocket: WebSocket,
    /// Client QUIC listener.
    pub quic: Quic,
    /// REST API.
    pub http: Http,
    /// Stale client detection.
    pub heartbeat: Heartbeat,
    /// Consumer group timing.
    pub consumer_group: ConsumerGroup,
    /// Personal access tokens.
    pub personal_access_token: PersonalAccessToken,
    /// Retention of messages.
    pub data_maintenance: DataMaintenance,
    /// CPU use, shutdown timeouts, and Apache Iggy's queue sizes.
    pub sharding: Sharding,
    /// Log output.
    pub logging: Logging,
    /// Export of logs and traces.
    pub telemetry: Telemetry,
    /// Encryption at rest.
    pub encryption: Encryption,
    /// Apache Iggy's memory pool, which has no effect here.
    pub memory_pool: MemoryPool,
    /// All keys with the values in effect, without secrets, for display and for saving.
    #[serde(skip)]
    pub effective: toml::Table,
    /// Warnings for the operator, which do not prevent a boot.
    #[serde(skip)]
    pub warnings: Vec<Warning>,
    #[serde(skip)]
    pub(super) sources: Sources,
}

/// `[runtime]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Runtime {
    /// Folder under `path`, emptied at each boot.
    pub path: String,
}

/// `[cluster]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Cluster {
    /// Whether the node is part of a cluster. If not, it has no listener for replicas.
    pub enabled: bool,
    /// The cluster's name, from which the cluster id is hashed.
    pub name: String,
    /// A backup that heard nothing for this long starts an election.
    pub heartbeat_timeout: ConfigDuration,
    /// Period of the primary's Commit broadcast.
    pub commit_broadcast_interval: ConfigDuration,
    /// Delay before an unacknowledged prepare is first sent again.
    pub prepare_retransmit_interval: ConfigDuration,
    /// Interval at which StartViewChange and DoViewChange are sent again.
    pub view_change_retransmit_interval: ConfigDuration,
    /// A view change that takes longer moves to the next view.
    pub view_change_status_timeout: ConfigDuration,
    /// Period of RequestStartView probes.
    pub request_start_view_retransmit_interval: ConfigDuration,
    /// Unanswered probes after which a recovering replica starts an election.
    pub view_probe_attempts_max: u32,
    /// Time without progress after which a repair request is repeated.
    pub repair_retry_interval: ConfigDuration,
    /// How long a gap must last before it is repaired.
    pub repair_gap_debounce_interval: ConfigDuration,
    /// Prepares per repair chunk.
    pub repair_chunk_max: usize,
    /// The process exits when a superblock cannot be written for this long; zero: never.
    pub superblock_wedged_fatal_timeout: ConfigDuration,
    /// Shared secret authentication of replicas.
    pub auth: ClusterAuth,
    /// TLS between replicas.
    pub tls: ClusterTls,
    /// The roster.
    pub nodes: Vec<RosterNode>,
    /// Empty nodes form a cluster only when all nodes are present.
    pub first_boot_waits_for_all_nodes: bool,
    /// IP address of the listener for replicas, in place of the one in the roster.
    pub replica_bind_ip: Option<String>,
    /// A load balancer in front of the nodes.
    #[serde(default)]
    pub front: ClusterFront,
}

/// `[cluster.front]`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ClusterFront {
    /// IP address or host name of the load balancer.
    pub host: Option<String>,
    /// Its ports.
    pub ports: FrontPorts,
}

/// `[cluster.front.ports]`. A missing port reads 0 (transport not carried).
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub struct FrontPorts {
    /// Port for TCP clients.
    pub tcp: u16,
    /// Port for WebSocket clients.
    pub websocket: u16,
    /// Port for QUIC clients.
    pub quic: u16,
}

/// `[cluster.auth]`.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct ClusterAuth {
    /// Require the keyed MAC handshake.
    pub enabled: bool,
    /// The secret that signs and verifies handshakes.
    pub shared_secret: Secret,
    /// A second secret that is accepted during a rotation, and never signs.
    pub previous_shared_secret: Secret,
}

/// `[cluster.tls]`.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct ClusterTls {
    /// TLS 1.3 between replicas; needs `cluster.auth.enabled`.
    pub enabled: bool,
    /// Generate a certificate at boot instead of reading files.
    pub self_signed: bool,
    /// Path of the certificate chain, in PEM format.
    pub cert_file: String,
    /// Path of the private key, in PEM format.
    pub key_file: String,
    /// Path of the root certificates that a connecting node trusts, in PEM format.
    pub ca_file: String,
}

impl ClusterTls {
    /// True when any of the files is named.
    pub fn names_a_file(&self) -> bool {
        [&self.cert_file, &self.key_file, &self.ca_file]
            .iter()
            .any(|file| !file.trim().is_empty())
    }
}

/// One `[[cluster.nodes]]` entry.
#[derive(Debug, Clone, Deserialize)]
pub struct RosterNode {
    /// Unique name, shown in cluster metadata.
    pub name: String,
    /// IP address or host name that replicas dial. Clients get it if none is advertised.
    pub ip: String,
    /// The node's unique replica id, counted from 0.
    pub replica_id: u8,
    /// Ports of every transport.
    pub ports: Ports,
    /// Address reported to clients.
    #[serde(default)]
    pub advertised_address: Option<String>,
    /// Addresses reported to clients, chosen by the network of the client.
    #[serde(default)]
    pub advertised_addresses: Vec<AdvertisedAddress>,
}

/// One selector of `advertised_addresses`.
#[derive(Debug, Clone, Deserialize)]
pub struct AdvertisedAddress {
    /// Network of the client.
    pub client_cidr: String,
    /// Address for clients of that network.
    pub address: String,
}

/// Ports of a roster entry. A missing optional port reads 0 (transport absent).
#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub struct Ports {
    /// Port for TCP clients.
    pub tcp: u16,
    /// Port for the other replicas.
    pub tcp_replica: u16,
    /// Port for QUIC clients.
    #[serde(default)]
    pub quic: u16,
    /// Port of the HTTP API.
    #[serde(default)]
    pub http: u16,
    /// Port for WebSocket clients.
    #[serde(default)]
    pub websocket: u16,
}

/// `[node]`.
#[derive(Debug, Clone, Deserialize)]
pub struct NodeSection {
    /// Address reported to clients when clustering is off.
    pub advertised_address: Option<String>,
    /// Start although listeners or links beyond loopback are unprotected.
    pub insecure_network: bool,
    /// Memory that clients can take; `None` leaves it to the cgroup or the host.
    pub memory_budget: Option<ConfigSize>,
    /// Maximum number of client connections.
    pub connections_max: usize,
    /// A connection that has not logged in is closed after this long.
    pub login_timeout: ConfigDuration,
    /// Highest feature level that the cluster may reach.
    pub feature_level_max: Option<u8>,
}

/// `[message_bus]`.
#[derive(Debug, Clone, Deserialize)]
pub struct MessageBus {
    /// Frames per vectored write.
    pub max_batch: usize,
    /// Largest accepted frame, inclusive.
    pub max_message_size: ConfigSize,
    /// Queue length in frames: per client connection, and per group on a replica connection.
    pub peer_queue_capacity: usize,
    /// Longest pause between attempts to connect to a peer; also the connect timeout (1 to 3 s).
    pub reconnect_period: ConfigDuration,
    /// Drain time of a lost connection.
    pub close_peer_timeout: ConfigDuration,
    /// Time to close a connection in an orderly way.
    pub close_grace: ConfigDuration,
    /// Timeout of a replica's handshake, and of a client's TLS or WebSocket handshake.
    pub handshake_grace: ConfigDuration,
}

/// `[metadata]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Metadata {
    /// Maximum number of prepares in flight.
    pub prepare_queue_depth: usize,
    /// Journal capacity in prepares.
    pub journal_slots: usize,
    /// Maximum number of client sessions; must be equal on every node.
    pub clients_table_max: usize,
}

/// `[partition]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Partition {
    /// Prepares in flight per partition.
    pub prepare_queue_depth: usize,
    /// Verify batches read from disk.
    pub validate_checksum: bool,
    /// Maximum size of the prepare log of a `persisted` partition.
    pub wal_bytes_max: ConfigSize,
    /// Producers remembered per partition.
    pub dedup_clients_max: usize,
    /// Maximum number of consumer offsets per partition, for each kind of offset.
    pub consumer_offsets_max: usize,
    /// Offsets that a node without peers reserves on disk, so that a crash reuses none.
    pub offset_reservation_lease: u64,
    /// Flushed prepares kept for repair.
    pub evicted_ring_capacity: usize,
    /// Bytes of flushed prepares kept for repair.
    pub evicted_ring_bytes_max: ConfigSize,
    /// Limits the state transfers served at once to this size divided by 48 MiB (at least one).
    pub transfer_served_cache_bytes_max: ConfigSize,
    /// Maximum size of one artifact of a state transfer, such as a segment.
    pub transfer_artifact_bytes_max: ConfigSize,
    /// Durability of new topics: `persisted` or `replicated`.
    pub default_durability: String,
    /// Time before `replicated` topics that have not opted out convert to `persisted`.
    pub conversion_delay: ConfigDuration,
    /// Longest time that a committed message stays in memory only.
    pub flush_delay: ConfigDuration,
    /// Longest time that a written message of a `replicated` topic stays unsynced.
    pub sync_delay: ConfigDuration,
    /// With less free space the node takes no messages; `None` derives it from the file system.
    pub min_free_space: Option<ConfigSize>,
    /// Bytes of segments that are verified in the background each second.
    pub scrub_rate: ConfigSize,
    /// Least time between the starts of two passes of that scrub.
    pub scrub_interval: ConfigDuration,
    /// Compress sealed segments in the background.
    pub compress: bool,
}

impl Partition {
    /// The parsed `default_durability`. A value that was not validated counts as `persisted`.
    pub fn durability_of_new_topics(&self) -> Durability {
        Durability::from_name(&self.default_durability).unwrap_or(Durability::Persisted)
    }
}

/// `[heartbeat]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Heartbeat {
    /// Evict members of consumer groups that send no heartbeats.
    pub enabled: bool,
    /// Expected interval of heartbeats. A client is stale after 1.2 times this.
    pub interval: ConfigDuration,
}

/// `[consumer_group]`.
#[derive(Debug, Clone, Deserialize)]
pub struct ConsumerGroup {
    /// A cooperative revocation is forced after this.
    pub rebalancing_timeout: ConfigDuration,
}

/// `[personal_access_token]`.
#[derive(Debug, Clone, Deserialize)]
pub struct PersonalAccessToken {
    /// Maximum number of tokens per user.
    pub max_tokens_per_user: u32,
    /// Expired token removal.
    pub cleaner: TokenCleaner,
}

/// `[personal_access_token.cleaner]`.
#[derive(Debug, Clone, Deserialize)]
pub struct TokenCleaner {
    /// Remove expired tokens.
    pub enabled: bool,
    /// Interval of the check.
    pub interval: ConfigDuration,
}

/// `[data_maintenance]`.
#[derive(Debug, Clone, Deserialize)]
pub struct DataMaintenance {
    /// Retention of sealed segments.
    pub messages: MessagesCleaner,
}

/// `[data_maintenance.messages]`.
#[derive(Debug, Clone, Deserialize)]
pub struct MessagesCleaner {
    /// Run retention.
    pub cleaner_enabled: bool,
    /// Period of retention.
    pub interval: ConfigDuration,
}

/// `[sharding]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Sharding {
    /// The CPUs for shards.
    pub cpu_allocation: String,
    /// Length of a queue between the shards of Apache Iggy; no effect here.
    pub inbox_capacity: usize,
    /// Length of a reply queue between the shards of Apache Iggy; no effect here.
    pub reply_inbox_capacity: usize,
    /// Time allowed at shutdown for flushing committed data.
    pub shutdown_drain_timeout: ConfigDuration,
    /// Polling interval within `shutdown_drain_timeout`.
    pub shutdown_poll_interval: ConfigDuration,
    /// Maximum duration of a shutdown, after which the process exits.
    pub shutdown_join_timeout: ConfigDuration,
    /// Interval of the check for partitions that should be open.
    pub reconcile_periodic_interval: ConfigDuration,
    /// Bind the thread of each shard to one CPU.
    pub pin_cores: bool,
}

/// `[logging]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Logging {
    /// Folder under `path`.
    pub path: String,
    /// Log filter; `RUST_LOG` takes precedence.
    pub level: String,
    /// Write log files in addition to standard error.
    pub file_enabled: bool,
    /// Size at which a new file is begun; zero is no limit.
    pub max_file_size: ConfigSize,
    /// Size of all files; zero is no limit. The default shrinks to 5 % of a small file system.
    pub max_total_size: ConfigSize,
    /// Interval of the check of ages and sizes.
    pub rotation_check_interval: ConfigDuration,
    /// Age at which a file is removed.
    pub retention: ConfigDuration,
}

/// `[telemetry]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Telemetry {
    /// Export logs and traces.
    pub enabled: bool,
    /// `service.name` of exported records.
    pub service_name: String,
    /// Where logs go.
    pub logs: Signal,
    /// Where traces go.
    pub traces: Signal,
}

/// `[telemetry.logs]` and `[telemetry.traces]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Signal {
    /// `http`, or `grpc`, which exports nothing.
    pub transport: String,
    /// URL of the collector.
    pub endpoint: String,
}

/// `[encryption]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Encryption {
    /// Payloads and user headers are stored encrypted; see [`Config::for_node`] for the key.
    pub enabled: bool,
    /// Fingerprints of keys that were used, and that the node may start without.
    #[serde(default)]
    pub retired_keys: BTreeSet<String>,
}

/// `[memory_pool]`: checked, without effect.
#[derive(Debug, Clone, Deserialize)]
pub struct MemoryPool {
    /// Whether Apache Iggy would use the pool.
    pub enabled: bool,
    /// Total size of the pool.
    pub size: ConfigSize,
    /// Buffers per bucket.
    pub bucket_capacity: u64,
}
