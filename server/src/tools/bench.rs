//! `biplane bench`: load over real sockets, with the raw probes of the same run beside it.
//!
//! The clients here speak the wire crate's protocol from plain threads, so they can be pointed at
//! any node of any server that speaks it. Figures go to the terminal, and on demand to a JSON
//! document and a page with plots.

mod calls;
mod cluster;
mod connection;
mod light;
mod load;
mod multiplexer;
pub(super) mod options;
mod output;
mod page;
mod probe;
mod protocols;
mod record;
mod results;
mod scaling;
mod table;
pub(super) mod topology;
mod topology_args;
mod transport;
mod usage;

use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::driver::limits::descriptors;
use connection::Connection;
use light::LightLoad;
use load::Plan;
use options::{BenchCommand, Load, LoadArgs, LoadCommand, Workload};
use output::Output;
use probe::Probes;
use record::Figures;
use results::Report;
use transport::{Client, Transport};
use usage::{Sample, Usage};

/// Between two progress lines on a terminal, and elsewhere.
const PROGRESS_FAST: Duration = Duration::from_millis(250);
const PROGRESS_SLOW: Duration = Duration::from_secs(2);
/// How many times the nodes are sampled while a load runs.
const SAMPLE_COUNT: u32 = 20;

/// Why a load could not run to its end.
#[derive(Debug, thiserror::Error)]
pub(super) enum BenchError {
    /// Options that contradict each other or the protocol.
    #[error("{0}")]
    Options(String),
    /// No connection.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// The node.
        address: SocketAddr,
        /// What the operating system said.
        source: io::Error,
    },
    /// A connection that broke.
    #[error("a connection broke: {0}")]
    Io(io::Error),
    /// User or password cannot be sent.
    #[error("user and password must have 1 to 255 and 0 to 255 bytes")]
    Credentials,
    /// The server refused a request.
    #[error("the server answered with error {}", match biplane_wire::ErrorCode::from_u32(*.0) {
        Some(code @ biplane_wire::ErrorCode::TransientNotAccepted) => {
            format!("{code}; `biplane status` shows whether the cluster is frozen or not ready")
        }
        Some(code) => code.to_string(),
        None => format!("{} {}", biplane_wire::v12::status::name(*.0).unwrap_or("code"), .0),
    })]
    Status(u32),
    /// The server ended the session.
    #[error("the server ended the session: {0}")]
    Evicted(String),
    /// Bytes that are not the protocol.
    #[error("the server broke the protocol: {0}")]
    Protocol(String),
    /// A worker panicked.
    #[error("a worker ended unexpectedly")]
    Worker,
    /// A probe, or a process to measure.
    #[error("{what}: {source}")]
    Local {
        /// What was tried.
        what: String,
        /// What the operating system said.
        source: io::Error,
    },
}

/// Runs what was asked for and prints what it found.
pub(super) fn run(command: BenchCommand) -> Result<(), BenchError> {
    match command {
        BenchCommand::Produce {
            load,
            light,
            transport,
        } => {
            let client = if light {
                Client::Light
            } else {
                Client::Threads
            };
            run_load(Workload::Produce, LoadCommand { load, transport }, client)
        }
        BenchCommand::Consume(it) => run_load(Workload::Consume, it, Client::Threads),
        BenchCommand::ProduceConsume(it) => run_load(Workload::ProduceConsume, it, Client::Threads),
        BenchCommand::Latency(it) => run_load(Workload::Latency, it, Client::Threads),
        BenchCommand::Table(args) => table::run(&args),
        BenchCommand::Topology(it) => it.output().figures(&topology::run(&it.args, it.output())?),
        BenchCommand::Scaling(it) => scaling::run(&it.args, it.output()),
        BenchCommand::Protocols(it) => protocols::run(&it.args, it.output()),
    }
}

