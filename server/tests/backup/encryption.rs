//! Encryption at rest: what files hold, what clients get, and which keys a node refuses.

use std::fs;
use std::path::Path;

use base64ct::{Base64, Encoding as _};
use biplane_wire::{BatchBuilder, Batches, Operation, Verify};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde_json::{Value, json};

use super::site::{STREAM, Site, TOPICS, assert_says, files, program, succeeds};
use crate::support::bodies::batch_body;
use crate::support::raw_client::RawError;

/// The key of the vector in chapter 10 section 2.1.
const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const OTHER_KEY: &str = "/wECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const VECTOR: &str = "cc0cf71b917009ee0766eeb1d95cd349a3e0ecb818fbe35360c032385942cc5eef";
/// Part of every payload and of all user headers.
const PLAIN: &[u8] = b"nobody-may-read-this";
const FINGERPRINT: &str = "encryption.fingerprint";
const TOPIC: &str = TOPICS[0];

/// Payload and user headers.
type Fields = (Vec<u8>, Vec<u8>);

/// An empty key turns encryption off.
fn set_key(site: &mut Site, node: usize, key: &str) {
    let enabled = if key.is_empty() { "" } else { "true" };
    site.cluster.set(node, "IGGY_ENCRYPTION_ENABLED", enabled);
    site.cluster.set(node, "IGGY_ENCRYPTION_KEY", key);
}

fn with_key(nodes: usize, key: &str) -> Site {
    let mut site = Site::new(nodes);
    (0..nodes).for_each(|node| set_key(&mut site, node, key));
    site.start();
    site.create_topics();
    site
}

/// With and without user headers, and with an empty payload.
fn mixed_batch() -> Vec<Fields> {
    let (short, long) = (PLAIN.to_vec(), PLAIN.repeat(500));
    vec![
        (short.clone(), vec![]),
        (long, short.clone()),
        (vec![], short),
    ]
}

fn send_body(topic: &str, messages: &[Fields]) -> Vec<u8> {
    let mut batch = BatchBuilder::new();
    for (id, (payload, headers)) in (1..).zip(messages) {
        batch.push(id, 1, payload, headers).unwrap();
    }
    batch_body(STREAM, topic, 0, messages.len(), batch)
}

fn send(site: &mut Site, topic: &str, messages: &[Fields]) {
    site.send_body(&send_body(topic, messages));
}

/// The raw client verifies every checksum of the reply.
fn poll(site: &mut Site, topic: &str, offset: u64, count: u32) -> Result<Vec<Fields>, RawError> {
    let polled = site.cluster.raw(0).poll(STREAM, topic, 0, offset, count)?;
    let messages = polled.messages.into_iter();
    Ok(messages.map(|it| (it.payload, it.headers)).collect())
}

#[track_caller]
fn assert_nothing_plain(folder: &Path) {
    for (path, bytes) in files(folder) {
        for secret in [PLAIN, KEY.as_bytes()] {
            let is_there =
                String::from_utf8_lossy(&bytes).contains(str::from_utf8(secret).unwrap());
            assert!(!is_there, "{} shows a secret", path.display());
        }
    }
}

/// The node ends by itself, and its last line names `key`.
#[track_caller]
fn assert_ends(site: &mut Site, node: usize, key: &str) {
    assert_eq!(site.cluster.wait_exit(node).code(), Some(1));
    let log = site.cluster.log(node);
    let last = log.lines().rfind(|line| line.starts_with("biplane: "));
    let (reason, advice) = last.unwrap().split_once("What to do").unwrap();
    assert_says(reason, key);
    assert_says(advice, "IGGY_ENCRYPTION_KEY");
}

#[track_caller]
fn assert_refuses(site: &mut Site, node: usize, key: &str) {
    set_key(site, node, key);
    site.cluster.start(node);
    let name = if key.is_empty() { "enabled" } else { "key" };
    assert_ends(site, node, &format!("encryption.{name}"));
}

/// An empty node says that its key differs, and is stopped.
fn assert_stays_out(site: &mut Site, node: usize, key: &str) {
    set_key(site, node, key);
    site.cluster.start(node);
    site.cluster.wait("the reason", |cluster| {
        let told = cluster.get(node, "/health/ready", None)?.text();
        told.contains("settings_differ").then_some(()).ok_or(told)
    });
    site.cluster.stop(&[node]);
}

