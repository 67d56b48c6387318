//! Measures what operations cost: how long writes pause when the primary goes, how long a cluster
//! with many partitions takes to restart, how long `biplane dev` takes to be ready, how the start
//! grows with the stored data, and what the scrub and busy neighbours cost producers.
//!
//! The binaries are arguments, so that release builds can be measured and compared.

mod first_send;
mod frozen;
#[allow(dead_code, reason = "shared with another benchmark")]
#[path = "../common/load.rs"]
mod load;
mod neighbours;
mod pause;
#[allow(dead_code, reason = "shared with another benchmark")]
#[path = "../common/producer.rs"]
mod producer;
mod scrape;
mod slow_disk;
mod starts;
mod storage;
#[allow(dead_code, reason = "shared with the tests of the official client")]
#[path = "../../tests/support/mod.rs"]
mod support;
#[allow(dead_code, reason = "shared with the test of scale")]
#[path = "../../tests/scale/topology.rs"]
mod topology;

use std::path::PathBuf;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "operations_bench")]
struct Arguments {
    #[command(subcommand)]
    measurement: Option<Measurement>,
    /// Repetitions of each measurement
    #[arg(long, global = true, default_value_t = 5)]
    rounds: usize,
    /// Passed by `cargo bench`
    #[arg(long, global = true, hide = true)]
    bench: bool,
}

#[derive(Subcommand)]
enum Measurement {
    /// Longest pause of writes when the primary gets SIGTERM
    Sigterm {
        program: PathBuf,
        /// Partitions, all of which have been written to
        #[arg(long, value_delimiter = ',', default_value = "4,1000")]
        partitions: Vec<u32>,
    },
    /// Longest pause of writes when the primary gets SIGKILL
    Kill { program: PathBuf },
    /// Rate and p99 of one small producer while the backup behind the primary is frozen
    Frozen { program: PathBuf },
    /// Longest pause of writes when the primary can send but not receive
    OneWay { program: PathBuf },
    /// First and second send to a new topic on three nodes
    FirstSend { program: PathBuf },
    /// Requests, new topics, unsynced time, a stop, a kill and overload on slow disks
    SlowDisk { program: PathBuf },
    /// Small sends beside a topic that rolls every 2 s, with syncs of 300 ms; two binaries by turns
    Rolling(neighbours::Options),
    /// Small sends beside HTTP polls of 5 MB, two binaries by turns
    HttpPolls(neighbours::Options),
    /// Restart of three nodes until all are ready, two binaries by turns
    Restart {
        old: PathBuf,
        new: PathBuf,
        #[arg(long, default_value_t = 60_000)]
        partitions: u32,
    },
    /// Start of `biplane dev` until it is ready, two binaries by turns
    Dev { old: PathBuf, new: PathBuf },
    /// Start of one node until its first poll, with little and with much data by turns
    FirstPoll {
        program: PathBuf,
        /// Megabytes that the small node stores
        #[arg(long, default_value_t = 800)]
        small: u64,
        /// Megabytes that the large node stores
        #[arg(long, default_value_t = 8_000)]
        large: u64,
        /// Megabytes that are sent right before each kill -9
        #[arg(long, default_value_t = 20)]
        before_kill: u64,
    },
    /// Time and size of a scrape of one node, and the rate of a producer with and without it
    Scrape {
        program: PathBuf,
        #[arg(long, default_value_t = 60_000)]
        partitions: u32,
        #[arg(long, default_value_t = 1_000)]
        groups: u32,
        /// Seconds between two scrapes
        #[arg(long, default_value_t = 15)]
        interval: u64,
    },
    /// Rate of a producer at one node, with the scrub off and on by turns
    Scrub {
        program: PathBuf,
        /// Megabytes that the scrub has to read
        #[arg(long, default_value_t = 2_000)]
        stored: u64,
        /// Megabytes that the producer sends in each turn
        #[arg(long, default_value_t = 2_000)]
        sent: u64,
    },
}

fn main() {
    let Arguments {
        measurement,
        rounds,
        ..
    } = Arguments::parse();
    match measurement {
        Some(Measurement::Sigterm {
            program,
            partitions,
        }) => {
            for count in partitions {
                pause::measure(&program, pause::Fault::Sigterm, count, rounds);
            }
        }
        Some(Measurement::Kill { program }) => {
            pause::measure(&program, pause::Fault::Kill, 4, rounds);
        }
        Some(Measurement::Frozen { program }) => frozen::measure(&program, rounds),
        Some(Measurement::OneWay { program }) => {
            pause::measure(&program, pause::Fault::OneWay, 4, rounds);
        }
        Some(Measurement::FirstSend { program }) => first_send::measure(&program, rounds),
        Some(Measurement::SlowDisk { program }) => slow_disk::measure(&program),
        Some(Measurement::Rolling(options)) => neighbours::rolling(&options, rounds),
        Some(Measurement::HttpPolls(options)) => neighbours::http_polls(&options, rounds),
        Some(Measurement::Restart {
            old,
            new,
            partitions,
        }) => starts::restart([&old, &new], partitions, rounds),
        Some(Measurement::Dev { old, new }) => starts::dev([&old, &new], rounds),
        Some(Measurement::FirstPoll {
            program,
            small,
            large,
            before_kill,
        }) => storage::first_poll(&program, [small, large], before_kill, rounds),
        Some(Measurement::Scrub {
            program,
            stored,
            sent,
        }) => storage::scrub(&program, (stored, sent), rounds),
        Some(Measurement::Scrape {
            program,
            partitions,
            groups,
            interval,
        }) => {
            let interval = std::time::Duration::from_secs(interval);
            scrape::measure(&program, (partitions, groups), interval, rounds);
        }
        // A plain `cargo bench` of the workspace has no binaries to give.
        None => println!("operations_bench: name a measurement; see --help"),
    }
}

/// Prints a figure's median and all its values, in seconds. Returns the median.
fn print_figure(figure: &str, seconds: &[f64]) -> f64 {
    let mut sorted = seconds.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let median = sorted[sorted.len() / 2];
    println!("{figure}: median {median:.3} s of {seconds:.3?}");
    median
}
