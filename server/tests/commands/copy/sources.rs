//! Copies from a backup, from a server of protocol 0.11, and from a source with retention.

use std::fs;

use super::refusals::assert_refused;
use super::scene::{
    REPLICATED, assert_copied, consumers, copy, messages, pins, position, record, send,
    send_to_all, site_with, skip_offsets,
};
use crate::backup::mock_s3::MockS3;
use crate::backup::site::{files, flip, listed, succeeds};
use crate::commands::site::{Site, assert_fails, numbers, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::{ensure, wait_until};

const KEYS: [&str; 2] = [
    "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=",
    "ZmVkY2JhOTg3NjU0MzIxMGZlZGNiYTk4NzY1NDMyMTA=",
];
pub(super) const QUICK_RETENTION: &str = "[data_maintenance.messages]\ninterval = \"200ms\"";

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_after_a_mistake_names_the_generation_before_it() {
    for mistake in ["topic purge s t --yes", "topic delete s t --yes"] {
        let site = Site::start(1);
        site.run("topic create s t");
        send_to_all(&site, "t", 1, 0..10);
        site.run("consume s t --group g --count 6");
        let folder = site.cluster.folder().join("backup");
        let backup = format!("backup {}", folder.display());
        site.run(&backup);
        site.run(mistake);
        site.run(&backup);

        let generations = listed(&mut site.command(&backup));
        let option = format!("--generation {}", generations.iter().min().unwrap());
        let restore = format!("topic copy s t --from-backup {}", folder.display());
        let refused = site.command(&restore).output().unwrap();
        assert_eq!(refused.status.code(), Some(1));
        assert!(text(&refused).contains(&option), "{}", text(&refused));
        site.run(&format!("{restore} {option}"));
        assert_eq!(site.run("consume s t --group g").lines().count(), 4);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_topic_is_restored_from_a_backup_and_continued_from_its_cluster() {
    let (old, new, s3) = (Site::start(1), Site::start(1), MockS3::start());
    old.run("topic create s t --partitions 3 --retention 9d --durability persisted");
    old.run("topic create s other");
    send_to_all(&old, "t", 2, 0..10);
    let folder = old.cluster.folder().join("backup");
    let backup = format!("backup {} --keep 2", folder.display());
    old.run(&backup);
    let first = messages(&old, "s/t");
    // More than one chunk, and more than one batch.
    old.produce(
        "s t --partition 1",
        format!("{}\n", "x".repeat(999)).repeat(10_000),
    );
    old.run("consume s t --group g --count 1");
    old.run("group seek s t g --to 4 --partition 0,1 --yes");
    send_to_all(&old, "t", 2, 10..20);
    // The latest generation has plain and compressed files.
    old.run(&format!("{backup} --compress"));

    let restore = |words: &str| {
        new.command(&format!(
            "topic copy {words} --from-backup {}",
            folder.display()
        ))
    };
    let generations = listed(&mut old.command(&format!("backup {}", folder.display())));
    let earlier = format!("s t --generation {}", generations.iter().min().unwrap());
    succeeds(&mut restore(&earlier));
    assert_eq!(messages(&new, "s/t"), first);
    assert_eq!(
        record(&new, "s/t")["options"],
        record(&old, "s/t")["options"]
    );
    succeeds(&mut restore("s t"));
    assert_copied((&old, "s/t"), (&new, "s/t"));
    assert_eq!([0, 1].map(|id| position(&new, "s/t", "g", id)), [4, 4]);
    assert_refused(&[&new], restore(&earlier), 3, "an older backup");
    assert_refused(&[&new], restore("s none"), 1, "there is no topic");
    send_to_all(&old, "t", 3, 20..25);
    assert!(succeeds(&mut copy(&old, &new, "s t")).contains("Copied 15 messages"));
    assert_copied((&old, "s/t"), (&new, "s/t"));

    // A topic that was purged by mistake gets its messages back from a bucket.
    succeeds(&mut s3.serves(old.command("backup s3://bucket/prod")));
    old.run("topic purge s t --yes");
    succeeds(&mut s3.serves(old.command("topic copy s t --from-backup s3://bucket/prod")));
    assert_copied((&old, "s/t"), (&new, "s/t"));

    let chunks = files(&folder)
        .into_keys()
        .filter(|it| it.extension().is_some_and(|it| it == "batches"));
    flip(&folder.join(chunks.max().unwrap()), 300);
    assert_refused(
        &[&new],
        restore("s t s damaged"),
        1,
        "checksum does not match",
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_encrypted_backup_needs_all_its_keys_and_arrives_as_plaintext() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("IGGY_ENCRYPTION_ENABLED", "true");
    cluster.set_all("IGGY_ENCRYPTION_KEY", KEYS[0]);
    let (mut old, new) = (Site::of(cluster), Site::start(1));
    old.run("topic create s t");
    send(&old, "t", 0, 0..10, 1);
    old.cluster.stop_all();
    old.cluster.set_all("IGGY_ENCRYPTION_KEY", KEYS[1]);
    old.cluster
        .set_all("IGGY_ENCRYPTION_PREVIOUS_KEYS", &format!("[{:?}]", KEYS[0]));
    old.cluster.start_all();
    old.cluster.wait_all_ready();
    send(&old, "t", 0, 10..20, 1);
    let (folder, config) = (
        old.cluster.folder().join("backup"),
        old.cluster.folder().join("keys.toml"),
    );
    old.run(&format!("backup {}", folder.display()));
    let restore = || {
        new.command(&format!(
            "topic copy s t --from-backup {}",
            folder.display()
        ))
    };
    assert_refused(&[&new], restore(), 1, "fingerprints are missing");
    let mut with_one_key = restore();
    with_one_key
        .env("IGGY_ENCRYPTION_ENABLED", "true")
        .env("IGGY_ENCRYPTION_KEY", KEYS[1]);
    assert_refused(&[&new], with_one_key, 1, "fingerprints are missing");

    let [previous, key] = KEYS;
    let keys =
        format!("[encryption]\nenabled = true\nkey = {key:?}\nprevious_keys = [{previous:?}]\n");
    fs::write(&config, keys).unwrap();
    let mut with_keys = restore();
    with_keys.arg("--config").arg(config);
    assert!(succeeds(&mut with_keys).contains("as plaintext"));
    assert_copied((&old, "s/t"), (&new, "s/t"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_server_of_protocol_0_11_is_copied_with_its_groups() {
    // Apache Iggy 0.9 has no other port that the copy could use.
    let [old, new] = [1, 1].map(Site::start);
    old.run("topic create s t --partitions 2 --retention 9d --durability persisted");
    send(&old, "t", 1, 0..3000, 1);
    old.run("consume s t --group g --count 7");
    let command = || {
        let mut command = new.command(&format!(
            "topic copy 0 t --from-iggy {}",
            old.cluster.address(0)
        ));
        command.env_remove("BIPLANE_FROM_TOKEN");
        command
            .env("BIPLANE_FROM_USERNAME", "iggy")
            .env("BIPLANE_FROM_PASSWORD", "iggy");
        command
    };
    succeeds(&mut command());
    send_to_all(&old, "t", 2, 3000..3005);
    assert!(succeeds(&mut command()).contains("Copied 10 messages"));
    assert_copied((&old, "s/t"), (&new, "s/t"));
    assert_eq!(
        record(&new, "s/t")["options"],
        record(&old, "s/t")["options"]
    );
    assert_eq!(consumers(&new, "s/t")["g"], consumers(&old, "s/t")["g"]);
    assert_eq!(pins(&old, "s/t"), 0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn batches_fit_the_requests_of_the_target() {
    let (old, new) = (
        Site::start(1),
        site_with("[message_bus]\nmax_message_size = \"1 MiB\""),
    );
    old.produce(
        "s t --create",
        format!("{}\n", "x".repeat(999)).repeat(3000),
    );
    succeeds(&mut copy(&old, &new, "s t"));
    assert_copied((&old, "s/t"), (&new, "s/t"));
    old.produce("s t", "x".repeat(2 << 20));
    let output = copy(&old, &new, "s t").output().unwrap();
    assert_fails(output, 1, "offset 3000 of partition 0");
}

/// Lets retention delete all messages of a topic of the stream `s`.
pub(super) fn expire(site: &Site, topic: &str, flags: &str) {
    site.run(&format!(
        "topic alter s {topic} --retention 1s --yes{flags}"
    ));
    wait_until("the expiry", LIMIT, || {
        let record = record(site, &format!("s/{topic}"));
        ensure(record["messages_count"] == 0, record.to_string())
    });
    site.run(&format!("topic alter s {topic} --retention forever --yes"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_stops_where_its_source_has_skipped_messages() {
    let site = site_with(QUICK_RETENTION);
    site.produce("s t --create", numbers(0..5));
    let mut following = super::following::start(&mut site.command("topic copy s t s u --follow"));
    following.terminate();
    assert!(
        following
            .told()
            .contains("biplane release s t --consumer 314159")
    );
    assert_eq!(pins(&site, "s/t"), 1);

    // The offset of the interrupted copy keeps the new messages, unless retention is strict.
    site.produce("s t", numbers(5..10));
    site.run("topic alter s t --retention 1s --yes");
    wait_until("the kept messages", LIMIT, || {
        let lag = site.json("lag s t");
        ensure(
            lag["consumers"][0]["held_bytes"].as_u64() > Some(0),
            lag.to_string(),
        )
    });
    expire(&site, "t", " --retention-mode strict");
    let refused = || {
        assert_refused(
            &[&site],
            site.command("topic copy s t s u"),
            3,
            "offsets 5 to 9",
        )
    };
    refused();
    site.produce("s t", numbers(10..12));
    refused();
    let result = site.json("topic copy s t s u --accept-missing");
    assert_eq!(
        [&result["missing_offsets"], &result["shifted_partitions"]],
        [5, 1]
    );
    assert_eq!(
        site.run("consume s u"),
        [numbers(0..5), numbers(10..12)].concat()
    );
    assert_eq!(site.json("topic copy s t s u")["messages"], 0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn expired_messages_are_neither_missed_nor_copied_again() {
    let mut site = site_with(&format!("{REPLICATED}{QUICK_RETENTION}"));
    // A partition whose only message has expired reports offset 0, like a new one.
    site.run("topic create s t --partitions 3");
    send(&site, "t", 0, 0..1, 1);
    expire(&site, "t", "");
    send(&site, "t", 1, 0..1, 1);
    send(&site, "t", 2, 0..5, 1);
    let copied = |site: &Site| printed(site.output("topic copy s t s u"));
    assert!(copied(&site).starts_with("Copied 6 messages"));
    expire(&site, "u", "");
    assert!(copied(&site).starts_with("Copied 0 messages"));
    expire(&site, "t", "");
    assert!(copied(&site).starts_with("Copied 0 messages"));
    send_to_all(&site, "t", 3, 10..12);
    assert!(copied(&site).starts_with("Copied 6 messages"));
    assert_copied((&site, "s/t"), (&site, "s/u"));

    // The end of an emptied partition also counts skipped offsets, which must hide no message.
    send_to_all(&site, "t", 3, 12..14);
    skip_offsets(&mut site);
    expire(&site, "u", "");
    let output = site.output("topic copy s t s u");
    if output.status.success() {
        assert!(
            text(&output).contains("Copied 6 messages"),
            "{}",
            text(&output)
        );
    } else {
        assert_fails(output, 3, "emptied by retention");
    }
}
