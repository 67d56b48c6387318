//! Rows in which no link is full: how long small requests take, and what idle partitions cost.

use std::thread;
use std::time::{Duration, Instant};

use crate::biplane::Biplane;
use crate::cluster::{Cluster, Elections, TOPIC};
use crate::link::Shape;
use crate::load::{Producers, Waits};
use crate::preload::Preload;
use crate::producer::Batch;
use crate::relay::{NODES, others};
use crate::report::{Report, Target};

/// The nodes may take this long to learn their links.
const WARM_UP: Duration = Duration::from_secs(2);
const ONE_PRODUCER: Producers = Producers::eager(1, 1, Batch::SMALL).every_millis(5);

/// Both links of the successor have a round trip of 100 ms.
pub(crate) fn far_successor(cluster: &mut dyn Cluster, window: Duration) -> Report {
    cluster.create_topic(TOPIC, 1);
    let successor = cluster.successor();
    for peer in others(successor) {
        let far = Shape::new(1000, 100);
        cluster.relay().reshape(successor, peer, far);
    }
    let figures = |waits: &Waits, report: &mut Report| {
        report.millis("median, ms", waits.percentile(50), Target::AtMost(10.0));
        report.millis("p99, ms", waits.percentile(99), Target::None);
    };
    time_sends(cluster, ONE_PRODUCER, window, Target::None, figures)
}

/// The link between the primary and its successor stalls in both directions.
pub(crate) fn stalls(cluster: &mut dyn Cluster, window: Duration) -> Report {
    cluster.create_topic(TOPIC, 1);
    let relay = cluster.relay();
    let stalling = relay.shape.stalling();
    relay.reshape(cluster.primary(), cluster.successor(), stalling);
    let figures = |waits: &Waits, report: &mut Report| {
        report.millis("p99, ms", waits.percentile(99), Target::AtMost(20.0));
        report.millis("median, ms", waits.percentile(50), Target::None);
    };
    time_sends(cluster, ONE_PRODUCER, window, Target::None, figures)
}

/// Many producers on one partition. The mean counts, since a median would hide those that queue.
pub(crate) fn crowd(cluster: &mut dyn Cluster, window: Duration) -> Report {
    cluster.create_topic(TOPIC, 1);
    let round_trip = cluster.relay().shape.round_trip;
    let figures = |waits: &Waits, report: &mut Report| {
        let mean = waits.mean().div_duration_f64(round_trip);
        let p99 = waits.percentile(99).div_duration_f64(round_trip);
        report.amount("mean, round trips", mean, Target::AtMost(1.5));
        report.amount("p99, round trips", p99, Target::None);
    };
    let producers = Producers::eager(100, 1, Batch::SMALL);
    time_sends(cluster, producers, window, Target::ZERO, figures)
}

fn time_sends(
    cluster: &dyn Cluster,
    producers: Producers,
    window: Duration,
    refusals: Target,
    figures: impl FnOnce(&Waits, &mut Report),
) -> Report {
    let elections = Elections::watch(cluster, 0..NODES);
    let load = cluster.load(TOPIC, producers);
    let since = Instant::now() + WARM_UP;
    thread::sleep(WARM_UP + window);
    let record = load.finish();
    let waits = record.waits(since);
    let mut report = Report::default();
    figures(&waits, &mut report);
    report.count("sends", waits.count(), Target::None);
    report.elections(elections.count(cluster));
    report.setbacks(&[&record], refusals);
    report
}

/// An HTTP write and a TCP login by turns.
pub(crate) fn requests(cluster: &mut Biplane, window: Duration) -> Report {
    cluster.create_topic(TOPIC, 1);
    let round_trip = cluster.relay().shape.round_trip;
    let mut writes = Vec::new();
    let mut logins = Vec::new();
    let start = Instant::now();
    while start.elapsed() < window {
        let begun = Instant::now();
        cluster.write_over_http(TOPIC);
        writes.push(begun.elapsed());
        let begun = Instant::now();
        let client = cluster.login();
        logins.push(begun.elapsed());
        drop(client);
        // The end of the session is replicated too, and must not delay the next request.
        thread::sleep(3 * round_trip);
    }
    let median = |times| {
        Waits::new(times)
            .percentile(50)
            .div_duration_f64(round_trip)
    };
    let target = Target::AtMost(1.3);
    let mut report = Report::default();
    report.amount("HTTP write, round trips", median(writes), target);
    report.amount("TCP login, round trips", median(logins), target);
    report
}

/// All that crosses the links while 1,000 partitions with one message each get no request.
pub(crate) fn idle(cluster: &mut dyn Cluster, window: Duration) -> Report {
    const SETTLE: Duration = Duration::from_secs(5);
    let preload = Preload {
        partitions: 1000,
        batches: 1,
        batch: Batch::SMALL,
    };
    cluster.create_topic(TOPIC, preload.partitions);
    preload.send(cluster);
    let elections = Elections::watch(cluster, 0..NODES);
    thread::sleep(SETTLE);
    let before = cluster.relay().crossed();
    let start = Instant::now();
    thread::sleep(window);
    let kilobytes = (cluster.relay().crossed() - before) as f64 / 1e3;
    let rate = kilobytes / start.elapsed().as_secs_f64();
    let mut report = Report::default();
    report.amount("kB/s on all links", rate, Target::AtMost(50.0));
    report.elections(elections.count(cluster));
    report
}
