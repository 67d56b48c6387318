//! The data folders of stopped nodes: `verify`, and `restore` from a copy of one.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::site::{STREAM, Site, TOPICS, assert_says, files, messages, program, succeeds};
use crate::support::TestFolder;
use crate::support::raw_client::RawClient;

/// Three nodes of commit 4cede9d; `scripts/make-upgrade-fixture` defines what they hold.
const ARCHIVE: &str = "tests/operations/cluster-4cede9d.tar.gz";

#[test]
fn the_copy_of_any_node_of_4cede9d_restores_a_cluster() {
    let old = TestFolder::new();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(ARCHIVE);
    succeeds(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .current_dir(old.path()),
    );
    let before = files(old.path());
    for (copy, nodes) in [("data-0", 1), ("data-1", 3), ("data-2", 1)] {
        let copy = old.path().join(copy);
        assert_says(&succeeds(&mut program("verify", &copy)), "6 partitions");
        let site = Site::restored(nodes, &copy);
        for address in site.cluster.addresses() {
            let raw = RawClient::login_as(address, "reader", "reader-password");
            let mut raw = raw.expect("the user of the archive");
            for topic in TOPICS {
                for (partition, count) in (0..).zip([20, 20, 0]) {
                    let polled = raw.poll("old", topic, partition, 0, 100).expect("a poll");
                    let held = polled
                        .messages
                        .into_iter()
                        .map(|it| (it.offset, it.payload));
                    let message = |at| (at, format!("{topic}/{partition}/{at}").into_bytes());
                    assert!(held.eq((0..count).map(message)), "{topic}/{partition}");
                    let stored = raw.consumer_offset("old", topic, partition);
                    assert_eq!(stored.expect("a read"), (partition == 0).then_some(7));
                }
            }
        }
    }
    assert!(files(old.path()) == before, "the copies have changed");
}

#[test]
fn the_copy_of_a_killed_node_gives_what_only_its_prepare_log_has() {
    let mut site = Site::new(3);
    site.cluster.set_all("IGGY_PARTITION_FLUSH_DELAY", "10m");
    site.start();
    site.create_topics();
    site.send((TOPICS[0], 0), 9, 10);
    let purge = format!("/streams/{STREAM}/topics/{}/purge", TOPICS[0]);
    site.call("DELETE", &purge, json!({}));
    // With one node down, the primary's own disk is part of every quorum.
    let primary = site.cluster.primary();
    site.cluster.kill(&[(primary + 1) % 3]);
    site.send((TOPICS[0], 0), 5, 10);
    site.store_offset(TOPICS[0], 2);
    site.create_user("last", |_| true);
    let content = site.content(primary);
    assert_eq!(messages(&content, 0, 0).len(), 5);
    site.cluster.kill(&site.cluster.running());

    let copy = site.cluster.data(primary);
    succeeds(&mut program("verify", &copy));
    Site::restored(3, &copy).assert_holds(&content);
}
