//! The load on a deployment and the record of what it was promised: a topic of each durability
//! policy with a producer per partition, a client that creates streams, and a reader per node that
//! notes what each offset held.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::Duration;

use iggy::prelude::{
    Consumer, ConsumerOffsetClient, Durability, Identifier, IggyClient, IggyError, StreamClient,
    TopicClient, TopicCreateOptions,
};
use tokio::runtime::Runtime;

use crate::support::Credential;
use crate::support::deployment::{Deployment, LIMIT};
use crate::support::durability;
use crate::support::ledger::Ledger;
use crate::support::lock;
use crate::support::messages::Plan;
use crate::support::producers::{Pace, Producers};
use crate::support::raw_client::{RawClient, RawError};
use crate::support::sdk::{Application, named};
use crate::support::segments;

/// The stream of both topics.
pub(crate) const STREAM: &str = "load";
/// The offset that consumer 1 has stored in every partition.
pub(crate) const STORED_OFFSET: u64 = 3;
const POLL_COUNT: u32 = 1_000;
/// Pause of the readers and of the client that creates streams.
const PAUSE: Duration = Duration::from_millis(200);

/// Runs the official clients of all cases.
pub(crate) static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build();
    runtime.expect("a runtime")
});

/// Repeats a call of the official client until it succeeds.
pub(crate) fn call<T>(
    deployment: &mut Deployment,
    application: &mut Application,
    what: &str,
    call: impl AsyncFn(&IggyClient) -> Result<T, IggyError>,
) -> T {
    deployment.wait(what, |_| RUNTIME.block_on(application.call(&call)))
}

/// Creates a topic, and its stream if need be. Returns the directory of its partitions, relative
/// to a data directory.
pub(crate) fn create_topic(
    deployment: &mut Deployment,
    application: &mut Application,
    name: &str,
    durability: Durability,
    partitions: u32,
) -> PathBuf {
    let options = TopicCreateOptions {
        partitions_count: Some(partitions),
        durability,
        consumer_offset_durability: durability,
        ..TopicCreateOptions::default()
    };
    // An attempt without an answer may have succeeded.
    let (stream, topic) = call(deployment, application, "a topic", async |client| {
        let stream = match client.get_stream(&named(STREAM)).await? {
            Some(stream) => stream,
            None => client.create_stream(STREAM).await?,
        };
        let topic = match client.get_topic(&named(STREAM), &named(name)).await? {
            Some(topic) => topic,
            None => durability::create_topic(client, &named(STREAM), name, &options).await?,
        };
        Ok((stream.id, topic.id))
    });
    format!("streams/{stream}/topics/{topic}/partitions").into()
}

/// Creates topics in the existing stream that differ only in their durability.
pub(crate) fn create_topics(
    deployment: &mut Deployment,
    topics: &[(&str, Durability)],
    mut options: TopicCreateOptions,
) {
    let mut application = deployment.application(0);
    for &(name, durability) in topics {
        options.durability = durability;
        call(deployment, &mut application, "a topic", async |client| {
            let stream = named(STREAM);
            if client.get_topic(&stream, &named(name)).await?.is_none() {
                durability::create_topic(client, &stream, name, &options).await?;
            }
            Ok(())
        });
    }
    RUNTIME.block_on(application.close());
}

/// A partition, with the ledger of its topic.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) topic: &'static str,
    pub(crate) id: u32,
    pub(crate) durability: Durability,
    pub(crate) ledger: Arc<Ledger>,
    /// Relative to a data directory.
    pub(crate) directory: PathBuf,
}

impl Partition {
    /// The offset after the last acknowledged message.
    pub(crate) fn end(&self) -> u64 {
        self.ledger.end(self.id)
    }

    /// `STREAM/TOPIC/PARTITION` by number.
    pub(crate) fn group(&self) -> String {
        let numbers = self.directory.iter().skip(1).step_by(2);
        let numbers: Vec<_> = numbers.map(|number| number.to_string_lossy()).collect();
        numbers.join("/")
    }

