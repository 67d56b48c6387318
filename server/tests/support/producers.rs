//! The tests' load generator: official clients, one for each partition of a topic, that send until
//! told to stop and go on through whatever is done to the cluster meanwhile.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::ledger::Ledger;
use super::messages::Plan;
use super::readback::{Nodes, Readback};
use super::sdk::{Application, prepare_load};
use super::ways::{Entry, Transport};
use super::{Credential, Random};

/// Pause after an attempt that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(30);
/// Pause between two looks at what was acknowledged.
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// What producers send, and how.
#[derive(Debug, Clone)]
pub(crate) struct Pace {
    /// Messages of a batch.
    pub(crate) batch: RangeInclusive<u64>,
    /// Milliseconds between two batches.
    pub(crate) pause: RangeInclusive<u64>,
    /// How long one batch may take, all may be without service, and a node may lag at a check.
    pub(crate) patience: Duration,
    /// Batches more that each partition must acknowledge before the producers count as served.
    pub(crate) served: usize,
}

/// The producers, and what they were promised.
pub(crate) struct Producers {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) readback: Readback,
    pace: Pace,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Result<(), String>>>,
}

impl Producers {
    /// Creates a topic, and sends it small batches with `pause` milliseconds between them. Returns
    /// once the producers are served.
    pub(crate) async fn steady(addresses: &[SocketAddr], seed: u64, pause: u64) -> Self {
        const STREAM: &str = "steady";
        const TOPIC: &str = "load";
        const PARTITIONS: u32 = 2;
        let entry = Entry(Transport::Tcp, addresses[0]);
        let token = prepare_load(entry, STREAM, &[(TOPIC, PARTITIONS)]).await;
        let payload_max = 500;
        let ledger = Arc::new(Ledger::new(Plan { seed, payload_max }, PARTITIONS));
        let pace = Pace {
            batch: 5..=5,
            pause: pause..=pause,
            patience: Duration::from_secs(120),
            served: 3,
        };
        let producers = Self::start_with(&token, ledger, addresses, (STREAM, TOPIC), pace);
        producers.wait_served("service at the start").await;
        producers
    }

    pub(crate) fn start(
        ledger: Arc<Ledger>,
        addresses: &[SocketAddr],
        topic: (&'static str, &str),
        pace: Pace,
    ) -> Self {
        Self::start_with(&Credential::Password, ledger, addresses, topic, pace)
    }

    pub(crate) fn start_with(
        credential: &Credential,
        ledger: Arc<Ledger>,
        addresses: &[SocketAddr],
        topic: (&'static str, &str),
        pace: Pace,
    ) -> Self {
        let application = |first| Application::with(credential.clone(), addresses.to_vec(), first);
        Self::start_each(application, ledger, topic, pace)
    }

    /// Each producer has the client's defaults, and the entry of its partition's number.
    pub(crate) fn start_with_defaults(
        credential: &Credential,
        ledger: Arc<Ledger>,
        entries: &[Entry],
        topic: (&'static str, &str),
        pace: Pace,
    ) -> Self {
        let application =
            |partition: usize| Application::with_defaults(credential.clone(), entries[partition]);
        Self::start_each(application, ledger, topic, pace)
    }

    fn start_each(
        application: impl Fn(usize) -> Application,
        ledger: Arc<Ledger>,
        (stream, topic): (&'static str, &str),
        pace: Pace,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = (0..ledger.partition_count())
            .map(|partition| {
                let producer = Producer {
                    ledger: Arc::clone(&ledger),
                    stream,
                    topic: topic.to_owned(),
                    partition,
                    pace: pace.clone(),
                    stop: Arc::clone(&stop),
                };
                tokio::spawn(producer.run(application(partition as usize)))
            })
            .collect();
        Self {
            readback: Readback::new(Arc::clone(&ledger), (stream, topic), pace.patience),
            ledger,
            pace,
            stop,
            tasks,
        }
    }

    /// Waits until every partition has acknowledged some batches more than now.
    pub(crate) async fn wait_served(&self, what: &str) -> Duration {
        let start = Instant::now();
        let what = format!("{}: {what}", self.readback.topic);
        let before = self.ledger.acknowledged();
        loop {
            let now = self.ledger.acknowledged();
            let served = |(now, before): (&usize, &usize)| now - before >= self.pace.served;
            if now.iter().zip(&before).all(served) {
                return start.elapsed();
            }
            let failures = self.ledger.failures();
            let gave_up = self.has_given_up();
            assert!(
                start.elapsed() < self.pace.patience && !gave_up,
                "{what}: batches were {before:?}, are {now:?}; a producer gave up: {gave_up}; \
                 failed attempts: {failures}"
            );
            sleep(LOOK_PAUSE).await;
        }
    }

    /// Tells the producers to stop at once; the cluster may be gone.
    pub(crate) fn abandon(&self) {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks.iter().for_each(JoinHandle::abort);
    }

    /// As [`Producers::abandon`], and waits until the ledger cannot change any more.
    ///
    /// # Errors
    /// Why a producer had given up before.
    pub(crate) async fn abort(&mut self) -> Result<(), String> {
        self.abandon();
        for task in self.tasks.drain(..) {
            match task.await {
                Ok(outcome) => outcome?,
                Err(error) if error.is_cancelled() => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(())
    }

    /// True when a producer has ended without being told to.
    pub(crate) fn has_given_up(&self) -> bool {
        self.tasks.iter().any(JoinHandle::is_finished)
    }

    /// Lets every producer finish the batch it is at.
    pub(crate) async fn finish(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks.drain(..) {
            task.await
                .expect("the producer does not panic")
                .expect("every batch is answered");
        }
    }

    /// Finishes, and checks that every node serves each acknowledged message at its offset.
    pub(crate) async fn finish_and_check(&mut self, nodes: &mut impl Nodes) {
        self.finish().await;
        println!(
            "{:?} batches acknowledged; failed attempts: {}",
            self.ledger.acknowledged(),
            self.ledger.failures()
        );
        self.readback.check_all(nodes);
    }

    /// Batches acknowledged so far.
    pub(crate) fn batches(&self) -> usize {
        self.ledger.acknowledged().iter().sum()
    }
}

struct Producer {
    ledger: Arc<Ledger>,
    stream: &'static str,
    topic: String,
    partition: u32,
    pace: Pace,
    stop: Arc<AtomicBool>,
}

impl Producer {
    async fn run(self, mut application: Application) -> Result<(), String> {
        let (ledger, partition) = (&self.ledger, self.partition);
        let mut random = Random::new(ledger.plan.seed ^ u64::from(partition));
        let mut within = |range: &RangeInclusive<u64>| random.between(*range.start(), *range.end());
        while !self.stop.load(Ordering::Relaxed) {
            let count = within(&self.pace.batch);
            let first = ledger.begin(partition, count);
            let start = Instant::now();
            loop {
                let mut messages = ledger.plan.batch(first, count);
                let sent = application.send(self.stream, &self.topic, partition, &mut messages);
                match sent.await {
                    Ok(response) => {
                        ledger.acknowledge(partition, first, count, &response)?;
                        break;
                    }
                    Err(reason) if start.elapsed() > self.pace.patience => return Err(reason),
                    Err(reason) => ledger.failed(partition, reason),
                }
                sleep(RETRY_PAUSE).await;
            }
            sleep(Duration::from_millis(within(&self.pace.pause))).await;
        }
        application.close().await;
        Ok(())
    }
}
