//! `catch-up`: a backup returns and fetches what it lacks. It is the primary's successor, so that
//! live prepares want the same link.
//!
//! Some rows limit the links, and ask how well the backup uses its own. The others have much old
//! data, and ask what the nodes read, write and keep in memory meanwhile.

use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::history;
use crate::fixture::cluster::Cluster;
use crate::fixture::link::Shape;
use crate::fixture::producer::{Batch, Producers};
use crate::fixture::usage::Usage;
use crate::fixture::{Elections, Exit, MB, Setting, System, TOPIC, files};
use crate::load::Load;
use crate::report::Target::{AtLeast, AtMost};
use crate::report::{Report, Target, millis, per};
use crate::turns::{Bench, Contender, Rows, Turn};

const MEGABYTE: Batch = Batch::kilobytes(1000);
/// For the nodes to flush what the backup lacks, and for producers to find their pace.
const SETTLE: Duration = Duration::from_secs(1);
const PROBE_PAUSE: Duration = Duration::from_millis(50);
const BOOT_LIMIT: Duration = Duration::from_secs(30);
/// The deadline without a slow link. Each of 66,000 segments takes three syncs of up to 5 ms.
const LOOPBACK_LIMIT: Duration = Duration::from_secs(1000);
/// Under load a backup is never level: it has caught up when it is at most this far behind.
const LAG_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Row {
    /// it lacks 8 MB of each of 20 partitions; 100 Mbit/s, 2 ms
    #[value(name = "return-8mb")]
    Return8,
    /// it lacks 20 MiB of each of 8 partitions; 100 Mbit/s, 2 ms
    #[value(name = "return-20mib")]
    Return20,
    /// it is empty, and fetches 200 MB; 100 Mbit/s, 20 ms; beside NATS
    #[value(name = "refill-100")]
    Refill100,
    /// it is empty, and fetches 200 MB; 400 Mbit/s, 30 ms; beside NATS
    #[value(name = "refill-400")]
    Refill400,
    /// it is empty, and fetches 200 MB while producers use a fifth of the link; 400 Mbit/s, 30 ms
    RefillBusy,
    /// it is empty, and fetches 1,000 partitions of 60 kB; 100 Mbit/s, 2 ms
    RefillMany,
    /// it has missed 100 MB of 1 GB
    Missed,
    /// it has missed 100 MB of 1 GB, on disks of 25 MB/s; needs root
    MissedSlow,
    /// it was killed with 10 GB in 1,000 partitions
    #[value(name = "killed-10gb")]
    Killed,
    /// it is empty, and fetches 10 GB in 1,000 partitions with a budget of 256 MiB
    #[value(name = "refill-10gb")]
    RefillLarge,
    /// it is empty, and fetches a partition of 66,000 segments
    RefillSegments,
}

pub(super) fn run(bench: &mut Bench, rows: &Rows<Row>) {
    for (row, title) in rows.titled() {
        let rivals: &[_] = match row {
            Row::Refill100 | Row::Refill400 => &[Contender::Nats],
            _ => &[],
        };
        bench.row(&title, 1, rivals, |turn| match row {
            Row::Return8 => returning(20, 8).measure(turn),
            // 20 MiB are 21 MB.
            Row::Return20 => returning(8, 21).measure(turn),
            Row::Refill100 => refill(Shape::new(100, 20), AtLeast(0.9)).measure(turn),
            Row::Refill400 => refill(Shape::new(400, 30), AtLeast(0.75)).measure(turn),
            Row::RefillBusy => busy_refill().measure(turn),
            Row::RefillMany => refill_of_many(turn).measure(turn),
            Row::Missed => missed(turn, None),
            Row::MissedSlow => missed(turn, Some(25 * MB)),
            Row::Killed => of_ten_gigabytes(turn, Exit::Killed),
            Row::RefillLarge => of_ten_gigabytes(turn, Exit::Wiped),
            Row::RefillSegments => of_many_segments(turn),
        });
    }
}

