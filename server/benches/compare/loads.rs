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
use crate::nodes::Servers;
use crate::store::Rules;

/// A topic in the steady state.
const STEADY_SEGMENT_BYTES: u64 = 64 << 20;
const STEADY_SEGMENTS: usize = 2;

/// How all loads run.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Mode {
    /// Measure a second pass, while retention frees the pages that the page cache takes
    #[arg(long)]
    pub(crate) steady: bool,
    /// Use `persisted` topics
    #[arg(long)]
    pub(crate) persisted: bool,
    /// Messages of 1,000 B in a batch of the large loads, which move 700 to 800 MB
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=45_000))]
    pub(crate) batch: u32,
}

/// How the measured pass of a turn runs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Turn {
    /// Each client sends as soon as it has its answer.
    Eager,
    /// The same under `strace`.
    Traced,
    /// So many requests a second from all clients, at even distances.
    Offered(f64),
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
    /// The peak memory of the largest node.
    pub(crate) peak_megabytes: f64,
    /// The CPU time per request, summed over all nodes. The following figures are per request too.
    pub(crate) cpu_micros: f64,
    pub(crate) switches: f64,
    /// By process.
    pub(crate) page_faults: Vec<f64>,
    pub(crate) cpu_micros_by_thread: BTreeMap<String, f64>,
    /// Empty unless the turn was traced.
    pub(crate) calls: BTreeMap<String, f64>,
}

#[derive(Clone, Copy)]
struct Shape {
    clients: usize,
    /// The number of requests that each client makes.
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

    pub(crate) fn title(self, mode: Mode) -> String {
        let Shape {
            clients,
            batch,
            size,
            ..
        } = self.shape(mode);
        let kind = match self {
            Self::Consume4 => "consumer",
            _ => "producer",
        };
        let plural = if clients == 1 { "" } else { "s" };
        format!("{clients} {kind}{plural}, {batch} x {size} B")
    }

    pub(crate) fn is_large(self) -> bool {
        matches!(self, Self::Large1 | Self::Large4 | Self::Consume4)
    }

    fn shape(self, mode: Mode) -> Shape {
        let (clients, messages, batch, size) = match self {
            Self::Large1 => (1, 700_000, mode.batch, 1000),
            Self::Large4 | Self::Consume4 => (4, 200_000, mode.batch, 1000),
            Self::Small8 => (8, 3000, 1, 100),
            Self::Small64 => (64, 500, 1, 100),
            Self::Small1 => (1, 60_000, 10, 100),
        };
        Shape {
            clients,
            requests: messages / batch,
            batch,
            size,
        }
    }

    /// Payload bytes of one request.
    pub(crate) fn bytes(self, mode: Mode) -> f64 {
        let shape = self.shape(mode);
        f64::from(shape.batch) * shape.size as f64
    }

    /// Consumers need all that was sent, so their topics have no retention.
    pub(crate) fn rules(self, mode: Mode) -> Rules {
        let has_retention = mode.steady && self != Self::Consume4;
        Rules {
            is_persisted: mode.persisted,
            retention: has_retention.then_some((STEADY_SEGMENT_BYTES, STEADY_SEGMENTS)),
        }
    }

    pub(crate) async fn run(self, servers: &Servers, mode: Mode, turn: Turn) -> Figures {
        let mut workers = Vec::new();
        for index in 0..self.shape(mode).clients {
            let worker = Worker::new(servers.client().await, index, self.shape(mode));
            if matches!(servers, Servers::Nodes(_)) {
                worker.create_topic(self.rules(mode)).await;
            }
            workers.push(worker);
        }
        if mode.steady || self == Self::Consume4 {
            measure(servers, Turn::Eager, &mut workers, Worker::produce).await;
        }
        if mode.steady && self == Self::Consume4 {
            measure(servers, Turn::Eager, &mut workers, Worker::consume).await;
        }
        let figures = match self {
            Self::Consume4 => measure(servers, turn, &mut workers, Worker::consume).await,
            _ => measure(servers, turn, &mut workers, Worker::produce).await,
        };
        for worker in workers {
            let _ = worker.client.shutdown().await;
        }
        figures
    }
}

