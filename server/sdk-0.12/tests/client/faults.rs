//! A producer and a group of three consumers while nodes fail. No client is ever replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use iggy::prelude::*;
use rustix::process::Signal;

use crate::site::{Site, Way};
use crate::{create_topic, message, number, stored, wait_until};

const PARTITIONS: u32 = 3;

#[derive(Default)]
struct Ledger {
    acknowledged: BTreeSet<u64>,
    uncertain: BTreeSet<u64>,
    refused: BTreeMap<&'static str, usize>,
    consumed: BTreeSet<u64>,
    is_over: bool,
}

struct Run {
    site: Site,
    ledger: Arc<Mutex<Ledger>>,
    producer: tokio::task::JoinHandle<()>,
}

async fn produce(client: IggyClient, is_idempotent: bool, ledger: Arc<Mutex<Ledger>>) {
    let builder = client.producer("s", "t").unwrap();
    let producer = if is_idempotent {
        builder.idempotent()
    } else {
        builder
    }
    .build();
    producer.init().await.unwrap();
    for number in (0..).take_while(|_| !ledger.lock().unwrap().is_over) {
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
        // Bursts, so that a fault often meets a send in flight.
        if number % 16 == 0 {
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
    }
}

async fn consume(client: IggyClient, ledger: Arc<Mutex<Ledger>>) {
    let mut consumer = client.consumer_group("g", "s", "t").unwrap().build();
    consumer.init().await.unwrap();
    while let Some(received) = consumer.next().await {
        match received {
            Ok(it) => {
                let number = number(&it.message.payload);
                ledger.lock().unwrap().consumed.insert(number);
                // A commit that fails only repeats messages.
                let _ = consumer.commit(it.checkpoint()).await;
            }
            Err(error) => eprintln!("read: {error}"),
        }
    }
}

impl Run {
    async fn start(nodes: usize, way: Way, is_idempotent: bool) -> Self {
        let (site, ledger) = (Site::start(nodes, way), Arc::<Mutex<Ledger>>::default());
        let client = site.client().await;
        create_topic(&client, PARTITIONS).await;
        for _ in 0..3 {
            tokio::spawn(consume(site.client().await, Arc::clone(&ledger)));
        }
        let producer = tokio::spawn(produce(client, is_idempotent, Arc::clone(&ledger)));
        let run = Self {
            site,
            ledger,
            producer,
        };
        run.goes_on("the start");
        run
    }

    /// Waits for new sends, and until the group has them.
    fn goes_on(&self, after: &str) {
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

    /// The others, if there are any, must serve without the node.
    fn fail(&mut self, node: usize, signal: Signal) {
        match signal {
            Signal::STOP => self.site.signal(node, signal),
            _ => self.site.end(node, signal),
        }
        match self.site.nodes.len() {
            1 => std::thread::sleep(Duration::from_secs(1)),
            _ => self.goes_on(&format!("{signal:?}")),
        }
        match signal {
            Signal::STOP => self.site.signal(node, Signal::CONT),
            _ => self.site.launch(node),
        }
        self.site.wait_ready();
        self.goes_on("its return");
    }

    async fn audit(self) {
        self.ledger.lock().unwrap().is_over = true;
        self.producer.await.unwrap();
        let (client, mut all) = (self.site.client().await, BTreeSet::new());
        for partition in 0..PARTITIONS {
            for number in stored(&client, partition).await {
                assert!(all.insert(number), "{number} is stored twice");
            }
        }
        wait_until("the last reads", || {
            all == self.ledger.lock().unwrap().consumed
        });
        let Ledger {
            acknowledged,
            uncertain,
            refused,
            ..
        } = &*self.ledger.lock().unwrap();
        assert!(acknowledged.is_subset(&all), "an acknowledged send is lost");
        assert!(
            (&all - acknowledged).is_subset(uncertain),
            "a refused send is stored"
        );
        eprintln!(
            "{} acknowledged, {} uncertain, refused: {refused:?}",
            acknowledged.len(),
            uncertain.len()
        );
    }
}

macro_rules! through_faults {
    ($($name:ident: $nodes:literal $way:ident,)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            let mut run = Run::start($nodes, Way::$way, false).await;
            run.fail(run.site.leader(), Signal::KILL);
            run.fail(run.site.leader(), Signal::STOP);
            (0..$nodes).for_each(|node| run.fail(node, Signal::TERM));
            run.audit().await;
        }
    )*};
}

through_faults! {
    tcp_on_one_node: 1 Tcp,
    tcp_on_three_nodes: 3 Tcp,
    websocket_on_one_node: 1 WebSocket,
    websocket_on_three_nodes: 3 WebSocket,
    quic_on_one_node: 1 Quic,
    quic_on_three_nodes: 3 Quic,
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name)
        .ok()
        .map(|it| it.parse().expect("a number"))
}

async fn stores_no_batch_twice(nodes: usize) {
    let mut run = Run::start(nodes, Way::Tcp, true).await;
    for _ in 0..variable("FAILOVERS").unwrap_or(4) {
        run.fail(run.site.leader(), Signal::KILL);
    }
    run.audit().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idempotent_producer_through_failovers() {
    stores_no_batch_twice(3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idempotent_producer_through_crashes_of_a_single_node() {
    stores_no_batch_twice(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seeded_mix_of_kills_wipes_and_stops() {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64;
    let seed = variable("BIPLANE_TEST_SEED").unwrap_or(now);
    eprintln!("BIPLANE_TEST_SEED={seed}");
    let mut run = Run::start(3, Way::Tcp, seed % 2 == 0).await;
    for round in 0..variable("FAILOVERS").unwrap_or(4) {
        let draw = biplane_wire::xxh3([seed, round].map(u64::to_le_bytes).as_flattened()) as usize;
        let (node, site) = (draw % 3, &mut run.site);
        match draw / 3 % 4 {
            0 => site.end(node, Signal::KILL),
            1 => site.end(node, Signal::TERM),
            2 => {
                site.end(node, Signal::KILL);
                std::fs::remove_dir_all(site.folder.path().join(format!("data-{node}"))).unwrap();
            }
            _ => {
                (0..3).for_each(|it| site.end((node + it) % 3, Signal::TERM));
                (1..3).for_each(|it| site.launch((node + it) % 3));
            }
        }
        site.launch(node);
        site.wait_ready();
        run.goes_on(&format!("fault {} of node {node}", draw / 3 % 4));
    }
    run.audit().await;
}
