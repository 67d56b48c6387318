//! The list of measurements. docs/performance.md and docs/guarantees.md have their tables.

mod brokers;
mod catch_up;
mod commits;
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
mod slow_disk;
mod small_sends;
mod volume;
mod workers;

use clap::Subcommand;

use crate::turns::Bench;

#[derive(Subcommand)]
pub(crate) enum Measurement {
    /// Rates, latency, CPU and memory under the official client, beside a ceiling
    Rates(rates::Rates),
    /// Single small sends to the partitions in turn, beside NATS
    SmallSends(small_sends::SmallSends),
    /// Single sends and batches, beside Kafka and NATS
    Brokers(brokers::Brokers),
    /// `persisted` sends on the local disk and on a cloud volume, beside NATS
    Commits(commits::Commits),
    /// The share of a slow volume's rate that becomes payload, beside Kafka and NATS
    Volume(volume::Volume),
    /// Default topics through each transport, protocol and command, beside TCP
    Interfaces(interfaces::Interfaces),
    /// A replay, the workers of a group and independent readers, beside NATS
    Reads(reads::Reads),
    /// `biplane topic copy` beside `biplane bench produce`, of many partitions, and over a link
    Copy(copy::TopicCopy),
    /// What a steady stream of single messages costs the block device
    DeviceWrites(device_writes::DeviceWrites),
    /// What `partition.compress` gains and costs; needs about 4 GB of disk space for each node
    Compression(compression::Compression),
    /// Lines over HTTP, beside `biplane bench produce`
    Ingest(ingest::Ingest),
    /// The bytes on disk for a message, plain and compressed, beside Kafka and NATS
    DiskSpace(disk_space::DiskSpace),
    /// Small sends beside a busy topic
    Neighbours(neighbours::Neighbours),
    /// The longest pause of official clients when the primary fails
    Failover(failover::Failover),
    /// The first send to a new topic
    FirstSend,
    /// HTTP workers: their delay, their cost while idle, and their rate
    Workers,
    /// A backup node returns, and fetches what it lacks
    CatchUp(catch_up::CatchUp),
    /// Replication over links with a rate and a delay
    Network(network::Network),
    /// Requests, new partitions and unsynced time when each sync is delayed
    SlowDisk(slow_disk::SlowDisk),
    /// What old data and a disk with a low rate cost
    History(history::History),
    /// The memory budget under the heaviest loads together; needs about 8 GB of disk space
    Memory(memory::Memory),
    /// The pause of a resize, and a standby after the loss of a site; see `scripts/resize --bench`
    Resize { megabytes: u64 },
}

impl Measurement {
    pub(crate) fn run(self, bench: &mut Bench) {
        match self {
            Self::Rates(options) => options.run(bench),
            Self::SmallSends(options) => options.run(bench),
            Self::Brokers(options) => options.run(bench),
            Self::Commits(options) => options.run(bench),
            Self::Volume(options) => options.run(bench),
            Self::Interfaces(options) => options.run(bench),
            Self::Reads(options) => options.run(bench),
            Self::Copy(options) => options.run(bench),
            Self::DeviceWrites(options) => options.run(bench),
            Self::Compression(options) => options.run(bench),
            Self::Ingest(options) => options.run(bench),
            Self::DiskSpace(options) => options.run(bench),
            Self::Neighbours(options) => options.run(bench),
            Self::Failover(options) => options.run(bench),
            Self::FirstSend => first_send::run(bench),
            Self::Workers => workers::run(bench),
            Self::CatchUp(options) => options.run(bench),
            Self::Network(options) => options.run(bench),
            Self::SlowDisk(options) => options.run(bench),
            Self::History(options) => options.run(bench),
            Self::Memory(options) => options.run(bench),
            Self::Resize { megabytes } => resize::run(bench, megabytes),
        }
    }
}
