//! Measures real nodes, and prints each figure beside its target, an older binary and a rival.
//!
//! A *measurement* has *rows*. A *turn* is one run of a row on fresh nodes from the `fixture`,
//! under clients that `load` drives. `turns` repeats the turns, and `report` prints their medians.
//! docs/development/testing.md, "Measurements", describes the methods.

mod fixture;
mod load;
mod measurements;
mod netns_load;
mod report;
mod turns;

#[allow(dead_code, reason = "shared with `biplane bench`")]
#[path = "../../src/tools/bench/multiplexer.rs"]
mod multiplexer;
#[allow(dead_code, unused_imports, reason = "shared with `biplane bench`")]
#[path = "../../src/tools/bench/probe.rs"]
mod probe;

#[allow(dead_code, reason = "shared with the tests of a resize")]
#[path = "../../tests/resize/applications.rs"]
mod applications;
#[allow(dead_code, reason = "shared with the tests of backups")]
#[path = "../../tests/backup"]
mod backup {
    pub(crate) mod site;
}
#[allow(dead_code, reason = "shared with the tests of limits")]
#[path = "../../tests/limits"]
mod limits {
    pub(crate) mod load;
    pub(crate) mod nodes;
}
#[allow(dead_code, reason = "shared with the tests of the official client")]
#[path = "../../tests/official_client"]
mod official_client {
    pub(crate) mod balancer;
    pub(crate) mod site;
}
#[allow(dead_code, reason = "shared with the tests of a resize")]
#[path = "../../tests/resize/steps.rs"]
mod steps;
#[allow(dead_code, reason = "shared with all tests")]
#[path = "../../tests/support/mod.rs"]
mod support;
#[path = "../../tests/resize/traffic.rs"]
mod traffic;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use measurements::Measurement;
use turns::Bench;

/// The C library's allocator maps and unmaps every large batch, which would bound the clients.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures Biplane on fresh nodes in TMPDIR. `MEASUREMENT --help` lists its rows. The exit code
/// is 1 if a turn fails, or if the measured binary misses a target.
#[derive(Parser)]
#[command(name = "measure", disable_help_subcommand = true)]
#[command(subcommand_value_name = "MEASUREMENT")]
#[command(subcommand_help_heading = "Measurements")]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Passed by `cargo bench`
    #[arg(long, global = true, hide = true)]
    bench: bool,
    #[command(flatten)]
    common: turns::Common,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Measurement(Measurement),
    /// The load that `tests/netns/run.py` puts on its hosts
    #[command(hide = true)]
    NetnsLoad {
        seed: u64,
        #[arg(required = true)]
        addresses: Vec<SocketAddr>,
    },
    /// A process of the ceiling
    #[command(hide = true)]
    ServeCeiling { role: String },
    /// The process behind a slow disk
    #[command(hide = true)]
    ServeDisk { folder: PathBuf },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.command {
        Some(Command::Measurement(measurement)) => {
            let mut bench = Bench::new(arguments.common);
            measurement.run(&mut bench);
            return bench.finish();
        }
        Some(Command::NetnsLoad { seed, addresses }) => netns_load::serve(seed, addresses),
        Some(Command::ServeCeiling { role }) => fixture::ceiling::serve(&role).expect("a ceiling"),
        Some(Command::ServeDisk { folder }) => fixture::disk::serve(&folder),
        // A plain `cargo bench` of the workspace names none.
        None => println!("measure: name a measurement; see --help"),
    }
    ExitCode::SUCCESS
}
