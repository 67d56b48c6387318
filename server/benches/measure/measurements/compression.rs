//! `compression`: what `partition.compress` gains, and what it costs producers and readers.
//!
//! *Plain bytes* are those of the batches, as a node without the setting stores them. The sizes of
//! segments come from the files, so that they do not depend on the node's own account.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use biplane_wire::SendMessages;
use clap::{Args, ValueEnum, value_parser};
use serde_json::{Value, json};

use crate::fixture::cluster::Cluster;
use crate::fixture::events::Events;
use crate::fixture::files::{compressed_segments, make_cold, segments};
use crate::fixture::light::{Bodies, Connection, LightLoad};
use crate::fixture::producer::Batch;
use crate::fixture::usage::Usage;
use crate::fixture::{MB, STREAM, Setting, System as _, TOPIC};
use crate::limits::nodes::MIB;
use crate::report::Target::{AtLeast, AtMost, AtMostOf};
use crate::report::{Report, Target, millis, per};
use crate::support::wait_until;
use crate::turns::{Bench, Contender, Rows, Turn};

pub(super) const COMPRESS: &str = "[partition]\ncompress = true\n";
/// The plain bytes of the segments that wait for their compression.
const BACKLOG: &str = "biplane_compression_waiting_bytes";
const BUDGET_MIB: u64 = 256;
/// The size at which a node with the setting closes a segment.
const SEGMENT_MIB: u64 = 128;

#[derive(Args)]
pub(crate) struct Compression {
    #[command(flatten)]
    rows: Rows<Row>,
    /// The size of the cluster
    #[arg(long, default_value = "1", value_parser = value_parser!(u8).range(1..=5))]
    nodes: u8,
}

#[derive(Clone, Copy, ValueEnum)]
enum Row {
    /// 2 GB of JSON events that are sent one at a time, and their replay
    Events,
    /// batches of 100 events at 20 MB/s of payload, for 50 s
    Steady,
    /// single events at 20 MB/s of plain bytes, for 40 s
    SteadySingle,
    /// 600 MB of random payloads
    Random,
    /// 3 GB of events in batches of 1 MB, as fast as the nodes take them
    Overload,
}

impl Compression {
    pub(super) fn run(&self, bench: &mut Bench) {
        let nodes = usize::from(self.nodes);
        for (row, title) in self.rows.titled() {
            let rivals: &[_] = match row {
                Row::Events | Row::Random => &[],
                Row::Steady | Row::SteadySingle | Row::Overload => &[Contender::Uncompressed],
            };
            bench.row(&format!("{title}; {nodes} node(s)"), 1, rivals, |turn| {
                let mut cluster = launch(turn, nodes);
                let report = match row {
                    Row::Events => events(turn, &mut cluster),
                    Row::Steady => steady(turn, &mut cluster, &Steady::BATCHES),
                    Row::SteadySingle => steady(turn, &mut cluster, &Steady::SINGLE),
                    Row::Random => random(turn, &mut cluster),
                    Row::Overload => overload(turn, &mut cluster),
                };
                report.expect("a load")
            });
        }
    }
}

/// An older binary may lack the setting, so it runs without.
fn compresses(turn: &Turn<'_>) -> bool {
    turn.contender == Contender::New
}

fn launch(turn: &Turn<'_>, nodes: usize) -> Cluster {
    let mut setting = Setting::of(nodes);
    setting.sections = format!("[node]\nmemory_budget = \"{BUDGET_MIB} MiB\"\n");
    if compresses(turn) {
        setting.sections += COMPRESS;
    }
    let mut cluster = Cluster::launch(turn, &setting);
    // A trial shrinks the segments with the data. Otherwise the topic has the defaults.
    let settings = match turn.scaled(SEGMENT_MIB) {
        SEGMENT_MIB => Value::Null,
        size => json!({ "options": { "segment_size": format!("{size} MiB") } }),
    };
    cluster.create_topic_with(TOPIC, 1, &settings);
    cluster
}

/// Connects so many producers to the one partition.
fn connect<'a>(cluster: &mut Cluster, count: u32, bodies: Bodies<'a>) -> io::Result<LightLoad<'a>> {
    LightLoad::start(count, 1, bodies, || Connection::Biplane(cluster.client()))
}

