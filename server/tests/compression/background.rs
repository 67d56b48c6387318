//! The background thread: which segments it compresses, what it reports, and how it fails.

use std::fs;

use biplane_wire::request::TopicRequest;
use biplane_wire::{Codec as _, Identifier, Operation};
use serde_json::{Value, json};

use super::scene::{COMPRESS, PER_SEGMENT, Scene, payload};
use crate::backup::site::{assert_says, flip};
use crate::faults::full_disks::SmallDisk;
use crate::support::deployment::{Setup, success};
use crate::support::dev_cluster::text;
use crate::support::raw_client::send_body;
use crate::support::web::{self, WebRequest};
use crate::support::{Random, content, segments};

const PLAIN: &str = "biplane_compression_plain_bytes";
const STORED: &str = "biplane_compression_stored_bytes";
pub(super) const WAITING: &str = "biplane_compression_waiting_bytes";

/// Waits until the gauges of `node` say what its files do, with nothing left to compress. Returns
/// the plain and the stored bytes.
fn wait_gauges(scene: &mut Scene, node: usize) -> (u64, u64) {
    let folder = scene.folder(node);
    scene.nodes.wait("the gauges", |nodes| {
        let (mut plain, mut stored) = (0, 0);
        for path in segments::list(&folder) {
            let len = segments::len(&path).map_err(|error| error.to_string())?;
            plain += len;
            stored += fs::metadata(path.with_extension("log.zst")).map_or(len, |it| it.len());
        }
        let expected = [plain, stored, 0].map(|bytes| Ok(bytes as f64));
        let gauges = [PLAIN, STORED, WAITING].map(|name| nodes.metric(node, name));
        let found = (gauges == expected).then_some((plain, stored));
        found.ok_or(format!("{gauges:?}, not {expected:?}"))
    })
}

fn restart(scene: &mut Scene, node: usize, compress: &str) {
    scene.nodes.set(node, COMPRESS, compress);
    scene.nodes.start(node);
    scene.nodes.wait_ready(node);
    scene.nodes.renew_token(node);
}

/// Returns a stopped node without the setting that has three full segments and a short one.
fn with_plain_segments() -> Scene {
    let mut scene = Scene::start(Scene::deployment(Setup::new(1)));
    scene.send(3 * PER_SEGMENT + 1, payload);
    scene.nodes.stop_all();
    assert!(scene.files(0, ".zst").is_empty());
    scene
}

fn change_topic(scene: &mut Scene, method: &str, body: &Value) {
    let token = scene.nodes.renew_token(0);
    let body = body.to_string();
    let request =
        WebRequest::new(method, "/streams/shop/topics/events", Some(&token)).with_json(&body);
    let answer = web::send(scene.nodes.ports(0).http.address, &request).unwrap();
    assert!(answer.status < 300, "{}", answer.text());
}

#[test]
fn sealed_segments_are_compressed_and_polls_return_the_same_bytes_also_after_a_kill() {
    let mut scene = Scene::compressing(1);
    scene.fill(3);
    scene.wait_compressed(0, 2);
    // No new table tells of this message.
    scene.send(1, payload);
    scene.wait_compressed(0, 3);
    let (plain, stored) = wait_gauges(&mut scene, 0);
    assert!(stored < plain / 4, "{stored} of {plain}");
    scene.check_polls(0, 0);
    let status = text(&scene.nodes.status(0));
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_says(&words, "compression plain stored waiting");
    assert_says(&words, " on 3.1 MiB ");

    scene.nodes.kill_all();
    restart(&mut scene, 0, "");
    scene.check_polls(0, 0);
    assert_eq!(wait_gauges(&mut scene, 0), (plain, stored));
    let report = scene.nodes.report(0).unwrap();
    let expected = json!({
        "enabled": false, "plain_bytes": plain, "stored_bytes": stored, "waiting_bytes": 0,
        "room_bytes": 0,
    });
    assert_eq!(report["compression"], expected);
    assert_eq!(report["warnings"], json!([]));
}

