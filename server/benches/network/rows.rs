//! The rows: their links, loads and targets.

use std::time::Duration;

use clap::ValueEnum;

use crate::biplane::Biplane;
use crate::catch_up::{CatchUp, Disk};
use crate::cluster::Cluster;
use crate::link::Shape;
use crate::load::Producers;
use crate::preload::Preload;
use crate::producer::Batch;
use crate::relay::NODES;
use crate::report::{Report, Target};
use crate::{bulk, small, unequal};

const MEGABYTE: Batch = Batch::kilobytes(1000);
const SIXTEEN_PRODUCERS: Producers = Producers::eager(16, 16, MEGABYTE);

/// A row, by its name on the command line. Its description is also its title.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Row {
    /// 16 producers of 1 MB batches on 16 partitions; 100 Mbit/s, 2 ms
    #[value(name = "bulk-1mb")]
    Bulk1,
    /// 8 producers of 8 MB batches on 8 partitions; 1 Gbit/s, 2 ms
    #[value(name = "bulk-8mb")]
    Bulk8,
    /// 2 producers of 32 MB batches on 2 partitions; 100 Mbit/s, 2 ms
    #[value(name = "bulk-32mb")]
    Bulk32,
    /// A backup returns and lacks 8 MB of each of 20 partitions; 100 Mbit/s, 2 ms
    #[value(name = "return-8mb")]
    Return8,
    /// A backup returns and lacks 20 MiB of each of 8 partitions; 100 Mbit/s, 2 ms
    #[value(name = "return-20mib")]
    Return20,
    /// Refill of 200 MB; 100 Mbit/s, 20 ms
    #[value(name = "refill-100")]
    Refill100,
    /// Refill of 200 MB; 400 Mbit/s, 30 ms
    #[value(name = "refill-400")]
    Refill400,
    /// Refill of 200 MB while producers use a fifth of the link; 400 Mbit/s, 30 ms
    RefillBusy,
    /// Refill of 1,000 partitions of 60 kB; 100 Mbit/s, 2 ms
    RefillMany,
    /// A small send; the successor is 100 ms away, the other backup 2 ms
    Far,
    /// A small send; the successor's link stalls 200 ms on 2 % of the packets; 2 ms
    Stalls,
    /// 100 small producers on one partition; 20 ms
    Crowd,
    /// An HTTP write and a TCP login at the primary; 20 ms
    Requests,
    /// A small send beside 1 MB batches that fill the link; 100 Mbit/s, 2 ms
    Beside,
    /// 1,000 idle partitions; 2 ms
    Idle,
    /// 4 MB/s, and the link to the successor falls to 10 Mbit/s; 100 Mbit/s, 2 ms
    SlowSuccessor,
    /// 1 MB/s on five nodes; the last has 2 Mbit/s, and the successor freezes; 100 Mbit/s, 2 ms
    SlowAndFrozen,
    /// A topic is created while 12 MB wait; 10 Mbit/s, 2 ms
    NewTopic,
}

impl Row {
    pub(crate) fn nodes(self) -> usize {
        match self {
            Self::SlowAndFrozen => 5,
            _ => NODES,
        }
    }

    pub(crate) fn shape(self) -> Shape {
        match self {
            Self::Bulk1
            | Self::Bulk32
            | Self::Return8
            | Self::Return20
            | Self::RefillMany
            | Self::Beside
            | Self::SlowSuccessor
            | Self::SlowAndFrozen => Shape::new(100, 2),
            Self::NewTopic => Shape::new(10, 2),
            Self::Refill100 => Shape::new(100, 20),
            Self::Refill400 | Self::RefillBusy => Shape::new(400, 30),
            Self::Bulk8 | Self::Far | Self::Stalls | Self::Idle => Shape::new(1000, 2),
            Self::Crowd | Self::Requests => Shape::new(1000, 20),
        }
    }

