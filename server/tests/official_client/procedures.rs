//! One producer and one member of a group, with their defaults, through every failure and
//! procedure. No client is ever replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use iggy::prelude::{IggyClient, IggyMessage, StreamClient as _};

use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::procedures::{Event, FAILURES, Nodes, Offsets, REPAIRS, ROUTINES};
use crate::support::ways::{self, Entry, Transport};
use crate::support::{sdk, server, wait_until};

const PARTITIONS: u32 = 3;

#[derive(Default)]
struct Record {
    /// The number of the message that is being sent.
    sending: u64,
    acknowledged: BTreeSet<u64>,
    /// With their partitions.
    consumed: BTreeMap<u64, u32>,
}

impl Record {
    /// Whether the messages after number `last` flow as they must.
    fn check_after(&self, last: u64, offsets: Offsets) -> Result<(), String> {
        let partitions = self.consumed.range(last + 1..).map(|(_, id)| id);
        let partitions = BTreeSet::from_iter(partitions);
        let owed = self.acknowledged.range(last + 1..).take(50);
        let read = owed.filter(|number| self.consumed.contains_key(number));
        match (offsets, read.count()) {
            _ if partitions.len() < PARTITIONS as usize => Err(format!("only of {partitions:?}")),
            (Offsets::New, count @ ..50) => Err(format!("{count} of 50")),
            _ => Ok(()),
        }
    }
}

async fn produce(client: IggyClient, record: Arc<Mutex<Record>>) {
    let producer = client.producer("s", "t").unwrap().build();
    producer.init().await.unwrap();
    for number in 0..u64::MAX {
        record.lock().unwrap().sending = number;
        let message = IggyMessage::builder().payload(number.to_string().into());
        if producer.send_one(message.build().unwrap()).await.is_ok() {
            record.lock().unwrap().acknowledged.insert(number);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn consume(client: IggyClient, record: Arc<Mutex<Record>>) {
    let mut consumer = client.consumer_group("g", "s", "t").unwrap().build();
    consumer.init().await.unwrap();
    while let Some(received) = consumer.next().await {
        match received {
            Ok(received) => {
                let number = str::from_utf8(&received.message.payload).unwrap();
                let consumed = &mut record.lock().unwrap().consumed;
                consumed.insert(number.parse().unwrap(), received.partition_id);
            }
            Err(error) => eprintln!("read: {error}"),
        }
    }
}

impl Nodes for Deployment {
    fn folder(&self) -> &Path {
        self.folder()
    }

    fn data(&self, node: usize) -> PathBuf {
        self.data(node)
    }

    fn program(&self) -> PathBuf {
        server::program_under_test()
    }

    fn http(&self, node: usize) -> SocketAddr {
        self.ports(node).http.address
    }

    fn set(&mut self, node: usize, variable: &str, value: &str) {
        self.set(node, variable, value);
    }

    fn start(&mut self, nodes: &[usize]) {
        self.start_each(nodes);
    }

    fn stop(&mut self, nodes: &[usize]) {
        self.stop(nodes);
    }

    fn kill(&mut self, nodes: &[usize]) {
        self.kill(nodes);
    }

    fn leader(&mut self) -> usize {
        self.renew_token(0);
        self.primary()
    }
}

fn run_through(events: &[Event]) {
    ways::side_by_side(&[Transport::Tcp], async |transport| {
        let mut cluster = Deployment::new(Setup {
            timers: "",
            ..Setup::new(3)
        });
        cluster.start_all();
        cluster.wait_all_ready();
        let entry = Entry(*transport, cluster.address(0));
        let client = entry.connect_with_defaults().await.unwrap();
        client.create_stream("s").await.unwrap();
        let created = sdk::create_topic(&client, "s", "t", PARTITIONS).await;
        created.unwrap();
        let record = Arc::<Mutex<Record>>::default();
        tokio::spawn(produce(client, Arc::clone(&record)));
        let client = entry.connect_with_defaults().await.unwrap();
        tokio::spawn(consume(client, Arc::clone(&record)));

        let goes_on = |(after, offsets): (&str, Offsets)| {
            let last = record.lock().unwrap().sending;
            wait_until(&format!("messages after {after}"), LIMIT, || {
                record.lock().unwrap().check_after(last, offsets)
            });
        };
        goes_on(("the start", Offsets::New));
        for event in events {
            goes_on(event.happen(&mut cluster));
        }
    });
}

#[test]
#[ignore = "takes minutes: scripts/test-long procedures"]
fn applications_run_through_every_failure() {
    run_through(FAILURES);
}

#[test]
#[ignore = "takes minutes: scripts/test-long procedures"]
fn applications_run_through_every_routine() {
    run_through(ROUTINES);
}

#[test]
#[ignore = "takes minutes: scripts/test-long procedures"]
fn applications_run_through_every_repair() {
    run_through(REPAIRS);
}
