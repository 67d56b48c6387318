//! The output of `biplane status` for made-up reports.

use serde_json::json;

use super::*;
use crate::tools::status::width::WIDTH;

fn status() -> ClusterStatus {
    let report = json!({
        "ready": false,
        "catch_up_seconds_left": 41,
        "metadata": { "name": "metadata", "status": "normal", "view": 3, "leads": true,
            "commit": 40, "lag": 0, "work": null, "trouble": null },
        "partitions": { "groups": 2, "led": 1, "lagging": 1 },
        "groups": [
            { "name": "shop/orders/1", "commit": 80, "lag": 20, "trouble": null, "work": {
                "kind": "repair", "peer": 2, "phase": "operations 1 to 100", "done": 80,
                "total": 100, "unit": "operations", "per_second": 10, "seconds_left": 2 } },
            { "name": "shop/\u{1b}[2J/2", "commit": 1, "lag": 7, "work": null,
                "trouble": "replica 2 stopped answering" },
        ],
        "links": [
            { "node": 1, "name": "node-1", "up": false, "dropped": [["no_link", 0]] },
            { "node": 2, "name": "node-2", "up": true,
                "dropped": [["no_link", 4], ["queue_full", 1]] },
            { "node": 3, "name": "node-3", "up": true, "dropped": [["no_link", 0]],
                "round_trip_micros": 2_140, "sent_per_second": 3 << 20,
                "received_per_second": 2_048, "queued_bytes": 5 << 20 },
        ],
        "counters": [["dropped_no_link", 4], ["frames_in", 9], ["dropped_queue_full", 1]],
    });
    ClusterStatus {
        cluster: "c".to_owned(),
        primary: Some("node-0".to_owned()),
        nodes: vec![
            NodeStatus {
                name: "node-0".to_owned(),
                address: "127.0.0.1:3000".to_owned(),
                report: Some(report),
                disk: Some(("78794196 KiB".to_owned(), "2 TiB".to_owned())),
                disk_free_bytes: Some(78_794_196 << 10),
                disk_total_bytes: Some(2 << 40),
                reasons: vec![json!({
                    "scope": "partitions", "code": "quorum_lost", "count": 3,
                    "groups": ["0/0/1", "0/0/2"], "message": "stuck", "advice": "recover",
                })],
                problem: None,
            },
            NodeStatus {
                name: "node-1".to_owned(),
                address: "127.0.0.1:3001".to_owned(),
                ..NodeStatus::default()
            },
        ],
        complete: true,
    }
}

#[test]
fn the_table_shows_who_is_away_and_what_is_being_done() {
    let text = text(&status());
    assert_fits(&text);
    let unwrapped = text.replace("\n    ", " ");
    for part in [
        "metadata primary node-0",
        "node-0 is not ready\n  partitions 0/0/1, 0/0/2 and 1 more: stuck (quorum_lost)",
        "what to do: recover",
        "shop/\\u{1b}[2J/2",
        "no answer",
        "link node-0 to node-1: down\n",
        "link node-0 to node-2: up; frames dropped: 4 no link, 1 queue full\n",
        "node-0  node-3  2.1 ms      3.0 MiB/s  2.0 KiB/s  5.0 MiB\n",
        "about 41 s left in all",
        "node-0 shop/orders/1: ",
        "75.1 GiB of 2.0 TiB",
        "repair from replica 2, operations 1 to 100: 80 %, 80 of 100 operations, 10 a second, \
         about 2 s left",
        "waiting, 7 operations behind; last: replica 2 stopped answering",
    ] {
        assert!(unwrapped.contains(part), "{part} in\n{text}");
    }
    assert!(!text.contains("to node-3"), "nothing is wrong with it");
    let counts = "\
node    view  applied  behind  groups  led  lagging  dropped
node-0  3     40       0       2       1    1        5
";
    assert!(text.contains(counts), "{text}");
}

fn assert_fits(text: &str) {
    assert!(text.lines().all(|it| it.chars().count() <= WIDTH), "{text}");
}

/// A node with every table and sentence, and large numbers in them.
fn troubled_node(name: &str, address: &str) -> NodeStatus {
    let large = 12_345_678_901_u64;
    let sentence = format!("{name} says{}", " this and that".repeat(20));
    let finding = json!({
        "scope": "node", "code": "a_long_code", "message": sentence,
        "advice": format!("{sentence}: `biplane recover force-lead 0/0/1 --data FOLDER`"),
    });
    let mut node = status().nodes.remove(0);
    let report = node.report.as_mut().unwrap();
    report["metadata"]["commit"] = json!(large);
    report["counters"] = json!([["dropped_no_link", large]]);
    report["links"][2]["name"] = json!(name);
    report["warnings"] = json!([finding]);
    report["freeze"] = json!({ "state": "freezing", "since": 1, "waits_for": sentence });
    report["feature_level"] = json!({ "cluster": 5, "build": 6, "obstacles": [sentence] });
    report["compression"] = json!({
        "enabled": true, "plain_bytes": large, "stored_bytes": large, "waiting_bytes": large,
        "room_bytes": large,
    });
    report["encryption_keys"] = json!([{ "fingerprint": "f".repeat(64), "role": "current" }]);
    report["damage"] = json!({ "count": 2, "ranges": [{
        "name": format!("{name}/{name}"), "group": "0/0/1", "first_offset": large,
        "last_offset": large, "file": "streams/0/topics/0/partitions/1/00000000000000000000.log",
    }] });
    node.reasons[0]["advice"] = finding["advice"].clone();
    (node.name, node.address) = (name.to_owned(), address.to_owned());
    node
}

#[test]
fn every_line_fits_whatever_the_names_and_troubles() {
    let ipv6 = "[2001:db8:1234:5678:9abc:def0:1234:5678]:30000";
    for length in 1..=70 {
        for address in ["10.0.0.1:3000", ipv6] {
            let name = "n".repeat(length);
            let mut status = status();
            status.cluster = name.clone();
            status.primary = Some(name.clone());
            status.nodes[0] = troubled_node(&name[..length.min(36)], address);
            status.nodes[1].name = name;
            status.nodes[1].problem = Some("answers 503: not now, ".repeat(9));
            let text = text(&status);
            assert_fits(&text);
            for part in [
                address,
                "12345678901",
                "(a_long_code)",
                "0/0/1 --data FOLDER`",
            ] {
                assert!(text.contains(part), "{part} in\n{text}");
            }
        }
    }
}

#[test]
fn the_columns_that_do_not_fit_continue_in_another_table() {
    let mut status = status();
    status.nodes.truncate(1);
    status.nodes[0].name = "production-biplane-eu-0".to_owned();
    let expected = "\
node                     address         state      role     version
production-biplane-eu-0  127.0.0.1:3000  not ready  primary  ?

node                     disk free
production-biplane-eu-0  75.1 GiB of 2.0 TiB
";
    assert!(text(&status).contains(expected), "{}", text(&status));
}
