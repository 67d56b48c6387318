//! Data that earlier releases wrote, under this build.
//!
//! `scripts/make-upgrade-fixture` wrote the archives and defines what they hold.

use std::path::Path;
use std::process::Command;

use iggy::prelude::{IggyMessage, MessageClient, Partitioning};
use rustix::process::Signal;
use serde_json::Value;

use super::scenario::Scenario;
use super::variation::Variation;
use super::workload::{RUNTIME, call};
use crate::backup::site::{Site, assert_says, files, listed, program, succeeds};
use crate::support::background::Background;
use crate::support::deployment::{Deployment, Setup, success};
use crate::support::raw_client::{RawClient, RawError};
use crate::support::sample::extent;
use crate::support::sdk::named;

pub(super) const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/operations");
pub(super) const STREAM: &str = "old";
/// Each topic with its messages by partition; the last partition has never been written to.
const TOPICS: [(&str, [u64; 3]); 4] = [
    ("persisted", [20, 20, 0]),
    ("replicated", [20, 20, 0]),
    ("purged-persisted", [8, 0, 0]),
    ("purged-replicated", [8, 0, 0]),
];
/// The stored offset of consumer 1, in partition 0 only.
const STORED_OFFSET: u64 = 7;

type Topics = &'static [(&'static str, [u64; 3])];

pub(super) fn payload(topic: &str, partition: u32, offset: u64) -> String {
    format!("{topic}/{partition}/{offset}")
}

/// The options of a topic, as `node` reports them. Root must have logged in.
pub(super) fn options(cluster: &mut Deployment, node: usize, topic: &str) -> Value {
    let target = format!("/streams/{STREAM}/topics/{topic}");
    let answer = cluster.wait(&target, |it| success(it.get_as_root(node, &target)?));
    answer.json()["options"].take()
}

pub(super) fn log_in_as_reader(cluster: &mut Deployment, node: usize) -> RawClient {
    cluster.wait("a login of the archive's user", |cluster| {
        let login = RawClient::login_as(cluster.address(node), "reader", "reader-password");
        login.map_err(|error| error.to_string())
    })
}

/// Checks that `node` serves the archive's content and `added` more messages in each partition.
/// Root must have logged in.
fn assert_content(cluster: &mut Deployment, topics: Topics, node: usize, added: u64) {
    let mut raw = log_in_as_reader(cluster, node);
    for &(topic, counts) in topics {
        let durability = &options(cluster, node, topic)["durability"]["value"];
        assert_eq!(durability, topic.trim_start_matches("purged-"), "{topic}");
        for (partition, count) in (0..).zip(counts) {
            let what = format!("{topic}/{partition} at node {node}");
            let (polled, stored) = cluster.wait(&what, |_| {
                let told = |error: RawError| error.to_string();
                let polled = raw.poll(STREAM, topic, partition, 0, 100).map_err(told)?;
                let held = polled.messages.len() as u64;
                assert!(held >= count, "{what} has {held} of {count} old messages");
                // A backup learns of the last commit a moment later.
                if held < count + added {
                    return Err(format!("{held} messages"));
                }
                let stored = raw.consumer_offset(STREAM, topic, partition);
                Ok((polled, stored.map_err(told)?))
            });
            let messages = polled.messages.into_iter();
            let held: Vec<_> = messages
                .map(|message| {
                    (
                        cluster.outages.position(message.offset).expect(&what),
                        message.payload,
                    )
                })
                .collect();
            let message = |offset| (offset, payload(topic, partition, offset).into_bytes());
            let expected: Vec<_> = (0..count + added).map(message).collect();
            assert_eq!(held, expected, "{what}");
            assert_eq!(stored, (partition == 0).then_some(STORED_OFFSET), "{what}");
        }
    }
}

pub(crate) fn unpack(archive: &str, cluster: &Deployment) {
    let unpacked = Command::new("tar")
        .arg("-xzf")
        .arg(Path::new(ARCHIVES).join(archive))
        .current_dir(cluster.folder())
        .status();
    assert!(unpacked.expect("tar runs").success(), "tar");
    // That release leaves no sign of a clean stop.
    if archive.contains("4cede9d") {
        cluster.note_forgetting();
    }
}

