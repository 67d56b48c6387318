//! One node is started with another root user, roster, key or limit.

use std::fs;

use serde_json::{Value, json};

use super::{command, http, log_in, one_leader_among, wait_reason};
use crate::backup::site::{Site, TOPICS, assert_says, succeeds};
use crate::operations::first_boot::WAITS_FOR_ALL;
use crate::support::dev_cluster::text;
use crate::support::{PASSWORD, USER, ensure};

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

fn replace_disk(site: &mut Site, node: usize) {
    site.cluster.stop(&[node]);
    site.cluster.wipe(node);
}

fn set_root(site: &mut Site, node: usize, name: &str, password: &str) {
    site.cluster.set(node, "IGGY_ROOT_USERNAME", name);
    site.cluster.set(node, "IGGY_ROOT_PASSWORD", password);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_refilled_node_takes_the_root_user_of_its_cluster() {
    let mut site = Site::with_topics(3);
    for (name, password) in [(USER, "stray"), ("stranger", PASSWORD)] {
        replace_disk(&mut site, 1);
        set_root(&mut site, 1, name, password);
        for _start in 0..2 {
            site.cluster.start(1);
            site.cluster.wait_all_ready();
            assert_eq!(log_in(&mut site, 1, name, password), None);
            assert!(log_in(&mut site, 1, USER, PASSWORD).is_some());
            site.cluster.stop(&[1]);
        }
        site.cluster.start(1);
        site.cluster.wait_all_ready();
    }
    assert_says(&site.cluster.log(1), "the node takes the cluster's");

    // A backup that the node serves restores with the cluster's password.
    site.cluster.stop(&[0]);
    one_leader_among(&mut site, &[1, 2]);
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    drop(Site::restored(1, &backup));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_default_credentials_open_no_cluster_that_has_others() {
    let mut site = Site::new(3);
    site.cluster.set_all("IGGY_ROOT_PASSWORD", "proper");
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    replace_disk(&mut site, 2);
    set_root(&mut site, 2, "", "");
    site.cluster
        .start_with(2, &["--with-default-root-credentials"]);
    site.cluster.wait_all_ready();
    assert_eq!(log_in(&mut site, 2, USER, PASSWORD), None);
    assert!(log_in(&mut site, 2, USER, "proper").is_some());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn at_a_first_boot_the_majority_chooses_the_root_user() {
    let mut site = Site::new(3);
    set_root(&mut site, 0, USER, "stray");
    site.cluster.set_all(WAITS_FOR_ALL, "false");
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    for node in 0..3 {
        assert_eq!(log_in(&mut site, node, USER, "stray"), None, "node {node}");
        assert!(log_in(&mut site, node, USER, PASSWORD).is_some());
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn members_that_differ_go_on_and_say_how_to_mend_it() {
    let mut site = Site::with_topics(3);
    site.cluster.stop(&[2]);
    // As an earlier release leaves a node that was refilled with a stray password.
    set_root(&mut site, 2, USER, "stray");
    fs::remove_file(site.cluster.data(2).join("metadata/root.user")).unwrap();
    site.cluster.start(2);
    site.cluster.wait_all_ready();
    assert_says(
        &site.cluster.wait_warning(0, "settings_differ"),
        "root user",
    );
    let status = site.cluster.status(0);
    assert_says(&text(&status), "change root's password once");
    site.send_to_all(1, 10);
    let change = json!({ "current_password": PASSWORD, "new_password": PASSWORD });
    site.call("PUT", "/users/0/password", change);
    site.renew_token();
    assert_eq!(log_in(&mut site, 2, USER, "stray"), None);
    site.cluster.wait("the warning to end", |cluster| {
        let warnings = &cluster.report(0)?["warnings"];
        ensure(*warnings == json!([]), warnings.to_string())
    });

    site.cluster.stop(&[1]);
    site.cluster
        .set(1, "IGGY_MESSAGE_BUS_MAX_MESSAGE_SIZE", "32 MiB");
    site.cluster.start(1);
    assert_says(
        &site.cluster.wait_warning(0, "settings_differ"),
        "message_bus.max_message_size",
    );
    site.cluster.wait_status(0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nodes_warn_of_different_default_durabilities_and_the_primary_decides() {
    let mut site = Site::new(3);
    site.cluster
        .set(2, "IGGY_PARTITION_DEFAULT_DURABILITY", "replicated");
    site.start();
    let warning = site.cluster.wait_warning(0, "settings_differ");
    assert_says(&warning, "partition.default_durability");
    site.call("POST", "/streams", json!({ "name": "s" }));
    for (primary, expected) in [(2, "replicated"), (1, "persisted")] {
        assert!(command(&site, 0, &["lead", &primary.to_string()]).0);
        let topic = json!({ "name": expected, "partitions_count": 1 });
        let created = site.call("POST", "/streams/s/topics", topic).json();
        assert_eq!(created["options"]["durability"]["value"], expected);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_empty_node_with_an_old_roster_of_three_stays_out_of_five() {
    let mut site = Site::with_topics(5);
    site.send_to_all(1, 10);
    replace_disk(&mut site, 2);
    let right = fs::read_to_string(site.path("node-2.toml")).unwrap();
    let short = &right[..right.find("[[cluster.nodes]]\nname = \"node-3\"").unwrap()];
    site.cluster.configure(2, short);
    site.cluster.start(2);
    let reason = wait_reason(&mut site, 2, "settings_differ");
    assert_says(reason["message"].as_str().unwrap(), "number of nodes");
    site.cluster.wait_warning(0, "settings_differ");
    let status = site.cluster.status(0);
    assert_eq!(status.status.code(), Some(2));
    assert_says(&text(&status), "stop no other node");
    site.send_to_all(1, 10);
    assert!(!site.cluster.data(2).join("streams").exists());

    site.cluster.stop(&[2]);
    site.cluster.configure(2, &right);
    site.cluster.start_with(2, &["--fresh"]);
    site.cluster.wait_status(0);
    let content = site.content(0);
    site.assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_empty_node_without_the_key_stays_out_and_is_told_why() {
    let mut site = Site::new(3);
    site.cluster.set_all("IGGY_ENCRYPTION_ENABLED", "true");
    site.cluster.set_all("IGGY_ENCRYPTION_KEY", KEY);
    site.start();
    site.create_topics();
    replace_disk(&mut site, 1);
    site.cluster.set(1, "IGGY_ENCRYPTION_ENABLED", "false");
    site.cluster.start(1);
    let reason = wait_reason(&mut site, 1, "settings_differ");
    assert_says(reason["message"].as_str().unwrap(), "encryption");
    assert_says(&site.cluster.log(1), "messages are stored unencrypted");
    assert_eq!(site.cluster.status(0).status.code(), Some(2));
    assert!(!command(&site, 0, &["lead", "1"]).0);
    site.send_to_all(2, 10);

    site.cluster.stop(&[1]);
    site.cluster.set(1, "IGGY_ENCRYPTION_ENABLED", "true");
    site.cluster.start(1);
    site.cluster.wait_status(0);
    let content = site.content(0);
    site.assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_member_without_the_key_of_the_majority_leads_nothing_and_serves_no_message() {
    let mut site = Site::with_topics(3);
    site.cluster.stop_all();
    for node in [1, 2] {
        site.cluster.set(node, "IGGY_ENCRYPTION_ENABLED", "true");
        site.cluster.set(node, "IGGY_ENCRYPTION_KEY", KEY);
    }
    site.cluster.start_all();
    wait_reason(&mut site, 0, "settings_differ");
    one_leader_among(&mut site, &[1, 2]);
    site.send((TOPICS[0], 0), 2, 10);
    let polled = site
        .cluster
        .raw(0)
        .poll(crate::backup::site::STREAM, TOPICS[0], 0, 0, 9);
    assert!(polled.is_err(), "{polled:?}");
    let root = log_in(&mut site, 0, USER, PASSWORD).unwrap();
    assert_eq!(
        http(&mut site, 0, &root, "GET /streams", &Value::Null).status,
        200
    );
}