/// The peers of node 2 have sent it at least the long message of a batch as `traffic`.
#[track_caller]
fn assert_sent_as(site: &Site, traffic: &str) {
    let labels = format!(r#"peer="2",name="node-2",direction="sent",traffic="{traffic}""#);
    let series = format!("biplane_link_bytes_total{{{labels}}}");
    let sent = [0, 1].map(|node| site.cluster.metric(node, &series).unwrap());
    assert!(sent[0] + sent[1] > 10_000.0, "{series}: {sent:?}");
}

fn restart(site: &mut Site, node: usize, key: &str) {
    set_key(site, node, key);
    site.cluster.start(node);
    site.cluster.wait_all_ready();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_file_holds_a_plain_message_after_repair_transfer_backup_and_restore() {
    let mut site = with_key(3, KEY);
    let plain = Base64::encode_string(PLAIN);
    let field = json!({ "kind": "string", "value": plain });
    let over_http = json!({
        "partitioning": { "kind": "partition_id", "value": "AQAAAA==" },
        "messages": [{ "payload": plain, "user_headers": [{ "key": field, "value": field }] }],
    });
    for topic in TOPICS {
        send(&mut site, topic, &mixed_batch());
        let target = format!("/streams/{STREAM}/topics/{topic}/messages");
        site.call("POST", &target, over_http.clone());
        let polled = site.cluster.running().into_iter().find_map(|node| {
            let polled = site.get(node, &format!("{target}?partition_id=1&kind=first"));
            polled["messages"].get(0).cloned()
        });
        let polled = polled.expect("the primary has the message");
        assert_eq!(polled["payload"], plain);
        assert_eq!(polled["user_headers"][0]["value"], field);
    }

    // Node 2 misses messages, and repairs them.
    site.cluster.stop(&[2]);
    TOPICS
        .iter()
        .for_each(|it| send(&mut site, it, &mixed_batch()));
    restart(&mut site, 2, KEY);
    let content = site.content(0);
    site.assert_holds(&content);
    assert_sent_as(&site, "repair");
    assert_nothing_plain(site.cluster.folder());

    // After a restart no node has the prepares in memory, so an empty one needs a transfer.
    site.cluster.stop_all();
    site.start();
    site.cluster.stop(&[2]);
    site.cluster.wipe(2);
    assert_stays_out(&mut site, 2, OTHER_KEY);
    assert!(!site.cluster.data(2).join(FINGERPRINT).exists());
    restart(&mut site, 2, KEY);
    site.assert_holds(&content);
    assert_sent_as(&site, "transfer");
    let all = [mixed_batch(), mixed_batch()].concat();
    for topic in TOPICS {
        assert_eq!(poll(&mut site, topic, 0, 100).unwrap(), all);
        assert_eq!(poll(&mut site, topic, 1, 4).unwrap(), all[1..5]);
    }

    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    site.cluster.stop_all();
    for source in [backup, site.cluster.data(2)] {
        succeeds(&mut program("verify", &source));
        let mut restored = Site::new(1);
        let mut restore = restored.restore(0, &source);
        assert_says(
            &succeeds(restore.env("IGGY_ENCRYPTION_ENABLED", "true")),
            "encrypted",
        );
        assert_refuses(&mut restored, 0, "");
        assert_refuses(&mut restored, 0, OTHER_KEY);
        set_key(&mut restored, 0, KEY);
        restored.start();
        restored.assert_holds(&content);
        assert_nothing_plain(restored.cluster.folder());
    }
    site.cluster.recover(2, &["rejoin"]);
    assert_nothing_plain(site.cluster.folder());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_member_with_another_key_stops_at_the_first_message_of_its_cluster() {
    let mut site = with_key(3, KEY);
    site.cluster.stop(&[2]);
    // As an earlier release leaves a node that joined before the first message.
    fs::remove_file(site.cluster.data(2).join(FINGERPRINT)).unwrap();
    set_key(&mut site, 2, OTHER_KEY);
    site.cluster.start(2);
    site.cluster.raw(2);
    send(&mut site, TOPIC, &mixed_batch());
    assert_ends(&mut site, 2, "encryption.key");
    assert_refuses(&mut site, 2, OTHER_KEY);
    restart(&mut site, 2, KEY);
    let content = site.content(0);
    site.assert_holds(&content);
}

#[test]
fn a_wrong_or_missing_key_refuses_the_boot_and_loses_nothing() {
    let mut site = with_key(1, KEY);
    site.cluster.stop_all();
    assert_refuses(&mut site, 0, OTHER_KEY);
    restart(&mut site, 0, KEY);
    send(&mut site, TOPIC, &mixed_batch());
    site.cluster.kill(&[0]);
    for key in ["", OTHER_KEY] {
        assert_refuses(&mut site, 0, key);
    }

    // The messages decide where the fingerprint is missing, as in a folder of Apache Iggy.
    let fingerprint = site.cluster.data(0).join(FINGERPRINT);
    let written = fs::read(&fingerprint).unwrap();
    fs::remove_file(&fingerprint).unwrap();
    assert_refuses(&mut site, 0, OTHER_KEY);
    fs::write(&fingerprint, "damaged").unwrap();

    // The key may stand in the file too.
    let file = fs::read_to_string(site.path("node-0.toml")).unwrap();
    let section = format!("[encryption]\nenabled = true\nkey = \"{KEY}\"\n");
    site.cluster.configure(0, &format!("{file}{section}"));
    restart(&mut site, 0, "");
    assert_eq!(poll(&mut site, TOPIC, 0, 9).unwrap(), mixed_batch());
    assert_eq!(fs::read(&fingerprint).unwrap(), written);
    assert_nothing_plain(&site.cluster.data(0));
}

#[test]
fn a_key_over_plain_messages_is_refused() {
    let mut site = with_key(1, "");
    send(&mut site, TOPIC, &mixed_batch());
    site.cluster.stop_all();
    assert_refuses(&mut site, 0, KEY);
    restart(&mut site, 0, "");
    assert_eq!(poll(&mut site, TOPIC, 0, 9).unwrap(), mixed_batch());
}

#[test]
fn the_vector_decrypts_and_a_field_that_does_not_advances_no_offset() {
    // A node without a key stores these as they are.
    let mut site = with_key(1, "");
    let vector = hex::decode(VECTOR).unwrap();
    let mut flipped = vector.clone();
    flipped[13] ^= 1;
    let stored = [
        (vector.clone(), vector.clone()),
        (flipped.clone(), vec![]),
        (vector.clone(), flipped),
        (vector[..27].to_vec(), vec![]),
    ];
    send(&mut site, TOPIC, &stored);
    site.cluster.stop_all();
    set_key(&mut site, 0, KEY);
    site.start();

    let hello = (b"hello".to_vec(), b"hello".to_vec());
    assert_eq!(poll(&mut site, TOPIC, 0, 1).unwrap(), [hello]);
    for offset in 0..4 {
        let polled = poll(&mut site, TOPIC, offset, if offset == 0 { 2 } else { 1 });
        assert!(matches!(polled, Err(RawError::Status(72))), "{polled:?}");
    }
    let topic = format!("/streams/{STREAM}/topics/{TOPIC}");
    let next = format!("{topic}/messages?partition_id=0&consumer_id=1&kind=next&auto_commit=true");
    let first = site.get(0, &format!("{next}&count=1"));
    assert_eq!(first["messages"][0]["payload"], "aGVsbG8=");
    let answer = site
        .cluster
        .get_as_root(0, &format!("{next}&count=9"))
        .unwrap();
    assert_eq!((answer.status, answer.error_id()), (400, Some(72)));
    let offset = format!("{topic}/consumer-offsets?consumer_id=1&partition_id=0");
    assert_eq!(site.get(0, &offset)["stored_offset"], Value::from(0));
}

#[test]
fn stored_fields_have_the_form_of_the_specification_and_no_nonce_twice() {
    let mut site = with_key(1, KEY);
    send(&mut site, TOPIC, &mixed_batch());
    site.cluster.kill(&[0]);
    restart(&mut site, 0, KEY);
    send(&mut site, TOPIC, &mixed_batch());
    site.cluster.stop_all();

    let key = UnboundKey::new(&AES_256_GCM, &Base64::decode_vec(KEY).unwrap());
    let (key, mut nonces) = (LessSafeKey::new(key.unwrap()), Vec::new());
    let mut decrypt = |field: &[u8]| {
        let (nonce, mut rest) = (field[..12].try_into().unwrap(), field[12..].to_vec());
        assert!(!nonces.contains(&nonce));
        nonces.push(nonce);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let plain = key.open_in_place(nonce, Aad::empty(), &mut rest);
        plain.unwrap().to_vec()
    };
    let mut found = Vec::new();
    let segments = files(&site.cluster.data(0).join("streams"));
    for (path, bytes) in &segments {
        if path.extension().is_some_and(|it| it == "log") {
            let batches = Batches::new(bytes, Verify::Checksums);
            for frame in batches.flat_map(|batch| batch.unwrap().frames()) {
                let headers = Some(frame.user_headers).filter(|it| !it.is_empty());
                found.push((decrypt(frame.payload), headers.map_or(vec![], &mut decrypt)));
            }
        }
    }
    assert_eq!(found, [mixed_batch(), mixed_batch()].concat());
}

#[test]
fn the_frame_limit_counts_the_growth_and_a_retry_is_stored_once() {
    const LIMIT: usize = 65_536;
    let mut site = Site::new(1);
    set_key(&mut site, 0, KEY);
    site.cluster
        .set(0, "IGGY_MESSAGE_BUS_MAX_MESSAGE_SIZE", "64 KiB");
    site.start();
    site.create_topics();
    // Frame header, batch header, and two messages with user headers.
    let room = LIMIT - 256 - 256 - 2 * (48 + 1 + 56);
    let batch = |bytes| [(vec![7; bytes], vec![1]), (vec![], vec![1])];
    for topic in TOPICS {
        send(&mut site, topic, &batch(0));
        let mut raw = site.cluster.raw(0);
        let refused = raw.write_next(Operation::SendMessages, &send_body(topic, &batch(room + 1)));
        assert!(
            matches!(refused, Err(RawError::Status(4036))),
            "{refused:?}"
        );
        raw.next_request();
        for _ in 0..2 {
            let body = send_body(topic, &batch(room));
            raw.write(Operation::SendMessages, &body).unwrap();
        }
        assert_eq!(poll(&mut site, topic, 2, 9).unwrap(), batch(room));
    }
}
