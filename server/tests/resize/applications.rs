//! For each protocol a producer and a member of a consumer group, with the clients' own settings.
//!
//! The two official clients cannot share a program, so that of 0.12 is a process of its own:
//! `server/sdk-0.12/examples/ledger.rs`. Its messages have the odd numbers.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use iggy::prelude::{
    AutoCommit, AutoCommitWhen, IggyClient, IggyMessage, MaxTopicSize, StreamClient as _,
    TopicClient as _, TopicCreateOptions,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Runtime;

use super::traffic::Traffic;
use crate::support::checker::{Duplicates, Location, Required};
use crate::support::deployment::{Deployment, LIMIT};
use crate::support::sdk::named;
use crate::support::wait_until;
use crate::support::ways::{Entry, Transport};

const PARTITIONS: u32 = 3;
/// A number, and spaces up to this size. So retention has work within seconds.
pub(super) const MESSAGE_BYTES: usize = 60_000;
const SEND_EVERY: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    Old,
    New,
}

impl Protocol {
    pub(super) const BOTH: [Self; 2] = [Self::Old, Self::New];

    pub(super) fn version(self) -> &'static str {
        match self {
            Self::Old => "0.11",
            Self::New => "0.12",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.version())
    }
}

/// When the consumer of 0.11 stores its offsets.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Commits {
    /// With each poll.
    ByDefault,
    AfterEachMessage,
}

pub(super) struct Applications {
    traffic: Arc<Mutex<Traffic>>,
    runtime: Runtime,
    process: Option<Child>,
}

impl Applications {
    /// Creates the topic `t` in the stream `s`.
    pub(super) fn start(
        address: SocketAddr,
        protocols: &[Protocol],
        commits: Commits,
        duplicates: Duplicates,
    ) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let traffic = Arc::new(Mutex::new(Traffic::new(protocols, duplicates)));
        let [producer, consumer] = [(); 2].map(|()| runtime.block_on(connect(address)));
        let options = TopicCreateOptions {
            partitions_count: Some(PARTITIONS),
            max_topic_size: Some(MaxTopicSize::from(3 << 20)),
            segment_size: Some((1_u64 << 20).into()),
            ..TopicCreateOptions::default()
        };
        runtime.block_on(async {
            producer.create_stream("s").await.unwrap();
            let created = producer.create_topic(&named("s"), "t", &options).await;
            created.unwrap();
        });
        let has_new = protocols.contains(&Protocol::New);
        let process = has_new.then(|| start_new(address, Arc::clone(&traffic)));
        runtime.spawn(consume(consumer, commits, Arc::clone(&traffic)));
        runtime.spawn(produce(
            producer,
            "s".into(),
            "t".into(),
            Some(Arc::clone(&traffic)),
        ));
        let applications = Self {
            traffic,
            runtime,
            process,
        };
        applications.go_on();
        applications
    }

    /// Also sends to all partitions of the other topics, with no record.
    #[allow(dead_code, reason = "for the benchmark of a resize")]
    pub(super) fn keep_all_topics_busy(&self, address: SocketAddr) {
        self.runtime.block_on(async {
            let client = connect(address).await;
            let streams = client.get_streams().await.unwrap();
            for stream in streams.into_iter().filter(|stream| stream.name != "s") {
                for topic in client.get_topics(&named(&stream.name)).await.unwrap() {
                    let producer = connect(address).await;
                    tokio::spawn(produce(producer, stream.name.clone(), topic.name, None));
                }
            }
        });
    }

    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock()
    }

    /// Waits for new acknowledgements, and until each group has read all that was acknowledged.
    pub(super) fn go_on(&self) {
        let now = Instant::now();
        wait_until("sends", LIMIT, || match self.traffic().sent_since(now) {
            count @ ..10 => Err(format!("{count} were acknowledged")),
            _ => Ok(()),
        });
        let sent_by = Instant::now();
        wait_until("reads", LIMIT, || self.traffic().check_delivered(sent_by));
    }

    /// Waits until this cluster has removed messages.
    pub(super) fn wait_for_retention(&self, cluster: &mut Deployment) {
        let first = |cluster: &mut Deployment| {
            let polled = cluster
                .login(0)
                .and_then(|mut raw| raw.poll("s", "t", 0, 0, 1));
            let messages = polled.map_err(|error| error.to_string())?.messages;
            messages
                .first()
                .map(|message| message.offset)
                .ok_or_else(String::new)
        };
        let before = cluster.wait("a message", first);
        cluster.wait("retention", |cluster| match first(cluster)? {
            now if now > before => Ok(()),
            now => Err(format!("the partition begins at {now}")),
        });
    }

    /// Every node has each acknowledged message at its offset, unless retention has passed that.
    pub(super) fn assert_held_by(&self, cluster: &mut Deployment) {
        let required = Required::RetainedAndSentBy(Instant::now());
        for node in cluster.all() {
            cluster.wait("the acknowledged messages", |cluster| {
                let held = held_by(cluster, node)?;
                let mut traffic = self.traffic();
                for (location, number) in &held {
                    traffic.on_read(*number, *location);
                }
                traffic.assert_no_violation();
                for partition in 0..PARTITIONS {
                    let stored = held.range((partition, 0)..(partition + 1, 0));
                    let stored = stored
                        .map(|((_, offset), number)| (*offset, *number))
                        .collect();
                    let checked = traffic.checker.check_stored(partition, &stored, required);
                    checked.map_err(|reason| format!("node {node}: {reason}"))?;
                }
                Ok(())
            });
        }
    }
}

