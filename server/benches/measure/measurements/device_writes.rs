//! `device-writes`: what a steady stream of single messages costs, by the counters of the device.

use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use iggy::prelude::{Consumer, IggyClient, MessageClient as _, Partitioning, PollingStrategy};
use tempfile::TempDir;

use crate::fixture::cluster::{Cluster, durability};
use crate::fixture::official::{self, Transport};
use crate::fixture::usage::device_of;
use crate::fixture::{STREAM, Setting, System as _};
use crate::load::{Client, Load, Outcome, Pace};
use crate::report::Report;
use crate::support::background::Background;
use crate::support::deployment::{LOG_FILES, Listener};
use crate::support::sdk::named;
use crate::support::{PASSWORD, USER};
use crate::turns::{Bench, Sizes, Turn, refuse};

const TOPIC_PARTITIONS_MAX: u32 = 1_000;
const CLIENTS_MAX: u32 = 16;
/// The first message of each partition. A file system places smaller files side by side.
const FIRST_BYTES: usize = 9 << 10;
const PAYLOAD_BYTES: usize = 100;
/// Load before the measured time, which covers the first sync of the new partitions.
const WARM_UP: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct DeviceWrites {
    /// The number of partitions in each row
    #[arg(default_values = ["1", "32", "1000"])]
    #[arg(value_parser = value_parser!(u32).range(1..=100_000))]
    partitions: Vec<u32>,
    #[command(flatten)]
    sizes: Sizes,
    /// The parent of the nodes' folders, on a block device to which nothing else writes
    #[arg(long, value_name = "FOLDER")]
    dir: PathBuf,
    /// Messages a second
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Use `replicated` topics
    #[arg(long)]
    replicated: bool,
    /// Run a feed of backups, with its store in this folder of another device
    #[arg(long, value_name = "FOLDER")]
    feed: Option<PathBuf>,
}

impl DeviceWrites {
    pub(super) fn run(&self, bench: &mut Bench) {
        if device_of(&self.dir).is_none() {
            refuse("--dir names no folder on a block device");
        }
        for nodes in self.sizes.each() {
            for &partitions in &self.partitions {
                let title = format!("{partitions} partition(s); {nodes} node(s)");
                bench.row(&title, 1, &[], |turn| self.turn(turn, nodes, partitions));
            }
        }
    }

    fn turn(&self, turn: &Turn<'_>, nodes: usize, partitions: u32) -> Report {
        let setting = Setting {
            sections: LOG_FILES.to_owned(),
            listeners: Listener::ALL,
            folder: self.dir.clone(),
            ..Setting::of(nodes)
        };
        let mut cluster = Cluster::launch(turn, &setting);
        let mut feed = self.feed.as_ref().map(|parent| {
            let store = TempDir::new_in(parent).expect("a folder below --feed");
            let mut command = Command::new(turn.program());
            command.arg("backup").arg(store.path()).arg("--every=10s");
            command.args(["--address", &cluster.http().address.to_string()]);
            command.args(["--username", USER, "--password", PASSWORD]);
            (Background::start(&mut command), store)
        });
        let settings = durability(!self.replicated);
        for first in (0..partitions).step_by(TOPIC_PARTITIONS_MAX as usize) {
            let count = TOPIC_PARTITIONS_MAX.min(partitions - first);
            cluster.create_topic_with(&topic_of(first), count, &settings);
        }
        let clients = partitions.min(CLIENTS_MAX);
        let worker = |_| Worker {
            client: official::connect(Transport::Tcp, cluster.nodes.address(cluster.primary())),
            partitions,
            bytes: FIRST_BYTES,
        };
        let mut workers: Vec<Worker> = (0..clients).map(worker).collect();
        Load::run(&mut workers, Pace::EAGER, partitions.into());
        workers.iter_mut().for_each(|it| it.bytes = PAYLOAD_BYTES);
        let interval = Duration::from_secs(1) * clients / self.rate;
        let load = Load::start(workers, Pace::Every(interval));
        thread::sleep(WARM_UP);

        let (start, window) = (Instant::now(), turn.window(240));
        let before = cluster.servers().device_writes();
        thread::sleep(window);
        let (writes, bytes) = cluster.servers().device_writes_since(before);
        let messages = load.finish().acknowledged_in(start..start + window) as f64;
        let report = Report::default()
            .figure("messages a second", messages / window.as_secs_f64())
            .figure("device writes a second", writes / window.as_secs_f64())
            .figure("device writes for a message", writes / messages)
            .figure("bytes for a message", bytes / messages);
        let Some((feed, _)) = &mut feed else {
            return report;
        };
        // A feed reports each run after its first with this word.
        let runs = feed.told().matches("Generation ").count();
        assert!(runs > 0 && feed.exit().is_none(), "the feed did not run");
        report.figure("runs of the feed", runs as f64)
    }
}

fn topic_of(partition: u32) -> String {
    format!("topic-{}", partition / TOPIC_PARTITIONS_MAX)
}

/// Sends one message, and polls it with auto-commit.
struct Worker {
    client: IggyClient,
    partitions: u32,
    bytes: usize,
}

impl Client for Worker {
    async fn attempt(&mut self, number: u64) -> Outcome {
        let (client, partition) = (&self.client, (number % u64::from(self.partitions)) as u32);
        let (stream, topic) = (named(STREAM), named(&topic_of(partition)));
        let id = partition % TOPIC_PARTITIONS_MAX;
        let mut batch = official::messages(1, self.bytes);
        let target = Partitioning::partition_id(id);
        let send = client.send_messages(&stream, &topic, &target, &mut batch);
        send.await.expect("a send");
        let (consumer, next) = (Consumer::default(), PollingStrategy::next());
        let poll = client.poll_messages(&stream, &topic, Some(id), &consumer, &next, 1, true);
        assert_eq!(poll.await.expect("a poll").messages.len(), 1);
        Ok(())
    }
}