#[test]
fn a_start_compresses_existing_segments_and_removes_what_a_crash_has_left() {
    let mut scene = with_plain_segments();
    let files = scene.files(0, ".log");
    let before = Vec::from_iter(files.iter().map(|path| fs::read(path).unwrap()));
    for ending in ["log.zst.tmp", "log.zst.expanded.tmp"] {
        fs::write(files[3].with_extension(ending), "torn").unwrap();
    }
    restart(&mut scene, 0, "true");
    scene.wait_compressed(0, 3);
    for (path, plain) in scene.files(0, ".zst").iter().zip(&before) {
        assert!(zstd::decode_all(&fs::read(path).unwrap()[..]).unwrap() == *plain);
    }
    assert!(scene.files(0, "zst.tmp").is_empty() && scene.files(0, "expanded.tmp").is_empty());
}

#[test]
fn segments_that_do_not_shrink_stay_plain_and_leave_the_backlog() {
    let mut scene = Scene::compressing(1);
    scene.send(2 * PER_SEGMENT, |offset| {
        Random::new(offset).bytes(64 << 10)
    });
    scene.send(PER_SEGMENT + 1, payload);
    scene.wait_compressed(0, 1);
    wait_gauges(&mut scene, 0);
    let third = scene
        .folder(0)
        .join(format!("{:020}.log.zst", 2 * PER_SEGMENT));
    assert_eq!(scene.files(0, ".zst"), [third]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn retention_a_purge_and_a_deletion_remove_compressed_files_and_their_figures() {
    let mut scene = Scene::compressing(1);
    scene.send(6 * PER_SEGMENT + 1, payload);
    scene.wait_compressed(0, 6);
    let limit = json!({ "name": "events", "max_topic_size": 3 << 20 });
    change_topic(&mut scene, "PUT", &limit);
    let folder = scene.folder(0);
    scene.nodes.wait("retention by plain bytes", |_| {
        let count = segments::list(&folder).len();
        (count <= 4).then_some(()).ok_or(count.to_string())
    });
    wait_gauges(&mut scene, 0);
    scene.check_polls(0, 5 * PER_SEGMENT);

    let topic = TopicRequest {
        stream: Identifier::Numeric(0),
        topic: Identifier::Numeric(0),
    };
    let mut client = scene.nodes.raw(0);
    client
        .write_next(Operation::PurgeTopic, &topic.encode())
        .unwrap();
    scene.wait_compressed(0, 0);
    assert_eq!(wait_gauges(&mut scene, 0), (0, 0));

    scene.send(2 * PER_SEGMENT + 1, payload);
    scene.wait_compressed(0, 2);
    change_topic(&mut scene, "DELETE", &json!({}));
    let topic_folder = scene.nodes.data(0).join("streams/0/topics/0");
    scene.nodes.wait("the deletion", |_| {
        let entries = fs::read_dir(topic_folder.join("partitions"));
        let left = entries.map_or(0, Iterator::count);
        (left == 0).then_some(()).ok_or(left.to_string())
    });
    // The savings of the deleted topic would show in those of the next.
    scene.create_topic();
    scene.send(1, payload);
    let (plain, stored) = scene.nodes.wait("a message", |nodes| {
        let found = (nodes.metric(0, PLAIN)?, nodes.metric(0, STORED)?);
        (found.0 == found.1)
            .then_some(found)
            .ok_or(format!("{found:?}"))
    });
    assert!(plain > 0.0 && stored > 0.0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_in_which_one_node_lacks_the_setting_warns_and_serves_the_same_everywhere() {
    let mut nodes = Scene::deployment(Setup::new(3));
    nodes.set(0, COMPRESS, "true");
    nodes.set(1, COMPRESS, "true");
    let mut scene = Scene::start(nodes);
    scene.send(3 * PER_SEGMENT + 1, payload);
    (0..2).for_each(|node| scene.wait_compressed(node, 3));
    assert_says(
        &scene.nodes.wait_warning(2, "settings_differ"),
        "partition.compress",
    );
    scene.nodes.wait_status(0);

    // It is refilled from compressed files.
    scene.nodes.stop(&[2]);
    scene.nodes.wipe(2);
    restart(&mut scene, 2, "");
    (0..3).for_each(|node| scene.check_polls(node, 0));
    scene.nodes.stop_all();
    assert!(scene.files(2, ".zst").is_empty());
    content::assert_same(&[0, 1, 2].map(|node| scene.nodes.data(node)));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_patches_of_a_repair_are_folded_even_without_the_setting() {
    let mut scene = Scene::compressing(3);
    scene.send(2 * PER_SEGMENT + 1, payload);
    scene.wait_compressed(1, 2);
    scene.nodes.stop(&[1]);
    let path = scene.files(1, ".zst").remove(0);
    let intact = fs::read(&path).unwrap();
    flip(&path, intact.len() / 2);
    restart(&mut scene, 1, "");
    scene.check_polls(1, 0);
    // A decoder skips patches, and fails on the damaged frame until they are folded.
    let folded = scene.nodes.wait("the fold", |_| {
        let stored = fs::read(&path).map_err(|error| error.to_string())?;
        zstd::decode_all(&stored[..]).map_err(|error| error.to_string())
    });
    assert!(folded == zstd::decode_all(&intact[..]).unwrap());
    wait_gauges(&mut scene, 1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_job_that_fails_is_reported_delays_nothing_else_and_is_repeated() {
    let mut scene = Scene::compressing(1);
    scene.send(1, payload);
    let obstacle = scene.folder(0).join(format!("{:020}.log.zst.tmp", 0));
    fs::create_dir_all(&obstacle).unwrap();
    scene.fill(3);
    let message = scene.nodes.wait_warning(0, "compression_fails");
    assert_says(&message, "0/00000000000000000000.log: ");
    assert_says(&scene.nodes.log(0), "compression_fails");
    scene.wait_compressed(0, 2);
    scene.check_polls(0, 0);

    fs::remove_dir(obstacle).unwrap();
    scene.wait_compressed(0, 3);
    wait_gauges(&mut scene, 0);
    assert_eq!(scene.nodes.report(0).unwrap()["warnings"], json!([]));
}

#[test]
fn the_test_switch_compresses_a_tail_that_does_not_shrink_and_appends_go_on() {
    let mut nodes = Scene::deployment(Setup::new(1));
    nodes.set_all("BIPLANE_TEST_COMPRESS", "1");
    let mut scene = Scene::start(nodes);
    scene.send(1, |offset| Random::new(offset).bytes(64 << 10));
    scene.wait_compressed(0, 1);
    scene.send(3, payload);
    scene.check_polls(0, 1);
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn a_full_disk_gets_better_by_itself_and_then_takes_several_times_its_size() {
    let mut nodes = Scene::deployment(Setup::new(1));
    let disk = SmallDisk::mount_of(60, nodes.data(0));
    nodes.start_by(0, disk.server(), &[]);
    let mut scene = Scene::adopt(nodes);
    let mut client = scene.nodes.raw(0);
    scene.nodes.wait("a full disk", |nodes| {
        loop {
            let body = send_body("shop", "events", 0, 0, &payload(scene.sent));
            client.next_request();
            if client.write(Operation::SendMessages, &body).is_err() {
                break;
            }
            scene.sent += 1;
        }
        nodes.metric(0, r#"biplane_unready{scope="node",reason="disk_full"}"#)
    });
    scene.nodes.stop_all();

    // Another program has taken the rest, so not even one compressed segment fits.
    disk.fill();
    scene.nodes.set_all(COMPRESS, "true");
    scene.nodes.start_by(0, disk.server(), &[]);
    scene.nodes.renew_token(0);
    scene.nodes.wait_warning(0, "compression_lacks_space");
    fs::remove_file(disk.file("filler")).unwrap();
    scene.nodes.wait_ready(0);
    scene.fill(100);
    scene.check_polls(0, 0);
    let ready = scene.nodes.get(0, "/health/ready", None);
    ready.and_then(success).unwrap();
    let report = scene.nodes.report(0).unwrap();
    assert_eq!(report["compression"]["room_bytes"], 6 << 20);
}
