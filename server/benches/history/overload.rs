//! A disk gets more writes than it can take, from producers or from another program.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::{BATCH, Cluster, Disks, TOPIC};
use crate::load::{Load, Producers, Record};
use crate::producer::{Batch, Producer, RawProducer, Setback};
use crate::report::{Report, Target};
use crate::{MB, per};

pub(crate) fn by_producers(program: &Path, window: Duration) -> Report {
    const RATE: u64 = 10 * MB;
    let mut cluster = Cluster::launch(program, 3, Disks::Slow(RATE), "");
    cluster.create_topic(TOPIC, 8, &Value::Null);
    let elections = cluster.elections();
    cluster.slow_down();
    let load = cluster.load(Producers::eager(8, 8, BATCH).every_millis(40));
    let start = Instant::now();
    thread::sleep(window);

    let sent_by =
        |second| load.acknowledged_before(start + Duration::from_secs(second)) * BATCH.bytes();
    let end = window.as_secs();
    let in_second = |second| ((sent_by(second + 1) - sent_by(second)) / MB).to_string();
    let course: Vec<_> = (0..end).map(in_second).collect();
    println!("    MB in each second: {}", course.join(" "));
    // At first the page cache takes more than the disk does.
    let steady = end / 4;
    let share = per(sent_by(end) - sent_by(steady), RATE * (end - steady));
    let mut report = waits(&load.finish(), start);
    report.ratio("share of the disk", share, Target::AtLeast(0.85));
    report.elections(Some(cluster.elections() - elections));
    report
}

pub(crate) fn by_neighbour(program: &Path, window: Duration) -> Report {
    let mut cluster = Cluster::launch(program, 1, Disks::Slow(125 * MB), "");
    cluster.create_topic(TOPIC, InTurn::PARTITIONS, &Value::Null);
    cluster.send(
        TOPIC,
        InTurn::PARTITIONS,
        Batch::SMALL,
        InTurn::PARTITIONS.into(),
    );
    cluster.slow_down();
    let load = Load::start(Producers::eager(1, 1, Batch::SMALL).every_millis(1), || {
        let producer = cluster.producer(TOPIC, Batch::SMALL);
        Box::new(InTurn { producer, next: 0 })
    });
    thread::sleep(Duration::from_secs(3));
    let start = Instant::now();
    let mut file = File::create(cluster.nodes.data(0).join("neighbour")).expect("a file");
    let megabyte = vec![1; MB as usize];
    for _ in 0..1500 {
        file.write_all(&megabyte).expect("room on the disk");
    }
    thread::sleep(window);
    waits(&load.finish(), start)
}

fn waits(record: &Record, since: Instant) -> Report {
    let waits = record.waits(since);
    let mut report = Report::default();
    report.count("sends", waits.count(), Target::None);
    report.millis("p99 of a send, ms", waits.percentile(99), Target::None);
    report.millis(
        "longest send, ms",
        waits.percentile(100),
        Target::AtMost(2000.0),
    );
    report.setbacks(&[record], Target::None);
    report
}

/// Sends to one partition after the other.
struct InTurn {
    producer: RawProducer,
    next: u32,
}

impl InTurn {
    const PARTITIONS: u32 = 500;
}

impl Producer for InTurn {
    fn attempt(&mut self, _: u32) -> Result<(), Setback> {
        self.producer.attempt(self.next)?;
        self.next = (self.next + 1) % Self::PARTITIONS;
        Ok(())
    }
}
