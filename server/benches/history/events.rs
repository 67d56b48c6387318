//! Runs each event of a cluster's life twice, the second time with ten times the history.
//!
//! Half of the history is in one partition, and the other partitions share the rest.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use serde_json::json;

use crate::cluster::{BATCH, Cluster, Disks, NO_SCRUB, PATIENCE, QUICK_CLEANER, TOPIC, deliver};
use crate::cost::Cost;
use crate::producer::{Batch, STREAM};
use crate::report::{Report, Target};
use crate::support::deployment::success;
use crate::support::wait_until;
use crate::{MB, MIB, files, memory};

const WIDE_TOPIC: &str = "wide";
const GROWTH_MAX: f64 = 1.5;
/// More than a peer keeps in memory for repair.
const MISSED: u64 = 40 * MB;

#[derive(Args)]
pub(crate) struct History {
    /// What each node holds in `missed`, `return-*`, `failover-*` and `events`
    #[arg(long, value_name = "N", default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    held_mb: u64,
    /// Written partitions in `events`
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=1001))]
    partitions: u32,
    /// Size of a segment in `events`
    #[arg(long, value_name = "N", default_value_t = 8)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1024))]
    segment_mib: u64,
    /// Durability of the topics in `events`
    #[arg(long, default_value = "replicated", value_parser = ["replicated", "persisted"])]
    durability: String,
    /// Run only these in `events`
    #[arg(long, value_name = "EVENT", value_delimiter = ',')]
    only: Vec<Event>,
}

impl History {
    pub(crate) fn bytes(&self) -> u64 {
        self.held_mb * MB
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum Event {
    Stop,
    Start,
    Scrape,
    Status,
    Search,
    Kill,
    Failover,
    CatchUp,
    Healing,
    Retention,
    Refill,
    Scrub,
}

pub(crate) fn compare(program: &Path, history: &History) -> Report {
    let events = if history.only.is_empty() {
        Event::value_variants()
    } else {
        &history.only[..]
    };
    let sections = memory::budget(256) + NO_SCRUB + QUICK_CLEANER;
    let mut cluster = Cluster::launch(program, 3, Disks::Plain, &sections);
    let settings = json!({ "options": {
        "durability": history.durability,
        "segment_size": format!("{} MiB", history.segment_mib),
    } });
    cluster.create_topic(TOPIC, 1, &settings);
    cluster.create_topic(WIDE_TOPIC, history.partitions - 1, &settings);

    let tenth = history.bytes() / 10;
    let mut stage = Stage::grow(&mut cluster, history, tenth);
    let costs: Vec<_> = events.iter().map(|event| stage.run(*event)).collect();
    let mut stage = Stage::grow(&mut cluster, history, 9 * tenth);
    println!("    {:<10}{}", "", Cost::headings());
    let mut grown = 0;
    for (event, small) in events.iter().zip(costs) {
        let title = event.to_possible_value().expect("no event is hidden");
        let name = title.get_name();
        let Some((small, large)) = small.zip(stage.run(*event)) else {
            println!("    {name:<10}   not run: the history has too few segments");
            continue;
        };
        let is_met = small.growth(large).iter().all(|ratio| *ratio <= GROWTH_MAX);
        let verdict = if is_met { "met" } else { "MISSED" };
        println!("    {name:<10}{}   {verdict}", small.beside(large));
        grown += u64::from(!is_met);
    }
    let mut report = Report::default();
    report.count("events that grow by over half", grown, Target::ZERO);
    report
}

/// The cluster with one size of history.
struct Stage<'a> {
    cluster: &'a mut Cluster,
    segment_bytes: u64,
    /// A time in the middle of the long partition, in microseconds.
    middle: u128,
}

impl<'a> Stage<'a> {
    fn grow(cluster: &'a mut Cluster, history: &History, bytes: u64) -> Self {
        cluster.fill(TOPIC, 1, bytes / 4);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        cluster.fill(TOPIC, 1, bytes / 4);
        cluster.fill(WIDE_TOPIC, history.partitions - 1, bytes / 2);
        Self {
            cluster,
            segment_bytes: history.segment_mib * MIB,
            middle: now.expect("a clock").as_micros(),
        }
    }

    /// Leaves all nodes running and equal.
    fn run(&mut self, event: Event) -> Option<Cost> {
        // No event pays for the caches or the background work of an earlier one.
        self.cluster.restart();
        let primary = self.cluster.primary;
        let cost = match event {
            Event::Stop => self.stop(),
            Event::Start => self.start(),
            Event::Scrape => {
                self.measure(|cluster| _ = cluster.wait_metric(primary, "messages", 1))
            }
            Event::Status => self.measure(|cluster| cluster.nodes.wait_status(primary)),
            Event::Search => self.search(),
            Event::Kill => self.kill(),
            Event::Failover => self.failover(),
            Event::CatchUp => self.catch_up(),
            Event::Healing => self.healing(),
            Event::Retention => self.retention()?,
            Event::Refill => self.refill(),
            Event::Scrub => self.scrub(),
        };
        self.cluster.settle();
        Some(cost)
    }

