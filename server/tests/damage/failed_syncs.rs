//! Syncs that fail in a real node, by way of `failed_syncs.c`. The node either writes the bytes
//! again or ends, and a power cut afterwards takes nothing that was acknowledged.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use super::{COUNT, LIMIT, Scene, TOPICS};
use crate::support::files::compile_library;
use crate::support::web::WebRequest;
use crate::support::{TestFolder, server, wait_until};

/// One node of a scene on a disk whose syncs can fail.
struct Faulty {
    scene: Scene,
    node: usize,
    state: TestFolder,
    /// Faults that were armed so far. Each has its number as its name.
    faults: usize,
    /// The next offset of each topic.
    next: [u64; 2],
}

impl Faulty {
    /// The last node runs with the library.
    fn new(nodes: usize) -> Self {
        let (mut scene, state) = (
            Scene::with(nodes, "sync_delay = \"100ms\"\n"),
            TestFolder::new(),
        );
        for folder in ["armed", "fired"] {
            fs::create_dir(state.path().join(folder)).unwrap();
        }
        compile_library("damage/failed_syncs.c", &state.path().join("library.so"));
        scene.cluster.nodes.kill(&[nodes - 1]);
        let mut this = Self {
            scene,
            node: nodes - 1,
            state,
            faults: 0,
            next: [COUNT; 2],
        };
        this.start();
        this.scene.cluster.wait_ready();
        this
    }

    /// The data folder, as the kernel names it.
    fn data(&self) -> PathBuf {
        let data = self.scene.cluster.nodes.data(self.node);
        let parent = data.parent().unwrap().canonicalize().unwrap();
        parent.join(data.file_name().unwrap())
    }

    fn start(&mut self) {
        let mut command = server::program();
        command
            .env("LD_PRELOAD", self.state.path().join("library.so"))
            .env("FAILED_SYNCS_STATE", self.state.path())
            .env("FAILED_SYNCS_DATA", self.data());
        self.scene.cluster.nodes.start_by(self.node, command, &[]);
    }

    fn start_all(&mut self) {
        (0..self.node).for_each(|node| self.scene.cluster.nodes.start(node));
        self.start();
        self.scene.cluster.wait_ready();
    }

    /// The next sync of a path that matches fails. After a `!` its pages are evicted.
    fn arm(&mut self, pattern: &str) -> usize {
        self.faults += 1;
        let (written, state) = (self.state.path().join("next"), self.state.path());
        fs::write(&written, pattern).unwrap();
        fs::rename(written, state.join(format!("armed/{}", self.faults))).unwrap();
        println!("fault {}: {pattern}", self.faults);
        self.faults
    }

    /// The inode whose sync has failed.
    fn await_failure(&self, fault: usize) -> String {
        let path = self.state.path().join(format!("fired/{fault}"));
        wait_until(&format!("fault {fault}"), LIMIT, || {
            fs::read_to_string(&path).map_err(|error| error.to_string())
        })
    }

    /// Waits until the disk has all of the file whose sync failed, or the file is given up.
    fn await_rewrite(&self, fault: usize) {
        let file = self.state.path().join(self.await_failure(fault));
        let [live, disk] = ["live", "disk"].map(|ending| file.with_extension(ending));
        wait_until(&format!("the rewrite after fault {fault}"), LIMIT, || {
            let is_gone = fs::metadata(&live).unwrap().nlink() == 1;
            let is_written = is_gone || fs::read(&live).unwrap() == fs::read(&disk).unwrap();
            is_written
                .then_some(())
                .ok_or_else(|| "the disk lacks bytes".to_owned())
        });
    }

    fn await_end(&mut self, fault: usize) {
        self.await_failure(fault);
        let status = wait_until(&format!("the end after fault {fault}"), LIMIT, || {
            let status = self.scene.cluster.nodes.reap(self.node);
            status.ok_or_else(|| "the node goes on".to_owned())
        });
        assert!(status.code().is_some_and(|code| code != 0), "{status}");
    }

