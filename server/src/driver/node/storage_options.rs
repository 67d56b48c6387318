//! What the partitions are told of the data folder and the scrub at a start.

use biplane_partition_plane::RecoveryOptions;
use tracing::warn;

use crate::config::Config;
use crate::driver::storage::file_disk::{DataFolder, FolderError};
use crate::driver::storage::force_lead::{ACCEPT_DAMAGE_FILE, Order};

pub(super) fn set(
    options: &mut RecoveryOptions,
    config: &Config,
    folder: &DataFolder,
) -> Result<(), FolderError> {
    let (safety, order) = (
        config.safety(),
        Order::read_from(folder, ACCEPT_DAMAGE_FILE)?,
    );
    options.page_cache_id = folder.page_cache_id();
    options.offset_lease = config.partition.offset_reservation_lease;
    options.scrub_bytes_per_second = safety.scrub_rate.0;
    options.scrub_interval_ticks = safety.scrub_interval.ticks().into();
    options.accept_damage = order.partitions();
    if !order.is_empty() {
        let groups = order.text().trim_end().replace('\n', " ");
        warn!(
            groups,
            "applying the order of `biplane recover accept-damage`"
        );
    }
    Ok(())
}
