//! Rules between and within keys (chapter 09 sections 5.2 to 5.15), in the order of section 5.15:
//! a boot is refused by the first that fails.

mod roster;
mod transports;

use std::path::{Component, Path};
use std::time::Duration;

use biplane_metadata_plane::options::Durability;
use serde::de::DeserializeOwned;
use toml::Table;

use super::problem::Problems;
use super::schema::{self, Effect};
use super::sections::{Cluster, Config};
use super::values::{ConfigDuration, ConfigSize};
use super::warning::Warning;
use super::{advertised, layers};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Checks every rule.
pub(super) fn validate(config: &Config, problems: &mut Problems) {
    let table = &config.effective;
    let rules = &mut Rules { table, problems };
    folders(config, rules);
    memory_pool(config, rules);
    maintenance(config, rules);
    sharding(config, rules);
    cluster(&config.cluster, rules);
    node(config, rules);
    transports::addresses(config, rules);
    metadata(config, rules);
    partition(config, rules);
    logging(config, rules);
    transports::http(config, rules);
    if config.cluster.enabled {
        roster::ports(config, rules.problems);
    }
    message_bus(config, rules);
    transports::websocket(config, rules);
    transports::quic(config, rules);
    rules.positive("consumer_group.rebalancing_timeout");
    if config.heartbeat.enabled {
        rules.positive("heartbeat.interval");
    }
}

/// Returns warnings about keys that are set and have no effect.
pub(super) fn without_effect(effective: &Table) -> Vec<Warning> {
    let defaults = layers::defaults();
    let mut warnings = Vec::new();
    for key in schema::keys().filter(|key| key.effect == Effect::Ignored) {
        if layers::get(effective, key.path) != layers::get(&defaults, key.path) {
            warnings.push(Warning::general(format!(
                "{} has no effect: it tunes a part that this server does not have",
                key.path
            )));
        }
    }
    warnings
}

/// Rules of one key read its value from the table, in which every such key has a default.
struct Rules<'a> {
    table: &'a Table,
    problems: &'a mut Problems,
}

impl Rules<'_> {
    fn check(&mut self, holds: bool, key: &str, rule: impl Into<String>) {
        self.problems.check(holds, key, rule);
    }

    fn value<T: DeserializeOwned>(&self, key: &str) -> T {
        let value = layers::get(self.table, key).and_then(|it| it.clone().try_into().ok());
        value.expect("the schema has this key with this type")
    }

    fn filled(&mut self, key: &str) {
        let is_blank = self.value::<String>(key).trim().is_empty();
        self.check(!is_blank, key, "must not be blank");
    }

    fn positive(&mut self, key: &str) {
        let ConfigDuration(value) = self.value(key);
        self.check(!value.is_zero(), key, "must be longer than zero");
    }

    fn within(&mut self, key: &str, seconds: u64) {
        let ConfigDuration(value) = self.value(key);
        let holds = !value.is_zero() && value <= Duration::from_secs(seconds);
        self.check(holds, key, format!("must be above zero to {seconds}s"));
    }

    fn range(&mut self, key: &str, low: u64, high: u64) {
        let holds = (low..=high).contains(&self.value::<u64>(key));
        self.check(holds, key, format!("must be {low}..={high}"));
    }

    fn bytes(&mut self, key: &str, low: u64, high: u64) {
        let holds = (low..=high).contains(&self.value::<ConfigSize>(key).0);
        self.check(holds, key, format!("must be {low}..={high} bytes"));
    }
}

/// Folders below the data folder. One of them is emptied at each boot, so none may lead elsewhere.
fn folders(config: &Config, rules: &mut Rules<'_>) {
    const TAKEN: [&str; 3] = ["metadata", "state", "streams"];
    for (key, path) in [
        ("runtime.path", &config.runtime.path),
        ("logging.path", &config.logging.path),
    ] {
        let mut components = Path::new(path).components();
        let first = components.clone().next();
        let below = components.all(|component| matches!(component, Component::Normal(_)));
        let taken = first.is_none_or(|first| TAKEN.iter().any(|name| first.as_os_str() == *name));
        rules.check(
            below && !taken,
            key,
            "must be a folder below `path`, other than metadata, state and streams",
        );
    }
    rules.check(
        config.runtime.path != config.logging.path,
        "logging.path",
        "must differ from runtime.path, which is emptied at each boot",
    );
    rules.filled("path");
}

fn memory_pool(config: &Config, rules: &mut Rules<'_>) {
    let pool = &config.memory_pool;
    rules.check(
        pool.size.0 >= 512 * MIB && pool.size.0.is_multiple_of(4096),
        "memory_pool.size",
        "must be at least 512 MiB and a multiple of 4096 bytes",
    );
    rules.check(
        pool.bucket_capacity >= 128 && pool.bucket_capacity.is_power_of_two(),
        "memory_pool.bucket_capacity",
        "must be at least 128 and a power of two",
    );
}

