//! `biplane bench scaling`: measures how throughput, latency and CPU time depend on the number of
//! partitions, and how long startup and failover take. It starts temporary three-node clusters.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::TlvBuilder;
use serde::Serialize;

use super::calls::{self, Destination, TOPIC};
use super::cluster::{Cluster, NODES};
use super::connection::Connection;
use super::options::{ScalingArgs, Workload};
use super::output::Output;
use super::results::Report;
use super::table::{number, ratio};
use super::topology::{self, TopologyArgs};
use super::transport::Transport;
use super::{BenchError, measure};

/// Pause before a measurement, so that the nodes finish the background work of the previous one.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long idle nodes are measured.
const IDLE: Duration = Duration::from_secs(10);
/// Longest time until a cluster acknowledges a write again.
const SERVICE_LIMIT: Duration = Duration::from_secs(120);
/// Pause between two attempts at a write.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(5);
/// The layout of the idle partitions: topics per stream, and partitions per topic.
const TOPICS: u32 = 3;
const PARTITIONS: u32 = 2;
/// User and password of a development cluster.
pub(super) const USER: &str = "iggy";
/// The stream for the probe writes, which test whether the cluster is available.
const PROBE: &str = "bench-service";

/// A line of the result.
#[derive(Serialize)]
pub(super) struct Line {
    figure: String,
    values: Vec<f64>,
}

/// Runs everything and prints a table.
pub(super) fn run(args: &ScalingArgs, output: Output<'_>) -> Result<(), BenchError> {
    let mut lines = Vec::new();
    let mut timeouts = args.heartbeat_timeouts.iter();
    let outcome = partitions(args, output, &mut lines)
        .and_then(|()| timeouts.try_for_each(|timeout| failover(args, timeout, &mut lines)));
    // The results so far are printed even if a later step has failed.
    let shown = show(lines, output);
    outcome.and(shown)
}

fn partitions(
    args: &ScalingArgs,
    output: Output<'_>,
    lines: &mut Vec<Line>,
) -> Result<(), BenchError> {
    let mut cluster = Cluster::start(&args.cluster, &[])?;
    push(
        lines,
        "start of empty nodes, s",
        cluster.ready_after.as_secs_f64(),
    );
    for &partitions in &args.partitions {
        let load_flags = format!("--producers 8 --batch 100 --partitions {partitions}");
        let figure = format!("8 producers, 100 x 1,000 B, {partitions} partitions: ");
        for report in loads(args, &cluster, &load_flags)? {
            let produced = report.produce.as_ref();
            let rate = produced.map_or(0.0, |figures| figures.megabytes_per_second);
            push(lines, &format!("{figure}MB/s"), rate);
            let bytes = ratio(&report, "produced bytes/s").unwrap_or(0.0);
            push(lines, &format!("{figure}bytes / raw stream"), bytes);
        }
    }
    idle(args, &cluster, "no idle partition", lines)?;
    let topology = topology(args, &cluster);
    topology::run(&topology, output)?;
    let label = format!("{} idle partitions", topology.streams * TOPICS * PARTITIONS);
    idle(args, &cluster, &label, lines)?;
    let destination = create_probe_topic(&cluster)?;
    cluster.restart()?;
    let ready = cluster.ready_after;
    let served = until_served(&cluster, &destination, None)?;
    push(
        lines,
        &format!("start with {label}, primary known, s"),
        ready.as_secs_f64(),
    );
    let figure = format!("start with {label}, first acknowledged write, s");
    push(lines, &figure, (ready + served).as_secs_f64());
    Ok(())
}

/// Measures the CPU time of idle nodes, and then the latency of a small producer. `label` says in
/// the result table how many idle partitions exist.
fn idle(
    args: &ScalingArgs,
    cluster: &Cluster,
    label: &str,
    lines: &mut Vec<Line>,
) -> Result<(), BenchError> {
    thread::sleep(SETTLE_TIME);
    let before = cluster.cpu_seconds()?;
    let started = Instant::now();
    thread::sleep(IDLE);
    let used = cluster.cpu_seconds()? - before;
    let share = used / started.elapsed().as_secs_f64() / f64::from(NODES) * 100.0;
    push(lines, &format!("{label}: % of a core, a node"), share);
    let load_flags = "--producers 1 --batch 10 --size 100";
    for report in loads(args, cluster, load_flags)? {
        for (ratio_of, name) in [("send p50", "p50"), ("send p99", "p99")] {
            let figure = format!("1 producer, 10 x 100 B, {label}: {name} / ping-pong time");
            push(lines, &figure, ratio(&report, ratio_of).unwrap_or(0.0));
        }
    }
    Ok(())
}

fn loads(
    args: &ScalingArgs,
    cluster: &Cluster,
    load_flags: &str,
) -> Result<Vec<Report>, BenchError> {
    let one = |round: u32| {
        eprintln!("round {round} of {}: {load_flags}", args.repetitions);
        thread::sleep(SETTLE_TIME);
        let load = cluster.load(Workload::Produce, load_flags, args.seconds)?;
        measure(load, &Transport::default())
    };
    (1..=args.repetitions).map(one).collect()
}

