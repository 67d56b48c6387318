//! The tables on standard output, and details on standard error.
//!
//! A cell with several figures has those of the old binary, the new one and the ceiling.

use std::collections::BTreeMap;

use crate::loads::Figures;
use crate::probe::Probes;
use crate::{CONTENDERS, Turns};

pub(crate) const RATES: &str = "\
Several figures in a cell: old, new, ceiling.

| Nodes | Load | Rate | p99 | CPU of the nodes | Share of the ceiling | Requests a second | \
p50, µs | p99, µs | CPU a request, µs | CPU a GB, s | Peak MB | Page faults | Context switches | \
System calls |
|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|";

pub(crate) const OFFERED: &str = "\
| Nodes | Load | Requests offered a second | Share taken | p50, µs | p99, µs | p99 / p50 |
|---|---|---|---|---|---|---|";

pub(crate) fn print_probes(probes: &Probes) {
    println!(
        "Loopback: {:.0} MB/s, {:.0} µs. Copy: {:.0} MB/s. Syncs: {:.0} a second.",
        probes.stream_megabytes_per_second,
        probes.ping_pong_micros,
        probes.copy_megabytes_per_second,
        probes.syncs_per_second,
    );
}

pub(crate) fn medians(turns: &Turns, figure: fn(&Figures) -> f64) -> [f64; CONTENDERS] {
    turns.each_ref().map(|own| median(own.iter().map(figure)))
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}

/// A row of [`RATES`]. A request has so many `bytes` of payload, and `traced` may be empty.
pub(crate) fn print_rates(name: &str, bytes: f64, turns: &Turns, traced: &Turns) {
    let ratio = |[old, new, _]: [f64; CONTENDERS]| cell([new / old], 2);
    let rate @ [old, new, ceiling] = medians(turns, |it| it.rate);
    let p99 = medians(turns, |it| it.p99_micros);
    let cpu = medians(turns, |it| it.cpu_micros);
    let cells = [
        ratio(rate),
        ratio(p99),
        ratio(cpu),
        cell([old / ceiling, new / ceiling], 2),
        cell(rate, 0),
        cell(medians(turns, |it| it.p50_micros), 0),
        cell(p99, 0),
        cell(cpu, 0),
        cell(cpu.map(|micros| micros * 1e3 / bytes), 2),
        cell(medians(turns, |it| it.peak_megabytes), 0),
        cell(medians(turns, |it| it.page_faults.iter().sum()), 1),
        cell(medians(turns, |it| it.switches), 2),
        cell(traced.iter().flatten().map(|it| it.calls["total"]), 1),
    ];
    println!("| {name} | {} |", cells.join(" | "));
    for ((own, traced), name) in turns.iter().zip(traced).zip(["old", "new", "ceiling"]) {
        let rates = cell(own.iter().map(|it| it.rate), 0);
        let faults = cell(own[0].page_faults.iter().copied(), 1);
        let threads = notable(&own[0].cpu_micros_by_thread);
        eprintln!("    {name}, each turn: {rates}");
        eprintln!("    {name}, first turn: page faults {faults}; µs by thread: {threads}");
        if let Some(traced) = traced.first() {
            eprintln!("    {name}, calls: {}", notable(&traced.calls));
        }
    }
}

/// A row of [`OFFERED`]. Where less than `rate` is taken, the clients were behind their schedule.
pub(crate) fn offered(name: &str, rate: f64, turns: &Turns) -> String {
    let cells = [
        cell([rate], 0),
        cell(medians(turns, |it| it.rate).map(|taken| taken / rate), 2),
        cell(medians(turns, |it| it.p50_micros), 0),
        cell(medians(turns, |it| it.p99_micros), 0),
        cell(medians(turns, |it| it.p99_micros / it.p50_micros), 1),
    ];
    format!("| {name} | {} |", cells.join(" | "))
}

pub(crate) fn cell(figures: impl IntoIterator<Item = f64>, digits: usize) -> String {
    let texts = figures.into_iter().map(|it| format!("{it:.digits$}"));
    texts.collect::<Vec<_>>().join(", ")
}

/// The figures that do not round to zero.
fn notable(figures: &BTreeMap<String, f64>) -> String {
    let shown = figures.iter().filter(|(_, value)| **value >= 0.05);
    let shown = shown.map(|(name, value)| format!("{name} {value:.1}"));
    shown.collect::<Vec<_>>().join(", ")
}
