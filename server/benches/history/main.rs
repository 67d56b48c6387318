//! Measures what old data costs real nodes in reads, writes, memory and time, and prints each
//! figure beside its target. Every row gets fresh nodes.
//!
//! docs/development/testing.md, "History", describes the method.

mod catch_up;
mod cluster;
mod cost;
mod device;
mod disk;
mod events;
mod files;
#[allow(dead_code, reason = "shared with another benchmark")]
#[path = "../common/load.rs"]
mod load;
mod memory;
mod overload;
#[path = "../common/producer.rs"]
mod producer;
mod reads;
#[allow(dead_code, reason = "shared with another benchmark")]
#[path = "../common/report.rs"]
mod report;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../tests/support/standalone.rs"]
mod support;
mod writes;

use std::panic;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};

use report::Report;

/// The C library's allocator maps and unmaps every large batch, which would bound the clients.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const MB: u64 = 1_000_000;
const MIB: u64 = 1 << 20;

#[derive(Parser)]
#[command(name = "history")]
struct Arguments {
    /// Rows to run; all by default. Those with a disk's rate need root
    #[arg(value_name = "ROW")]
    rows: Vec<Row>,
    /// The server to measure; that of this build by default
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Length of a load; that of `overload` is twice as long
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[command(flatten)]
    history: events::History,
    /// Be the process behind a slow disk at this folder
    #[arg(long, hide = true)]
    serve_disk: Option<PathBuf>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Row {
    /// a backup is stopped and misses 100 MB
    Missed,
    /// the same at 25 MB/s, with a tenth of the history
    ReturnSmall,
    /// the same with all of it
    ReturnLarge,
    /// the primary dies 8 s after that return, with a tenth of the history
    FailoverSmall,
    /// the same with all of it
    FailoverLarge,
    /// an empty node refills a partition of 66,000 segments
    Segments,
    /// polls of one old message of 10 kB
    Poll,
    /// eight consumers replay at 25 MB/s, beside producers at 8 MB/s
    Replay,
    /// one node at 50 MB/s: 12 consumers replay what retention is removing
    Expiring,
    /// 180,000 small sends to a `persisted` topic of 4 MiB, with a budget of 64 MiB
    Persisted,
    /// four producers of `persisted` batches of 50 kB, on disks of 25 MB/s
    Written,
    /// one batch of 1 MB in each of 800 partitions, with a budget of 256 MiB
    LastBatches,
    /// producers offer 20 MB/s to disks of 10 MB/s
    Overload,
    /// one node at 125 MB/s: another program writes 1.5 GB, beside sends to 500 partitions
    Neighbour,
    /// each event with a tenth of the history and with all of it
    Events,
}

impl Row {
    fn run(self, program: &Path, arguments: &Arguments) -> Report {
        let window = Duration::from_secs(arguments.seconds);
        let held = arguments.history.bytes();
        match self {
            Self::Missed => catch_up::bytes_read(program, held),
            Self::ReturnSmall => catch_up::time_to_ready(program, held / 10),
            Self::ReturnLarge => catch_up::time_to_ready(program, held),
            Self::FailoverSmall => catch_up::failover(program, held / 10),
            Self::FailoverLarge => catch_up::failover(program, held),
            Self::Segments => catch_up::many_segments(program),
            Self::Poll => reads::single_messages(program),
            Self::Replay => reads::beside_producers(program, window),
            Self::Expiring => reads::beside_retention(program, window),
            Self::Persisted => memory::prepare_log(program),
            Self::Written => writes::medium_batches(program, window),
            Self::LastBatches => memory::last_batches(program),
            Self::Overload => overload::by_producers(program, 2 * window),
            Self::Neighbour => overload::by_neighbour(program, window),
            Self::Events => events::compare(program, &arguments.history),
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(folder) = &arguments.serve_disk {
        disk::serve(folder);
        return ExitCode::SUCCESS;
    }
    let program = arguments.binary.clone();
    let program = program.unwrap_or_else(support::server::program_under_test);
    let rows = if arguments.rows.is_empty() {
        Row::value_variants()
    } else {
        &arguments.rows[..]
    };
    let mut missed = Vec::new();
    for &row in rows {
        let title = row.to_possible_value().expect("no row is hidden");
        let name = title.get_name();
        println!("{name}: {}", title.get_help().expect("a description"));
        let start = Instant::now();
        // A panic ends only this row, whose nodes go as it unwinds.
        let report = panic::catch_unwind(|| row.run(&program, &arguments));
        match &report {
            Ok(report) => report.print_with_targets(),
            Err(_) => println!("    FAILED without figures"),
        }
        if !report.is_ok_and(|report| report.is_met()) {
            missed.push(name.to_owned());
        }
        println!("    (the row took {} s)\n", start.elapsed().as_secs());
    }
    let met = rows.len() - missed.len();
    println!("{met} of {} rows meet their targets", rows.len());
    if missed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("missed: {}", missed.join(" "));
    ExitCode::FAILURE
}

/// `amount` in multiples of `unit`.
fn per(amount: u64, unit: u64) -> f64 {
    amount as f64 / unit as f64
}
