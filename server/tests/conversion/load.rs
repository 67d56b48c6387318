//! Applications that run through a conversion: a producer and a consumer group with the official
//! client of protocol 0.11, and a producer with a session of protocol 0.12. Any error that reaches
//! an application fails the test.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use biplane_wire::v12::Context;
use biplane_wire::{ErrorCode, Operation};
use futures::StreamExt as _;
use iggy::prelude::*;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::backup::site::{STREAM, Site};
use crate::support::deployment::LIMIT;
use crate::support::raw_client::v12::DetachedSession;
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::sdk::{connect, end, named};
use crate::support::{PASSWORD, USER, wait_until};

/// The ids of these producers' messages begin here, and those of earlier messages are lower.
const FIRST_ID: u128 = 1 << 32;
const PAUSE: Duration = Duration::from_millis(5);
/// The official client of protocol 0.12 repeats a request after these.
const RETRIED: [u32; 2] = [
    ErrorCode::TransientNotAccepted.as_u32(),
    ErrorCode::TransientNotCommitted.as_u32(),
];

#[derive(Default)]
struct State {
    is_over: bool,
    /// The partition and id of each acknowledged message.
    acknowledged: Vec<(u32, u128)>,
    consumed: BTreeSet<u128>,
    /// The longest send of each protocol.
    longest: [Duration; 2],
    retries: usize,
}

#[derive(Clone)]
struct Producer {
    state: Arc<Mutex<State>>,
    topic: &'static str,
    partitions: u32,
}

impl Producer {
    /// The partition and id of each send. It visits all partitions, in an order unlike that of the
    /// conversion, so that it meets some while they convert.
    fn sends(&self, protocol: u32) -> impl Iterator<Item = (u32, u128)> {
        let send = move |number: u32| {
            let id = FIRST_ID + u128::from(2 * number + protocol);
            ((number * 37 + protocol) % self.partitions, id)
        };
        (0..)
            .map(send)
            .take_while(|_| !self.state.lock().unwrap().is_over)
    }

    fn record(&self, protocol: usize, send: (u32, u128), began: Instant) {
        let mut state = self.state.lock().unwrap();
        state.acknowledged.push(send);
        state.longest[protocol] = state.longest[protocol].max(began.elapsed());
    }

    async fn run_v11(self, client: IggyClient) {
        let (stream, topic) = (named(STREAM), named(self.topic));
        for (partition, id) in self.sends(0) {
            let message = IggyMessage::builder().id(id).payload("0.11".into());
            let (batch, began) = (&mut [message.build().unwrap()], Instant::now());
            let place = Partitioning::partition_id(partition);
            client
                .send_messages(&stream, &topic, &place, batch)
                .await
                .unwrap();
            self.record(0, (partition, id), began);
            tokio::time::sleep(PAUSE).await;
        }
        end(&client).await;
    }

    fn run_v12(self, mut client: RawClient, record: &Value) {
        client.set_patience(LIMIT);
        for (partition, id) in self.sends(1) {
            let body = send_body(STREAM, self.topic, partition, id, b"0.12");
            let began = Instant::now();
            let incarnation = &record["partitions"][partition as usize]["context"]["incarnation"];
            client.context = Context::new(incarnation.as_u64().unwrap(), 0, 0);
            client.next_request();
            while let Err(error) = client.write(Operation::SendMessages, &body) {
                let is_retried = matches!(error, RawError::Status(it) if RETRIED.contains(&it));
                assert!(is_retried && began.elapsed() < LIMIT, "{error}");
                self.state.lock().unwrap().retries += 1;
                std::thread::sleep(PAUSE);
            }
            self.record(1, (partition, id), began);
            std::thread::sleep(PAUSE);
        }
    }
}

pub(super) struct Load {
    producer: Producer,
    producers: Vec<JoinHandle<()>>,
    consumer: JoinHandle<()>,
    consumer_client: IggyClient,
}

