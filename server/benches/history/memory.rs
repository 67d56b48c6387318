//! What nodes keep of sends that are long done.

use std::path::Path;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{Cluster, Disks, QUICK_CLEANER, TOPIC};
use crate::producer::Batch;
use crate::report::{Report, Target};
use crate::{MB, MIB, files};

const IDLE: Duration = Duration::from_secs(20);

pub(crate) fn budget(mebibytes: u64) -> String {
    format!("[node]\nmemory_budget = \"{mebibytes} MiB\"\n")
}

pub(crate) fn prepare_log(program: &Path) -> Report {
    const BUDGET: u64 = 64;
    /// What docs/limits.md tells operators to leave beside the budget.
    const MARGIN: u64 = 128;
    let mut cluster = Cluster::launch(program, 3, Disks::Plain, &(budget(BUDGET) + QUICK_CLEANER));
    let options = json!({ "durability": "persisted", "segment_size": "1 MiB" });
    cluster.create_topic(
        TOPIC,
        1,
        &json!({ "max_topic_size": 4 * MIB, "options": options }),
    );
    cluster.send(TOPIC, 1, Batch::SMALL, 180_000);
    thread::sleep(IDLE);
    let nodes = &cluster.nodes;
    let disk = |folder: &str| {
        let size = |node| files::allocated_bytes(&nodes.data(node).join(folder));
        nodes.all().map(size).max().expect("a node") / MIB
    };
    let mut report = Report::default();
    let target = Target::AtMost((BUDGET + MARGIN) as f64);
    report.count("peak memory, MiB", cluster.peak_memory() / MIB, target);
    report.count(
        "topic's files 20 s later, MiB",
        disk("streams"),
        Target::AtMost(32.0),
    );
    report.count("whole data folder, MiB", disk(""), Target::None);
    report
}

pub(crate) fn last_batches(program: &Path) -> Report {
    const PARTITIONS: u32 = 800;
    let mut cluster = Cluster::launch(program, 3, Disks::Plain, &budget(256));
    cluster.create_topic(TOPIC, PARTITIONS, &Value::Null);
    cluster.send(TOPIC, PARTITIONS, Batch::kilobytes(1000), PARTITIONS.into());
    thread::sleep(IDLE);
    let sizes = cluster.nodes.all().map(|node| cluster.nodes.memory(node));
    let memory = sizes.max().expect("a node");
    let mut report = Report::default();
    report.count("peak memory, MB", cluster.peak_memory() / MB, Target::None);
    report.count("memory 20 s later, MB", memory / MB, Target::AtMost(400.0));
    report
}
