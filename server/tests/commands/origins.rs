//! Origin timestamps and unknown fields in `consume --json | produce --from-json`.

use serde_json::{Value, json};

use super::site::{Site, assert_fails, feed};

/// The widest span of origin timestamps that one batch can store.
const SPAN_MAX: u64 = u32::MAX as u64;

fn messages(site: &Site, words: &str) -> Vec<Value> {
    let lines = site.run(&format!("consume {words} --json"));
    let parse = |line| serde_json::from_str(line).unwrap();
    lines.lines().map(parse).collect()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_keeps_origin_timestamps_however_far_apart_they_are() {
    let site = Site::start(1);
    let base = 1_700_000_000_000_000;
    let origins = [
        Some(base),
        Some(base + SPAN_MAX),
        Some(base + 1),
        // It is near the previous message, and one microsecond too far from the latest.
        Some(base - 1),
        Some(base + SPAN_MAX),
        None,
        Some(0),
        Some(u64::MAX),
        Some(u64::MAX - 7),
        Some(base),
    ];
    let mut input = String::new();
    for (index, origin) in origins.iter().enumerate() {
        for partition in 0..2 {
            let line = json!({
                "partition": partition, "origin_timestamp": origin, "payload": index.to_string(),
            });
            input += &format!("{line}\n");
        }
    }
    for topic in ["t", "copy"] {
        site.run(&format!("topic create s {topic} --partitions 2"));
    }
    site.produce("s t --from-json --linger 1h", input);
    site.produce("s copy --from-json", site.run("consume s t --json"));
    for partition in 0..2 {
        let [sent, copied] =
            ["t", "copy"].map(|it| messages(&site, &format!("s {it} --partition {partition}")));
        assert_eq!([sent.len(), copied.len()], [origins.len(); 2]);
        for (index, (sent, copied)) in sent.iter().zip(&copied).enumerate() {
            assert_eq!(sent["payload"], index.to_string());
            let shown = sent["origin_timestamp"].as_u64().unwrap();
            match origins[index] {
                Some(origin) => assert_eq!(shown, origin),
                None => assert!(shown.abs_diff(sent["timestamp"].as_u64().unwrap()) < SPAN_MAX),
            }
            for key in ["payload", "id", "origin_timestamp"] {
                assert_eq!(sent[key], copied[key]);
            }
        }
    }
    // A poll that begins within a batch has the same times.
    let within = messages(&site, "s t --partition 0 --from 1 --count 1");
    assert_eq!(within[0]["origin_timestamp"], base + SPAN_MAX);

    for wrong in [json!(-1), json!(1.5), json!("2026-01-31")] {
        let line = json!({ "origin_timestamp": wrong, "payload": "a" }).to_string();
        let mut produce = site.command("produce s t --from-json");
        assert_fails(feed(&mut produce, line.as_bytes()), 1, "line 1");
    }
}

#[test]
fn each_ignored_field_is_named_once() {
    let site = Site::start(1);
    let warnings = |input: &str| {
        let mut produce = site.command("produce s t --create --from-json");
        let output = feed(&mut produce, input.as_bytes());
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{said}");
        Vec::from_iter(said.lines().map(str::to_owned))
    };
    let keyed = "{\"tag\":\"k\",\"payload\":\"a\"}\n".repeat(3);
    let timed = "{\"tag\":[1e999],\"timestamp\":5,\"\\u001b\":1,\"payload\":\"b\"}\n".repeat(3);
    let said = warnings(&[keyed, timed].concat());
    assert_eq!(said.len(), 2, "{said:?}");
    assert!(said[0].contains("field \"tag\", first seen in line 1"));
    assert!(said[1].contains(r#"fields "timestamp", "\u{1b}", first seen in line 4"#));

    let own = site.run("consume s t --json");
    assert_eq!(own.lines().count(), 6);
    assert_eq!(warnings(&own), [""; 0]);
    let line = |number| format!("{{\"field-{number}\":1,\"payload\":\"c\"}}\n");
    assert_eq!(warnings(&String::from_iter((0..100).map(line))).len(), 20);
}
