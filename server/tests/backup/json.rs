//! `--json` of `backup`, `restore`, `verify` and `recover`: standard output has only JSON.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use super::site::{
    STREAM, Site, TOPICS, assert_says, files, flip, program, succeeds, through_shell,
};
use crate::support::background::Background;
use crate::support::dev_cluster::text;
use crate::support::server;

/// The payload that makes a stored batch 1,000 bytes long.
const PAYLOAD_BYTES: usize = 1_000 - 256 - 48;

/// Runs a command with `--json`, and returns the one object that is its whole standard output.
#[track_caller]
pub(super) fn result(code: i32, command: &mut Command) -> Value {
    let output = command.arg("--json").stdin(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}", text(&output));
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output)))
}

/// Checks the fields of `expected`, and ignores all others.
#[track_caller]
pub(super) fn assert_has(found: &Value, expected: Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(found.get(name), Some(value), "{name} of {found}");
    }
}

fn filled() -> Site {
    let mut site = Site::with_topics(1);
    site.send((TOPICS[0], 0), 5, PAYLOAD_BYTES);
    site
}

#[test]
fn backup_restore_and_verify_print_one_object() {
    let mut site = filled();
    let backup = site.path("backup");
    let first = result(0, &mut site.backup(&backup));
    let expected = json!({
        "partitions": 6, "messages": 5, "bytes": 5_000, "copied_bytes": 5_000, "changes": null,
        "final": false, "keep": 1, "deleted_generations": [],
    });
    assert_has(&first, expected);
    site.send((TOPICS[0], 0), 1, PAYLOAD_BYTES);
    let second = result(0, site.backup(&backup).args(["--keep", "2"]));
    let expected = json!({
        "bytes": 6_000, "copied_bytes": 1_000, "changes": ["messages"], "deleted_generations": [],
    });
    assert_has(&second, expected);
    let third = result(0, &mut site.backup(&backup));
    let expected = json!({ "changes": [], "deleted_generations": [first["generation"]] });
    assert_has(&third, expected);

    let list = result(0, site.backup(&backup).arg("--list"));
    let verified = result(0, &mut program("verify", &backup));
    assert_has(&verified, json!({ "intact": true, "problems": [] }));
    for rows in [&list["generations"], &verified["checked"]] {
        assert_eq!(rows.as_array().unwrap().len(), 2, "{rows}");
        for (index, run) in [&third, &second].into_iter().enumerate() {
            let expected = json!({ "generation": run["generation"], "bytes": 6_000 });
            assert_has(&rows[index], expected);
        }
    }
    let restored = result(0, &mut Site::new(3).restore(2, &backup));
    let expected = json!({
        "generation": third["generation"], "final": false, "replica_id": 2, "replica_count": 3,
        "messages": 6, "bytes": 6_000, "copied_bytes": 6_000, "left_out": [], "expired": [],
    });
    assert_has(&restored, expected);

    let told = succeeds(site.backup(&backup).args(["--keep", "1"]));
    let [third, second] = [&third, &second].map(|run| run["generation"].as_str().unwrap());
    let deleted = format!("Deleted from the backup: {third}, {second}.");
    assert_says(&told, &deleted);
}

#[test]
fn damage_is_a_result_and_an_error_prints_no_json() {
    let site = filled();
    let backup = site.path("backup");
    let run = result(0, &mut site.backup(&backup));
    let chunk = files(&backup.join("messages")).into_keys().next().unwrap();
    flip(&chunk, 500);
    let damage = json!({
        "kind": "damaged", "group": "0/0/0", "stream": STREAM, "topic": TOPICS[0], "partition": 0,
        "first_offset": 0, "last_offset": 4,
    });
    let verified = result(3, &mut program("verify", &backup));
    assert_eq!(verified["intact"], false);
    assert_has(&verified["problems"][0], damage.clone());
    assert_eq!(verified["problems"][0]["generation"], run["generation"]);
    let target = Site::new(1);
    let absent = site.path("absent");
    let mut list = site.backup(&absent);
    list.arg("--list");
    for mut failing in [target.restore(0, &backup), program("verify", &absent), list] {
        let output = failing.arg("--json").output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{}", text(&output));
        assert!(output.stdout.is_empty(), "{}", text(&output));
    }
    let restored = result(0, target.restore(0, &backup).arg("--accept-damage"));
    assert_has(&restored["left_out"][0], damage);

    flip(&backup.join("backup.manifest"), 100);
    let verified = result(3, &mut program("verify", &backup));
    let problem = &verified["problems"][0];
    assert_says(problem["text"].as_str().unwrap(), "backup.manifest");
}

