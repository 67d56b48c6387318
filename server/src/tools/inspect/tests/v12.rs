//! Frames of client protocol 0.12, after the vectors of chapter 11 section 12.

use biplane_wire::v12::Producer;
use biplane_wire::{BatchBuilder, Codec as _, Identifier, Partitioning, SendMetadata};

use super::{arguments, counted, lines_with};

/// A request of client 0xCAFE in session 42. Later fields replace earlier ones.
const REQUEST: &str = "60:05 128:feca 168:15 176:02 184:2a";
const RANDOM: &str = "144:0123456789abcdef0123456789abcdef";
const VERSION: &str = "02300000 0161 0131";
const TOPIC: &str = "010405000000 010402000000";

fn frame(fields: &str, body: &str) -> Vec<u8> {
    let mut frame = [vec![0; 256], hex::decode(body.replace(' ', "")).unwrap()].concat();
    let size = format!("48:{}", hex::encode((frame.len() as u32).to_le_bytes()));
    for (at, digits) in fields
        .split(' ')
        .chain([&*size])
        .filter_map(|it| it.split_once(':'))
    {
        let bytes = hex::decode(digits).unwrap();
        frame[at.parse::<usize>().unwrap()..][..bytes.len()].copy_from_slice(&bytes);
    }
    frame
}

fn request(fields: &str, body: &str) -> Vec<u8> {
    frame(&format!("{REQUEST} {fields}"), body)
}

#[track_caller]
fn shows(frame: &[u8], parts: &[&str]) -> String {
    // Behind damage, so that the search for a header must know the frame too.
    let (lines, tally) = lines_with(&arguments(true), &[&[0xff; 64], frame].concat());
    let text = lines.join("\n");
    assert_eq!(tally, counted(1, 0, 1), "{text}");
    for part in parts {
        assert!(text.contains(part), "{part}: {text}");
    }
    text
}

#[test]
fn new_requests_and_replies_are_acceptable_and_named() {
    shows(&request("196:6c", ""), &["| CancelDeferredRequest"]);
    let route = request("196:69 216:2a", &format!("{TOPIC} 07000000"));
    shows(
        &route,
        &[
            "| GetPartitionRoute",
            "partition: 7",
            "minimum_metadata_op    42",
        ],
    );
    let (reader, start) = (
        format!("01010401000000 {TOPIC}"),
        "07000000 016400000000000000",
    );
    let (wait, timeout) = ("40420f0000000000", "c0d8a70000000000");
    let poll = format!("{reader} 01{start} 0a000000 00 {wait} 01000000 00001000 {timeout}");
    shows(
        &request("196:6a", &poll),
        &["| PollMessagesDeferred", "wait_micros: 1000000"],
    );
    let target = format!("{start} 00001000 0900000000000000 0000000000000000");
    let fetch =
        format!("{reader} {wait} {timeout} 01000000 0a000000 00001000 00 01000000 {target}");
    shows(
        &request("196:6d", &fetch),
        &["| FetchMessages", "incarnation: 9"],
    );
    let patch = format!("01 {TOPIC} 01 0e{}", hex::encode("max_topic_size"));
    shows(
        &request(&format!("176:96 {RANDOM}"), &patch),
        &["| UpdateResource", "max_topic_size"],
    );
    for operation in ["96", "49"] {
        let reply = frame(&format!("60:08 208:{operation} 220:01"), "00000000");
        shows(
            &reply,
            &["| UpdateResource", "status 0 committed", "result ok"],
        );
    }
    shows(
        &frame("60:08 208:02 216:57", ""),
        &["87 history_unavailable"],
    );
}

#[test]
fn a_batch_shows_its_producer() {
    let mut builder = BatchBuilder::new();
    builder.push(1, 1, b"a", &[]).unwrap();
    let mut batch = builder.finish().unwrap();
    Producer::new(42, 1, 5).put(&mut batch).unwrap();
    let to = SendMetadata {
        stream: Identifier::Numeric(5),
        topic: Identifier::Numeric(2),
        partitioning: Partitioning::PartitionId(7),
        messages_count: 1,
    }
    .encode();
    let body = hex::encode([(to.len() as u32).encode(), to, batch].concat());
    shows(
        &request("176:a0", &body),
        &["id: 42, epoch: 1, sequence: 5", "checksum ok"],
    );
}

#[test]
fn secrets_are_not_shown() {
    let secret = "5a".repeat(32);
    let login = format!("{VERSION} {secret} 0161 20{secret} 00000000");
    let bind = format!("{VERSION} {} {secret}", "01".repeat(32));
    let stream = format!(
        "0161 020e000000{} 0120000000{secret}",
        hex::encode("encryption_key")
    );
    for (frame, body) in [
        (
            request(&format!("168:00 176:01 184:00 {RANDOM}"), &login),
            "body: Login",
        ),
        (request("196:0f", &bind), "body: BindSession"),
        (
            request(&format!("176:80 {RANDOM}"), &stream),
            "may hold a key",
        ),
    ] {
        let text = shows(&frame, &[body]);
        assert!(
            !["90, 90", "5a5a", "ZZ"].iter().any(|it| text.contains(it)),
            "{text}"
        );
    }
}

#[test]
fn a_wrong_hash_of_the_older_protocol_still_shows() {
    let (lines, _) = lines_with(&arguments(false), &request("176:80 144:01", "0161"));
    assert!(lines[0].contains("BAD stamp"), "{lines:?}");
}
