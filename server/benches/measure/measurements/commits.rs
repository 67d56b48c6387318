//! `commits`: sends that wait for a sync, on the local disk and on a simulated cloud volume.

mod clients;
mod syncs;

use std::io;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum, value_parser};
use serde_json::json;

use super::small_sends::Publisher;
use crate::fixture::cluster::Cluster;
use crate::fixture::disk::CLOUD_VOLUME;
use crate::fixture::nats::Nats;
use crate::fixture::producer::{Batch, Producers};
use crate::fixture::sender::{self, Sender};
use crate::fixture::servers::Servers;
use crate::fixture::usage::{Usage, device_of};
use crate::fixture::{Setting, System as _, TOPIC};
use crate::load::Waits;
use crate::multiplexer::{Multiplexer, Producer};
use crate::report::{Report, Target, millis};
use crate::turns::{Bench, Contender, Rival, Turn, refuse, seconds, titled};
use clients::Consumer;

/// The default `partition.sync_delay`, so the measured time includes a whole round of write-back.
const SECONDS: u64 = 5;
/// The time in which a node finishes the write-back of its last sends.
const WRITE_BACK: Duration = Duration::from_secs(6);
/// The share of the old binary's rate below which a load counts as slower.
const UNCHANGED: f64 = 0.97;

#[derive(Args)]
pub(crate) struct Commits {
    rows: Vec<Row>,
    /// Where the nodes keep their data
    #[arg(long, value_delimiter = ',', default_value = "cloud,local")]
    disks: Vec<Storage>,
    /// Cluster sizes
    #[arg(long, value_delimiter = ',', default_value = "1")]
    #[arg(value_parser = value_parser!(u8).range(1..=5))]
    nodes: Vec<u8>,
    /// Seconds of load before the measured time
    #[arg(long, default_value = "1", value_parser = seconds)]
    warmup: Duration,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Row {
    /// one producer sends 100 B to 64 partitions in turn
    #[value(name = "1x64")]
    OneToMany,
    /// 64 producers send 100 B to 64 partitions in turn
    #[value(name = "64x64")]
    ManyToMany,
    /// 1x64 beside a consumer that stores its offset after each message
    #[value(name = "1x64-consumer")]
    OneBesideConsumer,
    /// 64x64 beside a consumer that stores its offset after each message
    #[value(name = "64x64-consumer")]
    ManyBesideConsumer,
    /// one producer sends 100 B to one partition
    #[value(name = "1x1")]
    OneToOne,
    /// 64 producers send 100 B to one partition
    #[value(name = "64x1")]
    ManyToOne,
    /// four producers send batches of 1 MB to four partitions
    Large,
    /// the nodes have no clients, after the warm-up of 64x64
    Idle,
}

impl Row {
    fn producers(self) -> Producers {
        let (count, partitions, batch) = match self {
            Self::OneToMany | Self::OneBesideConsumer => (1, 64, Batch::SMALL),
            Self::ManyToMany | Self::ManyBesideConsumer | Self::Idle => (64, 64, Batch::SMALL),
            Self::OneToOne => (1, 1, Batch::SMALL),
            Self::ManyToOne => (64, 1, Batch::SMALL),
            Self::Large => (4, 4, Batch::kilobytes(1_000)),
        };
        Producers::eager(count, partitions, batch)
    }

    fn has_consumer(self) -> bool {
        matches!(self, Self::OneBesideConsumer | Self::ManyBesideConsumer)
    }
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Storage {
    /// a cloud volume for each node, with 1 ms and 3,000 operations a second; needs root
    Cloud,
    /// the disk of TMPDIR
    Local,
}

impl Commits {
    pub(super) fn run(&self, bench: &mut Bench) {
        if self.disks.contains(&Storage::Cloud) && !rustix::process::geteuid().is_root() {
            refuse("cloud volumes need root; `--disks local` leaves them out");
        }
        if self.disks.contains(&Storage::Local) && device_of(&std::env::temp_dir()).is_none() {
            refuse("TMPDIR is not on a block device");
        }
        self.disks.iter().for_each(|storage| syncs::print(*storage));
        for &nodes in &self.nodes {
            for &storage in &self.disks {
                for (row, title) in titled(&self.rows) {
                    let case = Case {
                        row,
                        storage,
                        nodes: nodes.into(),
                        warmup: self.warmup,
                    };
                    let title = format!("{title}; {}; {nodes} node(s)", storage.name());
                    let rival = match row {
                        Row::Idle => Rival::None,
                        _ => Rival::SyncedNats,
                    };
                    bench.row(&title, 1, rival, |turn| match turn.is_of_nats() {
                        true => case.on_nats(turn).expect("a load on NATS"),
                        false => case.on_biplane(turn).expect("a load"),
                    });
                }
            }
        }
    }
}

impl Storage {
    fn name(self) -> &'static str {
        match self {
            Self::Cloud => "cloud volume",
            Self::Local => "local disk",
        }
    }
}

/// A row on one kind of storage.
struct Case {
    row: Row,
    storage: Storage,
    nodes: usize,
    warmup: Duration,
}

impl Case {
    fn setting(&self) -> Setting {
        Setting {
            disk_rate: (self.storage == Storage::Cloud).then_some(0),
            ..Setting::of(self.nodes)
        }
    }

