//! The loads. Each client has a connection and a stream of its own, and one request in flight.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use iggy::prelude::{
    Client as _, Consumer, Durability, Identifier, IggyClient, IggyMessage, MaxTopicSize,
    MessageClient as _, Partitioning, PollingStrategy, StreamClient as _, TopicClient as _,
    TopicCreateOptions,
};

use crate::counts::{Tracer, Usage};
use crate::nodes::Nodes;

/// Bytes of a segment, and of a topic, in the steady state.
const STEADY_SEGMENT: u64 = 64 << 20;
const STEADY_TOPIC: u64 = 2 * STEADY_SEGMENT;

/// How all loads run.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Mode {
    /// Measure a second pass, while retention frees the pages that the page cache takes
    #[arg(long)]
    pub(crate) steady: bool,
    /// Use `persisted` topics
    #[arg(long)]
    pub(crate) persisted: bool,
}

/// A load, by its name on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Load {
    Large1,
    Large4,
    Consume4,
    Small8,
    Small64,
    Small1,
}

/// What one turn measured.
pub(crate) struct Figures {
    /// Requests a second.
    pub(crate) rate: f64,
    pub(crate) p50_micros: f64,
    pub(crate) p99_micros: f64,
    /// Of the largest node.
    pub(crate) peak_megabytes: f64,
    /// Of all nodes together and for each request, as are the following.
    pub(crate) cpu_micros: f64,
    pub(crate) switches: f64,
    pub(crate) cpu_micros_by_thread: BTreeMap<String, f64>,
    /// Empty unless the turn was traced.
    pub(crate) calls: BTreeMap<String, f64>,
}

#[derive(Clone, Copy)]
struct Shape {
    clients: usize,
    /// Of each client.
    requests: u32,
    batch: u32,
    size: usize,
}

impl Load {
    pub(crate) const ALL: [Self; 6] = [
        Self::Large1,
        Self::Large4,
        Self::Consume4,
        Self::Small8,
        Self::Small64,
        Self::Small1,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Large1 => "1 producer, 1,000 x 1,000 B, 700 MB",
            Self::Large4 => "4 producers, the same, 800 MB",
            Self::Consume4 => "4 consumers reading those 800 MB",
            Self::Small8 => "8 producers, 1 x 100 B",
            Self::Small64 => "64 producers, 1 x 100 B",
            Self::Small1 => "1 producer, 10 x 100 B",
        }
    }

    fn shape(self) -> Shape {
        let (clients, requests, batch, size) = match self {
            Self::Large1 => (1, 700, 1000, 1000),
            Self::Large4 | Self::Consume4 => (4, 200, 1000, 1000),
            Self::Small8 => (8, 3000, 1, 100),
            Self::Small64 => (64, 500, 1, 100),
            Self::Small1 => (1, 6000, 10, 100),
        };
        Shape {
            clients,
            requests,
            batch,
            size,
        }
    }

    /// Payload bytes of one request.
    pub(crate) fn bytes(self) -> f64 {
        f64::from(self.shape().batch) * self.shape().size as f64
    }

    /// Consumers need all that was sent, so their topics have no retention.
    fn topic(self, mode: Mode) -> TopicCreateOptions {
        let mut options = TopicCreateOptions {
            partitions_count: Some(1),
            ..TopicCreateOptions::default()
        };
        if mode.persisted {
            options.durability = Durability::Persisted;
        }
        if mode.steady && self != Self::Consume4 {
            options.segment_size = Some(STEADY_SEGMENT.into());
            options.max_topic_size = Some(MaxTopicSize::Custom(STEADY_TOPIC.into()));
        }
        options
    }

    pub(crate) async fn run(self, nodes: &Nodes, mode: Mode, is_traced: bool) -> Figures {
        let (shape, topic, mut workers) = (self.shape(), self.topic(mode), Vec::new());
        for index in 0..shape.clients {
            workers.push(Worker::new(nodes.client().await, index, shape, &topic).await);
        }
        if mode.steady || self == Self::Consume4 {
            measure(nodes, false, &mut workers, Worker::produce).await;
        }
        let figures = match self {
            Self::Consume4 => measure(nodes, is_traced, &mut workers, Worker::consume).await,
            _ => measure(nodes, is_traced, &mut workers, Worker::produce).await,
        };
        for worker in workers {
            let _ = worker.client.shutdown().await;
        }
        figures
    }
}

