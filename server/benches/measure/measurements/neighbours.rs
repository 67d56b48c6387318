//! `neighbours`: how long small sends wait while another topic of their nodes is busy.

use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use serde_json::{Value, json};

use crate::fixture::cluster::Cluster;
use crate::fixture::producer::{Batch, Producers};
use crate::fixture::{Setting, System as _, TOPIC};
use crate::load::{Blocking, Load, Pace};
use crate::report::{Report, Target, millis};
use crate::turns::{Bench, SizedRows, Turn};

const BUSY_TOPIC: &str = "busy";
/// A send every 2 ms. A single producer would pause during a stall, and so hide it from the p99.
const SMALL_SENDS: Producers = Producers::eager(250, 1, Batch::SMALL).every_millis(500);
/// The small sends run for this long before they are measured.
const WARM_UP: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Row {
    /// the other topic fills a segment every 2 s, and each sync takes 300 ms
    Rolling,
    /// the other topic is polled over HTTP, 5 MB at a time
    HttpPolls,
}

pub(super) fn run(bench: &mut Bench, rows: &SizedRows<Row>) {
    for (row, nodes, title) in rows.titled() {
        bench.row(&title, 1, &[], |turn| measure(turn, nodes, row));
    }
}

fn measure(turn: &Turn<'_>, nodes: usize, row: Row) -> Report {
    let mut setting = Setting::of(nodes);
    if row == Row::Rolling {
        setting.has_shims = true;
        setting.sections = "[data_maintenance.messages]\ninterval = \"1s\"\n".to_owned();
    }
    let mut cluster = Cluster::launch(turn, &setting);
    cluster.create_topic(TOPIC, 1);
    cluster.fill(TOPIC, 1, Batch::SMALL, 1);
    let (neighbour, period, p99, longest) = match row {
        Row::Rolling => (rolling(&mut cluster), 100, Target::AtMost(20.0), 250.0),
        Row::HttpPolls => (http_polls(&mut cluster), 250, Target::None, 10.0),
    };
    let small = cluster.load(TOPIC, SMALL_SENDS);
    // Only now, because each login above waits for syncs.
    cluster.delay_syncs(Duration::from_millis(300));
    let (since, window) = (Instant::now() + WARM_UP, turn.window(8));
    thread::sleep(WARM_UP + window / 4);
    let alone = small.record().waits(since);

    let (start, period) = (Instant::now(), Duration::from_millis(period));
    let neighbour = Load::start(vec![neighbour], Pace::Every(period));
    thread::sleep(window);
    small.end();
    let made = neighbour.finish().acknowledged() as f64;
    let record = small.finish();
    let waits = record.waits(start);
    let [p50_millis, p99_millis, most] = [50, 99, 100].map(|it| millis(waits.percentile(it)));
    let offered = window.div_duration_f64(period).ceil();
    Report::default()
        .check("longest send, ms", most, Target::AtMost(longest))
        .check("p99, ms", p99_millis, p99)
        .figure("p50, ms", p50_millis)
        .figure("p99 alone, ms", millis(alone.percentile(99)))
        .figure("share of the neighbour's requests made", made / offered)
        .and(record.setbacks(Target::None))
}

/// Each request sends 53 kB to a topic with segments of 1 MiB and a limit of 2 MiB.
fn rolling(cluster: &mut Cluster) -> Blocking {
    const BATCH: Batch = Batch::kilobytes(53);
    let settings = json!({ "max_topic_size": 2 << 20, "options": { "segment_size": "1 MiB" } });
    cluster.create_topic_with(BUSY_TOPIC, 1, &settings);
    // Two and a half segments, so that the topic is at its limit from the start.
    cluster.fill(BUSY_TOPIC, 1, BATCH, 50);
    cluster.producer(BUSY_TOPIC, 1, BATCH)
}

/// Each request polls 5,000 messages of 1 kB from the primary.
fn http_polls(cluster: &mut Cluster) -> Blocking {
    cluster.create_topic(BUSY_TOPIC, 1);
    cluster.fill(BUSY_TOPIC, 1, Batch::kilobytes(500), 10);
    let http = cluster.http();
    let target = format!("/{BUSY_TOPIC}/messages?partition_id=0&count=5000");
    Box::new(move |_| {
        let bytes = http.topics("GET", &target, &Value::Null).body.len();
        assert!(bytes > 5_000_000, "the poll returned only {bytes} bytes");
        Ok(())
    })
}