fn maintenance(config: &Config, rules: &mut Rules<'_>) {
    if config.data_maintenance.messages.cleaner_enabled {
        rules.positive("data_maintenance.messages.interval");
    }
    let tokens = &config.personal_access_token;
    rules.check(
        tokens.max_tokens_per_user > 0,
        "personal_access_token.max_tokens_per_user",
        "must be above 0",
    );
    if tokens.cleaner.enabled {
        rules.positive("personal_access_token.cleaner.interval");
    }
}

fn sharding(config: &Config, rules: &mut Rules<'_>) {
    let sharding = &config.sharding;
    rules.range("sharding.inbox_capacity", 1, 1_048_576);
    rules.range("sharding.reply_inbox_capacity", 1, 1_048_576);
    let drain = sharding.shutdown_drain_timeout;
    rules.within("sharding.shutdown_drain_timeout", 600);
    let poll = sharding.shutdown_poll_interval;
    rules.within("sharding.shutdown_poll_interval", 5);
    rules.check(
        poll <= drain,
        "sharding.shutdown_poll_interval",
        "must not be longer than sharding.shutdown_drain_timeout",
    );
    let join = sharding.shutdown_join_timeout;
    rules.check(
        join >= drain && join.0 <= Duration::from_secs(900),
        "sharding.shutdown_join_timeout",
        "must be at least sharding.shutdown_drain_timeout and at most 900s",
    );
    rules.within("sharding.reconcile_periodic_interval", 30);
}

fn cluster(cluster: &Cluster, rules: &mut Rules<'_>) {
    rules.range("cluster.repair_chunk_max", 1, 1024);
    let wedged = cluster.superblock_wedged_fatal_timeout.0;
    rules.check(
        wedged.is_zero() || wedged >= Duration::from_secs(30),
        "cluster.superblock_wedged_fatal_timeout",
        "must be zero (never) or at least 30s",
    );
    if !cluster.enabled {
        return;
    }
    rules.filled("cluster.name");
    timers(cluster, rules);
    if !rules.problems.has_below("cluster.nodes") {
        roster::roster(cluster, rules.problems);
    }
    secrets(cluster, rules);
    replica_tls(cluster, rules);
}

/// Shortest `cluster.heartbeat_timeout` (chapter 09).
pub const HEARTBEAT_TIMEOUT_MIN: Duration = Duration::from_secs(2);

fn timers(cluster: &Cluster, rules: &mut Rules<'_>) {
    let heartbeat = cluster.heartbeat_timeout.0;
    rules.check(
        heartbeat >= HEARTBEAT_TIMEOUT_MIN,
        "cluster.heartbeat_timeout",
        "must be at least 2s",
    );
    let commit = cluster.commit_broadcast_interval;
    rules.positive("cluster.commit_broadcast_interval");
    rules.positive("cluster.prepare_retransmit_interval");
    rules.check(
        heartbeat >= commit.0.saturating_mul(4),
        "cluster.heartbeat_timeout",
        "must be at least 4 times cluster.commit_broadcast_interval",
    );
    let retransmit = cluster.view_change_retransmit_interval;
    rules.positive("cluster.view_change_retransmit_interval");
    let status = cluster.view_change_status_timeout;
    rules.positive("cluster.view_change_status_timeout");
    rules.positive("cluster.request_start_view_retransmit_interval");
    rules.check(
        status.0 >= retransmit.0.saturating_mul(4),
        "cluster.view_change_status_timeout",
        "must be at least 4 times cluster.view_change_retransmit_interval",
    );
    rules.range("cluster.view_probe_attempts_max", 1, 100);
    rules.positive("cluster.repair_retry_interval");
    rules.positive("cluster.repair_gap_debounce_interval");
}

fn secrets(cluster: &Cluster, rules: &mut Rules<'_>) {
    let auth = &cluster.auth;
    let (secret, previous) = (&auth.shared_secret.0, &auth.previous_shared_secret.0);
    let key = "cluster.auth.shared_secret";
    rules.check(
        !(auth.enabled && secret.is_empty()),
        key,
        "is mandatory when cluster.auth is enabled",
    );
    let long = "must have at least 32 bytes";
    rules.check(secret.is_empty() || secret.len() >= 32, key, long);
    let key = "cluster.auth.previous_shared_secret";
    rules.check(previous.is_empty() || previous.len() >= 32, key, long);
    rules.check(
        previous.is_empty() || previous != secret,
        key,
        "must differ from shared_secret",
    );
}

