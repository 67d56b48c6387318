//! How the commands and the protocols request a conversion to `persisted`, and show it.

use iggy::prelude::{TopicClient as _, TopicUpdateOptions};
use serde_json::{Value, json};

use super::site::{Site, assert_fails, printed};
use crate::support::background::Background;
use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::text;
use crate::support::sdk::{connect, named};

const CONVERT: &str = "topic alter s t --durability persisted";
const KEEP: &str = "topic alter s t --durability replicated";

/// With the topic `s/t` of three partitions, which is `replicated` and has not opted out.
fn with_old_topic(nodes: usize) -> Site {
    let mut cluster = Deployment::new(Setup::new(nodes));
    cluster.set_all("IGGY_PARTITION_DEFAULT_DURABILITY", "replicated");
    let site = Site::of(cluster);
    site.run("topic create s t --partitions 3");
    site.produce("s t", "1\n2\n");
    site
}

fn option(site: &Site, topic: &str, key: &str) -> Value {
    site.json(&format!("topic describe s {topic}"))["options"][key]["value"].take()
}

fn file(durability: &str) -> String {
    format!("[streams.s.topics.t]\ndurability = {durability:?}")
}

#[test]
fn alter_opts_out_or_converts_after_asking() {
    let site = with_old_topic(1);
    assert_fails(site.output(CONVERT), 1, "pass --yes to convert");
    site.run(KEEP);
    assert_eq!(option(&site, "t", "accept_loss_on_crash"), "true");
    assert_eq!(option(&site, "t", "durability"), "replicated");

    let altered = site.json(&format!("{CONVERT} --yes --name u --retention 7d"));
    assert_eq!(altered["options"]["durability"]["value"], "persisted");
    assert_eq!(altered["options"].get("conversion"), None);
    site.run("topic alter s u --name t");
    // Nothing is left to agree to.
    site.run(CONVERT);
    assert_fails(
        site.output(&format!("{KEEP} --name u")),
        1,
        "biplane topic copy",
    );
    assert_eq!(option(&site, "t", "accept_loss_on_crash"), "false");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn apply_changes_only_a_durability_that_is_stated() {
    let site = with_old_topic(1);
    assert_eq!(site.plan("[streams.s.topics.t]")["changes"], json!([]));
    assert!(!site.run("export").contains("durability"));
    printed(site.apply(file("replicated"), ""));
    assert_eq!(site.plan(file("replicated"))["changes"], json!([]));
    assert!(site.run("export").contains("durability = \"replicated\""));

    assert_fails(site.apply(file("persisted"), ""), 1, "cannot be undone");
    printed(site.apply(file("persisted"), "--yes"));
    assert_eq!(option(&site, "t", "durability"), "persisted");
    let exported = site.run("export");
    assert!(exported.contains("durability = \"persisted\"") && !exported.contains("conversion"));
    for file in [&exported, "[streams.s.topics.t]"] {
        assert_eq!(site.plan(file)["changes"], json!([]));
    }
    assert_fails(
        site.apply(file("replicated"), "--yes"),
        1,
        "biplane topic copy",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_official_client_of_0_11_converts_a_topic() {
    let site = with_old_topic(1);
    let client = connect(site.cluster.address(0)).await.unwrap();
    let update = async |durability: &str| {
        let mut options = TopicUpdateOptions::default();
        options.raw.insert("durability".into(), durability.into());
        let (stream, topic) = (named("s"), named("t"));
        let updated = client.update_topic(&stream, &topic, "t", &options).await;
        updated.map_err(|error| error.as_code())
    };
    assert_eq!(update("persisted").await, Ok(()));
    assert_eq!(update("replicated").await, Err(4042));
    site.run(CONVERT);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn commands_show_a_conversion_and_wait_for_it_through_a_failover() {
    let mut site = with_old_topic(3);
    let manager = site.secret("user create manager --manage s --with-token");
    let primary = site.cluster.primary();
    let (absent, third) = ((primary + 1) % 3, (primary + 2) % 3);
    site.cluster.stop(&[absent]);
    site.address = site.http(primary);
    let mut first = Background::start(&mut site.command(&format!("{CONVERT} --yes")));
    first.wait_for(&format!("waiting for replica {absent}"), 1);
    first.wait_for("0 of 3", 1);
    assert!(
        site.run("topic describe s t")
            .contains("converting, 0 of 3 partitions")
    );
    let status = text(&site.output("status"));
    assert!(
        status.contains("converting 1 topic to persisted: 0 of 3 partitions"),
        "{status}"
    );
    assert_fails(site.output(KEEP), 1, "is converting");
    assert_fails(site.apply(file("replicated"), ""), 1, "is converting");
    let exported = site.run("export");
    assert!(!exported.contains("conversion") && !exported.contains("durability"));
    assert_eq!(site.plan(&exported)["changes"], json!([]));
    let copied = site.output("topic copy s t s copy");
    assert!(!text(&copied).contains("conversion"), "{}", text(&copied));
    printed(copied);
    assert_eq!(option(&site, "copy", "conversion"), Value::Null);

    // Repeats need no consent, and neither needs the right to read the status.
    let described = site.run(&format!("topic describe s t --token={manager}"));
    assert!(described.contains("converting\n"), "{described}");
    let mut second = Background::start(&mut site.command(&format!("{CONVERT} --token={manager}")));
    let mut third_run = Background::start(&mut site.apply_command(file("persisted"), ""));
    second.wait_for("is converting", 1);
    third_run.wait_for("is converting", 1);
    site.cluster.kill(&[primary]);
    first.wait_for("waiting for the cluster", 1);
    site.cluster.start(absent);
    site.cluster.primary_among(&[absent, third]);
    assert_eq!(first.exit(), None);
    site.cluster.start(primary);
    for command in [first, second, third_run] {
        command.ends_with(0);
    }
    assert_eq!(option(&site, "t", "durability"), "persisted");
}