fn events(turn: &Turn<'_>, cluster: &mut Cluster) -> io::Result<Report> {
    let (events, sent) = (RefCell::new(Events::new()), Cell::new(0));
    let body = |_| {
        let body = events.borrow_mut().body(1);
        sent.set(sent.get() + plain_bytes(&body));
        body
    };
    let mut load = connect(cluster, 64, &body)?;
    load.send_until(|_| sent.get() >= turn.scaled(2000 * MB))?;
    let messages = load.acknowledged;
    drop(load);
    if !compresses(turn) {
        cluster.restart();
        return Ok(replay(cluster, messages, "plain", Target::None));
    }
    wait_for_backlog(cluster);
    let memory_of_sends = memory(cluster).of("sends");

    cluster.restart();
    let data = primary_data(cluster);
    let (stored, compressed) = (stored_bytes(&data), compressed_segments(&data).len());
    assert!(compressed > 0, "no segment is compressed");
    // The replays leave out the newest messages, which are still plain.
    let end = segments(&data)
        .first()
        .map_or(messages, |it| first_offset(it));
    let replays = replay(cluster, end, "compressed", AtLeast(300.0));
    let replays = replays.and(memory(cluster).of("replay"));

    cluster.nodes.stop_all();
    for node in cluster.nodes.all() {
        expand(&cluster.nodes.data(node))?;
    }
    let turn_off = |config: String| config.replace("compress = true", "compress = false");
    cluster.nodes.edit_configs(turn_off);
    cluster.start_all();
    let plain = stored_bytes(&data);
    Ok(Report::default()
        .figure("plain, MB", per(plain, MB))
        .figure("stored, MB", per(stored, MB))
        .check("stored / plain", per(stored, plain), AtMost(0.3))
        .figure("compressed segments", compressed as f64)
        .figure("plain bytes of a message", per(plain, messages))
        .and(memory_of_sends)
        .and(replays)
        .and(replay(cluster, end, "plain", Target::None)))
}

/// Replaces each compressed segment by what zstd's ordinary decoder makes of it. The replay then
/// verifies every checksum in it.
fn expand(data: &Path) -> io::Result<()> {
    for path in compressed_segments(data) {
        zstd::stream::copy_decode(File::open(&path)?, File::create(path.with_extension(""))?)?;
        fs::remove_file(path)?;
    }
    Ok(())
}

/// One reader polls the single events below `end`: from the disk, and then from the page cache.
fn replay(cluster: &mut Cluster, end: u64, form: &str, target: Target) -> Report {
    const POLL_MESSAGES: u64 = 3000;
    let overhead = Batch::SMALL.bytes() - Batch::SMALL.payload_bytes as u64;
    make_cold(&primary_data(cluster));
    let mut client = cluster.client();
    let mut report = Report::default();
    for source in ["disk", "page cache"] {
        let (start, mut offset, mut bytes) = (Instant::now(), 0, 0);
        while offset < end {
            let count = POLL_MESSAGES.min(end - offset) as u32;
            let polled = client.poll(STREAM, TOPIC, 0, offset, count);
            let messages = polled.expect("a poll").messages;
            assert!(!messages.is_empty(), "no message at offset {offset}");
            for message in messages {
                assert_eq!(message.offset, offset);
                offset += 1;
                bytes += overhead + message.payload.len() as u64;
            }
        }
        let rate = per(bytes, MB) / start.elapsed().as_secs_f64();
        report = report.check(
            &format!("{form} replay from the {source}, MB/s"),
            rate,
            target,
        );
    }
    report
}

/// A load at a fixed rate.
struct Steady {
    batch: usize,
    sends_a_second: u32,
    seconds: u64,
}

impl Steady {
    const BATCHES: Self = Self {
        batch: 100,
        sends_a_second: 980,
        seconds: 50,
    };
    const SINGLE: Self = Self {
        batch: 1,
        sends_a_second: 39_300,
        seconds: 40,
    };
}

fn steady(turn: &Turn<'_>, cluster: &mut Cluster, row: &Steady) -> io::Result<Report> {
    /// With so many, sends keep arriving during a stall, which therefore shows in the p99.
    const PRODUCERS: u32 = 250;
    const WARMUP: Duration = Duration::from_secs(1);
    let bodies = Prepared::events(row.batch);
    let body = |_| bodies.next();
    let mut load = connect(cluster, PRODUCERS, &body)?;
    let gap = Duration::from_secs(1) / row.sends_a_second;
    load.run(WARMUP, gap, drop)?;

    let window = turn.window(row.seconds);
    let timed = load.time(window, gap, &cluster.pids())?;
    let compressed = compressed_segments(&primary_data(cluster)).len();
    let rate = timed.sends / window.as_secs_f64();
    let share = rate / f64::from(row.sends_a_second);
    let [p50, p99, longest] = [50, 99, 100].map(|it| millis(timed.waits.percentile(it)));
    let cores = timed.servers.cpu_seconds() / window.as_secs_f64();
    Ok(Report::default()
        .figure("plain MB/s", rate * per(bodies.mean_bytes(), MB))
        .check("share of the offered rate", share, AtLeast(0.99))
        .figure("p50, ms", p50)
        .check("p99, ms", p99, AtMostOf(2.0, Contender::Uncompressed))
        .figure("longest, ms", longest)
        .check("refusals", timed.refusals, Target::ZERO)
        .check("compressed segments", compressed as f64, AtLeast(4.0))
        .figure("busy cores", cores)
        .and(memory(cluster)))
}

fn random(turn: &Turn<'_>, cluster: &mut Cluster) -> io::Result<Report> {
    let batch = Batch::kilobytes(1000);
    let body = Rc::<[u8]>::from(batch.body(TOPIC, 0, 0));
    let body = |_| Rc::clone(&body);
    let mut load = connect(cluster, 1, &body)?;
    let count = turn.scaled(600 * MB).div_ceil(batch.bytes());
    load.send_until(|sends| sends > count)?;
    if compresses(turn) {
        wait_for_backlog(cluster);
    }
    let memory = memory(cluster);
    let data = primary_data(cluster);
    cluster.nodes.stop_all();
    let share = per(stored_bytes(&data), load.acknowledged * batch.bytes());
    let compressed = compressed_segments(&data).len();
    Ok(Report::default()
        .check("plain segments", segments(&data).len() as f64, AtLeast(3.0))
        .check("compressed segments", compressed as f64, Target::ZERO)
        .check("stored / plain", share, AtMost(1.0))
        .and(memory))
}

