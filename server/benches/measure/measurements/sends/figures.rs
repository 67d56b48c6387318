//! What each method measures on running servers, and its targets.

use std::time::{Duration, Instant};
use std::{io, thread};

use super::workload::{Variant, Workload};
use super::{Case, Method, Storage};
use crate::fixture::MB;
use crate::fixture::disk::SLOW_VOLUME;
use crate::fixture::kafka::compiler_share;
use crate::fixture::light::LightLoad;
use crate::fixture::servers::Servers;
use crate::fixture::usage::Usage;
use crate::load::Load;
use crate::report::Target::{AtLeast, AtLeastOf, AtMostOf};
use crate::report::{Report, Target, millis};
use crate::turns::Contender::{Old, SyncedNats};

/// By default that of `partition.sync_delay`, so that it includes a whole round of write-back.
pub(super) fn window(case: &Case<'_>) -> Duration {
    case.turn.window(5)
}

/// The target of the rate. The old binary stands for 0.7.0 in `light`. In `commits` it stands for
/// 0.6.0, where each partition of a single node has syncs of its own.
fn target(case: &Case<'_>, load: &Workload) -> Target {
    use Method::{Commits, Light, Volume};
    use Storage::{Cloud, Local};
    let is_large = load.batch.payload() >= MB;
    let shape = (load.producers, load.partitions, load.batch.messages);
    match (case.method, case.storage, case.nodes, shape) {
        _ if !case.is_persisted => Target::NO_SLOWER,
        (Light, _, _, (1, _, 1)) => AtLeastOf(1.0, SyncedNats),
        (Light, _, 3, (64, _, 1)) => AtLeastOf(1.5, Old),
        (Commits, Cloud, 1, (1, 64, 1)) => AtLeastOf(2.5, Old),
        (Commits, Cloud, 1, (64, 64, 1)) => AtLeastOf(5.0, Old),
        (Commits, Local, 1, (64, 64, 1)) if load.variant == Variant::Plain => AtLeastOf(1.5, Old),
        (Volume, _, 2.., _) if is_large => AtLeast(0.74),
        _ => Target::NO_SLOWER,
    }
}

/// Keeps earlier writes out of the devices' counters, and gives the volumes their limits.
pub(super) fn prepare(case: &Case<'_>, servers: &Servers<'_>) -> io::Result<()> {
    if case.method != Method::Light {
        servers.sync()?;
    }
    case.storage.limits().map_or(Ok(()), |it| servers.limit(it))
}

pub(super) fn measure(
    case: &Case<'_>,
    load: &Workload,
    servers: &Servers<'_>,
    light: &mut LightLoad<'_>,
    consumer: Option<Load>,
) -> io::Result<Report> {
    prepare(case, servers)?;
    if case.method == Method::Volume {
        return volume(case, load, servers, light);
    }
    light.run(case.warmup, Duration::ZERO, drop)?;
    let before = (case.method == Method::Commits).then(|| servers.device_writes());
    let timed = light.time(window(case), Duration::ZERO, &servers.pids)?;
    let written = before.map(|before| servers.device_writes_since(before));
    let seconds = match case.method {
        // `biplane bench` leaves out the wait for the last answers, so the rivals must too.
        Method::Light => window(case).as_secs_f64(),
        _ => timed.elapsed.as_secs_f64(),
    };

    let waits = [50, 99, 100].map(|percent| millis(timed.waits.percentile(percent)));
    let cpu = [timed.servers.cpu_seconds(), timed.client_cpu.as_secs_f64()];
    let mut report = rate(case, load, timed.sends, seconds, waits, cpu);
    if let Some((writes, bytes)) = written {
        let amplification = bytes / timed.sends / load.batch.bytes() as f64;
        let target = match load.batch.messages {
            1 => Target::None,
            _ => AtMostOf(1.03, Old),
        };
        report = report
            .figure("device writes for a send", writes / timed.sends)
            .check("bytes written / acknowledged", amplification, target);
    }
    if let Some(record) = consumer.map(Load::finish) {
        let consumed = record.acknowledged_in(timed.start..timed.start + timed.elapsed);
        report = report.figure("messages consumed a second", consumed as f64 / seconds);
    }
    if case.turn.is_of_kafka() {
        let share = compiler_share(&timed.servers);
        report = report.figure("share of the JVMs' compilers", share);
    }
    Ok(report)
}

/// The waits are in milliseconds, and the CPU times of the nodes and the client in seconds.
pub(super) fn rate(
    case: &Case<'_>,
    load: &Workload,
    sends: f64,
    seconds: f64,
    [p50, p99, longest]: [f64; 3],
    [nodes, client]: [f64; 2],
) -> Report {
    let (rate, messages) = (sends / seconds, load.batch.messages);
    let message_rate = (messages > 1).then_some(rate * f64::from(messages));
    Report::default()
        .check("sends a second", rate, target(case, load))
        .check("messages a second", message_rate, Target::None)
        .figure("p50, ms", p50)
        .figure("p99, ms", p99)
        .figure("longest, ms", longest)
        .figure("CPU of the nodes for a send, µs", nodes * 1e6 / sends)
        .figure("CPU of the client for a send, µs", client * 1e6 / sends)
}

/// Sends a fixed amount, because a system without syncs would fill the page cache in a fixed time.
fn volume(
    case: &Case<'_>,
    load: &Workload,
    servers: &Servers<'_>,
    light: &mut LightLoad<'_>,
) -> io::Result<Report> {
    let sends = case.turn.scaled(200 * MB).div_ceil(load.batch.payload());
    let (before, start) = (servers.device_writes(), Instant::now());
    light.send(sends)?;
    let acknowledged = start.elapsed();
    servers.sync()?;
    let synced = start.elapsed();
    let (writes, bytes) = servers.device_writes_since(before);

    let payload = (sends * load.batch.payload()) as f64;
    let [acknowledged, synced] = [acknowledged, synced]
        .map(|time| payload / time.as_secs_f64() / SLOW_VOLUME.bytes_per_second as f64);
    let target = target(case, load);
    Ok(Report::default()
        .check("share of the volume, until synced", synced, target)
        .figure("share of the volume, until acknowledged", acknowledged)
        .figure("bytes written / payload", bytes / payload)
        .figure("device writes for a send", writes / sends as f64))
}

/// What the nodes write after the warm-up, when their clients have left.
pub(super) fn idle(
    case: &Case<'_>,
    servers: &Servers<'_>,
    mut light: LightLoad<'_>,
) -> io::Result<Report> {
    /// The time in which a node finishes the write-back of its last sends.
    const WRITE_BACK: Duration = Duration::from_secs(6);
    const NO_MORE: Target = AtMostOf(1.0, Old);
    prepare(case, servers)?;
    light.run(case.warmup, Duration::ZERO, drop)?;
    drop(light);
    let before = servers.device_writes();
    thread::sleep(WRITE_BACK);
    servers.sync()?;
    let (write_back, _) = servers.device_writes_since(before);

    let (usage, before) = (Usage::of(&servers.pids), servers.device_writes());
    thread::sleep(window(case));
    let (writes, _) = servers.device_writes_since(before);
    let dirtied = Usage::of(&servers.pids).since(&usage).written as f64;
    // Other programs write to the local disk too.
    let target = case.storage.limits().map_or(Target::None, |_| NO_MORE);
    Ok(Report::default()
        .figure("device writes after the last send", write_back)
        .check("device writes while idle", writes, target)
        .check("bytes written while idle", dirtied, NO_MORE))
}
