//! How each system takes a load.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::workload::{Variant, Workload};
use super::{Case, Method, figures};
use crate::fixture::cluster::{Cluster, durability};
use crate::fixture::kafka::{Kafka, compiler_share};
use crate::fixture::kafka_client::record_batch;
use crate::fixture::light::{Connection, LightLoad};
use crate::fixture::nats::Nats;
use crate::fixture::producer::Batch;
use crate::fixture::{STREAM, System as _, TOPIC};
use crate::load::{Blocking, Load, Outcome, Pace, Setback};
use crate::report::{Report, Target};
use crate::support::Random;
use crate::support::deployment::LOG_FILES;
use crate::support::raw_client::RawClient;

pub(super) fn on_biplane(case: &Case<'_>, load: &Workload) -> io::Result<Report> {
    if case.method == Method::Light {
        return through_command(case, load);
    }
    let mut cluster = Cluster::launch(case.turn, &case.setting());
    let mut settings = durability(case.is_persisted);
    if case.is_persisted {
        settings["options"]["consumer_offset_durability"] = "persisted".into();
    }
    cluster.create_topic_with(TOPIC, load.partitions, &settings);
    let body = |partition| Rc::<[u8]>::from(load.batch.body(TOPIC, partition, 0));
    let bodies = Vec::from_iter((0..load.partitions).map(body));
    let body = |partition: usize| Rc::clone(&bodies[partition]);
    let connect = || Connection::Biplane(cluster.client());
    let mut light = LightLoad::start(load.producers, load.partitions, &body, connect)?;
    let consumer = match load.variant {
        Variant::Plain => None,
        Variant::Consumer => Some(biplane_consumer(cluster.client(), load.partitions)),
        Variant::Idle => return figures::idle(case, &cluster.servers(), light),
    };
    figures::measure(case, load, &cluster.servers(), &mut light, consumer)
}

/// The new binary's command is the client of both binaries.
fn through_command(case: &Case<'_>, load: &Workload) -> io::Result<Report> {
    let mut setting = case.setting();
    setting.sections = LOG_FILES.to_owned();
    let cluster = Cluster::launch(case.turn, &setting);
    figures::prepare(case, &cluster.servers())?;
    let window = figures::window(case).as_secs_f64();
    let pids = Vec::from_iter(cluster.pids().iter().map(|pid| format!("--pids={pid}")));
    let options = format!(
        "--light --keep --producers={} --partitions={} --batch={} --size={} --seconds={window} \
         --warmup={} --durability={} {}",
        load.producers,
        load.partitions,
        load.batch.messages,
        load.batch.payload_bytes,
        case.warmup.as_secs_f64(),
        if case.is_persisted {
            "persisted"
        } else {
            "replicated"
        },
        pids.join(" "),
    );
    let json = cluster.bench_produce(&case.turn.new_program(), &options);
    let number = |value: &Value| value.as_f64().expect("a figure");
    let waits = ["p50", "p99", "max"].map(|key| number(&json["produce"]["latency"][key]) / 1e3);
    let nodes = json["nodes"].as_array().into_iter().flatten();
    let cpu = [
        nodes.map(|node| number(&node["cpu_seconds"])).sum(),
        number(&json["light_client_cpu_seconds"]),
    ];
    let sends = number(&json["produce"]["requests"]);
    Ok(figures::rate(case, load, sends, window, waits, cpu).and(work(&cluster)))
}

/// The nodes' counters for each send, over the whole turn with its warm-up.
fn work(cluster: &Cluster) -> Report {
    let sends = cluster.total("biplane_topic_sent_messages_total", &[]);
    let counters: [(_, _, &[_]); 3] = [
        ("frames", "biplane_link_frames_total", &["\"sent\""]),
        ("group visits", "biplane_partition_visits_total", &[]),
        ("settles", "biplane_partition_settles_total", &[]),
    ];
    let add = |report: Report, (what, name, labels)| {
        let value = cluster.total(name, labels).zip(sends).map(|(a, b)| a / b);
        report.check(&format!("{what} for a send"), value, Target::None)
    };
    counters.into_iter().fold(Report::default(), add)
}

