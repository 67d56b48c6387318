//! `brokers`: the loads of `small-sends`, and the same with batches, beside Kafka and NATS.
//!
//! A JVM needs long to compile Kafka's code. So a turn runs all loads, and Kafka keeps its
//! processes for them. The other systems get fresh nodes for each load.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;

use super::small_sends::{Case, PAYLOAD_BYTES, Row, row};
use crate::fixture::Setting;
use crate::fixture::kafka::Kafka;
use crate::fixture::kafka_client::{KafkaProducer, record_batch};
use crate::fixture::producer::Batch;
use crate::fixture::usage::Usage;
use crate::multiplexer::Multiplexer;
use crate::report::{Report, per};
use crate::turns::{Bench, Rival, Sizes, Turn, seconds};

const LOADS: [&str; 7] = [
    "1x1",
    "64x1",
    "64x64",
    "64x1000",
    "16x1x100",
    "64x64x100",
    "4x4x1000",
];
/// The JVMs count as warm once their compilers take less than this share of their CPU time.
const WARM_SHARE: f64 = 0.03;

#[derive(Args)]
pub(crate) struct Brokers {
    /// So many producers send to so many partitions, with so many messages in a send
    #[arg(value_name = "PRODUCERSxPARTITIONS[xBATCH]", value_parser = row)]
    #[arg(default_values = LOADS)]
    loads: Vec<Row>,
    #[command(flatten)]
    sizes: Sizes,
    /// Seconds of each load before its measured time
    #[arg(long, default_value = "3", value_parser = seconds)]
    warmup: Duration,
    /// The most seconds that Kafka's JVMs get to warm up before the first load
    #[arg(long, default_value = "240", value_parser = seconds)]
    jvm_warmup: Duration,
    /// Use `replicated` topics, which wait for no sync
    #[arg(long)]
    replicated: bool,
}

impl Brokers {
    pub(super) fn run(&self, bench: &mut Bench) {
        bench.print_probes();
        for nodes in self.sizes.each() {
            let title = format!("brokers; {nodes} node(s)");
            bench.row(&title, 3, Rival::BrokersBothWays, |turn| {
                self.turn(turn, nodes).expect("a load")
            });
        }
    }

    fn turn(&self, turn: &Turn<'_>, nodes: usize) -> io::Result<Report> {
        let launch = || Kafka::launch(&Setting::of(nodes), turn.rival_syncs());
        let kafka = turn.is_of_kafka().then(launch);
        let mut report = match &kafka {
            Some(kafka) => self.warm_up(kafka)?,
            None => Report::default(),
        };
        for (index, &row) in self.loads.iter().enumerate() {
            let case = Case {
                row,
                nodes,
                warmup: self.warmup,
                is_persisted: !self.replicated,
            };
            let figures = match &kafka {
                Some(kafka) => on_kafka(turn, &case, kafka, &format!("load{index}"))?,
                None if turn.is_of_nats() && row.batch > 1 => continue,
                None if turn.is_of_nats() => case.on_nats(turn)?,
                None => case.on_biplane(turn, &case.launch(turn)),
            };
            report = report.and(figures.of(&row.name()));
        }
        Ok(report)
    }

    /// Loads the brokers until they are warm. Only every 100th send is a batch, since minutes of
    /// batches would fill the disk.
    fn warm_up(&self, kafka: &Kafka) -> io::Result<Report> {
        const SLICE: Duration = Duration::from_secs(5);
        const TOPIC: &str = "warmup";
        const PRODUCERS: usize = 16;
        const PARTITIONS: usize = 4;
        const BATCH: usize = 100;
        kafka.create_topic(TOPIC, PARTITIONS, &[]);
        let (single, batch, sends) = (records(1), records(BATCH), Cell::new(0));
        let next = || match sends.replace(sends.get() + 1) % BATCH {
            0 => Rc::clone(&batch),
            _ => Rc::clone(&single),
        };
        let connect = |_| KafkaProducer::new(kafka.connect(), TOPIC, next);
        let mut load = Multiplexer::start((0..PRODUCERS).map(connect).collect(), PARTITIONS)?;
        let (start, mut is_warm) = (Instant::now(), false);
        while !is_warm && start.elapsed() < self.jvm_warmup {
            let before = Usage::of(&kafka.pids());
            let end = Instant::now() + SLICE.min(self.jvm_warmup);
            load.run(end, Duration::ZERO, |_, _| ())?;
            is_warm = compiler_share(kafka, &before) < WARM_SHARE;
        }
        let seconds = start.elapsed().as_secs_f64();
        let report = Report::default().figure("warm-up of the JVMs, s", seconds);
        kafka.delete_topic(TOPIC);
        Ok(match is_warm {
            true => report,
            false => report.remark("the JVMs were not warm yet; raise --jvm-warmup"),
        })
    }
}

fn on_kafka(turn: &Turn<'_>, case: &Case, kafka: &Kafka, topic: &str) -> io::Result<Report> {
    let row = case.row;
    kafka.create_topic(topic, row.partitions, &[]);
    let records = records(row.batch);
    let connect = |_| KafkaProducer::new(kafka.connect(), topic, || Rc::clone(&records));
    let mut load = Multiplexer::start((0..row.producers).map(connect).collect(), row.partitions)?;
    load.run(Instant::now() + case.warmup, Duration::ZERO, |_, _| ())?;
    let before = Usage::of(&kafka.pids());
    let (_, report) = case.measure(turn, &mut load, &kafka.pids())?;
    let report = report.figure(
        "share of the JVMs' compilers",
        compiler_share(kafka, &before),
    );
    kafka.check_in_sync(topic)?;
    kafka.delete_topic(topic);
    Ok(report)
}

/// The share of the JVMs' CPU time since `before` that their compiler threads have taken.
fn compiler_share(kafka: &Kafka, before: &Usage) -> f64 {
    let threads = Usage::of(&kafka.pids()).since(before).cpu_nanos;
    let compilers = threads.iter().filter(|(name, _)| name.contains("Compiler"));
    per(
        compilers.map(|(_, nanos)| nanos).sum(),
        threads.values().sum(),
    )
}

fn records(count: usize) -> Rc<[u8]> {
    let batch = Batch {
        messages: count as u32,
        payload_bytes: PAYLOAD_BYTES,
    };
    record_batch(&Vec::from_iter(batch.payloads(0)))
}
