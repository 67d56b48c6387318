//! Applying an export changes nothing, and builds the same on an empty cluster.
//!
//! The options and rights come from the server's catalog and the commands' help, so a new one fails
//! here until it has values to try.

use std::process::Output;

use serde_json::{Value, json};

use super::{items, members};
use crate::commands::site::{Site, printed};
use crate::support::dev_cluster::text;

/// The flags of `topic create` and `user grant` that set no option and no right.
const OTHER_FLAGS: &str = "option if-not-exists exact only yes by-id by-name json timeout help";

/// Values of an option or a flag of a topic. The first is not the default.
pub(super) fn values_of(key: &str) -> &'static [&'static str] {
    match key.replace('-', "_").as_str() {
        "partitions" => &["3", "1"],
        "retention" | "message_expiry" => &["7d", "1h 1us", "2months", "unlimited"],
        "max_size" | "max_topic_size" => &["10GB", "1048577", "1.5GiB", "unlimited"],
        "segment_size" => &["1049088", "64MiB", "1GiB"],
        "durability" => &["replicated", "persisted"],
        "consumer_offset_durability" => &["persisted", "replicated"],
        "retention_mode" => &["strict", "keep-unread"],
        "compression_algorithm" => &["gzip", "none"],
        "messages_required_to_save" => &["1", "1024"],
        "size_of_messages_required_to_save" => &["1001", "2KiB", "0"],
        "preallocate_segments" | "accept_loss_on_crash" => &["true", "false"],
        "partition_resize_policy" => &["fixed", "mutable"],
        "primaries" => &["spread", "gathered"],
        "replication_factor" => &["1"],
        _ => panic!("add values for {key}"),
    }
}

/// The names of a command's own flags, each with whether it takes a value.
fn flags_of(site: &Site, command: &str) -> Vec<(String, bool)> {
    let help = site.run(&format!("{command} --help"));
    let own = help.split("\nConnection:").next().unwrap().lines();
    let flags = own.filter_map(|line| line.strip_prefix("      --"));
    let flags = flags.map(|line| {
        let name = line.split([' ', '[']).next().unwrap();
        (name.to_owned(), line[name.len()..].starts_with(" <"))
    });
    let flags =
        Vec::from_iter(flags.filter(|it| OTHER_FLAGS.split(' ').all(|other| other != it.0)));
    assert!(flags.len() >= 5, "{help}");
    flags
}

/// The file of an `export`, which must have failed exactly if it has left out a user.
#[track_caller]
fn file_of(exported: Output) -> String {
    let said = text(&exported);
    assert_eq!(
        exported.status.success(),
        !said.contains("omitted user"),
        "{said}"
    );
    String::from_utf8(exported.stdout).unwrap()
}

/// Returns what `export` has printed on both outputs.
#[track_caller]
fn assert_export_changes_nothing(site: &Site) -> String {
    let before = site.state();
    let exported = site.output("export");
    let said = text(&exported);
    let file = file_of(exported);
    assert!(!file.contains(|it: char| it.is_control() && it != '\n'));
    assert_eq!(site.plan(&file)["changes"], json!([]), "{file}");
    assert!(printed(site.apply(&file, "")).ends_with("The cluster matches the file.\n"));
    assert_eq!(site.state(), before);
    let parsed: toml::Table = file.parse().unwrap();
    let json: Value = serde_json::from_str(&file_of(site.output("export --json"))).unwrap();
    for (key, table) in members(&json).filter(|(_, table)| **table != json!({})) {
        assert_eq!(json!(parsed[key]), *table);
    }
    said
}

