//! Rows in which a backup returns and fetches what it lacks. It is the primary's successor, so
//! that live prepares want the same link.

use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Elections, TOPIC};
use crate::link::Shape;
use crate::load::{Load, Producers};
use crate::preload::Preload;
use crate::relay::{NODES, others};
use crate::report::{Report, Target};

/// For the nodes to flush the preload, and for producers to find their pace.
const SETTLE: Duration = Duration::from_secs(1);
const PROBE_PAUSE: Duration = Duration::from_millis(50);
const BOOT_LIMIT: Duration = Duration::from_secs(30);
/// Under load a backup is never level: it has caught up when it is at most this far behind.
const LAG_MAX: Duration = Duration::from_millis(500);

/// What the backup returns with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disk {
    Kept,
    Wiped,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct CatchUp {
    pub(crate) disk: Disk,
    /// What is written while the backup is away.
    pub(crate) lacks: Preload,
    /// Who sends while it catches up.
    pub(crate) producers: Option<Producers>,
    pub(crate) share: Target,
    pub(crate) seconds: Target,
    pub(crate) wait_millis: Target,
}

impl CatchUp {
    /// The deadline is three times what the link needs, and `grace`.
    pub(crate) fn run(self, cluster: &mut dyn Cluster, grace: Duration) -> Report {
        cluster.create_topic(TOPIC, self.lacks.partitions);
        let backup = cluster.successor();
        let lacking = self.leave_behind(cluster, backup);
        let start_load = |producers| cluster.load(TOPIC, producers);
        let load = self.producers.map(start_load);
        thread::sleep(SETTLE);

        let elections = Elections::watch(cluster, others(backup));
        let start = bring_back(cluster, backup);
        let relay = cluster.relay();
        let crossed_before = relay.crossed();
        let limit = 3 * relay.shape.time_for(self.lacks.bytes()) + grace;
        let live_batch = self.producers.map(|producers| producers.batch);
        let live_messages = live_batch.map_or(0, |batch| cluster.messages_in(batch));
        let live_sends = |moment| {
            load.as_ref()
                .map_or(0, |load| load.acknowledged_before(moment))
        };
        let (stored, wanted) = loop {
            let stored = cluster.stored(backup).unwrap_or(0);
            let wanted = lacking + live_sends(Instant::now() - LAG_MAX) * live_messages;
            if stored >= wanted || start.elapsed() > limit {
                break (stored, wanted);
            }
            thread::sleep(PROBE_PAUSE);
        };
        let time = start.elapsed();
        let crossed = relay.crossed() - crossed_before;
        let live_bytes = live_batch.map_or(0, |batch| batch.bytes());
        let written = (live_sends(start + time) - live_sends(start)) * live_bytes;
        let record = load.map(Load::finish);

        let mut report = Report::default();
        if stored < wanted {
            report.unfinished(format!("the backup stores {stored} of {wanted} messages"));
        }
        let progress = f64::min(1.0, stored as f64 / wanted as f64);
        let share = progress * relay.shape.share(self.lacks.bytes(), time);
        // What the backup lacks needs one hop, and what is written meanwhile needs two.
        let overhead = crossed as f64 / (self.lacks.bytes() + 2 * written) as f64;
        report.ratio("share of the link", share, self.share);
        report.amount("seconds", time.as_secs_f64(), self.seconds);
        report.ratio("bytes crossed / needed", overhead, Target::None);
        report.elections(elections.count(cluster));
        if let Some(record) = record {
            let longest = record.waits(start).percentile(100);
            let producers_share = relay.shape.share(written, time);
            report.ratio(
                "producers' share of the link",
                producers_share,
                Target::None,
            );
            report.millis("longest wait of a send, ms", longest, self.wait_millis);
            report.setbacks(&[&record], Target::None);
        }
        report
    }

    /// Stops the backup and fills the other two; the messages that it lacks.
    fn leave_behind(self, cluster: &mut dyn Cluster, backup: usize) -> u64 {
        cluster.stop(backup);
        if self.disk == Disk::Wiped {
            cluster.wipe(backup);
        }
        let one = (backup + 1) % NODES;
        let other = (backup + 2) % NODES;
        let relay = cluster.relay();
        relay.reshape(one, other, Shape::OPEN);
        self.lacks.send(cluster);
        relay.reshape(one, other, relay.shape);
        let batches = u64::from(self.lacks.partitions * self.lacks.batches);
        batches * cluster.messages_in(self.lacks.batch)
    }
}

/// Starts the backup; the moment when the first byte of a peer reached it.
fn bring_back(cluster: &mut dyn Cluster, backup: usize) -> Instant {
    let before = cluster.relay().delivered_to(backup);
    cluster.start(backup);
    let start = Instant::now();
    while cluster.relay().delivered_to(backup) == before {
        assert!(start.elapsed() < BOOT_LIMIT, "no peer reaches the backup");
        thread::sleep(Duration::from_millis(2));
    }
    Instant::now()
}
