//! `disk-space`: the bytes that a single node stores for a JSON event, plain and compressed.

use std::cell::RefCell;
use std::io;
use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use serde_json::json;

use super::compression::{COMPRESS, wait_for_backlog};
use crate::fixture::cluster::Cluster;
use crate::fixture::events::Events;
use crate::fixture::files::{FIRST_PARTITION, bytes_below};
use crate::fixture::kafka::Kafka;
use crate::fixture::kafka_client::record_batch;
use crate::fixture::light::{Bodies, Connection, LightLoad};
use crate::fixture::nats::Nats;
use crate::fixture::{Setting, TOPIC};
use crate::report::{Report, per};
use crate::turns::{Bench, Contender, Rows, Turn};

/// Biplane and NATS leave their newest file plain, which so many messages make a small part.
const MESSAGES: u64 = 1_000_000;
/// Kafka compresses each batch as it arrives, so its figure does not depend on the number.
const KAFKA_MESSAGES: u64 = 50_000;
const PRODUCERS: u32 = 32;

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Row {
    /// events that are sent one at a time
    Single,
    /// the same with compression
    SingleCompressed,
    /// events in batches of 100
    Batches,
    /// the same with compression
    BatchesCompressed,
}

pub(super) fn run(bench: &mut Bench, rows: &Rows<Row>) {
    for (row, title) in rows.titled() {
        let (batch, rivals): (_, &[_]) = match row {
            Row::Single | Row::SingleCompressed => (1, &[Contender::Nats, Contender::Kafka]),
            Row::Batches | Row::BatchesCompressed => (100, &[Contender::Kafka]),
        };
        let case = Case {
            batch,
            compresses: matches!(row, Row::SingleCompressed | Row::BatchesCompressed),
        };
        bench.row(&title, 1, rivals, |turn| case.turn(turn).expect("a load"));
    }
}

struct Case {
    batch: usize,
    compresses: bool,
}

impl Case {
    fn turn(&self, turn: &Turn<'_>) -> io::Result<Report> {
        let events = RefCell::new(Events::new());
        let (messages, bytes) = match turn.contender {
            Contender::Nats => self.on_nats(turn, &events)?,
            Contender::Kafka => self.on_kafka(turn, &events)?,
            _ => self.on_biplane(turn, &events)?,
        };
        Ok(Report::default()
            .figure("bytes on disk for a message", per(bytes, messages))
            .figure("bytes of a payload", mean_payload_bytes())
            .figure("messages", messages as f64))
    }

    /// Sends at least so many messages, and returns their number.
    fn fill<'a>(
        &self,
        messages: u64,
        bodies: Bodies<'a>,
        connect: impl FnMut() -> Connection<'a>,
    ) -> io::Result<u64> {
        let batch = self.batch as u64;
        let mut load = LightLoad::start(PRODUCERS, 1, bodies, connect)?;
        load.send_until(|sends| sends * batch > messages)?;
        Ok(load.acknowledged * batch)
    }

    /// Like the two functions below, returns the messages and the bytes of their files.
    fn on_biplane(&self, turn: &Turn<'_>, events: &RefCell<Events>) -> io::Result<(u64, u64)> {
        let compresses = self.compresses && turn.contender == Contender::New;
        let mut setting = Setting::of(1);
        if compresses {
            setting.sections = COMPRESS.to_owned();
        }
        let mut cluster = Cluster::launch(turn, &setting);
        // NATS has files of about this size.
        let options = json!({ "options": { "segment_size": "8 MiB" } });
        cluster.create_topic_with(TOPIC, 1, &options);
        let body = |_| events.borrow_mut().body(self.batch);
        let connect = || Connection::Biplane(cluster.client());
        let messages = self.fill(turn.scaled(MESSAGES), &body, connect)?;
        if compresses {
            wait_for_backlog(&cluster);
        }
        // A stop writes what the node still has in memory.
        cluster.nodes.stop_all();
        let partition = cluster.nodes.data(0).join(FIRST_PARTITION);
        Ok((messages, bytes_below(&partition)))
    }

    fn on_nats(&self, turn: &Turn<'_>, events: &RefCell<Events>) -> io::Result<(u64, u64)> {
        /// NATS compresses a full file in the background, and does not tell when it has finished.
        const QUIET: Duration = Duration::from_secs(3);
        let mut nats = Nats::launch(&Setting::of(1), false);
        nats.create_stream(TOPIC, TOPIC, if self.compresses { "s2" } else { "none" });
        let subjects = [TOPIC.to_owned()];
        let body = |_| events.borrow_mut().payload().into();
        let connect = || Connection::Nats(nats.connect(0), &subjects);
        let messages = self.fill(turn.scaled(MESSAGES), &body, connect)?;
        loop {
            let bytes = bytes_below(&nats.processes.data(0));
            thread::sleep(QUIET);
            if bytes_below(&nats.processes.data(0)) == bytes {
                return Ok((messages, bytes));
            }
        }
    }

    /// The broker compresses each batch, and so stores what a producer with zstd would send.
    fn on_kafka(&self, turn: &Turn<'_>, events: &RefCell<Events>) -> io::Result<(u64, u64)> {
        let kafka = Kafka::launch(&Setting::of(1), false);
        let codec = if self.compresses { "zstd" } else { "producer" };
        kafka.create_topic(TOPIC, 1, &[("compression.type", codec)]);
        let payload = |_| events.borrow_mut().payload();
        let body = |_| record_batch((0..self.batch).map(payload));
        let connect = || Connection::Kafka(kafka.connect(), TOPIC);
        let messages = self.fill(turn.scaled(KAFKA_MESSAGES), &body, connect)?;
        Ok((messages, bytes_below(&kafka.folders(0, TOPIC)[0])))
    }
}

fn mean_payload_bytes() -> f64 {
    const SAMPLES: u64 = 10_000;
    let mut events = Events::new();
    let lengths = (0..SAMPLES).map(|_| events.payload().len() as u64);
    per(lengths.sum(), SAMPLES)
}
