//! `history`: what old data costs the nodes, and what they make of a disk with a low rate.

use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde_json::json;

use crate::fixture::cluster::{Cluster, durability};
use crate::fixture::producer::{Batch, Producers};
use crate::fixture::usage::{Usage, device_writes};
use crate::fixture::{Elections, MB, STREAM, Setting, System as _, TOPIC};
use crate::load::{Blocking, Load, Pace, Setback};
use crate::report::Target::{AtLeast, AtMost};
use crate::report::{Report, Target, millis, per};
use crate::turns::{Bench, Rows, Turn};

/// For the rows that count reads exactly.
const NO_SCRUB: &str = "[partition]\nscrub_rate = \"0 B\"\n";
const MESSAGE_BYTES: u64 = Batch::HISTORY.payload_bytes as u64;

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Row {
    /// polls of one old message of 10 kB
    Poll,
    /// eight consumers read old messages beside producers of 8 MB/s; disks of 25 MB/s; needs root
    Replay,
    /// producers offer 20 MB/s to disks of 10 MB/s; needs root
    Overload,
    /// four producers of `persisted` batches of 50 kB; disks of 25 MB/s; needs root
    Written,
    /// three nodes start with 10 GB in 1,000 partitions
    Start,
}

pub(super) fn run(bench: &mut Bench, rows: &Rows<Row>) {
    for (row, title) in rows.titled() {
        bench.row(&title, 1, &[], |turn| match row {
            Row::Poll => single_messages(turn),
            Row::Replay => replay(turn, turn.window(20)),
            Row::Overload => overload(turn, turn.window(40)),
            Row::Written => written(turn, turn.window(20)),
            Row::Start => start(turn),
        });
    }
}

/// Adds `bytes` of old data, and waits until the running nodes have them.
pub(super) fn fill(cluster: &mut Cluster, topic: &str, partitions: u32, bytes: u64) {
    let count = bytes.div_ceil(Batch::HISTORY.bytes());
    cluster.fill(topic, partitions, Batch::HISTORY, count);
    cluster.settle();
}

/// Returns restarted nodes with 10 GB in 1,000 partitions, half of it in that of [`TOPIC`].
pub(super) fn ten_gigabytes(turn: &Turn<'_>) -> Cluster {
    let mut setting = Setting::of(3);
    setting.sections = format!(
        "{NO_SCRUB}[node]\nmemory_budget = \"256 MiB\"\n\
         [data_maintenance.messages]\ninterval = \"1 s\"\n"
    );
    let mut cluster = Cluster::launch(turn, &setting);
    let settings = json!({ "options": { "segment_size": "8 MiB" } });
    for (topic, partitions) in [(TOPIC, 1), ("wide", turn.scaled(999) as u32)] {
        cluster.create_topic_with(topic, partitions, &settings);
        fill(&mut cluster, topic, partitions, turn.scaled(5000 * MB));
    }
    cluster.restart();
    cluster
}

fn on_slow_disks(turn: &Turn<'_>, rate: u64) -> Cluster {
    let mut setting = Setting::of(3);
    setting.disk_rate = Some(rate);
    Cluster::launch(turn, &setting)
}

fn start(turn: &Turn<'_>) -> Report {
    let mut cluster = ten_gigabytes(turn);
    cluster.nodes.stop_all();
    cluster.slow_down();
    let start = Instant::now();
    cluster.nodes.start_all();
    cluster.settle();
    let time = start.elapsed().as_secs_f64();
    let usage = Usage::of(&cluster.pids());
    Report::default()
        .figure("until ready, s", time)
        .figure("read by all nodes, MB", per(usage.read, MB))
        .figure("peak memory, MB", per(usage.peak, MB))
}

fn single_messages(turn: &Turn<'_>) -> Report {
    let mut setting = Setting::of(3);
    setting.sections = NO_SCRUB.to_owned();
    let mut cluster = Cluster::launch(turn, &setting);
    cluster.create_topic(TOPIC, 1);
    let batch = Batch::new(1, Batch::HISTORY.payload_bytes);
    let tenth = turn.scaled(1000);
    cluster.fill(TOPIC, 1, batch, 10 * tenth);
    cluster.restart();
    let mut client = cluster.client();
    let primary = [cluster.nodes.process_id(cluster.primary())];
    let mut read_per_poll = |offsets: Vec<u64>| {
        let before = Usage::of(&primary);
        for &offset in &offsets {
            let polled = client.poll(STREAM, TOPIC, 0, offset, 1).expect("a poll");
            assert_eq!(polled.messages[0].offset, offset);
        }
        Usage::of(&primary).since(&before).read / offsets.len() as u64
    };
    let apart = read_per_poll((0..7 * tenth).step_by(137).collect());
    let in_sequence = read_per_poll((8 * tenth..9 * tenth).collect());
    let factor = per(in_sequence, MESSAGE_BYTES);
    Report::default()
        .check("read by a poll, kB", per(apart, 1000), AtMost(128.0))
        .check("in sequence: read / size", factor, AtMost(1.5))
}

