//! The start of a node: what it makes of the markers, orders and damage in its data folder.
//!
//! 1. [`Core::boot`] brings the folder up to date, reads the markers, and opens the core.
//! 2. The driver binds its ports. If it fails, the next start finds the same markers.
//! 3. [`begin_run`] removes the markers, so that a crash of the running node leaves none.
//! 4. After a clean stop, [`end_run`] leaves the marker that says so.
//!
//! Every change is one disk request, and may be repeated after a power cut.

mod folder;
pub(crate) mod formats;
pub(crate) mod orders;
mod salvage;

use std::io;

use biplane_metadata_plane::RECOVERY_MARK;
use biplane_partition_plane::REGISTRY_FILE;
use tracing::warn;

pub(crate) use self::folder::read;
pub use self::folder::{FileError, Folder};
pub use self::orders::{Order, OrderKind};
pub use super::agreement::ROOT_FILE;
use super::{Core, OpenFailure, Output, Setup};

/// Exists from a stop that wrote and synced everything until the next start.
pub(crate) const CLEAN_STOP: &str = "stopped.cleanly";
/// Exists while `biplane restore` fills the folder.
pub(crate) const RESTORING: &str = "restore.unfinished";

impl Core {
    /// As [`Core::open`], with all that the folder says about this start.
    ///
    /// # Errors
    /// The files cannot be trusted, or the disk fails.
    #[doc(hidden)]
    pub fn boot(
        mut setup: Setup,
        folder: &mut dyn Folder,
        wall_micros: u64,
        out: &mut Vec<Output>,
    ) -> Result<Self, OpenFailure> {
        formats::upgrade(folder)?;
        salvage::set_aside_damaged_redo(folder, setup.metadata.seed)?;
        let force_lead = Order::read(folder, OrderKind::ForceLead)?;
        setup.metadata_options.force_lead = force_lead.covers_metadata();
        let options = &mut setup.partition_options;
        options.force_lead = force_lead.partitions();
        options.accept_damage = Order::read(folder, OrderKind::AcceptDamage)?.partitions();
        options.stopped_cleanly = read(folder, CLEAN_STOP)?.is_some();
        Self::open(setup, folder.view(), wall_micros, out)
    }
}

/// Refuses a folder in which a restore was interrupted.
pub(crate) fn check_restored(folder: &dyn Folder) -> Result<(), FileError> {
    read(folder, RESTORING)?.map_or(Ok(()), |_| {
        let source = io::Error::new(io::ErrorKind::InvalidData, "a restore was interrupted");
        let path = folder::path(RESTORING);
        Err(FileError { path, source })
    })
}

/// Removes the markers that hold for one start. It must succeed before the core takes an input.
///
/// # Errors
/// The disk fails.
pub fn begin_run(folder: &mut dyn Folder) -> Result<(), FileError> {
    for kind in OrderKind::ALL {
        let order = Order::read(folder, kind)?;
        if !order.is_empty() {
            let groups = order.names().join(" ");
            warn!(
                groups,
                "applying the order of `biplane recover {}`",
                kind.command()
            );
        }
    }
    let [force_lead, accept_damage] = OrderKind::ALL.map(OrderKind::file);
    folder::remove(folder, &[CLEAN_STOP, force_lead, accept_damage])
}

/// Records a clean [`Output::Stopped`], once the disk has executed all requests of the core.
///
/// # Errors
/// The disk fails; the next start then recovers as after a crash.
pub fn end_run(folder: &mut dyn Folder) -> Result<(), FileError> {
    folder::write(folder, CLEAN_STOP, "")
}

/// Marks the folder of a stopped node that may lack what it has acknowledged. The node neither
/// votes nor leads until it has caught up with its peers.
///
/// # Errors
/// The disk fails.
pub fn rejoin(folder: &mut dyn Folder) -> Result<(), FileError> {
    // The mark comes first: without it, a missing registry would vouch for the old partitions.
    folder::write(folder, RECOVERY_MARK, "")?;
    folder::remove(folder, &[REGISTRY_FILE, CLEAN_STOP])
}
