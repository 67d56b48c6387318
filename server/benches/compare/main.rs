//! Runs the same loads through the official Rust client against two binaries by turns, and prints
//! the second's figures over the first's. Every turn gets fresh nodes.
//!
//! The sides may also differ in transport or variables, to compare QUIC with TLS, encryption with
//! none, or two shards with one.

mod counts;
mod loads;
mod nodes;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../tests/support/standalone.rs"]
mod support;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Parser;

use loads::{Figures, Load, Mode};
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
    #[command(flatten)]
    mode: Mode,
    /// Count system calls, in one more turn of each side under strace
    #[arg(long)]
    calls: bool,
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
    let mut arguments = Arguments::parse();
    if arguments.mode.steady {
        for variables in [&mut arguments.old_env, &mut arguments.new_env] {
            variables.extend(variable("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL=50ms"));
        }
    }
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
    println!(
        "| Nodes | Load | Rate | p99 | CPU of the nodes | Requests a second | p50, µs | \
         p99, µs | CPU a request, µs | CPU a GB, s | Peak MB | Context switches | System calls |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|---|---|");
    for &count in &arguments.nodes {
        for &load in &loads {
            let mut turns = [Vec::new(), Vec::new()];
            for round in 0..arguments.rounds as usize {
                // Neither side always inherits what the other left in the caches.
                for side in [round % 2, 1 - round % 2] {
                    let nodes = Nodes::start(&sides[side], count, &dir).await;
                    turns[side].push(load.run(&nodes, arguments.mode, false).await);
                }
            }
            let mut calls = Vec::new();
            for side in sides.iter().filter(|_| arguments.calls) {
                let nodes = Nodes::start(side, count, &dir).await;
                calls.push(load.run(&nodes, arguments.mode, true).await.calls);
            }
            print_row(count, load, &turns, &calls);
        }
    }
}

fn print_row(count: usize, load: Load, turns: &[Vec<Figures>; 2], calls: &[BTreeMap<String, f64>]) {
    let medians = |figure: fn(&Figures) -> f64| {
        turns.each_ref().map(|side| {
            let mut values: Vec<f64> = side.iter().map(figure).collect();
            values.sort_unstable_by(f64::total_cmp);
            values[values.len() / 2]
        })
    };
    let ratio = |[old, new]: [f64; 2]| new / old;
    let (rate, p99) = (medians(|it| it.rate), medians(|it| it.p99_micros));
    let cpu = medians(|it| it.cpu_micros);
    let both = |[old, new]: [f64; 2], digits: usize| format!("{old:.digits$}, {new:.digits$}");
    let cells = [rate, p99, cpu].map(|it| format!("{:.2}", ratio(it)));
    let pairs = [
        both(rate, 0),
        both(medians(|it| it.p50_micros), 0),
        both(p99, 0),
        both(cpu, 0),
        both(cpu.map(|micros| micros * 1e3 / load.bytes()), 2),
        both(medians(|it| it.peak_megabytes), 0),
        both(medians(|it| it.switches), 2),
        match calls {
            [old, new] => both([old["total"], new["total"]], 1),
            _ => String::new(),
        },
    ];
    let (title, cells, pairs) = (load.title(), cells.join(" | "), pairs.join(" | "));
    println!("| {count} | {title} | {cells} | {pairs} |");
    let rates = |side: &Vec<Figures>| side.iter().map(|it| it.rate).collect::<Vec<f64>>();
    eprintln!("    each turn: {:.0?}", turns.each_ref().map(rates));
    for (side, name) in ["old", "new"].into_iter().enumerate() {
        let threads = notable(&turns[side][0].cpu_micros_by_thread);
        eprintln!("    {name}, µs by thread in the first turn: {threads}");
        if let Some(calls) = calls.get(side) {
            eprintln!("    {name}, calls: {}", notable(calls));
        }
    }
}

/// The figures that do not round to zero.
fn notable(figures: &BTreeMap<String, f64>) -> String {
    let shown = figures.iter().filter(|(_, value)| **value >= 0.05);
    let shown = shown.map(|(name, value)| format!("{name} {value:.1}"));
    shown.collect::<Vec<_>>().join(", ")
}
