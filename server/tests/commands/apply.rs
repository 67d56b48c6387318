//! `biplane apply` and `biplane export`.

mod refusals;
mod round_trip;
mod spellings;

use std::collections::BTreeMap;
use std::process::{Command, Output};

use serde_json::{Value, json};

use super::site::{Site, assert_fails, printed};
use crate::support::dev_cluster::text;

const SHOP: &str = r#"[streams.shop.topics.orders]
partitions = 2
retention = "7d"
max_size = "100MB"
durability = "persisted"
groups = ["billing"]

[users.checkout]
produce = ["shop/orders"]
monitor = true
"#;

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

impl Site {
    /// Saves `file`, and returns the command that applies it.
    pub(super) fn apply_command(&self, file: impl AsRef<[u8]>, flags: &str) -> Command {
        let path = self.cluster.folder().join("state.toml");
        std::fs::write(&path, file).unwrap();
        self.command(format!("apply {} {flags}", path.display()).trim())
    }

    pub(super) fn apply(&self, file: impl AsRef<[u8]>, flags: &str) -> Output {
        self.apply_command(file, flags).output().unwrap()
    }

    /// The result of a dry run, whose exit code must agree with it.
    #[track_caller]
    pub(super) fn plan(&self, file: impl AsRef<[u8]>) -> Value {
        let output = self.apply(file, "--dry-run --json");
        let plan: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output)));
        let code = if plan["changes"] == json!([]) { 0 } else { 3 };
        assert_eq!(output.status.code(), Some(code), "{}", text(&output));
        plan
    }

    /// One request of root, as an SDK would make it.
    #[track_caller]
    pub(super) fn rest(&self, line: &str, body: Value) -> Value {
        let answer = self.call(0, self.token(), line, &body);
        assert!(answer.status < 300, "{line}: {}", answer.json());
        match answer.status {
            204 => Value::Null,
            _ => answer.json(),
        }
    }

    /// All streams, topics, options, groups, users and permissions by name, from the HTTP API.
    fn state(&self) -> BTreeMap<String, Value> {
        let get = |path: &str| self.rest(&format!("GET {path}"), Value::Null);
        let mut state = BTreeMap::new();
        let mut names = BTreeMap::new();
        for stream in items(&get("/streams")) {
            state.insert(format!("stream {}", stream["name"]), Value::Null);
            names.insert(stream["id"].to_string(), stream["name"].to_string());
            let topics = format!("/streams/{}/topics", stream["id"]);
            for topic in items(&get(&topics)) {
                let name = format!("{}/{}", stream["name"], topic["name"]);
                for (key, option) in members(&topic["options"]) {
                    // These defaults are reported only if a client has set them.
                    let is_default =
                        option["value"] == "gathered" || option["value"] == "keep-unread";
                    // A file has only the durability that results from the opt-out.
                    if !is_default && key != "accept_loss_on_crash" {
                        state.insert(format!("{key} of {name}"), option["value"].clone());
                    }
                }
                for group in items(&get(&format!("{topics}/{}/consumer-groups", topic["id"]))) {
                    state.insert(format!("group {} of {name}", group["name"]), Value::Null);
                }
                state.insert(format!("topic {name}"), topic["partitions_count"].clone());
                names.insert(format!("{}/{}", stream["id"], topic["id"]), name);
            }
        }
        for user in items(&get("/users")) {
            state.insert(format!("user {}", user["username"]), user["status"].clone());
            let permissions = &get(&format!("/users/{}", user["id"]))["permissions"];
            let mut places = vec![("all".to_owned(), &permissions["global"])];
            for (id, stream) in members(&permissions["streams"]) {
                places.push((id.clone(), stream));
                places
                    .extend(members(&stream["topics"]).map(|it| (format!("{id}/{}", it.0), it.1)));
            }
            for (place, flags) in places {
                let place = names.get(&place).unwrap_or(&place);
                for (flag, _) in members(flags).filter(|(_, value)| **value == true) {
                    state.insert(
                        format!("{} may {flag} {place}", user["username"]),
                        json!(true),
                    );
                }
            }
        }
        state
    }

    fn rights_of(&self, user: &str) -> Vec<String> {
        let prefix = format!("{user:?} may ");
        let state = self.state();
        let rights = state.keys().filter_map(|it| it.strip_prefix(&prefix));
        rights.map(|right| right.replace('"', "")).collect()
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_dry_run_shows_the_plan_that_a_real_run_makes() {
    let site = Site::start(1);
    let empty = site.state();
    assert_eq!(site.plan(site.run("export"))["changes"], json!([]));
    let plan = site.plan(SHOP);
    assert_fails(site.apply(SHOP, "--dry-run"), 3, "needs 4 changes");
    assert_eq!(site.state(), empty);

    let made: Value = serde_json::from_str(&printed(site.apply(SHOP, "--json"))).unwrap();
    assert_eq!(made["changes"], plan["changes"]);
    assert_eq!([&plan["made"], &made["made"]], [0, 4]);
    let kinds = Vec::from_iter(items(&made["changes"]).map(|it| &it["kind"]));
    assert_eq!(kinds, ["stream", "topic", "group", "user"]);
    assert_eq!(site.plan(SHOP)["changes"], json!([]));

    // The commands make the same topic and user.
    let by_hand = Site::start(1);
    by_hand.run(
        "topic create shop orders --partitions 2 --retention 7d --max-size 100MB --durability \
         persisted",
    );
    by_hand.run("consume shop orders --group billing");
    by_hand.run("user create checkout --produce shop/orders --monitor");
    assert_eq!(site.state(), by_hand.state());

    // An omitted limit means none, and an omitted number of partitions or fixed option stays.
    let shown = printed(site.apply("[streams.shop.topics.orders]", "--yes"));
    let expected = r#"alter topic "orders" in stream "shop"
  retention: 7d -> forever
  max_size: 100MB -> unlimited
  ! retention is reset because the file omits it
  ! max_size is reset because the file omits it
keep group "billing" of topic "orders" in stream "shop", which is not in the file
keep user "checkout", which is not in the file
Made 1 change.
"#;
    assert_eq!(shown, expected);
    by_hand.run("topic alter shop orders --retention forever --max-size unlimited");
    assert_eq!(site.state(), by_hand.state());

    let unlisted = site.plan("[streams.shop]")["unlisted"].take();
    assert_eq!(
        unlisted[0],
        json!({ "kind": "topic", "stream": "shop", "topic": "orders" })
    );
    assert_fails(site.apply("[streams]", "--yes"), 0, "matches the file");
    assert_eq!(site.state(), by_hand.state());
}

#[test]
fn a_change_that_follows_only_from_an_omitted_key_asks_first() {
    let site = Site::start(1);
    site.run("topic create s t --retention 30d --max-size 1GB --retention-mode strict");
    let before = site.state();
    let defaults = [
        ("retention", "forever"),
        ("max_size", "unlimited"),
        ("retention_mode", "keep-unread"),
    ];
    let file_without = |omitted: &str| {
        let given = defaults.iter().filter(|(key, _)| *key != omitted);
        let lines = String::from_iter(given.map(|(key, value)| format!("{key} = {value:?}\n")));
        format!("[streams.s.topics.t]\ngroups = [\"g\"]\n{lines}")
    };
    for (key, _) in defaults {
        let refused = site.apply(file_without(key), "");
        let risk = format!("! {key} is reset because the file omits it");
        assert!(text(&refused).contains(&risk), "{}", text(&refused));
        assert_fails(refused, 1, "pass --yes");
    }
    assert_eq!(site.state(), before);
    assert_fails(site.apply(file_without(""), ""), 0, "Made 2 changes.");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn changes_that_lose_something_ask_first() {
    let site = Site::start(1);
    printed(site.apply(SHOP, ""));
    for (old, new, risk) in [
        (
            "\"7d\"",
            "\"1d\"",
            "! this deletes all that is older than 1d",
        ),
        ("100MB", "50MB", "! this deletes nothing until"),
        ("partitions = 2", "partitions = 3", "! keys will map"),
        (
            "groups",
            "retention_mode = \"strict\"\ngroups",
            "has not read",
        ),
        ("monitor = true", "", "revoke monitor"),
        ("produce", "consume", "revoke produce \"shop/orders\""),
    ] {
        let before = site.state();
        // The harmless change is not made either.
        let file = format!("{}[streams.more]\n", SHOP.replace(old, new));
        let refused = site.apply(&file, "");
        assert!(text(&refused).contains(risk), "{}", text(&refused));
        assert_fails(refused, 1, "nothing was changed: pass --yes");
        assert_eq!(site.state(), before);
    }
    for topic in ["retention_mode = \"strict\"", "partitions = 1001"] {
        let file = format!("[streams.shop.topics.new]\n{topic}");
        assert_fails(site.apply(file, ""), 1, "pass --yes");
    }

    let file = SHOP
        .replace("7d", "1d")
        .replace(
            "partitions = 2",
            "partitions = 3\nretention_mode = \"strict\"",
        )
        .replace("produce", "consume");
    let before = site.state();
    let command = site.apply_command(&file, "");
    assert!(!site.on_terminal(&command, "[y/N]", "n\n").0);
    assert_eq!(site.state(), before);
    assert!(site.on_terminal(&command, "[y/N]", "y\n").0);
    assert_eq!(site.plan(&file)["changes"], json!([]));
    let topic = site.json("topic describe shop orders");
    assert_eq!(topic["partitions_count"], 3);
    assert_eq!(topic["options"]["retention_mode"]["value"], "strict");
    let rights = site.rights_of("checkout");
    assert_eq!(rights, ["read_servers all", "read_topic shop/orders"]);

    // Higher limits, the end of strict retention and more rights need no consent.
    let wider = SHOP
        .replace("partitions = 2", "retention_mode = \"keep-unread\"")
        .replace("monitor", "consume = [\"shop/orders\"]\nadmin");
    let shown = printed(site.apply(wider, ""));
    assert!(
        shown.contains("retention_mode: strict -> keep-unread"),
        "{shown}"
    );
    assert!(shown.contains("grant admin"), "{shown}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_topic_that_is_replaced_while_the_question_waits_stays_as_it_is() {
    let site = Site::start(1);
    let create = || _ = site.run("topic create shop orders");
    create();
    let command = site.apply_command("streams.shop.topics.orders.retention = \"1h\"", "");
    let replace = || {
        site.run("topic delete shop orders --yes");
        create();
    };
    let (succeeded, shown) = site.on_terminal_after(&command, "[y/N]", replace, "y\n");
    assert!(!succeeded && shown.contains("in the meantime"), "{shown}");
    assert_eq!(
        site.json("topic describe shop orders")["message_expiry"],
        u64::MAX
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_right_to_an_unused_id_does_not_pass_to_a_new_topic() {
    let site = Site::start(1);
    printed(site.apply(SHOP, ""));
    site.run("user create other");
    let mut permissions = site.json("user describe checkout")["permissions"].take();
    let topics = &mut permissions["streams"]["0"]["topics"];
    topics["1"] = topics["0"].clone();
    for user in ["checkout", "other"] {
        let body = json!({ "permissions": permissions });
        site.rest(&format!("PUT /users/{user}/permissions"), body);
    }
    let exported = site.output("export");
    assert!(text(&exported).contains("send_messages of unused id 0/1"));
    let exported = printed(exported);
    assert!(exported.contains("[users.checkout]"));
    assert_eq!(site.plan(&exported)["changes"], json!([]));

    let file = format!("{SHOP}[streams.shop.topics.salaries]");
    assert_fails(site.apply(&file, ""), 1, "pass --yes");
    assert_fails(
        site.apply(&file, "--yes"),
        0,
        "user \"other\" has rights to an unused id",
    );
    assert_eq!(site.json("topic describe shop salaries")["id"], 1);
    let rights = site.rights_of("checkout");
    assert_eq!(rights, ["read_servers all", "send_messages shop/orders"]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_export_that_lacks_a_user_fails() {
    let site = Site::start(1);
    printed(site.apply(SHOP, ""));
    let mut permissions = site.json("user describe checkout")["permissions"].take();
    permissions["global"]["read_users"] = true.into();
    let body = json!({ "permissions": permissions });
    site.rest("PUT /users/checkout/permissions", body);
    for words in ["export", "export --json"] {
        let exported = site.output(words);
        assert!(String::from_utf8_lossy(&exported.stdout).contains("billing"));
        assert_fails(exported, 1, "omitted user \"checkout\"");
    }
    assert!(site.run("export --without-users").contains("billing"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_user_with_one_stream_can_export_and_apply_it() {
    let site = Site::start(1);
    printed(site.apply(format!("{SHOP}[streams.hidden.topics.t]"), ""));
    let token = site.secret("user create team --manage shop --with-token");
    let token = format!("--token={token}");
    let exported = site.output(&format!("export {token}"));
    assert_fails(exported, 1, "omitted the users");
    let exported = site.run(&format!("export --without-users {token}"));
    assert!(exported.contains("billing") && !exported.contains("hidden"));
    let file = format!("{exported}[streams.shop.topics.new]\ngroups = [\"g\"]");
    assert_fails(site.apply(file, &token), 0, "Made 2 changes.");
    site.run("group describe shop new g");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_topic_gets_more_partitions_than_one_request_takes() {
    let site = Site::start(1);
    let file = "streams.s.topics.t.partitions = 1002";
    printed(site.apply(file, "--yes"));
    assert_eq!(site.state()["topic \"s\"/\"t\""], 1002);
    assert_eq!(site.plan(site.run("export"))["changes"], json!([]));
}