fn overload(turn: &Turn<'_>, cluster: &mut Cluster) -> io::Result<Report> {
    let bodies = Prepared::events(4000);
    let body = |_| bodies.next();
    let mut load = connect(cluster, 4, &body)?;
    let count = turn.scaled(3000 * MB).div_ceil(bodies.mean_bytes());
    let (start, mut highest) = (Instant::now(), 0.0);
    load.send_until(|sends| {
        // A build without the setting has no gauge, but pays for the same request.
        highest = cluster.total(BACKLOG, &[]).unwrap_or(0.0).max(highest);
        sends > count
    })?;
    // The first send precedes the measured time.
    let megabytes = per((load.acknowledged - 1) * bodies.mean_bytes(), MB);
    let mut report = Report::default()
        .figure("plain MB/s", megabytes / start.elapsed().as_secs_f64())
        .figure("refusals", load.refusals as f64);
    if compresses(turn) {
        let drained = wait_for_backlog(cluster);
        let backlog = highest.max(drained.highest) / cluster.nodes.len() as f64 / MIB as f64;
        // One segment waits under any load.
        let two_segments = AtLeast(2.0 * turn.scaled(SEGMENT_MIB) as f64);
        let left = segments(&primary_data(cluster)).len() as f64;
        report = report
            .check("highest backlog of a node, MiB", backlog, two_segments)
            .figure("until it is gone, s", drained.time.as_secs_f64())
            // The last one with messages stays plain, and an empty one may follow it.
            .check("plain segments then", left, AtMost(2.0));
    }
    Ok(report.and(memory(cluster)))
}

/// Sends that are built in advance, so that building them takes no part of a measured time. They
/// repeat only after 16 MB, and a node compresses each 128 KiB on its own.
struct Prepared {
    bodies: Vec<Rc<[u8]>>,
    bytes: u64,
    taken: Cell<usize>,
}

impl Prepared {
    fn events(batch: usize) -> Self {
        let (mut events, mut bodies, mut bytes) = (Events::new(), Vec::new(), 0);
        while bytes < 16 * MB {
            let body = events.body(batch);
            bytes += plain_bytes(&body);
            bodies.push(body);
        }
        Self {
            bodies,
            bytes,
            taken: Cell::new(0),
        }
    }

    fn next(&self) -> Rc<[u8]> {
        let index = self.taken.replace(self.taken.get() + 1);
        Rc::clone(&self.bodies[index % self.bodies.len()])
    }

    fn mean_bytes(&self) -> u64 {
        self.bytes / self.bodies.len() as u64
    }
}

/// The size of the batch in the body of a send.
fn plain_bytes(body: &[u8]) -> u64 {
    let (_, batch_start) = SendMessages::decode_metadata(body).expect("a send");
    (body.len() - batch_start) as u64
}

/// How the backlog of all nodes together went away.
pub(super) struct Drained {
    highest: f64,
    time: Duration,
}

/// Returns once no node has had a backlog for a while. A closed segment joins the backlog only
/// with its sync, which may take `partition.sync_delay`.
pub(super) fn wait_for_backlog(cluster: &Cluster) -> Drained {
    const QUIET: Duration = Duration::from_secs(7);
    const LIMIT: Duration = Duration::from_secs(300);
    let start = Instant::now();
    let (mut highest, mut last_seen) = (0.0, start);
    wait_until("the end of the backlog", LIMIT, || {
        let backlog = cluster.total(BACKLOG, &[]).expect("the backlog's gauge");
        if backlog > 0.0 {
            highest = backlog.max(highest);
            last_seen = Instant::now();
        }
        let is_gone = last_seen.elapsed() >= QUIET;
        is_gone.then_some(()).ok_or(format!("{backlog} bytes"))
    });
    Drained {
        highest,
        time: last_seen - start,
    }
}

/// The peak of the largest node since its start.
fn memory(cluster: &Cluster) -> Report {
    let peak = per(Usage::of(&cluster.pids()).peak, MIB);
    Report::default().check("peak memory, MiB", peak, AtMost(BUDGET_MIB as f64))
}

fn primary_data(cluster: &Cluster) -> PathBuf {
    cluster.nodes.data(cluster.primary())
}

/// The bytes of the partition's segments, in both forms.
fn stored_bytes(data: &Path) -> u64 {
    let paths = [segments(data), compressed_segments(data)].concat();
    let length = |path| fs::metadata(path).expect("a segment").len();
    paths.iter().map(length).sum()
}

fn first_offset(segment: &Path) -> u64 {
    let stem = segment.file_stem().expect("a name").to_string_lossy();
    stem.parse().expect("an offset")
}
