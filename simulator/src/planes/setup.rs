//! The server's default setup, with the sizes and timers of a run.

use std::sync::{Arc, LazyLock};

use biplane_journal::GroupCommitConfig;
use biplane_metadata_plane as metadata;
use biplane_partition_plane as partition;
use biplane_partition_plane::cipher::SharedCipher;
use biplane_server_core::config::{Config, Identity, Member};
use biplane_server_core::{Host, Setup, Shares};
use biplane_wire::ReplicaId;

use super::{PlanesConfig, ROOT, Slip};
use crate::bare::cluster;
use crate::cipher::ToyCipher;
use crate::machine::PASSWORD;
use crate::options::Variation;
use crate::prng::Prng;

/// With tiny limits the smallest segment of a topic, a mebibyte, becomes two kibibytes.
pub(crate) const TINY_SCALE: u64 = 512;
/// The memory budget of a run that draws none: its load never fills it.
const AMPLE_BUDGET: usize = 4 << 30;

static DEFAULTS: LazyLock<Config> = LazyLock::new(|| Config::parse("").expect("defaults"));
/// Level 1 turns off most of what Apache Iggy does. No configuration file can ask for it.
static HOLDING: LazyLock<Config> = LazyLock::new(|| {
    let mut config = Config::parse("").expect("defaults");
    config.node.feature_level_max = Some(1);
    config
});
static BEHIND_FRONT: LazyLock<Config> = LazyLock::new(|| {
    // The front needs a roster, which `identity` replaces.
    let text = "[cluster]\nenabled = true\nfront = { host = 'front.invalid', ports.tcp = 1 }\n\
                [[cluster.nodes]]\nname = 'n'\nip = '127.0.0.1'\nreplica_id = 0\n\
                ports = { tcp = 2, tcp_replica = 3, http = 4, websocket = 5, quic = 6 }";
    Config::parse(text).expect("keys")
});

pub(crate) fn shares(variation: &Variation) -> Shares {
    Shares::of(variation.budget.unwrap_or(AMPLE_BUDGET))
}

pub(crate) fn sessions_max(has_tiny_limits: bool) -> u32 {
    if has_tiny_limits { 8 } else { 64 }
}

/// The machine has lost its page cache `power_cuts` times.
pub(super) fn of(config: &PlanesConfig, variation: &Variation, power_cuts: u64) -> Setup {
    let password = match variation.slip {
        Some(Slip::RootPassword) => "stray",
        _ => PASSWORD,
    };
    let root = metadata::RootUser {
        username: ROOT.to_owned(),
        password_hash: format!("0${password}"),
    };
    let seed = config.seed;
    let memory = shares(variation);
    let mut host = Host::new(memory, [seed, seed, 0, seed]);
    host.page_cache_id = 1 + power_cuts;
    host.cipher = variation
        .has_cipher
        .then(|| SharedCipher::new(Arc::new(ToyCipher::new(seed))));
    host.root_password = Some(password.to_owned());
    host.key_fingerprint = (variation.slip == Some(Slip::Key)).then(|| "another".to_owned());
    let nodes = match variation.slip {
        Some(Slip::Roster(nodes)) => nodes,
        _ => config.replica_count,
    };
    let is_last = config.replica + 1 == config.replica_count;
    let keys = if variation.has_front {
        &BEHIND_FRONT
    } else if variation.pins_level && is_last && !seed.is_multiple_of(5) {
        &HOLDING
    } else {
        &DEFAULTS
    };
    let mut setup = Setup::of_node(keys, identity(config, variation, nodes), root, host);
    setup.metadata_options.first_boot_waits_for_all &= !variation.boots_with_majority;
    shrink_sizes(&mut setup, config, variation);
    // The budget caps the new sizes as it did the old ones.
    setup.limit_memory(memory);
    shorten_timers(&mut setup, config);
    if variation.has_compression {
        draw_compression(&mut setup, seed);
    }
    if variation.is_aged {
        setup.first_tick = (1 << 32) - seed % 1_000;
    }
    setup
}