    /// Biplane's settings that differ from the defaults.
    pub(crate) fn variables(self) -> &'static [(&'static str, &'static str)] {
        match self {
            // Such young partitions would be repaired from memory, and older ones need a transfer.
            Self::RefillMany => &[("IGGY_PARTITION_EVICTED_RING_CAPACITY", "1")],
            _ => &[],
        }
    }

    pub(crate) fn is_compared_with_nats(self) -> bool {
        matches!(
            self,
            Self::Bulk1 | Self::Refill100 | Self::Refill400 | Self::Far | Self::Stalls
        )
    }

    pub(crate) fn run_on_biplane(self, cluster: &mut Biplane, window: Duration) -> Report {
        match self {
            Self::Requests => small::requests(cluster, window),
            Self::SlowSuccessor => unequal::slow_successor(cluster, window),
            Self::SlowAndFrozen => unequal::slow_and_frozen(cluster, window),
            _ => self.run(cluster, window),
        }
    }

    pub(crate) fn run(self, cluster: &mut dyn Cluster, window: Duration) -> Report {
        match self {
            Self::Bulk1 => bulk::throughput(cluster, SIXTEEN_PRODUCERS, 0.95, window),
            Self::Bulk8 => {
                let producers = Producers::eager(8, 8, Batch::kilobytes(8000));
                bulk::throughput(cluster, producers, 0.85, window)
            }
            Self::Bulk32 => {
                let producers = Producers::eager(2, 2, Batch::kilobytes(32_000));
                bulk::throughput(cluster, producers, 0.85, window)
            }
            Self::Return8 => returning(20, 8).run(cluster, window),
            // 20 MiB are 21 MB.
            Self::Return20 => returning(8, 21).run(cluster, window),
            Self::Refill100 => refill(Target::AtLeast(0.9)).run(cluster, window),
            Self::Refill400 => refill(Target::AtLeast(0.75)).run(cluster, window),
            Self::RefillBusy => busy_refill().run(cluster, window),
            Self::RefillMany => refill_of_many().run(cluster, window),
            Self::Far => small::far_successor(cluster, window),
            Self::Stalls => small::stalls(cluster, window),
            Self::Crowd => small::crowd(cluster, window),
            Self::Requests | Self::SlowSuccessor | Self::SlowAndFrozen => {
                unreachable!("only Biplane has this row")
            }
            Self::NewTopic => bulk::new_topic(cluster, Producers::eager(12, 12, MEGABYTE), window),
            Self::Beside => bulk::beside(cluster, SIXTEEN_PRODUCERS, window),
            Self::Idle => small::idle(cluster, window),
        }
    }
}

/// Each partition lacks these megabytes, and has a small producer.
fn returning(partitions: u32, megabytes: u32) -> CatchUp {
    CatchUp {
        disk: Disk::Kept,
        lacks: Preload {
            partitions,
            batches: megabytes,
            batch: MEGABYTE,
        },
        producers: Some(Producers::eager(partitions, partitions, Batch::SMALL).every_millis(200)),
        share: Target::AtLeast(0.85),
        seconds: Target::None,
        wait_millis: Target::AtMost(500.0),
    }
}

fn refill(share: Target) -> CatchUp {
    CatchUp {
        disk: Disk::Wiped,
        lacks: Preload {
            partitions: 1,
            batches: 200,
            batch: MEGABYTE,
        },
        producers: None,
        share,
        seconds: Target::None,
        wait_millis: Target::None,
    }
}

/// 10 MB/s, from enough producers to keep that pace when a send takes some round trips.
fn busy_refill() -> CatchUp {
    CatchUp {
        producers: Some(Producers::eager(20, 1, Batch::kilobytes(100)).every_millis(200)),
        seconds: Target::AtMost(12.0),
        ..refill(Target::None)
    }
}

fn refill_of_many() -> CatchUp {
    CatchUp {
        lacks: Preload {
            partitions: 1000,
            batches: 3,
            batch: Batch::kilobytes(20),
        },
        ..refill(Target::AtLeast(0.5))
    }
}
