//! The figures of a run together, and the same as text.

use std::fmt::Write as _;

use serde::Serialize;

use super::options::{DurabilityOption, Load, Workload};
use super::probe::Probes;
use super::record::{Figures, Percentiles};
use super::transport::Protocol;
use super::usage::Usage;

/// Everything a run found out; the JSON document.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// Version of this program.
    pub(super) version: &'static str,
    /// Start of the run, seconds since 1970.
    pub(super) started: u64,
    /// The client protocol.
    pub(super) protocol: Protocol,
    /// What was run.
    pub(super) load: Load,
    /// The combined results of the producers.
    pub(super) produce: Option<Figures>,
    /// The combined results of the consumers. In a `latency` run the latency is from send to
    /// arrival.
    pub(super) consume: Option<Figures>,
    /// This machine's baseline, measured before and after the run; the better result counts.
    pub(super) probes: Option<Probes>,
    /// The results relative to that baseline.
    pub(super) ratios: Vec<Ratio>,
    /// CPU time and memory of each node's process.
    pub(super) nodes: Vec<Usage>,
    /// What the thread of `--light` took in the measured time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) light_client_cpu_seconds: Option<f64>,
}

/// A result divided by a baseline measurement of the same run.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Ratio {
    /// Name of the result.
    pub(super) figure: &'static str,
    /// Name of the baseline measurement.
    pub(super) probe: &'static str,
    /// The result divided by the baseline.
    pub(super) ratio: f64,
}

/// The ratios that make sense for what was measured.
pub(super) fn ratios(
    load: &Load,
    produce: Option<&Figures>,
    consume: Option<&Figures>,
    probes: &Probes,
) -> Vec<Ratio> {
    let mut ratios = Vec::new();
    let stream = ("raw stream", probes.stream_megabytes_per_second);
    let ping_pongs = ("ping-pongs/s", probes.ping_pongs_per_second);
    let ping_pong = ("ping-pong time", probes.ping_pong_micros);
    let syncs = ("disk syncs/s", probes.syncs_per_second);
    let mut add = |figure, value: f64, (probe, by): (&'static str, f64)| {
        ratios.push(Ratio {
            figure,
            probe,
            ratio: value / by,
        });
    };
    if let Some(figures) = produce {
        add("produced bytes/s", figures.megabytes_per_second, stream);
        add("requests/s", figures.requests_per_second, ping_pongs);
        add("send p50", figures.latency.p50, ping_pong);
        add("send p99", figures.latency.p99, ping_pong);
        if load.args.durability == DurabilityOption::Persisted {
            add("commits/s", figures.requests_per_second, syncs);
        }
    }
    if let Some(figures) = consume {
        add("consumed bytes/s", figures.megabytes_per_second, stream);
        let (p50, p99) = match load.workload {
            Workload::Latency => ("send to arrival p50", "send to arrival p99"),
            _ => ("poll p50", "poll p99"),
        };
        add(p50, figures.latency.p50, ping_pong);
        add(p99, figures.latency.p99, ping_pong);
    }
    ratios
}

impl Report {
    /// The report for a terminal.
    pub(super) fn text(&self) -> String {
        let mut out = String::new();
        // Writing to a string cannot fail.
        let _ = self.write(&mut out);
        out
    }

    fn write(&self, out: &mut String) -> std::fmt::Result {
        let load = &self.load;
        let options = &load.args;
        writeln!(
            out,
            "{:?}: {} producer(s), {} consumer(s), {} stream(s) x {} partition(s), {} x {} B a \
             request, {:?}, {} s",
            load.workload,
            load.producers(),
            load.consumers(),
            options.streams,
            load.partitions(),
            options.batch,
            options.size,
            options.durability,
            options.seconds
        )?;
        if let Some(figures) = &self.produce {
            role(out, "produce", "acknowledged after", figures)?;
        }
        if let Some(figures) = &self.consume {
            let what = match load.workload {
                Workload::Latency => "send to arrival",
                _ => "polled in",
            };
            role(out, "consume", what, figures)?;
        }
        if let Some(seconds) = self.light_client_cpu_seconds {
            writeln!(
                out,
                "  light client, partitions in turn: {seconds:.2} s cpu"
            )?;
        }
        for node in &self.nodes {
            let (least, most) = node.second_half();
            writeln!(
                out,
                "  node process {:<8} {:>8.2} s cpu, {:.2} s a GB; resident {:.0} MB at first, \
                 {least:.0} to {most:.0} MB in the second half",
                node.pid, node.cpu_seconds, node.cpu_seconds_per_gigabyte, node.resident[0],
            )?;
        }
        if let Some(probes) = &self.probes {
            writeln!(
                out,
                "  raw probes: stream {:.0} MB/s, ping-pong {:.0}/s (p50 {:.0} us), copy {:.0} \
                 MB/s, {:.0} disk syncs/s",
                probes.stream_megabytes_per_second,
                probes.ping_pongs_per_second,
                probes.ping_pong_micros,
                probes.copy_megabytes_per_second,
                probes.syncs_per_second
            )?;
        }
        for ratio in &self.ratios {
            writeln!(
                out,
                "  {:<22} / {:<16} = {:.3}",
                ratio.figure, ratio.probe, ratio.ratio
            )?;
        }
        Ok(())
    }
}

fn role(out: &mut String, name: &str, what: &str, figures: &Figures) -> std::fmt::Result {
    writeln!(
        out,
        "  {name}: {:.1} MB/s, {:.0} messages/s, {:.0} requests/s ({} requests, {} repeated, {} \
         empty polls)",
        figures.megabytes_per_second,
        figures.messages_per_second,
        figures.requests_per_second,
        figures.requests,
        figures.retries,
        figures.empty_polls
    )?;
    let Percentiles {
        min,
        p50,
        p95,
        p99,
        p999,
        max,
        mean,
    } = figures.latency;
    writeln!(
        out,
        "    {what}: p50 {p50:.0} us, p95 {p95:.0}, p99 {p99:.0}, p99.9 {p999:.0}, max {max:.0}, \
         min {min:.0}, mean {mean:.0}"
    )
}
