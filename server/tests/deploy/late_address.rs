//! A start before the host has the node's address, and what a start logs about its data folder.

use std::time::{Duration, Instant};

use biplane_server::config::ConfigDuration;

use super::deploy;
use crate::support::deployment::{Deployment, Setup};

const VARIABLE: &str = "BIPLANE_BIND_TIMEOUT";
/// An address for documentation, which no host has. The node only tries to bind it.
const MISSING: &str = "192.0.2.1";

fn unit_setting(name: &str) -> String {
    let unit = deploy("biplane@.service");
    let value = unit.lines().find_map(|line| line.strip_prefix(name));
    value.expect(name).to_owned()
}

fn unit_duration(name: &str) -> Duration {
    let text = unit_setting(name).replace("min", "m");
    ConfigDuration::parse(&text).unwrap().0
}

/// A cluster of one node whose roster has the missing address.
fn without_its_address(timeout: &str) -> Deployment {
    let mut node = Deployment::new(Setup {
        always_clustered: true,
        ..Setup::new(1)
    });
    node.edit_configs(|text| text.replace("ip = \"127.0.0.1\"", &format!("ip = \"{MISSING}\"")));
    node.set(0, VARIABLE, timeout);
    node.set(0, "IGGY_NODE_INSECURE_NETWORK", "true");
    node
}

fn wait_logged(node: &mut Deployment, words: &str) -> String {
    node.wait(words, |node| {
        let log = node.log(0);
        let line = log.lines().find(|line| line.contains(words));
        line.map(str::to_owned).ok_or(log.clone())
    })
}

#[test]
fn only_starts_that_wait_for_an_address_stay_below_the_limit_of_the_unit() {
    let timeout = unit_duration(&format!("Environment={VARIABLE}="));
    let pause = unit_duration("RestartSec=");
    let interval = unit_duration("StartLimitIntervalSec=");
    let burst: u32 = unit_setting("StartLimitBurst=").parse().unwrap();
    assert!((timeout + pause) * (burst - 1) > interval);
    assert!(pause * burst * 2 < interval);
    assert!(timeout < unit_duration("TimeoutStartSec="));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_start_waits_for_its_address_and_then_names_the_key_for_a_public_one() {
    let node = &mut without_its_address("1s");
    let began = Instant::now();
    node.start(0);
    assert_eq!(node.wait_exit(0).code(), Some(1));
    assert!(began.elapsed() >= Duration::from_secs(1));
    let log = node.log(0);
    assert!(log.contains("waiting for it"), "{log}");
    assert!(log.contains("cluster.replica_bind_ip"), "{log}");

    node.set(0, VARIABLE, "1h");
    node.set(0, "IGGY_CLUSTER_REPLICA_BIND_IP", "127.0.0.1");
    node.start(0);
    node.wait_ready(0);
}

#[test]
fn the_wait_delays_neither_a_stop_nor_another_error() {
    let node = &mut without_its_address("1h");
    node.start(0);
    assert!(wait_logged(node, "waiting for it").contains(MISSING));
    node.stop(&[0]);
    node.set(0, "IGGY_CLUSTER_HEARTBEAT_TIMEOUT", "soon");
    node.start(0);
    assert_eq!(node.wait_exit(0).code(), Some(1));
}

#[test]
fn the_log_names_the_data_folder_and_whether_it_is_new() {
    let node = &mut Deployment::new(Setup::new(1));
    node.set(0, "IGGY_DISPLAY_CONFIG", "1");
    for words in ["a new data folder", "an existing data folder"] {
        node.start_with(0, &[]);
        node.wait_ready(0);
        let folder = node.data(0).canonicalize().unwrap();
        let line = wait_logged(node, words);
        assert!(line.contains(folder.to_str().unwrap()), "{line}");
        node.stop(&[0]);
    }
    let log = node.log(0);
    assert_eq!(log.matches("a new data folder").count(), 1, "{log}");
    assert!(!log.contains("local_data"), "{log}");
}
