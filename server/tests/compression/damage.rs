//! Damage to compressed segments on real nodes: what `verify` says, what polls get, and the repair.

use std::fs;
use std::path::Path;

use super::scene::{COMPRESS, PER_SEGMENT, Scene, payload};
use crate::support::deployment::Setup;
use crate::support::{ensure, server};

/// A message is a little longer than half a frame, so a frame has parts of at most so many.
const MESSAGES_PER_FRAME: u64 = 3;

/// Its name, whether it costs messages, and what it does to the file. `None` deletes that.
type Damage = (&'static str, bool, fn(Vec<u8>) -> Option<Vec<u8>>);

const DAMAGES: [Damage; 10] = [
    ("a bit of a frame", true, |it| flipped(it.len() / 2, it)),
    ("a bit of the summary", false, |it| flipped(20, it)),
    ("a bit of the table", false, |it| flipped(66, it)),
    ("a bit at the end", false, |it| flipped(it.len() - 20, it)),
    ("the last byte", false, |it| {
        Some(it[..it.len() - 1].to_vec())
    }),
    ("the second half", true, |it| {
        Some(it[..it.len() / 2].to_vec())
    }),
    ("the first block", true, |it| {
        Some([&[0; 4096], &it[4096..]].concat())
    }),
    ("all bytes", true, |it| Some(vec![0; it.len()])),
    ("the length", true, |_| Some(Vec::new())),
    ("the file", true, |_| None),
];

fn flipped(at: usize, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    bytes[at] ^= 4;
    Some(bytes)
}

fn inflict(path: &Path, (.., change): Damage) {
    match change(fs::read(path).unwrap()) {
        Some(bytes) => fs::write(path, bytes).unwrap(),
        None => fs::remove_file(path).unwrap(),
    }
}

/// Returns nodes that each have so many compressed segments.
fn compressed(nodes: usize, segments: usize) -> Scene {
    let mut nodes = Scene::deployment(Setup::new(nodes));
    nodes.set_all(COMPRESS, "true");
    nodes.set_all("IGGY_PARTITION_SCRUB_RATE", "100 MiB");
    let mut scene = Scene::start(nodes);
    scene.fill(segments as u64);
    scene.send(2, payload);
    (0..scene.nodes.len()).for_each(|node| scene.wait_compressed(node, segments));
    scene
}

/// Returns the exit code and the output of `biplane verify`.
fn verify(scene: &Scene, node: usize) -> (Option<i32>, String) {
    let mut command = server::program();
    let output = command.arg("verify").arg(scene.nodes.data(node)).output();
    let output = output.unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.code(), text)
}

fn plain_name(compressed: &Path) -> &str {
    compressed.file_stem().unwrap().to_str().unwrap()
}

/// Waits until any reader of zstd gets `plain` from the file, which then has no patches.
fn wait_whole(scene: &mut Scene, path: &Path, plain: &[u8]) {
    scene.nodes.wait(&format!("a whole {path:?}"), |_| {
        let expanded = fs::File::open(path).and_then(zstd::decode_all);
        let is_whole = expanded.map_err(|error| error.to_string())? == plain;
        ensure(is_whole, "other bytes")
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn verify_names_any_damage_that_costs_messages_and_the_peers_repair_it() {
    let mut scene = compressed(3, DAMAGES.len());
    let node = (scene.nodes.primary() + 1) % 3;
    scene.nodes.stop(&[node]);
    assert_eq!(verify(&scene, node).0, Some(0));
    let files = scene.files(node, ".log.zst");
    let expand = |path| zstd::decode_all(fs::File::open(path).unwrap()).unwrap();
    let plain = Vec::from_iter(files.iter().map(expand));
    (files.iter().zip(DAMAGES)).for_each(|(path, damage)| inflict(path, damage));

    let (code, text) = verify(&scene, node);
    assert_eq!(code, Some(3), "{text}");
    for (path, (name, costs_messages, _)) in files.iter().zip(DAMAGES) {
        assert_eq!(
            text.contains(plain_name(path)),
            costs_messages,
            "{name}: {text}"
        );
    }
    scene.nodes.start(node);
    scene.nodes.wait_all_ready();
    scene.check_polls(node, 0);
    for ((path, plain), (_, costs_messages, _)) in files.iter().zip(&plain).zip(DAMAGES) {
        if costs_messages {
            wait_whole(&mut scene, path, plain);
        }
    }
    scene.nodes.stop_all();
    let (code, text) = verify(&scene, node);
    assert_eq!(code, Some(0), "{text}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_that_are_each_damaged_in_another_frame_of_one_segment_heal_each_other() {
    let mut scene = compressed(3, 2);
    scene.nodes.stop_all();
    let files = Vec::from_iter((0..3).map(|node| scene.files(node, ".log.zst").remove(0)));
    let plain = zstd::decode_all(fs::File::open(&files[0]).unwrap()).unwrap();
    for (node, path) in files.iter().enumerate() {
        let bytes = fs::read(path).unwrap();
        let at = bytes.len() * (1 + 6 * node) / 16;
        fs::write(path, flipped(at, bytes).unwrap()).unwrap();
    }
    scene.nodes.start_all();
    for (node, path) in files.iter().enumerate() {
        scene.check_polls(node, 0);
        wait_whole(&mut scene, path, &plain);
        // Retries would take seconds for each frame, and blame the disk.
        let log = scene.nodes.log(node);
        assert!(!log.contains("verifying a segment failed"), "{log}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_flipped_bit_costs_a_single_node_the_messages_of_one_frame() {
    let mut scene = compressed(1, 2);
    scene.nodes.stop_all();
    let file = scene.files(0, ".log.zst").remove(0);
    inflict(&file, DAMAGES[0]);
    let (code, text) = verify(&scene, 0);
    assert!(
        code == Some(3) && text.contains(plain_name(&file)),
        "{text}"
    );

    // The node finds the damage when it is read, and an operator can then accept the loss.
    scene.nodes.start(0);
    scene.nodes.renew_token(0);
    scene.nodes.wait("a report of the damage", |nodes| {
        let _ = nodes.raw(0).poll("shop", "events", 0, 0, 100);
        let report = nodes.report(0)?.to_string();
        ensure(report.contains(plain_name(&file)), report)
    });
    scene.check_polls(0, PER_SEGMENT);
    scene.nodes.stop_all();
    let mut accept = server::program();
    accept.args(["recover", "accept-damage", "0/0/0", "--data"]);
    let accepted = accept.arg(scene.nodes.data(0)).output().unwrap();
    assert!(accepted.status.success(), "{accepted:?}");
    scene.nodes.start(0);
    scene.nodes.wait_all_ready();

    let (mut client, mut next, mut served) = (scene.nodes.raw(0), 0, 0);
    while next < scene.sent {
        let messages = scene.nodes.wait("a poll", |_| {
            let polled = client.poll("shop", "events", 0, next, 10);
            polled.map(|it| it.messages).map_err(|it| it.to_string())
        });
        assert!(messages.iter().all(|it| it.payload == payload(it.offset)));
        served += messages.len() as u64;
        next = messages.last().expect("a message").offset + 1;
    }
    let lost = scene.sent - served;
    assert!((1..=MESSAGES_PER_FRAME).contains(&lost), "{lost} are lost");
    scene.nodes.stop_all();
    let (code, text) = verify(&scene, 0);
    assert_eq!(code, Some(0), "{text}");
}
