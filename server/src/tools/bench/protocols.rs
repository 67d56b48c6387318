//! `biplane bench protocols`: client protocol 0.12 against 0.11, by turns on one cluster.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use super::BenchError;
use super::calls::{self, Destination, Reader};
use super::cluster::Cluster;
use super::connection::Connection;
use super::load::{is_transient, repeat};
use super::options::{ClusterArgs, Workload, parse_seconds};
use super::output::Output;
use super::record::Record;
use super::results::Report;
use super::scaling::{Line, USER, primary, push, show};
use super::transport::{Protocol, Transport};
use crate::driver::limits::descriptors;
use crate::driver::os::clock::wall_micros;

const LOADS: [(&str, Workload, &str); 3] = [
    (
        "4 producers, 1,000 x 1,000 B",
        Workload::Produce,
        "--producers 4",
    ),
    (
        "8 producers, 1 x 100 B",
        Workload::Produce,
        "--producers 8 --batch 1 --size 100",
    ),
    (
        "4 consumers catching up",
        Workload::Consume,
        "--consumers 4",
    ),
];
const IDLE_STREAM: &str = "bench-idle";
const CONSUMERS_PER_PARTITION: u32 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Args)]
pub(in crate::tools) struct ProtocolsArgs {
    /// How often each load runs in each protocol; the median ratio counts
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=99))]
    repetitions: u32,
    /// Measured time of each load in seconds
    #[arg(long, default_value_t = 1.0, value_parser = parse_seconds)]
    seconds: f64,
    /// Megabytes of payload that each consumer catches up on
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    fill: u32,
    /// Consumers that find no messages, each on a connection of its own
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=4000))]
    idle_consumers: u32,
    /// Seconds that their reads wait, and for which they are measured; the official client's is 5
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=20))]
    wait: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs everything, and prints what was measured even if a later load fails.
pub(super) fn run(args: &ProtocolsArgs, output: Output<'_>) -> Result<(), BenchError> {
    // This raises the limit of open files for the idle consumers. One that stays low fails them.
    let _ = descriptors::Plan::of_process(1);
    let cluster = Cluster::start(&args.cluster, &[])?;
    let mut lines = Vec::new();
    let outcome = (1..=args.repetitions)
        .try_for_each(|round| compare(args, &cluster, round, &mut lines))
        .and_then(|()| idle(args, &cluster, &mut lines));
    let shown = show(lines, output);
    outcome.and(shown)
}

fn compare(
    args: &ProtocolsArgs,
    cluster: &Cluster,
    round: u32,
    lines: &mut Vec<Line>,
) -> Result<(), BenchError> {
    let measure = |protocol, workload, load_flags| {
        eprintln!(
            "round {round} of {}: {protocol:?} {load_flags}",
            args.repetitions
        );
        let mut load = cluster.load(workload, load_flags, args.seconds)?;
        (load.args.no_probes, load.args.fill) = (true, args.fill);
        load.args.warmup = args.seconds / 4.0;
        super::measure(load, &Transport::plain(protocol))
    };
    let report = measure(
        Protocol::V12,
        Workload::Latency,
        "--batch 10 --size 100 --rate 1",
    )?;
    if let (Some(send), Some(arrival)) = (report.produce, report.consume) {
        let (send, arrival) = (send.latency.p99, arrival.latency.p99);
        push(lines, "waiting consumer: send to arrival, p99, us", arrival);
        push(
            lines,
            "waiting consumer: that / the send's p99 (target <= 3)",
            arrival / send,
        );
    }
    let rate = |it: Report| {
        it.produce
            .or(it.consume)
            .map_or(0.0, |it| it.megabytes_per_second)
    };
    for (name, workload, load_flags) in LOADS {
        // A load inherits caches and unwritten pages from the one before, so the order alternates.
        let mut turns = [Protocol::V11, Protocol::V12];
        turns.rotate_left(round as usize % 2);
        let mut rates = [0.0; 2];
        for protocol in turns {
            rates[protocol as usize] = rate(measure(protocol, workload, load_flags)?);
        }
        let [old, new] = rates;
        push(lines, &format!("{name}: 0.12, MB/s"), new);
        push(
            lines,
            &format!("{name}: 0.12 / 0.11 (target >= 0.9)"),
            new / old,
        );
    }
    Ok(())
}

