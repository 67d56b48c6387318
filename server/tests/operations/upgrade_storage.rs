//! Killed, compressed, encrypted and converted folders of releases and their backups, under this
//! build.
//!
//! `scripts/make-storage-fixtures` wrote the archives, each with lists of what it holds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use biplane_server::core::file_kinds::{FILE_KINDS, FileKind, Role};
use biplane_wire::ClientCode;
use serde::Deserialize;

use super::upgrade::{ARCHIVES, STREAM, log_in_as_reader, options, payload, unpack};
use crate::backup::site::{Site, program, succeeds};
use crate::support::polled::Fields;
use crate::support::raw_client::{RawClient, RawError, send_body};

type Variables = &'static [(&'static str, &'static str)];

const COMPRESSING: Variables = &[("IGGY_PARTITION_COMPRESS", "true")];
/// The previous key comes last, since an archive from before key changes has none.
const ENCRYPTING: Variables = &[
    ("IGGY_ENCRYPTION_ENABLED", "true"),
    (
        "IGGY_ENCRYPTION_KEY",
        "YmJiYmJiYmJiYmJiYmJiYmJiYmJiYmJiYmJiYmJiYmI=",
    ),
    (
        "IGGY_ENCRYPTION_PREVIOUS_KEYS",
        "[YWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFhYWE=]",
    ),
];
/// A file of each kind that only instructs the next start, and so holds no data.
const INSTRUCTIONS: [&str; 3] = [
    "force-lead.order",
    "fresh.unfinished",
    "runtime/shared-with-other-files",
];
const ADDED: &[u8] = b"of this build";

/// What the release has acknowledged for a topic.
#[derive(Deserialize)]
struct Topic {
    options: BTreeMap<String, String>,
    /// Payloads are padded with dots to this length.
    size: usize,
    /// The count of each partition, with the purged messages.
    messages: Vec<u64>,
    /// Above 0 after a purge that has kept the numbering. Such a topic has one partition.
    #[serde(default)]
    first_offset: u64,
    /// Of consumer 1, in partition 0.
    consumer_offset: Option<u64>,
    /// Of the group `workers`, in partition 0.
    group_offset: Option<u64>,
}

type Topics = BTreeMap<String, Topic>;

fn read_topics(list: &Path) -> Topics {
    let topics: Topics = serde_json::from_slice(&fs::read(list).unwrap()).unwrap();
    assert!(!topics.is_empty(), "{} is empty", list.display());
    topics
}

fn group_offset(raw: &mut RawClient, topic: &str) -> Result<Option<u64>, RawError> {
    // The kind of consumer, three names, and partition 0.
    let mut body = vec![2];
    for name in ["workers", STREAM, topic] {
        body.extend([2, name.len() as u8]);
        body.extend(name.bytes());
    }
    body.extend([1, 0, 0, 0, 0]);
    let reply = raw.read(ClientCode::GetConsumerOffset, &body)?;
    // The partition and its current offset come first.
    Ok(reply.get(12..).map(|stored| Fields(stored).u64().unwrap()))
}

/// Checks that `node` has the user and these topics, with `added` in each partition.
fn assert_content(site: &mut Site, node: usize, topics: &Topics, added: &[&[u8]]) {
    let reader = site.get(node, "/users/reader");
    let rights = reader["permissions"]["global"].as_object().expect("rights");
    let granted = rights.keys().filter(|right| rights[*right] == true);
    let expected = ["poll_messages", "read_streams", "read_topics"];
    assert_eq!(
        BTreeSet::from_iter(granted.map(String::as_str)),
        expected.into()
    );

    let cluster = &mut site.cluster;
    let mut raw = log_in_as_reader(cluster, node);
    let told = |error: RawError| error.to_string();
    for (name, topic) in topics {
        let found = options(cluster, node, name);
        for (key, value) in &topic.options {
            assert_eq!(found[key]["value"], **value, "{key} of {name}");
        }
        for (partition, &count) in (0..).zip(&topic.messages) {
            let what = format!("{name}/{partition} at node {node}");
            let first = topic.first_offset;
            let count = count - first;
            let (messages, stored) = cluster.wait(&what, |_| {
                let mut messages = Vec::new();
                // A poll ends at a gap, and after a kill one precedes the added messages.
                while messages.len() < count as usize + added.len() {
                    let next = messages.last().map_or(first, |(offset, _)| offset + 1);
                    let polled = raw.poll(STREAM, name, partition, next, 100).map_err(told)?;
                    if polled.messages.is_empty() {
                        return Err(format!("{} messages", messages.len()));
                    }
                    messages.extend(
                        polled
                            .messages
                            .into_iter()
                            .map(|it| (it.offset, it.payload)),
                    );
                }
                let stored = raw.consumer_offset(STREAM, name, partition).map_err(told)?;
                Ok((messages, stored))
            });
            let (old, new) = messages.split_at(count as usize);
            for (offset, message) in (first..).zip(old) {
                let mut expected = payload(name, partition, offset).into_bytes();
                expected.resize(expected.len().max(topic.size), b'.');
                assert!(*message == (offset, expected), "{what}: offset {offset}");
            }
            assert_eq!(Vec::from_iter(new.iter().map(|it| &*it.1)), added, "{what}");
            let expected = topic.consumer_offset.filter(|_| partition == 0);
            assert_eq!(stored, expected, "{what}");
        }
        if topic.group_offset.is_some() {
            let stored = cluster.wait(name, |_| group_offset(&mut raw, name).map_err(told));
            assert_eq!(stored, topic.group_offset, "the group of {name}");
        }
    }
}

