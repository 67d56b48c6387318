//! `failover`: the longest time between two acknowledged sends of an official client while the
//! primary of three nodes is replaced.

use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use iggy::prelude::{Durability, StreamClient as _, TopicCreateOptions};
use rustix::process::Signal;
use tokio::runtime::Handle;

use crate::fixture::{STREAM, official};
use crate::load::{Client, Load, Outcome, Pace, Setback, block_on};
use crate::official_client::balancer::Haproxy;
use crate::official_client::site::{Fault, Site};
use crate::report::{Report, Target};
use crate::support::deployment::LIMIT;
use crate::support::durability;
use crate::support::sdk::{self, Application, named};
use crate::support::wait_until;
use crate::turns::{Bench, Rows, Turn};

const TOPICS: [(&str, Durability); 2] = [
    ("replicated", Durability::Replicated),
    ("persisted", Durability::Persisted),
];
/// Milliseconds before the fault, by round. A client with default settings redials no sooner than
/// 5 s after it has connected, and the moment of its heartbeat, every 5 s, matters too.
const WARM_UPS: [u64; 4] = [6_000, 7_250, 8_500, 9_750];
/// A client that has no acknowledgement for this long is still waiting.
const CALM: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Row {
    /// the primary of 4 partitions is stopped
    Sigterm,
    /// the primary of 1,000 partitions is stopped
    #[value(name = "sigterm-1000")]
    Sigterm1000,
    /// the primary of 4 partitions is killed
    Kill,
    /// each fault under default clients of each transport, direct and behind haproxy
    Clients,
}

pub(super) fn run(bench: &mut Bench, rows: &Rows<Row>) {
    for (row, title) in rows.titled() {
        let rounds = if row == Row::Clients { 4 } else { 3 };
        bench.row(&title, rounds, &[], |turn| match row {
            Row::Sigterm => all_partitions(turn, Fault::Sigterm, 2),
            Row::Sigterm1000 => all_partitions(turn, Fault::Sigterm, turn.scaled(500) as u32),
            Row::Kill => all_partitions(turn, Fault::Kill, 2),
            Row::Clients => all_clients(turn),
        });
    }
}

/// One TCP client with short pauses goes round the partitions, of which each topic has `each`.
fn all_partitions(turn: &Turn<'_>, fault: Fault, each: u32) -> Report {
    let mut site = start(turn, false, &TOPICS, each);
    let primary = site.cluster.primary();
    let places = (0..each).flat_map(|partition| TOPICS.map(|(topic, _)| (topic, partition)));
    let load = write(site.cluster.application(primary), places.collect(), 2);
    let write_everywhere = || {
        wait_for_sends(&load, 2 * u64::from(each) + 1);
        thread::sleep(CALM);
    };
    write_everywhere();
    let since = Instant::now();
    site.hit(primary, fault);
    write_everywhere();
    longest_pause("longest pause, s", &load, since, Target::AtMost(1.0))
}

/// Runs all cases at once, since they mostly wait.
fn all_clients(turn: &Turn<'_>) -> Report {
    let faults = [
        (Fault::Sigterm, turn.window(60)),
        (Fault::Kill, turn.window(60)),
        (Fault::Freeze, turn.window(60)),
        (Fault::Kill, Duration::ZERO),
    ];
    let runtime = &Handle::current();
    thread::scope(|scope| {
        let cases = [false, true].map(|has_front| {
            faults.map(|(fault, outage)| {
                scope.spawn(move || {
                    let _context = runtime.enter();
                    each_transport(turn, has_front, fault, outage)
                })
            })
        });
        let cases = cases.into_iter().flatten();
        let reports = cases.map(|case| case.join().expect("a case"));
        reports.fold(Report::default(), Report::and)
    })
}

