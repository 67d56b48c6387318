//! `biplane bench topology`: how fast streams and topics are created, and what they cost a node.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::TlvBuilder;
use serde_json::{Value, json};

use super::calls;
use super::connection::Connection;
use super::output::Output;
use super::record::{Figures, Record};
pub(in crate::tools) use super::topology_args::TopologyArgs;
use super::transport::Transport;
use super::{BenchError, sample_process};

/// Pause before memory is measured.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Creates, measures, and prints each result as it comes. Returns all results as JSON.
pub(super) fn run(args: &TopologyArgs, output: Output<'_>) -> Result<Value, BenchError> {
    let mut control = login(args, args.address)?;
    let address = calls::primary(&mut control)?.unwrap_or(args.address);
    let before = resident(&args.pids)?;
    let (figures, seconds) = each(args, address, create_one)?;
    let groups = u64::from(args.streams) * u64::from(args.topics) * u64::from(args.partitions);
    output.text(&format!(
        "{} streams x {} topics x {} partitions: {} requests in {seconds:.1} s, {:.0} a second; \
         p50 {:.1} ms, p99 {:.1} ms, {} repeated\n",
        args.streams,
        args.topics,
        args.partitions,
        figures.requests,
        figures.requests_per_second,
        figures.latency.p50 / 1e3,
        figures.latency.p99 / 1e3,
        figures.retries
    ));
    let mut nodes = Vec::new();
    thread::sleep(SETTLE_TIME);
    for ((pid, before), after) in args.pids.iter().zip(before).zip(resident(&args.pids)?) {
        output.text(&format!(
            "  node process {pid}: resident {before:.0} MB before, {after:.0} MB after; {:.2} kB a \
             partition group\n",
            (after - before) * 1e3 / groups as f64
        ));
        nodes.push(json!({ "pid": pid, "megabytes_before": before, "megabytes_after": after }));
    }
    let mut json = json!({
        "streams": args.streams, "topics": args.topics, "partitions": args.partitions,
        "created": figures, "nodes": nodes, "deleted": null,
    });
    if args.clean {
        let (figures, _) = each(args, address, |_, connection, index, record| {
            timed(record, || calls::delete(connection, &name(index)))
        })?;
        output.text(&format!(
            "deleted: {:.0} streams a second\n",
            figures.requests_per_second
        ));
        json["deleted"] = json!(figures);
    }
    Ok(json)
}

type Work = fn(&TopologyArgs, &mut Connection, u32, &mut Record) -> Result<(), BenchError>;

fn login(args: &TopologyArgs, address: SocketAddr) -> Result<Connection, BenchError> {
    Connection::login(&Transport::default(), address, &args.user, &args.password)
}

/// Does `work` for every stream, on all connections side by side; the figures and the seconds.
fn each(
    args: &TopologyArgs,
    address: SocketAddr,
    work: Work,
) -> Result<(Figures, f64), BenchError> {
    let connections = (0..args.connections).map(|_| login(args, address));
    let connections = connections.collect::<Result<Vec<_>, _>>()?;
    let started = Instant::now();
    let (next, failed) = (AtomicU32::new(0), AtomicBool::new(false));
    let one = |mut connection: Connection| -> Result<Record, BenchError> {
        let mut record = Record::new(Duration::ZERO);
        while !failed.load(Ordering::Relaxed) {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= args.streams {
                break;
            }
            if let Err(error) = work(args, &mut connection, index, &mut record) {
                failed.store(true, Ordering::Relaxed);
                return Err(error);
            }
        }
        Ok(record)
    };
    let mut all = Record::new(Duration::ZERO);
    thread::scope(|scope| {
        let workers: Vec<_> = connections
            .into_iter()
            .map(|connection| scope.spawn(|| one(connection)))
            .collect();
        for worker in workers {
            all.merge(&worker.join().map_err(|_| BenchError::Worker)??);
        }
        let seconds = started.elapsed().as_secs_f64();
        Ok((all.figures(seconds), seconds))
    })
}

fn name(index: u32) -> String {
    format!("topology-{}-{index}", std::process::id())
}

fn create_one(
    args: &TopologyArgs,
    connection: &mut Connection,
    index: u32,
    record: &mut Record,
) -> Result<(), BenchError> {
    let stream = name(index);
    timed(record, || calls::create_stream(connection, &stream))?;
    for topic in 0..args.topics {
        let topic = format!("topic-{topic}");
        timed(record, || {
            calls::create_topic(
                connection,
                &stream,
                &topic,
                args.partitions,
                &TlvBuilder::new(),
            )
        })?;
    }
    Ok(())
}

fn timed(
    record: &mut Record,
    request: impl FnMut() -> Result<(), BenchError>,
) -> Result<(), BenchError> {
    let sent = Instant::now();
    super::load::repeat(record, request)?;
    // No series is kept, so it does not matter when a request ended.
    record.request(Duration::ZERO, sent.elapsed(), 1, 0);
    Ok(())
}

fn resident(pids: &[u32]) -> Result<Vec<f64>, BenchError> {
    let resident_sizes = pids
        .iter()
        .map(|pid| Ok(sample_process(*pid)?.resident_megabytes));
    resident_sizes.collect()
}
