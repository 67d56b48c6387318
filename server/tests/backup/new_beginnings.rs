//! A node that has come back empty overtakes the numbers of its past, and erases no copy of that.

use std::path::Path;

use serde_json::json;

use super::site::{STREAM, Site, TOPICS, assert_says, edit_manifest, ends_with, files, succeeds};
use super::standby::{Follower, back_up, finish};

/// Makes the manifest one of an earlier release.
fn drop_history(backup: &Path) {
    edit_manifest(backup, |manifest| {
        manifest.as_object_mut().unwrap().remove("history");
    });
}

fn assert_kept(edit: impl Fn(&Path)) {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 10);
    let generation = back_up(|| site.backup(&backup));
    edit(&backup);
    let standby = Site::new(1);
    Follower::start(&standby, standby.restore(0, &backup)).wait_to_have(&generation);
    let held = || files(&standby.cluster.data(0).join("streams"));
    let before = (files(&backup.join("messages")), held());

    site.cluster.kill_all();
    site.cluster.wipe(0);
    site.start();
    site.create_topics();
    for topic in TOPICS {
        site.call(
            "DELETE",
            &format!("/streams/{STREAM}/topics/{topic}"),
            json!({}),
        );
    }
    (0..5).for_each(|_| drop(site.cluster.raw(0)));
    for flags in [&[][..], &["--every", "1s"]] {
        assert_says(
            &ends_with(1, site.backup(&backup).args(flags)),
            "another cluster",
        );
    }
    assert!(files(&backup.join("messages")) == before.0);

    // Giving up the backup does not give up the standby.
    succeeds(site.backup(&backup).arg("--replace"));
    let latest = back_up(|| site.backup(&backup));
    assert_says(
        &ends_with(1, &mut finish(&standby, 0, &backup, &latest)),
        "another history",
    );
    assert!(held() == before.1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_came_back_empty_erases_neither_backup_nor_standby() {
    assert_kept(|_| {});
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nor_those_that_name_no_history() {
    assert_kept(drop_history);
}

#[test]
fn a_backup_takes_its_history_on_evidence_and_then_follows_any_deletion() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(1, 10);
    succeeds(&mut site.backup(&backup));
    drop_history(&backup);
    succeeds(&mut site.backup(&backup));
    site.call("DELETE", &format!("/streams/{STREAM}"), json!({}));
    assert_says(
        &succeeds(&mut site.backup(&backup)),
        "0 partitions, 0 messages",
    );
}
