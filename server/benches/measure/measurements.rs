//! The list of measurements. docs/performance.md and docs/guarantees.md have their tables.

mod catch_up;
mod compression;
mod copy;
mod device_writes;
mod disk_space;
mod failover;
mod first_send;
mod history;
mod ingest;
mod interfaces;
mod memory;
mod neighbours;
mod network;
mod rates;
mod reads;
mod resize;
mod sends;
mod slow_disk;
mod workers;

use clap::Subcommand;

use crate::turns::{Bench, Rows, SizedRows};

#[derive(Subcommand)]
pub(crate) enum Measurement {
    /// Rates, latency, CPU and memory under the official client, beside a ceiling
    Rates(rates::Rates),
    /// Single sends and batches on the local disk and on cloud volumes, beside NATS and Kafka
    Sends(sends::Sends),
    /// Default topics through each transport, protocol and command, beside TCP
    Interfaces(SizedRows<interfaces::Row>),
    /// A replay, the workers of a group and independent readers, beside NATS
    Reads(reads::Reads),
    /// `biplane topic copy` beside `biplane bench produce`, of many partitions, and over a link
    Copy(Rows<copy::Row>),
    /// What a steady stream of single messages costs the block device
    DeviceWrites(device_writes::DeviceWrites),
    /// What `partition.compress` gains and costs; needs about 4 GB of disk space for each node
    Compression(compression::Compression),
    /// Lines over HTTP, beside `biplane bench produce`
    Ingest(ingest::Ingest),
    /// The bytes on disk for a message, plain and compressed, beside Kafka and NATS
    DiskSpace(Rows<disk_space::Row>),
    /// Small sends beside a busy topic
    Neighbours(SizedRows<neighbours::Row>),
    /// The longest pause of official clients when the primary fails
    Failover(Rows<failover::Row>),
    /// The first send to a new topic
    FirstSend,
    /// HTTP workers: their delay, their cost while idle, and their rate
    Workers,
    /// A backup node returns, and fetches what it lacks
    CatchUp(Rows<catch_up::Row>),
    /// Replication over links with a rate and a delay
    Network(Rows<network::Row>),
    /// Requests, new partitions and unsynced time when each sync is delayed
    SlowDisk(Rows<slow_disk::Row>),
    /// What old data and a disk with a low rate cost
    History(Rows<history::Row>),
    /// The memory budget under the heaviest loads together; needs about 8 GB of disk space
    Memory(memory::Memory),
    /// The pause of a resize, and a standby after the loss of a site; see `scripts/resize --bench`
    Resize { megabytes: u64 },
}

impl Measurement {
    pub(crate) fn run(self, bench: &mut Bench) {
        match self {
            Self::Rates(options) => options.run(bench),
            Self::Sends(options) => options.run(bench),
            Self::Interfaces(rows) => interfaces::run(bench, &rows),
            Self::Reads(options) => options.run(bench),
            Self::Copy(rows) => copy::run(bench, &rows),
            Self::DeviceWrites(options) => options.run(bench),
            Self::Compression(options) => options.run(bench),
            Self::Ingest(options) => options.run(bench),
            Self::DiskSpace(rows) => disk_space::run(bench, &rows),
            Self::Neighbours(rows) => neighbours::run(bench, &rows),
            Self::Failover(rows) => failover::run(bench, &rows),
            Self::FirstSend => first_send::run(bench),
            Self::Workers => workers::run(bench),
            Self::CatchUp(rows) => catch_up::run(bench, &rows),
            Self::Network(rows) => network::run(bench, &rows),
            Self::SlowDisk(rows) => slow_disk::run(bench, &rows),
            Self::History(rows) => history::run(bench, &rows),
            Self::Memory(options) => options.run(bench),
            Self::Resize { megabytes } => resize::run(bench, megabytes),
        }
    }
}
