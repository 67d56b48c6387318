//! `network`: sends over links that have a rate and a delay.

use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use rustix::process::Signal;
use serde_json::json;

use crate::fixture::cluster::Cluster;
use crate::fixture::link::Shape;
use crate::fixture::producer::{Batch, Producers};
use crate::fixture::{Elections, Setting, System, TOPIC};
use crate::load::{Load, Record, Waits, timed};
use crate::report::Target::{AtLeast, AtMost};
use crate::report::{Report, Target, millis, per};
use crate::support::wait_until;
use crate::turns::{Bench, Contender, Rows, Turn};

const NODES: usize = 3;
const SIXTEEN_LARGE: Producers = Producers::eager(16, 16, Batch::kilobytes(1000));
const ONE_SMALL: Producers = Producers::eager(1, 1, Batch::SMALL).every_millis(5);
/// Large batches fill the queues in this time.
const FILLING: Duration = Duration::from_secs(1);
/// The nodes may take this long to learn their links.
const WARM_UP: Duration = Duration::from_secs(2);
/// The time that the backups get to store what was acknowledged.
const DRAIN_LIMIT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Row {
    /// 16 producers of 1 MB batches on 16 partitions; 100 Mbit/s, 2 ms; beside NATS
    #[value(name = "bulk-1mb")]
    Bulk1,
    /// 8 producers of 8 MB batches on 8 partitions; 1 Gbit/s, 2 ms
    #[value(name = "bulk-8mb")]
    Bulk8,
    /// 2 producers of 32 MB batches on 2 partitions; 100 Mbit/s, 2 ms
    #[value(name = "bulk-32mb")]
    Bulk32,
    /// a small send; the successor is 100 ms away, the other backup 2 ms; beside NATS
    Far,
    /// a small send; the successor's link stalls 200 ms on 2 % of the packets; 2 ms; beside NATS
    Stalls,
    /// 100 small producers on one partition; 20 ms
    Crowd,
    /// an HTTP send and a TCP login at the primary; 20 ms
    Requests,
    /// a small send beside 1 MB batches that fill the link; 100 Mbit/s, 2 ms
    Beside,
    /// 1,000 idle partitions; 2 ms
    Idle,
    /// 4 MB/s, and the link to the successor falls to 10 Mbit/s; 100 Mbit/s, 2 ms
    SlowSuccessor,
    /// 1 MB/s on five nodes; the last has 2 Mbit/s, and the successor freezes; 100 Mbit/s, 2 ms
    SlowAndFrozen,
    /// a topic is created while 12 MB wait; 10 Mbit/s, 2 ms
    NewTopic,
}

pub(super) fn run(bench: &mut Bench, rows: &Rows<Row>) {
    for (row, title) in rows.titled() {
        let rivals: &[_] = match row {
            Row::Bulk1 | Row::Far | Row::Stalls => &[Contender::Nats],
            _ => &[],
        };
        bench.row(&title, 1, rivals, |turn| measure(turn, row));
    }
}

fn measure(turn: &Turn<'_>, row: Row) -> Report {
    let window = turn.window(10);
    let setting = |nodes, megabits, millis| Setting::linked(nodes, Shape::new(megabits, millis));
    let either = |megabits, millis| setting(NODES, megabits, millis).launch(turn);
    let biplane =
        |nodes, megabits, millis| Cluster::launch(turn, &setting(nodes, megabits, millis));
    let large = |count, kilobytes| Producers::eager(count, count, Batch::kilobytes(kilobytes));
    match row {
        Row::Bulk1 => bulk(&mut *either(100, 2), SIXTEEN_LARGE, 0.95, window),
        Row::Bulk8 => bulk(&mut *either(1000, 2), large(8, 8000), 0.85, window),
        Row::Bulk32 => bulk(&mut *either(100, 2), large(2, 32_000), 0.85, window),
        Row::Far => far_successor(&mut *either(1000, 2), window),
        Row::Stalls => stalls(&mut *either(1000, 2), window),
        Row::Crowd => crowd(&mut *either(1000, 20), window),
        Row::Requests => requests(&mut biplane(NODES, 1000, 20), window),
        Row::Beside => beside(&mut *either(100, 2), window),
        Row::Idle => idle(&mut *either(1000, 2), turn.scaled(1000), window),
        Row::SlowSuccessor => slow_successor(&mut biplane(NODES, 100, 2), window),
        Row::SlowAndFrozen => slow_and_frozen(&mut biplane(5, 100, 2), window),
        Row::NewTopic => new_topic(&mut *either(10, 2), large(12, 1000), window),
    }
}

/// A load on [`TOPIC`] during which no election may happen.
struct Watched(Elections, Load);

impl Watched {
    fn start(system: &dyn System, producers: Producers) -> Self {
        let elections = Elections::watch(system, 0..NODES);
        Self(elections, system.load(TOPIC, producers))
    }

    /// Asks only the primary for its elections, since a backup may freeze or fall far behind.
    fn at_primary(system: &dyn System, producers: Producers) -> Self {
        let elections = Elections::watch(system, [system.primary()]);
        Self(elections, system.load(TOPIC, producers))
    }

