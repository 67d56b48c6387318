//! Consumers read old messages: alone, beside producers, and beside retention.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::cluster::{BATCH, Cluster, Disks, NO_SCRUB, QUICK_CLEANER, TOPIC};
use crate::load::Producers;
use crate::producer::{Batch, STREAM};
use crate::report::{Report, Target};
use crate::support::raw_client::RawClient;
use crate::{MB, MIB, cost, files, per};

const MESSAGE_BYTES: u64 = BATCH.payload_bytes as u64;
const MESSAGES_PER_POLL: u32 = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) fn single_messages(program: &Path) -> Report {
    let batch = Batch {
        messages: 1,
        ..BATCH
    };
    let mut cluster = Cluster::launch(program, 3, Disks::Plain, NO_SCRUB);
    cluster.create_topic(TOPIC, 1, &Value::Null);
    cluster.send(TOPIC, 1, batch, 10_000);
    cluster.restart();
    let mut client = cluster.client();
    let process = cluster.nodes.process_id(cluster.primary);
    let mut read_per_poll = |offsets: Vec<u64>| {
        let before = cost::bytes_read(process);
        for &offset in &offsets {
            let polled = client.poll(STREAM, TOPIC, 0, offset, 1).expect("a poll");
            assert_eq!(polled.messages[0].offset, offset);
        }
        (cost::bytes_read(process) - before) / offsets.len() as u64
    };
    let apart = read_per_poll((0..7000).step_by(137).collect());
    let in_sequence = read_per_poll((8000..9000).collect());
    let mut report = Report::default();
    report.amount(
        "read by a poll, kB",
        per(apart, 1000),
        Target::AtMost(128.0),
    );
    let factor = per(in_sequence, MESSAGE_BYTES);
    report.amount("in sequence: read / size", factor, Target::AtMost(1.5));
    report
}

pub(crate) fn beside_producers(program: &Path, window: Duration) -> Report {
    const RATE: u64 = 25 * MB;
    const PARTITIONS: u32 = 8;
    let mut cluster = Cluster::launch(program, 3, Disks::Slow(RATE), "");
    cluster.create_topic(TOPIC, PARTITIONS, &Value::Null);
    // More than the disk can read meanwhile.
    cluster.fill(TOPIC, PARTITIONS, RATE * (window.as_secs() + 2));
    cluster.restart();
    let reader = |partition| Reader::new(cluster.client(), partition, u64::MAX);
    let mut readers: Vec<_> = (0..PARTITIONS).map(reader).collect();
    cluster.wait_gathered();
    let elections = cluster.elections();
    cluster.slow_down();

    let load = cluster.load(Producers::eager(PARTITIONS, PARTITIONS, BATCH).every_millis(100));
    let disk = &cluster.disks[cluster.primary];
    let [read_before, written_before] = disk.traffic();
    let start = Instant::now();
    let [read, written] = replay(&mut readers, start + window, || {
        thread::sleep(window);
        disk.traffic()
    });
    let sent = load.acknowledged_before(start + window) * BATCH.bytes();
    let record = load.finish();

    let rate = |bytes| per(bytes, MB * window.as_secs());
    let sum = |count: fn(&Reader) -> u64| readers.iter().map(count).sum::<u64>();
    let mut report = Report::default();
    report.amount("producers, MB/s", rate(sent), Target::AtLeast(7.0));
    report.millis(
        "longest send, ms",
        record.waits(start).percentile(100),
        Target::None,
    );
    report.elections(Some(cluster.elections() - elections));
    // Half of what the producers leave, since the scrub reads too.
    let rest = Target::AtLeast(8.5);
    report.amount("consumers, MB/s", rate(sum(|reader| reader.bytes)), rest);
    report.count("failed polls", sum(|reader| reader.failed), Target::None);
    report.count("empty successes", sum(|reader| reader.empty), Target::ZERO);
    report.amount(
        "primary's disk reads, MB/s",
        rate(read - read_before),
        Target::None,
    );
    report.amount(
        "primary's disk writes, MB/s",
        rate(written - written_before),
        Target::None,
    );
    report.setbacks(&[&record], Target::None);
    report
}

pub(crate) fn beside_retention(program: &Path, window: Duration) -> Report {
    let mut cluster = Cluster::launch(program, 1, Disks::Slow(50 * MB), QUICK_CLEANER);
    let settings = json!({ "max_topic_size": 60 * MIB, "options": { "segment_size": "1 MiB" } });
    cluster.create_topic(TOPIC, 1, &settings);
    cluster.fill(TOPIC, 1, 64 * MIB);
    cluster.restart();
    // Short passes are often in the oldest segment, and long ones keep the disk busy.
    let reader = |number: u32| Reader::new(cluster.client(), 0, 1 << (number / 2));
    let mut readers: Vec<_> = (0..12).map(reader).collect();
    cluster.slow_down();
    let _load = cluster.load(Producers::eager(1, 1, BATCH).every_millis(100));
    let end = Instant::now() + window;
    replay(&mut readers, end, || {
        // So small a topic would otherwise be cached after one pass.
        while Instant::now() < end {
            files::make_cold(&cluster.nodes.data(0));
            thread::sleep(RETRY_PAUSE);
        }
    });
    let sum = |count: fn(&Reader) -> u64| readers.iter().map(count).sum::<u64>();
    let mut report = Report::default();
    report.count(
        "polls with messages",
        sum(|reader| reader.served),
        Target::AtLeast(12.0),
    );
    report.count("failed polls", sum(|reader| reader.failed), Target::None);
    report.count("empty successes", sum(|reader| reader.empty), Target::ZERO);
    report
}

fn replay<T>(readers: &mut [Reader], end: Instant, meanwhile: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        for reader in readers {
            scope.spawn(move || reader.run(end));
        }
        meanwhile()
    })
}

/// Reads a partition from its start, again and again. So every poll has messages to get.
struct Reader {
    client: RawClient,
    partition: u32,
    /// It begins again after so many, and at the end.
    polls_per_pass: u64,
    bytes: u64,
    served: u64,
    empty: u64,
    failed: u64,
}

impl Reader {
    fn new(client: RawClient, partition: u32, polls_per_pass: u64) -> Self {
        Self {
            client,
            partition,
            polls_per_pass,
            bytes: 0,
            served: 0,
            empty: 0,
            failed: 0,
        }
    }

    fn run(&mut self, end: Instant) {
        let mut offset = 0;
        loop {
            let outcome =
                self.client
                    .poll(STREAM, TOPIC, self.partition, offset, MESSAGES_PER_POLL);
            if Instant::now() >= end {
                return;
            }
            let Ok(polled) = outcome else {
                self.failed += 1;
                thread::sleep(RETRY_PAUSE);
                continue;
            };
            let Some(last) = polled.messages.last() else {
                self.empty += 1;
                thread::sleep(RETRY_PAUSE);
                continue;
            };
            self.served += 1;
            self.bytes += polled.messages.len() as u64 * MESSAGE_BYTES;
            let has_more = last.offset < polled.current_offset
                && !self.served.is_multiple_of(self.polls_per_pass);
            offset = if has_more { last.offset + 1 } else { 0 };
        }
    }
}
