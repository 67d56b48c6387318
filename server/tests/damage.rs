//! Real nodes on damaged files: what they serve, report and repair.

mod deleted_files;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod failed_syncs;
mod gap_batches;
mod indexes;
mod large_batches;
mod root_user;
mod scrub;
mod small_files;
mod torn_writes;
mod undeletable;

use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use biplane_wire::response::SendConfirmations;
use biplane_wire::{Codec as _, Operation};

use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::web_cluster::WebCluster;
use crate::support::{PASSWORD, USER, server, wait_until};
use crate::support::{ensure, unwrapped};

const LIMIT: Duration = Duration::from_secs(60);
/// Both topics of the stream `shop`, by number; each is named after its durability.
const TOPICS: [&str; 2] = ["replicated", "persisted"];
/// Bytes of a batch with one message. A segment has 16, and the active one starts at offset 32.
const BATCH: usize = 64 << 10;
const COUNT: u64 = 36;
const NOT_ACCEPTED: u32 = 58;

fn payload(number: u64) -> Vec<u8> {
    vec![number as u8 + 1; BATCH - 256 - 48]
}

struct Scene {
    cluster: WebCluster,
}

impl Scene {
    /// Running nodes with `COUNT` messages and a consumer offset in each topic.
    fn new(nodes: usize) -> Self {
        Self::with(nodes, "")
    }

