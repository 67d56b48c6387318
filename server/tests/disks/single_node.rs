//! A single node with only `persisted` topics is killed or loses power under load, on a full disk
//! and during its recovery. It has the only copy, so it may lose nothing.
//!
//! The checks use only what clients and operators see, and do not know which files hold a message.

mod topic;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::Signal;
use serde_json::json;

use super::images::Image;
use crate::agreement::wait_reason;
use crate::backup::site::{STREAM, Site, program, succeeds};
use crate::support::Random;
use crate::support::deployment::{Deployment, LIMIT};
use crate::support::raw_client::{RawClient, RawError};
use crate::support::sample::extent;
use topic::{Fate, Topic, is_transient};

const IMAGE_MEGABYTES: u64 = 1_000;
const FATES: [Fate; 8] = [
    Fate::Recreated,
    Fate::Purged,
    Fate::Trimmed,
    Fate::Rolled,
    Fate::Kept,
    Fate::Kept,
    Fate::Kept,
    Fate::Kept,
];

/// The faults of a round. The round begins with an empty disk, and ends with a clean stop.
const FAULTS: [Fault; 6] = [
    Fault::UnderLoad,
    Fault::AlsoInRecovery,
    Fault::UnderLoad,
    Fault::OnFullDisk,
    Fault::AlsoInRecovery,
    Fault::UnderLoad,
];

/// When the node crashes.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    UnderLoad,
    /// Under load, and then in each of the next two starts.
    AlsoInRecovery,
    OnFullDisk,
}

/// The node and its disk.
struct Host {
    /// Without one, a crash is a kill. It has to be dropped first.
    image: Option<Image>,
    site: Site,
    /// How long the last start took until the node answered.
    start_time: Duration,
}

impl Host {
    fn data(&self) -> PathBuf {
        self.site.cluster.data(0)
    }

    fn start(&mut self) {
        let (cluster, began) = (&mut self.site.cluster, Instant::now());
        cluster.start(0);
        // The fixture's waits are too coarse to time a recovery.
        while cluster.get(0, "/health/ready", None).is_err() {
            cluster.supervise();
            assert!(began.elapsed() < LIMIT, "the node does not answer");
            thread::sleep(Duration::from_millis(2));
        }
        self.start_time = began.elapsed();
    }

    fn crash(&mut self) {
        match &self.image {
            Some(image) => image.cut_power_under(&mut self.site.cluster, 0),
            None => self.site.cluster.kill_all(),
        }
    }

    fn filler(&self) -> PathBuf {
        self.data().join("filler")
    }

    /// Takes all free space of an image. Without one, a limit on the size of files stands for that.
    fn fill_disk(&self) {
        let cluster = &self.site.cluster;
        if self.image.is_none() {
            return cluster.limit_file_size(0, Some(256 << 10));
        }
        // The node stands still, or the filler would also take the reserve that it releases.
        cluster.signal(0, Signal::STOP);
        let filler = File::create_new(self.filler()).unwrap();
        let mut length = 0;
        for piece in [64 << 20, 1 << 20, 4 << 10] {
            while fallocate(&filler, FallocateFlags::empty(), length, piece).is_ok() {
                length += piece;
            }
        }
        filler.sync_all().unwrap();
        cluster.signal(0, Signal::CONT);
    }
}

/// How far the clients of a load are.
#[derive(Default)]
struct Progress {
    /// The successful steps of each client.
    steps: [AtomicU64; FATES.len()],
    is_ending: AtomicBool,
}

/// Ends the load also when the test panics, since the scope waits for its threads.
struct Ending<'a>(&'a Progress);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_ending.store(true, Ordering::Relaxed);
    }
}

/// Runs until the connection or the load ends.
fn work(topic: &mut Topic, mut client: RawClient, steps: &AtomicU64, is_ending: &AtomicBool) {
    while !is_ending.load(Ordering::Relaxed) {
        match topic.step(&mut client) {
            Ok(()) => _ = steps.fetch_add(1, Ordering::Relaxed),
            Err(RawError::Io(_)) => return,
            Err(error) if is_transient(&error) => thread::sleep(Duration::from_millis(5)),
            Err(error) => panic!("{error}"),
        }
    }
}

struct Scene {
    host: Host,
    topics: Vec<Topic>,
    random: Random,
}

impl Scene {
    fn new(kind: Option<&str>, seed: u64) -> Self {
        let mut site = Site::new(1);
        let image = kind.map(|kind| Image::mount(kind, IMAGE_MEGABYTES, &site, 0));
        site.cluster
            .set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms");
        let start_time = Duration::ZERO;
        let mut host = Host {
            image,
            site,
            start_time,
        };
        host.site.start();
        host.site.cluster.issue_access_token(0);
        host.site
            .call("POST", "/streams", json!({ "name": STREAM }));
        let mut random = Random::new(seed);
        let topic = |(index, fate)| Topic::new(index, fate, random.next());
        let topics = (1..).zip(FATES).map(topic).collect();
        Self {
            host,
            topics,
            random,
        }
    }

