//! JSON bodies: an error names the field and what would be right, and a known option is honoured
//! wherever it stands.

use serde_json::{Value, json};

use crate::support::web_cluster::WebCluster;

const TABLE: &str = include_str!("bodies.txt");

/// A node with the stream `s` and its topic `t`, and root's token.
fn node_with_topic() -> (WebCluster, String) {
    let cluster = WebCluster::start(1, "");
    let root = cluster.root();
    for (target, body) in [
        ("/streams", r#"{"name":"s"}"#),
        ("/streams/s/topics", r#"{"name":"t","partitions_count":1}"#),
    ] {
        let made = cluster.json(0, "POST", target, Some(&root), body);
        assert_eq!(made.status, 200, "{}", made.text());
    }
    (cluster, root)
}

#[test]
fn an_error_names_the_field_and_what_would_be_right() {
    let (cluster, root) = node_with_topic();
    let lines: Vec<_> = TABLE
        .lines()
        .filter(|line| !line.starts_with('#'))
        .collect();
    let mut problems = Vec::new();
    for case in lines.chunks(2) {
        let words: Vec<_> = case[0].splitn(6, ' ').collect();
        let [method, target, status, id, field, body] = words[..] else {
            panic!("six words: {case:?}");
        };
        let answer = cluster.json(0, method, target, Some(&root), body);
        let (text, names_field) = match answer.error_id() {
            Some(_) => {
                let error = answer.json();
                let reason = error["reason"].as_str().expect("a reason");
                (reason.to_owned(), error["field"] == field)
            }
            None => (answer.text(), true),
        };
        let is_right = answer.status.to_string() == status
            && answer.error_id().unwrap_or(0).to_string() == id
            && names_field
            && text.contains(&format!("`{field}` {}", case[1].trim()))
            && !text.contains("hunter2");
        if !is_right {
            problems.push(format!("{case:?}: {} {}", answer.status, answer.text()));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));

    for (body, status, said) in [
        (r#"{"name":"x",}"#, 400, "is not JSON: "),
        (
            r#""hunter2""#,
            422,
            "it must be an object (line 1, column 9)",
        ),
    ] {
        let answer = cluster.json(0, "POST", "/streams", Some(&root), body);
        assert_eq!(answer.status, status);
        assert!(answer.text().contains(said), "{}", answer.text());
    }
}

#[test]
fn a_known_option_is_honoured_wherever_it_stands() {
    let (cluster, root) = node_with_topic();
    let create = |body: Value| {
        let made = cluster.json(
            0,
            "POST",
            "/streams/s/topics",
            Some(&root),
            &body.to_string(),
        );
        assert_eq!(made.status, 200, "{}", made.text());
        made.json()["options"].clone()
    };
    let cases = [
        ("durability", json!("persisted"), "persisted"),
        (
            "consumer_offset_durability",
            json!("persisted"),
            "persisted",
        ),
        ("segment_size", json!("2MiB"), "2097152"),
        ("messages_required_to_save", json!(7), "7"),
        ("size_of_messages_required_to_save", json!(4096), "4096"),
        ("preallocate_segments", json!(false), "false"),
        ("primaries", json!("spread"), "spread"),
        ("message_expiry", json!("7d"), "604800000000"),
        ("max_topic_size", json!("10GB"), "10000000000"),
    ];
    for (key, value, stored) in cases {
        let options = create(json!({"name": key, "partitions_count": 1, key: value}));
        assert_eq!(options[key]["value"], stored, "{key}");
        assert_eq!(options[key]["explicit"], true, "{key}");
    }

    // What was released keeps its meaning: `options` wins, and other members are ignored.
    let options = create(json!({
        "name": "old", "partitions_count": 1, "replication_factor": 3, "topic_id": [],
        "primaries": null, "durability": "replicated", "options": {"durability": "persisted"},
    }));
    assert_eq!(options["durability"]["value"], "persisted");

    let nested = r#"{"options":{"message_expiry":"1h"}}"#;
    let updated = cluster.json(0, "PUT", "/streams/s/topics/t", Some(&root), nested);
    assert_eq!(updated.status, 204, "{}", updated.text());
    let topic = cluster.get(0, "/streams/s/topics/t", Some(&root));
    assert_eq!(
        topic.expect("the topic").json()["message_expiry"],
        3_600_000_000_u64
    );
}