impl Drop for Applications {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The numbers of the messages that a node has.
pub(super) fn held_by(
    cluster: &Deployment,
    node: usize,
) -> Result<BTreeMap<Location, u64>, String> {
    let mut raw = cluster.login(node).map_err(|error| error.to_string())?;
    let mut held = BTreeMap::new();
    for partition in 0..PARTITIONS {
        let mut next = 0;
        loop {
            let polled = raw.poll("s", "t", partition, next, 100);
            let polled = polled.map_err(|error| error.to_string())?;
            // Retention may pass between two polls.
            if polled
                .messages
                .first()
                .is_some_and(|first| first.offset > next)
            {
                held.retain(|(other, _), _| *other != partition);
            }
            for message in &polled.messages {
                held.insert((partition, message.offset), number(&message.payload));
                next = message.offset + 1;
            }
            if polled.messages.is_empty() || next > polled.current_offset {
                break;
            }
        }
    }
    Ok(held)
}

fn number(payload: &[u8]) -> u64 {
    let text = str::from_utf8(payload).expect("a message of the test");
    text.trim_end().parse().expect("a number")
}

async fn connect(address: SocketAddr) -> IggyClient {
    let client = Entry(Transport::Tcp, address).connect_with_defaults().await;
    client.expect("a client")
}

async fn produce(
    client: IggyClient,
    stream: String,
    topic: String,
    traffic: Option<Arc<Mutex<Traffic>>>,
) {
    let producer = client.producer(&stream, &topic).unwrap().build();
    producer.init().await.unwrap();
    for number in (0_u64..).step_by(2) {
        let payload = format!("{number:<MESSAGE_BYTES$}");
        let message = IggyMessage::builder().payload(payload.into()).build();
        if let Some(traffic) = &traffic {
            traffic.lock().on_send(number);
        }
        match (producer.send_one(message.unwrap()).await, &traffic) {
            (Ok(reply), Some(traffic)) => {
                let place = reply.confirmations.first();
                let place = place.map(|at| (at.partition_id, at.base_offset));
                traffic.lock().on_acknowledged(Protocol::Old, number, place);
            }
            (Ok(_), None) => {}
            (Err(error), _) => eprintln!("0.11, send {number}: {error}"),
        }
        tokio::time::sleep(SEND_EVERY).await;
    }
}

async fn consume(client: IggyClient, commits: Commits, traffic: Arc<Mutex<Traffic>>) {
    let mut builder = client.consumer_group("old", "s", "t").unwrap();
    if commits == Commits::AfterEachMessage {
        builder = builder.auto_commit(AutoCommit::When(AutoCommitWhen::ConsumingEachMessage));
    }
    // Without a pause it would take a core from the nodes.
    let mut consumer = builder
        .poll_interval(Duration::from_millis(5).into())
        .build();
    consumer.init().await.unwrap();
    while let Some(received) = consumer.next().await {
        match received {
            Ok(received) => {
                let place = (received.partition_id, received.message.header.offset);
                let number = number(&received.message.payload);
                traffic.lock().on_delivered(Protocol::Old, number, place);
            }
            Err(error) => eprintln!("0.11, read: {error}"),
        }
    }
}

fn start_new(address: SocketAddr, traffic: Arc<Mutex<Traffic>>) -> Child {
    let program = std::env::var_os("BIPLANE_LEDGER_PROGRAM").expect("run scripts/resize");
    let mut command = Command::new(program);
    command.args([address.to_string(), MESSAGE_BYTES.to_string()]);
    let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut process = process.expect("the application starts");
    let lines = BufReader::new(process.stdout.take().expect("a pipe")).lines();
    thread::spawn(move || {
        for line in lines.map_while(Result::ok) {
            let (verb, numbers) = line.split_once(' ').expect("a verb");
            let numbers: Vec<u64> = numbers.split(' ').flat_map(str::parse).collect();
            let place = numbers.get(1..3).map(|place| (place[0] as u32, place[1]));
            match (verb, place) {
                ("read", Some(place)) => {
                    traffic
                        .lock()
                        .on_delivered(Protocol::New, numbers[0], place)
                }
                ("sent", _) => traffic
                    .lock()
                    .on_acknowledged(Protocol::New, numbers[0], place),
                _ => panic!("the application says {line:?}"),
            }
        }
    });
    process
}
