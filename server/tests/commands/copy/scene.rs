//! Fills topics of the stream `s`, and reads what a copy must keep of them.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::process::Command;

use biplane_wire::response::PolledMessages;
use biplane_wire::{BatchBuilder, ClientCode, Codec as _, Operation, TlvBuilder, TlvField, Verify};
use serde_json::{Value, json};

use crate::commands::apply::items;
use crate::commands::site::Site;
use crate::support::bodies::batch_body;
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::files::copy_directory;
use crate::support::raw_client::{RawClient, poll_body};
use crate::support::{ensure, wait_until};

/// In microseconds.
pub(super) const HOUR: u64 = 3_600_000_000;
pub(super) const CAUGHT_UP: &str = "has caught up";

/// A message without its offset: id, origin timestamp, payload and headers.
pub(super) type Kept = (u128, u64, Vec<u8>, Vec<u8>);

/// A single node with these sections.
pub(super) fn site_with(sections: &str) -> Site {
    Site::of(Deployment::new(Setup {
        sections: sections.to_owned(),
        ..Setup::new(1)
    }))
}

/// `topic copy WORDS` from one cluster to another, as root of both.
pub(super) fn copy(from: &Site, to: &Site, words: &str) -> Command {
    let mut command = to.command(&format!(
        "topic copy {words} --from-address {}",
        from.address
    ));
    command.env("BIPLANE_FROM_TOKEN", from.token());
    command
}

fn client(site: &Site) -> RawClient {
    site.cluster.login(site.cluster.running()[0]).unwrap()
}

fn send_with(client: &mut RawClient, topic: &str, partition: u32, numbers: Range<u64>, step: u64) {
    let numbers = Vec::from_iter(numbers);
    for numbers in numbers.chunks(if step < HOUR { 1000 } else { 1 }) {
        let mut batch = BatchBuilder::new();
        for number in numbers {
            let (payload, mut headers) = (format!("{partition} {number}"), TlvBuilder::new());
            if number.is_multiple_of(2) {
                headers.push(TlvField::string("key"), TlvField::string(&payload));
            }
            let (id, origin) = (u128::from(*number) << 64 | 1, HOUR + number * step);
            batch
                .push(id, origin, payload.as_bytes(), headers.bytes())
                .unwrap();
        }
        let body = batch_body("s", topic, partition, numbers.len(), batch);
        client.next_request();
        wait_until("a send", LIMIT, || {
            let sent = client.write(Operation::SendMessages, &body);
            sent.map_err(|error| error.to_string())
        });
    }
}

/// Sends numbered messages to a single node. Their origin timestamps are `step` apart.
pub(super) fn send(site: &Site, topic: &str, partition: u32, numbers: Range<u64>, step: u64) {
    send_with(&mut client(site), topic, partition, numbers, step);
}

pub(super) fn send_to_all(site: &Site, topic: &str, partitions: u32, numbers: Range<u64>) {
    let mut client = client(site);
    for partition in 0..partitions {
        send_with(&mut client, topic, partition, numbers.clone(), 1);
    }
}

/// An HTTP GET as root, at a running node.
pub(super) fn get(site: &Site, target: &str) -> Value {
    wait_until(target, LIMIT, || {
        let node = site.cluster.running()[0];
        let answer = site.call(node, site.token(), &format!("GET {target}"), &Value::Null);
        (answer.status == 200)
            .then(|| answer.json())
            .ok_or_else(|| answer.text())
    })
}

/// The record of `STREAM/TOPIC`.
pub(super) fn record(site: &Site, path: &str) -> Value {
    get(site, &format!("/streams/{}", path.replace('/', "/topics/")))
}

