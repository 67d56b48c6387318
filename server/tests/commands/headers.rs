//! Headers on their way through `consume --json | produce --from-json`.

use base64ct::{Base64, Encoding as _};
use biplane_wire::{TlvBuilder, TlvField, TlvKind};
use serde_json::{Value, json};

use super::site::{Site, assert_fails, feed};
use crate::backup::site::files;
use crate::support::Random;

fn field(kind: u8, data: &[u8]) -> TlvField<'_> {
    let kind = TlvKind(kind);
    TlvField { kind, data }
}

/// A line whose headers are sent as they are.
fn line_with(block: &[u8]) -> String {
    let line = json!({ "headers": Base64::encode_string(block), "payload": "a" });
    format!("{line}\n")
}

/// Checks that the segments of a topic of a stopped node hold these blocks of headers.
fn assert_stored(site: &Site, topic: u32, blocks: &[Vec<u8>]) {
    let mut found = files(
        &site
            .cluster
            .data(0)
            .join(format!("streams/0/topics/{topic}")),
    );
    found.retain(|path, _| path.extension().is_some_and(|ending| ending == "log"));
    let stored: Vec<u8> = found.into_values().flatten().collect();
    let mut rest = &stored[..];
    for block in blocks {
        let position = rest.windows(block.len()).position(|bytes| bytes == block);
        rest = &rest[position.unwrap_or_else(|| panic!("{block:?} is missing")) + block.len()..];
    }
}

#[test]
fn every_kind_of_key_and_value_survives_a_copy() {
    let mut values: Vec<(u8, Vec<u8>)> = vec![(7, 5_i64.to_le_bytes().into()), (6, vec![1])];
    for float in [945.270_695_553_922_3, -0.0, 5e-324, f64::MAX, f64::INFINITY] {
        values.push((15, float.to_le_bytes().into()));
    }
    let mut random = Random::new(1);
    for kind in 1..=16 {
        let size = TlvKind(kind).value_size().unwrap_or(3);
        values.extend([0, 1, 0xff].map(|byte| (kind, vec![byte; size])));
        values.extend((0..20).map(|_| (kind, random.bytes(size))));
    }
    let mut blocks = Vec::new();
    for (kind, data) in &values {
        let value = field(*kind, data);
        let mut block = TlvBuilder::new();
        blocks.push(
            block
                .push(TlvField::string("z\"1\\"), value)
                .bytes()
                .to_vec(),
        );
        // A key of this kind, twice and out of order.
        block.push(value, value).push(value, TlvField::string("b"));
        blocks.push(block.into_bytes());
    }
    let mut site = Site::start(1);
    let lines: String = blocks.iter().map(|block| line_with(block)).collect();
    site.produce("s t --create --from-json", lines);
    site.produce(
        "s copy --create --from-json",
        site.run("consume s t --json"),
    );
    site.cluster.stop_all();
    assert_stored(&site, 1, &blocks);
}

#[test]
fn a_script_can_edit_headers_and_the_others_keep_their_kinds() {
    let mut kept = TlvBuilder::new();
    kept.option("float", TlvKind(14), &1_f32.to_le_bytes());
    kept.option("signed", TlvKind(4), &[5]);
    let mut block = kept.clone();
    block.option("edited", TlvKind(4), &[6]);
    block.option("removed", TlvKind(4), &[7]);
    let mut site = Site::start(1);
    site.produce("s t --create --from-json", line_with(block.bytes()));
    let mut line: Value = site.json("consume s t");
    let shown = json!({ "float": 1.0, "signed": 5, "edited": 6, "removed": 7 });
    assert_eq!(line["headers"], shown);
    line["headers"] = json!({ "float": 1, "signed": 5, "edited": "new" });
    site.produce("s copy --create --from-json", line.to_string());
    assert!(!site.run("consume s copy --json").contains("removed"));

    line["headers_base64"] = json!("AAAA");
    let mut produce = site.command("produce s copy --from-json");
    let refused = feed(&mut produce, line.to_string().as_bytes());
    assert_fails(refused, 1, "no block of headers");
    site.cluster.stop_all();
    kept.option("edited", TlvKind::STRING, b"new");
    assert_stored(&site, 1, &[kept.into_bytes()]);
}