/// Waits until the backup stores the `wanted` messages, and panics at the deadline.
fn await_backup(system: &dyn System, deadline: Instant, wanted: impl Fn() -> u64) {
    loop {
        let (stored, wanted) = (system.stored(system.successor()).unwrap_or(0), wanted());
        if stored >= wanted {
            return;
        }
        let is_late = Instant::now() > deadline;
        assert!(!is_late, "the backup stores {stored} of {wanted} messages");
        thread::sleep(PROBE_PAUSE);
    }
}

/// A row with slow links.
struct Linked {
    link: Shape,
    exit: Exit,
    /// While the backup is away, each of the `partitions` gets this `batch` so many times.
    batches: u64,
    partitions: u32,
    batch: Batch,
    /// Who sends while it catches up.
    producers: Option<Producers>,
    share: Target,
    seconds: Target,
    wait_millis: Target,
}

fn refill(link: Shape, share: Target) -> Linked {
    Linked {
        link,
        exit: Exit::Wiped,
        batches: 200,
        partitions: 1,
        batch: MEGABYTE,
        producers: None,
        share,
        seconds: Target::None,
        wait_millis: Target::None,
    }
}

/// Each partition lacks these megabytes, and has a small producer.
fn returning(partitions: u32, megabytes: u64) -> Linked {
    Linked {
        exit: Exit::Stopped,
        batches: megabytes,
        partitions,
        producers: Some(Producers::eager(partitions, partitions, Batch::SMALL).every_millis(200)),
        wait_millis: AtMost(500.0),
        ..refill(Shape::new(100, 2), AtLeast(0.85))
    }
}

/// 10 MB/s, from enough producers to keep that pace when a send takes some round trips.
fn busy_refill() -> Linked {
    Linked {
        producers: Some(Producers::eager(20, 1, Batch::kilobytes(100)).every_millis(200)),
        seconds: AtMost(12.0),
        ..refill(Shape::new(400, 30), Target::None)
    }
}

fn refill_of_many(turn: &Turn<'_>) -> Linked {
    Linked {
        batches: 3,
        partitions: turn.scaled(1000) as u32,
        batch: Batch::kilobytes(20),
        ..refill(Shape::new(100, 2), AtLeast(0.5))
    }
}

impl Linked {
    fn measure(&self, turn: &Turn<'_>) -> Report {
        let mut setting = Setting::linked(3, self.link);
        if self.exit == Exit::Wiped && self.partitions > 1 {
            // Such young partitions would be repaired from memory, and older ones need a transfer.
            setting.sections = "[partition]\nevicted_ring_capacity = 1\n".to_owned();
        }
        let system = &mut *setting.launch(turn);
        system.create_topic(TOPIC, self.partitions);
        let (primary, backup) = (system.primary(), system.successor());
        let other = (backup + 1) % 3;
        system.stop(backup, self.exit);
        let batches = u64::from(self.partitions) * turn.scaled(self.batches);
        system.relay().reshape(primary, other, Shape::OPEN);
        system.fill(TOPIC, self.partitions, self.batch, batches);
        system.relay().reshape(primary, other, self.link);
        let load = self.producers.map(|it| system.load(TOPIC, it));
        thread::sleep(SETTLE);

        let elections = Elections::watch(system, [primary, other]);
        let start = bring_back(system, backup);
        let crossed_before = system.relay().crossed();
        let lacked = batches * self.batch.bytes();
        let live = self.producers.map_or(Batch::SMALL, |it| it.batch);
        let live_sends = |end: Instant| {
            let record = load.as_ref().map(Load::record);
            record.map_or(0, |record| record.acknowledged_in(..end))
        };
        let deadline = start + 3 * self.link.time_for(lacked) + turn.window(10);
        await_backup(system, deadline, || {
            let sends = live_sends(Instant::now() - LAG_MAX);
            batches * system.messages_in(self.batch) + sends * system.messages_in(live)
        });
        let time = start.elapsed();
        let crossed = system.relay().crossed() - crossed_before;
        let written = (live_sends(start + time) - live_sends(start)) * live.bytes();

        let share = |bytes| self.link.share(bytes, time);
        let report = Report::default()
            .check("share of the link", share(lacked), self.share)
            .check("time, s", time.as_secs_f64(), self.seconds)
            // What the backup lacks needs one hop, and what is written meanwhile needs two.
            .figure("bytes crossed / needed", per(crossed, lacked + 2 * written))
            .and(elections.report(system));
        let Some(record) = load.map(Load::finish) else {
            return report;
        };
        let longest = millis(record.waits(start).percentile(100));
        report
            .figure("producers' share of the link", share(written))
            .check("longest send, ms", longest, self.wait_millis)
            .and(record.setbacks(Target::None))
    }
}

