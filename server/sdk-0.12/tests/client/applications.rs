//! A producer and a group of three consumers that run through a test. No client is ever replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use iggy::prelude::*;
use rustix::process::Signal;

use crate::site::{Site, Way};
use crate::support::checker::{Checker, Duplicates, Jumps};
use crate::{create_topic, message, number, stored, wait_until};

pub const PARTITIONS: u32 = 3;

#[derive(Default)]
pub struct Ledger {
    pub acknowledged: BTreeSet<u64>,
    pub uncertain: BTreeSet<u64>,
    refused: BTreeMap<&'static str, usize>,
    pub consumed: BTreeSet<u64>,
    /// The number that was read last from each partition.
    latest: BTreeMap<u32, u64>,
    pub pace: Pace,
}

impl Ledger {
    /// Refused sends are left out, so the checker rejects a node that has stored one.
    fn checker_of_sends(&self) -> Checker {
        let mut checker = Checker::new(Duplicates::Forbidden, Jumps::Permitted);
        for &number in self.acknowledged.union(&self.uncertain) {
            checker.on_send(None, number..number + 1);
        }
        for &number in &self.acknowledged {
            checker.on_acknowledged(number..number + 1, None).unwrap();
        }
        checker
    }
}

#[derive(Default, Clone, Copy, PartialEq)]
pub enum Pace {
    /// So that a fault often meets a send in flight.
    #[default]
    Bursts,
    Busy,
    Paused,
    Over,
}

pub struct Run {
    pub site: Site,
    /// The producer's, and those of the consumers.
    pub clients: Vec<Arc<IggyClient>>,
    ledger: Arc<Mutex<Ledger>>,
    producer: tokio::task::JoinHandle<()>,
}

async fn produce(client: Arc<IggyClient>, is_idempotent: bool, ledger: Arc<Mutex<Ledger>>) {
    let builder = client.producer("s", "t").unwrap();
    let producer = if is_idempotent {
        builder.idempotent()
    } else {
        builder
    }
    .build();
    producer.init().await.unwrap();
    for number in 0.. {
        let pace = ledger.lock().unwrap().pace;
        match pace {
            Pace::Over => return,
            Pace::Paused => {
                tokio::time::sleep(Duration::from_millis(40)).await;
                continue;
            }
            Pace::Bursts if number % 16 == 0 => tokio::time::sleep(Duration::from_millis(40)).await,
            Pace::Bursts | Pace::Busy => {}
        }
        match producer.send_one(message(number)).await {
            Ok(_) => _ = ledger.lock().unwrap().acknowledged.insert(number),
            Err(IggyError::ProducerSendFailed { uncertain: 1, .. }) => {
                ledger.lock().unwrap().uncertain.insert(number);
            }
            Err(IggyError::ProducerSendFailed { cause, .. }) => {
                *ledger
                    .lock()
                    .unwrap()
                    .refused
                    .entry(cause.as_string())
                    .or_default() += 1;
            }
            Err(error) => panic!("send {number}: {error}"),
        }
    }
}

async fn consume(client: Arc<IggyClient>, ledger: Arc<Mutex<Ledger>>) {
    let mut consumer = client.consumer_group("g", "s", "t").unwrap().build();
    consumer.init().await.unwrap();
    while let Some(received) = consumer.next().await {
        match received {
            Ok(it) => {
                let number = number(&it.message.payload);
                ledger.lock().unwrap().consumed.insert(number);
                ledger
                    .lock()
                    .unwrap()
                    .latest
                    .insert(it.partition_id, number);
                // A commit that fails only repeats messages.
                let _ = consumer.commit(it.checkpoint()).await;
            }
            Err(error) => eprintln!("read: {error}"),
        }
    }
}

impl Run {
    pub async fn start(nodes: usize, way: Way, is_idempotent: bool) -> Self {
        Self::on(Site::start(nodes, way), is_idempotent).await
    }

    pub async fn on(site: Site, is_idempotent: bool) -> Self {
        let ledger = Arc::<Mutex<Ledger>>::default();
        let mut clients = Vec::new();
        for _ in 0..4 {
            clients.push(Arc::new(site.client().await));
        }
        create_topic(&clients[0], PARTITIONS).await;
        for client in &clients[1..] {
            tokio::spawn(consume(Arc::clone(client), Arc::clone(&ledger)));
        }
        let client = Arc::clone(&clients[0]);
        let producer = tokio::spawn(produce(client, is_idempotent, Arc::clone(&ledger)));
        let run = Self {
            site,
            clients,
            ledger,
            producer,
        };
        run.goes_on("the start");
        run
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    /// Waits for new sends, and until the group has them.
    pub fn goes_on(&self, after: &str) {
        let (ledger, since) = (|| self.ledger.lock().unwrap(), Instant::now());
        let before = ledger().acknowledged.len();
        wait_until(&format!("sends after {after}"), || {
            ledger().acknowledged.len() > before + 20
        });
        let (sent, resumed) = (ledger().acknowledged.clone(), since.elapsed());
        wait_until(&format!("reads after {after}"), || {
            sent.is_subset(&ledger().consumed)
        });
        eprintln!(
            "after {after}: sends in {resumed:.1?}, reads in {:.1?}",
            since.elapsed()
        );
    }

    /// Where offsets are given out again, a consumer may skip messages up to its position.
    pub fn reads_all_partitions(&self, after: &str) {
        wait_until(&format!("messages of all partitions after {after}"), || {
            let ledger = self.ledger();
            let first = ledger.acknowledged.first().unwrap_or(&u64::MAX);
            let new = ledger.latest.values().filter(|number| *number > first);
            new.count() == PARTITIONS as usize
        });
    }

    /// The others, if there are any, must serve without the node.
    pub fn fail(&mut self, node: usize, signal: Signal) {
        match signal {
            Signal::STOP => self.site.nodes.signal(node, signal),
            _ => self.site.end(node, signal),
        }
        match self.site.nodes.len() {
            1 => std::thread::sleep(Duration::from_secs(1)),
            _ => self.goes_on(&format!("{signal:?}")),
        }
        match signal {
            Signal::STOP => self.site.nodes.signal(node, Signal::CONT),
            _ => self.site.nodes.start(node),
        }
        self.site.wait_ready();
        self.goes_on("its return");
    }

    pub async fn audit(self) {
        self.ledger().pace = Pace::Over;
        self.producer.await.unwrap();
        let client = self.site.client().await;
        let mut checker = self.ledger.lock().unwrap().checker_of_sends();
        let mut all = BTreeSet::new();
        for partition in 0..PARTITIONS {
            for (position, number) in (0..).zip(stored(&client, partition).await) {
                checker.on_read((partition, position), number).unwrap();
                all.insert(number);
            }
        }
        checker.check_acknowledged_were_read().unwrap();
        wait_until("the last reads", || {
            all == self.ledger.lock().unwrap().consumed
        });
        let Ledger {
            acknowledged,
            uncertain,
            refused,
            ..
        } = &*self.ledger.lock().unwrap();
        eprintln!(
            "{} acknowledged, {} uncertain, refused: {refused:?}",
            acknowledged.len(),
            uncertain.len()
        );
    }
}