/// Starts a command with `--json` as `nohup` would, and discards its standard error.
fn start_ignoring_hangups(command: &Command) -> Background {
    let script = "trap '' HUP && exec \"$0\" \"$@\" --json 2>/dev/null";
    Background::start(&mut through_shell(script, command))
}

fn objects(command: &Background) -> Vec<Value> {
    let told = command.told();
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{told}"));
    told.lines().map(parse).collect()
}

#[test]
fn feed_and_standby_print_an_object_a_line_and_survive_an_ignored_hangup() {
    let mut site = filled();
    let backup = site.path("backup");
    let target = Site::new(1);
    let mut feed = start_ignoring_hangups(site.backup(&backup).args(["--every", "50ms"]));
    feed.wait_for("\"messages\":5", 1);
    let mut standby = start_ignoring_hangups(&target.follow(0, &backup));
    standby.wait_for("\"messages\":5", 1);
    for command in [&feed, &standby] {
        kill_process(command.pid(), Signal::HUP).unwrap();
    }
    site.send((TOPICS[0], 0), 1, PAYLOAD_BYTES);
    standby.wait_for("\"messages\":6", 1);
    feed.wait_for("\"messages\":6", 1);
    assert!(!feed.terminate().success());
    assert!(standby.terminate().success());

    let runs = objects(&feed);
    assert_has(&runs[0], json!({ "bytes": 5_000, "final": false }));
    assert_has(runs.last().unwrap(), json!({ "bytes": 6_000 }));
    let events = objects(&standby);
    let expected = json!({ "event": "status", "bytes": 5_000, "copied_bytes": 5_000 });
    assert_has(&events[0], expected);
    assert_eq!(events.last(), Some(&json!({ "event": "stopped" })));
}

fn recover(data: &Path, words: &[&str]) -> Value {
    let mut command = server::program();
    command.arg("recover").args(words).arg("--data").arg(data);
    result(0, &mut command)
}

#[test]
fn each_recover_command_prints_what_the_next_start_will_do() {
    let site = filled();
    let backup = site.path("backup");
    succeeds(&mut site.backup(&backup));
    let target = Site::new(3);
    succeeds(&mut target.restore(0, &backup));
    let data = target.cluster.data(0);

    let adopted = recover(&data, &["adopt"]);
    assert_has(&adopted, json!({ "groups": [], "may_lose_data": false }));
    let forced = recover(&data, &["force-lead", "0/0/0"]);
    let expected = json!({ "all": false, "groups": ["0/0/0"], "may_lose_data": true });
    assert_has(&forced, expected);
    let accepted = recover(&data, &["accept-damage"]);
    let expected = json!({ "all": true, "groups": [], "may_lose_data": true });
    assert_has(&accepted, expected);
    assert_says(accepted["effect"].as_str().unwrap(), "ARE LOST");
    let reset = recover(&data, &["root-password"]);
    assert!(reset["password"].as_str().unwrap().len() >= 16, "{reset}");
    for order in [forced, accepted, reset] {
        fs::remove_file(order["order_file"].as_str().unwrap()).unwrap();
    }
    let marked = recover(&data, &["rejoin"]);
    assert_has(&marked, json!({ "data": data, "may_lose_data": false }));
}