    /// Returns the record, and a report of the elections and setbacks.
    fn finish(self, system: &dyn System, refusals: Target) -> (Record, Report) {
        let record = self.1.finish();
        let health = self.0.report(system).and(record.setbacks(refusals));
        (record, health)
    }
}

/// Runs from idle links to idle links, so that no batch is counted in part.
fn bulk(system: &mut dyn System, producers: Producers, share: f64, window: Duration) -> Report {
    system.create_topic(TOPIC, producers.partitions);
    let relay = system.relay();
    let repair = || -> Option<f64> {
        let labels = [r#"direction="sent""#, r#"traffic="repair""#];
        let of_node = |node| system.counter(node, "biplane_link_bytes_total", &labels);
        (0..NODES).map(of_node).sum()
    };
    let (crossed_before, repair_before) = (relay.crossed(), repair());
    let Watched(elections, load) = Watched::start(system, producers);
    thread::sleep(window);
    let record = load.finish();
    let bytes = record.acknowledged() * producers.batch.bytes();
    let used = relay.shape.share(bytes, record.span());

    let messages = Some(record.acknowledged() * system.messages_in(producers.batch));
    let deadline = Instant::now() + DRAIN_LIMIT;
    wait_until("all messages on every node", DRAIN_LIMIT, || {
        let late = (0..NODES).find(|node| system.stored(*node) < messages);
        late.map_or(Ok(()), |node| Err(format!("node {node} lacks some")))
    });
    relay.wait_quiet(deadline);
    let overhead = per(relay.crossed() - crossed_before, (NODES as u64 - 1) * bytes);
    let repaired = repair().zip(repair_before).map(|(now, then)| now - then);
    Report::default()
        .check("share of the link", used, AtLeast(share))
        .check("bytes crossed / needed", overhead, AtMost(1.05))
        .check("bytes of repair", repaired, Target::ZERO)
        .and(elections.report(system))
        .and(record.setbacks(Target::None))
}

/// A topic is created while a batch of each of the `producers` waits for the link.
fn new_topic(system: &mut dyn System, producers: Producers, window: Duration) -> Report {
    system.create_topic(TOPIC, producers.partitions);
    let load = Watched::start(system, producers);
    thread::sleep(FILLING);
    system.create_topic("new", 2);
    thread::sleep(window);
    load.finish(system, Target::None).1
}

/// Small sends to one topic, while large batches of another fill the link.
fn beside(system: &mut dyn System, window: Duration) -> Report {
    // Several, for enough samples when each send takes a few batch times.
    const SMALL: Producers = Producers::eager(8, 1, Batch::SMALL).every_millis(130);
    system.create_topic("large", SIXTEEN_LARGE.partitions);
    system.create_topic(TOPIC, SMALL.partitions);
    let small = Watched::start(system, SMALL);
    let large = system.load("large", SIXTEEN_LARGE);
    let since = Instant::now() + FILLING;
    thread::sleep(FILLING + window);
    large.end();
    let (small, health) = small.finish(system, Target::None);
    let (waits, large) = (small.waits(since), large.finish());

    let (shape, batch) = (system.relay().shape, SIXTEEN_LARGE.batch.bytes());
    let batch_time = shape.time_for(batch);
    let batch_times = |percent| waits.percentile(percent).div_duration_f64(batch_time);
    let share = shape.share(large.acknowledged() * batch, large.span());
    Report::default()
        .check("p99, batch times", batch_times(99), AtMost(3.0))
        .figure("p50, batch times", batch_times(50))
        .figure("share of the link", share)
        .and(health)
        .and(large.setbacks(Target::None))
}

fn time_sends(
    system: &dyn System,
    producers: Producers,
    window: Duration,
    refusals: Target,
) -> (Waits, Report) {
    let load = Watched::start(system, producers);
    let since = Instant::now() + WARM_UP;
    thread::sleep(WARM_UP + window);
    let (record, health) = load.finish(system, refusals);
    (record.waits(since), health)
}

/// Both links of the successor have a round trip of 100 ms.
fn far_successor(system: &mut dyn System, window: Duration) -> Report {
    system.create_topic(TOPIC, 1);
    let (relay, successor) = (system.relay(), system.successor());
    for peer in relay.others(successor) {
        relay.reshape(successor, peer, Shape::new(1000, 100));
    }
    let (waits, health) = time_sends(system, ONE_SMALL, window, Target::None);
    Report::default()
        .check("p50, ms", millis(waits.percentile(50)), AtMost(10.0))
        .figure("p99, ms", millis(waits.percentile(99)))
        .and(health)
}

/// The link between the primary and its successor stalls in both directions.
fn stalls(system: &mut dyn System, window: Duration) -> Report {
    system.create_topic(TOPIC, 1);
    let relay = system.relay();
    relay.reshape(system.primary(), system.successor(), relay.shape.stalling());
    let (waits, health) = time_sends(system, ONE_SMALL, window, Target::None);
    Report::default()
        .check("p99, ms", millis(waits.percentile(99)), AtMost(20.0))
        .figure("p50, ms", millis(waits.percentile(50)))
        .and(health)
}

/// The mean counts, since a median would hide the producers that queue.
fn crowd(system: &mut dyn System, window: Duration) -> Report {
    system.create_topic(TOPIC, 1);
    let producers = Producers::eager(100, 1, Batch::SMALL);
    let (waits, health) = time_sends(system, producers, window, Target::ZERO);
    let round_trips = |time: Duration| time.div_duration_f64(system.relay().shape.round_trip);
    Report::default()
        .check("mean, round trips", round_trips(waits.mean()), AtMost(1.5))
        .figure("p99, round trips", round_trips(waits.percentile(99)))
        .and(health)
}

/// An HTTP send and a TCP login by turns.
fn requests(cluster: &mut Cluster, window: Duration) -> Report {
    cluster.create_topic(TOPIC, 1);
    let (http, round_trip) = (cluster.http(), cluster.relay().shape.round_trip);
    let target = format!("/{TOPIC}/messages");
    let body = json!({
        "partitioning": { "kind": "partition_id", "value": "AAAAAA==" },
        "messages": [{ "payload": "aGVsbG8=" }],
    });
    let (mut sends, mut logins, start) = (Vec::new(), Vec::new(), Instant::now());
    while start.elapsed() < window {
        sends.push(timed(|| drop(http.topics("POST", &target, &body))));
        logins.push(timed(|| drop(cluster.client())));
        // The end of the session is replicated too, and must not delay the next request.
        thread::sleep(3 * round_trip);
    }
    let medians = [sends, logins].map(|times| Waits::from_iter(times).percentile(50));
    let [send, login] = medians.map(|time| time.div_duration_f64(round_trip));
    Report::default()
        .check("HTTP send, round trips", send, AtMost(1.3))
        .check("TCP login, round trips", login, AtMost(1.3))
}

/// All that crosses the links while partitions with one message each get no request.
fn idle(system: &mut dyn System, partitions: u64, window: Duration) -> Report {
    const SETTLE: Duration = Duration::from_secs(5);
    system.create_topic(TOPIC, partitions as u32);
    system.fill(TOPIC, partitions as u32, Batch::SMALL, partitions);
    let elections = Elections::watch(system, 0..NODES);
    thread::sleep(SETTLE);
    let before = system.relay().crossed();
    thread::sleep(window);
    let rate = per(system.relay().crossed() - before, 1000) / window.as_secs_f64();
    Report::default()
        .check("kB/s on all links", rate, AtMost(50.0))
        .and(elections.report(system))
}

/// Checks that `biplane status` fails, and says that a link to `node` is slow.
fn names_as_slow(cluster: &Cluster, node: usize) -> Report {
    let output = cluster.nodes.status(cluster.primary());
    let text = String::from_utf8_lossy(&output.stdout);
    let is_named = !output.status.success() && text.contains(&format!("link to replica {node} "));
    Report::default().check("named by `status`", f64::from(is_named), AtLeast(1.0))
}

fn slow_successor(cluster: &mut Cluster, window: Duration) -> Report {
    const PRODUCERS: Producers = Producers::eager(4, 4, Batch::kilobytes(250)).every_millis(250);
    cluster.create_topic(TOPIC, PRODUCERS.partitions);
    let (relay, successor) = (cluster.relay(), cluster.successor());
    let load = Watched::at_primary(cluster, PRODUCERS);
    thread::sleep(WARM_UP);
    relay.reshape(cluster.primary(), successor, Shape::new(10, 2));
    let since = Instant::now();
    thread::sleep(window);
    let status = names_as_slow(cluster, successor);
    let (record, health) = load.finish(cluster, Target::None);
    let offered = f64::from(PRODUCERS.count) * window.div_duration_f64(PRODUCERS.interval);
    let share = record.acknowledged_in(since..since + window) as f64 / offered;
    let longest = millis(record.waits(since).percentile(100));
    Report::default()
        .check("share of the rate", share, AtLeast(0.9))
        .figure("longest send, ms", longest)
        .and(status)
        .and(health)
}

/// The last node is slow for three windows, and then the successor freezes.
fn slow_and_frozen(cluster: &mut Cluster, window: Duration) -> Report {
    const PRODUCER: Producers = Producers::eager(1, 1, Batch::kilobytes(100)).every_millis(100);
    cluster.create_topic(TOPIC, PRODUCER.partitions);
    let last = (cluster.primary() + cluster.nodes.len() - 1) % cluster.nodes.len();
    let load = Watched::at_primary(cluster, PRODUCER);
    thread::sleep(WARM_UP);
    for peer in cluster.relay().others(last) {
        cluster.relay().reshape(last, peer, Shape::new(2, 2));
    }
    thread::sleep(3 * window);
    let status = names_as_slow(cluster, last);
    let since = Instant::now();
    cluster.nodes.signal(cluster.successor(), Signal::STOP);
    thread::sleep(window);
    let (record, health) = load.finish(cluster, Target::None);
    let longest = millis(record.waits(since).percentile(100));
    Report::default()
        .check("longest send, ms", longest, AtMost(1000.0))
        .and(status)
        .and(health)
}