/// Starts the backup, and returns when the first byte of a peer has reached it.
fn bring_back(system: &mut dyn System, backup: usize) -> Instant {
    let before = system.relay().delivered_to(backup);
    system.start(backup);
    let start = Instant::now();
    while system.relay().delivered_to(backup) == before {
        assert!(start.elapsed() < BOOT_LIMIT, "no peer reaches the backup");
        thread::sleep(Duration::from_millis(2));
    }
    Instant::now()
}

/// Takes the backup away while `missed` bytes are written, and lets it return to cold files.
fn on_loopback(cluster: &mut Cluster, exit: Exit, missed: u64, seconds: Target) -> Report {
    cluster.settle();
    let (primary, backup) = (cluster.primary(), cluster.successor());
    let read_by = |cluster: &Cluster, node| Usage::of(&[cluster.nodes.process_id(node)]).read;
    // The primary may begin to read as soon as the backup is gone.
    let primary_before = read_by(cluster, primary);
    cluster.stop(backup, exit);
    history::fill(cluster, TOPIC, 1, missed);
    cluster.slow_down();

    let wanted = cluster.stored(primary).expect("a count of messages");
    let before = Usage::with_new_peak(&cluster.pids());
    let start = Instant::now();
    cluster.start(backup);
    await_backup(cluster, start + LOOPBACK_LIMIT, || wanted);
    cluster.settle();
    let time = start.elapsed().as_secs_f64();
    let usage = Usage::of(&cluster.pids()).since(&before);
    let read = match missed {
        0 => Target::None,
        _ => AtMost(2.5 * per(missed, MB)),
    };
    let by_primary = read_by(cluster, primary) - primary_before;
    let by_backup = read_by(cluster, backup);
    Report::default()
        .check("until ready, s", time, seconds)
        .check("read by the primary, MB", per(by_primary, MB), read)
        .check("read by the backup, MB", per(by_backup, MB), read)
        .figure("written by all nodes, MB", per(usage.written, MB))
        .figure("peak memory, MB", per(usage.peak, MB))
}

fn missed(turn: &Turn<'_>, disk_rate: Option<u64>) -> Report {
    let mut setting = Setting::of(3);
    setting.disk_rate = disk_rate;
    let mut cluster = Cluster::launch(turn, &setting);
    cluster.create_topic(TOPIC, 1);
    history::fill(&mut cluster, TOPIC, 1, turn.scaled(1000 * MB));
    let missed = turn.scaled(100 * MB);
    on_loopback(&mut cluster, Exit::Stopped, missed, AtMost(20.0))
}

fn of_ten_gigabytes(turn: &Turn<'_>, exit: Exit) -> Report {
    let mut cluster = history::ten_gigabytes(turn);
    if exit == Exit::Killed {
        history::fill(&mut cluster, TOPIC, 1, MB);
    }
    on_loopback(&mut cluster, exit, 0, Target::None)
}

fn of_many_segments(turn: &Turn<'_>) -> Report {
    let segments = turn.scaled(66_000);
    let mut cluster = Cluster::launch(turn, &Setting::of(3));
    cluster.create_topic(TOPIC, 1);
    cluster.fill(TOPIC, 1, Batch::SMALL, segments);
    cluster.settle();
    cluster.nodes.stop_all();
    for node in cluster.nodes.all() {
        files::split_segment(&cluster.nodes.data(node), Batch::SMALL.bytes());
    }
    cluster.start_all();
    let data = cluster.nodes.data(cluster.successor());
    let report = on_loopback(&mut cluster, Exit::Wiped, 0, Target::None);
    let refilled = files::segments(&data).len() as f64;
    report.check("segments refilled", refilled, AtLeast(segments as f64))
}
