//! A purge keeps the numbering for consumers, and a purged topic can be restored from a backup.

use std::ops::Range;

use futures::StreamExt as _;
use iggy::prelude::*;
use serde_json::Value;

use super::site::{Site, numbers};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::{ensure, sdk, wait_until};

/// Starts a single node, and waits for the feature level at which a purge keeps the numbering.
fn site() -> Site {
    let site = Site::of(Deployment::new(Setup {
        sections: "[data_maintenance.messages]\ninterval = \"200ms\"".to_owned(),
        ..Setup::new(1)
    }));
    wait_until("feature level 6", LIMIT, || {
        let status = site
            .call(0, site.token(), "GET /status", &Value::Null)
            .json();
        let level = &status["feature_level"];
        ensure(level["cluster"].as_u64() >= Some(6), level.to_string())
    });
    site
}

/// The payloads are the offsets.
async fn assert_reads(consumer: &mut IggyConsumer, offsets: Range<u64>) {
    for offset in offsets {
        let next = tokio::time::timeout(LIMIT, consumer.next()).await;
        let message = next.unwrap().unwrap().unwrap().message;
        assert_eq!(message.payload, offset.to_string());
        assert_eq!(message.header.offset, offset);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_official_consumer_with_its_defaults_reads_all_that_follows_a_purge() {
    let site = site();
    site.produce("s t --create", numbers(0..60));
    let client = sdk::connect(site.cluster.address(0)).await.unwrap();
    let mut consumer = client.consumer_group("g", "s", "t").unwrap().build();
    consumer.init().await.unwrap();
    assert_reads(&mut consumer, 0..60).await;
    wait_until("the stored offset", LIMIT, || {
        let group = site.json("group describe s t g");
        ensure(group["lag"] == 0, group.to_string())
    });
    site.run("topic purge s t --yes");
    site.produce("s t", numbers(60..160));
    assert_reads(&mut consumer, 60..160).await;
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_purged_topic_that_had_a_group_is_restored_from_a_backup() {
    // An empty partition that ends at 1 reports the same as one that ends at 0.
    for (count, read) in [(10, 4), (1, 1)] {
        let site = site();
        let folder = site.cluster.folder().join("backup");
        site.produce("s t --create", numbers(0..count));
        site.run(&format!("consume s t --group g --count {read}"));
        site.run(&format!("backup {}", folder.display()));
        site.run("topic purge s t --yes");
        site.run(&format!(
            "topic copy s t --from-backup {}",
            folder.display()
        ));
        let standing = &site.json("group describe s t g")["partitions"][0];
        assert_eq!(standing["end_offset"], 2 * count);
        assert_eq!(standing["next_offset"], count + read);
        assert_eq!(site.run("consume s t --group g"), numbers(read..count));
        assert_eq!(site.run("consume s t --group new"), numbers(0..count));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn retention_waits_for_a_group_after_a_purge_too() {
    let site = site();
    site.run("topic create s unread --retention 1s");
    site.produce("s t --create", numbers(0..10));
    site.run("consume s t --group g");
    site.run("topic alter s t --retention 1s --yes");
    site.run("topic purge s t --yes");
    site.run("topic purge s t --yes");
    for topic in ["t", "unread", "unread"] {
        site.produce(&format!("s {topic}"), numbers(0..100));
        wait_until("the expiry", LIMIT, || {
            let left = site.run("consume s unread");
            ensure(left.is_empty(), left)
        });
    }
    assert_eq!(site.run("consume s t --group g"), numbers(0..100));
}
