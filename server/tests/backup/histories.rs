//! A cluster that went back in time erases no backup, and one that is resized loses nothing.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::site::{STREAM, Site, TOPICS, assert_says, ends_with, files, messages, succeeds};
use crate::support::deployment::LIMIT;
use crate::support::files::copy_directory;
use crate::support::{PASSWORD, wait_until};

/// Logins raise the metadata op beyond that of the backup, as some days would.
fn assert_refused(site: &mut Site, backup: &Path) {
    site.cluster.issue_access_token(0);
    (0..20).for_each(|_| drop(site.cluster.raw(0)));
    let before = files(backup);
    assert_says(&ends_with(1, &mut site.backup(backup)), "another history");
    let after = files(backup);
    assert!(before.iter().all(|(path, it)| after.get(path) == Some(it)));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_restored_cluster_does_not_erase_a_later_backup() {
    let mut site = Site::with_topics(1);
    let (backup, monday) = (site.path("backup"), site.path("monday"));
    site.send_to_all(3, 10);
    succeeds(&mut site.backup(&backup));
    copy_directory(&backup, &monday);
    // The second restore of one backup is another history than the first.
    let mut restored;
    let mut current = &mut site;
    for _ in 0..2 {
        current.call("POST", "/streams", json!({ "name": "tuesday" }));
        succeeds(&mut current.backup(&backup));
        restored = Site::restored(1, &monday);
        current = &mut restored;
        assert_refused(current, &backup);
        succeeds(current.backup(&backup).arg("--replace"));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nor_does_a_node_on_an_old_copy_of_its_folder() {
    let mut site = Site::with_topics(1);
    let (backup, monday) = (site.path("backup"), site.path("monday"));
    site.send_to_all(3, 10);
    site.cluster.stop_all();
    copy_directory(&site.cluster.data(0), &monday);
    site.start();
    site.send_to_all(2, 20);
    succeeds(&mut site.backup(&backup));
    site.cluster.stop_all();
    site.cluster.wipe(0);
    copy_directory(&monday, &site.cluster.data(0));
    site.start();
    assert_refused(&mut site, &backup);
    // Other messages at Tuesday's offsets.
    site.send_to_all(4, 30);
    assert_says(&ends_with(1, &mut site.backup(&backup)), "another history");
}

/// The steps of "Resize a cluster" in docs/reference/standbys.md.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_resize_loses_nothing() {
    let mut site = Site::with_topics(3);
    let backup = site.path("backup");
    let mut command = site.backup(&backup);
    let first = std::thread::spawn(move || succeeds(&mut command));
    let mut sent = 0;
    let mut is_running = true;
    while is_running {
        is_running = !first.is_finished();
        site.send_to_all(1, 10);
        sent += 1;
    }
    first.join().expect("the first backup succeeds");
    site.store_offset(TOPICS[1], sent - 1);
    let groups = format!("/streams/{STREAM}/topics/0/consumer-groups");
    site.call("POST", &groups, json!({ "name": "late" }));

    succeeds(&mut site.backup(&backup));
    assert_says(
        &succeeds(&mut site.backup(&backup)),
        "Copied in this run: 0 B",
    );
    let primary = site.cluster.primary();
    let content = site.content(primary);
    assert!(messages(&content, 1, 1).len() as u64 >= sent);
    site.cluster.stop_all();
    let mut larger = Site::restored(5, &backup);
    larger.assert_holds(&content);
    succeeds(larger.backup(&backup).arg("--replace"));
    // A new disk makes no new history.
    larger.cluster.kill(&[4]);
    larger.cluster.wipe(4);
    succeeds(&mut larger.backup(&backup));
}

/// Nodes that boot at the same moment keep their own salts, and any of them may lead next.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn another_salt_of_the_first_root_password_is_no_change() {
    let (mut site, mut other) = (Site::new(1), Site::new(1));
    site.start();
    other.start();
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    site.cluster.kill_all();
    let root = |site: &Site| site.cluster.data(0).join("metadata/root.user");
    copy_directory(&root(&other), &root(&site));
    site.start();
    assert_says(&succeeds(&mut site.backup(&backup)), "Nothing has changed");

    let body = json!({ "current_password": PASSWORD, "new_password": PASSWORD });
    site.call("PUT", "/users/0/password", body);
    assert_says(
        &succeeds(&mut site.backup(&backup)),
        "users or access tokens",
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_check_of_a_resize_sees_every_kind_of_write() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let topic = format!("/streams/{STREAM}/topics/0");
    site.send((TOPICS[0], 0), 4, 400_000);
    succeeds(&mut site.backup(&backup));
    let assert_settled = |site: &Site| {
        let told = succeeds(&mut site.backup(&backup));
        assert_says(&told, "Copied in this run: 0 B");
        assert_says(&told, "Nothing has changed since the last run.");
    };
    let assert_sees = |site: &Site, kind: &str| {
        let told = succeeds(&mut site.backup(&backup));
        assert!(!told.contains("this run: 0 B"), "{told}");
        assert_says(&told, &format!("Changed since the last run: {kind}."));
        assert_settled(site);
    };
    for offset in [1, 2] {
        site.store_offset(TOPICS[0], offset);
        assert_sees(&site, "consumer offsets");
    }
    for (method, target, name) in [
        ("POST", "/streams", "new"),
        ("PUT", "/streams/new", "renamed"),
        ("DELETE", "/streams/renamed", ""),
        ("POST", &format!("{topic}/consumer-groups"), "group"),
    ] {
        site.call(method, target, json!({ "name": name }));
        assert_sees(&site, "streams, topics or consumer groups");
    }
    site.create_user("late", |_| false);
    assert_sees(&site, "users or access tokens");
    site.send((TOPICS[1], 0), 1, 10);
    assert_sees(&site, "messages");

    // Retention and logins go on without clients that write.
    wait_until("the deletion of a segment", LIMIT, || {
        let count = site.get(0, &topic)["partitions"][0]["segments_count"].clone();
        if count != 1 {
            let target = format!("{topic}/partitions/0?segments_count=1");
            site.call("DELETE", &target, json!({}));
        }
        (count == 1).then_some(()).ok_or(count.to_string())
    });
    drop(site.cluster.raw(0));
    assert_settled(&site);
}

#[test]
fn a_node_does_not_start_empty_above_or_below_its_restored_data() {
    let site = Site::with_topics(1);
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    for is_above in [true, false] {
        let mut target = Site::new(1);
        succeeds(&mut target.restore(0, &backup));
        let (data, aside) = (target.cluster.data(0), target.path("aside"));
        fs::rename(&data, &aside).unwrap();
        fs::create_dir(&data).unwrap();
        copy_directory(
            &aside.join("."),
            &data.join(if is_above { ".." } else { "0" }),
        );
        target.cluster.start(0);
        assert_eq!(target.cluster.wait_exit(0).code(), Some(1));
        assert_says(&target.cluster.log(0), "a backup was restored into");
    }
}