/// Runs `work` for all workers at once.
async fn measure<F>(
    servers: &Servers,
    turn: Turn,
    workers: &mut Vec<Worker>,
    work: fn(Worker, Clock) -> F,
) -> Figures
where
    F: Future<Output = (Worker, Clock)> + Send + 'static,
{
    let pids = servers.pids();
    let tracer = matches!(turn, Turn::Traced).then(|| Tracer::attach(&pids));
    let gap = match turn {
        Turn::Offered(rate) => Duration::from_secs_f64(rate.recip()),
        Turn::Eager | Turn::Traced => Duration::ZERO,
    };
    let interval = gap * workers.len() as u32;
    let before = Usage::of(&pids);
    let start = Instant::now();
    let spawn = |(index, worker): (u32, Worker)| {
        tokio::spawn(work(worker, Clock::new(start + gap * index, interval)))
    };
    let tasks: Vec<_> = (0..).zip(workers.drain(..)).map(spawn).collect();
    let mut latencies = Vec::new();
    for task in tasks {
        let (worker, clock) = task.await.expect("a worker");
        workers.push(worker);
        latencies.extend(clock.latencies);
    }
    let (elapsed, requests) = (start.elapsed(), latencies.len());
    let usage = Usage::of(&pids).since(&before);
    let each = |totals: BTreeMap<String, u64>, unit: f64| -> BTreeMap<String, f64> {
        let share = |(name, total)| (name, total as f64 / unit / requests as f64);
        totals.into_iter().map(share).collect()
    };
    let cpu_micros_by_thread = each(usage.cpu_nanos, 1e3);
    let faults = usage.page_faults.iter();
    latencies.sort_unstable();
    Figures {
        rate: requests as f64 / elapsed.as_secs_f64(),
        p50_micros: latencies[requests / 2].as_secs_f64() * 1e6,
        p99_micros: latencies[requests * 99 / 100].as_secs_f64() * 1e6,
        peak_megabytes: usage.peak_kib as f64 * 1024.0 / 1e6,
        cpu_micros: cpu_micros_by_thread.values().sum(),
        switches: usage.switches as f64 / requests as f64,
        page_faults: faults.map(|all| *all as f64 / requests as f64).collect(),
        cpu_micros_by_thread,
        calls: each(tracer.map(Tracer::finish).unwrap_or_default(), 1.0),
    }
}

/// When the requests of a worker are due, and how long each took. One that is behind catches up.
struct Clock {
    due: Instant,
    interval: Duration,
    latencies: Vec<Duration>,
}

impl Clock {
    fn new(due: Instant, interval: Duration) -> Self {
        Self {
            due,
            interval,
            latencies: Vec::new(),
        }
    }

    async fn time<T>(&mut self, request: impl Future<Output = T>) -> T {
        if self.due > Instant::now() {
            tokio::time::sleep_until(self.due.into()).await;
        }
        self.due += self.interval;
        let start = Instant::now();
        let answer = request.await;
        self.latencies.push(start.elapsed());
        answer
    }
}

struct Worker {
    client: IggyClient,
    /// The name of both the stream and its topic.
    name: Identifier,
    shape: Shape,
}

impl Worker {
    fn new(client: IggyClient, index: usize, shape: Shape) -> Self {
        Self {
            client,
            name: Identifier::named(&format!("load-{index}")).expect("a name"),
            shape,
        }
    }

    async fn create_topic(&self, rules: Rules) {
        let mut options = TopicCreateOptions {
            partitions_count: Some(1),
            ..TopicCreateOptions::default()
        };
        if rules.is_persisted {
            options.durability = Durability::Persisted;
        }
        if let Some((bytes, segments)) = rules.retention {
            options.segment_size = Some(bytes.into());
            options.max_topic_size = Some(MaxTopicSize::Custom((bytes * segments as u64).into()));
        }
        let text = self.name.get_string_value().expect("a name");
        self.client.create_stream(&text).await.expect("a stream");
        let topic = self.client.create_topic(&self.name, &text, &options).await;
        topic.expect("a topic");
    }

    async fn produce(self, mut clock: Clock) -> (Self, Clock) {
        let Self {
            client,
            name,
            shape,
        } = &self;
        let message = |index: u32| {
            let payload: Vec<u8> = (0..shape.size).map(|at| at as u8 ^ index as u8).collect();
            let message = IggyMessage::builder().payload(payload.into()).build();
            message.expect("a message")
        };
        let mut batch: Vec<IggyMessage> = (0..shape.batch).map(message).collect();
        let partition = Partitioning::partition_id(0);
        for _ in 0..shape.requests {
            let send = client.send_messages(name, name, &partition, &mut batch);
            clock.time(send).await.expect("a send");
        }
        (self, clock)
    }

    async fn consume(self, mut clock: Clock) -> (Self, Clock) {
        let Self {
            client,
            name,
            shape,
        } = &self;
        let consumer = Consumer::default();
        for request in 0..shape.requests {
            let offset = u64::from(request * shape.batch);
            let from = PollingStrategy::offset(offset);
            let poll =
                client.poll_messages(name, name, Some(0), &consumer, &from, shape.batch, false);
            let polled = clock.time(poll).await.expect("a poll");
            assert_eq!(polled.messages.len(), shape.batch as usize);
            assert_eq!(polled.messages[0].header.offset, offset);
        }
        (self, clock)
    }
}
