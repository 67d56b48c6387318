//! The fixture of these tests: nodes with the topic `shop/events`, whose one partition has small
//! segments of messages that compress well.

use std::fmt::Write as _;
use std::path::PathBuf;

use biplane_wire::Operation;
use serde_json::{Value, json};

use crate::support::Random;
use crate::support::bodies::topic_json;
use crate::support::deployment::{Deployment, Setup, success};
use crate::support::files::entries;
use crate::support::raw_client::send_body;

/// The variable of the setting `partition.compress`.
pub(super) const COMPRESS: &str = "IGGY_PARTITION_COMPRESS";
/// So many messages fill a segment.
pub(super) const PER_SEGMENT: u64 = 16;
const PAYLOAD_BYTES: usize = 64 << 10;
/// A sync round makes a sealed segment a candidate, so rounds follow each other quickly.
const SECTIONS: &str = "[partition]\nflush_delay = \"10ms\"\nsync_delay = \"100ms\"\n\
                        [data_maintenance.messages]\ninterval = \"200ms\"\n";

/// Returns the payload of the message with this offset: lines of JSON.
pub(super) fn payload(offset: u64) -> Vec<u8> {
    let mut random = Random::new(offset);
    let mut text = String::new();
    while text.len() < PAYLOAD_BYTES {
        let user = random.between(1, 999);
        let _ = writeln!(
            text,
            r#"{{"batch":{offset},"user":{user},"kind":"page_view","path":"/shop/cart"}}"#
        );
    }
    text.truncate(PAYLOAD_BYTES);
    text.into_bytes()
}

pub(super) struct Scene {
    pub(super) nodes: Deployment,
    /// The offset of the next message.
    pub(super) sent: u64,
}

impl Scene {
    /// Starts `count` nodes that all have the setting.
    pub(super) fn compressing(count: usize) -> Self {
        let mut nodes = Self::deployment(Setup::new(count));
        nodes.set_all(COMPRESS, "true");
        Self::start(nodes)
    }

    /// Returns nodes for [`Self::start`], which do not run yet and lack the setting.
    pub(super) fn deployment(setup: Setup) -> Deployment {
        let sections = format!("{SECTIONS}{}", setup.sections);
        let mut nodes = Deployment::new(Setup { sections, ..setup });
        // These tests say which segments are compressed, also in a run that forces compression.
        nodes.set_all("BIPLANE_TEST_COMPRESS", "0");
        nodes
    }

    /// Starts the nodes, and creates the topic.
    pub(super) fn start(mut nodes: Deployment) -> Self {
        nodes.start_all();
        Self::adopt(nodes)
    }

    /// Creates the topic on nodes that are running.
    pub(super) fn adopt(mut nodes: Deployment) -> Self {
        nodes.wait_all_ready();
        let mut scene = Self { nodes, sent: 0 };
        scene.create("/streams", &json!({ "name": "shop" }));
        scene.create_topic();
        scene
    }

    pub(super) fn create_topic(&mut self) {
        let topic = topic_json("events", 1, json!({ "segment_size": "1 MiB" }));
        self.create("/streams/shop/topics", &topic);
    }

    fn create(&mut self, path: &str, body: &Value) {
        let token = self.nodes.renew_token(0);
        let primary = self.nodes.primary();
        let answer = self.nodes.post(primary, path, Some(&token), body);
        answer.and_then(success).expect("a creation");
    }

    /// Sends the messages that fill so many segments.
    pub(super) fn fill(&mut self, segments: u64) {
        self.send(segments * PER_SEGMENT, payload);
    }

    /// Sends `count` messages, each with the payload for its offset.
    pub(super) fn send(&mut self, count: u64, payload: impl Fn(u64) -> Vec<u8>) {
        let primary = self.nodes.primary();
        let mut client = self.nodes.raw(primary);
        for offset in self.sent..self.sent + count {
            let body = send_body("shop", "events", 0, (offset + 1).into(), &payload(offset));
            client.next_request();
            self.nodes.wait("an acknowledged send", |_| {
                let reply = client.write(Operation::SendMessages, &body);
                reply.map_err(|error| error.to_string())
            });
        }
        self.sent += count;
    }

    /// Waits until `node` serves all messages from offset `first` on, with their [`payload`].
    pub(super) fn check_polls(&mut self, node: usize, first: u64) {
        let mut client = self.nodes.raw(node);
        let mut next = first;
        while next < self.sent {
            let messages = self.nodes.wait(&format!("offset {next}"), |_| {
                let polled = client.poll("shop", "events", 0, next, 10);
                let messages = polled.map_err(|error| error.to_string())?.messages;
                let found = Some(messages).filter(|it| !it.is_empty());
                found.ok_or("an empty poll".to_owned())
            });
            for message in messages {
                assert_eq!(message.offset, next);
                assert!(message.payload == payload(next), "offset {next} differs");
                next += 1;
            }
        }
    }

    /// Returns the partition's folder.
    pub(super) fn folder(&self, node: usize) -> PathBuf {
        let data = self.nodes.data(node);
        data.join("streams/0/topics/0/partitions/0")
    }

    /// Returns the files of that folder whose names have this ending, sorted.
    pub(super) fn files(&self, node: usize, ending: &str) -> Vec<PathBuf> {
        files_in(&self.folder(node), ending)
    }

    /// Waits until `node` has exactly so many compressed segments, and no plain form of them.
    pub(super) fn wait_compressed(&mut self, node: usize, count: usize) {
        let folder = self.folder(node);
        self.nodes.wait("compressed segments", |_| {
            let found = files_in(&folder, ".log.zst");
            let has_both = found.iter().any(|path| path.with_extension("").exists());
            let is_done = found.len() == count && !has_both;
            is_done.then_some(()).ok_or(format!("{found:?}"))
        });
    }
}

fn files_in(folder: &std::path::Path, ending: &str) -> Vec<PathBuf> {
    let mut files = entries(folder);
    files.retain(|path| path.to_string_lossy().ends_with(ending));
    files
}
