//! What all nodes still do when their disks are full: they store consumer offsets, and carry out
//! the removals that free the space.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use biplane_wire::request::TopicRequest;
use biplane_wire::{Codec as _, ErrorCode, Identifier, Operation};
use rustix::process::Signal;
use serde_json::json;

use crate::backup::site::{STREAM, Site, TOPICS};
use crate::backup::tail::create_topic;
use crate::faults::full_disks::SmallDisk;
use crate::support::bodies::retention_json;
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawError, send_body};
use crate::support::sample::sample;
use crate::support::{ensure, segments};

struct Cluster {
    site: Site,
    disks: Vec<SmallDisk>,
}

impl Cluster {
    fn on_disks_of(mebibytes: u32) -> Self {
        let mut site = Site::new(3);
        let mut setup = Setup::new(3);
        setup.patience = Duration::from_secs(40);
        site.cluster = Deployment::new(setup);
        site.cluster
            .set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "1s");
        let mount = |node| SmallDisk::mount_of(mebibytes, site.cluster.data(node));
        let disks = (0..3).map(mount).collect();
        let mut this = Self { site, disks };
        this.start();
        this.site.cluster.wait_all_ready();
        this.site.cluster.issue_access_token(0);
        this
    }

    fn start(&mut self) {
        for (node, disk) in self.disks.iter().enumerate() {
            self.site.cluster.start_by(node, disk.server(), &[]);
        }
        self.site.renew_token();
    }

    fn kill_and_start(&mut self) {
        self.site.cluster.kill_all();
        self.start();
    }

    /// The nodes stand still meanwhile, or they would see the space shrink and write in time.
    fn fill(&self) {
        let cluster = &self.site.cluster;
        (0..3).for_each(|node| cluster.signal(node, Signal::STOP));
        self.disks.iter().for_each(SmallDisk::fill);
        (0..3).for_each(|node| cluster.signal(node, Signal::CONT));
    }

    /// The most bytes that a node has below `folder` in files with this ending.
    fn bytes(&self, folder: &str, ending: &str) -> u64 {
        let of_disk = |disk: &SmallDisk| bytes_below(disk.file(folder).as_ref(), ending);
        self.disks.iter().map(of_disk).max().expect("three disks")
    }

    /// Waits until every node has at least `bytes` in the segments below `folder`.
    fn wait_for_segments(&self, folder: &str, bytes: u64) {
        crate::support::wait_until("the flushes", Duration::from_secs(30), || {
            let of_disk = |disk: &SmallDisk| bytes_below(disk.file(folder).as_ref(), ".log");
            let least = self.disks.iter().map(of_disk).min().expect("three disks");
            ensure(least >= bytes, format!("{least} bytes"))
        });
    }

    /// Sends until every node refuses, or leaves a send without an answer.
    fn fill_with_messages(&mut self, topic: &str) {
        let body = send_body(STREAM, topic, 1, 0, &vec![7; 1_000_000]);
        let mut refusals = 0;
        for node in (0..3).cycle() {
            if let Ok(mut client) = self.site.cluster.login(node) {
                client.set_patience(Duration::from_secs(1));
                client.next_request();
                while client.write(Operation::SendMessages, &body).is_ok() {
                    client.next_request();
                    refusals = 0;
                }
            }
            refusals += 1;
            if refusals == 6 {
                return;
            }
        }
    }

    /// Repeats only what was not admitted: the purge itself must be answered with success.
    fn purge(&mut self, topic: u32) {
        let request = TopicRequest {
            stream: Identifier::Numeric(0),
            topic: Identifier::Numeric(topic),
        };
        let uncertain = ErrorCode::TransientNotCommitted.as_u32();
        let mut nodes = (0..3).cycle();
        self.site.cluster.wait("a purge", |cluster| {
            let purged = cluster
                .login(nodes.next().unwrap())
                .and_then(|mut client| client.write_next(Operation::PurgeTopic, &request.encode()));
            let is_late = matches!(purged, Err(RawError::Rejected(code)) if code == uncertain);
            assert!(!is_late, "the purge has status 57");
            purged.map_err(|error| error.to_string())
        });
    }
}

