//! Every key of the configuration file: its type, its default, whether it has an effect here, and
//! what it is for (chapter 09 section 5).
//!
//! This table is the one source of defaults, of the names of environment variables, of the file
//! that `biplane config example` prints, and of what counts as an unknown key. Rules between and
//! within values are in [`super::validate`].

mod front;
mod operation;
mod removed;
mod transports;

pub(super) use removed::REMOVED;

/// What a value must look like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A string.
    Text,
    /// A string that is never shown.
    Secret,
    /// An array of such strings.
    Secrets,
    /// `true` or `false`.
    Flag,
    /// An integer from 0 to the given maximum.
    Whole(u64),
    /// A string such as `"5s"`.
    Duration,
    /// A string such as `"64 MiB"`; an environment variable may hold a bare number.
    Size,
    /// An array of strings.
    Texts,
    /// `"all"`, a number, a range or a NUMA form (chapter 09 section 4.4).
    CpuAllocation,
    /// A duration of at most `u32::MAX` seconds, or a word (chapter 09 section 4.3).
    Expiry,
}

impl Kind {
    pub(super) fn is_secret(self) -> bool {
        matches!(self, Self::Secret | Self::Secrets)
    }
}

/// What a key does in this server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The key has the effect that its description gives.
    Honoured,
    /// The key is validated and has no effect: it tunes a part that only Apache Iggy has.
    Ignored,
}

/// One key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    /// Dotted path; `[]` stands for an index.
    pub(super) path: &'static str,
    /// Type.
    pub(super) kind: Kind,
    /// The default as text; empty if the key has none.
    pub(super) default: &'static str,
    /// Effect.
    pub(super) effect: Effect,
    /// Must be in every entry of its array.
    pub(super) mandatory: bool,
    /// What it is for, in one line.
    pub(super) about: &'static str,
}

