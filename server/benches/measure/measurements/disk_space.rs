//! `disk-space`: the bytes that a single node stores for a JSON event, plain and compressed.

use std::cell::RefCell;
use std::io;
use std::os::fd::RawFd;
use std::thread;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::json;

use super::compression::{COMPRESS, wait_for_backlog};
use crate::fixture::cluster::Cluster;
use crate::fixture::events::Events;
use crate::fixture::files::{FIRST_PARTITION, bytes_below};
use crate::fixture::kafka::Kafka;
use crate::fixture::kafka_client::{KafkaProducer, record_batch};
use crate::fixture::nats::Nats;
use crate::fixture::nats_client::NatsClient;
use crate::fixture::sender::{Sender, send_until};
use crate::fixture::{Setting, TOPIC};
use crate::multiplexer::{Answer, Multiplexer, Producer};
use crate::report::{Report, per};
use crate::turns::{Bench, Contender, Rival, Turn, titled};

/// Biplane and NATS leave their newest file plain, which so many messages make a small part.
const MESSAGES: u64 = 1_000_000;
/// Kafka compresses each batch as it arrives, so its figure does not depend on the number.
const KAFKA_MESSAGES: u64 = 50_000;
const PRODUCERS: usize = 32;

#[derive(Args)]
pub(crate) struct DiskSpace {
    /// All by default
    rows: Vec<Row>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Row {
    /// events that are sent one at a time
    Single,
    /// the same with compression
    SingleCompressed,
    /// events in batches of 100
    Batches,
    /// the same with compression
    BatchesCompressed,
}

impl DiskSpace {
    pub(super) fn run(&self, bench: &mut Bench) {
        for (row, title) in titled(&self.rows) {
            let (batch, rival) = match row {
                Row::Single | Row::SingleCompressed => (1, Rival::NatsAndKafka),
                Row::Batches | Row::BatchesCompressed => (100, Rival::Kafka),
            };
            let case = Case {
                batch,
                compresses: matches!(row, Row::SingleCompressed | Row::BatchesCompressed),
            };
            bench.row(&title, 1, rival, |turn| case.turn(turn).expect("a load"));
        }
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
    fn fill(&self, producers: Vec<impl Producer>, messages: u64) -> io::Result<u64> {
        let batch = self.batch as u64;
        let mut load = Multiplexer::start(producers, 1)?;
        let sends = send_until(&mut load, |sends| sends.acknowledged * batch >= messages)?;
        // The start has made one send too.
        Ok((sends.acknowledged + 1) * batch)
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
        let connect = |_| Sender::new(cluster.client(), body);
        let messages = self.fill((0..PRODUCERS).map(connect).collect(), turn.scaled(MESSAGES))?;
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
        let mut nats = Nats::launch(&Setting::of(1));
        nats.create_stream_with(TOPIC, TOPIC, if self.compresses { "s2" } else { "none" });
        let connect = |_| {
            let mut client = nats.connect(0);
            // This also reads the server's INFO line, which the loop would take for an answer.
            client.request("$JS.API.INFO", b"")?;
            Ok(EventPublisher { client, events })
        };
        let publishers: io::Result<_> = (0..PRODUCERS).map(connect).collect();
        let messages = self.fill(publishers?, turn.scaled(MESSAGES))?;
        loop {
            let bytes = bytes_below(&nats.data(0));
            thread::sleep(QUIET);
            if bytes_below(&nats.data(0)) == bytes {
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
        let records = || record_batch(&Vec::from_iter((0..self.batch).map(payload)));
        let connect = |_| KafkaProducer::new(kafka.connect(), TOPIC, records);
        let producers = (0..PRODUCERS).map(connect).collect();
        let messages = self.fill(producers, turn.scaled(KAFKA_MESSAGES))?;
        Ok((messages, bytes_below(&kafka.folders(0, TOPIC)[0])))
    }
}

fn mean_payload_bytes() -> f64 {
    const SAMPLES: u64 = 10_000;
    let mut events = Events::new();
    let lengths = (0..SAMPLES).map(|_| events.payload().len() as u64);
    per(lengths.sum(), SAMPLES)
}

/// A producer of NATS.
struct EventPublisher<'a> {
    client: NatsClient,
    events: &'a RefCell<Events>,
}

impl Producer for EventPublisher<'_> {
    fn socket(&self) -> RawFd {
        self.client.socket()
    }

    fn send(&mut self, _partition: usize) -> io::Result<()> {
        let payload = self.events.borrow_mut().payload();
        self.client.post(&self.client.frame(TOPIC, &payload))
    }

    fn answer(&mut self) -> io::Result<Answer> {
        self.client.acknowledgement()?;
        Ok(Answer::Acknowledged)
    }
}
