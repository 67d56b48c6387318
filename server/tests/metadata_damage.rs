//! Real processes on damaged logs, snapshots and superblocks. A cluster heals while one good copy
//! is left, and never denies what it acknowledged; a single node says what it cannot do.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use biplane_wire::Operation;
use iggy::prelude::*;

use crate::support::bodies::stream_body;
use crate::support::cluster::{Cluster, NODES};
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::sdk::{connect, named};
use crate::support::{ensure, server, wait_until};

const LOG: &str = "metadata/journal.wal";
const SNAPSHOT: &str = "metadata/snapshot.bin";
const SUPERBLOCK: &str = "metadata/superblock.a";
const LIMIT: Duration = Duration::from_secs(60);
const HEADER: usize = 256;
/// The smallest log, whose first checkpoint is at op 192.
const SMALL_LOG: &str = "[metadata]\njournal_slots = 256\n";

/// What happens to a record.
#[derive(Clone, Copy, Debug)]
enum Harm {
    HeaderBit,
    ViewBit,
    PayloadBit,
    Zeros,
    /// The file ends in front of it.
    Cut,
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("the file");
    change(&mut bytes);
    fs::write(path, bytes).expect("the file");
}

/// The record of a log that contains `text`. `seal` bytes follow each frame.
fn record_with(log: &[u8], seal: usize, text: &str) -> Range<usize> {
    let mut at = 0;
    loop {
        let size = u32::from_le_bytes(log[at + 48..at + 52].try_into().expect("four bytes"));
        let record = at..at + size as usize + seal;
        let mut parts = log[at + HEADER..record.end].windows(text.len());
        if parts.any(|part| part == text.as_bytes()) {
            return record;
        }
        at = record.end;
    }
}

fn harm(log: &Path, seal: usize, text: &str, harm: Harm) {
    change(log, |log| {
        let record = record_with(log, seal, text);
        match harm {
            Harm::HeaderBit => log[record.start + 177] ^= 1,
            Harm::ViewBit => log[record.start + 53] ^= 1,
            Harm::PayloadBit => log[record.start + HEADER + 2] ^= 1,
            Harm::Zeros => log[record].fill(0),
            Harm::Cut => log.truncate(record.start),
        }
    });
}

fn stream(number: usize) -> String {
    format!("stream-{number:03}")
}

/// One write, repeated under its number while it cannot be taken yet.
fn write(client: &mut RawClient, operation: Operation, body: &[u8]) {
    client.next_request();
    wait_until("an acknowledgement", LIMIT, || {
        let reply = client.write(operation, body);
        reply.map_err(|error: RawError| error.to_string())
    });
}

fn create_streams(client: &mut RawClient, numbers: Range<usize>) {
    for name in numbers.map(stream) {
        write(client, Operation::CreateStream, &stream_body(&name));
    }
}

fn assert_streams(cluster: &mut Cluster, count: usize) {
    for node in 0..NODES {
        let mut client = cluster.raw(node);
        wait_until(&format!("all streams at node {node}"), LIMIT, || {
            let streams = client.streams().map_err(|error| error.to_string())?;
            let is_whole = streams.keys().cloned().eq((0..count).map(stream));
            ensure(is_whole, format!("{:?}", streams.keys()))
        });
    }
}

/// A cluster with `count` streams on every node.
fn cluster_with(count: usize) -> Cluster {
    let mut cluster = Cluster::serving_with(SMALL_LOG);
    let primary = cluster.primary();
    create_streams(&mut cluster.raw(primary), 0..count);
    assert_streams(&mut cluster, count);
    cluster
}

