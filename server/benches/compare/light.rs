//! Single sends to the partitions in turn. The client of both binaries is
//! `biplane bench produce --light` of the new one.

use std::process::Command;
use std::time::Duration;

use clap::Args;
use serde_json::Value;

use crate::nodes::Nodes;
use crate::support::{PASSWORD, USER};
use crate::tables::{cell, median};
use crate::{CONTENDERS, Contest, nats, order_of_turns};

pub(crate) const PAYLOAD_BYTES: usize = 100;

const HEAD: &str = "\
Several figures in a cell: old, new, and NATS if it ran.

| Nodes | Producers | Partitions | Rate | p99 | Times NATS | Sends a second | p50, µs | p99, µs | \
Longest, ms | CPU of the nodes a send, µs | CPU of the client a send, µs |
|---|---|---|---|---|---|---|---|---|---|---|---|";

#[derive(Args)]
pub(crate) struct Options {
    /// Run these rows with the light client instead; without a value 1x1,64x1,500x1,64x64,64x1000
    #[arg(long, value_name = "PRODUCERSxPARTITIONS", value_parser = row, value_delimiter = ',')]
    #[arg(num_args = 0..=1, default_missing_value = "1x1,64x1,500x1,64x64,64x1000")]
    #[arg(conflicts_with_all = ["loads", "steady", "batch", "offer", "calls"])]
    #[arg(conflicts_with_all = ["old_over", "new_over"])]
    light: Vec<Row>,
    /// Give NATS JetStream turns in the light rows
    #[arg(long, requires = "light", conflicts_with = "persisted")]
    nats: bool,
    /// Measured time of a light turn
    #[arg(long, requires = "light", default_value = "5", value_parser = seconds)]
    pub(crate) seconds: Duration,
    /// Seconds of load before the measured time
    #[arg(long, requires = "light", default_value = "3", value_parser = seconds)]
    pub(crate) warmup: Duration,
}

impl Options {
    pub(crate) fn is_chosen(&self) -> bool {
        !self.light.is_empty()
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Row {
    pub(crate) producers: usize,
    pub(crate) partitions: usize,
}

fn row(text: &str) -> Result<Row, &'static str> {
    const EXPECTED: &str = "expected two numbers from 1 to 1000, as in 64x1000";
    let count = |text: &str| text.parse().ok().filter(|count| (1..=1000).contains(count));
    let (producers, partitions) = text.split_once('x').ok_or(EXPECTED)?;
    Ok(Row {
        producers: count(producers).ok_or(EXPECTED)?,
        partitions: count(partitions).ok_or(EXPECTED)?,
    })
}

pub(crate) fn seconds(text: &str) -> Result<Duration, &'static str> {
    match text.parse() {
        Ok(seconds @ 0.1..=3600.0) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a number from 0.1 to 3600"),
    }
}

/// What one turn measured.
pub(crate) struct Figures {
    pub(crate) sends: f64,
    pub(crate) p50_micros: f64,
    pub(crate) p99_micros: f64,
    pub(crate) longest_micros: f64,
    pub(crate) nodes_cpu_seconds: f64,
    pub(crate) client_cpu_seconds: f64,
}

/// Prints a table with each row for each cluster size.
pub(crate) async fn compare(contest: &Contest, options: &Options, sizes: &[usize], rounds: u32) {
    println!("{HEAD}");
    for &count in sizes {
        for &row in &options.light {
            let mut turns: [Vec<Figures>; CONTENDERS] = Default::default();
            for contender in order_of_turns(rounds) {
                if let Some(side) = contest.sides.get(contender) {
                    let nodes = Nodes::start(side, count, &contest.dir).await;
                    turns[contender].push(turn(contest, &nodes, row, options));
                    nodes.remove();
                } else if options.nats {
                    turns[contender].push(nats::turn(count, &contest.dir, row, options));
                }
            }
            let name = format!("{count} | {} | {}", row.producers, row.partitions);
            print_row(&name, &turns, options.seconds.as_secs_f64());
        }
    }
}

fn turn(contest: &Contest, nodes: &Nodes, row: Row, options: &Options) -> Figures {
    let [_, new] = &contest.sides;
    let output = Command::new(&new.program)
        .args("bench produce --light --batch 1 --no-probes --keep --json -".split(' '))
        .args(["--user", USER, "--password", PASSWORD])
        .arg(format!("--address={}", nodes.address()))
        .arg(format!("--size={PAYLOAD_BYTES}"))
        .arg(format!("--producers={}", row.producers))
        .arg(format!("--partitions={}", row.partitions))
        .arg(format!("--seconds={}", options.seconds.as_secs_f64()))
        .arg(format!("--warmup={}", options.warmup.as_secs_f64()))
        .args(contest.mode.persisted.then_some("--durability=persisted"))
        .args(nodes.pids().iter().map(|pid| format!("--pids={pid}")))
        .output()
        .expect("the new binary starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "`bench` of NEW failed: {errors}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
    let number = |value: &Value| value.as_f64().expect("a figure");
    let latency = &report["produce"]["latency"];
    let usages = report["nodes"].as_array().into_iter().flatten();
    Figures {
        sends: number(&report["produce"]["requests"]),
        p50_micros: number(&latency["p50"]),
        p99_micros: number(&latency["p99"]),
        longest_micros: number(&latency["max"]),
        nodes_cpu_seconds: usages.map(|usage| number(&usage["cpu_seconds"])).sum(),
        client_cpu_seconds: number(&report["light_client_cpu_seconds"]),
    }
}

fn print_row(name: &str, turns: &[Vec<Figures>], seconds: f64) {
    let ran = || turns.iter().filter(|own| !own.is_empty());
    let medians = |figure: &dyn Fn(&Figures) -> f64| -> Vec<f64> {
        ran().map(|own| median(own.iter().map(figure))).collect()
    };
    let rate = medians(&|turn| turn.sends / seconds);
    let p99 = medians(&|turn| turn.p99_micros);
    let times_nats = rate.get(2).map(|nats| [rate[0] / nats, rate[1] / nats]);
    let cells = [
        cell([rate[1] / rate[0]], 2),
        cell([p99[1] / p99[0]], 2),
        cell(times_nats.into_iter().flatten(), 2),
        cell(rate, 0),
        cell(medians(&|turn| turn.p50_micros), 0),
        cell(p99, 0),
        cell(medians(&|turn| turn.longest_micros / 1e3), 1),
        cell(
            medians(&|turn| turn.nodes_cpu_seconds * 1e6 / turn.sends),
            1,
        ),
        cell(
            medians(&|turn| turn.client_cpu_seconds * 1e6 / turn.sends),
            1,
        ),
    ];
    println!("| {name} | {} |", cells.join(" | "));
    for (own, name) in ran().zip(["old", "new", "NATS"]) {
        let rates = cell(own.iter().map(|turn| turn.sends / seconds), 0);
        eprintln!("    {name}, each turn: {rates}");
    }
}