    fn on_biplane(&self, turn: &Turn<'_>) -> io::Result<Report> {
        let producers = self.row.producers();
        let mut cluster = Cluster::launch(turn, &self.setting());
        let options = json!({ "options": {
            "durability": "persisted",
            "consumer_offset_durability": "persisted",
        } });
        cluster.create_topic_with(TOPIC, producers.partitions, &options);
        let body = |partition| sender::fixed_body(partition, producers.batch);
        let bodies = Vec::from_iter((0..producers.partitions).map(body));
        let body = |partition: usize| Rc::clone(&bodies[partition]);
        let connect = |_| Sender::new(cluster.client(), body);
        let senders = (0..producers.count).map(connect).collect();
        let load = Multiplexer::start(senders, producers.partitions as usize)?;
        let consume = || Consumer::of_biplane(cluster.client(), producers.partitions);
        let consumer = self.row.has_consumer().then(consume);
        self.measure(turn, &Servers::of_biplane(&cluster), load, consumer)
    }

    /// One stream has a subject in place of each partition.
    fn on_nats(&self, turn: &Turn<'_>) -> io::Result<Report> {
        let producers = self.row.producers();
        let mut nats = Nats::launch_with(&self.setting(), true);
        nats.create_stream(TOPIC, &format!("{TOPIC}.*"));
        let subjects =
            Vec::from_iter((0..producers.partitions).map(|at| format!("{TOPIC}.{at:03}")));
        let bytes = match self.row {
            Row::Large => producers.batch.bytes() as usize,
            _ => producers.batch.payload_bytes,
        };
        let connect = |_| Publisher::new(nats.connect(nats.primary()), &subjects, bytes);
        let publishers: io::Result<_> = (0..producers.count).map(connect).collect();
        let load = Multiplexer::start(publishers?, subjects.len())?;
        let consumer = self
            .row
            .has_consumer()
            .then(|| Consumer::of_nats(&mut nats));
        self.measure(turn, &Servers::of_nats(&nats), load, consumer)
    }

    fn measure(
        &self,
        turn: &Turn<'_>,
        servers: &Servers<'_>,
        mut load: Multiplexer<impl Producer>,
        consumer: Option<Consumer>,
    ) -> io::Result<Report> {
        servers.sync()?;
        servers.limit(CLOUD_VOLUME)?;
        load.run(Instant::now() + self.warmup, Duration::ZERO, |_, _| ())?;
        if self.row == Row::Idle {
            drop(load);
            return self.measure_idle(turn, servers);
        }
        let consumed = || consumer.as_ref().map(Consumer::messages);
        let (usage, device) = (Usage::of(&servers.pids), servers.device_writes());
        let (consumed_before, start) = (consumed(), Instant::now());
        let mut latencies = Vec::new();
        let end = start + turn.window(SECONDS);
        let client_cpu = load.run(end, Duration::ZERO, |sent, done| {
            latencies.push(done - sent.begun);
        })?;
        let seconds = start.elapsed().as_secs_f64();
        let (writes, bytes) = servers.device_writes_since(device);
        let consumed = consumed().zip(consumed_before);
        let consumer_rate = consumed.map(|(now, before)| (now - before) as f64 / seconds);
        let usage = Usage::of(&servers.pids).since(&usage);
        if let Some(consumer) = consumer {
            consumer.finish();
        }

        let sends = latencies.len() as f64;
        let waits = Waits::from_iter(latencies);
        let batch_bytes = self.row.producers().batch.bytes() as f64;
        let amplification = (self.row == Row::Large).then_some(bytes / sends / batch_bytes);
        let as_before = Target::AtMostOf(1.03, Contender::Old);
        let micros = |cpu_seconds: f64| cpu_seconds * 1e6 / sends;
        Ok(Report::default()
            .check(
                "sends a second",
                sends / seconds,
                Target::AtLeastOf(self.gain(), Contender::Old),
            )
            .figure("device writes for a send", writes / sends)
            .check("bytes written / acknowledged", amplification, as_before)
            .check("messages consumed a second", consumer_rate, Target::None)
            .figure("p50, ms", millis(waits.percentile(50)))
            .figure("p99, ms", millis(waits.percentile(99)))
            .figure(
                "CPU of the nodes for a send, µs",
                micros(usage.cpu_seconds()),
            )
            .figure(
                "CPU of the client for a send, µs",
                micros(client_cpu.as_secs_f64()),
            ))
    }

    fn measure_idle(&self, turn: &Turn<'_>, servers: &Servers<'_>) -> io::Result<Report> {
        let before = servers.device_writes();
        thread::sleep(WRITE_BACK);
        servers.sync()?;
        let (write_back, _) = servers.device_writes_since(before);

        let (usage, before) = (Usage::of(&servers.pids), servers.device_writes());
        thread::sleep(turn.window(SECONDS));
        let (writes, _) = servers.device_writes_since(before);
        let dirtied = Usage::of(&servers.pids).since(&usage).written as f64;
        // Other programs write to the local disk too.
        let target = match self.storage {
            Storage::Cloud => Target::AtMostOf(1.0, Contender::Old),
            Storage::Local => Target::None,
        };
        Ok(Report::default()
            .figure("device writes after the last send", write_back)
            .check("device writes while idle", writes, target)
            .check(
                "bytes written while idle",
                dirtied,
                Target::AtMostOf(1.0, Contender::Old),
            ))
    }

    /// The rate that is wanted, in multiples of that of 0.6.0, where each partition of a single
    /// node has syncs of its own.
    fn gain(&self) -> f64 {
        match (self.storage, self.row) {
            _ if self.nodes > 1 => UNCHANGED,
            (Storage::Cloud, Row::OneToMany | Row::OneBesideConsumer) => 2.5,
            (Storage::Cloud, Row::ManyToMany | Row::ManyBesideConsumer) => 5.0,
            (Storage::Local, Row::ManyToMany) => 1.5,
            _ => UNCHANGED,
        }
    }
}
