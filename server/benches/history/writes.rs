//! What a device writes for each byte that is acknowledged.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::{Cluster, Disks, TOPIC};
use crate::load::Producers;
use crate::producer::Batch;
use crate::report::{Report, Target};
use crate::{MB, per};

/// The nodes create their redo files and use up their allowance in this time.
const WARM_UP: Duration = Duration::from_secs(4);

pub(crate) fn medium_batches(program: &Path, window: Duration) -> Report {
    const PRODUCERS: Producers = Producers::eager(4, 4, Batch::kilobytes(50));
    // A single node has no prepare log.
    let mut cluster = Cluster::launch(program, 3, Disks::Slow(25 * MB), "");
    let settings = json!({ "options": { "durability": "persisted" } });
    cluster.create_topic(TOPIC, PRODUCERS.partitions, &settings);
    cluster.slow_down();
    let load = cluster.load(PRODUCERS);
    thread::sleep(WARM_UP);

    let start = Instant::now();
    let disk = &cluster.disks[cluster.primary];
    let [_, before] = disk.traffic();
    thread::sleep(window);
    let [_, after] = disk.traffic();
    let sends = load.acknowledged_before(Instant::now()) - load.acknowledged_before(start);
    let bytes = sends * PRODUCERS.batch.bytes();
    let record = load.finish();

    let mut report = Report::default();
    let cost = per(after - before, bytes);
    report.amount("bytes written / acknowledged", cost, Target::AtMost(2.5));
    let rate = per(bytes, MB) / window.as_secs_f64();
    report.amount("acknowledged, MB/s", rate, Target::None);
    let median = record.waits(start).percentile(50);
    report.millis("median of a send, ms", median, Target::None);
    report.setbacks(&[&record], Target::None);
    report
}