/// Runs `work` for all workers at once.
async fn measure<F>(
    nodes: &Nodes,
    is_traced: bool,
    workers: &mut Vec<Worker>,
    work: fn(Worker) -> F,
) -> Figures
where
    F: Future<Output = (Worker, Vec<Duration>)> + Send + 'static,
{
    let pids = nodes.pids();
    let tracer = is_traced.then(|| Tracer::attach(&pids));
    let (before, start) = (Usage::of(&pids), Instant::now());
    let tasks: Vec<_> = workers.drain(..).map(work).map(tokio::spawn).collect();
    let mut latencies = Vec::new();
    for task in tasks {
        let (worker, own) = task.await.expect("a worker");
        workers.push(worker);
        latencies.extend(own);
    }
    let (elapsed, requests) = (start.elapsed(), latencies.len());
    let usage = Usage::of(&pids).since(&before);
    let each = |totals: BTreeMap<String, u64>, unit: f64| -> BTreeMap<String, f64> {
        let share = |(name, total)| (name, total as f64 / unit / requests as f64);
        totals.into_iter().map(share).collect()
    };
    let cpu_micros_by_thread = each(usage.cpu_nanos, 1e3);
    latencies.sort_unstable();
    Figures {
        rate: requests as f64 / elapsed.as_secs_f64(),
        p50_micros: latencies[requests / 2].as_secs_f64() * 1e6,
        p99_micros: latencies[requests * 99 / 100].as_secs_f64() * 1e6,
        peak_megabytes: usage.peak_kib as f64 * 1024.0 / 1e6,
        cpu_micros: cpu_micros_by_thread.values().sum(),
        switches: usage.switches as f64 / requests as f64,
        cpu_micros_by_thread,
        calls: each(tracer.map(Tracer::finish).unwrap_or_default(), 1.0),
    }
}

struct Worker {
    client: IggyClient,
    /// Of both the stream and its topic.
    name: Identifier,
    shape: Shape,
}

impl Worker {
    async fn new(
        client: IggyClient,
        index: usize,
        shape: Shape,
        options: &TopicCreateOptions,
    ) -> Self {
        let text = format!("load-{index}");
        let name = Identifier::named(&text).expect("a name");
        client.create_stream(&text).await.expect("a stream");
        let topic = client.create_topic(&name, &text, options).await;
        topic.expect("a topic");
        Self {
            client,
            name,
            shape,
        }
    }

    async fn produce(self) -> (Self, Vec<Duration>) {
        let (
            Self {
                client,
                name,
                shape,
            },
            mut latencies,
        ) = (&self, Vec::new());
        let message = |index: u32| {
            let payload: Vec<u8> = (0..shape.size).map(|at| at as u8 ^ index as u8).collect();
            let message = IggyMessage::builder().payload(payload.into()).build();
            message.expect("a message")
        };
        let mut batch: Vec<IggyMessage> = (0..shape.batch).map(message).collect();
        let partition = Partitioning::partition_id(0);
        for _ in 0..shape.requests {
            let start = Instant::now();
            let sent = client
                .send_messages(name, name, &partition, &mut batch)
                .await;
            latencies.push(start.elapsed());
            sent.expect("a send");
        }
        (self, latencies)
    }

    async fn consume(self) -> (Self, Vec<Duration>) {
        let (
            Self {
                client,
                name,
                shape,
            },
            mut latencies,
        ) = (&self, Vec::new());
        let consumer = Consumer::default();
        for request in 0..shape.requests {
            let offset = u64::from(request * shape.batch);
            let (from, start) = (PollingStrategy::offset(offset), Instant::now());
            let poll =
                client.poll_messages(name, name, Some(0), &consumer, &from, shape.batch, false);
            let polled = poll.await.expect("a poll");
            latencies.push(start.elapsed());
            assert_eq!(polled.messages.len(), shape.batch as usize);
            assert_eq!(polled.messages[0].header.offset, offset);
        }
        (self, latencies)
    }
}