fn bytes_below(path: &Path, ending: &str) -> u64 {
    let Ok(entries) = fs::read_dir(path) else {
        let is_chosen = path.to_string_lossy().ends_with(ending);
        return segments::len(path).map_or(0, |len| len * u64::from(is_chosen));
    };
    let paths = entries.flatten().map(|it| segments::plain_name(&it.path()));
    let paths = BTreeSet::from_iter(paths);
    paths.iter().map(|path| bytes_below(path, ending)).sum()
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn offsets_that_are_stored_behind_held_messages_on_full_disks_survive_a_kill() {
    const TOPIC: &str = "many";
    const STORES: u64 = 20;
    // A node with a smaller disk defers no flushes.
    let mut it = Cluster::on_disks_of(520);
    it.site.call("POST", "/streams", json!({ "name": STREAM }));
    create_topic(&mut it.site, TOPIC, 20, 0);
    (0..20).for_each(|partition| it.site.send((TOPIC, partition), 1, 10));
    it.site.store_offset(TOPIC, 0);
    let folder = "streams/0/topics/0/partitions/0";
    let is_held = (0..10).any(|_| {
        let before = it.bytes(folder, ".log");
        let primary = it.site.cluster.primary();
        let mut client = it.site.cluster.raw(primary);
        for partition in (1..20).chain([0; STORES as usize]) {
            let body = send_body(STREAM, TOPIC, partition, 0, b"held");
            client.post(Operation::SendMessages, 0, &body).unwrap();
        }
        client.drain().unwrap();
        // Longer than the flush delay.
        std::thread::sleep(Duration::from_millis(500));
        it.bytes(folder, ".log") == before && it.bytes("streams", ".tail") > 0
    });
    assert!(is_held, "only the tail log has the last messages");

    it.fill();
    let acknowledged = Vec::from_iter((0..STORES).map(|offset| {
        std::thread::sleep(Duration::from_millis(100));
        it.site.store_offset(TOPIC, offset);
        Instant::now()
    }));
    it.kill_and_start();
    let target = "/streams/0/topics/0/consumer-offsets?consumer_id=1&partition_id=0";
    let stored = it.site.get(0, target)["stored_offset"].as_u64().unwrap();
    let lost = &acknowledged[stored as usize + 1..];
    if let [first, .., last] = lost {
        let span = *last - *first;
        assert!(span.as_millis() <= 250, "{} stores in {span:?}", lost.len());
    }
}

#[derive(Debug, Clone, Copy)]
enum Removal {
    Purge,
    Deletion,
    Retention,
}

/// Both topics have messages, some of which only the redo files have.
fn frees_full_disks(removal: Removal) {
    let faults = [(true, true), (false, true), (true, false)];
    let cases = (0..)
        .zip(TOPICS)
        .flat_map(|it| faults.map(|fault| (it, fault)));
    for ((id, topic), (has_neighbour, is_killed)) in sample(2, cases) {
        println!("{topic}, filled by another program: {has_neighbour}, killed: {is_killed}");
        let mut it = Cluster::on_disks_of(60);
        it.site.create_topics();
        for topic in TOPICS {
            it.site.send((topic, 0), 12, 200_000);
        }
        if is_killed {
            // A full disk and a kill of all nodes would take what is only in their memory.
            it.wait_for_segments("streams/0/topics/1/partitions/0", 12 * 200_000);
        }
        if has_neighbour {
            it.fill();
        }
        it.fill_with_messages(topic);
        if is_killed {
            it.kill_and_start();
        }
        // The partitions have a primary again.
        it.site.store_offset(TOPICS[1], 11);

        let target = format!("/streams/0/topics/{id}");
        match removal {
            Removal::Purge => it.purge(id),
            Removal::Deletion => drop(it.site.call("DELETE", &target, json!({}))),
            Removal::Retention => {
                let changed = retention_json(topic, 1_000_000, 0);
                it.site.call("PUT", &target, changed);
            }
        }
        let ending = if matches!(removal, Removal::Deletion) {
            ""
        } else {
            ".log"
        };
        let limit = Duration::from_secs(30);
        crate::support::wait_until("the space of the topic", limit, || {
            let left = it.bytes(&target[1..], ending);
            ensure(left == 0, format!("{left} bytes"))
        });
        for disk in it.disks.iter().filter(|_| has_neighbour) {
            fs::remove_file(disk.file("filler")).unwrap();
        }
        it.site.cluster.wait_all_ready();
        it.site.send((TOPICS[1 - id as usize], 0), 1, 10);
    }
}

#[test]
#[ignore = "needs user namespaces, sampled: scripts/test-long system"]
fn a_purge_frees_full_disks() {
    frees_full_disks(Removal::Purge);
}

#[test]
#[ignore = "needs user namespaces, sampled: scripts/test-long system"]
fn a_deletion_frees_full_disks() {
    frees_full_disks(Removal::Deletion);
}

#[test]
#[ignore = "needs user namespaces, sampled: scripts/test-long system"]
fn retention_frees_full_disks() {
    frees_full_disks(Removal::Retention);
}
