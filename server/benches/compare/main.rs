//! Runs the same loads through the official Rust client against two binaries by turns, and against
//! a ceiling. It prints the second's figures over the first's, and the rates of both as a share of
//! the ceiling's. Every turn gets fresh nodes.
//!
//! The sides may also differ in transport or variables, to compare QUIC with TLS, encryption with
//! none, or two shards with one.
//!
//! With `--light` the client is `biplane bench`, and NATS JetStream may take the ceiling's place.
//! With `--writes` it counts the device's writes under a steady load.

mod ceiling;
mod counts;
mod feed;
mod light;
mod loads;
#[allow(dead_code, reason = "shared with `biplane bench`")]
#[path = "../../src/tools/bench/multiplexer.rs"]
mod multiplexer;
mod nats;
#[path = "../common/nats_client.rs"]
mod nats_client;
#[path = "../common/nats_servers.rs"]
mod nats_servers;
mod nodes;
#[allow(dead_code, unused_imports, reason = "shared with `biplane bench`")]
#[path = "../../src/tools/bench/probe.rs"]
mod probe;
mod store;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../tests/support/standalone.rs"]
mod support;
mod tables;
mod writes;

use std::path::PathBuf;

use clap::Parser;

use ceiling::Ceiling;
use loads::{Figures, Load, Mode, Turn};
use nodes::{Nodes, Servers, Side, Transport};
use probe::Probes;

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
    #[command(flatten)]
    light: light::Options,
    #[command(flatten)]
    writes: writes::WriteOptions,
    /// Repeat each large load at this share of its ceiling's rate, for the latency
    #[arg(long, value_name = "SHARE", value_parser = share)]
    offer: Option<f64>,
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
    /// Be a process of the ceiling
    #[arg(long, hide = true)]
    serve_ceiling: Option<String>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn share(text: &str) -> Result<f64, &'static str> {
    let share = text.parse().ok().filter(|it| (0.01..=1.0).contains(it));
    share.ok_or("expected a number from 0.01 to 1")
}

/// What takes turns: the old binary, the new one, and the ceiling or NATS.
const CONTENDERS: usize = 3;

/// The turns of each contender.
type Turns = [Vec<Figures>; CONTENDERS];

/// The contender of each turn. None always inherits what the same other one left in the caches.
fn order_of_turns(rounds: u32) -> impl Iterator<Item = usize> {
    (0..rounds as usize).flat_map(|round| {
        let mut order: [usize; CONTENDERS] = std::array::from_fn(|contender| contender);
        order.swap(0, round % 2);
        order.rotate_left(round % CONTENDERS);
        order
    })
}

struct Contest {
    sides: [Side; 2],
    mode: Mode,
    dir: PathBuf,
}

impl Contest {
    async fn run(&self, count: usize, load: Load, turn: Turn, rounds: u32) -> Turns {
        let mut turns = Turns::default();
        for contender in order_of_turns(rounds) {
            let servers = match self.sides.get(contender) {
                Some(side) => Servers::Nodes(Nodes::start(side, count, &self.dir).await.into()),
                None if load.is_large() => {
                    Servers::Ceiling(Ceiling::chain(count, &self.dir, load.rules(self.mode)))
                }
                None => Servers::Ceiling(Ceiling::responder()),
            };
            turns[contender].push(load.run(&servers, self.mode, turn).await);
        }
        turns
    }
}

fn main() {
    let arguments = Arguments::parse();
    match &arguments.serve_ceiling {
        Some(role) => ceiling::serve(role).expect("a ceiling"),
        None => compare(arguments),
    }
}

#[tokio::main]
async fn compare(mut arguments: Arguments) {
    if arguments.mode.steady {
        for variables in [&mut arguments.old_env, &mut arguments.new_env] {
            variables.extend(variable("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL=50ms"));
        }
    }
    let [old, new] = &arguments.programs[..] else {
        // A plain `cargo bench` of the workspace has no binaries to give.
        return println!("compare: name two binaries; see --help");
    };
    let contest = Contest {
        sides: [
            Side::new(old, arguments.old_over, &arguments.old_env),
            Side::new(new, arguments.new_over, &arguments.new_env),
        ],
        mode: arguments.mode,
        dir: arguments.dir.unwrap_or_else(std::env::temp_dir),
    };
    let loads = if arguments.loads.is_empty() {
        Load::ALL.to_vec()
    } else {
        arguments.loads
    };
    if arguments.writes.is_chosen() {
        return writes::compare(
            &contest,
            &arguments.writes,
            &arguments.nodes,
            arguments.rounds,
        )
        .await;
    }
    tables::print_probes(&Probes::run(&contest.dir).expect("the probes"));
    if arguments.light.is_chosen() {
        return light::compare(
            &contest,
            &arguments.light,
            &arguments.nodes,
            arguments.rounds,
        )
        .await;
    }
    println!("{}", tables::RATES);
    let mut offered = Vec::new();
    for &count in &arguments.nodes {
        for &load in &loads {
            let name = format!("{count} | {}", load.title(contest.mode));
            let run = |turn, rounds| contest.run(count, load, turn, rounds);
            let turns = run(Turn::Eager, arguments.rounds).await;
            let traced = run(Turn::Traced, arguments.calls.into()).await;
            tables::print_rates(&name, load.bytes(contest.mode), &turns, &traced);
            if let Some(share) = arguments.offer.filter(|_| load.is_large()) {
                let [.., ceiling] = tables::medians(&turns, |it| it.rate);
                let rate = share * ceiling;
                let turns = run(Turn::Offered(rate), arguments.rounds).await;
                offered.push(tables::offered(&name, rate, &turns));
            }
        }
    }
    if !offered.is_empty() {
        println!("\n{}\n{}", tables::OFFERED, offered.join("\n"));
    }
}
