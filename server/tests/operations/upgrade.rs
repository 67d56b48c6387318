//! The data of three nodes, written by commit 4cede9d, under this build.
//!
//! `scripts/make-upgrade-fixture` wrote the archive and defines what it holds.

use std::path::Path;
use std::process::Command;

use iggy::prelude::{IggyMessage, MessageClient, Partitioning};

use crate::deployment::Deployment;
use crate::scenario::Scenario;
use crate::support::raw_client::{RawClient, RawError};
use crate::support::sdk::{Application, named};
use crate::variation::Variation;
use crate::workload::{RUNTIME, call};

const ARCHIVE: &str = "tests/operations/cluster-4cede9d.tar.gz";
const STREAM: &str = "old";
const TOPICS: [&str; 2] = ["persisted", "replicated"];
/// Messages by partition; the last one has never been written to.
const MESSAGES: [u64; 3] = [20, 20, 0];
/// Of consumer 1, in partition 0 only.
const STORED_OFFSET: u64 = 7;

fn payload(topic: &str, partition: u32, offset: u64) -> String {
    format!("{topic}/{partition}/{offset}")
}

/// Checks that `node` serves the archive's content and `added` more messages in each partition.
fn assert_content(cluster: &mut Deployment, node: usize, added: u64) {
    let mut raw = cluster.wait("a login of the archive's user", |cluster| {
        let login = RawClient::login_as(cluster.address(node), "reader", "reader-password");
        login.map_err(|error| error.to_string())
    });
    for topic in TOPICS {
        for (partition, count) in (0..).zip(MESSAGES) {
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
            let held: Vec<_> = messages.map(|it| (it.offset, it.payload)).collect();
            let message = |offset| (offset, payload(topic, partition, offset).into_bytes());
            let expected: Vec<_> = (0..count + added).map(message).collect();
            assert_eq!(held, expected, "{what}");
            assert_eq!(stored, (partition == 0).then_some(STORED_OFFSET), "{what}");
        }
    }
}

pub(crate) fn data_of_the_last_release_opens(variation: Variation) {
    let mut cluster = Deployment::new(variation.setup());
    let unpacked = Command::new("tar")
        .arg("-xzf")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(ARCHIVE))
        .current_dir(cluster.folder())
        .status();
    assert!(unpacked.expect("tar runs").success(), "tar");
    cluster.start_all();
    cluster.wait_status(0);
    for node in cluster.all() {
        assert_content(&mut cluster, node, 0);
    }

    let mut application = Application::new(cluster.addresses(), 0);
    for topic in TOPICS {
        for (partition, count) in (0..).zip(MESSAGES) {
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

    let mut it = Scenario::adopt(cluster, variation, 2);
    it.begin();
    let node = variation.seed as usize % variation.nodes;
    it.cluster.kill(&[node]);
    it.cluster.wipe(node);
    it.cluster.start(node);
    it.cluster.wait_status(node);
    for node in it.cluster.all() {
        assert_content(&mut it.cluster, node, 1);
    }
    it.finish();
}
