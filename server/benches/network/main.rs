//! Measures replication, repair and state transfer between real nodes whose links have a rate
//! and a delay, and prints each figure beside its target. Every row gets fresh nodes.
//!
//! docs/development/testing.md, "Network", describes the method.

mod biplane;
mod bulk;
mod catch_up;
mod cluster;
mod link;
#[path = "../common/load.rs"]
mod load;
mod nats;
#[allow(dead_code, reason = "shared with another benchmark")]
#[path = "../common/nats_client.rs"]
mod nats_client;
#[allow(dead_code, reason = "shared with another benchmark")]
#[path = "../common/nats_servers.rs"]
mod nats_servers;
mod preload;
#[path = "../common/producer.rs"]
mod producer;
mod pump;
mod relay;
#[path = "../common/report.rs"]
mod report;
mod rows;
mod small;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../tests/support/standalone.rs"]
mod support;
mod unequal;

use std::panic::{self, UnwindSafe};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum as _};

use biplane::Biplane;
use nats::Nats;
use rows::Row;

/// The C library's allocator maps and unmaps every large batch, which would bound the clients.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "network")]
struct Arguments {
    /// Rows to run; all by default
    #[arg(value_name = "ROW")]
    rows: Vec<Row>,
    /// The server to measure; that of this build by default
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Also run NATS JetStream, in the rows that are compared with it
    #[arg(long)]
    nats: bool,
    /// Length of a load; a backup that catches up gets this beyond three times what the link needs
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let program = arguments.binary;
    let program = program.unwrap_or_else(support::server::program_under_test);
    let window = Duration::from_secs(arguments.seconds);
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
        // Figures come before the nodes go, since deleting many partitions is slow.
        let is_met = measure("Biplane", || {
            let mut cluster = Biplane::launch(&program, row.nodes(), row.shape(), row.variables());
            let report = row.run_on_biplane(&mut cluster, window);
            report.print_with_targets();
            report.is_met()
        });
        if is_met != Some(true) {
            missed.push(name.to_owned());
        }
        if arguments.nats && row.is_compared_with_nats() {
            measure("NATS", || {
                row.run(&mut Nats::launch(row.shape()), window).print();
            });
        }
        println!();
    }
    let met = rows.len() - missed.len();
    println!("{met} of {} rows meet their targets", rows.len());
    if missed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("missed: {}", missed.join(" "));
    ExitCode::FAILURE
}

/// A panic ends only this run, whose nodes go as it unwinds.
fn measure<T>(system: &str, run: impl FnOnce() -> T + UnwindSafe) -> Option<T> {
    println!("  {system}");
    let outcome = panic::catch_unwind(run).ok();
    if outcome.is_none() {
        println!("    FAILED without figures");
    }
    outcome
}
