//! Keys: `consume --key` and `--latest`, and a change of the partitions that moves keys.

use serde_json::json;

use super::site::{Site, assert_fails, numbers, printed};
use crate::support::dev_cluster::text;

fn sorted(lines: &str) -> String {
    let mut lines = Vec::from_iter(lines.lines());
    lines.sort_unstable();
    lines.join(" ")
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_key_and_the_last_message_of_each_key_are_found_in_any_partition() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 3");
    let send = |partition: u32, payloads: &str| {
        let line = |it: &str| {
            let line =
                json!({ "partition": partition, "key": it.split(',').next(), "payload": it });
            format!("{line}\n")
        };
        site.produce(
            "s t --from-json",
            String::from_iter(payloads.split(' ').map(line)),
        );
    };
    send(2, "ada,1 bob,1 adam,1 ada,2");
    site.produce("s t --partition 2", numbers(0..7));
    send(1, "eve,1 bob,2 bob,3");
    send(0, "ada,3 ada,4");
    send(2, "eve,2");
    for (flags, expected) in [
        ("--key ada", "ada,1 ada,2 ada,3 ada,4"),
        ("--key ada --batch 1", "ada,1 ada,2 ada,3 ada,4"),
        ("--key nobody", ""),
        ("--latest", "ada,4 adam,1 bob,3 eve,2"),
        (
            "--latest --batch 1 --timestamps server",
            "ada,4 adam,1 bob,3 eve,2",
        ),
        ("--latest --key bob", "bob,3"),
        ("--latest --partition 2", "ada,2 adam,1 bob,1 eve,2"),
        ("--latest --until 11 --key eve", "eve,1"),
    ] {
        let output = site.output(&format!("consume s t {flags}"));
        assert!(text(&output).contains("7 messages had no key"), "{flags}");
        assert_eq!(sorted(&printed(output)), expected, "{flags}");
    }
    assert_eq!(
        site.run("consume s t --key ada --partition 2 -n 1"),
        "ada,1\n"
    );
    assert_eq!(site.run("consume s t --key eve --follow -n 2").len(), 12);
    assert_eq!(site.run("consume s t --latest -n 3").lines().count(), 3);
    assert_eq!(site.json("consume s t --latest --key ada")["key"], "ada");

    // This copy stores the older messages of `ada` last.
    site.run("topic create s u --partitions 3");
    for partition in 0..3 {
        let lines = site.run(&format!("consume s t --json --partition {partition}"));
        site.produce("s u --from-json", lines);
    }
    assert_eq!(site.run("consume s u --latest --key ada"), "ada,4\n");

    for flags in [
        "--key a --group g",
        "--key a --exec cat",
        "--latest --group g",
        "--latest --follow",
    ] {
        let output = site.output(&format!("consume s t {flags}"));
        assert_fails(output, 2, "cannot be used with");
    }
}

#[test]
fn more_partitions_need_consent_if_the_topic_has_messages() {
    let site = Site::start(1);
    site.run("topic create s t");
    site.run("topic alter s t --partitions 3");
    site.produce("s t --key ada", numbers(0..5));
    site.run("consume s t --group done");
    site.run("consume s t --group slow --count 2");
    let refused = site.output("topic alter s t --partitions 6 --name u");
    let told = text(&refused);
    assert!(told.contains("group \"slow\" has 3 messages"), "{told}");
    assert!(!told.contains("done"), "{told}");
    assert_fails(refused, 1, "pass --yes");
    assert_eq!(
        site.json("topic alter s t --partitions 3")["partitions_count"],
        3
    );
    let alter = site.command("topic alter s t --partitions 6");
    assert!(site.on_terminal(&alter, "other partitions? [y/N]", "y\n").0);
    assert_eq!(
        site.json("topic alter s t --partitions 7 --yes")["partitions_count"],
        7
    );
}