/// A client of each transport has its default settings and its own partition.
fn each_transport(turn: &Turn<'_>, has_front: bool, fault: Fault, outage: Duration) -> Report {
    let mut site = start(turn, has_front, &TOPICS[..1], 3);
    let mut loads = Vec::new();
    for (partition, entry) in (0..).zip(site.entries()) {
        let application = Application::with_defaults(site.cluster.credential.clone(), entry);
        let load = write(application, vec![(TOPICS[0].0, partition)], 20);
        loads.push((entry.0, load));
    }
    loads.iter().for_each(|(_, load)| wait_for_sends(load, 5));
    thread::sleep(Duration::from_millis(WARM_UPS[turn.round % WARM_UPS.len()]));
    let (primary, since) = (site.cluster.primary(), Instant::now());
    site.hit(primary, fault);
    thread::sleep(outage);
    match fault {
        Fault::Kill => site.cluster.start(primary),
        Fault::Sigterm => {
            site.cluster.wait_exit(primary);
            site.cluster.start(primary);
        }
        Fault::Freeze => site.cluster.signal(primary, Signal::CONT),
    }
    thread::sleep(turn.window(60) / 2);
    let way = if has_front { "front" } else { "direct" };
    let reports = loads.iter().map(|(transport, load)| {
        let name = format!("{transport:?}, {way}, {fault:?}, back after {outage:?}: pause, s");
        longest_pause(&name, load, since, Target::None)
    });
    reports.fold(Report::default(), Report::and)
}

/// Starts the nodes of the tests of a front, with default timers and these topics.
fn start(turn: &Turn<'_>, has_front: bool, topics: &[(&str, Durability)], each: u32) -> Site {
    let mut site = Site::start_from(turn.setup(3), has_front);
    if has_front {
        site.balance(&Haproxy::find());
    }
    let entry = site.entries()[0];
    block_on(async {
        let client = site.connect(entry).await;
        let stream = named(STREAM);
        client.create_stream(STREAM).await.expect("a stream");
        for &(topic, durability) in topics {
            let options = TopicCreateOptions {
                partitions_count: Some(each),
                durability,
                ..TopicCreateOptions::default()
            };
            let created = durability::create_topic(&client, &stream, topic, &options).await;
            created.expect("a topic");
        }
        sdk::end(&client).await;
    });
    site
}

/// An application that sends single messages to these topics and partitions in turn.
struct Writer(Application, Vec<(&'static str, u32)>);

impl Client for Writer {
    async fn attempt(&mut self, number: u64) -> Outcome {
        let (topic, partition) = self.1[number as usize % self.1.len()];
        let mut batch = official::messages(1, 100);
        let sent = self.0.send(STREAM, topic, partition, &mut batch).await;
        sent.map(drop).map_err(Setback::Failed)
    }
}

fn write(application: Application, places: Vec<(&'static str, u32)>, millis: u64) -> Load<Writer> {
    let pace = Pace::Pausing(Duration::from_millis(millis));
    Load::start(vec![Writer(application, places)], pace)
}

/// Waits for `count` further acknowledgements.
fn wait_for_sends(load: &Load<Writer>, count: u64) {
    let since = Instant::now();
    wait_until("acknowledged sends", LIMIT, || {
        let sends = load.record().acknowledged_in(since..);
        (sends >= count).then_some(()).ok_or(sends.to_string())
    });
}

/// Reports the longest of the pauses that ended after `since`, or that still last.
fn longest_pause(name: &str, load: &Load<Writer>, since: Instant, target: Target) -> Report {
    let mut times: Vec<Instant> = load.record().acknowledgements().collect();
    let is_waiting = times.last().is_none_or(|last| last.elapsed() > CALM);
    times.push(Instant::now());
    let pauses = times.windows(2).filter(|pair| pair[1] >= since);
    let longest = pauses.map(|pair| pair[1] - pair[0]).max();
    let report = Report::default().check(name, longest.expect("a send").as_secs_f64(), target);
    match is_waiting {
        true => report.remark(&format!("{name}: the client was still waiting")),
        false => report,
    }
}
