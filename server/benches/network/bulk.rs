//! Rows in which large batches fill a link.

use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Elections, TOPIC};
use crate::load::Producers;
use crate::producer::Batch;
use crate::relay::NODES;
use crate::report::{Report, Target};

const HOPS: u64 = NODES as u64 - 1;
/// The time that the backups get to store what was acknowledged.
const DRAIN_LIMIT: Duration = Duration::from_secs(15);
const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// The large batches fill the queues for this long before small sends count.
const WARM_UP: Duration = Duration::from_secs(1);

/// Runs from idle links to idle links, so that no batch is counted in part.
pub(crate) fn throughput(
    cluster: &mut dyn Cluster,
    producers: Producers,
    share_min: f64,
    window: Duration,
) -> Report {
    cluster.create_topic(TOPIC, producers.partitions);
    let elections = Elections::watch(cluster, 0..NODES);
    let relay = cluster.relay();
    let crossed_before = relay.crossed();
    let repair_before = cluster.repair_bytes();
    let load = cluster.load(TOPIC, producers);
    thread::sleep(window);
    let record = load.finish();
    let bytes = record.acknowledged() * producers.batch.bytes();
    let share = relay.shape.share(bytes, record.span());

    let mut report = Report::default();
    if record.unanswered() == 0 {
        let messages = record.acknowledged() * cluster.messages_in(producers.batch);
        drain(cluster, messages, &mut report);
    }
    let overhead = (relay.crossed() - crossed_before) as f64 / (HOPS * bytes) as f64;
    report.ratio("share of the link", share, Target::AtLeast(share_min));
    report.ratio("bytes crossed / needed", overhead, Target::AtMost(1.05));
    if let Some((before, after)) = repair_before.zip(cluster.repair_bytes()) {
        report.count("bytes of repair", after - before, Target::ZERO);
    }
    report.elections(elections.count(cluster));
    report.count("batches", record.acknowledged(), Target::None);
    report.setbacks(&[&record], Target::None);
    report
}

/// Waits until every node stores the messages, and copies that were under way have arrived.
fn drain(cluster: &dyn Cluster, messages: u64, report: &mut Report) {
    let deadline = Instant::now() + DRAIN_LIMIT;
    while let Some(node) = (0..NODES).find(|node| cluster.stored(*node) < Some(messages)) {
        if Instant::now() > deadline {
            return report.unfinished(format!("node {node} lacks acknowledged messages"));
        }
        thread::sleep(PROBE_PAUSE);
    }
    cluster.relay().wait_quiet(deadline);
}

/// A topic is created while a batch of each of the `producers` waits for the link.
pub(crate) fn new_topic(
    cluster: &mut dyn Cluster,
    producers: Producers,
    window: Duration,
) -> Report {
    cluster.create_topic(TOPIC, producers.partitions);
    let elections = Elections::watch(cluster, 0..NODES);
    let load = cluster.load(TOPIC, producers);
    thread::sleep(WARM_UP);
    cluster.create_topic("new", 2);
    thread::sleep(window);
    let record = load.finish();

    let mut report = Report::default();
    report.elections(elections.count(cluster));
    report.setbacks(&[&record], Target::None);
    report
}

/// Small sends to one topic, while `producers` fill the link with another.
pub(crate) fn beside(cluster: &mut dyn Cluster, producers: Producers, window: Duration) -> Report {
    const SMALL_TOPIC: &str = "small";
    // Several, for enough samples when each send takes a few batch times.
    const SMALL: Producers = Producers::eager(8, 1, Batch::SMALL).every_millis(130);
    cluster.create_topic(TOPIC, producers.partitions);
    cluster.create_topic(SMALL_TOPIC, SMALL.partitions);
    let elections = Elections::watch(cluster, 0..NODES);
    let small = cluster.load(SMALL_TOPIC, SMALL);
    let large = cluster.load(TOPIC, producers);
    let since = Instant::now() + WARM_UP;
    thread::sleep(WARM_UP + window);
    large.end();
    let small = small.finish();
    let waits = small.waits(since);
    let large = large.finish();

    let shape = cluster.relay().shape;
    let batch_time = shape.time_for(producers.batch.bytes());
    let batch_times = |percent| waits.percentile(percent).div_duration_f64(batch_time);
    let share = shape.share(large.acknowledged() * producers.batch.bytes(), large.span());
    let mut report = Report::default();
    report.amount("p99, batch times", batch_times(99), Target::AtMost(3.0));
    report.amount("median, batch times", batch_times(50), Target::None);
    report.count("small sends", waits.count(), Target::None);
    report.ratio("share of the link", share, Target::None);
    report.elections(elections.count(cluster));
    report.setbacks(&[&small, &large], Target::None);
    report
}