fn replay(turn: &Turn<'_>, window: Duration) -> Report {
    const RATE: u64 = 25 * MB;
    const PARTITIONS: u32 = 8;
    const POLL_MESSAGES: u32 = 100;
    let mut cluster = on_slow_disks(turn, RATE);
    cluster.create_topic(TOPIC, PARTITIONS);
    // More than the disk can read meanwhile.
    let bytes = RATE * (window.as_secs() + 2);
    fill(&mut cluster, TOPIC, PARTITIONS, bytes);
    cluster.restart();
    let (delivered, polls) = std::sync::mpsc::channel();
    // Each reads its partition from the start, again and again, so no poll may be empty.
    let reader = |partition| -> Blocking {
        let (mut client, mut offset, delivered) = (cluster.client(), 0, delivered.clone());
        Box::new(move |_| {
            let polled = client.poll(STREAM, TOPIC, partition, offset, POLL_MESSAGES);
            let polled = polled.map_err(|error| Setback::Failed(error.to_string()))?;
            let last = polled.messages.last().expect("a poll with messages").offset;
            offset = (last + 1) % (polled.current_offset + 1);
            let _ = delivered.send(polled.messages.len() as u64);
            Ok(())
        })
    };
    let readers = (0..PARTITIONS).map(reader).collect();
    // After a start, partitions still move to the metadata primary by elections.
    let elsewhere = "biplane_partition_groups_led_elsewhere";
    cluster.wait_metric(cluster.primary(), elsewhere, |count| count == 0.0);
    let elections = Elections::watch(&cluster, [cluster.primary()]);
    cluster.slow_down();

    let producers = Producers::eager(PARTITIONS, PARTITIONS, Batch::HISTORY).every_millis(100);
    let load = cluster.load(TOPIC, producers);
    let (start, readers) = (Instant::now(), Load::start(readers, Pace::EAGER));
    thread::sleep(window);
    let read = polls.try_iter().sum::<u64>() * MESSAGE_BYTES;
    readers.end();
    let record = load.finish();
    readers.finish();
    let sent = record.acknowledged_in(..start + window) * Batch::HISTORY.bytes();
    let rate = |bytes| per(bytes, MB) / window.as_secs_f64();
    let longest = millis(record.waits(start).percentile(100));
    Report::default()
        .check("producers, MB/s", rate(sent), AtLeast(7.0))
        // Half of what the producers leave, since the scrub reads too.
        .check("consumers, MB/s", rate(read), AtLeast(8.5))
        .figure("longest send, ms", longest)
        .and(elections.report(&cluster))
        .and(record.setbacks(Target::None))
}

fn overload(turn: &Turn<'_>, window: Duration) -> Report {
    const RATE: u64 = 10 * MB;
    let mut cluster = on_slow_disks(turn, RATE);
    cluster.create_topic(TOPIC, 8);
    let elections = Elections::watch(&cluster, [cluster.primary()]);
    cluster.slow_down();
    let producers = Producers::eager(8, 8, Batch::HISTORY).every_millis(40);
    let load = cluster.load(TOPIC, producers);
    let start = Instant::now();
    thread::sleep(window);
    let record = load.finish();
    // At first the page cache takes more than the disk does.
    let sends = record.acknowledged_in(start + window / 4..start + window);
    let share = per(sends * Batch::HISTORY.bytes(), RATE) / (window * 3 / 4).as_secs_f64();
    let longest = millis(record.waits(start).percentile(100));
    Report::default()
        .check("share of the disk", share, AtLeast(0.85))
        .check("longest send, ms", longest, AtMost(2000.0))
        .and(elections.report(&cluster))
        .and(record.setbacks(Target::None))
}

/// What the primary's device writes for each byte that is acknowledged.
fn written(turn: &Turn<'_>, window: Duration) -> Report {
    const PRODUCERS: Producers = Producers::eager(4, 4, Batch::kilobytes(50));
    /// The nodes create their redo files and use up their allowance in this time.
    const WARM_UP: Duration = Duration::from_secs(4);
    let mut cluster = on_slow_disks(turn, 25 * MB);
    cluster.create_topic_with(TOPIC, PRODUCERS.partitions, &durability(true));
    cluster.slow_down();
    let load = cluster.load(TOPIC, PRODUCERS);
    thread::sleep(WARM_UP);

    let data = cluster.nodes.data(cluster.primary());
    let (start, (_, before)) = (Instant::now(), device_writes(&data));
    thread::sleep(window);
    let (_, after) = device_writes(&data);
    let record = load.finish();
    let bytes = record.acknowledged_in(start..start + window) * PRODUCERS.batch.bytes();
    let cost = per(after - before, bytes);
    Report::default()
        .check("bytes written / acknowledged", cost, AtMost(2.5))
        .figure("acknowledged, MB/s", per(bytes, MB) / window.as_secs_f64())
        .and(record.setbacks(Target::None))
}
