//! Runs a row by turns, so that the binaries and their rival meet the same machine.

use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};

use crate::fixture::{kafka, nats};
use crate::probe::Probes;
use crate::report::{self, Report};
use crate::support::deployment::Setup;
use crate::support::server::program_under_test;

#[derive(Args)]
#[command(next_help_heading = "Options of all measurements")]
pub(crate) struct Common {
    /// The server to measure; by default BIPLANE_TEST_PROGRAM, or the server of this build
    #[arg(long, global = true, value_name = "PATH", value_parser = program)]
    binary: Option<PathBuf>,
    /// A server to compare it with, by turns
    #[arg(long, global = true, value_name = "PATH", value_parser = program)]
    old: Option<PathBuf>,
    /// Give NATS JetStream turns in the rows that it can run
    #[arg(long, global = true)]
    nats: bool,
    /// Give Apache Kafka turns in the rows that it can run; needs Java 25 and Maven
    #[arg(long, global = true)]
    kafka: bool,
    /// Turns of each server in a row; each measurement has its own default
    #[arg(long, global = true, value_name = "N", value_parser = value_parser!(u8).range(1..))]
    rounds: Option<u8>,
    /// Measured time of a turn, in the rows that run for a fixed time
    #[arg(long, global = true, value_parser = seconds)]
    seconds: Option<Duration>,
    /// Use only this share of a row's data, for a trial whose figures mean nothing
    #[arg(long, global = true, value_name = "SHARE", default_value = "1", value_parser = share)]
    scale: f64,
}

fn program(text: &str) -> Result<PathBuf, &'static str> {
    let path = Path::new(text).canonicalize().ok();
    let file = path.filter(|path| path.is_file());
    file.ok_or("no such file; cargo runs this program in server/, so give an absolute path")
}

pub(crate) fn seconds(text: &str) -> Result<Duration, &'static str> {
    match text.parse() {
        Ok(seconds @ 0.1..=3600.0) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a number from 0.1 to 3600"),
    }
}

fn share(text: &str) -> Result<f64, &'static str> {
    let share = text.parse().ok().filter(|it| (0.001..=1.0).contains(it));
    share.ok_or("expected a number from 0.001 to 1")
}

#[derive(Args)]
pub(crate) struct Sizes {
    /// Cluster sizes
    #[arg(long, value_delimiter = ',', default_value = "3,1")]
    #[arg(value_parser = value_parser!(u8).range(1..=5))]
    nodes: Vec<u8>,
}

impl Sizes {
    pub(crate) fn each(&self) -> impl Iterator<Item = usize> {
        self.nodes.iter().map(|count| usize::from(*count))
    }
}

pub(crate) fn chosen_or<'a, T>(chosen: &'a [T], default: &'a [T]) -> &'a [T] {
    if chosen.is_empty() { default } else { chosen }
}

/// A case of a measurement. Its comment is its description.
pub(crate) trait Row: ValueEnum + Copy + Send + Sync + 'static {}

impl<T: ValueEnum + Copy + Send + Sync + 'static> Row for T {}

#[derive(Args)]
pub(crate) struct Rows<R: Row> {
    /// All by default
    rows: Vec<R>,
}

impl<R: Row> Rows<R> {
    /// Returns each row with its name and description as a title.
    pub(crate) fn titled(&self) -> impl Iterator<Item = (R, String)> {
        let title = |row: &R| {
            let value = row.to_possible_value().expect("no row is hidden");
            let description = value.get_help().expect("a description");
            (*row, format!("{}: {description}", value.get_name()))
        };
        chosen_or(&self.rows, R::value_variants()).iter().map(title)
    }
}

#[derive(Args)]
pub(crate) struct SizedRows<R: Row> {
    #[command(flatten)]
    rows: Rows<R>,
    #[command(flatten)]
    sizes: Sizes,
}

impl<R: Row> SizedRows<R> {
    /// Returns each row on each number of nodes, with its title.
    pub(crate) fn titled(&self) -> impl Iterator<Item = (R, usize, String)> {
        self.sizes.each().flat_map(|nodes| {
            let sized = move |(row, title)| (row, nodes, format!("{title}; {nodes} node(s)"));
            self.rows.titled().map(sized)
        })
    }
}

/// Ends the program with the exit code of a wrong command line.
pub(crate) fn refuse(reason: &str) -> ! {
    eprintln!("error: {reason}");
    std::process::exit(2);
}

/// Who has a turn, in the order of the table's columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contender {
    Old,
    New,
    Ceiling,
    /// The new binary with `partition.compress` off.
    Uncompressed,
    Nats,
    /// NATS that syncs each message before it acknowledges it.
    SyncedNats,
    Kafka,
    /// Kafka that syncs each batch before it acknowledges it.
    SyncedKafka,
}

impl Contender {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Old => "old",
            Self::New => "new",
            Self::Ceiling => "ceiling",
            Self::Uncompressed => "off",
            Self::Nats => "NATS",
            Self::SyncedNats => "NATS, synced",
            Self::Kafka => "Kafka",
            Self::SyncedKafka => "Kafka, synced",
        }
    }
}