impl Load {
    /// Returns once the applications are running on the first `partitions` of the topic.
    pub(super) async fn start(site: &mut Site, topic: &'static str, partitions: u32) -> Self {
        let primary = site.cluster.primary();
        let address = site.cluster.address(primary);
        let state = Arc::<Mutex<State>>::default();
        let consumer_client = connect(address).await.unwrap();
        let mut member = consumer_client
            .consumer_group("readers", STREAM, topic)
            .unwrap()
            .create_consumer_group_if_not_exists()
            .auto_join_consumer_group()
            .polling_strategy(PollingStrategy::next())
            .poll_interval(IggyDuration::from(1_000))
            .build();
        member.init().await.unwrap();
        let shared = Arc::clone(&state);
        let consumer = tokio::spawn(async move {
            while let Some(received) = member.next().await {
                let id = received.unwrap().message.header.id;
                shared.lock().unwrap().consumed.insert(id);
            }
        });
        let producer = Producer {
            state,
            topic,
            partitions,
        };
        let record = site.get(primary, &format!("/streams/{STREAM}/topics/{topic}"));
        let session = DetachedSession::log_in(address, &[USER, PASSWORD]).unwrap();
        let (second, raw) = (producer.clone(), session.bind(address).unwrap());
        let producers = vec![
            tokio::spawn(producer.clone().run_v11(connect(address).await.unwrap())),
            tokio::task::spawn_blocking(move || second.run_v12(raw, &record)),
        ];
        let load = Self {
            producer,
            producers,
            consumer,
            consumer_client,
        };
        load.wait_for_more_sends();
        load
    }

    fn wait_for_more_sends(&self) {
        let count = || self.producer.state.lock().unwrap().acknowledged.len();
        let wanted = count() + 40;
        wait_until("more sends", LIMIT, || {
            assert!(
                !self.producers.iter().any(JoinHandle::is_finished),
                "a producer has failed"
            );
            (count() >= wanted)
                .then_some(())
                .ok_or_else(|| count().to_string())
        });
    }

    /// Sends a little more, and waits until the group has read every message.
    pub(super) async fn finish(mut self) -> Sent {
        self.wait_for_more_sends();
        let state = &self.producer.state;
        state.lock().unwrap().is_over = true;
        for producer in self.producers.drain(..) {
            producer.await.unwrap();
        }
        let unread = || {
            assert!(!self.consumer.is_finished(), "the consumer has failed");
            let state = state.lock().unwrap();
            let sent = state.acknowledged.iter().copied();
            Vec::from_iter(sent.filter(|it| !state.consumed.contains(&it.1)))
        };
        // The consumer polls the partitions in turn, which can take minutes on a busy machine.
        let mut count = unread().len();
        while count > 0 {
            count = wait_until("the group to read more", 5 * LIMIT, || match unread() {
                left if left.len() < count => Ok(left.len()),
                left => Err(format!("unread partitions and ids: {left:?}")),
            });
        }
        self.consumer.abort();
        end(&self.consumer_client).await;
        let state = state.lock().unwrap();
        let (count, [v11, v12], retries) = (state.acknowledged.len(), state.longest, state.retries);
        println!("{count} sends; longest: {v11:.1?} (0.11), {v12:.1?} (0.12, {retries} retries)");
        Sent {
            topic: self.producer.topic,
            partitions: self.producer.partitions,
            acknowledged: state.acknowledged.clone(),
        }
    }
}

/// A test that fails would otherwise wait for the blocking producer.
impl Drop for Load {
    fn drop(&mut self) {
        self.producer.state.clear_poison();
        self.producer.state.lock().unwrap().is_over = true;
    }
}

pub(super) struct Sent {
    topic: &'static str,
    partitions: u32,
    acknowledged: Vec<(u32, u128)>,
}

impl Sent {
    /// Each partition has its `earlier` messages, and then every acknowledged one once. Its offsets
    /// have no gap.
    pub(super) fn assert_stored(&self, site: &mut Site, earlier: usize) {
        let primary = site.cluster.primary();
        let mut client = site.cluster.raw(primary);
        for partition in 0..self.partitions {
            let stored = site.cluster.wait("a poll", |_| {
                let polled = client.poll(STREAM, self.topic, partition, 0, 1_000_000);
                polled.map(|it| it.messages).map_err(|it| it.to_string())
            });
            let offsets = stored.iter().map(|it| it.offset);
            assert!(offsets.eq(0..stored.len() as u64), "a gap in {partition}");
            let ids = stored.iter().map(|it| it.id);
            let (mut found, old): (Vec<_>, Vec<_>) = ids.partition(|id| *id >= FIRST_ID);
            let sent = self.acknowledged.iter().filter(|it| it.0 == partition);
            let mut sent = Vec::from_iter(sent.map(|it| it.1));
            found.sort_unstable();
            sent.sort_unstable();
            assert_eq!((old.len(), found), (earlier, sent), "partition {partition}");
        }
    }
}
