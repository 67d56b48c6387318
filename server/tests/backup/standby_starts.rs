//! The first start of restored nodes: what it reads, what it goes on from, and whom it refuses.

use std::fs;

use biplane_journal::decode_superblock;

use super::finals::freeze;
use super::site::{STREAM, Site, TOPICS, assert_says, files, listed, messages, succeeds};
use super::standby::{back_up, finish};
use crate::agreement::wait_reason;
use crate::support::bodies::retention_json;
use crate::support::deployment::LIMIT;
use crate::support::{ensure, wait_until};

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_first_start_reads_next_to_nothing_and_transfers_nothing() {
    const HELD: u64 = 4 * 16 * 250_000;
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(16, 250_000);
    succeeds(&mut site.backup(&backup));
    for nodes in [1, 3] {
        let mut restored = Site::new(nodes);
        for node in 0..nodes {
            succeeds(&mut restored.restore(node, &backup));
        }
        // Every start verifies as much as the scrub reads in a second.
        restored
            .cluster
            .set_all("IGGY_PARTITION_SCRUB_RATE", "1 MiB");
        restored.start();
        restored.send_to_all(1, 10);
        for node in 0..nodes {
            let process = restored.cluster.process_id(node);
            let counts = fs::read_to_string(format!("/proc/{process}/io")).unwrap();
            let read = counts.lines().find_map(|line| line.strip_prefix("rchar: "));
            let read: u64 = read.unwrap().parse().unwrap();
            assert!(read < HELD / 8, "node {node} has read {read} bytes");
        }
        restored.cluster.stop_all();
        succeeds(&mut super::site::program(
            "verify",
            &restored.cluster.data(0),
        ));
    }
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn expired_messages_go_although_young_ones_follow_them() {
    const INTERVAL: &str = "IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL";
    let mut site = Site::new(1);
    let backup = site.path("backup");
    site.cluster
        .set_all("IGGY_DATA_MAINTENANCE_MESSAGES_CLEANER_ENABLED", "false");
    site.start();
    site.create_topics();
    let body = retention_json(TOPICS[1], 1_000_000, 0);
    let topic = format!("/streams/{STREAM}/topics/{}", TOPICS[1]);
    site.call("PUT", &topic, body);
    site.send((TOPICS[1], 0), 3, 10);
    std::thread::sleep(std::time::Duration::from_millis(600));
    site.send((TOPICS[1], 0), 2, 10);
    // It holds the last message, and so the segment of that.
    site.store_offset(TOPICS[1], 3);
    succeeds(&mut site.backup(&backup));
    let mut restored = Site::new(1);
    succeeds(restored.restore(0, &backup).env(INTERVAL, "100ms"));
    restored.cluster.set_all(INTERVAL, "100ms");
    restored.start();
    wait_until("retention", LIMIT, || {
        let left = messages(&restored.content(0), 1, 0).len();
        ensure((1..=2).contains(&left), left.to_string())
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn old_nodes_and_those_of_other_generations_are_refused_under_the_same_name_and_ports() {
    let mut site = Site::with_topics(3);
    let backup = site.path("backup");
    site.send_to_all(2, 10);
    succeeds(site.backup(&backup).args(["--keep", "3"]));
    let [first, second] = [(); 2].map(|()| back_up(|| site.backup(&backup)));
    site.send_to_all(2, 20);
    site.cluster.stop_all();
    let put_aside = |site: &Site, node: usize, name: &str| {
        fs::rename(site.cluster.data(node), site.path(name)).unwrap();
    };
    let put_back = |site: &Site, node: usize, name: &str| {
        fs::rename(site.path(name), site.cluster.data(node)).unwrap();
    };
    let segments = |site: &Site| {
        let mut found = files(&site.cluster.data(2).join("streams"));
        found.retain(|path, _| path.extension().is_some_and(|ending| ending == "log"));
        found
    };
    let refusal = |site: &mut Site, node| wait_reason(site, node, "settings_differ").to_string();
    let old_segments = segments(&site);
    for node in 0..2 {
        put_aside(&site, node, &format!("old-{node}"));
        succeeds(&mut finish(&site, node, &backup, &second));
    }
    site.cluster.start_all();
    assert_says(&refusal(&mut site, 0), "replica 2 was not restored");
    assert_says(&refusal(&mut site, 2), &second);
    assert_says(&refusal(&mut site, 2), "stop the nodes of the old cluster");

    site.cluster.stop(&[2]);
    put_aside(&site, 2, "old-2");
    succeeds(&mut finish(&site, 2, &backup, &first));
    site.cluster.start(2);
    assert_says(&refusal(&mut site, 2), &first);

    // The advice is followed, and the node keeps what it has learnt from its peers.
    site.cluster.stop(&[2]);
    site.cluster.start_with(2, &["--fresh"]);
    site.cluster.wait_all_ready();
    site.cluster.stop(&[2]);
    site.cluster.start(2);
    site.cluster.wait_all_ready();
    site.renew_token();
    site.send_to_all(3, 30);
    let primary = site.cluster.primary();
    let content = site.content(primary);
    assert_eq!(messages(&content, 0, 0).len(), 5);
    site.assert_holds(&content);

    // An old node comes back beside a cluster that serves.
    site.cluster.stop(&[2]);
    put_aside(&site, 2, "new-2");
    put_back(&site, 2, "old-2");
    site.cluster.start(2);
    assert_says(&refusal(&mut site, 2), "this one was not restored");
    site.cluster.wait_ready(0);
    site.cluster.stop(&[2]);
    assert!(segments(&site) == old_segments, "the way back has changed");
    site.send_to_all(1, 40);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_final_generation_serves_unfrozen_in_no_lower_view_until_a_later_one_overtakes_it() {
    let mut site = Site::with_topics(3);
    let backup = site.path("backup");
    site.send_to_all(2, 10);
    site.cluster.stop_all();
    site.start();

    freeze(&site, &[]);
    succeeds(site.backup(&backup).args(["--keep", "2"]));
    let last = listed(&mut site.backup(&backup)).remove(0);
    let mut single = Site::new(1);
    let told = succeeds(&mut finish(&single, 0, &backup, &last));
    assert_says(&told, "The generation is final");
    assert_says(&told, "continue the offsets of the source");
    // The last partition is empty, and has had the election of the restart too.
    for partition in 0..3 {
        let file = format!("streams/0/topics/1/partitions/{partition}/superblock.a");
        let bytes = fs::read(single.cluster.data(0).join(file)).unwrap();
        assert!(decode_superblock(&bytes).unwrap().1.view.0 > 0);
    }
    single.start();
    (0..3).for_each(|partition| single.send((TOPICS[1], partition), 1, 10));
    let content = single.content(0);
    assert_eq!(messages(&content, 1, 0)[2]["header"]["offset"], 2);
    assert_eq!(messages(&content, 1, 2)[0]["header"]["offset"], 0);

    freeze(&site, &["--undo"]);
    site.send_to_all(1, 10);
    succeeds(&mut site.backup(&backup));
    let told = succeeds(&mut finish(&Site::new(1), 0, &backup, &last));
    assert_says(&told, "a later generation");
    assert_says(&told, "running consumers skip none");
}
