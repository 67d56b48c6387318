//! `biplane bench table`: a cluster of three nodes on loopback, every load of the project's
//! targets several times, and a table of target against median.

use std::fmt::Write as _;
use std::thread;
use std::time::Duration;

use super::cluster::Cluster;
use super::options::{TableArgs, Workload};
use super::output::Output;
use super::results::Report;
use super::transport::Transport;
use super::{BenchError, measure};

/// Pause before each load, so that the disk finishes the writes of the previous one.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// A figure that has a target.
struct Target {
    name: &'static str,
    /// `>= NUMBER`, `<= NUMBER` or `stated`.
    target: &'static str,
    load: Load,
    value: fn(&Report) -> Option<f64>,
}

fn target_result(target: &str, value: f64) -> &'static str {
    let limit = |text: &str| text.parse::<f64>().expect("a target has a number");
    match target.split_once(' ') {
        Some((">=", least)) if value >= limit(least) => "met",
        Some(("<=", most)) if value <= limit(most) => "met",
        Some(_) => "missed",
        None => "stated",
    }
}

/// A workload and its arguments.
type Load = (Workload, &'static str);

// The targets of these four loads are ratios to the network, so their sends wait for no disk.
const ONE: Load = (Workload::Produce, "--producers 1 --durability replicated");
const FOUR: Load = (Workload::Produce, "--producers 4 --durability replicated");
const SMALL: Load = (
    Workload::Produce,
    "--producers 8 --batch 1 --size 100 --durability replicated",
);
const SINGLE: Load = (
    Workload::Produce,
    "--producers 1 --batch 10 --size 100 --durability replicated",
);
const CONSUMERS: Load = (Workload::Consume, "--consumers 4 --fill 100");
const LATENCY: Load = (Workload::Latency, "--batch 10 --size 100 --rate 1");
const PERSISTED: Load = (
    Workload::Produce,
    "--producers 16 --batch 10 --size 100 --durability persisted",
);

/// A ratio of a report by the name of what is divided.
pub(super) fn ratio(report: &Report, figure: &str) -> Option<f64> {
    let found = report.ratios.iter().find(|ratio| ratio.figure == figure);
    found.map(|ratio| ratio.ratio)
}

fn cpu(report: &Report, node: usize) -> Option<f64> {
    Some(report.nodes.get(node)?.cpu_seconds_per_gigabyte)
}

const TARGETS: [Target; 14] = [
    Target {
        name: "1 producer, 1,000 x 1,000 B: bytes / raw stream",
        target: ">= 0.10",
        load: ONE,
        value: |report| ratio(report, "produced bytes/s"),
    },
    Target {
        name: "4 producers, 1,000 x 1,000 B: bytes / raw stream",
        target: ">= 0.10",
        load: FOUR,
        value: |report| ratio(report, "produced bytes/s"),
    },
    Target {
        name: "8 producers, 1 x 100 B: requests / ping-pongs",
        target: ">= 1.5",
        load: SMALL,
        value: |report| ratio(report, "requests/s"),
    },
    Target {
        name: "1 producer, 10 x 100 B: p50 / ping-pong time",
        target: "<= 3.0",
        load: SINGLE,
        value: |report| ratio(report, "send p50"),
    },
    Target {
        name: "1 producer, 10 x 100 B: p99 / ping-pong time",
        target: "<= 6",
        load: SINGLE,
        value: |report| ratio(report, "send p99"),
    },
    Target {
        name: "4 consumers: bytes / raw stream",
        target: ">= 0.40",
        load: CONSUMERS,
        value: |report| ratio(report, "consumed bytes/s"),
    },
    Target {
        name: "send to arrival, 10 x 100 B, p99, microseconds",
        target: "stated",
        load: LATENCY,
        value: |report| Some(report.consume.as_ref()?.latency.p99),
    },
    Target {
        name: "16 persisted producers: commits / disk syncs",
        target: ">= 5",
        load: PERSISTED,
        value: |report| ratio(report, "commits/s"),
    },
    Target {
        name: "cpu s a GB, primary (1 producer)",
        target: "stated",
        load: ONE,
        value: |report| cpu(report, 0),
    },
    Target {
        name: "cpu s a GB, backups, larger (1 producer)",
        target: "stated",
        load: ONE,
        value: |report| Some(cpu(report, 1)?.max(cpu(report, 2)?)),
    },
    Target {
        name: "raw stream, MB/s",
        target: "stated",
        load: ONE,
        value: |report| Some(report.probes?.stream_megabytes_per_second),
    },
    Target {
        name: "ping-pong of 512 B, microseconds",
        target: "stated",
        load: SINGLE,
        value: |report| Some(report.probes?.ping_pong_micros),
    },
    Target {
        name: "memory copy, MB/s",
        target: "stated",
        load: ONE,
        value: |report| Some(report.probes?.copy_megabytes_per_second),
    },
    Target {
        name: "disk syncs a second",
        target: "stated",
        load: PERSISTED,
        value: |report| Some(report.probes?.syncs_per_second),
    },
];

/// Largest resident size of an idle node, in 10^6 bytes.
const IDLE_MEGABYTES: &str = "<= 60";

/// Runs the table.
pub(super) fn run(args: &TableArgs) -> Result<(), BenchError> {
    let cluster = Cluster::start(&args.cluster, &[])?;
    // Idle is measured before anything has been asked of the cluster.
    thread::sleep(SETTLE_TIME);
    let idle = cluster.resident_megabytes()?;
    let mut runs = [ONE, FOUR, SMALL, SINGLE, CONSUMERS, LATENCY, PERSISTED].map(|it| (it, vec![]));
    for round in 1..=args.repetitions {
        for ((workload, load_flags), reports) in &mut runs {
            eprintln!(
                "round {round} of {}: {workload:?} {load_flags}",
                args.repetitions
            );
            thread::sleep(SETTLE_TIME);
            touch_memory(args.touch);
            let load = cluster.load(*workload, load_flags, args.seconds)?;
            reports.push(measure(load, &Transport::default())?);
        }
    }
    drop(cluster);
    let output = Output::new(args.json.as_deref());
    output.text(&table(&runs, idle, args.repetitions));
    let reports: Vec<&Report> = runs.iter().flat_map(|(_, reports)| reports).collect();
    output.figures(&reports)
}

/// Touches and frees this much memory, so that the machine has backed it with pages before the
/// load.
fn touch_memory(gigabytes: u64) {
    let size = usize::try_from(gigabytes << 30).unwrap_or(0);
    std::hint::black_box(vec![1_u8; size]);
}

fn table(runs: &[((Workload, &str), Vec<Report>)], idle: f64, repetitions: u32) -> String {
    let mut out =
        String::from("| Figure | Target | Median | All | Verdict |\n|---|---|---|---|---|\n");
    for target in &TARGETS {
        let load = target.load;
        let reports = runs.iter().find(|(known, _)| *known == load);
        let mut values: Vec<f64> = reports
            .iter()
            .flat_map(|(_, reports)| reports.iter().filter_map(target.value))
            .collect();
        values.sort_unstable_by(f64::total_cmp);
        let Some(median) = values.get(values.len() / 2).copied() else {
            continue;
        };
        let all: Vec<String> = values.iter().map(|value| number(*value)).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(
            out,
            "| {} | {} | {} | {} | {} |",
            target.name,
            target.target,
            number(median),
            all.join(", "),
            target_result(target.target, median)
        );
    }
    let target_result = target_result(IDLE_MEGABYTES, idle);
    let _ = writeln!(
        out,
        "| resident MB of an idle node, largest | {IDLE_MEGABYTES} | {idle:.0} | | \
         {target_result} |\n\n\
         {repetitions} repetitions; median of the sorted values."
    );
    out
}

/// A number with three significant digits.
pub(super) fn number(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 1.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::tools::bench::options::LoadArgs;

    #[test]
    fn a_target_result_depends_on_the_side_of_the_limit() {
        assert_eq!(target_result(">= 0.1", 0.1), "met");
        assert_eq!(target_result(">= 0.1", 0.09), "missed");
        assert_eq!(target_result("<= 3.0", 3.1), "missed");
        assert_eq!(target_result("stated", 7.0), "stated");
    }

    #[test]
    fn the_loads_of_the_targets_parse() {
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            args: LoadArgs,
        }
        for target in &TARGETS {
            let (_, load_flags) = target.load;
            let line =
                Line::try_parse_from(["bench"].into_iter().chain(load_flags.split_whitespace()));
            line.unwrap().args.check().unwrap();
        }
    }
}