fn fenced(folder: &Path) -> usize {
    let entries = fs::read_dir(folder).expect("the folder").flatten();
    let is_fenced = |path: &PathBuf| path.extension().is_some_and(|it| it == "fenced");
    entries.map(|entry| entry.path()).filter(is_fenced).count()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_node_is_damaged_in_other_old_records() {
    let mut cluster = cluster_with(13);
    cluster.stop_all();
    let harms = [
        Harm::HeaderBit,
        Harm::ViewBit,
        Harm::PayloadBit,
        Harm::Zeros,
    ];
    for node in 0..NODES {
        // From the back, so that the way to each record is still intact.
        for (round, how) in harms.into_iter().enumerate().rev() {
            let log = cluster.data(node).join(LOG);
            harm(&log, 0, &stream(round * NODES + node), how);
        }
    }
    cluster.start_all();
    assert_streams(&mut cluster, 13);
    for node in 0..NODES {
        assert_eq!(fenced(&cluster.data(node).join("metadata")), 2);
        assert!(cluster.log(node).contains("cannot be read"));
    }
}

/// The last stream is on two nodes. It is damaged on one, and the other returns late.
fn last_record_outlasts(how: Harm, is_on_primary: bool) {
    let mut cluster = cluster_with(2);
    let primary = cluster.primary();
    let (backup, absent) = ((primary + 1) % NODES, (primary + 2) % NODES);
    let mut client = cluster.raw(primary);
    cluster.kill(&[absent]);
    create_streams(&mut client, 2..3);
    cluster.kill_all();
    let (damaged, late) = if is_on_primary {
        (primary, backup)
    } else {
        (backup, primary)
    };
    harm(&cluster.data(damaged).join(LOG), 0, &stream(2), how);
    let views = |cluster: &Cluster| cluster.log(damaged).matches("view change").count();
    let before = views(&cluster);
    cluster.start(damaged);
    cluster.start(absent);
    wait_until("an election for each of the two", LIMIT, || {
        assert!(
            RawClient::login(cluster.address(absent)).is_err(),
            "they serve"
        );
        let tried = views(&cluster) - before;
        ensure(tried > NODES, format!("{tried} so far"))
    });
    cluster.start(late);
    assert_streams(&mut cluster, 3);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn last_record_that_reads_as_zeros_on_a_backup_is_not_denied() {
    last_record_outlasts(Harm::Zeros, false);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn last_record_that_is_cut_off_on_the_primary_is_not_denied() {
    last_record_outlasts(Harm::Cut, true);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn snapshots_and_superblocks_heal_while_every_node_is_damaged() {
    let mut cluster = cluster_with(200);
    cluster.stop_all();
    change(&cluster.data(0).join(SNAPSHOT), |bytes| bytes[100] ^= 1);
    change(&cluster.data(1).join(SNAPSHOT), |bytes| bytes.fill(0));
    harm(&cluster.data(2).join(LOG), 0, &stream(199), Harm::HeaderBit);
    cluster.start_all();
    assert_streams(&mut cluster, 200);
    cluster.stop_all();
    change(&cluster.data(0).join(SUPERBLOCK), |bytes| bytes[46] ^= 1);
    change(&cluster.data(2).join(SNAPSHOT), |bytes| bytes.truncate(500));
    cluster.start_all();
    assert_streams(&mut cluster, 200);
    let kept = (0..NODES).map(|node| fenced(&cluster.data(node).join("metadata")));
    assert_eq!(kept.collect::<Vec<_>>(), [3, 1, 2]);
}

fn assert_messages(cluster: &mut Cluster, count: usize) {
    for node in 0..NODES {
        let mut client = cluster.raw(node);
        wait_until(&format!("all messages at node {node}"), LIMIT, || {
            let polled = client.poll(&stream(0), "topic", 0, 0, 100);
            let polled = polled.map_err(|error| error.to_string())?.messages;
            let payloads = polled.iter().map(|message| message.payload.clone());
            let is_whole = payloads.eq((0..count).map(|number| stream(number).into_bytes()));
            ensure(is_whole, format!("{polled:?}"))
        });
    }
}

/// Sends a message to whichever node leads the partition.
fn send(cluster: &mut Cluster, numbers: Range<usize>) {
    let mut clients: Vec<RawClient> = (0..NODES).map(|node| cluster.raw(node)).collect();
    for number in numbers {
        let body = send_body(&stream(0), "topic", 0, 0, stream(number).as_bytes());
        clients.iter_mut().for_each(RawClient::next_request);
        wait_until("a primary of the partition", LIMIT, || {
            let mut replies = clients
                .iter_mut()
                .map(|it| it.write(Operation::SendMessages, &body));
            replies.find_map(Result::ok).ok_or("none yet".to_owned())
        });
    }
}

fn prepare_log(data: &Path) -> PathBuf {
    let partition = fs::read_dir(data.join("streams/0/topics/0/partitions/0"));
    let logs = partition.expect("the partition").flatten();
    let mut logs = logs.map(|entry| entry.path().join("prepares.wal"));
    logs.find(|log| log.exists()).expect("a prepare log")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn prepare_logs_and_redo_files_of_a_persisted_topic_heal() {
    let mut cluster = cluster_with(1);
    let primary = cluster.primary();
    let client = connect(cluster.address(primary)).await.expect("a client");
    let options = TopicCreateOptions {
        partitions_count: Some(1),
        durability: Durability::Persisted,
        ..TopicCreateOptions::default()
    };
    let created = client
        .create_topic(&named(&stream(0)), "topic", &options)
        .await;
    created.expect("the topic is created");
    client.shutdown().await.expect("the client closes");
    let redo = cluster.data(1).join("commits/redo.1");
    for number in 0..6 {
        send(&mut cluster, number..number + 1);
        // A backup whose disk is slow would write several messages in one batch.
        wait_until("a batch of the redo file for each message", LIMIT, || {
            let bytes = fs::read(&redo).map_err(|error| error.to_string())?;
            let blocks = bytes.chunks(4096);
            let batches = blocks
                .filter(|block| block.starts_with(b"biplbat1"))
                .count();
            ensure(batches > number, format!("{batches} batches"))
        });
    }
    assert_messages(&mut cluster, 6);
    cluster.stop_all();
    // The second batch and its copy. The start also moves the writes of the other nodes into
    // their logs.
    change(&redo, |bytes| {
        bytes[3 * 4096 + 60] ^= 1;
        bytes[4 * 4096 + 60] ^= 1;
    });
    cluster.start_all();
    assert_messages(&mut cluster, 6);
    assert_eq!(fenced(&cluster.data(1).join("commits")), 2);
    send(&mut cluster, 6..7);
    assert_messages(&mut cluster, 7);
    cluster.stop_all();
    for node in [0, 2] {
        harm(
            &prepare_log(&cluster.data(node)),
            8,
            &stream(node + 2),
            Harm::HeaderBit,
        );
    }
    cluster.start_all();
    send(&mut cluster, 7..8);
    assert_messages(&mut cluster, 8);
}

/// A node without peers.
struct Single(Deployment);

impl Single {
    /// A stopped node with `count` streams, the last of which ends its log.
    fn with(count: usize) -> Self {
        let mut node = Self(Deployment::new(Setup::single(SMALL_LOG)));
        let mut client = node.start().expect("it starts");
        create_streams(&mut client, 0..count);
        // That many fill the log, and the checkpoint runs behind the replies.
        for name in [SNAPSHOT, SUPERBLOCK].into_iter().filter(|_| count >= 200) {
            wait_until(name, LIMIT, || {
                let is_written = fs::metadata(node.file(name)).is_ok_and(|it| it.len() > 0);
                is_written.then_some(()).ok_or_else(String::new)
            });
        }
        node.kill();
        node
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.data(0).join(name)
    }

    /// A client of the node, or the last line of a node that refuses to start.
    fn start(&mut self) -> Result<RawClient, String> {
        self.0.start(0);
        wait_until("a login or a refusal", LIMIT, || {
            if self.0.reap(0).is_some() {
                let log = self.0.log(0);
                let last = log.lines().rfind(|line| line.starts_with("biplane: "));
                return Ok(Err(last.expect("a reason").to_owned()));
            }
            self.0.login(0).map(Ok).map_err(|error| error.to_string())
        })
    }

    /// Starts the node, and kills it once it has told how many streams it has.
    fn streams(&mut self) -> usize {
        let mut client = self.start().expect("it starts");
        let streams = client.streams().expect("the streams");
        self.kill();
        streams.len()
    }

    fn kill(&mut self) {
        self.0.kill_all();
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn single_node_refuses_damage_untouched_and_accepts_a_loss_on_order() {
    let mut node = Single::with(200);
    type Spoil<'a> = &'a dyn Fn(&Path);
    let spoilers: [(&str, &str, Spoil<'_>); 3] = [
        (SNAPSHOT, "snapshot", &|it| {
            change(it, |bytes| bytes[100] ^= 1)
        }),
        (SUPERBLOCK, "superblock", &|it| {
            change(it, |bytes| bytes[46] ^= 1)
        }),
        (LOG, "force-lead", &|it| {
            harm(it, 0, &stream(199), Harm::Zeros)
        }),
    ];
    for (name, word, spoil) in spoilers {
        let (file, whole) = (
            node.file(name),
            fs::read(node.file(name)).expect("the file"),
        );
        spoil(&file);
        let damaged = fs::read(&file).expect("the file");
        let reason = node.start().expect_err("it refuses");
        assert!(
            reason.contains(word) && reason.contains("backup"),
            "{reason}"
        );
        assert!(fs::read(&file).expect("the file") == damaged);
        if name != LOG {
            fs::write(&file, whole).expect("the file");
        }
    }
    let mut order = server::program();
    order
        .args(["recover", "force-lead", "metadata", "--data"])
        .arg(node.file(""));
    assert!(
        order
            .stdout(Stdio::null())
            .status()
            .expect("it runs")
            .success()
    );
    assert_eq!([node.streams(), node.streams()], [199; 2]);
    assert_eq!(fenced(&node.file("metadata")), 1);
}

#[test]
fn single_node_starts_after_a_write_that_lost_its_first_sectors() {
    let mut node = Single::with(3);
    let witness = fs::read(node.file("metadata/journal.witness")).expect("the witness");
    let mut client = node.start().expect("it starts");
    create_streams(&mut client, 3..6);
    node.kill();
    // As if the later records had been one write, of which only the end reached the disk.
    fs::write(node.file("metadata/journal.witness"), witness).expect("the witness");
    harm(&node.file(LOG), 0, &stream(3), Harm::Zeros);
    assert_eq!(node.streams(), 3);
}

#[test]
fn witness_is_not_believed_after_an_older_build_has_run() {
    let mut node = Single::with(3);
    // An older build leaves only its configuration in the runtime folder, and may cut the log
    // without telling the witness.
    fs::remove_dir_all(node.file("runtime")).expect("the folder");
    fs::create_dir(node.file("runtime")).expect("the folder");
    fs::write(node.file("runtime/current_config.toml"), "").expect("the file");
    harm(&node.file(LOG), 0, &stream(2), Harm::Cut);
    assert_eq!(node.streams(), 2);
    harm(&node.file(LOG), 0, &stream(1), Harm::Cut);
    node.start().expect_err("the new witness is believed");
}
