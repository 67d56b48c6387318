//! How fast the disk is, and how far behind.

use super::{Page, label, seconds};
use crate::driver::queries::node_report::NodeReport;
use crate::driver::storage::file_disk::sync_meter::BOUNDS_MICROS;

pub(super) fn write(page: &mut Page, report: &NodeReport) {
    let name = "biplane_disk_sync_seconds";
    page.family(name, "histogram", "Latency of disk syncs, by kind of data");
    for times in &report.syncs {
        let of = label("of", times.of);
        page.histogram(name, &of, &BOUNDS_MICROS, &times.counts, times.micros);
    }
    let disk = &report.core.disk;
    page.single(
        "biplane_disk_unwritten_age_seconds",
        "Age of the oldest acknowledged data that a kill would take from this node",
        seconds(disk.unwritten_micros),
    );
    page.single(
        "biplane_disk_unsynced_age_seconds",
        "Age of the oldest acknowledged data that a power cut would take from this node",
        seconds(disk.unsynced_micros),
    );
    page.single(
        "biplane_disk_unsynced_bytes",
        "Bytes of messages that are written and not synced",
        disk.unsynced_bytes,
    );
    page.single(
        "biplane_disk_behind_seconds_total",
        "Time for which acknowledgements waited for the disk to catch up",
        seconds(disk.behind_micros),
    );
}