    /// The same with more keys in the section `partition`.
    fn with(nodes: usize, keys: &str) -> Self {
        let more = "[partition]\nscrub_rate = \"100 MiB\"\noffset_reservation_lease = 1000\n";
        let scene = Self {
            cluster: WebCluster::start(nodes, &format!("{more}{keys}")),
        };
        let root = scene.cluster.root();
        let ask = |method, target: &str, body: &str| {
            let answer = scene.cluster.json(0, method, target, Some(&root), body);
            assert!(answer.status < 300, "{}", answer.text());
        };
        ask("POST", "/streams", r#"{"name":"shop"}"#);
        for topic in TOPICS {
            let body = format!(
                r#"{{"name":"{topic}","partitions_count":1,"compression_algorithm":"none",
                "message_expiry":0,"max_topic_size":0,"options":{{"durability":"{topic}",
                "accept_loss_on_crash":true,
                "segment_size":"1048576","preallocate_segments":"true"}}}}"#
            );
            ask("POST", "/streams/shop/topics", &body);
            assert_eq!(scene.send(topic, 0..COUNT), 0);
            let target = format!("/streams/shop/topics/{topic}/consumer-offsets");
            ask(
                "PUT",
                &target,
                r#"{"consumer_id":1,"partition_id":0,"offset":7}"#,
            );
            (0..nodes).for_each(|node| scene.expect(node, topic, 0..COUNT));
        }
        scene
    }

    fn nodes(&self) -> Range<usize> {
        0..self.cluster.len()
    }

    fn client(&self, node: usize) -> RawClient {
        let login = || RawClient::login(self.cluster.nodes.address(node));
        wait_until("a login", LIMIT, || login().map_err(|it| it.to_string()))
    }

    /// Sends a message for each number at the node that takes it; the offset of the first.
    fn send(&self, topic: &str, numbers: Range<u64>) -> u64 {
        self.send_with(topic, numbers, payload)
    }

    fn send_with(&self, topic: &str, numbers: Range<u64>, payload: fn(u64) -> Vec<u8>) -> u64 {
        let (mut node, mut client, mut first) = (0, self.client(0), None);
        for number in numbers {
            let body = send_body("shop", topic, 0, u128::from(number), &payload(number));
            let reply = wait_until("an acknowledgement", LIMIT, || {
                client
                    .write_next(Operation::SendMessages, &body)
                    .map_err(|error| {
                        assert!(matches!(error, RawError::Status(NOT_ACCEPTED)), "{error}");
                        if self.cluster.len() > 1 {
                            node = (node + 1) % self.cluster.len();
                            client = self.client(node);
                        }
                        error.to_string()
                    })
            });
            first.get_or_insert(SendConfirmations::decode(&reply).unwrap().0[0].base_offset);
        }
        first.expect("a message")
    }

    /// Waits until a poll from the first of `offsets` returns exactly those.
    fn expect(&self, node: usize, topic: &str, offsets: impl Iterator<Item = u64>) {
        let (offsets, mut client): (Vec<u64>, _) = (offsets.collect(), self.client(node));
        wait_until(&format!("{topic} {offsets:?} at {node}"), LIMIT, || {
            let polled = client.poll("shop", topic, 0, offsets[0], 1000);
            let messages = polled.map_err(|error| error.to_string())?.messages;
            assert!(
                messages
                    .iter()
                    .all(|it| it.payload == payload(it.id as u64))
            );
            let found: Vec<u64> = messages.iter().map(|it| it.offset).collect();
            ensure(found == offsets, format!("{found:?}"))
        });
    }

    fn file(&self, node: usize, topic: usize, name: &str) -> PathBuf {
        let directory = format!("streams/0/topics/{topic}/partitions/0");
        self.cluster.nodes.data(node).join(directory).join(name)
    }

    fn segment(&self, node: usize, topic: usize, start: u64) -> PathBuf {
        self.file(node, topic, &format!("{start:020}.log"))
    }

    fn segments(&self, node: usize) -> Vec<Option<Vec<u8>>> {
        let all = [0, 1]
            .into_iter()
            .flat_map(|it| [0, 16, 32].map(|start| (it, start)));
        all.map(|(topic, start)| fs::read(self.segment(node, topic, start)).ok())
            .collect()
    }

    /// A node preallocates a segment unless that leaves less than a tenth of the disk free, and
    /// then it warns.
    fn expect_no_room_to_preallocate(&self, segment: &str) {
        let disk = rustix::fs::statvfs(self.cluster.nodes.data(0)).unwrap();
        // An eighth, because other tests may have freed space since.
        assert!(
            disk.f_bavail < disk.f_blocks / 8,
            "{segment} is not preallocated, although the disk has room"
        );
        let log = self.cluster.nodes.log(0);
        let is_warning =
            |line: &str| line.contains("no disk space was reserved") && line.contains(segment);
        assert!(log.lines().any(is_warning), "no warning names {segment}");
    }

    fn start(&mut self) {
        self.nodes().for_each(|node| self.cluster.nodes.start(node));
    }

    /// Waits until `biplane status` exits with `code` and prints each of `texts`.
    fn await_status(&self, code: i32, texts: &[&str]) {
        wait_until(&format!("status {code} with {texts:?}"), LIMIT, || {
            let mut status =
                server::as_root(server::program(), self.cluster.address(0), &["status"]);
            let output = status.output().expect("the command runs");
            let text = unwrapped(&String::from_utf8_lossy(&output.stdout));
            let has_all = texts.iter().all(|it| text.contains(it));
            ensure(output.status.code() == Some(code) && has_all, text)
        });
    }

    fn accept_damage(&self, node: usize, partitions: &[&str]) -> Option<i32> {
        let mut command = server::program();
        command.args(["recover", "accept-damage"]).args(partitions);
        let output = command
            .arg("--data")
            .arg(self.cluster.nodes.data(node))
            .output();
        output.expect("the command runs").status.code()
    }

    /// Exit code and output of `biplane verify`.
    fn verify(&self, node: usize) -> (Option<i32>, String) {
        let data = self.cluster.nodes.data(node);
        let output = server::program().arg("verify").arg(data).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.code(), text)
    }

    fn metrics(&self, node: usize) -> String {
        let root = self.cluster.token(node, USER, PASSWORD);
        self.cluster
            .get(node, "/metrics", Some(&root))
            .unwrap()
            .text()
    }
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn flip(path: &Path, at: usize) {
    edit(path, |bytes| bytes[at] ^= 4);
}

