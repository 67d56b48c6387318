//! `volume`: how much of a slow volume's rate becomes payload.

use std::io;
use std::rc::Rc;
use std::time::Instant;

use clap::{Args, ValueEnum};
use serde_json::json;

use super::small_sends::Publisher;
use crate::fixture::cluster::Cluster;
use crate::fixture::disk::SLOW_VOLUME;
use crate::fixture::kafka::Kafka;
use crate::fixture::kafka_client::{KafkaProducer, record_batch};
use crate::fixture::nats::Nats;
use crate::fixture::producer::{Batch, Producers};
use crate::fixture::sender::{self, Sender};
use crate::fixture::servers::Servers;
use crate::fixture::{MB, Setting, System as _, TOPIC};
use crate::multiplexer::{Multiplexer, Producer};
use crate::report::{Report, Target};
use crate::turns::{Bench, Rival, Sizes, Turn, titled};

/// A fixed amount, because a system without syncs would fill the page cache in a fixed time.
const PAYLOAD: u64 = 200 * MB;
const MESSAGE_BYTES: usize = 1000;

#[derive(Args)]
pub(crate) struct Volume {
    /// All by default
    rows: Vec<Row>,
    #[command(flatten)]
    sizes: Sizes,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Row {
    /// 16 producers send batches of 10 kB
    #[value(name = "10kB")]
    Small,
    /// 16 producers send batches of 50 kB
    #[value(name = "50kB")]
    Medium,
    /// 4 producers send batches of 1 MB
    #[value(name = "1MB")]
    Large,
}

impl Row {
    fn producers(self) -> Producers {
        let (count, messages) = match self {
            Self::Small => (16, 10),
            Self::Medium => (16, 50),
            Self::Large => (4, 1000),
        };
        let batch = Batch {
            messages,
            payload_bytes: MESSAGE_BYTES,
        };
        Producers::eager(count, count, batch)
    }

    fn send_bytes(self) -> usize {
        self.producers().batch.messages as usize * MESSAGE_BYTES
    }
}

impl Volume {
    pub(super) fn run(&self, bench: &mut Bench) {
        for nodes in self.sizes.each() {
            for (row, title) in titled(&self.rows) {
                let title = format!("{title}; {nodes} node(s)");
                bench.row(&title, 1, Rival::BrokersBothWays, |turn| {
                    Case { turn, row, nodes }.run().expect("a load")
                });
            }
        }
    }
}

struct Case<'a> {
    turn: &'a Turn<'a>,
    row: Row,
    nodes: usize,
}

impl Case<'_> {
    fn run(&self) -> io::Result<Report> {
        let setting = Setting {
            disk_rate: Some(0),
            ..Setting::of(self.nodes)
        };
        let (count, batch) = (self.row.producers().count, self.row.producers().batch);
        if self.turn.is_of_nats() {
            let mut nats = Nats::launch_with(&setting, self.turn.rival_syncs());
            nats.create_stream(TOPIC, &format!("{TOPIC}.*"));
            let subjects = Vec::from_iter((0..count).map(|at| format!("{TOPIC}.{at:03}")));
            let bytes = self.row.send_bytes();
            let connect = |_| Publisher::new(nats.connect(nats.primary()), &subjects, bytes);
            let publishers: io::Result<_> = (0..count).map(connect).collect();
            self.measure(&Servers::of_nats(&nats), publishers?)
        } else if self.turn.is_of_kafka() {
            let kafka = Kafka::launch(&setting, self.turn.rival_syncs());
            kafka.create_topic(TOPIC, count as usize, &[]);
            let records = record_batch(&Vec::from_iter(batch.payloads(0)));
            let connect = |_| KafkaProducer::new(kafka.connect(), TOPIC, || Rc::clone(&records));
            let producers = (0..count).map(connect).collect();
            self.measure(&Servers::of_kafka(&kafka), producers)
        } else {
            let mut cluster = Cluster::launch(self.turn, &setting);
            let options = json!({ "options": { "durability": "persisted" } });
            cluster.create_topic_with(TOPIC, count, &options);
            let bodies = Vec::from_iter((0..count).map(|at| sender::fixed_body(at, batch)));
            let body = |partition: usize| Rc::clone(&bodies[partition]);
            let connect = |_| Sender::new(cluster.client(), body);
            let senders = (0..count).map(connect).collect();
            self.measure(&Servers::of_biplane(&cluster), senders)
        }
    }

    fn measure(&self, servers: &Servers<'_>, producers: Vec<impl Producer>) -> io::Result<Report> {
        let partitions = producers.len();
        let mut load = Multiplexer::start(producers, partitions)?;
        servers.sync()?;
        servers.limit(SLOW_VOLUME)?;
        let (device, start) = (servers.device_writes(), Instant::now());
        let sends = self.turn.scaled(PAYLOAD) as usize / self.row.send_bytes();
        load.run_sends(sends)?;
        let acknowledged = start.elapsed();
        servers.sync()?;
        let synced = start.elapsed();
        let (writes, bytes) = servers.device_writes_since(device);

        let payload = (sends * self.row.send_bytes()) as f64;
        let [acknowledged, synced] = [acknowledged, synced]
            .map(|time| payload / time.as_secs_f64() / SLOW_VOLUME.bytes_per_second as f64);
        let target = match (self.row, self.nodes) {
            (Row::Large, 2..) => Target::AtLeast(0.74),
            _ => Target::NO_SLOWER,
        };
        Ok(Report::default()
            .check("share of the volume, until synced", synced, target)
            .figure("share of the volume, until acknowledged", acknowledged)
            .figure("bytes written / payload", bytes / payload)
            .figure("device writes for a send", writes / sends as f64))
    }
}