    /// The numbers of the messages that a node serves from the position `first` on.
    pub(crate) fn read(&self, raw: &mut RawClient, first: u64) -> Result<Vec<u64>, RawError> {
        let plan = self.ledger.plan;
        let mut numbers = Vec::new();
        let mut next = first;
        loop {
            let polled = raw.poll(STREAM, self.topic, self.id, next, POLL_COUNT)?;
            for message in &polled.messages {
                if self.ledger.outages.precedes(message.offset, first) {
                    continue;
                }
                let offset = first + numbers.len() as u64;
                let is_in_place = match self.durability {
                    Durability::Persisted if !self.ledger.outages.has_forced_lead() => {
                        message.offset == offset
                    }
                    _ => self.ledger.outages.position(message.offset) == Ok(offset),
                };
                let number = plan.recognise(message).ok().filter(|_| is_in_place);
                let wrong = || RawError::Broken(format!("{self}, offset {offset}: {message:?}"));
                let number = number.ok_or_else(wrong)?;
                let checked = self
                    .ledger
                    .checker()
                    .on_read((self.id, message.offset), number);
                checked.map_err(|reason| RawError::Broken(format!("{self}: {reason}")))?;
                numbers.push(number);
            }
            match polled.messages.last() {
                Some(last) if last.offset < polled.current_offset => next = last.offset + 1,
                _ => return Ok(numbers),
            }
        }
    }

    /// Checks the final content against all that was ever acknowledged or served. Returns
    /// how many messages were lost with permission.
    pub(crate) fn check(&self, content: &[u64]) -> usize {
        let checked = self.ledger.check_whole(self.id, content);
        checked.unwrap_or_else(|reason| panic!("{self}: {reason}"))
    }

    /// True when a segment under `data` holds message `number`.
    pub(crate) fn is_in_segment(&self, data: &Path, number: u64) -> bool {
        let id = self.ledger.plan.id(number).to_le_bytes();
        segments::list(&data.join(&self.directory))
            .iter()
            .filter_map(|path| segments::read(path).ok())
            .any(|bytes| bytes.windows(id.len()).any(|window| window == id))
    }
}

impl std::fmt::Display for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.topic, self.id)
    }
}

/// The streams whose creation was acknowledged.
#[derive(Debug, Default)]
struct Streams {
    next: AtomicU64,
    ids: Mutex<BTreeMap<String, u32>>,
}

impl Streams {
    async fn create(&self, application: &mut Application) -> Result<(), String> {
        // A name is tried once, so an attempt without an answer promises nothing.
        let name = format!("stream-{}", self.next.fetch_add(1, Ordering::Relaxed));
        let id = application.create_stream(&name).await?;
        lock(&self.ids).insert(name, id);
        Ok(())
    }
}

/// The clients, while they run.
struct Clients {
    producers: Vec<Producers>,
    creator: tokio::task::JoinHandle<()>,
    stop: Arc<AtomicBool>,
}

/// The load and its record.
pub(crate) struct Workload {
    pub(crate) partitions: Arc<Vec<Partition>>,
    addresses: Vec<SocketAddr>,
    credential: Credential,
    streams: Arc<Streams>,
    /// Replies to the readers that break the protocol or hold something that was never sent.
    wrong_replies: Arc<Mutex<Vec<String>>>,
    clients: Option<Clients>,
}