    /// Every file of the stopped node becomes what the disk has of it.
    fn cut_power(&self) {
        for entry in fs::read_dir(self.state.path()).unwrap() {
            let live = entry.unwrap().path();
            if live.extension().is_some_and(|ending| ending == "live") {
                fs::write(&live, fs::read(live.with_extension("disk")).unwrap()).unwrap();
                fs::write(live.with_extension("dirty"), []).unwrap();
            }
        }
    }

    fn send(&mut self, topic: usize) {
        let next = self.next[topic];
        assert_eq!(self.scene.send(TOPICS[topic], next..next + 1), next);
        self.next[topic] += 1;
    }

    /// Whether a request by HTTP to node 0 is acknowledged.
    fn ask(&self, method: &str, target: &str, body: &str) -> bool {
        let root = self.scene.cluster.root();
        self.ask_as(&root, (method, target), body)
    }

    fn ask_as(&self, token: &str, (method, target): (&str, &str), body: &str) -> bool {
        let request = WebRequest::new(method, target, Some(token)).with_json(body);
        let answer = self.scene.cluster.send(0, &request);
        answer.is_ok_and(|answer| answer.status < 300)
    }

    /// Whether the store is acknowledged.
    fn store(&self, topic: usize, offset: u64) -> bool {
        let target = format!("/streams/shop/topics/{}/consumer-offsets", TOPICS[topic]);
        let body = format!(r#"{{"consumer_id":1,"partition_id":0,"offset":{offset}}}"#);
        self.ask("PUT", &target, &body)
    }

    /// Stops all nodes and cuts the power. The node has every message, and `stored`, without help.
    fn assert_whole(&mut self, stored: u64) {
        self.assert_served(stored);
        self.scene.cluster.nodes.stop_all();
        self.cut_power();
        let (code, text) = self.scene.verify(self.node);
        assert_eq!(code, Some(0), "{text}");
        assert!(self.scene.segments(self.node) == self.scene.segments(0));
        self.start_all();
        self.assert_served(stored);
    }

    fn assert_served(&self, stored: u64) {
        for (topic, next) in TOPICS.into_iter().zip(self.next) {
            self.scene.expect(self.node, topic, 0..next);
            let mut client = self.scene.client(self.node);
            wait_until(
                &format!("offset {stored} of {topic}"),
                LIMIT,
                || match client.consumer_offset("shop", topic, 0) {
                    Ok(Some(found)) if found == stored => Ok(()),
                    other => Err(format!("{other:?}")),
                },
            );
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_writes_segments_and_offsets_again() {
    let mut it = Faulty::new(1);
    for topic in 0..2 {
        // Only a persisted topic syncs its end file.
        let files = [("", "*.log"), ("!", "*.log"), ("", "segments.end")];
        for (evicted, file) in &files[..2 + topic] {
            let fault = it.arm(&format!("{evicted}*/topics/{topic}/partitions/0/{file}"));
            it.send(topic);
            it.await_rewrite(fault);
            it.scene.expect(0, TOPICS[topic], 0..it.next[topic]);
        }
        for (evicted, offset) in [("", 8), ("!", 9)] {
            let fault = it.arm(&format!("{evicted}*/topics/{topic}/*/consumers/1*"));
            assert!(it.store(topic, offset) || it.store(topic, offset));
            it.await_rewrite(fault);
        }
    }
    it.assert_whole(9);

    // What a persisted topic has acknowledged needs no clean stop, and no time.
    let fault = it.arm("*/topics/1/partitions/0/*.log");
    it.send(1);
    it.scene.cluster.nodes.kill(&[0]);
    it.await_failure(fault);
    it.cut_power();
    it.start();
    it.scene.expect(0, TOPICS[1], 0..it.next[1]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_ends_without_an_answer_when_its_metadata_log_fails() {
    let mut it = Faulty::new(1);
    let mut kept = Vec::new();
    for pattern in [
        "*/journal.wal",
        "!*/journal.wal",
        "*/journal.witness",
        "!*/journal.witness",
    ] {
        let root = it.scene.cluster.root();
        let create = |it: &Faulty, name: &str| {
            it.ask_as(
                &root,
                ("POST", "/streams"),
                &format!(r#"{{"name":"{name}"}}"#),
            )
        };
        kept.push(format!("before-{}", it.faults));
        assert!(create(&it, kept.last().unwrap()));
        let fault = it.arm(pattern);
        assert!(!create(&it, &format!("failed-{fault}")));
        it.await_end(fault);
        // The next process may read what the disk never got.
        it.start_all();
        it.await_rewrite(fault);
        kept.push(format!("after-{fault}"));
        assert!(it.ask(
            "POST",
            "/streams",
            &format!(r#"{{"name":"after-{fault}"}}"#)
        ));
    }
    it.scene.cluster.nodes.kill(&[0]);
    it.cut_power();
    it.start_all();
    let streams = it.scene.client(0).streams().unwrap();
    assert!(
        kept.iter().all(|it| streams.contains_key(it)),
        "{streams:?}"
    );

    // The name of a new data folder is durable before the node answers anybody.
    it.scene.cluster.nodes.kill(&[0]);
    fs::remove_dir_all(it.data()).unwrap();
    let folders = it.state.path().join("folders");
    fs::write(&folders, "").unwrap();
    let parent = it.data().parent().unwrap().display().to_string();
    let fault = it.arm(&parent);
    it.start();
    it.await_end(fault);
    it.start_all();
    let synced = fs::read_to_string(folders).unwrap();
    assert!(synced.lines().any(|line| line == parent), "{synced}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_replica_ends_when_its_logs_fail_and_writes_all_other_files_again() {
    let mut it = Faulty::new(3);
    assert!(it.store(0, 8) && it.store(1, 8));
    wait_until("a record in the redo file", LIMIT, || {
        let redo = fs::metadata(it.data().join("commits/redo.1")).map_err(|it| it.to_string())?;
        let disk = fs::read(it.state.path().join(format!("{}.disk", redo.ino())));
        let mut names = disk
            .as_deref()
            .unwrap_or_default()
            .windows(12)
            .take(64 << 10);
        let is_there = names.any(|name| name == b"prepares.wal");
        is_there.then_some(()).ok_or_else(|| "not yet".to_owned())
    });
    let fault = it.arm("!*/commits/redo.?");
    it.send(1);
    it.await_end(fault);
    // The start puts the writes of the redo files in place.
    let faults = ["*/prepares.wal", "*/prepares.witness"].map(|pattern| it.arm(pattern));
    it.start();
    faults.into_iter().for_each(|fault| it.await_rewrite(fault));
    it.assert_served(8);

    let topic = r#"{"name":"large","partitions_count":1,"compression_algorithm":"none",
        "message_expiry":0,"max_topic_size":0,"options":{"durability":"persisted"}}"#;
    assert!(it.ask("POST", "/streams/shop/topics", topic));
    it.scene.send("large", 0..1);
    it.scene.expect(it.node, "large", 0..1);
    // With its three headers this prepare is one byte too small to be placed in the segment, and
    // its record is too large for the redo files. So it is synced in the log itself.
    const PAYLOAD: usize = (256 << 10) - 1 - (256 + 256 + 48);
    let fault = it.arm("!*/prepares.wal");
    it.scene.send_with("large", 1..2, |_| vec![1; PAYLOAD]);
    it.await_end(fault);
    assert!(it.ask("DELETE", "/streams/shop/topics/large", ""));
    it.cut_power();
    let faults = [0, 1].map(|topic| it.arm(&format!("*/topics/{topic}/*.log")));
    it.start();
    (0..2).for_each(|topic| it.send(topic));
    faults.into_iter().for_each(|fault| it.await_rewrite(fault));
    it.assert_whole(8);

    // No peer has the log of the replicated topic any more, so its state is installed.
    it.scene.cluster.nodes.kill(&[it.node]);
    fs::remove_dir_all(it.data()).unwrap();
    let folder = it.arm("*/topics/0/partitions/0");
    let files = [
        "*/metadata/superblock.*",
        "*/partitions/0/superblock.*",
        "*/partitions.known*",
        "*/topics/0/*.log.staging",
        "*/topics/0/*/consumers/1",
        "*/topics/0/*/segments.table*",
    ];
    let faults = files.map(|pattern| it.arm(pattern));
    it.start();
    it.await_failure(folder);
    faults.into_iter().for_each(|fault| it.await_rewrite(fault));
    it.assert_whole(8);
}