/// Rewrites each number in a line as a tool does that reads it as a double.
fn through_doubles(line: &str, write: fn(f64) -> String) -> String {
    fn rewrite(value: &Value, write: fn(f64) -> String) -> String {
        match value {
            Value::Number(number) => write(number.as_f64().unwrap()),
            Value::Object(pairs) => {
                let pair = |(key, value)| format!("{}:{}", json!(key), rewrite(value, write));
                format!("{{{}}}", Vec::from_iter(pairs.iter().map(pair)).join(","))
            }
            other => other.to_string(),
        }
    }
    rewrite(&serde_json::from_str(line).unwrap(), write) + "\n"
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn numbers_survive_tools_that_read_them_as_doubles() {
    let mut values: Vec<(u8, Vec<u8>)> = vec![(14, 20_f32.to_le_bytes().into())];
    for float in [20.0, -20.0, 0.0, -0.0, 0.5, 1e18, 1e20, f64::NAN] {
        values.push((15, float.to_le_bytes().into()));
    }
    let mut integers = vec![0, 5, (1 << 53) + 1, 1_234_567_890_123_456_789, 1 << 63];
    integers.extend((1..64).map(|shift| 0xfedc_ba98_7654_3211_u64 >> shift));
    for integer in integers {
        for kind in [7, 12] {
            values.extend([integer, !integer].map(|it| (kind, it.to_le_bytes().into())));
        }
    }
    for kind in 3..=13 {
        let size = TlvKind(kind).value_size().unwrap();
        values.push((kind, vec![1; size]));
    }
    let block = |(kind, data): &(u8, Vec<u8>)| {
        let mut block = TlvBuilder::new();
        block.option("n", TlvKind(*kind), data);
        block.into_bytes()
    };
    let blocks = Vec::from_iter(values.iter().map(block));
    let mut site = Site::start(1);
    let lines: String = blocks.iter().map(|block| line_with(block)).collect();
    site.produce("s t --create --from-json", lines);
    let shown = site.run("consume s t --json");
    // The shortest digits as in jq, the same with ".0", an exponent, and every digit.
    let tools: [fn(f64) -> String; 4] = [
        |double| format!("{double}"),
        |double| format!("{double:?}"),
        |double| format!("{double:E}"),
        |double| format!("{double:.*}", usize::from(double.fract() != 0.0)),
    ];
    let origins = |lines: &str| {
        let parse = |line| serde_json::from_str::<Value>(line).unwrap()["origin_timestamp"].take();
        Vec::from_iter(lines.lines().map(parse))
    };
    for (index, tool) in tools.into_iter().enumerate() {
        let lines = String::from_iter(shown.lines().map(|line| through_doubles(line, tool)));
        site.produce(&format!("s u{index} --create --from-json"), lines);
        let copied = site.run(&format!("consume s u{index} --json"));
        assert_eq!(origins(&copied), origins(&shown));
    }
    site.cluster.stop_all();
    (1..=4).for_each(|topic| assert_stored(&site, topic, &blocks));
}

#[test]
fn numbers_without_a_block_and_edits_within_a_double_are_exact() {
    let site = Site::start(1);
    // Release 0.7.0 wrote no block for these.
    let headers = json!({ "float": 20.0, "large": 1_234_567_890_123_456_789_u64, "low": -5 });
    let line = json!({ "headers": headers, "payload": "a" });
    site.produce("s t --create --from-json", line.to_string());
    let mut line = site.json("consume s t");
    assert_eq!(line["headers"], headers);
    line["headers"]["large"] = json!(1_234_567_890_123_456_790_u64);
    site.produce("s u --create --from-json", line.to_string());
    assert_eq!(site.json("consume s u")["headers"], line["headers"]);
}
