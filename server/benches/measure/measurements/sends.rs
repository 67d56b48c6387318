//! `sends`: the light client's sends. A row is a load, a kind of disk and a cluster size.

mod figures;
mod syncs;
mod systems;
mod workload;

use std::io;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};

use crate::fixture::Setting;
use crate::fixture::device::Limits;
use crate::fixture::disk::{CLOUD_VOLUME, SLOW_VOLUME};
use crate::fixture::kafka::Kafka;
use crate::fixture::usage::device_of;
use crate::report::Report;
use crate::turns::Contender::{self, Nats, SyncedKafka, SyncedNats};
use crate::turns::{Bench, Turn, chosen_or, refuse, seconds};
use workload::{Variant, Workload};

#[derive(Args)]
pub(crate) struct Sends {
    /// It also gives the defaults of the loads, the disks, the cluster sizes and the warm-up
    method: Method,
    /// PRODUCERSxPARTITIONS[xMESSAGES[xBYTES]], by default one message of 100 B in a send. In
    /// `commits`, a load may end with `-consumer` or `-idle`
    #[arg(value_parser = Workload::parse)]
    loads: Vec<Workload>,
    /// Where the nodes keep their data
    #[arg(long, value_delimiter = ',')]
    disks: Vec<Storage>,
    /// Cluster sizes
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u8).range(1..=5))]
    nodes: Vec<u8>,
    /// Seconds of load before the measured time
    #[arg(long, value_parser = seconds)]
    warmup: Option<Duration>,
    /// The most seconds that Kafka's JVMs get to warm up in `light`
    #[arg(long, default_value = "240", value_parser = seconds)]
    jvm_warmup: Duration,
    /// Use `replicated` topics, which wait for no sync
    #[arg(long)]
    replicated: bool,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Method {
    /// the rate in a fixed time, with `biplane bench produce --light` as Biplane's client
    Light,
    /// the rate and the device's writes in a fixed time
    Commits,
    /// the share of a slow volume's rate that a fixed amount of payload gets
    Volume,
}

struct Defaults {
    loads: &'static str,
    disks: &'static [Storage],
    nodes: &'static [u8],
    warmup: Duration,
    rounds: u8,
    rivals: &'static [Contender],
}

const LIGHT: Defaults = Defaults {
    loads: "1x1 64x1 500x1 64x64 64x1000",
    disks: &[Storage::Local],
    nodes: &[3, 1],
    warmup: Duration::from_secs(3),
    rounds: 3,
    rivals: &[Nats, SyncedNats, Contender::Kafka, SyncedKafka],
};
const LIGHT_BESIDE_KAFKA: Defaults = Defaults {
    loads: "1x1 64x1 64x64 64x1000 16x1x100 64x64x100 4x4x1000",
    ..LIGHT
};
const COMMITS: Defaults = Defaults {
    loads: "1x64 64x64 1x64-consumer 64x64-consumer 1x1 64x1 4x4x1000x952 64x64-idle",
    disks: &[Storage::Cloud, Storage::Local],
    nodes: &[1],
    warmup: Duration::from_secs(1),
    rounds: 1,
    rivals: &[SyncedNats],
};
const VOLUME: Defaults = Defaults {
    loads: "16x16x10x1000 16x16x50x1000 4x4x1000x1000",
    disks: &[Storage::Slow],
    rounds: 1,
    ..LIGHT
};

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Storage {
    /// the disk of TMPDIR
    Local,
    /// a cloud volume for each node, with 1 ms and 3,000 operations a second; needs root
    Cloud,
    /// the same with 25 MB/s and 1,500 operations a second
    Slow,
}

impl Storage {
    fn name(self) -> &'static str {
        match self {
            Self::Local => "local disk",
            Self::Cloud => "cloud volume",
            Self::Slow => "slow volume",
        }
    }

    fn limits(self) -> Option<Limits> {
        match self {
            Self::Local => None,
            Self::Cloud => Some(CLOUD_VOLUME),
            Self::Slow => Some(SLOW_VOLUME),
        }
    }
}

