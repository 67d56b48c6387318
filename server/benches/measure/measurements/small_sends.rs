//! `small-sends`: single sends to the partitions in turn.
//!
//! A thread for each producer would take much of a small machine. So the client of both binaries
//! is `biplane bench produce --light` of the new one, and its loop also sends to NATS.

use std::io;
use std::os::fd::RawFd;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::Value;

use crate::fixture::cluster::Cluster;
use crate::fixture::nats::Nats;
use crate::fixture::nats_client::NatsClient;
use crate::fixture::usage::Usage;
use crate::fixture::{Setting, System as _};
use crate::load::Waits;
use crate::multiplexer::{Answer, Multiplexer, Producer};
use crate::report::{Report, Target};
use crate::support::deployment::LOG_FILES;
use crate::support::{PASSWORD, Random, USER};
use crate::turns::{Bench, Contender, Rival, Sizes, Turn, seconds};

pub(super) const PAYLOAD_BYTES: usize = 100;
const SECONDS: u64 = 5;

#[derive(Args)]
pub(crate) struct SmallSends {
    /// So many producers send to so many partitions, with so many messages in a send
    #[arg(value_name = "PRODUCERSxPARTITIONS[xBATCH]", value_parser = row)]
    #[arg(default_values = ["1x1", "64x1", "500x1", "64x64", "64x1000"])]
    rows: Vec<Row>,
    #[command(flatten)]
    sizes: Sizes,
    /// Seconds of load before the measured time
    #[arg(long, default_value = "3", value_parser = seconds)]
    warmup: Duration,
    /// Use `replicated` topics, which wait for no sync
    #[arg(long)]
    replicated: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) producers: usize,
    pub(super) partitions: usize,
    /// The messages of a send. NATS has no batches.
    pub(super) batch: usize,
}

pub(super) fn row(text: &str) -> Result<Row, &'static str> {
    const EXPECTED: &str = "expected two or three numbers from 1 to 1000, as in 64x1000 or 4x4x100";
    let count = |text: &str| text.parse().ok().filter(|count| (1..=1000).contains(count));
    let counts: Option<Vec<usize>> = text.split('x').map(count).collect();
    let (producers, partitions, batch) = match counts.ok_or(EXPECTED)?[..] {
        [producers, partitions] => (producers, partitions, 1),
        [producers, partitions, batch] => (producers, partitions, batch),
        _ => return Err(EXPECTED),
    };
    Ok(Row {
        producers,
        partitions,
        batch,
    })
}

impl Row {
    pub(super) fn name(self) -> String {
        match self.batch {
            1 => format!("{}x{}", self.producers, self.partitions),
            batch => format!("{}x{}x{batch}", self.producers, self.partitions),
        }
    }
}

impl SmallSends {
    pub(super) fn run(&self, bench: &mut Bench) {
        bench.print_probes();
        for nodes in self.sizes.each() {
            for &row in &self.rows {
                let case = Case {
                    row,
                    nodes,
                    warmup: self.warmup,
                    is_persisted: !self.replicated,
                };
                let rival = match row.batch > 1 {
                    true => Rival::None,
                    false => Rival::NatsBothWays,
                };
                let title = format!("{}; {nodes} node(s)", row.name());
                bench.row(&title, 3, rival, |turn| match turn.is_of_nats() {
                    true => case.on_nats(turn).expect("a load on NATS"),
                    false => {
                        let cluster = case.launch(turn);
                        case.on_biplane(turn, &cluster).and(work(&cluster))
                    }
                });
            }
        }
    }
}

/// A row on a cluster of one size.
pub(super) struct Case {
    pub(super) row: Row,
    pub(super) nodes: usize,
    pub(super) warmup: Duration,
    pub(super) is_persisted: bool,
}

impl Case {
    pub(super) fn launch(&self, turn: &Turn<'_>) -> Cluster {
        let mut setting = Setting::of(self.nodes);
        setting.sections = LOG_FILES.to_owned();
        Cluster::launch(turn, &setting)
    }

