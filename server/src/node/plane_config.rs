//! What the planes are started with: the configuration in their terms, and what the previous
//! process or `biplane recover` left for this start.

use biplane_metadata_plane as metadata;
use biplane_partition_plane as partition;
use tracing::warn;

use crate::config::{Config, Identity};
use crate::file_disk::{DataFolder, FolderError};
use crate::markers;
use crate::recover::order::{self, Order};

/// The markers that hold for one start only.
pub(super) struct StartMarkers {
    pub(super) stopped_cleanly: bool,
    order: Order,
}

impl StartMarkers {
    pub(super) fn read(folder: &DataFolder) -> Result<Self, FolderError> {
        Ok(Self {
            stopped_cleanly: markers::read(folder, markers::CLEAN_STOP)?.is_some(),
            order: Order::read(folder)?,
        })
    }

    /// Called once the boot cannot fail for another reason, so that a taken port does not use up
    /// an order, and before the node runs, so that a crash finds neither marker.
    pub(super) fn consume(&self, folder: &DataFolder) -> Result<(), FolderError> {
        markers::remove(folder, markers::CLEAN_STOP)?;
        markers::remove(folder, order::FILE)?;
        if !self.order.is_empty() {
            let groups = self.order.text().trim_end().replace('\n', " ");
            warn!(groups, "this start follows `biplane recover force-lead`");
        }
        Ok(())
    }

    pub(super) fn metadata_options(&self, config: &Config) -> metadata::BootOptions {
        let mut options = metadata::BootOptions::default();
        options.first_boot_waits_for_all = config.safety().first_boot_waits_for_all_nodes;
        options.force_lead = self.order.covers_metadata();
        options
    }

    pub(super) fn partition_options(&self, config: &Config) -> partition::RecoveryOptions {
        let mut options = partition::RecoveryOptions::default();
        options.sync_delay_ticks = config.safety().sync_delay.ticks().into();
        options.stopped_cleanly = self.stopped_cleanly;
        options.force_lead = self.order.partitions();
        options
    }
}

pub(super) fn message_size_max(config: &Config) -> u32 {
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

pub(super) fn metadata_config(
    config: &Config,
    identity: &Identity,
    root: metadata::RootUser,
    incarnation: u128,
    seed: u64,
) -> metadata::Config {
    let cluster = &config.cluster;
    let wedged = cluster.superblock_wedged_fatal_timeout;
    let tokens = &config.personal_access_token.cleaner;
    metadata::Config {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count(),
        root,
        limits: metadata::Limits {
            journal_slots: config.metadata.journal_slots as u64,
            prepare_queue_depth: narrow(config.metadata.prepare_queue_depth),
            clients_table_max: narrow(config.metadata.clients_table_max),
            frame_bytes_max: message_size_max(config),
            repair_chunk_max: narrow(cluster.repair_chunk_max),
            view_probe_attempts_max: narrow(cluster.view_probe_attempts_max),
        },
        timers: metadata::Timers {
            replica: replica_timers(config),
            repair_retry_ticks: cluster.repair_retry_interval.ticks(),
            repair_gap_debounce_ticks: cluster.repair_gap_debounce_interval.ticks().max(50),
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

pub(super) fn partition_config(
    config: &Config,
    identity: &Identity,
    seed: u64,
) -> partition::Config {
    let (section, cluster) = (&config.partition, &config.cluster);
    partition::Config {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count(),
        limits: partition::Limits {
            prepare_queue_depth: section.prepare_queue_depth,
            ring_entries: section.evicted_ring_capacity,
            ring_bytes: section.evicted_ring_bytes_max.as_usize(),
            dedup_clients_max: section.dedup_clients_max,
            consumer_offsets_max: section.consumer_offsets_max,
            validate_checksum: section.validate_checksum,
            flush_delay_ticks: config.safety().flush_delay.ticks().into(),
            wal_bytes_max: section.wal_bytes_max.0,
            message_bytes_max: config.message_bus.max_message_size.as_usize(),
            transfer_artifact_bytes_max: section.transfer_artifact_bytes_max.0,
            transfers_served_max: transfers_served(config),
            reconcile_ticks: config.sharding.reconcile_periodic_interval.ticks().into(),
            repair_chunk_max: cluster.repair_chunk_max,
            repair_retry_ticks: cluster.repair_retry_interval.ticks(),
            repair_gap_debounce_ticks: cluster.repair_gap_debounce_interval.ticks().max(50),
            retention_ticks: config.data_maintenance.messages.interval.ticks().into(),
            retention_enabled: config.data_maintenance.messages.cleaner_enabled,
            ..partition::Limits::default()
        },
        timers: replica_timers(config).sparing(),
        view_probe_attempts_max: narrow(cluster.view_probe_attempts_max),
        seed,
    }
}

/// How many transfers may be served at once (chapter 09 section 5.10).
fn transfers_served(config: &Config) -> usize {
    const ARTIFACT_MIN: u64 = (1 << 30) + (64 << 20);
    let section = &config.partition;
    let artifact = section.transfer_artifact_bytes_max.0.max(ARTIFACT_MIN);
    let slots = section.transfer_served_cache_bytes_max.0 / artifact;
    usize::try_from(slots).unwrap_or(usize::MAX).max(1)
}

/// Validated values fit; the limit of the narrow type stands for anything else.
fn narrow<T, N>(value: T) -> N
where
    N: TryFrom<T> + Bounded,
{
    N::try_from(value).unwrap_or(N::MAX)
}

trait Bounded {
    const MAX: Self;
}

impl Bounded for u8 {
    const MAX: Self = Self::MAX;
}

impl Bounded for u16 {
    const MAX: Self = Self::MAX;
}

impl Bounded for u32 {
    const MAX: Self = Self::MAX;
}