impl Workload {
    /// Creates both topics, and gives every partition some messages and a consumer offset.
    pub(crate) fn create(deployment: &mut Deployment, seed: u64, partitions_each: u32) -> Self {
        let mut application = deployment.application(deployment.running()[0]);
        let mut partitions = Vec::new();
        for (topic, durability, seed) in [
            ("persisted", Durability::Persisted, seed),
            ("replicated", Durability::Replicated, seed + 2),
        ] {
            let count = partitions_each;
            let directory = create_topic(deployment, &mut application, topic, durability, count);
            let payload_max = 500;
            let plan = Plan { seed, payload_max };
            let ledger = Arc::new(Ledger::with_outages(
                plan,
                count,
                deployment.outages.clone(),
            ));
            partitions.extend((0..count).map(|id| Partition {
                topic,
                id,
                durability,
                ledger: Arc::clone(&ledger),
                directory: directory.join(id.to_string()),
            }));
        }
        let workload = Self {
            partitions: Arc::new(partitions),
            addresses: deployment.addresses(),
            credential: deployment.credential.clone(),
            streams: Arc::default(),
            wrong_replies: Arc::default(),
            clients: None,
        };
        workload.send_each(deployment, &mut application, 10);
        let consumer = Consumer::new(Identifier::numeric(1).expect("an id"));
        for partition in workload.partitions.iter() {
            let (stream, topic, id) = (named(STREAM), named(partition.topic), Some(partition.id));
            call(deployment, &mut application, "an offset", async |client| {
                let offset = STORED_OFFSET;
                let stored = client.store_consumer_offset(&consumer, &stream, &topic, id, offset);
                stored.await
            });
        }
        RUNTIME.block_on(application.close());
        workload
    }

    fn application(&self, first: usize) -> Application {
        Application::with(self.credential.clone(), self.addresses.clone(), first)
    }

    fn send_each(&self, deployment: &mut Deployment, application: &mut Application, count: u64) {
        for partition in self.partitions.iter() {
            let (ledger, id) = (&partition.ledger, partition.id);
            let first = ledger.begin(id, count);
            let response = deployment.wait(&format!("a write to {partition}"), |_| {
                let mut messages = ledger.plan.batch(first, count);
                RUNTIME.block_on(application.send(STREAM, partition.topic, id, &mut messages))
            });
            if let Err(reason) = ledger.acknowledge(id, first, count, &response) {
                panic!("{partition}: {reason}");
            }
        }
    }

    /// Writes so many batches to every partition and creates so many streams, beginning at `node`.
    /// The producers must not be running.
    pub(crate) fn write(
        &self,
        deployment: &mut Deployment,
        node: usize,
        (batches, messages_each): (u32, u64),
        streams: u32,
    ) {
        let mut application = self.application(node);
        for _ in 0..streams {
            deployment.wait("a new stream", |_| {
                RUNTIME.block_on(self.streams.create(&mut application))
            });
        }
        for _ in 0..batches {
            self.send_each(deployment, &mut application, messages_each);
        }
        RUNTIME.block_on(application.close());
    }

    /// Clients that start from now on dial only these nodes.
    pub(crate) fn use_only(&mut self, deployment: &Deployment, nodes: &[usize]) {
        self.addresses = nodes.iter().map(|node| deployment.address(*node)).collect();
        self.credential = deployment.credential.clone();
    }

    pub(crate) fn is_running(&self) -> bool {
        self.clients.is_some()
    }

    /// Starts the clients.
    pub(crate) fn start(&mut self) {
        assert!(!self.is_running(), "the clients run already");
        let _context = RUNTIME.enter();
        let pace = Pace {
            batch: 1..=10,
            pause: 10..=80,
            patience: 2 * LIMIT,
            served: 1,
        };
        let topics = self.partitions.iter().filter(|partition| partition.id == 0);
        let producers = topics.map(|first| {
            let (ledger, topic) = (Arc::clone(&first.ledger), (STREAM, first.topic));
            Producers::start_with(
                &self.credential,
                ledger,
                &self.addresses,
                topic,
                pace.clone(),
            )
        });
        let streams = Arc::clone(&self.streams);
        let mut application = self.application(0);
        let creator = tokio::spawn(async move {
            loop {
                let _ = streams.create(&mut application).await;
                tokio::time::sleep(PAUSE).await;
            }
        });
        let stop = Arc::new(AtomicBool::new(false));
        for address in self.addresses.iter().copied() {
            let (partitions, stop) = (Arc::clone(&self.partitions), Arc::clone(&stop));
            let (wrong, credential) = (Arc::clone(&self.wrong_replies), self.credential.clone());
            // Not joined: it may be waiting for a frozen node.
            thread::spawn(move || {
                if let Err(reply) = read_on(address, &credential, &partitions, &stop) {
                    lock(&wrong).push(reply);
                }
            });
        }
        self.clients = Some(Clients {
            producers: producers.collect(),
            creator,
            stop,
        });
    }