impl Sends {
    pub(super) fn run(&self, bench: &mut Bench) {
        // A JVM needs long to compile Kafka's code. So one turn then runs all loads.
        let keeps_jvms = self.method == Method::Light && bench.has_kafka();
        let defaults = match self.method {
            Method::Light if keeps_jvms => LIGHT_BESIDE_KAFKA,
            Method::Light => LIGHT,
            Method::Commits => COMMITS,
            Method::Volume => VOLUME,
        };
        let default_loads = defaults.loads.split(' ').map(Workload::parse);
        let default_loads = Vec::from_iter(default_loads.map(|it| it.expect("a load")));
        let loads = chosen_or(&self.loads, &default_loads);
        let disks = chosen_or(&self.disks, defaults.disks);
        self.check(loads, disks);
        match self.method {
            Method::Light => bench.print_probes(),
            Method::Commits => disks.iter().copied().for_each(syncs::print),
            Method::Volume => {}
        }
        for &nodes in chosen_or(&self.nodes, defaults.nodes) {
            for &storage in disks {
                for loads in loads.chunks(if keeps_jvms { loads.len() } else { 1 }) {
                    let names = Vec::from_iter(loads.iter().map(|it| it.name.as_str())).join(" ");
                    let title = format!("{names}; {}; {nodes} node(s)", storage.name());
                    bench.row(&title, defaults.rounds, defaults.rivals, |turn| {
                        let case = Case {
                            turn,
                            method: self.method,
                            storage,
                            nodes: nodes.into(),
                            warmup: self.warmup.unwrap_or(defaults.warmup),
                            jvm_warmup: keeps_jvms.then_some(self.jvm_warmup),
                            is_persisted: !self.replicated,
                        };
                        case.run(loads).expect("a load")
                    });
                }
            }
        }
    }

    fn check(&self, loads: &[Workload], disks: &[Storage]) {
        let is_commits = self.method == Method::Commits;
        if !is_commits && loads.iter().any(|it| it.variant != Variant::Plain) {
            refuse("only `commits` has loads with `-consumer` or `-idle`");
        }
        if self.method == Method::Volume && disks != [Storage::Slow] {
            refuse("`volume` runs only on `--disks slow`");
        }
        if disks.iter().any(|it| *it != Storage::Local) && !rustix::process::geteuid().is_root() {
            refuse("simulated volumes need root; only `--disks local` does not");
        }
        let is_on_device = device_of(&std::env::temp_dir()).is_some();
        if is_commits && disks.contains(&Storage::Local) && !is_on_device {
            refuse("TMPDIR is not on a block device");
        }
    }
}

/// A turn on one kind of disk and one cluster size.
struct Case<'a> {
    turn: &'a Turn<'a>,
    method: Method,
    storage: Storage,
    nodes: usize,
    warmup: Duration,
    /// Set if Kafka warms up, and keeps its processes for several loads.
    jvm_warmup: Option<Duration>,
    is_persisted: bool,
}

impl Case<'_> {
    fn setting(&self) -> Setting {
        Setting {
            disk_rate: self.storage.limits().and(Some(0)),
            ..Setting::of(self.nodes)
        }
    }

    /// Biplane and NATS get fresh nodes for each load.
    fn run(&self, loads: &[Workload]) -> io::Result<Report> {
        let launch = || Kafka::launch(&self.setting(), self.turn.rival_syncs());
        let kafka = self.turn.is_of_kafka().then(launch);
        let mut report = match (&kafka, self.jvm_warmup) {
            (Some(kafka), Some(limit)) => systems::warm_up_jvms(kafka, limit)?,
            _ => Report::default(),
        };
        for (index, load) in loads.iter().enumerate() {
            let figures = match &kafka {
                Some(kafka) => systems::on_kafka(self, load, kafka, &format!("load{index}"))?,
                None if !self.turn.is_of_nats() => systems::on_biplane(self, load)?,
                None if load.variant == Variant::Idle => continue,
                None => systems::on_nats(self, load)?,
            };
            report = report.and(match loads {
                [_] => figures,
                _ => figures.of(&load.name),
            });
        }
        Ok(report)
    }
}
