//! The manual's recipe for erasing a person, and the commands that it needs.

use std::process::Command;

use serde_json::{Value, json};

use super::site::{Site, assert_fails, numbers, printed};
use crate::support::{TestFolder, server};
use crate::tidy::{read, root};

const PERSON: &str = "ada@example.com";
/// `\xff\0ada@example.com\0`.
const PERSON_BASE64: &str = "/wBhZGFAZXhhbXBsZS5jb20A";

/// The messages without the fields that a copy changes, by partition.
fn messages(site: &Site, flags: &str) -> Vec<Value> {
    let lines = site.run(&format!("consume shop orders --json{flags}"));
    let parse = |line| {
        let mut message: Value = serde_json::from_str(line).unwrap();
        (message["offset"], message["timestamp"]) = (Value::Null, Value::Null);
        message
    };
    let mut messages = Vec::from_iter(lines.lines().map(parse));
    messages.sort_by_key(|it| it["partition"].as_u64());
    messages
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_recipe_erases_one_person_and_each_group_goes_on_where_it_was() {
    let site = Site::start(1);
    site.run("topic create shop orders --partitions 3");
    // The id tells the messages that stay.
    let kinds = [
        json!({ "key": PERSON, "payload": "by key" }),
        json!({ "key": "bob", "payload": "stays", "id": "1" }),
        json!({ "payload": format!("to {PERSON}") }),
        json!({ "payload_base64": "/wA=", "headers": { "n": 7 }, "id": "1" }),
        json!({ "payload_base64": PERSON_BASE64 }),
        json!({ "payload": "by header", "headers": { "to": PERSON } }),
        json!({ "payload": "raw", "headers": { "to": { "base64": PERSON_BASE64 } } }),
    ];
    let line = |(index, kind): (usize, &Value)| {
        let mut line = kind.clone();
        line["partition"] = json!(index % 3);
        format!("{line}\n")
    };
    let lines = kinds.iter().cycle().take(84).enumerate().map(line);
    site.produce("shop orders --from-json", String::from_iter(lines));
    let stays = |mut all: Vec<Value>| {
        all.retain(|it| it["id"] == "1");
        all
    };
    let kept = stays(messages(&site, ""));
    let handled = stays(messages(&site, " --group billing --count 40"));
    messages(&site, " --group shipping");
    assert!(kept.len() == 24 && (1..24).contains(&handled.len()));

    let page = read(&root().join("docs/security.md"));
    let (_, section) = page.split_once("## Erase a person's data").unwrap();
    let (folder, like) = (TestFolder::new(), site.command("status"));
    let programs = server::program_under_test();
    let path = std::env::var("PATH").unwrap();
    for block in section.split("```sh\n").skip(1) {
        let mut shell = Command::new("bash");
        shell.args(["-ec", block.split("```").next().unwrap()]);
        for (name, value) in like.get_envs() {
            shell.env(name, value.unwrap_or_default());
        }
        shell.env(
            "PATH",
            format!("{}:{path}", programs.parent().unwrap().display()),
        );
        printed(shell.current_dir(folder.path()).output().unwrap());
    }
    assert_eq!(messages(&site, ""), kept);
    let mut all = [handled, messages(&site, " --group billing")].concat();
    all.sort_by_key(|it| it["partition"].as_u64());
    assert_eq!(all, kept);
    assert_eq!(site.run("consume shop orders --group shipping"), "");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn a_time_among_imported_messages_is_refused() {
    let site = Site::start(1);
    site.produce("s t --create", numbers(0..5));
    site.produce("s t", numbers(5..10));
    let time = &site.json("consume s t --from 5 --count 1")["origin_timestamp"];
    site.produce("s u --create --from-json", site.run("consume s t --json"));
    site.run("consume s u --group g --count 1");
    let seek = format!("group seek s u g --to {time} --yes");
    for words in [&seek, &format!("consume s u --from {time}")] {
        assert_fails(site.output(words), 1, "--timestamps origin");
    }
    site.run(&format!("{seek} --timestamps origin"));
    assert_eq!(site.run("consume s u --group g"), numbers(5..10));
    assert_eq!(site.run("consume s u --from 1h"), numbers(0..10));

    // An old message that follows others is found by the time of its send.
    let old = json!({ "origin_timestamp": 1_700_000_000_000_000_u64, "payload": "old" });
    site.produce("s t --from-json", old.to_string());
    let stored = &site.json("consume s t --last 1")["timestamp"];
    assert_eq!(site.run(&format!("consume s t --from {stored}")), "old\n");
}

#[test]
fn a_group_is_created_once() {
    let site = Site::start(1);
    site.produce("s t --create", numbers(0..5));
    assert_eq!(site.json("group create s t g")["created"], true);
    site.run("group seek s t g --to 3 --yes");
    for (words, code, reason) in [
        ("s t g", 1, "exists already"),
        ("s u g", 1, "there is no topic"),
        ("s t 7", 2, "as an id"),
        ("s t biplane-copied", 2, "topic copy"),
    ] {
        assert_fails(site.output(&format!("group create {words}")), code, reason);
    }
    assert_eq!(
        site.json("group create s/t g --if-not-exists")["created"],
        false
    );
    assert_eq!(site.run("consume s t --group g"), numbers(3..5));
}
