//! External offsets and "nothing read yet" last as long as their group, even without messages.

use std::collections::BTreeSet;
use std::fs;

use serde_json::json;

use super::site::{Site, TOPICS, assert_says, succeeds};
use crate::support::{PASSWORD, USER};

/// Far beyond the last message.
const EXTERNAL: u64 = u64::MAX - 7;
/// The names of the offset files of group 0: "nothing read yet", and the external offset.
const FILES: [&str; 2] = ["3489660928", "3758096384"];
/// The name of the file by which a partition remembers that a purge has kept its numbering.
const PURGE_START: &str = "4026531839";
/// Topic and partition. The second partition of each topic has no messages.
const PLACES: [(u32, u32); 4] = [(0, 0), (0, 1), (1, 0), (1, 1)];

fn store_external(site: &mut Site, (topic, partition): (u32, u32), offset: u64) {
    let body = json!({
        "consumer_kind": "external_group", "consumer_id": "g",
        "partition_id": partition, "offset": offset,
    });
    site.call(
        "PUT",
        &format!("/streams/0/topics/{topic}/consumer-offsets"),
        body,
    );
}

fn seek(site: &mut Site, (topic, partition): (u32, u32), next: u64) {
    let target = format!("/streams/0/topics/{topic}/consumer-groups/g/offsets");
    site.call(
        "PUT",
        &target,
        json!({ "partition_id": partition, "next_offset": next }),
    );
}

fn wait_for_files(site: &mut Site, wanted: &[&str]) {
    wait_for_files_in(site, &PLACES, wanted);
}

fn wait_for_files_in(site: &mut Site, places: &[(u32, u32)], wanted: &[&str]) {
    site.cluster.wait("the offset files", |cluster| {
        for node in cluster.all() {
            for (topic, partition) in places {
                let folder =
                    format!("streams/0/topics/{topic}/partitions/{partition}/offsets/groups");
                let entries = fs::read_dir(cluster.data(node).join(&folder))
                    .into_iter()
                    .flatten();
                let names: BTreeSet<_> = entries.flatten().map(|entry| entry.file_name()).collect();
                if !names.iter().eq(wanted) {
                    return Err(format!("node {node}, {folder}: {names:?}"));
                }
            }
        }
        Ok(())
    });
}

fn assert_kept(site: &mut Site) {
    wait_for_files(site, &FILES);
    for node in site.cluster.all() {
        site.cluster.renew_token(node);
        site.cluster.wait("the offsets", |cluster| {
            let page = cluster
                .get_as_root(node, "/status/consumers?partitions=9")?
                .text();
            let external = page
                .matches(&format!("\"external_offset\":{EXTERNAL}"))
                .count();
            // In the row of each group and of its first partition. By the external offset it is 0.
            let at_start = page.matches("\"lag\":10");
            let is_kept = external == PLACES.len() && at_start.count() == 2 * TOPICS.len();
            is_kept.then_some(()).ok_or(page)
        });
    }
}

fn with_groups(nodes: usize) -> Site {
    let mut site = Site::with_topics(nodes);
    for topic in TOPICS {
        let groups = format!("/streams/0/topics/{topic}/consumer-groups");
        site.call("POST", &groups, json!({ "name": "g" }));
        site.send((topic, 0), 10, 10);
    }
    site
}

fn store_both(site: &mut Site) {
    seek(site, (0, 0), 5);
    seek(site, (1, 0), 5);
    for place in PLACES {
        store_external(site, place, EXTERNAL);
        seek(site, place, 0);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn they_survive_restarts_transfers_and_backups_and_go_with_their_group() {
    let mut site = with_groups(3);
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    store_both(&mut site);
    site.cluster.stop_all();
    site.start();
    assert_kept(&mut site);
    let told = succeeds(&mut site.backup(&backup));
    assert_says(&told, "Changed since the last run: consumer offsets.");
    site.cluster.stop_all();

    // A restored cluster has no log from which a node could be repaired.
    let mut restored = Site::restored(3, &backup);
    restored.cluster.kill(&[2]);
    restored.cluster.wipe(2);
    restored.cluster.set(2, "IGGY_ROOT_USERNAME", USER);
    restored.cluster.set(2, "IGGY_ROOT_PASSWORD", PASSWORD);
    restored.cluster.start(2);
    restored.cluster.wait_all_ready();
    assert_kept(&mut restored);
    for topic in TOPICS {
        restored.send((topic, 1), 1, 10);
        let group = format!("/streams/0/topics/{topic}/consumer-groups/g");
        restored.call("DELETE", &group, json!({}));
    }
    wait_for_files(&mut restored, &[]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn they_survive_the_kill_of_a_single_node_and_a_purge_leaves_only_the_hold() {
    let mut site = with_groups(1);
    store_external(&mut site, (0, 0), 7);
    assert_eq!(
        site.get(0, "/status/consumers?stream=0&topic=0")["rows"][0]["lag"],
        3
    );
    store_both(&mut site);
    site.cluster.kill_all();
    assert_kept(&mut Site::restored(1, &site.cluster.data(0)));
    site.start();
    assert_kept(&mut site);
    TOPICS.iter().for_each(|topic| site.purge(topic));
    // The group goes on holding the messages.
    wait_for_files_in(&mut site, &[(0, 0), (1, 0)], &[FILES[0], PURGE_START]);
    wait_for_files_in(&mut site, &[(0, 1), (1, 1)], &[FILES[0]]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_restored_partition_keeps_its_numbering_at_the_next_purge() {
    let mut site = with_groups(1);
    store_both(&mut site);
    TOPICS.iter().for_each(|topic| site.purge(topic));
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    let mut restored = Site::restored(1, &backup);
    for (index, topic) in TOPICS.into_iter().enumerate() {
        restored.purge(topic);
        restored.send((topic, 0), 1, 10);
        let record = restored.get(0, &format!("/streams/0/topics/{index}"));
        let partition = &record["partitions"][0];
        assert_eq!(partition["messages_count"], 1);
        assert!(partition["current_offset"].as_u64() >= Some(10), "{record}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_partition_that_has_missed_the_deletion_of_a_group_catches_up() {
    let mut site = with_groups(1);
    store_both(&mut site);
    let folder = site
        .cluster
        .data(0)
        .join("streams/0/topics/1/partitions/0/offsets/groups");
    let saved = FILES.map(|name| (folder.join(name), fs::read(folder.join(name)).unwrap()));
    for topic in TOPICS {
        let group = format!("/streams/0/topics/{topic}/consumer-groups/g");
        site.call("DELETE", &group, json!({}));
    }
    wait_for_files(&mut site, &[]);
    site.cluster.kill_all();
    for (path, bytes) in saved {
        fs::write(path, bytes).unwrap();
    }
    site.cluster.set_all("IGGY_SHARDING_CPU_ALLOCATION", "all");
    site.start();
    wait_for_files(&mut site, &[]);
}
