//! The cluster's feature level: when it rises, what holds it, and the way back.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::crashes::kill_together;
use super::expiring::{CLEANER, Expiring};
use super::runner;
use super::scenario::Scenario;
use super::upgrade::unpack;
use super::variation::{Variation, Varies};
use crate::backup::site::{STREAM, Site, assert_says, ends_with, flip, program};
use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::text;
use crate::support::server::{old_program, program_under_test};

/// Acts as `node.feature_level_max`, which takes no level below this build's.
const HOLD: &str = "BIPLANE_TEST_LEVEL_MAX";
const BUILD_LEVEL: u8 = 6;

/// Waits until `biplane status` at the first node that runs says all of this.
fn wait_told(cluster: &mut Deployment, phrases: &[&str]) {
    cluster.wait(&format!("the status to say {phrases:?}"), |cluster| {
        let told = text(&cluster.status(cluster.running()[0]));
        let is_told = phrases.iter().all(|phrase| told.contains(phrase));
        is_told.then_some(()).ok_or(told)
    });
}

/// Waits until every node that runs is ready at this level, and fails at once at a higher one.
fn wait_level(cluster: &mut Deployment, level: u8) {
    cluster.wait_all_ready();
    cluster.renew_token(cluster.running()[0]);
    for node in cluster.running() {
        cluster.wait(&format!("level {level} at node {node}"), |cluster| {
            let found = cluster.metric(node, "biplane_feature_level")? as u8;
            assert!(found <= level, "node {node} has risen to {found}");
            (found == level).then_some(()).ok_or(found.to_string())
        });
    }
}