/// What the same consumers cost the nodes when they poll, and when they wait.
fn idle(args: &ProtocolsArgs, cluster: &Cluster, lines: &mut Vec<Line>) -> Result<(), BenchError> {
    let name = format!("{} idle consumers", args.idle_consumers);
    eprintln!("{name}");
    let mut consumers = idle_consumers(cluster, args.idle_consumers)?;
    let time = Duration::from_secs(args.wait);
    let mut cost = |how, wait| {
        let (cores, reads) = idle_cost(cluster, &mut consumers, time, wait)?;
        push(lines, &format!("{name} {how}: reads/s"), reads);
        push(
            lines,
            &format!("{name} {how}: % of a core, all nodes"),
            cores * 100.0,
        );
        Ok::<_, BenchError>(cores)
    };
    let polling = cost("polling every 10 ms", None)?;
    let waiting = cost("waiting", Some(time))?;
    push(
        lines,
        &format!("{name}: CPU waiting / polling (target <= 0.2)"),
        waiting / polling,
    );
    Ok(())
}

type Consumer = (Connection, Reader<'static>);

/// Consumers of partitions that hold one message each.
fn idle_consumers(cluster: &Cluster, count: u32) -> Result<Vec<Consumer>, BenchError> {
    let (transport, address) = (Transport::plain(Protocol::V12), primary(cluster)?);
    let mut control = Connection::login(&transport, address, USER, USER)?;
    let load_flags = format!("--partitions {}", count.div_ceil(CONSUMERS_PER_PARTITION));
    calls::create(
        &mut control,
        IDLE_STREAM,
        &cluster.load(Workload::Consume, &load_flags, 0.0)?,
    )?;
    let token = calls::create_token(&mut control, IDLE_STREAM)?;
    let batch = calls::batch(&[7; 100], 1, wall_micros())?;
    let unused = &mut Record::new(Duration::ZERO);
    let connect = |index: u32| {
        let partition = index / CONSUMERS_PER_PARTITION;
        let mut connection = repeat(unused, || {
            Connection::login_with(&transport, address, &token)
        })?;
        repeat(unused, || {
            calls::route(&mut connection, IDLE_STREAM, partition)
        })?;
        if index.is_multiple_of(CONSUMERS_PER_PARTITION) {
            let destination = Destination::new(IDLE_STREAM, partition, 1)?;
            repeat(unused, || {
                calls::send(&mut connection, &destination, &batch)
            })?;
        }
        Ok((connection, Reader::new(IDLE_STREAM, partition, 1000)?))
    };
    (0..count).map(connect).collect()
}

/// The cores that the nodes use during `time`, and the reads that they answer in a second.
fn idle_cost(
    cluster: &Cluster,
    consumers: &mut [Consumer],
    time: Duration,
    wait: Option<Duration>,
) -> Result<(f64, f64), BenchError> {
    let (period, count) = (wait.unwrap_or(POLL_INTERVAL), consumers.len() as u32);
    let sleep_until = |at: Instant| thread::sleep(at.saturating_duration_since(Instant::now()));
    // The threads get time to start. Their reads are then spread evenly over the period.
    let start = Instant::now() + Duration::from_millis(count.into());
    let (from, until) = (start + period, start + period + time);
    let reads = AtomicU64::new(0);
    let consume = |index: u32, (connection, reader): &mut Consumer| {
        let mut due = start + period * index / count;
        while due < until {
            sleep_until(due);
            let read = match wait {
                Some(wait) => reader.read(connection, 1, wait),
                None => reader.poll(connection, 1),
            };
            match read {
                Ok(_) => _ = reads.fetch_add(1, Ordering::Relaxed),
                Err(BenchError::Status(code)) if is_transient(code) => {}
                Err(error) => return Err(error),
            }
            due = (due + period).max(Instant::now());
        }
        Ok(())
    };
    let sample = |at| {
        sleep_until(at);
        cluster
            .cpu_seconds()
            .map(|cpu| (cpu, reads.load(Ordering::Relaxed), Instant::now()))
    };
    thread::scope(|scope| {
        let spawn = |(index, consumer)| scope.spawn(move || consume(index, consumer));
        let workers: Vec<_> = (0..).zip(consumers).map(spawn).collect();
        let (before, after) = (sample(from)?, sample(until)?);
        for worker in workers {
            worker.join().map_err(|_| BenchError::Worker)??;
        }
        let seconds = (after.2 - before.2).as_secs_f64();
        Ok((
            (after.0 - before.0) / seconds,
            (after.1 - before.1) as f64 / seconds,
        ))
    })
}