/// The messages of each partition of `STREAM/TOPIC`, as one node has them.
pub(super) fn messages(site: &Site, path: &str) -> Vec<Vec<Kept>> {
    let (stream, topic) = path.split_once('/').unwrap();
    let mut client = client(site);
    let count = record(site, path)["partitions_count"].as_u64().unwrap() as u32;
    let read = |partition| {
        let (mut kept, mut next) = (Vec::new(), 0);
        loop {
            let poll = poll_body(stream, topic, partition, next, 100_000);
            let body = wait_until("a poll", LIMIT, || {
                let polled = client.read(ClientCode::PollMessages, &poll);
                polled.map_err(|error| error.to_string())
            });
            let polled = PolledMessages::decode(&body).unwrap();
            if polled.messages_count == 0 {
                return kept;
            }
            for batch in polled.batches(Verify::Checksums).map(Result::unwrap) {
                for frame in batch.frames() {
                    let origin = batch.header().origin_timestamp();
                    let origin = origin + u64::from(frame.header.timestamp_delta());
                    let (payload, headers) = (frame.payload.to_vec(), frame.user_headers.to_vec());
                    kept.push((frame.header.id(), origin, payload, headers));
                    next = batch.offset_of(&frame) + 1;
                }
            }
        }
    };
    (0..count).map(read).collect()
}

/// Waits until the two topics have the same messages, of which there must be some. A backup node
/// or a copy that follows may be behind.
#[track_caller]
pub(super) fn assert_copied(source: (&Site, &str), target: (&Site, &str)) {
    wait_until("equal topics", LIMIT, || {
        let [source, target] = [source, target].map(|(site, path)| messages(site, path));
        assert!(source.iter().any(|it| !it.is_empty()));
        let counts = [&source, &target].map(|it| Vec::from_iter(it.iter().map(Vec::len)));
        ensure(source == target, format!("{counts:?}"))
    });
}

/// The offsets of one consumer or group by partition: the stored and the external one.
pub(super) type Offsets = BTreeMap<u64, [Option<u64>; 2]>;

/// The consumers and groups of `STREAM/TOPIC`, by name.
pub(super) fn consumers(site: &Site, path: &str) -> BTreeMap<String, Offsets> {
    let (stream, topic) = path.split_once('/').unwrap();
    let query = format!("stream={stream}&topic={topic}&partitions=10000");
    let page = get(site, &format!("/status/consumers?{query}"));
    let offsets = |it: &Value| {
        let offsets = ["stored_offset", "external_offset"].map(|key| it[key].as_u64());
        (it["partition"].as_u64().unwrap(), offsets)
    };
    let row = |row: &Value| {
        let name = row["consumer"].as_str().unwrap().to_owned();
        (name, items(&row["partitions"]).map(offsets).collect())
    };
    items(&page["rows"]).map(row).collect()
}

/// The offset that a group reads next.
pub(super) fn position(site: &Site, path: &str, group: &str, partition: u64) -> u64 {
    let offsets = consumers(site, path).remove(group).unwrap_or_default();
    offsets
        .get(&partition)
        .and_then(|it| it[0])
        .map_or(0, |last| last + 1)
}

/// The number of copies that have offsets at this source.
pub(super) fn pins(site: &Site, path: &str) -> usize {
    let names = consumers(site, path).into_keys();
    names.filter(|name| name.starts_with("314159")).count()
}

/// All streams, with the partitions, message counts, groups and offsets of their topics.
pub(super) fn inventory(site: &Site) -> Value {
    let mut all = json!({});
    for stream in items(&get(site, "/streams")).map(|it| it["name"].as_str().unwrap()) {
        all[stream] = json!({});
        for topic in items(&get(site, &format!("/streams/{stream}/topics"))) {
            let name = topic["name"].as_str().unwrap();
            let consumers = consumers(site, &format!("{stream}/{name}"));
            all[stream][name] = json!([
                topic["partitions_count"],
                topic["messages_count"],
                consumers
            ]);
        }
    }
    all
}

/// The setting with which a site's topics, and so the targets of copies, can [`skip_offsets`].
pub(super) const REPLICATED: &str = "[partition]\ndefault_durability = \"replicated\"\n";

/// Makes the `replicated` partitions of a single node skip offsets, as after a power cut. It loses
/// nothing.
pub(super) fn skip_offsets(site: &mut Site) {
    site.cluster.kill_all();
    // A node does not trust the unsynced files of a copied folder.
    let (data, moved) = (site.cluster.data(0), site.cluster.folder().join("moved"));
    fs::rename(&data, &moved).unwrap();
    copy_directory(&moved, &data);
    fs::remove_dir_all(moved).unwrap();
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    site.cluster.renew_token(0);
    site.cluster
        .wait("the report of skipped offsets", |cluster| {
            let losses = cluster.metric(0, "biplane_possible_losses_total")?;
            ensure(losses > 0.0, String::new())
        });
}
