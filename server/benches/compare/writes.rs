//! What a steady stream of single messages costs the disk, by the counters of its device.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use iggy::prelude::{
    Client as _, Consumer, Durability, Identifier, IggyClient, IggyMessage, MessageClient as _,
    Partitioning, PollingStrategy, StreamClient as _, TopicClient as _, TopicCreateOptions,
};

use crate::feed::Feed;
use crate::light::{PAYLOAD_BYTES, seconds};
use crate::nodes::{Nodes, Servers};
use crate::support::deployment::Listener;
use crate::tables::{cell, median};
use crate::{Contest, order_of_turns};

const STREAM: &str = "steady";
const TOPIC_PARTITIONS_MAX: u32 = 1_000;
/// Each has its own partitions, and one request in flight.
const CLIENTS_MAX: u32 = 16;
/// The first message of each partition. A file system places smaller files side by side.
const WARM_BYTES: usize = 9 << 10;
/// Load before the measured time, which covers the first sync of the new partitions.
const WARMUP: Duration = Duration::from_secs(10);
const SECTOR_BYTES: f64 = 512.0;

const HEAD: &str = "\
Two figures in a cell: old, new. Writes and bytes are of one node, and flushes count as writes.

| Nodes | Partitions | Writes | Bytes | Messages a second | Device writes a second | \
Writes for a message | Bytes for a message |
|---|---|---|---|---|---|---|---|";

#[derive(Args)]
pub(crate) struct WriteOptions {
    /// Count the device's writes under a steady load on so many partitions instead; without a value
    /// 1,32,1000
    #[arg(long, value_name = "PARTITIONS", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    #[arg(num_args = 0..=1, default_missing_value = "1,32,1000")]
    #[arg(conflicts_with_all = ["light", "loads", "steady", "batch", "offer", "calls"])]
    writes: Vec<u32>,
    /// Messages a second of that load
    #[arg(long, requires = "writes", default_value_t = 300)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Measured seconds of that load
    #[arg(long, requires = "writes", default_value = "240", value_parser = seconds)]
    span: Duration,
    /// Run a feed beside that load, with its store in this folder of another device
    #[arg(long, requires = "writes", value_name = "FOLDER")]
    feed: Option<PathBuf>,
}

impl WriteOptions {
    pub(crate) fn is_chosen(&self) -> bool {
        !self.writes.is_empty()
    }
}

/// The file with the counters of a block device.
struct Device(PathBuf);

impl Device {
    fn under(folder: &Path) -> Option<Self> {
        let id = fs::metadata(folder).ok()?.dev() as libc::dev_t;
        let path = format!(
            "/sys/dev/block/{}:{}/stat",
            libc::major(id),
            libc::minor(id)
        );
        Path::new(&path).exists().then(|| Self(path.into()))
    }

    /// Write requests, flushes among them, and their bytes.
    fn written(&self) -> (f64, f64) {
        let text = fs::read_to_string(&self.0).expect("the device's counters");
        let fields: Vec<f64> = text.split_whitespace().flat_map(str::parse).collect();
        (fields[4], fields[6] * SECTOR_BYTES)
    }
}

/// What one turn measured, for one node.
struct Figures {
    messages: f64,
    writes: f64,
    bytes: f64,
}

/// Prints a table with a row for each cluster size and number of partitions.
pub(crate) async fn compare(
    contest: &Contest,
    options: &WriteOptions,
    sizes: &[usize],
    rounds: u32,
) {
    let Some(device) = Device::under(&contest.dir) else {
        eprintln!(
            "compare: {} is no folder on a block device; see --dir",
            contest.dir.display()
        );
        std::process::exit(2);
    };
    println!("{HEAD}");
    for &count in sizes {
        for &partitions in &options.writes {
            let mut turns: [Vec<Figures>; 2] = Default::default();
            for contender in order_of_turns(rounds) {
                if let Some(side) = contest.sides.get(contender) {
                    let nodes = Nodes::start_with(Listener::ALL, side, count, &contest.dir).await;
                    let store = options.feed.as_deref();
                    let feed = store.map(|folder| Feed::start(side, &nodes, folder));
                    let servers = Servers::Nodes(nodes.into());
                    create_topics(&servers, partitions, contest.mode.persisted).await;
                    turns[contender].push(turn(&servers, partitions, options, &device).await);
                    if let Some(feed) = feed {
                        feed.finish();
                    }
                }
            }
            print_row(&format!("{count} | {partitions}"), &turns, options.span);
        }
    }
}

