//! Measures the resident memory of three nodes with a budget of 256 MiB under the heaviest loads
//! together. It fails above 384 MiB, when an acknowledged message is lost, or when a node stays at
//! 128 MiB or more afterwards. It needs about 8 GB in the temporary directory.

#[path = "../tests/limits/load.rs"]
mod load;
#[allow(dead_code, reason = "shared with the tests of limits")]
#[path = "../tests/limits/nodes.rs"]
mod nodes;
#[allow(dead_code, reason = "shared with the tests of the official client")]
#[path = "../tests/support/mod.rs"]
mod support;

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use self::nodes::MIB;

#[derive(Parser)]
#[command(name = "memory_bench")]
struct Arguments {
    /// The server to measure; the one of this build by default.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// How long the load lasts.
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Freezes a backup for this many seconds under the load, so that it has to catch up.
    #[arg(long, default_value_t = 0)]
    freeze: u64,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let arguments = Arguments::parse();
    let load = load::Load {
        program: arguments
            .binary
            .unwrap_or_else(support::server::program_under_test),
        budget: 256 * MIB,
        producers: 16,
        partitions: 64,
        pollers: 20,
        strangers: 50,
        duration: Duration::from_secs(arguments.seconds),
        batches_min: 64,
        freeze: Duration::from_secs(arguments.freeze),
    };
    let peak = load.run(128 * MIB).iter().map(|node| node.peak).max();
    assert!(peak <= Some(384 * MIB), "a node passed 384 MiB");
    println!("the budget held");
}