/// One stream has a subject in place of each partition, and a batch is one message.
pub(super) fn on_nats(case: &Case<'_>, load: &Workload) -> io::Result<Report> {
    let mut nats = Nats::launch(&case.setting(), case.turn.rival_syncs());
    nats.create_stream(TOPIC, &format!("{TOPIC}.*"), "none");
    let subjects = Vec::from_iter((0..load.partitions).map(|at| format!("{TOPIC}.{at:03}")));
    let payload = Rc::<[u8]>::from(Random::new(1).bytes(load.batch.payload() as usize));
    let body = |_| Rc::clone(&payload);
    let connect = || Connection::Nats(nats.connect(nats.primary()), &subjects);
    let mut light = LightLoad::start(load.producers, load.partitions, &body, connect)?;
    let consumer = (load.variant == Variant::Consumer).then(|| nats_consumer(&mut nats));
    let report = figures::measure(case, load, &nats.processes.servers(), &mut light, consumer)?;
    if case.method == Method::Light {
        let stored = nats.stored(nats.primary());
        assert_eq!(stored, Some(light.acknowledged), "stored and counted");
    }
    Ok(report)
}

/// Reads the partitions in turn, as the producers fill them, and awaits each offset store.
fn biplane_consumer(mut client: RawClient, partitions: u32) -> Load {
    consumer(move |number| {
        let partition = (number % u64::from(partitions)) as u32;
        let offset = number / u64::from(partitions);
        let polled = client.poll(STREAM, TOPIC, partition, offset, 1);
        if polled.expect("a poll").messages.is_empty() {
            return Err(Setback::Refused);
        }
        let stored = client.store_offset(STREAM, TOPIC, partition, offset);
        stored.expect("a stored offset");
        Ok(())
    })
}

/// The server stores the position of this pull consumer as it delivers.
fn nats_consumer(nats: &mut Nats) -> Load {
    let leader = nats.create_consumer(TOPIC, "reader", true);
    let mut client = nats.connect(leader);
    consumer(move |_| {
        let mut outcome = Err(Setback::Refused);
        let pulled = client.pull("reader", 1, |_| outcome = Ok(()));
        pulled.expect("a pull");
        outcome
    })
}

/// Each request consumes one message. An empty poll counts as a refusal.
fn consumer(consume: impl FnMut(u64) -> Outcome + Send + 'static) -> Load {
    let client: Blocking = Box::new(consume);
    Load::start(vec![client], Pace::Polling(Duration::from_millis(1)))
}

pub(super) fn on_kafka(
    case: &Case<'_>,
    load: &Workload,
    kafka: &Kafka,
    topic: &str,
) -> io::Result<Report> {
    kafka.create_topic(topic, load.partitions, &[]);
    let records = record_batch(load.batch.payloads(0));
    let body = |_| Rc::clone(&records);
    let connect = || Connection::Kafka(kafka.connect(), topic);
    let mut light = LightLoad::start(load.producers, load.partitions, &body, connect)?;
    let report = figures::measure(case, load, &kafka.processes.servers(), &mut light, None)?;
    if case.jvm_warmup.is_some() {
        kafka.check_in_sync(topic)?;
        kafka.delete_topic(topic);
    }
    Ok(report)
}

/// Loads the brokers until they are warm. Only every 100th send is a batch, since minutes of
/// batches would fill the disk.
pub(super) fn warm_up_jvms(kafka: &Kafka, limit: Duration) -> io::Result<Report> {
    /// The JVMs count as warm once their compilers take less than this share of their CPU time.
    const WARM_SHARE: f64 = 0.03;
    const SLICE: Duration = Duration::from_secs(5);
    const TOPIC: &str = "warmup";
    const PARTITIONS: u32 = 4;
    kafka.create_topic(TOPIC, PARTITIONS, &[]);
    let [single, batch] = [1, 100].map(|count| record_batch(Batch::new(count, 100).payloads(0)));
    let sends = Cell::new(0);
    let body = |_| match sends.replace(sends.get() + 1) % 100 {
        0 => Rc::clone(&batch),
        _ => Rc::clone(&single),
    };
    let connect = || Connection::Kafka(kafka.connect(), TOPIC);
    let mut light = LightLoad::start(16, PARTITIONS, &body, connect)?;
    let (pids, start, mut is_warm) = (kafka.processes.servers().pids, Instant::now(), false);
    while !is_warm && start.elapsed() < limit {
        let slice = light.time(SLICE.min(limit), Duration::ZERO, &pids)?;
        is_warm = compiler_share(&slice.servers) < WARM_SHARE;
    }
    let report = Report::default().figure("warm-up of the JVMs, s", start.elapsed().as_secs_f64());
    kafka.delete_topic(TOPIC);
    Ok(match is_warm {
        true => report,
        false => report.remark("the JVMs were not warm yet; raise --jvm-warmup"),
    })
}
