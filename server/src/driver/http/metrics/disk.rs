//! How fast the disk is, how far behind, and how much compression saves.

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
    page.single(
        "biplane_compression_plain_bytes",
        "Bytes of messages on this node before compression",
        report.compression.plain_bytes,
    );
    page.single(
        "biplane_compression_stored_bytes",
        "Bytes that those messages take on the disk",
        report.compression.stored_bytes,
    );
    page.single(
        "biplane_compression_waiting_bytes",
        "Plain bytes of the sealed segments that wait to be compressed",
        report.compression.waiting_bytes,
    );
}
