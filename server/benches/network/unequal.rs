//! Rows in which one backup is behind slow links, and no quorum needs it.

use std::thread;
use std::time::{Duration, Instant};

use crate::biplane::Biplane;
use crate::cluster::{Cluster as _, Elections, TOPIC};
use crate::link::Shape;
use crate::load::Producers;
use crate::producer::Batch;
use crate::report::{Report, Target};

/// The load runs for this long on equal links.
const WARM_UP: Duration = Duration::from_secs(2);

/// The link between the primary and its successor falls to 10 Mbit/s under 4 MB/s.
pub(crate) fn slow_successor(cluster: &mut Biplane, window: Duration) -> Report {
    const PRODUCERS: Producers = Producers::eager(4, 4, Batch::kilobytes(250)).every_millis(250);
    cluster.create_topic(TOPIC, PRODUCERS.partitions);
    let primary = cluster.primary();
    let successor = cluster.successor();
    let elections = Elections::watch(cluster, [primary].into_iter());
    let load = cluster.load(TOPIC, PRODUCERS);
    thread::sleep(WARM_UP);
    cluster
        .relay()
        .reshape(primary, successor, Shape::new(10, 2));
    let since = Instant::now();
    thread::sleep(window);
    let sends = load.acknowledged_before(since + window) - load.acknowledged_before(since);
    let offered = f64::from(PRODUCERS.count) * window.div_duration_f64(PRODUCERS.interval);
    let is_named = cluster.names_as_slow(successor);
    let record = load.finish();

    let mut report = Report::default();
    report.ratio(
        "share of the rate",
        sends as f64 / offered,
        Target::AtLeast(0.9),
    );
    report.millis(
        "longest send, ms",
        record.waits(since).percentile(100),
        Target::None,
    );
    report.count("named by `status`", is_named.into(), Target::AtLeast(1.0));
    report.elections(elections.count(cluster));
    report.setbacks(&[&record], Target::None);
    report
}

/// The last node has 2 Mbit/s under 1 MB/s for three windows. Then the successor freezes.
pub(crate) fn slow_and_frozen(cluster: &mut Biplane, window: Duration) -> Report {
    const PRODUCER: Producers = Producers::eager(1, 1, Batch::kilobytes(100)).every_millis(100);
    cluster.create_topic(TOPIC, PRODUCER.partitions);
    let nodes = cluster.relay().nodes;
    let last = (cluster.primary() + nodes - 1) % nodes;
    let elections = Elections::watch(cluster, [cluster.primary()].into_iter());
    let load = cluster.load(TOPIC, PRODUCER);
    thread::sleep(WARM_UP);
    for peer in (0..nodes).filter(|peer| *peer != last) {
        cluster.relay().reshape(last, peer, Shape::new(2, 2));
    }
    thread::sleep(3 * window);
    let is_named = cluster.names_as_slow(last);
    let since = Instant::now();
    cluster.freeze(cluster.successor());
    thread::sleep(window);
    let record = load.finish();

    let mut report = Report::default();
    let longest = record.waits(since).percentile(100);
    report.millis("longest send, ms", longest, Target::AtMost(1000.0));
    report.count("named by `status`", is_named.into(), Target::AtLeast(1.0));
    report.elections(elections.count(cluster));
    report.setbacks(&[&record], Target::None);
    report
}