    /// Calls `event` while all clients are at work, and ends them afterwards.
    fn under_load(&mut self, event: impl FnOnce(&mut Host)) {
        let wanted = self.random.between(10, 80);
        let pause = Duration::from_millis(self.random.between(0, 300));
        let (host, progress) = (&mut self.host, Progress::default());
        thread::scope(|scope| {
            let _ending = Ending(&progress);
            let mut clients = Vec::new();
            for (topic, steps) in self.topics.iter_mut().zip(&progress.steps) {
                let (client, is_ending) = (host.site.cluster.raw(0), &progress.is_ending);
                clients.push(scope.spawn(move || work(topic, client, steps, is_ending)));
            }
            host.site.cluster.wait("the progress of all clients", |_| {
                assert!(
                    !clients.iter().any(|it| it.is_finished()),
                    "a client has ended"
                );
                let steps = progress
                    .steps
                    .each_ref()
                    .map(|it| it.load(Ordering::Relaxed));
                let is_enough = steps.iter().all(|count| *count >= wanted);
                is_enough.then_some(()).ok_or(format!("{steps:?}"))
            });
            thread::sleep(pause);
            event(host);
        });
    }

    fn suffer(&mut self, fault: Fault) {
        self.under_load(|host| {
            if fault == Fault::OnFullDisk {
                host.fill_disk();
                wait_reason(&mut host.site, 0, "disk_full");
            }
            host.crash();
        });
        self.check_folder();
        // With the short delay, the next load also crashes during and after background syncs.
        let delay = if self.random.one_in(2) { "200ms" } else { "5s" };
        let cluster = &mut self.host.site.cluster;
        cluster.set_all("IGGY_PARTITION_SYNC_DELAY", delay);
        for _ in (0..2).filter(|_| fault == Fault::AlsoInRecovery) {
            let micros = self
                .random
                .between(0, self.host.start_time.as_micros() as u64);
            self.host.site.cluster.start(0);
            thread::sleep(Duration::from_micros(micros));
            self.host.crash();
            self.check_folder();
        }
        self.host.start();
        if fault == Fault::OnFullDisk && self.host.image.is_some() {
            check_node(&mut self.host.site.cluster, &mut self.topics);
            fs::remove_file(self.host.filler()).unwrap();
        }
        self.host.site.cluster.wait_all_ready();
        check_node(&mut self.host.site.cluster, &mut self.topics);
    }

    /// The folder of the node, which is down, passes `verify`. Returns a node that was restored
    /// from it, and has passed the same check as the node must.
    fn check_folder(&self) -> Site {
        succeeds(&mut program("verify", &self.host.data()));
        let mut restored = Site::restored(1, &self.host.data());
        // The two nodes may differ in what was never answered, so the clients must not learn here.
        check_node(&mut restored.cluster, &mut self.topics.clone());
        restored
    }

    /// After a clean stop, another node serves everything from copies of the partitions' folders.
    fn stop_and_move_partitions(mut self) {
        self.under_load(|_| ());
        let mut client = self.host.site.cluster.raw(0);
        for topic in &mut self.topics {
            let began = Instant::now();
            while !(topic.has_met_its_fate() && topic.is_live()) {
                assert!(
                    began.elapsed() < LIMIT,
                    "a case of the load has not occurred"
                );
                if let Err(error) = topic.step(&mut client) {
                    assert!(is_transient(&error), "{error}");
                }
            }
        }
        self.host.site.cluster.stop_all();
        self.host.image.iter().for_each(Image::cut_power);
        let mut other = self.check_folder();
        other.cluster.stop_all();
        let topics = Path::new("streams/0/topics");
        let (own, others) = (
            self.host.data().join(topics),
            other.cluster.data(0).join(topics),
        );
        fs::remove_dir_all(&others).unwrap();
        succeeds(Command::new("cp").arg("-r").args([own, others]));
        other.cluster.recover(0, &["adopt"]);
        other.start();
        check_node(&mut other.cluster, &mut self.topics);
    }
}

fn check_node(cluster: &mut Deployment, topics: &mut [Topic]) {
    let mut client = cluster.raw(0);
    topics.iter_mut().for_each(|topic| topic.check(&mut client));
    cluster.renew_token(0);
    assert_eq!(cluster.metric(0, "biplane_possible_losses_total"), Ok(0.0));
    assert!(!cluster.log(0).contains("may have been lost"));
}

/// `kind` is the file system that loses power.
fn run_rounds(kind: Option<&str>, faults: &[Fault]) {
    let asked = std::env::var("BIPLANE_CUT_ROUNDS");
    let rounds = asked.map_or(1, |text| {
        text.parse().expect("BIPLANE_CUT_ROUNDS is a number")
    });
    let mut seeds = Random::new(crate::support::seed("disks::single_node"));
    for round in 0..rounds {
        let mut scene = Scene::new(kind, seeds.next());
        for &fault in faults {
            println!("{}, round {round}: {fault:?}", kind.unwrap_or("kills"));
            scene.suffer(fault);
        }
        scene.stop_and_move_partitions();
    }
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn kills_take_nothing_that_was_acknowledged() {
    run_rounds(None, extent(&FAULTS[1..4], &FAULTS[..]));
}

#[test]
#[ignore = "needs root: scripts/test-long disks"]
fn power_cuts_on_ext4_take_nothing_that_was_acknowledged() {
    run_rounds(Some("ext4"), &FAULTS);
}

#[test]
#[ignore = "needs root and xfsprogs: scripts/test-long disks"]
fn power_cuts_on_xfs_take_nothing_that_was_acknowledged() {
    run_rounds(Some("xfs"), &FAULTS);
}

#[test]
#[ignore = "needs root and btrfs-progs: scripts/test-long disks"]
fn power_cuts_on_btrfs_take_nothing_that_was_acknowledged() {
    run_rounds(Some("btrfs"), &FAULTS);
}
