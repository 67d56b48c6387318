//! `biplane topic`.

use super::site::{Site, assert_fails, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::wait_until;
use crate::support::{ensure, unwrapped};

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_topic_is_created_altered_and_deleted_with_values_as_typed() {
    let site = Site::start(1);
    let create =
        "topic create s t --partitions 2 --retention 7d --max-size 10gb --durability persisted";
    let topic = site.json(create);
    assert_eq!(topic["message_expiry"], 7 * 86_400_000_000_u64);
    assert_eq!(topic["max_topic_size"], 10_000_000_000_u64);
    assert_eq!(topic["options"]["durability"]["value"], "persisted");
    assert_fails(site.output(create), 1, "exists already");
    assert_eq!(
        site.json("topic create s t --if-not-exists")["partitions_count"],
        2
    );
    let small = site.json("topic create s small --max-size 100MB --option primaries=spread");
    assert_eq!(
        small["options"]["segment_size"]["value"],
        (23 << 20).to_string()
    );
    for (words, code, reason) in [
        ("create s u --retention 7", 2, "--retention"),
        ("create s u --retention 1M", 2, "minutes or months"),
        ("create s u --option durabilty=persisted", 2, "the keys are"),
        (
            "create s u --option durability=always",
            2,
            "replicated, or persisted",
        ),
        ("create s u --max-size 1kB", 1, "at least 1 MiB"),
        ("create s 2026", 1, "as an id"),
        ("alter s t", 1, "say what to change"),
        ("alter s t --max-size 5kB", 1, "at least 1 MiB"),
        ("alter s t --retention 1h", 1, "pass --yes"),
        ("alter s t --partitions 1", 1, "pass --yes"),
        ("delete s t", 1, "pass --yes"),
        ("describe s u", 1, "there is no topic \"u\" in stream \"s\""),
    ] {
        assert_fails(site.output(&format!("topic {words}")), code, reason);
    }

    site.produce("s t --partition 0", "a\nb\n");
    site.run("topic alter s t --retention forever --partitions 3 --yes");
    site.run("topic alter s t --name u");
    site.run("topic alter s u --partitions 1 --yes");
    let shown = site.run("topic describe s u");
    let shown = shown.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in [
        "messages 2",
        "retention forever",
        "max size 9.3 GiB",
        "durability persisted",
    ] {
        assert!(shown.contains(part), "{shown}");
    }
    assert_eq!(site.json("topic describe s u")["partitions_count"], 1);

    let delete = site.command("topic delete s u");
    assert!(!site.on_terminal(&delete, "with 2 messages? [y/N]", "\n").0);
    assert!(site.on_terminal(&delete, "[y/N]", "y\n").0);
    assert_fails(site.output("consume s u"), 1, "there is no topic");
    assert_eq!(site.json("topic delete s small --yes")["deleted"], true);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_limit_below_the_segment_size_is_accepted_and_kept() {
    let sections = "[data_maintenance.messages]\ninterval = \"1s\"\n";
    let mut site = Site::of(Deployment::new(Setup {
        sections: sections.to_owned(),
        ..Setup::new(1)
    }));
    site.run("topic create s born --max-size 2MiB --segment-size 1GiB");
    site.run("topic create s t");
    site.run("topic alter s t --max-size 2MiB --yes");
    site.produce(
        "s t --batch 1",
        format!("{}\n", "x".repeat(1 << 20)).repeat(8),
    );
    site.cluster.wait("retention", |cluster| {
        let topic = cluster.get_as_root(0, "/streams/s/topics/t")?.json();
        ensure(
            matches!(topic["messages_count"].as_u64(), Some(2..=6)),
            topic.to_string(),
        )
    });
}

#[test]
fn an_existing_topic_is_compared_with_the_given_values() {
    let site = Site::start(1);
    let same = "--partitions 2 --retention 7d --max-size 10GB --option primaries=spread";
    site.run(&format!("topic create s t {same}"));
    let warnings = |flags: &str| {
        let output = site.output(&format!("topic create s t --if-not-exists {flags}"));
        let told = String::from_utf8(output.stderr.clone()).unwrap();
        assert!(printed(output).contains("exists"));
        told
    };
    for flags in [same, "--option message_expiry=168h --durability persisted"] {
        assert_eq!(warnings(flags), "");
    }
    let told =
        warnings("--partitions 3 --retention forever --max-size 8MiB --durability replicated");
    for part in [
        "it has 2 partitions, not 3",
        "retention is 7d, not forever",
        "max size is 9.3 GiB, not 8.0 MiB",
        "durability is persisted, not replicated",
    ] {
        assert!(told.contains(part), "{told}");
    }
    assert_eq!(told.lines().count(), 4, "{told}");
    assert!(warnings("--max-size 10.001GB").contains("10000000000 bytes"));
    assert!(warnings("--segment-size 2MiB").contains("segment size is 1.0 GiB, not 2.0 MiB"));
}

#[test]
fn an_existing_topic_with_weaker_durability_is_a_failure() {
    let site = Site::start(1);
    let offsets = "--option consumer_offset_durability=persisted";
    site.run("topic create s memory --durability replicated");
    site.run("topic create s disk");
    let create = |words: &str| site.output(&format!("topic create s {words} --if-not-exists"));
    for flags in [
        "--durability persisted",
        "--option durability=persisted",
        offsets,
    ] {
        assert_fails(
            create(&format!("memory {flags}")),
            1,
            "durability is not persisted",
        );
        printed(create(&format!("disk {flags}")));
    }
    printed(create("memory"));
}

#[test]
fn a_lower_size_limit_promises_only_what_whole_segments_allow() {
    let site = Site::start(1);
    site.run("topic create s one");
    site.run("topic create s many --segment-size 1MiB --option messages_required_to_save=1");
    for topic in ["one", "many"] {
        let lines = format!("{}\n", "x".repeat(1 << 20)).repeat(3);
        site.produce(&format!("s {topic} --batch 1"), lines);
    }
    let alter = |topic: &str| site.output(&format!("topic alter s {topic} --max-size 2MiB"));
    assert_fails(alter("one"), 1, "delete nothing until 2.0 MiB more arrive");
    assert_fails(alter("one"), 1, "set --retention");
    wait_until("several segments", LIMIT, || {
        let told = text(&alter("many"));
        let is_bounded = told.contains("delete up to 1.0 MiB beyond the 2.0 MiB");
        ensure(is_bounded, told)
    });
}

#[test]
fn sizes_have_one_spelling_and_are_numbers_in_json() {
    let site = Site::start(1);
    site.run("topic create s t --max-size 10GB");
    site.produce("s t --raw", vec![b'x'; 1_234_567]);
    let bytes = site.json("topic list")["topics"][0]["bytes"].clone();
    let topic = site.json("topic describe s t");
    assert!(topic["size"].is_string(), "{topic}");
    assert_eq!(topic["size_bytes"], bytes);
    assert_eq!(topic["partitions"][0]["size_bytes"], bytes);
    assert_eq!(topic["segment_size_bytes"], 1 << 30);
    for words in ["topic describe s t", "topic list", "stream list"] {
        let shown = site.run(words);
        assert!(shown.contains(" 1.2 MiB"), "{shown}");
        assert!(
            !["KB", "MB", "GB"].iter().any(|unit| shown.contains(unit)),
            "{shown}"
        );
    }
    let status: serde_json::Value =
        serde_json::from_slice(&site.output("status --json").stdout).unwrap();
    let node = &status["nodes"][0];
    let free = node["disk_free_bytes"].as_u64().unwrap();
    assert!(node["disk"][0].is_string() && Some(free) <= node["disk_total_bytes"].as_u64());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_group_holds_the_partitions_in_which_it_has_no_offset_and_is_named_for_it() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 2");
    site.produce("s t --partition 0", "read\n");
    site.run("consume s t --group billing --count 1");
    site.produce("s t --partition 1", "unread\n".repeat(100));
    site.run("topic alter s t --retention 1s --yes");
    wait_until("a warning that names the group", LIMIT, || {
        let told = unwrapped(&text(&site.output("status")));
        let is_named = told.contains("consumer group \"billing\" keeps");
        ensure(is_named, told)
    });
    let lag = site.json("lag");
    assert!(
        lag["consumers"][0]["held_bytes"].as_u64() > Some(0),
        "{lag}"
    );
}
