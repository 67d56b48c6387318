//! `interfaces`: one client with one request in flight reaches a `persisted` topic in each way that
//! a user has.

use std::fs;
use std::time::Duration;

use clap::ValueEnum;
use iggy::prelude::{
    Consumer, ConsumerOffsetClient as _, MessageClient as _, Partitioning, PollingStrategy,
};

use crate::fixture::cluster::{Cluster, durability};
use crate::fixture::official::{self, Transport};
use crate::fixture::producer::Batch;
use crate::fixture::{STREAM, Setting};
use crate::load::{block_on, timed};
use crate::report::Report;
use crate::support::deployment::Listener;
use crate::support::sdk::named;
use crate::turns::{Bench, SizedRows, Turn};

/// The first is the measure of all other ways.
const TRANSPORTS: [(&str, Transport); 4] = [
    ("TCP", Transport::Tcp),
    ("WebSocket", Transport::WebSocket),
    ("QUIC", Transport::Quic),
    ("HTTP", Transport::Http),
];

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Row {
    /// 3,000 requests of 1 x 100 B
    Small,
    /// 150 requests of 1,000 x 1,000 B
    Large,
}

pub(super) fn run(bench: &mut Bench, rows: &SizedRows<Row>) {
    for (row, nodes, title) in rows.titled() {
        bench.row(&title, 3, &[], |turn| Case::launch(turn, row, nodes).run());
    }
}

struct Case<'a> {
    turn: &'a Turn<'a>,
    cluster: Cluster,
    requests: u64,
    batch: Batch,
}

impl<'a> Case<'a> {
    fn launch(turn: &'a Turn<'a>, row: Row, nodes: usize) -> Self {
        let (requests, batch) = match row {
            Row::Small => (3000, Batch::SMALL),
            Row::Large => (150, Batch::new(1000, 1000)),
        };
        let setting = Setting {
            listeners: Listener::ALL,
            ..Setting::of(nodes)
        };
        Self {
            turn,
            cluster: Cluster::launch(turn, &setting),
            requests: turn.scaled(requests),
            batch,
        }
    }

    fn run(mut self) -> Report {
        let mut rates = Vec::from(TRANSPORTS.map(|(name, it)| (name, self.send(name, it))));
        rates.extend([
            ("protocol 0.12", self.send_with_protocol_0_12()),
            ("produce", self.produce("lines")),
            ("topic copy", self.copy("lines")),
            ("poll and store", self.consume("TCP")),
        ]);
        let add = |report: Report, &(name, rate): &(&str, f64)| {
            let report = report.figure(&format!("{name}: messages a second"), rate);
            report.figure(&format!("{name}: of TCP"), rate / rates[0].1)
        };
        rates.iter().fold(Report::default(), add)
    }

    fn rate(&self, time: Duration) -> f64 {
        (self.requests * u64::from(self.batch.messages)) as f64 / time.as_secs_f64()
    }

    fn create(&mut self, topic: &str) {
        self.cluster.create_topic_with(topic, 1, &durability(true));
    }

    fn send(&mut self, topic: &str, transport: Transport) -> f64 {
        self.create(topic);
        let client = official::connect(transport, transport.address(&self.cluster));
        let (stream, topic, to) = (named(STREAM), named(topic), Partitioning::partition_id(0));
        let mut batch = official::messages(self.batch.messages, self.batch.payload_bytes);
        let mut send = || {
            block_on(client.send_messages(&stream, &topic, &to, &mut batch)).expect("a send");
        };
        // The first send creates the partition's files.
        send();
        self.rate(timed(|| (0..self.requests).for_each(|_| send())))
    }

    /// Polls a batch, and awaits the store of its last offset.
    fn consume(&self, topic: &str) -> f64 {
        let client = official::connect(Transport::Tcp, Transport::Tcp.address(&self.cluster));
        let (stream, topic, consumer) = (named(STREAM), named(topic), Consumer::default());
        let (next, count, at) = (PollingStrategy::next(), self.batch.messages, Some(0));
        let consume = |_| {
            let poll = client.poll_messages(&stream, &topic, at, &consumer, &next, count, false);
            let messages = block_on(poll).expect("a poll").messages;
            assert_eq!(messages.len(), count as usize);
            let last = messages[messages.len() - 1].header.offset;
            let store = client.store_consumer_offset(&consumer, &stream, &topic, at, last);
            block_on(store).expect("a stored offset");
        };
        self.rate(timed(|| (0..self.requests).for_each(consume)))
    }

    /// The official client of 0.12 cannot be linked beside that of 0.11, so `biplane bench` sends.
    fn send_with_protocol_0_12(&self) -> f64 {
        let (batch, size) = (self.batch.messages, self.batch.payload_bytes);
        let options =
            format!("--protocol 0.12 --durability persisted --keep --batch {batch} --size {size}");
        let second = Duration::from_secs(1);
        self.cluster.produce_rate(self.turn, second, &options) * 1e6 / size as f64
    }

    fn produce(&mut self, topic: &str) -> f64 {
        self.create(topic);
        let line = "x".repeat(self.batch.payload_bytes) + "\n";
        let (batch, file) = (self.batch.messages, self.cluster.nodes.folder().join(topic));
        fs::write(&file, line.repeat(self.requests as usize * batch as usize)).expect("a file");
        let words = format!("produce {STREAM} {topic} --batch {batch} --file {topic}");
        self.rate_of_command(&words)
    }

    fn copy(&self, topic: &str) -> f64 {
        let words = format!("topic copy {STREAM} {topic} {STREAM} copied");
        self.rate_of_command(&words)
    }

    fn rate_of_command(&self, words: &str) -> f64 {
        let program = self.turn.program();
        self.rate(timed(|| drop(self.cluster.command(&program, words))))
    }
}
