//! `slow-disk`: three nodes whose syncs take milliseconds, as on a cloud volume.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::request::CreateStream;
use biplane_wire::{Codec as _, Name, Operation, Options};
use clap::ValueEnum;
use serde_json::Value;

use crate::fixture::cluster::{Cluster, durability};
use crate::fixture::producer::Batch;
use crate::fixture::{STREAM, Setting, System as _, TOPIC};
use crate::load::{Blocking, Load, Pace, Waits, timed};
use crate::report::Target::AtMost;
use crate::report::{Report, millis};
use crate::turns::{Bench, Rows, Turn};

const SYNC_TIME: Duration = Duration::from_millis(5);
const SAMPLES: usize = 21;
/// A refused send is repeated at once, so that the pauses do not count as the nodes' time.
const BRISK: Pace = Pace::Pausing(Duration::from_millis(1));

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Row {
    /// a login, a new stream and `persisted` sends of 100 kB; syncs of 5 ms
    Requests,
    /// each of 1,000 new `replicated` partitions takes a send; syncs of 5 ms
    NewReplicated,
    /// each of 1,000 new `persisted` partitions takes a send; syncs of 5 ms
    NewPersisted,
    /// all nodes are killed 5 s after 1,000 `persisted` partitions were created; syncs of 5 ms
    Kill,
    /// each of 1,000 partitions takes a send every 2 s, and then all nodes stop; syncs of 10 ms
    Steady,
}

pub(super) fn run(bench: &mut Bench, rows: &Rows<Row>) {
    for (row, title) in rows.titled() {
        bench.row(&title, 1, &[], |turn| measure(turn, row));
    }
}

fn measure(turn: &Turn<'_>, row: Row) -> Report {
    let mut setting = Setting::of(3);
    setting.has_shims = true;
    let cluster = &mut Cluster::launch(turn, &setting);
    cluster.delay_syncs(SYNC_TIME);
    let partitions = turn.scaled(1000) as u32;
    match row {
        Row::Requests => requests(cluster),
        Row::NewReplicated => new_partitions(cluster, &durability(false), partitions),
        Row::NewPersisted => new_partitions(cluster, &durability(true), partitions),
        Row::Kill => kill_after_new_partitions(cluster, partitions),
        Row::Steady => steady_load(cluster, partitions, turn.window(16)),
    }
}

/// Producers that stay with the primary, however long it refuses while it opens partitions.
fn producers(cluster: &Cluster, count: u32, partitions: u32, bytes: usize) -> Vec<Blocking> {
    let connect = |_| {
        let mut producer = cluster.raw_producer(TOPIC, Batch::new(1, bytes));
        producer.refusal_limit = Duration::MAX;
        producer.over(partitions)
    };
    (0..count).map(connect).collect()
}

fn median(sample: &mut impl FnMut() -> Duration) -> Duration {
    Waits::from_iter((0..SAMPLES).map(|_| sample())).percentile(50)
}

/// Returns what the delay of the syncs adds to the median of `sample`, in sync times.
fn sync_times(cluster: &Cluster, mut sample: impl FnMut() -> Duration) -> f64 {
    cluster.delay_syncs(Duration::ZERO);
    let undelayed = median(&mut sample);
    cluster.delay_syncs(SYNC_TIME);
    let added = median(&mut sample).saturating_sub(undelayed);
    added.div_duration_f64(SYNC_TIME)
}