const fn key(path: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Key {
    Key {
        path,
        kind,
        default,
        effect: Effect::Honoured,
        mandatory: false,
        about,
    }
}

impl Key {
    const fn ignored(mut self) -> Self {
        self.effect = Effect::Ignored;
        self
    }

    const fn mandatory(mut self) -> Self {
        self.mandatory = true;
        self
    }

    /// The array this key's entry belongs to, and the rest of the path.
    pub(super) fn entry(&self) -> Option<(&'static str, &'static str)> {
        self.path.rsplit_once("[].")
    }
}

use Kind::{Duration, Flag, Secret, Size, Text, Whole};

const U8: Kind = Whole(u8::MAX as u64);
const U16: Kind = Whole(u16::MAX as u64);
const U32: Kind = Whole(u32::MAX as u64);
/// TOML has signed numbers only.
const U64: Kind = Whole(i64::MAX as u64);

const CORE: &[Key] = &[
    key(
        "path",
        Text,
        "\"local_data\"",
        "data folder; created when missing",
    ),
    key(
        "runtime.path",
        Text,
        "\"runtime\"",
        "folder under `path`, emptied at each boot; holds current_config.toml",
    ),
    key(
        "cluster.enabled",
        Flag,
        "false",
        "replicate with the nodes of the roster",
    ),
    key(
        "cluster.name",
        Text,
        "\"iggy-cluster\"",
        "equal on all nodes; part of the identity on disk",
    ),
    key(
        "cluster.heartbeat_timeout",
        Duration,
        "\"5s\"",
        "a backup that hears nothing from the primary for this long starts a view change; at least \
         2s and 4 x commit_broadcast_interval",
    ),
    key(
        "cluster.commit_broadcast_interval",
        Duration,
        "\"500ms\"",
        "interval between Commit messages of a primary",
    ),
    key(
        "cluster.prepare_retransmit_interval",
        Duration,
        "\"250ms\"",
        "retransmit interval of an unacknowledged prepare",
    ),
    key(
        "cluster.view_change_retransmit_interval",
        Duration,
        "\"500ms\"",
        "retransmit interval of view change messages",
    ),
    key(
        "cluster.view_change_status_timeout",
        Duration,
        "\"5s\"",
        "a view change that takes longer moves to the next view; at least 4 x \
         view_change_retransmit_interval",
    ),
    key(
        "cluster.request_start_view_retransmit_interval",
        Duration,
        "\"1s\"",
        "retransmit interval of RequestStartView",
    ),
    key(
        "cluster.view_probe_attempts_max",
        U32,
        "5",
        "RequestStartView attempts before the node starts a view change, 1..=100",
    ),
    key(
        "cluster.repair_retry_interval",
        Duration,
        "\"1s\"",
        "retry interval of a repair or state transfer without progress",
    ),
    key(
        "cluster.repair_gap_debounce_interval",
        Duration,
        "\"1s\"",
        "a gap in the log is repaired once it has lasted this long, and 500 ms at least",
    ),
    key(
        "cluster.repair_chunk_max",
        U64,
        "128",
        "prepares per repair response, 1..=1024 and below message_bus.peer_queue_capacity",
    ),
    key(
        "cluster.superblock_wedged_fatal_timeout",
        Duration,
        "\"2m\"",
        "the process ends with status 3 when a superblock cannot be written for this long; at \
         least 30s, or zero for never",
    ),
    key(
        "cluster.first_boot_waits_for_all_nodes",
        Flag,
        "true",
        "empty nodes form a cluster only when all nodes are present; with false a majority does \
         after 10 s, and lost disks can be taken for a first boot",
    ),
    key(
        "cluster.replica_bind_ip",
        Text,
        "",
        "IP of the replica port; unset: the roster ip, or for a host name the IP of tcp.address",
    ),
    key(
        "cluster.auth.enabled",
        Flag,
        "false",
        "replicas prove that they know the secret",
    ),
    key(
        "cluster.auth.shared_secret",
        Secret,
        "\"\"",
        "at least 32 bytes; mandatory with cluster.auth.enabled",
    ),
    key(
        "cluster.auth.previous_shared_secret",
        Secret,
        "\"\"",
        "accepted, too, while secrets are rotated; at least 32 bytes",
    ),
    key(
        "cluster.tls.enabled",
        Flag,
        "false",
        "TLS 1.3 between replicas; needs cluster.auth.enabled",
    ),
    key(
        "cluster.tls.self_signed",
        Flag,
        "false",
        "generate a certificate at each boot; the secret alone proves membership",
    ),
    key(
        "cluster.tls.cert_file",
        Text,
        "\"\"",
        "PEM chain, leaf first, with the roster ip as an IP or DNS SAN",
    ),
    key("cluster.tls.key_file", Text, "\"\"", "PEM key"),
    key(
        "cluster.tls.ca_file",
        Text,
        "\"\"",
        "PEM roots; a dialer trusts these and no others",
    ),
    key(
        "cluster.coordinator.skip_shard_zero_for_replicas",
        Flag,
        "true",
        "thread placement",
    )
    .ignored(),
    key(
        "cluster.coordinator.skip_shard_zero_for_clients",
        Flag,
        "false",
        "thread placement",
    )
    .ignored(),
    key(
        "cluster.nodes[].name",
        Text,
        "",
        "unique name, shown to clients",
    )
    .mandatory(),
    key(
        "cluster.nodes[].ip",
        Text,
        "",
        "IP address or host name at which replicas reach the node; a name is resolved at each dial",
    )
    .mandatory(),
    key("cluster.nodes[].replica_id", U8, "", "0..n-1, unique").mandatory(),
    key("cluster.nodes[].ports.tcp", U16, "", "clients over TCP").mandatory(),
    key("cluster.nodes[].ports.tcp_replica", U16, "", "replicas").mandatory(),
    key(
        "cluster.nodes[].ports.quic",
        U16,
        "",
        "clients over QUIC (UDP); without it the node serves none",
    ),
    key(
        "cluster.nodes[].ports.http",
        U16,
        "",
        "REST API; mandatory with http.enabled",
    ),
    key(
        "cluster.nodes[].ports.websocket",
        U16,
        "",
        "clients over WebSocket; mandatory with websocket.enabled",
    ),
    key(
        "cluster.nodes[].advertised_address",
        Text,
        "",
        "address advertised to clients; unset: the ip",
    ),
    key(
        "cluster.nodes[].advertised_addresses[].client_cidr",
        Text,
        "",
        "clients of this network are told `address`; the longest match wins",
    )
    .mandatory(),
    key(
        "cluster.nodes[].advertised_addresses[].address",
        Text,
        "",
        "address or host name",
    )
    .mandatory(),
    key(
        "node.advertised_address",
        Text,
        "",
        "address advertised to clients when clustering is off; unset: the address of the first \
         listener",
    ),
    key(
        "node.insecure_network",
        Flag,
        "false",
        "start although listeners or links beyond loopback lack TLS or authentication; for private \
         networks and service meshes",
    ),
    key(
        "node.memory_budget",
        Size,
        "",
        "memory for connections, requests, unflushed messages and replies, at least 64 MiB; unset: \
         half of the cgroup's limit or of the host's memory",
    ),
    key(
        "node.connections_max",
        U32,
        "65536",
        "client connections, at least 1; the descriptor limit and the budget may allow fewer",
    ),
    key(
        "node.login_timeout",
        Duration,
        "\"60s\"",
        "a connection that has not logged in is closed after this long without a request",
    ),
    key(
        "node.feature_level_max",
        Kind::Whole(255),
        "",
        "holds the cluster's feature level, so that nodes can go back to the previous release; at \
         least 6; unset: the level rises once all nodes are upgraded",
    ),
    key(
        "message_bus.max_batch",
        U64,
        "256",
        "frames per write, 1..=512",
    ),
    key(
        "message_bus.max_message_size",
        Size,
        "\"64 MiB\"",
        "largest frame, above 256 bytes and at most 256 MiB; equal on all nodes",
    ),
    key(
        "message_bus.peer_queue_capacity",
        U64,
        "256",
        "frames queued per connection of a client, and for each group per connection of a replica",
    ),
    key(
        "message_bus.reconnect_period",
        Duration,
        "\"5 s\"",
        "longest pause between dials; a dial is given up after it, 1 s at least and 3 s at most",
    ),
    key(
        "message_bus.close_peer_timeout",
        Duration,
        "\"2 s\"",
        "time to flush a closing connection",
    ),
    key(
        "message_bus.close_grace",
        Duration,
        "\"2 s\"",
        "time to close a TLS session cleanly",
    ),
    key(
        "message_bus.handshake_grace",
        Duration,
        "\"10 s\"",
        "timeout of all handshakes of a connection: TLS, replica, WebSocket",
    ),
    key(
        "metadata.prepare_queue_depth",
        U64,
        "32",
        "operations in flight, 1..=127; equal on all nodes",
    ),
    key(
        "metadata.journal_slots",
        U64,
        "1024",
        "operations kept in the log, at least 4 x max(64, prepare_queue_depth)",
    ),
    key(
        "metadata.clients_table_max",
        U64,
        "8192",
        "sessions of the cluster, 2..=65536; equal on all nodes",
    ),
    key(
        "partition.prepare_queue_depth",
        U64,
        "127",
        "operations of a partition in flight, 1..=127; the least of all nodes counts",
    ),
    key(
        "partition.validate_checksum",
        Flag,
        "true",
        "verify batches read from disk",
    ),
    key(
        "partition.default_durability",
        Text,
        "\"persisted\"",
        "of new topics: persisted, or replicated, which may lose acknowledged messages in a crash; \
         equal on all nodes",
    ),
    key(
        "partition.conversion_delay",
        Duration,
        "\"1h\"",
        "time before replicated topics that have not opted out convert to persisted",
    ),
    key(
        "partition.flush_delay",
        Duration,
        "\"200ms\"",
        "longest time a committed message stays in memory only",
    ),
    key(
        "partition.sync_delay",
        Duration,
        "\"5s\"",
        "longest time a written message of a `replicated` topic stays unsynced",
    ),
    key(
        "partition.scrub_rate",
        Size,
        "\"8 MiB\"",
        "bytes of segments verified in the background per second; zero: no scrub",
    ),
    key(
        "partition.scrub_interval",
        Duration,
        "\"24h\"",
        "least time from the start of one pass of the scrub to the next",
    ),
    key(
        "partition.min_free_space",
        Size,
        "",
        "with less free space the node takes no messages; unset: the smaller of 256 MiB and 5 % of \
         the file system; zero: no check",
    ),
    key(
        "partition.compress",
        Flag,
        "false",
        "compress sealed segments in the background, from feature level 5 on",
    ),
    key(
        "partition.wal_bytes_max",
        Size,
        "\"256 MiB\"",
        "prepare log of a `persisted` partition, a multiple of 4 KiB up to 4 GiB",
    ),
    key(
        "partition.dedup_clients_max",
        U64,
        "4096",
        "producers remembered per partition, 1..=65536; equal on all nodes",
    ),
    key(
        "partition.consumer_offsets_max",
        U64,
        "4096",
        "consumer offsets per kind and partition, 1..=262144",
    ),
    key(
        "partition.offset_reservation_lease",
        U64,
        "65536",
        "offsets a single replica reserves ahead, 1..=16777216",
    ),
    key(
        "partition.evicted_ring_capacity",
        U64,
        "4096",
        "flushed prepares kept for repair, 1..=65536",
    ),
    key(
        "partition.evicted_ring_bytes_max",
        Size,
        "\"16 MiB\"",
        "bytes of those, at most 256 MiB",
    ),
    key(
        "partition.transfer_served_cache_bytes_max",
        Size,
        "\"2176 MiB\"",
        "transfers served at once: this over 48 MiB, one at least; at most 64 GiB",
    ),
    key(
        "partition.transfer_artifact_bytes_max",
        Size,
        "\"1088 MiB\"",
        "largest artifact, at least 1 GiB + message_bus.max_message_size",
    ),
];

/// All keys in the order of the example file: scalars of the root first.
pub(super) fn keys() -> impl Iterator<Item = &'static Key> {
    [CORE, front::KEYS, transports::KEYS, operation::KEYS]
        .into_iter()
        .flatten()
}

/// The key at `path`, where every index is written `[]`.
pub(super) fn find(path: &str) -> Option<&'static Key> {
    keys().find(|key| key.path == path)
}

/// Arrays of tables.
pub(super) const ARRAYS: [&str; 3] = [
    "cluster.nodes",
    "cluster.nodes[].advertised_addresses",
    "http.jwt.trusted_issuers",
];

/// Tables of earlier releases that some files still hold; nothing in them has an effect.
pub(super) const OLD_TABLES: [&str; 2] = ["segment", "recovery"];

/// Tables in which an unknown key refuses the boot, unless [`super::foreign`] finds it harmless;
/// elsewhere it is named in a warning (chapter 09 section 1.1). The root is the empty path.
pub(super) const CLOSED: [&str; 10] = [
    "",
    "external_auth",
    "cluster",
    "cluster.auth",
    "cluster.tls",
    "cluster.coordinator",
    "cluster.front",
    "cluster.front.ports",
    "cluster.nodes[]",
    "cluster.nodes[].advertised_addresses[]",
];
