//! Nodes start from old copies of their folders, and no operator says so.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::scenario::assert_no_service;
use crate::agreement::wait_reason;
use crate::backup::site::{Content, Site, flip};
use crate::support::files::copy_directory;

const COUNTERS: &str = "roster.progress";
const VERDICT: &str = "is an old copy";

fn copy_of(site: &Site, node: usize) -> PathBuf {
    site.path(&format!("copy-{node}"))
}

/// Copies the folder of a node, and lets the cluster move on until all remember that.
fn back_up(site: &mut Site, node: usize) {
    let counter = |folder: PathBuf, pointer: &str| {
        let text = fs::read_to_string(folder.join(COUNTERS)).ok()?;
        let record: Value = serde_json::from_str(text.lines().last()?).ok()?;
        Some(record.pointer(pointer).and_then(Value::as_u64))
    };
    // A new folder gets its counter a moment after it works, and no peer recognises a copy without.
    site.cluster.wait("a counter", |cluster| {
        let has_one = counter(cluster.data(node), "/own") != Some(None);
        has_one.then_some(()).ok_or("none".to_owned())
    });
    site.cluster.stop(&[node]);
    copy_directory(&site.cluster.data(node), &copy_of(site, node));
    site.cluster.start(node);
    site.cluster.wait_status(node);
    site.send_to_all(2, 10);
    let Some(copied) = counter(copy_of(site, node), "/own") else {
        return;
    };
    for peer in site.cluster.all().filter(|peer| *peer != node) {
        site.cluster.wait("a later counter", |cluster| {
            let known = counter(cluster.data(peer), &format!("/reached/{node}")).flatten();
            (known > copied).then_some(()).ok_or(format!("{known:?}"))
        });
    }
}

fn revert(site: &Site, node: usize) {
    site.cluster.wipe(node);
    copy_directory(&copy_of(site, node), &site.cluster.data(node));
}

fn content(site: &mut Site) -> Content {
    let running = site.cluster.running();
    let leader = crate::agreement::one_leader_among(site, &running);
    site.content(leader)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_reverted_node_outvotes_nothing_and_refills_by_itself() {
    let mut site = Site::with_topics(3);
    back_up(&mut site, 1);
    site.cluster.stop(&[2]);
    site.send_to_all(5, 10);
    site.call("POST", "/streams", json!({ "name": "later" }));
    let expected = content(&mut site);
    site.cluster.stop_all();

    revert(&site, 1);
    site.cluster.start_each(&[1, 2]);
    assert_no_service(&mut site.cluster, &[1, 2], Vec::new);
    wait_reason(&mut site, 1, "old_copy");
    site.cluster.start(0);
    site.cluster.wait_status(1);
    site.assert_holds(&expected);
    // The refilled node counts again.
    site.cluster.kill(&[0]);
    site.send_to_all(1, 10);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn when_all_are_reverted_they_wait_for_the_newest_and_report_a_loss() {
    let mut site = Site::with_topics(3);
    back_up(&mut site, 0);
    back_up(&mut site, 1);
    site.call("POST", "/streams", json!({ "name": "later" }));
    let expected = content(&mut site);
    site.assert_holds(&expected);
    back_up(&mut site, 2);
    site.cluster.stop_all();

    (0..3).for_each(|node| revert(&site, node));
    site.cluster.start_each(&[0, 1]);
    wait_reason(&mut site, 0, "old_copy");
    site.cluster.start(2);
    site.cluster.wait_status(0);
    site.renew_token();
    site.assert_holds(&expected);
    let losses = |node| site.cluster.metric(node, "biplane_possible_losses_total");
    assert!((0..3).map(losses).any(|count| count.unwrap() > 0.0));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_old_copy_beside_a_lost_disk_goes_on_from_the_third_node() {
    let mut site = Site::with_topics(3);
    back_up(&mut site, 1);
    let expected = content(&mut site);
    site.assert_holds(&expected);
    site.cluster.stop_all();
    revert(&site, 1);
    site.cluster.wipe(2);
    site.start();
    site.assert_holds(&expected);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn kills_a_wipe_and_a_damaged_counter_make_no_old_copy() {
    let mut site = Site::with_topics(3);
    back_up(&mut site, 1);
    site.cluster.kill(&[0, 1, 2]);
    flip(&site.cluster.data(1).join(COUNTERS), 30);
    site.cluster.wipe(2);
    for _ in 0..2 {
        site.start();
        site.send_to_all(1, 10);
        site.cluster.kill(&[0, 1, 2]);
    }
    for node in 0..3 {
        assert!(!site.cluster.log(node).contains(VERDICT), "node {node}");
    }
}
