//! Data folders that the release 0.9.0 of Apache Iggy has written, under this build.
//!
//! `scripts/make-iggy-fixtures` wrote the archives, with what Apache Iggy serves from each.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use biplane_wire::{ClientCode, Operation};
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::backup::site::{Site, assert_says, files, program, succeeds};
use crate::support::bodies::topic_json;
use crate::support::files::copy_directory;
use crate::support::raw_client::{RawClient, send_body};
use crate::support::{Credential, ensure};

const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/iggy_folders");
const STREAM: &str = "old";
const KEY: &str = "YWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWE=";

/// What Apache Iggy serves from a folder.
#[derive(Deserialize)]
struct Served {
    /// The answer to each HTTP target, or null where it finds nothing.
    answers: BTreeMap<String, Value>,
    access_token: String,
    /// The offset that the next message of each topic and partition gets.
    next_offsets: Vec<(String, u32, u64)>,
}

fn unpack(kind: &str, nodes: usize) -> Site {
    let site = Site::new(nodes);
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(format!("{ARCHIVES}/{kind}.tar.gz"));
    succeeds(tar.current_dir(site.cluster.folder()));
    site
}

/// Compares the fields that Apache Iggy has; Biplane may add others.
fn assert_includes(found: &Value, expected: &Value, place: &str) {
    match expected {
        Value::Object(fields) => {
            // Biplane logs out the members whose connections have ended with Apache Iggy. And
            // where skipped offsets precede the first message, Apache Iggy reports offset 0.
            let is_empty = expected["messages"] == json!([]);
            let differs = |name| name == "members_count" || is_empty && name == "current_offset";
            for (name, field) in fields.iter().filter(|(name, _)| !differs(name.as_str())) {
                assert_includes(&found[name], field, &format!("{place} {name}"));
            }
        }
        Value::Array(entries) => {
            let count = found.as_array().map(Vec::len);
            assert_eq!(count, Some(entries.len()), "{place}");
            for (at, entry) in entries.iter().enumerate() {
                assert_includes(&found[at], entry, &format!("{place} {at}"));
            }
        }
        _ => assert_eq!(found, expected, "{place}"),
    }
}

fn assert_serves(site: &mut Site, served: &Served) {
    for (target, expected) in &served.answers {
        let answer = site.cluster.get_as_root(0, target).unwrap();
        match expected {
            Value::Null => assert_eq!(answer.status, 404, "{target}"),
            _ => assert_includes(&answer.json(), expected, target),
        }
    }
    let address = site.cluster.address(0);
    RawClient::login_as(address, "reader", "reader-password").unwrap();
    let token = Credential::Token(served.access_token.clone());
    let mut client = RawClient::login_with(address, &token).unwrap();
    for topic in ["persisted", "replicated"] {
        // The kind of the consumer, three names and partition 0.
        let mut body = vec![2];
        for name in ["workers", STREAM, topic] {
            body.extend([&[2, name.len() as u8], name.as_bytes()].concat());
        }
        body.extend([1, 0, 0, 0, 0]);
        let reply = client.read(ClientCode::GetConsumerOffset, &body).unwrap();
        assert_eq!(reply[12..], 4u64.to_le_bytes(), "the group of {topic}");
    }
}

fn restart(site: &mut Site, signal: Signal) {
    site.cluster.signal(0, signal);
    site.cluster.wait_exit(0);
    site.start();
}

/// The node serves what Apache Iggy would, and continues at the same offsets.
fn opens(mut site: Site) {
    let served = fs::read(site.path("served.json")).unwrap();
    let served: Served = serde_json::from_slice(&served).unwrap();
    site.start();
    assert_serves(&mut site, &served);
    restart(&mut site, Signal::KILL);
    assert_serves(&mut site, &served);

    let mut client = site.cluster.raw(0);
    for (topic, partition, _) in &served.next_offsets {
        let batch = send_body(STREAM, topic, *partition, 1, b"new");
        client.write_next(Operation::SendMessages, &batch).unwrap();
    }
    restart(&mut site, Signal::TERM);
    let mut client = site.cluster.raw(0);
    for (topic, partition, next) in &served.next_offsets {
        let polled = client.poll(STREAM, topic, *partition, *next, 9).unwrap();
        let found = polled.messages.iter().map(|it| (it.offset, &*it.payload));
        assert_eq!(Vec::from_iter(found), [(*next, &b"new"[..])], "{topic}");
    }
    // The members that were connected to Apache Iggy hold no partitions.
    assert_eq!(site.get(0, "/status/members"), json!([]));
    site.cluster.wait_status(0);
    site.cluster.stop_all();
    succeeds(&mut program("verify", &site.cluster.data(0)));
    let log = site.cluster.log(0);
    for word in ["damaged", "quarantine", "lost"] {
        assert!(!log.contains(word), "{log}");
    }
}