fn run_load(workload: Workload, command: LoadCommand, client: Client) -> Result<(), BenchError> {
    let transport = Transport::of(&command.transport, client)?;
    let args = command.load;
    let report = measure(Load { workload, args }, &transport)?;
    let args = &report.load.args;
    let output = Output::new(args.json.as_deref());
    output.text(&report.text());
    output.figures(&report)?;
    if let Some(path) = &args.html {
        write(path, &page::render(&report))?;
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<(), BenchError> {
    fs::write(path, text).map_err(local(format!("cannot write {}", path.display())))
}

/// Says what was tried when the operating system refused.
fn local(what: impl Into<String>) -> impl FnOnce(io::Error) -> BenchError {
    let what = what.into();
    move |source| BenchError::Local { what, source }
}

fn measure(load: Load, transport: &Transport) -> Result<Report, BenchError> {
    let args = &load.args;
    args.check().map_err(BenchError::Options)?;
    // This raises the limit of open files. If it stays too low, a connection reports that.
    let _ = descriptors::Plan::of_process(1);
    let before = probes(args)?;
    let login = |address| Connection::login(transport, address, &args.user, &args.password);
    let mut control = login(args.address)?;
    let address = calls::primary(&mut control)?.unwrap_or(args.address);
    if address != args.address {
        control = login(address)?;
    }
    let tag = std::process::id();
    let streams: Vec<String> = (0..args.streams)
        .map(|index| format!("bench-{tag}-{index}"))
        .collect();
    for stream in &streams {
        calls::create(&mut control, stream, &load)?;
    }
    let outcome = with_logins(args, transport, address, &mut control, |control, login| {
        carry_out(&load, transport.client, streams.clone(), control, login)
    });
    if !args.keep {
        for stream in &streams {
            let deleted = calls::delete(&mut control, stream);
            if let (Err(error), Ok(_)) = (deleted, &outcome) {
                eprintln!("biplane: stream {stream} is left behind: {error}");
            }
        }
    }
    let Measured {
        produce,
        consume,
        nodes,
        light_cpu_time,
    } = outcome?;
    let probes =
        before.map(|before| probes(args).map(|after| after.unwrap_or(before).best(before)));
    let probes = probes.transpose()?;
    let ratios = probes.as_ref().map_or_else(Vec::new, |probes| {
        results::ratios(&load, produce.as_ref(), consume.as_ref(), probes)
    });
    Ok(Report {
        version: env!("CARGO_PKG_VERSION"),
        started: crate::driver::os::clock::wall_micros() / 1_000_000,
        protocol: transport.protocol,
        load,
        produce,
        consume,
        probes,
        ratios,
        nodes,
        light_client_cpu_seconds: light_cpu_time.map(|time| time.as_secs_f64()),
    })
}

fn probes(args: &LoadArgs) -> Result<Option<Probes>, BenchError> {
    if args.no_probes {
        return Ok(None);
    }
    let folder = args.probe_dir.clone().unwrap_or_else(|| PathBuf::from("."));
    let what = format!("a raw probe failed in {}", folder.display());
    Probes::run(&folder).map(Some).map_err(local(what))
}

/// Opens the connection of a worker.
type Login<'a> = &'a dyn Fn() -> Result<Connection, BenchError>;

/// Gives `work` the way to log in. The light client has an access token meanwhile, because the
/// password hashes of hundreds of producers would take longer than their load.
fn with_logins(
    args: &LoadArgs,
    transport: &Transport,
    address: SocketAddr,
    control: &mut Connection,
    work: impl FnOnce(&mut Connection, Login<'_>) -> Result<Measured, BenchError>,
) -> Result<Measured, BenchError> {
    if transport.client == Client::Threads {
        let login = || Connection::login(transport, address, &args.user, &args.password);
        return work(control, &login);
    }
    let name = format!("bench-{}", std::process::id());
    let token = calls::create_token(control, &name)?;
    let login = || Connection::login_with(transport, address, &token);
    let outcome = work(control, &login);
    if let Err(error) = calls::delete_token(control, &name) {
        eprintln!("biplane: access token {name} is left behind: {error}");
    }
    outcome
}

struct Measured {
    produce: Option<Figures>,
    consume: Option<Figures>,
    nodes: Vec<Usage>,
    light_cpu_time: Option<Duration>,
}

/// The producers of a load, ready to run.
enum Producers {
    Threads(Vec<Connection>),
    Light(LightLoad),
}

fn carry_out(
    load: &Load,
    client: Client,
    streams: Vec<String>,
    control: &mut Connection,
    login: Login<'_>,
) -> Result<Measured, BenchError> {
    let args = &load.args;
    let connect = |workers: u32| (0..workers).map(|_| login()).collect::<Result<Vec<_>, _>>();
    let producers = connect(load.producers())?;
    let consumers = connect(load.consumers())?;
    let mut plan = Plan {
        load: load.clone(),
        streams,
        epoch: Instant::now(),
        from: Instant::now(),
        until: Instant::now(),
        produced: AtomicU64::new(0),
        consumed: AtomicU64::new(0),
        failed: AtomicBool::new(false),
    };
    if load.workload == Workload::Consume {
        eprintln!("filling {} MB into each partition", args.fill);
        load::fill(&plan, control)?;
    }
    let producers = match client {
        Client::Threads => Producers::Threads(producers),
        Client::Light => Producers::Light(LightLoad::prepare(&plan, control, producers)?),
    };
    plan.epoch = Instant::now();
    plan.from = plan.epoch + args.warmup();
    plan.until = plan.from + args.duration();
    let plan = Arc::new(plan);
    let sampler = sample(Arc::clone(&plan));
    let progress = progress(Arc::clone(&plan));
    let outcome = match producers {
        Producers::Threads(producers) => load::run(&plan, producers, consumers),
        Producers::Light(light) => light.run(&plan),
    };
    let _ = progress.join();
    let samples = sampler.join().map_err(|_| BenchError::Worker)?;
    let outcome = outcome?;
    let produce = outcome.produced.figures(args.seconds);
    let consume = outcome.consumed.figures(args.seconds);
    let bytes = produce.bytes + consume.bytes;
    let nodes = samples?
        .iter()
        .filter_map(|(pid, samples)| Usage::of(*pid, samples, bytes))
        .collect();
    Ok(Measured {
        produce: (load.producers() > 0).then_some(produce),
        consume: (load.consumers() > 0).then_some(consume),
        nodes,
        light_cpu_time: outcome.light_cpu_time,
    })
}

fn sample_process(pid: u32) -> Result<Sample, BenchError> {
    let what = format!("cannot read the statistics of process {pid}");
    Sample::of(pid).map_err(local(what))
}

type Samples = Result<Vec<(u32, Vec<Sample>)>, BenchError>;

/// Samples the nodes' processes when the measured time begins, [`SAMPLE_COUNT`] times in it and at
/// its end.
fn sample(plan: Arc<Plan>) -> thread::JoinHandle<Samples> {
    thread::spawn(move || {
        let pids = plan.load.args.pids.iter();
        let mut nodes: Vec<(u32, Vec<Sample>)> = pids.map(|pid| (*pid, Vec::new())).collect();
        for sample_index in 0..=SAMPLE_COUNT {
            let at = plan.from + (plan.until - plan.from) * sample_index / SAMPLE_COUNT;
            while Instant::now() < at && !plan.failed.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(5).min(at - Instant::now().min(at)));
            }
            for (pid, samples) in &mut nodes {
                samples.push(sample_process(*pid)?);
            }
        }
        Ok(nodes)
    })
}

/// Keeps a line up to date on standard error while the load runs.
fn progress(plan: Arc<Plan>) -> thread::JoinHandle<()> {
    thread::spawn(move || {
        let terminal = io::stderr().is_terminal();
        let interval = if terminal {
            PROGRESS_FAST
        } else {
            PROGRESS_SLOW
        };
        let mut last = (Instant::now(), 0, 0);
        while Instant::now() < plan.until && !plan.failed.load(Ordering::Relaxed) {
            let left = plan.until.saturating_duration_since(Instant::now());
            thread::sleep(interval.min(left));
            let now = Instant::now();
            let produced = plan.produced.load(Ordering::Relaxed);
            let consumed = plan.consumed.load(Ordering::Relaxed);
            let seconds = (now - last.0).as_secs_f64().max(1e-3);
            let rate = |now: u64, then: u64| (now - then) as f64 / 1e6 / seconds;
            let line = format!(
                "{:>6.1} s of {:.1}: in {:.1} MB/s, out {:.1} MB/s{}",
                (now - plan.epoch).as_secs_f64(),
                (plan.until - plan.epoch).as_secs_f64(),
                rate(produced, last.1),
                rate(consumed, last.2),
                if now < plan.from { " (warming up)" } else { "" }
            );
            if terminal {
                eprint!("\r{line:<78}");
                let _ = io::stderr().flush();
            } else {
                eprintln!("{line}");
            }
            last = (now, produced, consumed);
        }
        if terminal {
            eprint!("\r{:78}\r", "");
        }
    })
}
