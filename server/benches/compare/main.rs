//! Runs the same loads through the official Rust client against two binaries by turns, and prints
//! the second's figures over the first's. Every turn gets fresh nodes and no warm-up.
//!
//! The sides may also differ in transport or variables, to compare QUIC with TLS, encryption with
//! none, or two shards with one.

mod loads;
mod nodes;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../tests/support/ports.rs"]
mod ports;

use std::path::PathBuf;

use clap::Parser;

use loads::{Figures, Load};
use nodes::{Nodes, Side, Transport};

/// The C library's allocator maps and unmaps every large batch, which would bound the clients.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "compare")]
struct Arguments {
    /// The binary to compare with, then the one to measure
    #[arg(num_args = 2, value_names = ["OLD", "NEW"])]
    programs: Vec<PathBuf>,
    /// Cluster sizes
    #[arg(long, value_delimiter = ',', default_value = "3,1")]
    nodes: Vec<usize>,
    /// Loads; all by default
    #[arg(long, value_delimiter = ',')]
    loads: Vec<Load>,
    /// Turns of each side; the medians are compared
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Transport of the old side
    #[arg(long, default_value = "tcp")]
    old_over: Transport,
    /// Transport of the new side
    #[arg(long, default_value = "tcp")]
    new_over: Transport,
    /// NAME=VALUE for the nodes of the old side
    #[arg(long, value_parser = variable)]
    old_env: Vec<(String, String)>,
    /// NAME=VALUE for the nodes of the new side
    #[arg(long, value_parser = variable)]
    new_env: Vec<(String, String)>,
    /// Folder for the nodes' data; the temporary folder by default
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

#[tokio::main]
async fn main() {
    let arguments = Arguments::parse();
    let [old, new] = &arguments.programs[..] else {
        // A plain `cargo bench` of the workspace has no binaries to give.
        return println!("compare: name two binaries; see --help");
    };
    let sides = [
        Side::new(old, arguments.old_over, &arguments.old_env),
        Side::new(new, arguments.new_over, &arguments.new_env),
    ];
    let dir = arguments.dir.unwrap_or_else(std::env::temp_dir);
    let loads = match arguments.loads.is_empty() {
        true => Load::ALL.to_vec(),
        false => arguments.loads,
    };
    println!("| Nodes | Load | Rate | p99 | CPU of the nodes | Requests a second | p99, µs |");
    println!("|---|---|---|---|---|---|---|");
    for &count in &arguments.nodes {
        for &load in &loads {
            let mut turns = [Vec::new(), Vec::new()];
            for round in 0..arguments.rounds as usize {
                // Neither side always inherits what the other left in the caches.
                for side in [round % 2, 1 - round % 2] {
                    let nodes = Nodes::start(&sides[side], count, &dir).await;
                    turns[side].push(load.run(&nodes).await);
                }
            }
            print_row(count, load, &turns);
        }
    }
}

fn print_row(count: usize, load: Load, turns: &[Vec<Figures>; 2]) {
    let medians = |figure: fn(&Figures) -> f64| {
        turns.each_ref().map(|side| {
            let mut values: Vec<f64> = side.iter().map(figure).collect();
            values.sort_unstable_by(f64::total_cmp);
            values[values.len() / 2]
        })
    };
    let ratio = |[old, new]: [f64; 2]| new / old;
    let (rate, p99) = (medians(|it| it.rate), medians(|it| it.p99_micros));
    println!(
        "| {count} | {} | {:.2} | {:.2} | {:.2} | {:.0}, {:.0} | {:.0}, {:.0} |",
        load.title(),
        ratio(rate),
        ratio(p99),
        ratio(medians(|it| it.cpu_per_request)),
        rate[0],
        rate[1],
        p99[0],
        p99[1],
    );
    let rates = |side: &Vec<Figures>| side.iter().map(|it| it.rate).collect::<Vec<f64>>();
    eprintln!("    each turn: {:.0?}", turns.each_ref().map(rates));
}