#[track_caller]
fn assert_export_rebuilds(site: &Site) {
    assert!(!assert_export_changes_nothing(site).contains("omitted"));
    let file = site.run("export");
    let empty = Site::start(1);
    // The copy gets other ids.
    empty.run("topic create first first");
    printed(empty.apply(&file, "--yes"));
    empty.run("stream delete first --yes");
    assert_eq!(empty.state(), site.state());
    assert_eq!(empty.run("export"), file);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_option_of_a_topic_survives() {
    let site = Site::start(1);
    let mut arguments = Vec::new();
    for (flag, _) in flags_of(&site, "topic create") {
        arguments.extend(values_of(&flag).iter().map(|it| format!("--{flag}={it}")));
    }
    let catalog = site.rest("GET /options/topic", Value::Null);
    let keys = items(&catalog).map(|option| option["key"].as_str().unwrap());
    let mut all = Vec::new();
    for key in keys.filter(|key| *key != "name") {
        let option = |value: &&str| format!("--option={key}={value}");
        all.push(option(&values_of(key)[0]));
        arguments.extend(values_of(key).iter().map(option));
    }
    for (index, argument) in arguments.iter().enumerate() {
        let mut create = site.command(&format!("topic create s t{index}"));
        if argument.contains("preallocate") {
            create.arg("--segment-size=1MiB");
        }
        printed(create.arg(argument).output().unwrap());
    }
    printed(
        site.command("topic create s all")
            .args(all)
            .output()
            .unwrap(),
    );
    // The segment size is not the one that this limit would give a new topic.
    site.run("topic create s altered --retention 1d");
    site.run("topic alter s altered --max-size 8MB --retention forever --partitions 2 --yes");
    // Floating point would round these.
    let body = json!({
        "name": "exact", "partitions_count": 1,
        "message_expiry": u64::MAX - 1, "max_topic_size": (1_u64 << 60) + 1,
    });
    site.rest("POST /streams/s/topics", body);
    site.rest("POST /streams", json!({ "name": "empty" }));
    assert_export_rebuilds(&site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_right_survives() {
    let site = Site::start(1);
    site.run("topic create s t");
    let mut rights = Vec::new();
    for (flag, has_scope) in flags_of(&site, "user grant") {
        let scopes: &[&str] = if has_scope { &["=s", "=s/t"] } else { &[""] };
        rights.extend(scopes.iter().map(|scope| format!("--{flag}{scope}")));
    }
    for (index, right) in rights.iter().enumerate() {
        site.run(&format!("user create user{index} {right}"));
    }
    site.run(&format!("user create all {}", rights.join(" ")));
    site.run("user create none");
    assert_export_rebuilds(&site);

    // What remains after each revocation is exported too, or else the user is named.
    for right in &rights {
        site.run(&format!("user grant all {}", rights.join(" ")));
        site.run(&format!("user revoke all {right}"));
        let exported = site.output("export");
        let is_named = text(&exported).contains("omitted user \"all\"");
        let file = file_of(exported);
        assert_eq!(is_named, right == "--monitor", "{right}");
        assert_eq!(is_named, !file.contains("[users.all]"));
        assert_eq!(site.plan(file)["changes"], json!([]));
    }
}

/// Creates a stream, a topic, a group and a user with this name, as an SDK can. The user gets
/// rights to the stream and the topic.
fn create_all(site: &Site, name: &str, partitions: u32) {
    let stream = site.rest("POST /streams", json!({ "name": name }))["id"].take();
    let topics = format!("POST /streams/{stream}/topics");
    let body = json!({ "name": name, "partitions_count": partitions });
    let topic = site.rest(&topics, body)["id"].take();
    site.rest(
        &format!("{topics}/{topic}/consumer-groups"),
        json!({ "name": name }),
    );
    if (3..=50).contains(&name.len()) {
        let body = json!({ "username": name, "password": "secret", "status": "active" });
        let user = site.rest("POST /users", body)["id"].take();
        site.run(&format!("user grant {user} --produce {stream} --by-id"));
    }
    site.run(&format!(
        "user grant all --produce {stream} --consume {stream}/{topic} --by-id"
    ));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn awkward_names_survive() {
    let site = Site::start(1);
    site.run("user create all");
    let punctuation = String::from_iter(
        (0..128_u8)
            .map(char::from)
            .filter(char::is_ascii_punctuation),
    );
    let controls = String::from_iter((0..32_u8).chain([127]).map(char::from));
    let longest = "é".repeat(127) + "x";
    for name in [
        &punctuation,
        &controls,
        &longest,
        "a/b",
        "/",
        "..",
        "a.b",
        " padded ",
        "-1",
        "%41",
        "größe 😀\u{202e}\u{9b}\u{feff}",
        "topics",
        "password",
    ] {
        create_all(&site, name, 1);
    }
    assert_export_rebuilds(&site);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn what_only_an_sdk_can_create_is_matched_or_omitted() {
    let site = Site::start(1);
    site.run("user create all");
    // Each name is the id of another stream or user.
    for (name, partitions) in [("001", 1), ("000", 2), ("+1", 0)] {
        create_all(&site, name, partitions);
    }
    let checkpoint = "copy-0123456789abcdef";
    let body = json!({ "name": checkpoint });
    site.rest("POST /streams/0/topics/0/consumer-groups", body);
    site.run("user create poller");
    let mut permissions = site.json("user describe poller")["permissions"].take();
    permissions["global"]["poll_messages"] = json!(true);
    let body = json!({ "permissions": permissions });
    site.rest("PUT /users/poller/permissions", body);
    let said = assert_export_changes_nothing(&site);
    assert!(
        said.contains(&format!("omitted group \"{checkpoint}\"")),
        "{said}"
    );
    assert!(said.contains("omitted user \"poller\""), "{said}");
    let file = file_of(site.output("export"));
    assert!(
        !file.contains("copy-") && !file.contains("poller"),
        "{file}"
    );
    let unlisted = json!([{ "kind": "user", "user": "poller" }]);
    assert_eq!(site.plan(file)["unlisted"], unlisted);

    let mut expected = site.state();
    let file = "[streams.001.topics.001]\nretention = \"1s\"\ngroups = [\"new\"]\n\
                [users.001]\nmanage = [\"000/000\"]\n[users.poller]";
    assert!(printed(site.apply(file, "--yes")).contains("revoke poll_messages"));
    expected.extend(
        [
            (r#"message_expiry of "001"/"001""#, json!("1000000")),
            (r#"group "new" of "001"/"001""#, Value::Null),
            (r#""001" may manage_topic "000"/"000""#, json!(true)),
        ]
        .map(|(key, value)| (key.to_owned(), value)),
    );
    expected.remove(r#""001" may send_messages "001""#).unwrap();
    expected
        .remove(r#""poller" may poll_messages all"#)
        .unwrap();
    assert_eq!(site.state(), expected);
}