fn cut(path: &Path, by: usize) {
    edit(path, |bytes| bytes.truncate(bytes.len() - by));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_keeps_what_is_behind_damage_and_skips_it_once_it_is_accepted() {
    let mut scene = Scene::new(1);
    scene.cluster.nodes.stop_all();
    let active = fs::metadata(scene.segment(0, 0, 32)).unwrap();
    assert_eq!(active.len(), 4 * BATCH as u64);
    if active.blocks() * 512 < 1 << 20 {
        scene.expect_no_room_to_preallocate("topics/0/partitions/0/00000000000000000032.log");
    }
    // A payload in one topic and a length in the other; the last byte of both.
    flip(&scene.segment(0, 0, 0), BATCH + 999);
    flip(&scene.segment(0, 1, 0), BATCH + 33);
    [0, 1]
        .into_iter()
        .for_each(|it| cut(&scene.segment(0, it, 32), 1));
    let damaged = scene.segments(0);
    scene.start();
    let named = [
        "shop/replicated/0 (0/0/0): offsets 1 to 1 in 00000000000000000000.log",
        "shop/persisted/0 (0/1/0): offsets 1 to 1",
        "shop/replicated/0 (0/0/0): offsets 35 to 35",
        "shop/persisted/0 (0/1/0): offsets 35 to 35",
        "biplane recover accept-damage 0/0/0 0/1/0",
    ];
    scene.await_status(2, &named);
    assert_eq!(
        scene.cluster.get(0, "/health/ready", None).unwrap().status,
        503
    );
    assert!(scene.metrics(0).contains("biplane_damaged_ranges 4\n"));
    assert_eq!(scene.segments(0), damaged);
    for topic in TOPICS {
        let refused = scene.client(0).poll("shop", topic, 0, 1, 10);
        assert!(matches!(refused, Err(RawError::Status(NOT_ACCEPTED))));
        scene.expect(0, topic, 2..35);
        assert_eq!(scene.send(topic, COUNT..COUNT + 1), COUNT);
    }

    assert_eq!(scene.accept_damage(0, &["0/0/0"]), Some(1), "it runs");
    scene.cluster.nodes.stop_all();
    assert_eq!(scene.accept_damage(0, &["0/7/0"]), Some(1));
    assert_eq!(scene.accept_damage(0, &["metadata"]), Some(2));
    assert_eq!(scene.accept_damage(0, &["0/0/0", "0/1/0"]), Some(0));
    scene.start();
    for topic in TOPICS {
        scene.expect(0, topic, (0..=COUNT).filter(|it| ![1, 35].contains(it)));
    }
    scene.await_status(0, &[]);
    assert!(
        !scene
            .cluster
            .nodes
            .data(0)
            .join("accept-damage.order")
            .exists()
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_reuses_no_offset_and_needs_no_operator_after_a_power_cut() {
    // A power cut takes only what is not synced. Cutting a synced batch would be damage.
    let mut scene = Scene::with(1, "sync_delay = \"1h\"\n");
    scene.cluster.nodes.kill(&[0]);
    // The last write of the persisted topic, never acknowledged, lacks its first sector.
    edit(&scene.segment(0, 1, 32), |bytes| {
        bytes.extend([0; 512]);
        bytes.extend(&payload(99)[..9_000]);
    });
    scene.start();
    scene.await_status(0, &[]);
    for topic in TOPICS {
        assert_eq!(scene.send(topic, COUNT..COUNT + 1), COUNT, "no gap");
        scene.expect(0, topic, 0..=COUNT);
    }

    // The replicated topic has lost an acknowledged batch whole.
    scene.cluster.nodes.kill(&[0]);
    cut(&scene.segment(0, 0, 32), BATCH);
    scene.start();
    let next = scene.send(TOPICS[0], 40..41);
    assert!((COUNT + 1..=COUNT + 1001).contains(&next), "{next}");

    // After a restart of the machine it cannot know, which a new lock file stands for.
    scene.cluster.nodes.kill(&[0]);
    let lock = scene.cluster.nodes.data(0).join("biplane.lock");
    fs::rename(&lock, lock.with_extension("old")).unwrap();
    scene.start();
    let last = scene.send(TOPICS[0], 41..42);
    assert!((next + 2..=next + 1001).contains(&last), "{last}");
    assert_eq!(scene.send(TOPICS[1], 41..42), COUNT + 1);
    let mut polled = scene
        .client(0)
        .poll("shop", TOPICS[0], 0, COUNT + 1, 9)
        .unwrap();
    assert_eq!(polled.messages.pop().map(|it| it.offset), Some(last));
    scene.await_status(0, &[]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn three_nodes_that_are_each_damaged_in_another_place_heal_each_other() {
    let mut scene = Scene::new(3);
    scene.cluster.nodes.stop_all();
    let whole = scene.segments(0);
    for (node, topic) in scene.nodes().flat_map(|node| [(node, 0), (node, 1)]) {
        let place = (node + topic) % 3;
        // The same segment everywhere: a header, a payload, a length.
        flip(
            &scene.segment(node, topic, 0),
            [3, 2 * BATCH + 700, 9 * BATCH + 34][place],
        );
        let file = |name| scene.file(node, topic, name);
        match place {
            0 => {
                fs::remove_file(scene.segment(node, topic, 16)).unwrap();
                flip(&file("offsets/consumers/1"), 0);
            }
            1 => {
                cut(&scene.segment(node, topic, 16), 3 * BATCH + 5);
                flip(&file("superblock.a"), 20);
                cut(&file("00000000000000000000.index"), 5);
            }
            _ => cut(&scene.segment(node, topic, 32), 1),
        }
    }
    scene.start();
    wait_until("every segment to be repaired", LIMIT, || {
        let differs = scene.nodes().find(|node| scene.segments(*node) != whole);
        differs.map_or(Ok(()), |node| Err(format!("node {node} differs")))
    });
    scene.await_status(0, &[]);
    for (node, topic) in scene.nodes().flat_map(|node| TOPICS.map(|it| (node, it))) {
        scene.expect(node, topic, 0..COUNT);
        let stored = scene.client(node).consumer_offset("shop", topic, 0);
        assert_eq!(stored.unwrap(), Some(7));
    }
    assert!(
        !scene
            .metrics(1)
            .contains("biplane_damage_repaired_total 0\n")
    );

    // With no good copy left, one node accepts the loss for all.
    scene.cluster.nodes.stop_all();
    scene
        .nodes()
        .for_each(|it| flip(&scene.segment(it, 0, 16), 4 * BATCH + 400 + it));
    assert_eq!(scene.accept_damage(2, &[]), Some(0));
    scene.start();
    for node in scene.nodes() {
        scene.expect(node, TOPICS[0], (0..COUNT).filter(|it| *it != 20));
    }
    scene.await_status(0, &[]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn verify_judges_the_changes_of_an_older_build_by_the_files_alone() {
    let mut scene = Scene::new(1);
    scene.cluster.nodes.stop_all();
    // Retention and the delete of an offset, of which the summaries know nothing.
    let gone = [
        "00000000000000000000.log",
        "00000000000000000000.index",
        "offsets/consumers/1",
    ];
    for name in gone {
        fs::remove_file(scene.file(0, 0, name)).unwrap();
    }
    assert_eq!(scene.verify(0).0, Some(3));
    let runtime = scene.cluster.nodes.data(0).join("runtime");
    for marker in ["format.3", "format.4", "levels"] {
        fs::remove_file(runtime.join(marker)).unwrap();
    }
    let (code, text) = scene.verify(0);
    assert_eq!(code, Some(0), "{text}");

    let elsewhere = scene.cluster.nodes.data(0).join("var/run");
    fs::create_dir_all(&elsewhere).unwrap();
    fs::rename(runtime, elsewhere).unwrap();
    flip(&scene.segment(0, 0, 16), BATCH + 999);
    let (code, text) = scene.verify(0);
    assert_eq!(code, Some(3));
    assert!(
        text.contains("offset 17") && text.contains("1 problem"),
        "{text}"
    );
}