    pub(super) fn on_biplane(&self, turn: &Turn<'_>, cluster: &Cluster) -> Report {
        let address = cluster.nodes.address(cluster.primary());
        let output = Command::new(turn.new_program())
            .args("bench produce --light --no-probes --keep --json -".split(' '))
            .args(["--user", USER, "--password", PASSWORD])
            .arg(format!("--address={address}"))
            .arg(format!("--size={PAYLOAD_BYTES}"))
            .arg(format!("--batch={}", self.row.batch))
            .arg(format!("--producers={}", self.row.producers))
            .arg(format!("--partitions={}", self.row.partitions))
            .arg(format!("--seconds={}", turn.window(SECONDS).as_secs_f64()))
            .arg(format!("--warmup={}", self.warmup.as_secs_f64()))
            .arg(match self.is_persisted {
                true => "--durability=persisted",
                false => "--durability=replicated",
            })
            .args(cluster.pids().iter().map(|pid| format!("--pids={pid}")))
            .output()
            .expect("the new binary starts");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "`biplane bench` failed: {errors}");
        let json: Value = serde_json::from_slice(&output.stdout).expect("a report");
        let number = |value: &Value| value.as_f64().expect("a figure");
        let micros = ["p50", "p99", "max"].map(|key| number(&json["produce"]["latency"][key]));
        let nodes = json["nodes"].as_array().into_iter().flatten();
        let cpu = [
            nodes.map(|node| number(&node["cpu_seconds"])).sum(),
            number(&json["light_client_cpu_seconds"]),
        ];
        self.report(turn, number(&json["produce"]["requests"]), micros, cpu)
    }

    /// One stream has a subject in place of each partition.
    pub(super) fn on_nats(&self, turn: &Turn<'_>) -> io::Result<Report> {
        let row = self.row;
        let mut nats = Nats::launch_with(&Setting::of(self.nodes), turn.rival_syncs());
        nats.create_stream("load", "load.*");
        // The subjects have one length, so a producer changes its frame in place.
        let subjects = Vec::from_iter((0..row.partitions).map(|at| format!("load.{at:03}")));
        let connect = |_| Publisher::new(nats.connect(nats.primary()), &subjects, PAYLOAD_BYTES);
        let publishers: io::Result<_> = (0..row.producers).map(connect).collect();
        let mut load = Multiplexer::start(publishers?, row.partitions)?;
        load.run(Instant::now() + self.warmup, Duration::ZERO, |_, _| ())?;

        let stored = || nats.stored(nats.primary()).expect("a count of messages");
        let stored_before = stored();
        let (sends, report) = self.measure(turn, &mut load, &nats.pids())?;
        assert_eq!(stored() - stored_before, sends, "stored and counted");
        Ok(report)
    }

    /// Runs a load that has warmed up for the measured time. Also returns the number of its sends.
    pub(super) fn measure(
        &self,
        turn: &Turn<'_>,
        load: &mut Multiplexer<impl Producer>,
        pids: &[u32],
    ) -> io::Result<(u64, Report)> {
        let before = Usage::of(pids);
        let mut latencies = Vec::new();
        let end = Instant::now() + turn.window(SECONDS);
        let client_cpu = load.run(end, Duration::ZERO, |sent, done| {
            latencies.push(done - sent.begun);
        })?;
        let usage = Usage::of(pids).since(&before);
        let sends = latencies.len() as u64;
        let waits = Waits::from_iter(latencies);
        let micros = [50, 99, 100].map(|percent| waits.percentile(percent).as_secs_f64() * 1e6);
        let cpu = [usage.cpu_seconds(), client_cpu.as_secs_f64()];
        Ok((sends, self.report(turn, sends as f64, micros, cpu)))
    }

    /// The old binary stands for 0.7.0.
    fn target(&self) -> Target {
        match (self.nodes, self.row.producers) {
            _ if !self.is_persisted || self.row.batch > 1 => Target::NO_SLOWER,
            (_, 1) => Target::AtLeastOf(1.0, Contender::SyncedNats),
            (3, 64) => Target::AtLeastOf(1.5, Contender::Old),
            _ => Target::NO_SLOWER,
        }
    }

    fn report(&self, turn: &Turn<'_>, sends: f64, micros: [f64; 3], cpu: [f64; 2]) -> Report {
        let [p50, p99, longest] = micros.map(|micros| micros / 1e3);
        let [nodes, client] = cpu.map(|seconds| seconds * 1e6 / sends);
        let rate = sends / turn.window(SECONDS).as_secs_f64();
        let (name, rate) = match self.row.batch {
            1 => ("sends a second", rate),
            batch => ("messages a second", rate * batch as f64),
        };
        Report::default()
            .check(name, rate, self.target())
            .figure("p50, ms", p50)
            .figure("p99, ms", p99)
            .figure("longest, ms", longest)
            .figure("CPU of the nodes for a send, µs", nodes)
            .figure("CPU of the client for a send, µs", client)
    }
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

/// A producer of NATS. All its subjects have one length.
pub(super) struct Publisher<'a> {
    client: NatsClient,
    frame: Vec<u8>,
    subjects: &'a [String],
}

impl<'a> Publisher<'a> {
    pub(super) fn new(
        mut client: NatsClient,
        subjects: &'a [String],
        bytes: usize,
    ) -> io::Result<Self> {
        let payload = Random::new(1).bytes(bytes);
        // This also reads the server's INFO line, which the loop would take for an answer.
        client.request(&subjects[0], &payload)?;
        Ok(Self {
            frame: client.frame(&subjects[0], &payload),
            client,
            subjects,
        })
    }
}

impl Producer for Publisher<'_> {
    fn socket(&self) -> RawFd {
        self.client.socket()
    }

    fn send(&mut self, partition: usize) -> io::Result<()> {
        let subject = self.subjects[partition].as_bytes();
        self.frame["PUB ".len()..][..subject.len()].copy_from_slice(subject);
        self.client.post(&self.frame)
    }

    fn answer(&mut self) -> io::Result<Answer> {
        self.client.acknowledgement()?;
        Ok(Answer::Acknowledged)
    }
}
