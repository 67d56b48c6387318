//! What a restored cluster holds, and that it works like any other.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use biplane_wire::Operation;
use iggy::prelude::{Consumer, ConsumerGroupClient, ConsumerOffsetClient};
use serde_json::json;
use tokio::runtime::Runtime;

use super::site::{Content, RESTORED, STREAM, Site, TOPICS, messages, program, succeeds};
use crate::support::deployment::LIMIT;
use crate::support::raw_client::{RawClient, send_body};
use crate::support::sdk::named;
use crate::support::{Credential, wait_until};

/// Asserts that `restored` is `original` with at least `acknowledged` messages in each partition 0.
fn assert_prefix(restored: &Content, original: &Content, acknowledged: [u64; 2]) {
    for (topic, acknowledged) in acknowledged.into_iter().enumerate() {
        let (kept, all) = (messages(restored, topic, 0), messages(original, topic, 0));
        assert!(kept.len() as u64 >= acknowledged, "{} messages", kept.len());
        assert!(all.starts_with(kept), "other messages in topic {topic}");
    }
    let rest = |content: &Content| {
        let mut rest = content.clone();
        rest.retain(|path, _| !path.contains("messages?partition_id=0"));
        rest
    };
    assert_eq!(rest(restored), rest(original));
}

/// Takes a backup while partition 0 of each topic is written to; what was acknowledged before.
fn back_up_under_load(site: &mut Site) -> [u64; 2] {
    let primary = site.cluster.primary();
    let (stop, counts) = (AtomicBool::new(false), [const { AtomicU64::new(0) }; 2]);
    let produce = |mut raw: RawClient, topic: usize| {
        let mut id = 1_000;
        while !stop.load(Ordering::Relaxed) {
            id += 1;
            raw.next_request();
            let body = send_body(STREAM, TOPICS[topic], 0, id, b"under load");
            match raw.write(Operation::SendMessages, &body) {
                Ok(_) => counts[topic].fetch_add(1, Ordering::Relaxed),
                Err(_) => return,
            };
            thread::sleep(std::time::Duration::from_millis(1));
        }
    };
    let clients = [site.cluster.raw(primary), site.cluster.raw(primary)];
    let mut backup = site.backup(&site.path("backup"));
    thread::scope(|scope| {
        for (topic, raw) in clients.into_iter().enumerate() {
            scope.spawn(move || produce(raw, topic));
        }
        let run = scope.spawn(|| {
            let acknowledged = wait_until("load", LIMIT, || {
                let counts = counts.each_ref().map(|it| it.load(Ordering::Relaxed));
                let has_begun = counts.iter().all(|count| *count >= 20);
                has_begun.then_some(counts).ok_or(format!("{counts:?}"))
            });
            succeeds(&mut backup);
            acknowledged
        });
        let acknowledged = run.join();
        stop.store(true, Ordering::Relaxed);
        acknowledged.expect("the backup succeeds")
    })
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_under_load_restores_into_one_three_and_five_nodes() {
    const EARLIER: u64 = 5;
    let mut site = Site::new(3);
    // The newest messages are in memory only.
    site.cluster.set_all("IGGY_PARTITION_FLUSH_DELAY", "10m");
    site.start();
    site.create_topics();
    site.call("POST", "/streams", json!({ "name": "gone" }));
    site.call("POST", "/streams", json!({ "name": "behind a hole" }));
    site.call("DELETE", "/streams/gone", json!({}));
    site.create_user("reader", |flag| flag.starts_with("read"));
    site.cluster.issue_access_token(0);
    site.send_to_all(EARLIER, 100);
    TOPICS.iter().for_each(|it| site.store_offset(it, 3));
    let acknowledged = back_up_under_load(&mut site).map(|count| count + EARLIER);
    let primary = site.cluster.primary();
    let (original, backup) = (site.content(primary), site.path("backup"));
    site.cluster.kill(&[0, 1, 2]);
    succeeds(&mut program("verify", &backup));

    let mut single = Site::restored(1, &backup);
    let restored = single.content(0);
    assert_prefix(&restored, &original, acknowledged);
    let address = single.cluster.address(0);
    RawClient::login_as(address, "reader", "secret").expect("the user's password");
    assert!(matches!(site.cluster.credential, Credential::Token(_)));
    RawClient::login_with(address, &site.cluster.credential).expect("the access token");
    assert_goes_on(&mut single, &restored);
    drop(single);

    for nodes in [3, 5] {
        let mut cluster = Site::restored(nodes, &backup);
        cluster.assert_holds(&restored);
        let losses = cluster.cluster.metric(0, "biplane_possible_losses_total");
        assert_eq!(losses, Ok(0.0));
        if nodes == 3 {
            assert_survives_failures(&mut cluster, &restored);
        } else {
            assert_goes_on(&mut cluster, &restored);
        }
    }
}

/// Writes to every partition, and checks that the offsets go on. Returns the content after that.
fn assert_goes_on(site: &mut Site, before: &Content) -> Content {
    let partitions = || (0..2).flat_map(|topic| (0..3).map(move |partition| (topic, partition)));
    for (topic, partition) in partitions() {
        site.send((TOPICS[topic], partition), 1, 10);
    }
    let node = site.cluster.running()[0];
    wait_until("the new messages", LIMIT, || {
        let after = site.content(node);
        for (topic, partition) in partitions() {
            let [old, new] = [before, &after].map(|it| messages(it, topic, partition));
            assert!(new.starts_with(old), "old messages of {topic}/{partition}");
            let first_new = new.get(old.len()).ok_or(format!("{topic}/{partition}"))?;
            let last = old.last().and_then(|it| it["header"]["offset"].as_u64());
            let next = last.map_or(RESTORED, |last| RESTORED.max(last + 1));
            assert_eq!(first_new["header"]["offset"], next);
        }
        Ok(after)
    })
}

/// A disk is lost before the first write, and then the primary.
fn assert_survives_failures(site: &mut Site, restored: &Content) {
    let wiped = (site.cluster.primary() + 1) % 3;
    site.cluster.kill(&[wiped]);
    site.cluster.wipe(wiped);
    site.cluster
        .start_with(wiped, &["--with-default-root-credentials"]);
    site.cluster.wait_all_ready();
    site.assert_holds(restored);

    let written = assert_goes_on(site, restored);
    let primary = site.cluster.primary();
    site.cluster.kill(&[primary]);
    assert_goes_on(site, &written);
    site.call("POST", "/streams", json!({ "name": "after the failover" }));

    // Two nodes of three are enough for a backup.
    let (again, primary) = (site.path("again"), site.cluster.primary());
    succeeds(&mut site.backup(&again));
    Site::restored(1, &again).assert_holds(&site.content(primary));
}

#[test]
fn a_consumer_group_keeps_its_offset_and_loses_its_members() {
    let mut site = Site::with_topics(1);
    site.send((TOPICS[1], 0), 5, 10);
    let (stream, topic, group) = (named(STREAM), named(TOPICS[1]), named("workers"));
    let (runtime, consumer) = (
        Runtime::new().expect("a runtime"),
        Consumer::group(group.clone()),
    );
    let mut member = site.cluster.application(0);
    let stored = runtime.block_on(member.call(async |client| {
        client
            .create_consumer_group(&stream, &topic, "workers")
            .await?;
        client.join_consumer_group(&stream, &topic, &group).await?;
        client
            .store_consumer_offset(&consumer, &stream, &topic, Some(0), 2)
            .await
    }));
    stored.expect("the member stores an offset");
    let target = format!(
        "/streams/{STREAM}/topics/{}/consumer-groups/workers",
        TOPICS[1]
    );
    assert_eq!(site.get(0, &target)["members_count"], 1);
    succeeds(&mut site.backup(&site.path("backup")));
    runtime.block_on(member.close());

    let mut restored = Site::restored(1, &site.path("backup"));
    assert_eq!(restored.get(0, &target)["members_count"], 0);
    let mut reader = restored.cluster.application(0);
    let offset = runtime.block_on(reader.call(async |client| {
        client
            .get_consumer_offset(&consumer, &stream, &topic, Some(0))
            .await
    }));
    assert_eq!(offset.map(|it| it.map(|it| it.stored_offset)), Ok(Some(2)));
    runtime.block_on(reader.close());
}