fn set(site: &mut Site, variables: Variables) {
    for (name, value) in variables {
        site.cluster.set_all(name, value);
    }
}

/// A single node that is restored from `source` has these topics.
fn assert_restores(source: &Path, topics: &Topics, variables: Variables) {
    succeeds(&mut program("verify", source));
    let mut site = Site::new(1);
    set(&mut site, variables);
    succeeds(site.restore(0, source).envs(variables.iter().copied()));
    site.start();
    assert_content(&mut site, 0, topics, &[]);
}

/// The backup and the folders have all content, and each partition takes a new message.
fn opens(archive: &str, nodes: usize) {
    let mut site = Site::new(nodes);
    unpack(archive, &site.cluster);
    let has_changed_key = site.cluster.data(0).join("encryption.keys").exists();
    let variables = match archive.split('-').next() {
        Some("compressed") => COMPRESSING,
        Some("encrypted") if has_changed_key => ENCRYPTING,
        Some("encrypted") => &ENCRYPTING[..2],
        _ => &[],
    };
    set(&mut site, variables);
    let backed_up = read_topics(&site.path("backup.json"));
    assert_restores(&site.path("backup"), &backed_up, variables);
    let topics = read_topics(&site.path("data.json"));
    // In a cluster, peers would replace what a node fails to read from its own files. The
    // third node has the same kinds of logs as the second.
    for node in site.cluster.all().take(2) {
        assert_restores(&site.cluster.data(node), &topics, variables);
    }

    site.start();
    for (name, topic) in &topics {
        for partition in 0..topic.messages.len() as u32 {
            site.send_body(&send_body(STREAM, name, partition, 1, ADDED));
        }
    }
    for node in site.cluster.all() {
        assert_content(&mut site, node, &topics, &[ADDED]);
        let log = site.cluster.log(node);
        assert!(
            !log.contains("damaged") && !log.contains(".fenced"),
            "{log}"
        );
    }
}

fn archives() -> Vec<PathBuf> {
    let paths = fs::read_dir(ARCHIVES).unwrap().map(|it| it.unwrap().path());
    Vec::from_iter(paths.filter(|it| it.extension() == Some("gz".as_ref())))
}

/// Opens each archive of the script that has this number of nodes and a chosen kind.
fn all_open(nodes: usize, is_chosen: fn(&str) -> bool) {
    let mut opened = 0;
    for archive in archives() {
        let name = archive.file_name().unwrap().to_str().unwrap();
        // The names of `scripts/make-upgrade-fixture` have only two words.
        let [kind, shape, _] = Vec::from_iter(name.split('-'))[..] else {
            continue;
        };
        if (shape == "single") == (nodes == 1) && is_chosen(kind) {
            println!("Opening {name}");
            opens(name, nodes);
            opened += 1;
        }
    }
    assert!(opened > 0, "no archive has {nodes} nodes");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_archive_of_a_single_node_opens() {
    all_open(1, |_| true);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_archive_of_a_killed_cluster_opens() {
    all_open(3, |kind| kind == "killed");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_other_archive_of_a_cluster_opens() {
    all_open(3, |kind| kind != "killed");
}

#[test]
fn each_kind_of_file_that_holds_data_is_in_an_archive() {
    let holds_data = |kind: &&FileKind| !matches!(kind.role, Role::Derived | Role::Scratch);
    let kinds = FILE_KINDS.iter().filter(holds_data);
    let mut missing = BTreeSet::from_iter(kinds.map(|kind| kind.pattern));
    for path in INSTRUCTIONS {
        missing.remove(FileKind::of(path).expect(path).pattern);
    }
    let mut archives = archives();
    // The large ones take seconds to list, and are rarely needed.
    archives.sort_by_key(|archive| archive.metadata().unwrap().len());
    for archive in archives {
        let listed = succeeds(Command::new("tar").arg("-tzf").arg(archive));
        let files = listed.lines().filter(|line| !line.ends_with('/'));
        for kind in files.filter_map(|path| FileKind::of(path.split_once('/')?.1)) {
            missing.remove(kind.pattern);
        }
        if missing.is_empty() {
            break;
        }
    }
    assert!(
        missing.is_empty(),
        "no archive has {missing:?}: extend scripts/make-storage-fixtures"
    );
}