fn requests(cluster: &mut Cluster) -> Report {
    cluster.request_topic(TOPIC, 32, &durability(true));
    let mut creator = cluster.client();
    // The sessions stay, because the end of one takes syncs too.
    let mut sessions = Vec::new();
    let login = sync_times(cluster, || {
        timed(|| sessions.push(cluster.nodes.login(cluster.primary()).expect("a login")))
    });
    let mut names = (0..).map(|number| format!("stream-{number}"));
    let mut new_stream = || {
        let name = names.next().expect("a name");
        let (name, options) = (Name::new(&name).expect("a name"), Options::EMPTY);
        let body = CreateStream { name, options }.encode();
        creator.next_request();
        timed(|| {
            let created = creator.write(Operation::CreateStream, &body);
            created.expect("a stream");
        })
    };
    let stream = sync_times(cluster, &mut new_stream);
    cluster.shims[cluster.successor()].delay_syncs(Duration::from_millis(100));
    let bypassing = millis(median(&mut new_stream));
    let [one, many] = [1, 32].map(|count| {
        let mut clients = producers(cluster, count, count, 100_000);
        sync_times(cluster, || {
            Load::run(&mut clients, BRISK, count.into()).span()
        })
    });
    Report::default()
        .check("a login, sync times", login, AtMost(2.5))
        .check("a new stream, sync times", stream, AtMost(2.5))
        .check("with a successor of 100 ms, ms", bypassing, AtMost(30.0))
        .check("a send, sync times", one, AtMost(1.3))
        .check("sends to 32 partitions, sync times", many, AtMost(3.0))
}

fn new_partitions(cluster: &mut Cluster, settings: &Value, partitions: u32) -> Report {
    let mut clients = producers(cluster, partitions.div_ceil(4), partitions, 8);
    let time = timed(|| {
        cluster.request_topic(TOPIC, partitions, settings);
        Load::run(&mut clients, BRISK, partitions.into());
    });
    Report::default().check("time, s", time.as_secs_f64(), AtMost(5.0))
}

fn kill_after_new_partitions(cluster: &mut Cluster, partitions: u32) -> Report {
    cluster.create_topic(TOPIC, 1);
    let pace = Pace::Pausing(Duration::from_millis(5));
    let load = Load::start(producers(cluster, 1, 1, 8), pace);
    thread::sleep(Duration::from_secs(1));
    cluster.request_topic("new", partitions, &durability(true));
    thread::sleep(Duration::from_secs(5));
    cluster.nodes.kill_all();
    let times: Vec<Instant> = load.record().acknowledgements().collect();
    drop(load);
    cluster.start_all();
    cluster.nodes.wait_status(0);
    cluster.settle();
    let polled = cluster.client().poll(STREAM, TOPIC, 0, 0, u32::MAX);
    let lost = match times.get(polled.expect("a poll").messages.len()..) {
        Some([first, .., last]) => millis(*last - *first),
        _ => 0.0,
    };
    Report::default().check("sends lost by another topic, ms", lost, AtMost(250.0))
}

fn steady_load(cluster: &mut Cluster, partitions: u32, window: Duration) -> Report {
    const PERIOD: Duration = Duration::from_secs(2);
    const PROBE_PAUSE: Duration = Duration::from_millis(100);
    cluster.delay_syncs(2 * SYNC_TIME);
    let mut clients = producers(cluster, partitions.div_ceil(4), partitions, 8);
    cluster.request_topic(TOPIC, partitions, &durability(false));
    let mut send_to_each = || timed(|| drop(Load::run(&mut clients, BRISK, partitions.into())));
    let highest = |name: &str, labels: &[&str]| {
        let of_node = |node| cluster.counter(node, name, labels);
        cluster.nodes.all().filter_map(of_node).fold(0.0, f64::max)
    };
    let syncs = || highest("biplane_disk_sync_seconds_count", &["of=\"partition\""]);
    send_to_each();
    let (syncs_before, start) = (syncs(), Instant::now());
    let age = thread::scope(|scope| {
        let (is_running, end) = mpsc::channel::<()>();
        let sampler = scope.spawn(move || {
            let mut age: f64 = 0.0;
            while end.recv_timeout(PROBE_PAUSE) == Err(RecvTimeoutError::Timeout) {
                age = age.max(highest("biplane_disk_unsynced_age_seconds", &[]));
            }
            age
        });
        while start.elapsed() < window {
            thread::sleep(PERIOD.saturating_sub(send_to_each()));
        }
        drop(is_running);
        sampler.join().expect("the samples")
    });
    let rate = (syncs() - syncs_before) / start.elapsed().as_secs_f64();
    send_to_each();
    let stop = timed(|| cluster.nodes.stop_all());
    Report::default()
        .check("longest unsynced time, s", age, AtMost(5.25))
        .figure("syncs of a node a second", rate)
        .check("SIGTERM of all nodes, s", stop.as_secs_f64(), AtMost(5.0))
}
