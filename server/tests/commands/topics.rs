//! `biplane topic`.

use super::site::{Site, assert_fails};
use crate::support::deployment::{Deployment, Setup};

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
    site.run("topic alter s t --retention forever --partitions 3");
    site.run("topic alter s t --name u");
    site.run("topic alter s u --partitions 1 --yes");
    let shown = site.run("topic describe s u");
    let shown = shown.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in [
        "messages 2",
        "retention forever",
        "max size 10GB",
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
        matches!(topic["messages_count"].as_u64(), Some(2..=6))
            .then_some(())
            .ok_or(topic.to_string())
    });
}