/// Starts nodes on an archive, checks its content, and adds a message to each partition.
fn open(archive: &str, topics: Topics, setup: Setup) -> Deployment {
    let mut cluster = Deployment::new(setup);
    unpack(archive, &cluster);
    cluster.start_all();
    cluster.wait_all_ready();
    cluster.issue_access_token(0);
    cluster.wait_status(0);
    for node in cluster.all() {
        assert_content(&mut cluster, topics, node, 0);
    }

    let mut application = cluster.application(0);
    for &(topic, counts) in topics {
        for (partition, count) in (0..).zip(counts) {
            call(&mut cluster, &mut application, "a write", async |client| {
                let payload = payload(topic, partition, count).into();
                let mut messages = [IggyMessage::builder().payload(payload).build()?];
                let (stream, topic) = (named(STREAM), named(topic));
                let to = Partitioning::partition_id(partition);
                client
                    .send_messages(&stream, &topic, &to, &mut messages)
                    .await
            });
        }
    }
    RUNTIME.block_on(application.close());
    cluster
}

/// The archive opens, and a node that then loses its disk gets all of it from the others.
fn cluster_opens(archive: &str, topics: Topics, variation: Variation) {
    let cluster = open(archive, topics, variation.setup());
    let mut it = Scenario::adopt(cluster, variation, 2);
    it.begin();
    let node = variation.seed as usize % variation.nodes;
    it.cluster.kill(&[node]);
    it.cluster.wipe(node);
    it.cluster.start(node);
    it.cluster.wait_status(node);
    for node in it.cluster.all() {
        assert_content(&mut it.cluster, topics, node, 1);
    }
    it.finish();
}

pub(crate) fn a_cluster_of_4cede9d_opens(variation: Variation) {
    // It was written without the purged topics.
    cluster_opens("cluster-4cede9d.tar.gz", &TOPICS[..2], variation);
}