fn topology(args: &ScalingArgs, cluster: &Cluster) -> TopologyArgs {
    TopologyArgs {
        address: cluster.address(0),
        user: USER.to_owned(),
        password: USER.to_owned(),
        streams: args.idle_partitions.div_ceil(TOPICS * PARTITIONS),
        topics: TOPICS,
        partitions: PARTITIONS,
        connections: 8,
        pids: Vec::new(),
        clean: false,
    }
}

/// Measures failover repeatedly. All three nodes are running before each kill of the primary.
fn failover(args: &ScalingArgs, timeout: &str, lines: &mut Vec<Line>) -> Result<(), BenchError> {
    let options = ["--heartbeat-timeout", timeout];
    let mut cluster = Cluster::start(&args.cluster, &options)?;
    let destination = create_probe_topic(&cluster)?;
    let figure =
        format!("primary killed, heartbeat timeout {timeout}: first acknowledged write, s");
    for round in 1..=args.repetitions {
        eprintln!("round {round} of {}: the primary dies", args.repetitions);
        if round > 1 {
            cluster.restart()?;
        }
        until_served(&cluster, &destination, None)?;
        thread::sleep(SETTLE_TIME);
        let primary = primary(&cluster)?;
        let dead = (0..NODES).find(|&node| cluster.address(node) == primary);
        cluster.kill(dead.unwrap_or(0))?;
        let served = until_served(&cluster, &destination, dead)?;
        push(lines, &figure, served.as_secs_f64());
    }
    Ok(())
}

fn create_probe_topic(cluster: &Cluster) -> Result<Destination, BenchError> {
    let connection = &mut login(primary(cluster)?)?;
    calls::create_stream(connection, PROBE)?;
    calls::create_topic(connection, PROBE, TOPIC, 1, &TlvBuilder::new())?;
    Destination::new(PROBE, 0, 1)
}

/// Time until a write is acknowledged, by whichever node leads. `dead` is not asked.
fn until_served(
    cluster: &Cluster,
    destination: &Destination,
    dead: Option<u16>,
) -> Result<Duration, BenchError> {
    let batch = calls::batch(&[7; 100], 1, crate::driver::os::clock::wall_micros())?;
    let started = Instant::now();
    let nodes = (0..NODES).filter(|&node| Some(node) != dead);
    for node in nodes.cycle() {
        let written = login(cluster.address(node)).and_then(|mut connection| {
            let primary = calls::primary(&mut connection)?;
            if let Some(address) = primary.filter(|&address| address != cluster.address(node)) {
                connection = login(address)?;
            }
            calls::send(&mut connection, destination, &batch)
        });
        match written {
            Ok(()) => break,
            Err(error) if started.elapsed() > SERVICE_LIMIT => return Err(error),
            Err(_) => thread::sleep(ATTEMPT_PAUSE),
        }
    }
    Ok(started.elapsed())
}

pub(super) fn primary(cluster: &Cluster) -> Result<SocketAddr, BenchError> {
    let mut connection = login(cluster.address(0))?;
    Ok(calls::primary(&mut connection)?.unwrap_or(cluster.address(0)))
}

fn login(address: SocketAddr) -> Result<Connection, BenchError> {
    Connection::login(&Transport::default(), address, USER, USER)
}

/// Adds a value to its figure's line.
pub(super) fn push(lines: &mut Vec<Line>, figure: &str, value: f64) {
    match lines.iter_mut().find(|line| line.figure == figure) {
        Some(line) => line.values.push(value),
        None => lines.push(Line {
            figure: figure.to_owned(),
            values: vec![value],
        }),
    }
}

pub(super) fn show(lines: Vec<Line>, output: Output<'_>) -> Result<(), BenchError> {
    let json = serde_json::json!({ "figures": lines });
    output.text(&table(lines));
    output.figures(&json)
}

fn table(lines: Vec<Line>) -> String {
    let mut out = String::from("| Figure | Median | All |\n|---|---|---|\n");
    for Line { figure, mut values } in lines {
        values.sort_unstable_by(f64::total_cmp);
        let all: Vec<String> = values.iter().map(|value| number(*value)).collect();
        let median = number(values[values.len() / 2]);
        // Writing to a string cannot fail.
        let _ = writeln!(out, "| {figure} | {median} | {} |", all.join(", "));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_a_figure_share_a_line_with_their_median() {
        let mut lines = Vec::new();
        for value in [3.0, 100.0, 20.0] {
            push(&mut lines, "a", value);
        }
        push(&mut lines, "b", 0.5);
        let text = table(lines);
        assert!(text.contains("| a | 20.0 | 3.00, 20.0, 100 |"), "{text}");
        assert!(text.contains("| b | 0.500 | 0.500 |"), "{text}");
    }
}