pub(crate) struct Turn<'a> {
    common: &'a Common,
    pub(crate) contender: Contender,
    pub(crate) round: usize,
}

impl Turn<'_> {
    pub(crate) fn is_of_nats(&self) -> bool {
        matches!(self.contender, Contender::Nats | Contender::SyncedNats)
    }

    pub(crate) fn is_of_kafka(&self) -> bool {
        matches!(self.contender, Contender::Kafka | Contender::SyncedKafka)
    }

    /// Whether NATS or Kafka has the turn, and must sync before it acknowledges.
    pub(crate) fn rival_syncs(&self) -> bool {
        matches!(
            self.contender,
            Contender::SyncedNats | Contender::SyncedKafka
        )
    }

    /// The server of this turn.
    pub(crate) fn program(&self) -> PathBuf {
        match (self.contender, &self.common.old) {
            (Contender::Old, Some(old)) => old.clone(),
            _ => self.new_program(),
        }
    }

    pub(crate) fn new_program(&self) -> PathBuf {
        let given = self.common.binary.clone();
        given.unwrap_or_else(program_under_test)
    }

    /// Nodes of this turn's server, with default timers.
    pub(crate) fn setup(&self, nodes: usize) -> Setup {
        Setup {
            timers: "",
            program: self.program(),
            ..Setup::new(nodes)
        }
    }

    /// The measured time.
    pub(crate) fn window(&self, default_seconds: u64) -> Duration {
        let default = Duration::from_secs(default_seconds);
        self.common.seconds.unwrap_or(default)
    }

    /// An amount of data or of partitions, after `--scale`.
    pub(crate) fn scaled(&self, amount: u64) -> u64 {
        (amount as f64 * self.common.scale).ceil() as u64
    }
}

pub(crate) struct Bench {
    common: Common,
    rows: usize,
    /// The titles of the rows that failed or missed a target.
    missed: Vec<String>,
}

impl Bench {
    pub(crate) fn new(common: Common) -> Self {
        if common.nats {
            let version = nats::version().unwrap_or_else(|| refuse("--nats needs nats-server"));
            println!("{}", version.trim());
        }
        if common.kafka {
            let versions = kafka::fetch().unwrap_or_else(|reason| refuse(&reason));
            println!("{versions}");
        }
        Self {
            common,
            rows: 0,
            missed: Vec::new(),
        }
    }

    pub(crate) fn has_kafka(&self) -> bool {
        self.common.kafka
    }

    /// Prints what the machine does without a server.
    pub(crate) fn print_probes(&self) {
        let probes = Probes::run(&std::env::temp_dir()).expect("the probes");
        println!(
            "Loopback: {:.0} MB/s, {:.0} µs. Copy: {:.0} MB/s. Syncs: {:.0} a second.",
            probes.stream_megabytes_per_second,
            probes.ping_pong_micros,
            probes.copy_megabytes_per_second,
            probes.syncs_per_second,
        );
    }

    /// Gives each contender its turns, and prints their table. Of the `rivals`, NATS and Kafka take
    /// part only with their options.
    pub(crate) fn row(
        &mut self,
        title: &str,
        default_rounds: u8,
        rivals: &[Contender],
        run: impl Fn(&Turn<'_>) -> Report,
    ) {
        println!("\n{title}\n");
        let common = &self.common;
        let takes_part = |contender: &Contender| match contender {
            Contender::Old => common.old.is_some(),
            Contender::Nats | Contender::SyncedNats => common.nats,
            Contender::Kafka | Contender::SyncedKafka => common.kafka,
            Contender::New | Contender::Ceiling | Contender::Uncompressed => true,
        };
        let all = [&[Contender::Old, Contender::New], rivals].concat();
        let all = Vec::from_iter(all.into_iter().filter(takes_part));
        let mut reports = BTreeMap::<_, Vec<Report>>::new();
        for round in 0..usize::from(common.rounds.unwrap_or(default_rounds)) {
            // No contender always inherits what the same other one left in the caches.
            let mut order = all.clone();
            order.rotate_left(round / 2 % all.len());
            if round % 2 == 1 {
                order.reverse();
            }
            for contender in order {
                let turn = Turn {
                    common,
                    contender,
                    round,
                };
                let report = isolated(|| run(&turn));
                reports.entry(contender).or_default().push(report);
            }
        }
        self.rows += 1;
        if !report::print(&reports) {
            self.missed.push(title.to_owned());
        }
    }

    pub(crate) fn finish(self) -> ExitCode {
        let met = self.rows - self.missed.len();
        println!("\n{met} of {} rows ran and met their targets", self.rows);
        self.missed.iter().for_each(|row| println!("not: {row}"));
        ExitCode::from(u8::from(met < self.rows))
    }
}

/// Runs a turn with a runtime of its own, so that none of its clients dials the nodes of the next.
/// A panic ends only this turn, whose nodes go as it unwinds.
fn isolated(run: impl FnOnce() -> Report) -> Report {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let context = runtime.enter();
    let outcome = panic::catch_unwind(AssertUnwindSafe(run));
    drop(context);
    runtime.shutdown_background();
    outcome.unwrap_or_else(|_| Report::default().failed("the turn ended without figures"))
}