fn identity(config: &PlanesConfig, variation: &Variation, nodes: u8) -> Identity {
    let single = Identity::new(&DEFAULTS, None).expect("one node");
    let member = |replica| Member {
        replica: ReplicaId(replica),
        ..single.own().clone()
    };
    Identity {
        cluster: if variation.is_named {
            single.cluster
        } else {
            cluster()
        },
        replica: ReplicaId(config.replica),
        roster: (0..nodes).map(member).collect(),
        clustered: config.replica_count > 1,
        ..single
    }
}

fn shrink_sizes(setup: &mut Setup, config: &PlanesConfig, variation: &Variation) {
    if config.tiny_limits {
        setup.metadata.limits = metadata::Limits::tiny();
        setup.partitions.limits = partition::Limits::tiny();
        setup.commit = GroupCommitConfig::tiny(config.seed);
        setup.policy.size_divisor = TINY_SCALE;
    }
    let limits = &mut setup.metadata.limits;
    limits.frame_bytes_max = 1 << 20;
    limits.clients_table_max = sessions_max(config.tiny_limits);
    let limits = &mut setup.partitions.limits;
    config.knobs.limit(limits);
    // As in the smallest budget of a server, the share of replies has capacity for two polls.
    limits.read_chunk_bytes = limits
        .read_chunk_bytes
        .min(variation.budget.unwrap_or(AMPLE_BUDGET) / 64);
    limits.prepare_queue_depth = variation.queue_depth.unwrap_or(limits.prepare_queue_depth);
    if variation.coalesces_heartbeats {
        setup.policy.vouches_above = 0;
    }
    let options = &mut setup.partition_options;
    options.offset_lease = variation.lease.unwrap_or(options.offset_lease);
    options.jump_lease = variation.jump.unwrap_or(options.jump_lease);
    if config.tiny_limits || variation.budget.is_some() {
        options.deferring_partitions_max = 2;
    }
    // The longest hold outlasts a run, so that only a need for the files ends it.
    let drawn_hold = [30, 300, 12_000][(config.seed % 3) as usize];
    options.hold_ticks = variation.hold_ticks.unwrap_or(drawn_hold);
    // Most runs have too few partitions for the tail log of a server.
    if variation.hold_ticks.is_some() || !config.seed.is_multiple_of(5) {
        options.tail_log_partitions_min = 1;
    }
    // Few sends of a run are as large as those that a server places.
    let drawn_size = [options.placed_bytes_min, 0, 700][(config.seed / 3 % 3) as usize];
    options.placed_bytes_min = variation.placed_bytes_min.unwrap_or(drawn_size);
    options.scrub_bytes_per_second = if variation.has_scrub { 1 << 20 } else { 0 };
}

/// The nodes of a run differ in the setting, and a node may change it at each start.
fn draw_compression(setup: &mut Setup, seed: u64) {
    let mut prng = Prng::new(seed);
    let options = &mut setup.partition_options;
    options.compresses = prng.chance(750_000);
    if prng.chance(500_000) {
        // That is the size which topics with `upkeep` have.
        options.default_segment_size = (1 << 20) / setup.policy.size_divisor;
    }
    if prng.chance(500_000) {
        options.space_claim_factor = u64::MAX;
    }
}

/// Short enough for a run to meet them.
fn shorten_timers(setup: &mut Setup, config: &PlanesConfig) {
    setup.metadata.timers = metadata::Timers {
        replica: config.timers,
        ..metadata::Timers::tiny()
    };
    setup.partitions.timers = config.timers.sparing();
    setup.partitions.view_probe_attempts_max = 3;
    setup.partition_options.scrub_interval_ticks = 300;
    setup.policy.heartbeat_ticks = 300;
    setup.policy.rebalance_micros = 3_000_000;
    setup.policy.catch_up_ticks = 60;
    setup.policy.stop_ticks = 600;
}
