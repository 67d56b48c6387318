//! How long small sends wait while another topic of their nodes is busy.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};

use crate::load::{Load, Producers, Record};
use crate::producer::{ANSWER_LIMIT, Batch, Producer as _, RawProducer, STREAM};
use crate::support::deployment::{Deployment, QUICK_REDIAL, Setup, success};
use crate::support::shim::Shim;
use crate::support::wait_until;

const SMALL_TOPIC: &str = "small";
const BUSY_TOPIC: &str = "busy";
/// A send every 2 ms. A single producer would pause during a stall, and so hide it from the p99.
const SMALL_SENDS: Producers = Producers::eager(250, 1, Batch::SMALL).every_millis(500);
/// The small sends run for this long before they are measured.
const WARM_UP: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct Options {
    old: PathBuf,
    new: PathBuf,
    /// Cluster sizes
    #[arg(long, value_delimiter = ',', default_value = "3,1")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..))]
    nodes: Vec<u8>,
    /// Time beside the neighbour; before it, the sends run alone for a quarter as long
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

impl Options {
    /// Gives `turn` fresh nodes, which have not started yet, and the time beside the neighbour.
    fn by_turns(&self, rounds: usize, turn: impl Fn(Deployment, Duration)) {
        let mut sides = [("old", &self.old), ("new", &self.new)];
        for &count in &self.nodes {
            for _ in 0..rounds {
                for (name, program) in sides {
                    println!("{count} node(s), {name}:");
                    turn(
                        deployment(program, count.into()),
                        Duration::from_secs(self.seconds),
                    );
                }
                sides.reverse();
            }
        }
    }
}

fn deployment(program: &Path, count: usize) -> Deployment {
    Deployment::new(Setup {
        timers: "",
        sections: QUICK_REDIAL.to_owned(),
        program: program.to_owned(),
        ..Setup::new(count)
    })
}

/// Running nodes with both topics.
struct Site {
    nodes: Deployment,
    primary: usize,
}

impl Site {
    fn start(mut nodes: Deployment, busy_options: &Value, busy_size_max: u64) -> Self {
        nodes.start_all();
        nodes.wait_all_ready();
        nodes.issue_access_token(0);
        let primary = nodes.primary();
        let bearer = nodes.renew_token(primary);
        let post = |target: &str, body: Value| {
            let answer = nodes.post(primary, target, Some(&bearer), &body);
            answer.and_then(success).expect(target);
        };
        post("/streams", json!({ "name": STREAM }));
        for (name, options, size_max) in [
            (SMALL_TOPIC, &json!({}), 0),
            (BUSY_TOPIC, busy_options, busy_size_max),
        ] {
            let topic = json!({
                "name": name,
                "partitions_count": 1,
                "compression_algorithm": "none",
                "message_expiry": 0,
                "max_topic_size": size_max,
                "options": options,
            });
            post(&format!("/streams/{STREAM}/topics"), topic);
        }
        let site = Self { nodes, primary };
        site.fill(SMALL_TOPIC, Batch::SMALL, 1);
        site
    }

    fn producer(&self, topic: &str, batch: Batch) -> RawProducer {
        RawProducer::connect(&self.nodes, self.primary, topic, batch)
    }

    /// Sends `count` batches, and returns their producer.
    fn fill(&self, topic: &str, batch: Batch, count: u32) -> RawProducer {
        let mut producer = self.producer(topic, batch);
        (0..count).for_each(|_| send(&mut producer));
        producer
    }

    fn start_small_sends(&self) -> Load {
        Load::start(SMALL_SENDS, || {
            Box::new(self.producer(SMALL_TOPIC, Batch::SMALL))
        })
    }
}

fn send(producer: &mut RawProducer) {
    let attempt = || {
        producer
            .attempt(0)
            .map_err(|setback| format!("{setback:?}"))
    };
    wait_until("a send", ANSWER_LIMIT, attempt);
}

/// Prints the waits of `small` alone, and then while `neighbour` is called once in each `period`.
fn measure(small: Load, window: Duration, period: Duration, mut neighbour: impl FnMut()) {
    thread::sleep(WARM_UP);
    let alone_since = Instant::now();
    thread::sleep(window / 4);
    print_waits("alone", &small.record(), alone_since);

    let start = Instant::now();
    let mut requests = 0;
    let mut busy = Duration::ZERO;
    while start.elapsed() < window {
        let begun = Instant::now();
        neighbour();
        busy += begun.elapsed();
        requests += 1;
        thread::sleep((period * requests).saturating_sub(start.elapsed()));
    }
    print_waits("beside", &small.finish(), start);
    let offered = window.div_duration_f64(period);
    let mean = busy / requests;
    println!("  the neighbour made {requests} of {offered:.0} requests, in {mean:.1?} on average");
}

fn print_waits(name: &str, record: &Record, since: Instant) {
    let waits = record.waits(since);
    let [p50, p99, longest] = [50, 99, 100].map(|percent| waits.percentile(percent));
    println!(
        "  {name}: p50 {p50:.1?}, p99 {p99:.1?}, longest {longest:.1?}; {} sends, {} repeated",
        waits.count(),
        record.refusals + record.failures,
    );
}

/// The neighbour fills a segment of 1 MiB every 2 s, and retention removes one as often.
pub(crate) fn rolling(options: &Options, rounds: usize) {
    const SYNC_TIME: Duration = Duration::from_millis(300);
    const BATCH: Batch = Batch::kilobytes(53);
    const PERIOD: Duration = Duration::from_millis(100);
    const TOPIC_BYTES: u64 = 2 << 20;
    /// Two and a half segments, so that the topic is at its limit from the start.
    const BATCHES_BEFORE: u32 = 50;
    println!("targets beside the rolling topic: p99 under 20 ms, longest under 250 ms");
    let shim = Shim::new();
    options.by_turns(rounds, |mut nodes, window| {
        shim.delay_syncs(Duration::ZERO);
        for (name, value) in shim.variables() {
            nodes.set_all(name, &value);
        }
        nodes.set_all("SHIM_SYNCFS", "1");
        nodes.set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "1s");
        let site = Site::start(nodes, &json!({ "segment_size": "1 MiB" }), TOPIC_BYTES);
        let mut producer = site.fill(BUSY_TOPIC, BATCH, BATCHES_BEFORE);
        let small = site.start_small_sends();
        // Each login above waits for syncs.
        shim.delay_syncs(SYNC_TIME);
        measure(small, window, PERIOD, || send(&mut producer));
    });
}

/// The neighbour polls 5,000 messages of 1 kB from the primary, four times a second.
pub(crate) fn http_polls(options: &Options, rounds: usize) {
    const PERIOD: Duration = Duration::from_millis(250);
    println!("target beside the HTTP polls: longest under 10 ms");
    let target =
        format!("/streams/{STREAM}/topics/{BUSY_TOPIC}/messages?partition_id=0&count=5000");
    options.by_turns(rounds, |nodes, window| {
        let site = Site::start(nodes, &json!({}), 0);
        site.fill(BUSY_TOPIC, Batch::kilobytes(500), 10);
        measure(site.start_small_sends(), window, PERIOD, || {
            let answer = site.nodes.get_as_root(site.primary, &target);
            let bytes = answer.and_then(success).expect("a poll").body.len();
            assert!(bytes > 5_000_000, "the poll returned only {bytes} bytes");
        });
    });
}
