//! A backup returns to a partition of which it lacks a little, or all.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::{Cluster, Disks, TOPIC, deliver};
use crate::producer::Batch;
use crate::report::{Report, Target};
use crate::{MB, cost, files, per};

const MISSED: u64 = 100 * MB;
const SLOW: Disks = Disks::Slow(25 * MB);
const SECONDS: Target = Target::AtMost(20.0);

fn holding(program: &Path, disks: Disks, held: u64) -> Cluster {
    let mut cluster = Cluster::launch(program, 3, disks, "");
    cluster.create_topic(TOPIC, 1, &Value::Null);
    cluster.fill(TOPIC, 1, held);
    cluster
}

/// Stops a backup, and leaves the nodes cold; that backup.
fn leave_behind(cluster: &mut Cluster) -> usize {
    let backup = cluster.backup();
    cluster.nodes.stop(&[backup]);
    cluster.fill(TOPIC, 1, MISSED);
    cluster.slow_down();
    backup
}

pub(crate) fn bytes_read(program: &Path, held: u64) -> Report {
    let mut cluster = holding(program, Disks::Plain, held);
    // The primary may begin to read as soon as the backup is gone.
    let primary = cluster.nodes.process_id(cluster.primary);
    let before = cost::bytes_read(primary);
    let backup = leave_behind(&mut cluster);
    cluster.nodes.start(backup);
    cluster.settle();
    let by_backup = cost::bytes_read(cluster.nodes.process_id(backup));
    let by_primary = cost::bytes_read(primary) - before;
    let target = Target::AtMost(2.5);
    let mut report = Report::default();
    report.amount("backup: read / missed", per(by_backup, MISSED), target);
    report.amount("primary: read / missed", per(by_primary, MISSED), target);
    report
}

pub(crate) fn time_to_ready(program: &Path, held: u64) -> Report {
    let mut cluster = holding(program, SLOW, held);
    let backup = leave_behind(&mut cluster);
    let [read_before, written_before] = cluster.disks[backup].traffic();
    let start = Instant::now();
    cluster.nodes.start(backup);
    cluster.settle();
    let [read, written] = cluster.disks[backup].traffic();
    let mut report = Report::default();
    report.amount("until ready, s", start.elapsed().as_secs_f64(), SECONDS);
    report.count("its disk read, MB", (read - read_before) / MB, Target::None);
    report.count(
        "its disk wrote, MB",
        (written - written_before) / MB,
        Target::None,
    );
    report
}

pub(crate) fn failover(program: &Path, held: u64) -> Report {
    let mut cluster = holding(program, SLOW, held);
    let backup = leave_behind(&mut cluster);
    let mut producer = cluster.producer(TOPIC, Batch::SMALL);
    cluster.nodes.start(backup);
    thread::sleep(Duration::from_secs(8));
    let start = Instant::now();
    cluster.nodes.kill(&[cluster.primary]);
    deliver(&mut producer, 0);
    let mut report = Report::default();
    report.amount("no send for, s", start.elapsed().as_secs_f64(), SECONDS);
    report
}

pub(crate) fn many_segments(program: &Path) -> Report {
    const SEGMENTS: u64 = 66_000;
    // Each segment takes three syncs, which may need 5 ms each.
    const LIMIT: Duration = Duration::from_millis(SEGMENTS * 15);
    let mut cluster = Cluster::launch(program, 3, Disks::Plain, "");
    cluster.create_topic(TOPIC, 1, &Value::Null);
    cluster.send(TOPIC, 1, Batch::SMALL, SEGMENTS);
    cluster.nodes.stop_all();
    for node in [0, 1] {
        files::split_segment(&cluster.nodes.data(node), Batch::SMALL.bytes());
    }
    cluster.nodes.start_each(&[0, 1]);
    cluster.settle();
    cluster.nodes.wipe(2);
    let start = Instant::now();
    cluster.nodes.start(2);
    while cluster.are_equal().is_err() && start.elapsed() < LIMIT {
        thread::sleep(Duration::from_millis(500));
    }
    let mut report = Report::default();
    report.amount("time, s", start.elapsed().as_secs_f64(), Target::None);
    let refilled = files::segments(&cluster.nodes.data(2)).len() as u64;
    report.count(
        "segments refilled",
        refilled,
        Target::AtLeast(SEGMENTS as f64),
    );
    if let Err(difference) = cluster.are_equal() {
        report.unfinished(difference);
    }
    report
}
