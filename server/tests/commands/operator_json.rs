//! The fields that the operator's commands print with `--json`.

use serde_json::{Value, json};

use super::site::Site;

#[test]
fn config_path_prints_null_for_a_folder_that_is_not_set() {
    let site = Site::start(1);
    let file = site.cluster.folder().join("other.toml");
    let words = format!("config path --if-set --config {}", file.display());
    for (text, path) in [("", Value::Null), ("path = \"/a b\"", json!("/a b"))] {
        std::fs::write(&file, text).unwrap();
        assert_eq!(site.json(&words), json!({ "path": path }));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_commands_that_steer_a_cluster_print_their_results() {
    let mut site = Site::start(3);
    site.run("topic create shop orders --partitions 2");
    let drained = json!({ "address": site.address, "drained": true, "node": "node-0" });
    assert_eq!(site.json("drain"), drained);
    assert_eq!(site.json("drain --undo")["drained"], false);
    let led = json!({
        "node": "node-0", "replica_id": 0, "led_partitions": 2, "spread_partitions": 0,
    });
    assert_eq!(site.json("lead 0"), led);
    assert_eq!(site.json("evict"), json!({ "members": [] }));
    assert_eq!(site.json("freeze")["freeze"]["state"], "frozen");
    assert_eq!(site.json("freeze --undo")["freeze"]["state"], "open");

    let config = site.cluster.folder().join("node-0.toml");
    let may_stop = format!("may-stop --replica-id 0 --config {}", config.display());
    let agreed = site.json(&format!("{may_stop} --timeout 60s"));
    assert_eq!(agreed["may_stop"], true, "{agreed}");
    assert_eq!(agreed["problems"], json!([]));
    site.cluster.kill(&[1]);
    let output = site.output(&format!("{may_stop} --json"));
    assert_eq!(output.status.code(), Some(3));
    let refused: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(refused["may_stop"], false);
    assert_eq!(refused["reason"], "no_majority");
    assert!(
        refused["problems"].to_string().contains("node-1"),
        "{refused}"
    );
}