pub(crate) fn a_cluster_of_cd12588_opens(variation: Variation) {
    cluster_opens("cluster-cd12588.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_cluster_of_bd87ee8_opens(variation: Variation) {
    cluster_opens("cluster-bd87ee8.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_cluster_of_19b5dbe_opens(variation: Variation) {
    cluster_opens("cluster-19b5dbe.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_cluster_of_23503f6_opens(variation: Variation) {
    cluster_opens("cluster-23503f6.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_cluster_of_022334e_opens(variation: Variation) {
    cluster_opens("cluster-022334e.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_cluster_of_9fb1b317_opens(variation: Variation) {
    cluster_opens("cluster-9fb1b317.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_cluster_of_6acfdb75_opens(variation: Variation) {
    cluster_opens("cluster-6acfdb75.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_cluster_of_630f348e_opens(variation: Variation) {
    cluster_opens("cluster-630f348e.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_cluster_of_0_8_0_opens(variation: Variation) {
    cluster_opens("cluster-0.8.0.tar.gz", &TOPICS, variation);
}

pub(crate) fn a_single_node_of_0_8_0_opens(_: Variation) {
    single_node_opens("single-0.8.0.tar.gz");
}

pub(crate) fn a_single_node_of_630f348e_opens(_: Variation) {
    single_node_opens("single-630f348e.tar.gz");
}

pub(crate) fn a_single_node_of_6acfdb75_opens(_: Variation) {
    single_node_opens("single-6acfdb75.tar.gz");
}

pub(crate) fn a_single_node_of_9fb1b317_opens(_: Variation) {
    single_node_opens("single-9fb1b317.tar.gz");
}

pub(crate) fn a_single_node_of_022334e_opens(_: Variation) {
    single_node_opens("single-022334e.tar.gz");
}

pub(crate) fn a_single_node_of_23503f6_opens(_: Variation) {
    single_node_opens("single-23503f6.tar.gz");
}

pub(crate) fn a_single_node_of_19b5dbe_opens(_: Variation) {
    single_node_opens("single-19b5dbe.tar.gz");
}

pub(crate) fn a_single_node_of_cd12588_opens(_: Variation) {
    single_node_opens("single-cd12588.tar.gz");
}

pub(crate) fn a_single_node_of_bd87ee8_opens(_: Variation) {
    single_node_opens("single-bd87ee8.tar.gz");
}

fn single_node_opens(archive: &str) {
    let mut cluster = open(archive, &TOPICS, Setup::new(1));
    for signal in [Signal::KILL, Signal::TERM] {
        cluster.signal(0, signal);
        cluster.wait_exit(0);
        cluster.start(0);
        cluster.wait_status(0);
        cluster.renew_token(0);
        assert_content(&mut cluster, &TOPICS, 0, 1);
    }
}

/// 4cede9d made no backups.
pub(crate) fn backups_of_earlier_releases_restore(_: Variation) {
    for archive in [
        "backup-0.8.0.tar.gz",
        "backup-630f348e.tar.gz",
        "backup-6acfdb75.tar.gz",
        "backup-9fb1b317.tar.gz",
        "backup-022334e.tar.gz",
        "backup-23503f6.tar.gz",
        "backup-19b5dbe.tar.gz",
        "backup-bd87ee8.tar.gz",
        "backup-cd12588.tar.gz",
    ] {
        let source = Site::new(1);
        unpack(archive, &source.cluster);
        let mut site = Site::restored(extent(1, 3), &source.path("backup"));
        for node in site.cluster.all() {
            assert_content(&mut site.cluster, &TOPICS, node, 0);
        }
    }
}

pub(crate) fn a_backup_of_an_earlier_release_is_continued(_: Variation) {
    for archive in ["backup-bd87ee8.tar.gz", "backup-cd12588.tar.gz"] {
        let source = Site::new(1);
        unpack(archive, &source.cluster);
        let backup = source.path("backup");
        let mut site = Site::restored(3, &backup);
        // Without these files, it passes for the cluster that was backed up.
        site.cluster.stop_all();
        for node in site.cluster.all() {
            std::fs::remove_file(site.cluster.data(node).join("restore.id")).expect("a file");
        }
        site.start();
        let purge = format!("/streams/{STREAM}/topics/persisted/purge");
        site.call("DELETE", &purge, serde_json::json!({}));
        let told = succeeds(site.backup(&backup).args(["--keep", "2"]));
        assert!(!told.contains("copying it again"), "{told}");
        assert_says(&told, " of metadata.");

        succeeds(&mut program("verify", &backup));
        let names = listed(&mut program("backup", &backup));
        let mut site = Site::restored_with(1, &backup, |restore| {
            restore.args(["--generation", &names[1]]);
        });
        assert_content(&mut site.cluster, &TOPICS, 0, 0);
    }
}

/// Nodes that do not run yet, with the backup of `release`. Node 0 has that release's standby, and
/// node 1 a standby that it has finished.
fn with_standbys(release: &str, nodes: usize) -> Site {
    let site = Site::new(nodes);
    unpack(&format!("backup-{release}.tar.gz"), &site.cluster);
    unpack(&format!("standby-{release}.tar.gz"), &site.cluster);
    for node in 0..nodes.min(2) {
        let standby = site.path(&format!("standby-{node}"));
        std::fs::rename(standby, site.cluster.data(node)).expect("a folder");
    }
    site
}

pub(crate) fn standbys_of_23503f6_form_a_cluster_with_a_new_restore(_: Variation) {
    standbys_form_a_cluster("23503f6", "0");
}

pub(crate) fn standbys_of_022334e_form_a_cluster_with_a_new_restore(_: Variation) {
    standbys_form_a_cluster("022334e", "0");
}

pub(crate) fn standbys_of_9fb1b317_form_a_cluster_with_a_new_restore(_: Variation) {
    standbys_form_a_cluster("9fb1b317", "0");
}

pub(crate) fn standbys_of_6acfdb75_form_a_cluster_with_a_new_restore(_: Variation) {
    standbys_form_a_cluster("6acfdb75", "0");
}

pub(crate) fn standbys_of_630f348e_form_a_cluster_with_a_new_restore(_: Variation) {
    standbys_form_a_cluster("630f348e", "0");
}

pub(crate) fn standbys_of_0_8_0_form_a_cluster_with_a_new_restore(_: Variation) {
    standbys_form_a_cluster("0.8.0", "1");
}

/// `jumps` is the number with which the release has finished node 1.
fn standbys_form_a_cluster(release: &str, jumps: &str) {
    let mut site = with_standbys(release, 3);
    let backup = site.path("backup");
    let name = listed(&mut program("backup", &backup)).remove(0);
    let flags = ["--generation", &name, "--jumps", jumps];
    let told = succeeds(site.restore(0, &backup).args(flags));
    assert_says(&told, "Copied in this run: 0 B");
    succeeds(site.restore(2, &backup).args(["--jumps", jumps]));
    site.start();
    for node in site.cluster.all() {
        assert_content(&mut site.cluster, &TOPICS, node, 0);
    }
}

pub(crate) fn a_standby_of_23503f6_follows_its_upgraded_cluster(_: Variation) {
    standby_follows("23503f6");
}

pub(crate) fn a_standby_of_022334e_follows_its_upgraded_cluster(_: Variation) {
    standby_follows("022334e");
}

fn standby_follows(release: &str) {
    let mut source = Site::new(3);
    source.cluster = open(&format!("cluster-{release}.tar.gz"), &TOPICS, Setup::new(3));
    let mut site = with_standbys(release, 1);
    let backup = site.path("backup");
    let mut follower = Background::start(&mut site.follow(0, &backup));
    follower.wait_for("has generation", 1);
    let chunks = files(&backup.join("messages"));
    let told = succeeds(&mut source.backup(&backup));
    assert!(!told.contains("copying it again"), "{told}");
    let now = files(&backup.join("messages"));
    assert!(chunks.keys().all(|chunk| now.contains_key(chunk)), "{told}");
    let name = listed(&mut program("backup", &backup)).remove(0);
    follower.wait_for(&format!("has generation {name},"), 1);
    succeeds(site.restore(0, &backup).args(["--generation", &name]));
    follower.ends_with(0);
    site.start();
    assert_content(&mut site.cluster, &TOPICS, 0, 1);
}

pub(crate) fn a_standby_of_23503f6_is_whole_after_one_round(_: Variation) {
    let site = with_standbys("23503f6", 3);
    let backup = site.path("backup");
    let name = listed(&mut program("backup", &backup)).remove(0);
    let mut follower = Background::start(&mut site.follow(0, &backup));
    follower.wait_for("Copied: 0 B", 1);
    drop(follower);
    std::fs::remove_dir_all(&backup).expect("a folder");
    succeeds(&mut program("verify", &site.cluster.data(0)));
    let flags = ["--generation", &name, "--jumps", "0"];
    succeeds(site.restore(0, &backup).args(flags));
    let origin = |node| std::fs::read(site.cluster.data(node).join("restore.origin"));
    assert_eq!(origin(0).expect("a file"), origin(1).expect("a file"));
}

pub(crate) fn an_old_topic_keeps_its_rule_until_its_retention_is_set(_: Variation) {
    let mut site = Site::new(3);
    unpack("cluster-bd87ee8.tar.gz", &site.cluster);
    site.cluster
        .set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms");
    site.start();
    let wait_held = |cluster: &mut Deployment, count: usize| {
        for node in cluster.all() {
            let mut raw = cluster.raw(node);
            cluster.wait(&format!("{count} messages"), |_| {
                let polled = raw.poll(STREAM, "expired", 0, 0, 100);
                let held = polled.map_err(|error| error.to_string())?.messages.len();
                (held == count).then_some(()).ok_or(held.to_string())
            });
        }
    };
    std::thread::sleep(std::time::Duration::from_secs(3));
    wait_held(&mut site.cluster, 3);
    let same = serde_json::json!({
        "name": "expired", "compression_algorithm": "none", "max_topic_size": 0,
        "message_expiry": 1_000_000,
    });
    site.call("PUT", "/streams/old/topics/expired", same);
    wait_held(&mut site.cluster, 0);
}