fn replica_tls(cluster: &Cluster, rules: &mut Rules<'_>) {
    let tls = &cluster.tls;
    rules.check(
        !tls.enabled || cluster.auth.enabled,
        "cluster.tls.enabled",
        "needs cluster.auth.enabled = true",
    );
    for (key, file) in [
        ("cluster.tls.cert_file", &tls.cert_file),
        ("cluster.tls.key_file", &tls.key_file),
        ("cluster.tls.ca_file", &tls.ca_file),
    ] {
        rules.check(
            !tls.enabled || tls.self_signed || !file.trim().is_empty(),
            key,
            "is mandatory when cluster.tls is enabled without self_signed",
        );
    }
}

fn node(config: &Config, rules: &mut Rules<'_>) {
    let key = "node.advertised_address";
    match &config.node.advertised_address {
        Some(address) => {
            let wildcard = advertised::literal(address).is_some_and(|ip| ip.is_unspecified());
            rules.check(!wildcard, key, "must not be a wildcard address");
            rules.check(
                advertised::is_valid(address),
                key,
                "is neither an IP address nor a host name",
            );
        }
        None if !config.cluster.enabled => rules.check(
            advertised::derived(config).is_some(),
            key,
            "is mandatory while the first listener listens on a wildcard address: clients must be \
             told where to find it",
        ),
        None => {}
    }
}

fn metadata(config: &Config, rules: &mut Rules<'_>) {
    rules.range("metadata.prepare_queue_depth", 1, 127);
    let floor = 4 * config.metadata.prepare_queue_depth.max(64) as u64;
    rules.range("metadata.journal_slots", floor, 1_048_576);
    rules.range("metadata.clients_table_max", 2, 65_536);
}

fn partition(config: &Config, rules: &mut Rules<'_>) {
    let partition = &config.partition;
    let key = "partition.default_durability";
    let is_known = Durability::from_name(&partition.default_durability).is_some();
    rules.check(is_known, key, "must be \"persisted\" or \"replicated\"");
    rules.range("partition.prepare_queue_depth", 1, 127);
    rules.range("partition.dedup_clients_max", 1, 65_536);
    rules.range("partition.consumer_offsets_max", 1, 262_144);
    rules.range("partition.evicted_ring_capacity", 1, 65_536);
    rules.range("partition.offset_reservation_lease", 1, 16_777_216);
    let key = "partition.wal_bytes_max";
    let wal = partition.wal_bytes_max;
    rules.bytes(key, 2 * (64 * MIB + 4096), 4 * GIB);
    rules.check(
        wal.0.is_multiple_of(4096),
        key,
        "must be a multiple of 4096 bytes",
    );
    rules.bytes("partition.evicted_ring_bytes_max", 1, 256 * MIB);
    rules.bytes("partition.transfer_served_cache_bytes_max", 1, 64 * GIB);
    // Every segment, with one message above its size, must fit an artifact.
    let artifact = partition.transfer_artifact_bytes_max;
    let floor = GIB + config.message_bus.max_message_size.0;
    let key = "partition.transfer_artifact_bytes_max";
    rules.check(
        (floor..=64 * GIB).contains(&artifact.0),
        key,
        format!(
            "must be {floor}..={} bytes: 1 GiB and message_bus.max_message_size at least",
            64 * GIB
        ),
    );
}

fn logging(config: &Config, rules: &mut Rules<'_>) {
    let logging = &config.logging;
    rules.filled("logging.level");
    rules.check(
        !super::log_filter::names_no_level(&logging.level),
        "logging.level",
        "is not a log level; use off, error, warn, info, debug or trace",
    );
    let total = logging.max_total_size.0;
    rules.check(
        total == 0 || logging.max_file_size.0 <= total,
        "logging.max_file_size",
        "must not be above logging.max_total_size",
    );
    for key in ["logging.rotation_check_interval", "logging.retention"] {
        let ConfigDuration(value) = rules.value(key);
        rules.check(value >= Duration::from_secs(1), key, "must be at least 1s");
    }
}

fn message_bus(config: &Config, rules: &mut Rules<'_>) {
    let bus = &config.message_bus;
    rules.range("message_bus.max_batch", 1, 512);
    rules.check(
        (257..=256 * MIB).contains(&bus.max_message_size.0),
        "message_bus.max_message_size",
        "must be above 256 bytes and at most 256 MiB",
    );
    rules.check(
        bus.peer_queue_capacity > config.cluster.repair_chunk_max,
        "message_bus.peer_queue_capacity",
        "must be above cluster.repair_chunk_max",
    );
    rules.positive("message_bus.reconnect_period");
    rules.positive("message_bus.close_peer_timeout");
    rules.positive("message_bus.close_grace");
    rules.positive("message_bus.handshake_grace");
}