    fn measure(&mut self, event: impl FnOnce(&mut Cluster)) -> Cost {
        self.cluster.slow_down();
        Cost::of(self.cluster, event)
    }

    fn measure_return(&mut self, node: usize) -> Cost {
        self.measure(|cluster| {
            cluster.nodes.start(node);
            cluster.settle();
        })
    }

    fn stop_backup(&mut self) -> usize {
        let backup = self.cluster.backup();
        self.cluster.nodes.stop(&[backup]);
        backup
    }

    fn held_bytes(&self) -> u64 {
        let messages = self
            .cluster
            .wait_metric(self.cluster.primary, "messages", 1);
        messages * BATCH.bytes() / u64::from(BATCH.messages)
    }

    fn stop(&mut self) -> Cost {
        self.cluster.fill(TOPIC, 1, MB);
        let primary = self.cluster.primary;
        let cost = self.measure(|cluster| cluster.nodes.stop(&[primary]));
        self.cluster.nodes.start(primary);
        cost
    }

    fn start(&mut self) -> Cost {
        self.cluster.nodes.stop_all();
        self.measure(|cluster| {
            cluster.nodes.start_all();
            cluster.settle();
        })
    }

    fn search(&mut self) -> Cost {
        let query = format!("kind=timestamp&value={}", self.middle);
        self.measure(|cluster| poll_one(cluster, &query))
    }

    fn kill(&mut self) -> Cost {
        self.cluster.fill(TOPIC, 1, MB);
        let backup = self.cluster.backup();
        self.cluster.nodes.kill(&[backup]);
        self.measure_return(backup)
    }

    fn failover(&mut self) -> Cost {
        let primary = self.cluster.primary;
        let mut producer = self.cluster.producer(TOPIC, Batch::SMALL);
        let cost = self.measure(|cluster| {
            cluster.nodes.kill(&[primary]);
            deliver(&mut producer, 0);
            cluster.settle();
        });
        self.cluster.nodes.start(primary);
        cost
    }

    fn catch_up(&mut self) -> Cost {
        let backup = self.stop_backup();
        self.cluster.fill(TOPIC, 1, MISSED);
        self.measure_return(backup)
    }

    fn healing(&mut self) -> Cost {
        const REPAIRED: &str = "biplane_damage_repaired_total";
        let primary = self.cluster.primary;
        let repaired = self.cluster.wait_metric(primary, REPAIRED, 0);
        files::damage_oldest_batch(&self.cluster.nodes.data(primary));
        self.measure(|cluster| {
            poll_one(cluster, "kind=first&value=0");
            cluster.wait_metric(primary, REPAIRED, repaired + 1);
        })
    }

    /// Lowers the topic's limit by two segments.
    fn retention(&mut self) -> Option<Cost> {
        let segments = files::segments(&self.cluster.nodes.data(self.cluster.primary));
        let kept = segments.get(2..).filter(|kept| kept.len() > 1)?;
        let size = (kept.len() as u64 - 1) * self.segment_bytes;
        let limit = |cluster: &Cluster, size: u64| {
            let body = json!({ "name": TOPIC, "max_topic_size": size });
            cluster.ask("PUT", &format!("/streams/{STREAM}/topics/{TOPIC}"), &body);
        };
        let cost = self.measure(|cluster| {
            limit(cluster, size);
            wait_until("retention", PATIENCE, || {
                if segments[0].exists() {
                    Err("the oldest segment is still there".to_owned())
                } else {
                    cluster.are_equal()
                }
            });
        });
        limit(self.cluster, u64::MAX);
        Some(cost)
    }

    fn refill(&mut self) -> Cost {
        let backup = self.stop_backup();
        self.cluster.nodes.wipe(backup);
        self.measure_return(backup).per_gigabyte(self.held_bytes())
    }

    fn scrub(&mut self) -> Cost {
        const SCRUBBED: &str = "biplane_scrub_bytes_total";
        const RATE: &str = "IGGY_PARTITION_SCRUB_RATE";
        let held = self.held_bytes();
        let backup = self.stop_backup();
        self.cluster.nodes.set(backup, RATE, "1 GiB");
        self.cluster
            .nodes
            .set(backup, "IGGY_PARTITION_SCRUB_INTERVAL", "1s");
        let mut scrubbed = 0;
        let cost = self.measure(|cluster| {
            cluster.nodes.start(backup);
            scrubbed = cluster.wait_metric(backup, SCRUBBED, held);
        });
        self.cluster.nodes.stop(&[backup]);
        self.cluster.nodes.set(backup, RATE, "");
        self.cluster.nodes.start(backup);
        cost.per_gigabyte(scrubbed)
    }
}

/// Polls the long partition at the primary until it gives a message.
fn poll_one(cluster: &Cluster, query: &str) {
    let messages = format!("/streams/{STREAM}/topics/{TOPIC}/messages");
    let target = format!("{messages}?consumer_id=1&partition_id=0&count=1&{query}");
    wait_until("a message", PATIENCE, || {
        let answer = success(cluster.nodes.get_as_root(cluster.primary, &target)?)?;
        let has_one = answer.json()["messages"][0].is_object();
        has_one.then_some(()).ok_or_else(|| answer.text())
    });
}