fn named(name: &str) -> Identifier {
    Identifier::named(name).expect("a name")
}

fn topic_of(partition: u32) -> String {
    format!("topic-{}", partition / TOPIC_PARTITIONS_MAX)
}

async fn create_topics(servers: &Servers, partitions: u32, is_persisted: bool) {
    let client = servers.client().await;
    client.create_stream(STREAM).await.expect("a stream");
    for first in (0..partitions).step_by(TOPIC_PARTITIONS_MAX as usize) {
        let mut options = TopicCreateOptions {
            partitions_count: Some(TOPIC_PARTITIONS_MAX.min(partitions - first)),
            ..TopicCreateOptions::default()
        };
        if is_persisted {
            options.durability = Durability::Persisted;
        }
        let topic = client
            .create_topic(&named(STREAM), &topic_of(first), &options)
            .await;
        topic.expect("a topic");
    }
    let _ = client.shutdown().await;
}

async fn turn(
    servers: &Servers,
    partitions: u32,
    options: &WriteOptions,
    device: &Device,
) -> Figures {
    let clients = partitions.min(CLIENTS_MAX);
    let mut warming = Vec::new();
    for first in 0..clients {
        let client = servers.client().await;
        let own = (first..partitions).step_by(clients as usize);
        warming.push(tokio::spawn(async move {
            for partition in own.clone() {
                send_and_read(&client, partition, WARM_BYTES).await;
            }
            (client, own)
        }));
    }
    let mut warm = Vec::new();
    for task in warming {
        warm.push(task.await.expect("a client"));
    }
    let gap = Duration::from_secs(1) / options.rate;
    let start = Instant::now();
    let measured = start + WARMUP..start + WARMUP + options.span;
    let mut tasks = Vec::new();
    for (index, (client, own)) in (0..).zip(warm) {
        let measured = measured.clone();
        tasks.push(tokio::spawn(async move {
            let mut due = start + gap * index;
            let mut messages = 0;
            for partition in own.cycle().take_while(|_| Instant::now() < measured.end) {
                tokio::time::sleep_until(due.into()).await;
                due += gap * clients;
                send_and_read(&client, partition, PAYLOAD_BYTES).await;
                messages += u32::from(measured.contains(&Instant::now()));
            }
            let _ = client.shutdown().await;
            messages
        }));
    }
    tokio::time::sleep_until(measured.start.into()).await;
    let (writes_before, bytes_before) = device.written();
    tokio::time::sleep_until(measured.end.into()).await;
    let (writes, bytes) = device.written();
    let mut messages = 0.0;
    for task in tasks {
        messages += f64::from(task.await.expect("a client"));
    }
    let nodes = servers.pids().len() as f64;
    Figures {
        messages,
        writes: (writes - writes_before) / nodes,
        bytes: (bytes - bytes_before) / nodes,
    }
}

/// Sends one message, and polls it with auto-commit.
async fn send_and_read(client: &IggyClient, partition: u32, bytes: usize) {
    let stream = named(STREAM);
    let topic = named(&topic_of(partition));
    let id = partition % TOPIC_PARTITIONS_MAX;
    let message = IggyMessage::builder()
        .payload(vec![1; bytes].into())
        .build();
    let mut batch = [message.expect("a message")];
    let target = Partitioning::partition_id(id);
    let send = client.send_messages(&stream, &topic, &target, &mut batch);
    send.await.expect("a send");
    let consumer = Consumer::default();
    let next = PollingStrategy::next();
    let poll = client.poll_messages(&stream, &topic, Some(id), &consumer, &next, 1, true);
    assert_eq!(poll.await.expect("a poll").messages.len(), 1);
}

fn print_row(name: &str, turns: &[Vec<Figures>; 2], span: Duration) {
    let medians = |figure: &dyn Fn(&Figures) -> f64| {
        turns.each_ref().map(|own| median(own.iter().map(figure)))
    };
    let writes = medians(&|turn| turn.writes / turn.messages);
    let bytes = medians(&|turn| turn.bytes / turn.messages);
    let cells = [
        cell([writes[1] / writes[0]], 2),
        cell([bytes[1] / bytes[0]], 2),
        cell(medians(&|turn| turn.messages / span.as_secs_f64()), 0),
        cell(medians(&|turn| turn.writes / span.as_secs_f64()), 0),
        cell(writes, 2),
        cell(bytes, 0),
    ];
    println!("| {name} | {} |", cells.join(" | "));
}