#[test]
fn a_folder_opens_before_its_first_metadata_checkpoint() {
    opens(unpack("stopped", 1));
}

#[test]
fn a_folder_opens_after_a_metadata_checkpoint() {
    opens(unpack("checkpointed", 1));
}

#[test]
fn an_encrypted_folder_opens_only_with_its_key() {
    let mut site = unpack("encrypted", 1);
    assert_exits(&mut site, "the messages are encrypted");
    site.cluster.set(0, "IGGY_ENCRYPTION_ENABLED", "true");
    let other_key = KEY.replacen('Y', "Z", 1);
    site.cluster.set(0, "IGGY_ENCRYPTION_KEY", &other_key);
    assert_exits(&mut site, "does not decrypt the stored messages");
    site.cluster.set(0, "IGGY_ENCRYPTION_KEY", KEY);
    opens(site);
}

#[test]
fn the_offsets_that_apache_iggy_has_skipped_after_kills_stay_skipped() {
    opens(unpack("recovered", 1));
}

#[test]
fn a_start_with_another_cluster_name_costs_nothing() {
    let mut site = unpack("stopped", 1);
    site.cluster.set(0, "IGGY_CLUSTER_NAME", "other");
    assert_exits(&mut site, "cluster.name");
    site.cluster.set(0, "IGGY_CLUSTER_NAME", "");
    opens(site);
}

#[test]
fn a_segment_that_has_lost_its_end_is_reported_and_no_offset_is_used_twice() {
    let mut site = unpack("recovered", 1);
    let folder = site.cluster.data(0).join("streams/0/topics/0/partitions/0");
    // Each of these batches has 317 bytes. Skipped offsets follow the first segment.
    for (start, batches) in [(0, 9), (131_073, 1)] {
        let path = folder.join(format!("{start:020}.log"));
        fs::write(&path, &fs::read(&path).unwrap()[..batches * 317]).unwrap();
        fs::remove_file(path.with_extension("index")).unwrap();
    }
    site.cluster.start(0);
    site.cluster.wait_serving();
    let mut client = site.cluster.raw(0);
    let batch = send_body(STREAM, "persisted", 0, 1, b"new");
    client.write_next(Operation::SendMessages, &batch).unwrap();
    let polled = client.poll(STREAM, "persisted", 0, 131_075, 1).unwrap();
    assert_eq!(polled.messages[0].payload, b"new");
    site.cluster.wait("the report of the damage", |cluster| {
        let log = cluster.log(0);
        ensure(log.contains("messages are damaged"), log)
    });
}

fn assert_exits(site: &mut Site, words: &str) {
    site.cluster.start(0);
    assert_eq!(site.cluster.wait_exit(0).code(), Some(1));
    assert_says(&site.cluster.log(0), words);
}

fn assert_is_refused(site: &mut Site, words: &str) {
    let before = files(&site.cluster.data(0));
    assert_exits(site, words);
    assert!(files(&site.cluster.data(0)) == before);
}

#[test]
fn the_folder_of_a_killed_node_is_refused_unchanged() {
    assert_is_refused(&mut unpack("killed", 1), "stop it with SIGTERM");
}

/// A stop of Apache Iggy can leave such a folder, with offsets that stay reserved for ever.
#[test]
fn the_folder_of_a_deleted_partition_is_no_sign_of_a_kill_and_reaches_no_new_topic() {
    let (killed, mut site) = (unpack("killed", 1), unpack("stopped", 1));
    let topic = |site: &Site, id| site.cluster.data(0).join(format!("streams/0/topics/{id}"));
    copy_directory(&topic(&killed, 0), &topic(&site, 10));
    site.start();
    let topics = format!("/streams/{STREAM}/topics");
    let created = site.call("POST", &topics, topic_json("new", 1, Value::Null));
    assert_eq!(created.json()["id"], 10);
    let mut client = site.cluster.raw(0);
    let polled = site.cluster.wait("the new partition", |_| {
        let polled = client.poll(STREAM, "new", 0, 0, 1);
        polled.map_err(|error| error.to_string())
    });
    assert!(polled.messages.is_empty());
}

#[test]
fn the_folder_of_a_cluster_node_is_refused_unchanged() {
    for nodes in [1, 3] {
        assert_is_refused(&mut unpack("cluster-node", nodes), "on an empty folder");
    }
}

#[test]
fn a_start_with_fresh_empties_a_folder_that_is_refused() {
    for kind in ["killed", "cluster-node"] {
        let mut site = unpack(kind, 1);
        site.cluster.start_with(0, &["--fresh"]);
        assert!(site.cluster.raw(0).streams().unwrap().is_empty());
    }
}