    /// Stops the clients, if they run, wherever they are in a request.
    pub(crate) fn stop(&mut self) {
        let Some(clients) = self.clients.take() else {
            return;
        };
        clients.stop.store(true, Ordering::Relaxed);
        clients.creator.abort();
        clients.producers.iter().for_each(Producers::abandon);
        let _ = RUNTIME.block_on(clients.creator);
        for mut producers in clients.producers {
            let outcome = RUNTIME.block_on(producers.abort());
            if let (Err(reason), false) = (outcome, thread::panicking()) {
                panic!("a producer gave up: {reason}");
            }
        }
    }

    /// Acknowledged writes so far: of each partition, then of the metadata.
    pub(crate) fn progress(&self) -> Vec<usize> {
        let batches = |it: &Partition| it.ledger.acknowledged()[it.id as usize];
        let streams = lock(&self.streams.ids).len();
        let partitions = self.partitions.iter().map(batches);
        partitions.chain([streams]).collect()
    }

    /// Waits until every partition and the metadata have acknowledged a write that began after
    /// this call.
    pub(crate) fn wait_served(&mut self, deployment: &mut Deployment) {
        let before = self.progress();
        deployment.wait("writes to be acknowledged", |_| {
            let clients = self.clients.as_ref().expect("the clients run");
            if clients.producers.iter().any(Producers::has_given_up) {
                self.stop();
            }
            let now = self.progress();
            // The first may have been in flight.
            if now.iter().zip(&before).all(|(now, was)| *now >= was + 2) {
                return Ok(());
            }
            let topics = self.partitions.iter().filter(|partition| partition.id == 0);
            let failures: Vec<_> = topics.map(|first| first.ledger.failures()).collect();
            Err(format!("from {before:?} to {now:?}; failures {failures:?}"))
        });
    }

    /// The id of every acknowledged stream by name.
    pub(crate) fn streams(&self) -> BTreeMap<String, u32> {
        lock(&self.streams.ids).clone()
    }

    /// Permits the loss of all streams but these.
    pub(crate) fn keep_only_streams(&self, streams: BTreeMap<String, u32>) {
        *lock(&self.streams.ids) = streams;
    }

    pub(crate) fn wrong_replies(&self) -> Vec<String> {
        lock(&self.wrong_replies).clone()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Follows every partition at one node. After a lost connection it begins at offset 0 again.
fn read_on(
    address: SocketAddr,
    credential: &Credential,
    partitions: &[Partition],
    stop: &AtomicBool,
) -> Result<(), String> {
    while !stop.load(Ordering::Relaxed) {
        let Ok(mut raw) = RawClient::login_with(address, credential) else {
            thread::sleep(3 * PAUSE);
            continue;
        };
        let mut ends = vec![0; partitions.len()];
        'connected: while !stop.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
            for (partition, end) in partitions.iter().zip(&mut ends) {
                match partition.read(&mut raw, *end) {
                    Ok(numbers) => *end += numbers.len() as u64,
                    Err(RawError::Status(_)) => {}
                    Err(RawError::Broken(reply)) => return Err(format!("{address}: {reply}")),
                    Err(_) => break 'connected,
                }
            }
        }
    }
    Ok(())
}
