//! The cluster converts old topics by itself, unless they or it have opted out.

use std::time::Duration;

use serde_json::json;

use super::TOPIC;
use crate::backup::site::{STREAM, Site, assert_says, ends_with, succeeds};
use crate::operations::upgrade::unpack;
use crate::support::dev_cluster::text;

const DELAY: &str = "IGGY_PARTITION_CONVERSION_DELAY";
const DEFAULT: &str = "IGGY_PARTITION_DEFAULT_DURABILITY";
const HOLD: &str = "BIPLANE_TEST_LEVEL_MAX";
const WARNING: &str = "conversion_scheduled";
/// Several times what a conversion with a delay of 1 s takes to begin.
const LONG_ENOUGH: Duration = Duration::from_secs(4);

/// Three nodes with the topics `old` and `kept`, which are `replicated` and have not opted out.
fn with_old_topics() -> Site {
    let mut site = Site::new(3);
    site.cluster.set_all(DEFAULT, "replicated");
    site.start();
    site.call("POST", "/streams", json!({ "name": STREAM }));
    for name in ["kept", "old"] {
        site.post_topic(&json!({ "name": name, "partitions_count": 2 }));
        site.send((name, 0), 3, 100);
    }
    site
}

fn restart_with(site: &mut Site, settings: &[(&str, &str)]) {
    site.cluster.stop_all();
    for (variable, value) in settings {
        site.cluster.set_all(variable, value);
    }
    site.start();
}

/// Waits until the status announces the conversion of exactly these topics.
fn wait_announced(site: &mut Site, topics: &str) -> String {
    let announcement = format!("convert to persisted: {topics} ({WARNING})");
    site.cluster.wait("the announcement", |cluster| {
        let told = text(&cluster.status(0));
        let told = Vec::from_iter(told.split_whitespace()).join(" ");
        told.contains(&announcement)
            .then(|| told.clone())
            .ok_or(told)
    })
}

fn assert_nothing_converts(site: &mut Site) {
    std::thread::sleep(LONG_ENOUGH);
    assert_eq!(site.durability("old"), "replicated");
    let told = text(&site.cluster.status(0));
    assert!(!told.contains(WARNING), "{told}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn old_topics_convert_after_an_announcement_unless_they_opt_out() {
    let mut site = with_old_topics();
    restart_with(&mut site, &[(DEFAULT, "persisted")]);
    let told = wait_announced(&mut site, r#""shop/kept", "shop/old""#);
    assert_says(&told, "from 20");
    assert_says(&told, "biplane topic alter --durability replicated");
    assert_says(&site.cluster.log(0), "shop/old");
    succeeds(&mut site.command("topic alter shop kept --durability replicated"));
    wait_announced(&mut site, r#""shop/old""#);
    assert_eq!(site.durability("old"), "replicated");
    let primary = site.cluster.primary();
    let before = site.data(primary);

    restart_with(&mut site, &[(DELAY, "1s")]);
    site.wait_persisted("old");
    std::thread::sleep(LONG_ENOUGH);
    assert_eq!(site.durability("kept"), "replicated");
    assert!(!text(&site.cluster.status(0)).contains(WARNING));
    site.assert_data(&before);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_node_that_opts_out_stops_automatic_conversion_but_no_request() {
    let mut site = with_old_topics();
    site.cluster.stop_all();
    site.cluster.set_all(DELAY, "1s");
    (0..2).for_each(|node| site.cluster.set(node, DEFAULT, "persisted"));
    site.start();
    assert_nothing_converts(&mut site);
    succeeds(&mut site.conversion_command("old"));
    assert_eq!(site.durability("kept"), "replicated");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nothing_converts_while_the_level_is_held() {
    let mut site = Site::new(3);
    unpack("cluster-630f348e.tar.gz", &site.cluster);
    site.cluster.set_all(DELAY, "1s");
    site.cluster.set(2, HOLD, "5");
    site.start();
    site.rename_old_stream();
    let reason = "a conversion needs feature level 6, and the cluster is at level 5; replica 2 \
                  holds it with node.feature_level_max";
    assert_says(&ends_with(1, &mut site.conversion_command(TOPIC)), reason);
    let file = site.path("state.toml");
    let wanted = format!("[streams.{STREAM}.topics.{TOPIC}]\ndurability = \"persisted\"");
    std::fs::write(&file, wanted).unwrap();
    assert_says(&ends_with(1, site.command("apply --yes").arg(file)), reason);
    std::thread::sleep(LONG_ENOUGH);
    assert_eq!(site.durability(TOPIC), "replicated");

    restart_with(&mut site, &[(HOLD, "")]);
    site.wait_persisted(TOPIC);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_topics_of_an_old_backup_convert_after_a_restore() {
    let source = Site::new(1);
    unpack("backup-630f348e.tar.gz", &source.cluster);
    for nodes in [1, 3] {
        let mut site = Site::restored(nodes, &source.path("backup"));
        site.rename_old_stream();
        let topics = r#""shop/replicated", "shop/purged-replicated", "shop/expired""#;
        wait_announced(&mut site, topics);
        let primary = site.cluster.primary();
        let before = site.data(primary);
        restart_with(&mut site, &[(DELAY, "1s")]);
        for topic in [TOPIC, "purged-replicated", "expired"] {
            site.wait_persisted(topic);
        }
        site.assert_data(&before);
        site.send_to_all(1, 100);
    }
}