fn restart_holding(cluster: &mut Deployment, node: usize, level: &str) {
    cluster.stop(&[node]);
    cluster.set(node, HOLD, level);
    cluster.start(node);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_upgrade_waits_for_every_node_and_for_the_key_and_the_level_never_falls() {
    let mut cluster = Deployment::new(Setup::new(3));
    unpack("cluster-19b5dbe.tar.gz", &cluster);
    cluster.start_each(&[0, 1]);
    wait_level(&mut cluster, 1);
    wait_told(
        &mut cluster,
        &["level 1 of 6", "replica 2 has yet to report"],
    );

    cluster.set(2, HOLD, "5");
    cluster.start(2);
    wait_told(&mut cluster, &["level 5 of 6", "replica 2 holds it"]);
    // An empty node does not take its cluster for a new one.
    cluster.stop(&[1]);
    cluster.wipe(1);
    cluster.start(1);
    wait_level(&mut cluster, 5);

    // The first start above level 1 deletes this file of 0.2.0.
    assert!(cluster.data(2).join("roster.jumps").exists());
    restart_holding(&mut cluster, 2, "");
    wait_level(&mut cluster, BUILD_LEVEL);
    assert!(!cluster.data(2).join("roster.jumps").exists());
    cluster.kill(&[0, 1, 2]);
    flip(&cluster.data(1).join("roster.level"), 20);
    cluster.set_all(HOLD, "5");
    cluster.start_each(&[0, 1]);
    wait_told(&mut cluster, &["level 6 of 6", "feature_level_not_held"]);
    cluster.start(2);
    wait_level(&mut cluster, BUILD_LEVEL);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_new_cluster_rises_without_a_node_that_never_joined() {
    let mut cluster = Deployment::new(Setup::new(3));
    cluster.set_all(super::first_boot::WAITS_FOR_ALL, "false");
    cluster.set(1, HOLD, "5");
    cluster.start_each(&[0, 1]);
    wait_level(&mut cluster, 5);
    restart_holding(&mut cluster, 1, "");
    wait_level(&mut cluster, BUILD_LEVEL);
    cluster.start(2);
    wait_level(&mut cluster, BUILD_LEVEL);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_key_of_a_node_holds_the_level_while_that_node_is_down() {
    let mut cluster = Deployment::new(Setup::new(3));
    cluster.set(2, HOLD, "5");
    cluster.start_all();
    wait_level(&mut cluster, 5);
    cluster.stop_all();
    cluster.start_each(&[0, 1]);
    wait_level(&mut cluster, 5);
    wait_told(&mut cluster, &["replica 2 has yet to report"]);
}

#[test]
fn a_level_below_that_of_the_previous_release_cannot_be_held() {
    const KEY: &str = "IGGY_NODE_FEATURE_LEVEL_MAX";
    const STEP: &str = "all nodes on 0.8.0 first";
    let mut cluster = Deployment::new(Setup::new(1));
    let mut check = Command::new(program_under_test());
    check.args(["config", "check"]).env_clear();
    check.arg(cluster.folder().join("node-0.toml"));
    ends_with(0, check.env(KEY, "6"));
    assert_says(&ends_with(1, check.env(KEY, "5")), STEP);
    cluster.set(0, KEY, "5");
    cluster.start(0);
    assert_eq!(cluster.wait_exit(0).code(), Some(1));
    assert_says(&cluster.log(0), STEP);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn old_folders_keep_the_features_of_their_level_while_a_node_is_missing() {
    let mut site = Site::new(3);
    unpack("cluster-6acfdb75.tar.gz", &site.cluster);
    site.cluster.start_each(&[0, 1]);
    wait_level(&mut site.cluster, 4);
    site.renew_token();
    site.call("POST", "/streams", json!({ "name": STREAM }));
    // A cluster refuses this topic below level 3.
    site.post_topic(&json!({
        "name": "fixed", "partitions_count": 1, "partition_resize_policy": "fixed",
    }));
}

#[test]
fn a_single_node_has_a_level_and_refuses_a_folder_of_a_later_one() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set(0, HOLD, "5");
    cluster.start(0);
    wait_level(&mut cluster, 5);
    restart_holding(&mut cluster, 0, "");
    wait_level(&mut cluster, BUILD_LEVEL);
    cluster.stop_all();

    let json = r#"{"level":200}"#;
    let record = format!("{:016x}\n{json}", biplane_wire::xxh3(json.as_bytes()));
    fs::write(cluster.data(0).join("roster.level"), record).unwrap();
    cluster.start(0);
    assert_eq!(cluster.wait_exit(0).code(), Some(1));
    assert_says(&cluster.log(0), "the folder is at feature level 200");
    assert_says(&cluster.log(0), "What to do: keep the folder");
    let told = ends_with(1, &mut program("verify", &cluster.data(0)));
    assert_says(&told, "the folder is at feature level 200");
}

/// Puts one node after the other on `program`, and kills all while their builds differ.
fn roll(scenario: &mut Scenario, expiring: &mut Expiring, program: &Path) {
    let first = scenario.target();
    let nodes = scenario.cluster.all_from(first);
    let kills_after = nodes[scenario.variation.view_changes as usize % (nodes.len() - 1)];
    for node in nodes.iter().copied() {
        scenario.cluster.stop(&[node]);
        expiring.advance(&mut scenario.cluster);
        scenario.cluster.install(node, program);
        scenario.cluster.start(node);
        scenario.cluster.wait_status(node);
        if node == kills_after {
            kill_together(scenario, &nodes);
            scenario.cluster.start_all();
            scenario.wait_served();
            scenario.cluster.wait_status(node);
            scenario.assert_loss_reported();
        }
    }
    expiring.wait_only_unread(&mut scenario.cluster);
}

fn go_forth_back_and_forth(variation: Variation) {
    let old = old_program();
    let new = program_under_test();
    let mut cluster = Deployment::new(Setup {
        program: old.clone(),
        ..variation.setup()
    });
    cluster.set_all(CLEANER.0, CLEANER.1);
    let mut scenario = Scenario::start_on(cluster, variation);
    let mut expiring = Expiring::create(&mut scenario.cluster);

    for program in [&new, &old, &new] {
        roll(&mut scenario, &mut expiring, program);
        wait_level(&mut scenario.cluster, BUILD_LEVEL);
    }
    scenario.finish();
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn an_upgrade_goes_back_and_forward_again() {
    runner::run(
        "an_upgrade_goes_back",
        Varies::UnderLoad,
        go_forth_back_and_forth,
    );
}
