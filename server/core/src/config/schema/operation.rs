//! The keys of how a node runs: sessions, cleaners, threads, logs (chapter 09 sections 5.12 to
//! 5.14).

use super::{Key, U32, U64, key};
use crate::config::schema::Kind::{CpuAllocation, Duration, Flag, Secret, Size, Text};

pub(super) const KEYS: &[Key] = &[
    key(
        "heartbeat.enabled",
        Flag,
        "true",
        "evict silent members of consumer groups",
    ),
    key(
        "heartbeat.interval",
        Duration,
        "\"30 s\"",
        "members silent for 1.2 x this are evicted",
    ),
    key(
        "consumer_group.rebalancing_timeout",
        Duration,
        "\"30s\"",
        "longest wait before a partition moves to another member in a rebalance",
    ),
    key(
        "personal_access_token.max_tokens_per_user",
        U32,
        "100",
        "tokens a user may hold",
    ),
    key(
        "personal_access_token.cleaner.enabled",
        Flag,
        "true",
        "delete expired tokens",
    ),
    key(
        "personal_access_token.cleaner.interval",
        Duration,
        "\"1 m\"",
        "interval between cleaner runs",
    ),
    key(
        "data_maintenance.messages.cleaner_enabled",
        Flag,
        "true",
        "delete segments as the options of their topic say",
    ),
    key(
        "data_maintenance.messages.interval",
        Duration,
        "\"1 m\"",
        "interval between cleaner runs",
    ),
    key(
        "sharding.cpu_allocation",
        CpuAllocation,
        "\"numa:auto\"",
        "CPUs for shards, one thread each: all, a number, a range such as 0..4, or NUMA nodes; \
         numa:auto takes more threads as the load grows",
    ),
    key(
        "sharding.pin_cores",
        Flag,
        "true",
        "binds the thread of each shard to one CPU",
    ),
    key(
        "sharding.inbox_capacity",
        U64,
        "1024",
        "queue between shards, 1..=1048576",
    )
    .ignored(),
    key(
        "sharding.reply_inbox_capacity",
        U64,
        "1024",
        "queue between shards, 1..=1048576",
    )
    .ignored(),
    key(
        "sharding.shutdown_drain_timeout",
        Duration,
        "\"10 s\"",
        "time of a stopping node to hand over its groups (half of it at most) and to flush, at \
         most 600 s",
    ),
    key(
        "sharding.shutdown_poll_interval",
        Duration,
        "\"50 ms\"",
        "step of that wait, at most 5 s and shutdown_drain_timeout",
    )
    .ignored(),
    key(
        "sharding.shutdown_join_timeout",
        Duration,
        "\"30 s\"",
        "a stop that takes longer ends the process with status 1; at least \
         shutdown_drain_timeout, at most 900 s",
    ),
    key(
        "sharding.reconcile_periodic_interval",
        Duration,
        "\"1 s\"",
        "interval between checks that all partitions are open, at most 30 s",
    ),
    key(
        "logging.path",
        Text,
        "\"logs\"",
        "folder under `path` for iggy-server.log*",
    ),
    key(
        "logging.level",
        Text,
        "\"info\"",
        "filter directive; RUST_LOG wins",
    ),
    key(
        "logging.file_enabled",
        Flag,
        "true",
        "write log lines to files next to standard error",
    ),
    key(
        "logging.max_file_size",
        Size,
        "\"500 MB\"",
        "a file of this size or of an hour is closed; zero for no limit of either. A file is also \
         closed at a quarter of the total",
    ),
    key(
        "logging.max_total_size",
        Size,
        "\"4 GB\"",
        "the oldest files beyond this are removed; zero for no limit. The default shrinks to 5 % \
         of a file system below 80 GB",
    ),
    key(
        "logging.rotation_check_interval",
        Duration,
        "\"1 h\"",
        "interval between checks of file ages and sizes, at least 1 s",
    ),
    key(
        "logging.retention",
        Duration,
        "\"7 days\"",
        "files older than this are removed, at least 1 s",
    ),
    key(
        "telemetry.enabled",
        Flag,
        "false",
        "export logs and traces by OTLP",
    ),
    key(
        "telemetry.service_name",
        Text,
        "\"iggy\"",
        "service.name of exported records",
    ),
    key(
        "telemetry.logs.transport",
        Text,
        "\"grpc\"",
        "http; grpc is accepted and exports nothing",
    ),
    key(
        "telemetry.logs.endpoint",
        Text,
        "\"http://localhost:7281/v1/logs\"",
        "full URL of the collector",
    ),
    key(
        "telemetry.traces.transport",
        Text,
        "\"grpc\"",
        "http; grpc is accepted and exports nothing",
    ),
    key(
        "telemetry.traces.endpoint",
        Text,
        "\"http://localhost:7281/v1/traces\"",
        "full URL of the collector",
    ),
    key(
        "encryption.enabled",
        Flag,
        "false",
        "encrypt payloads and user headers at rest; the same on all nodes",
    ),
    key("encryption.key", Secret, "\"\"", "base64 of 32 bytes"),
    key(
        "encryption.previous_keys",
        super::Kind::Secrets,
        "",
        "up to 16 further keys, which only decrypt",
    ),
    key(
        "encryption.retired_keys",
        super::Kind::Texts,
        "",
        "fingerprints of keys that were used, and that the node may start without",
    ),
    key("memory_pool.enabled", Flag, "true", "buffer pool").ignored(),
    key(
        "memory_pool.size",
        Size,
        "\"4 GiB\"",
        "at least 512 MiB, a multiple of 4096",
    )
    .ignored(),
    key(
        "memory_pool.bucket_capacity",
        U64,
        "8192",
        "a power of two, at least 128",
    )
    .ignored(),
];
