//! The route for raw bodies, keys in commands, and the tokens that shippers get.

use std::collections::BTreeSet;
use std::io::Write as _;

use base64ct::{Base64, Encoding as _};
use biplane_wire::Partitioning;
use serde_json::{Value, json};

use super::site::{Site, assert_fails, feed};
use crate::support::web::{self, WebAnswer, WebRequest};

const GZIP: &str = "content-encoding: gzip\r\n";
const ZSTD: &str = "content-encoding: zstd\r\n";

/// Posts to a topic of the stream `s`, with `token` as the password of Basic credentials.
fn post(site: &Site, node: usize, token: &str, path: &str, more: &str, body: &[u8]) -> WebAnswer {
    let pair = Base64::encode_string(format!("anyone:{token}").as_bytes());
    let request = WebRequest {
        method: "POST",
        target: &format!("/streams/s/topics/{path}"),
        body: Some(body),
        more: &format!("authorization: Basic {pair}\r\n{more}"),
        ..WebRequest::default()
    };
    web::send(site.cluster.ports(node).http.address, &request).unwrap()
}

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn stored(site: &Site, topic: &str) -> Vec<Value> {
    let lines = site.run(&format!("consume s {topic} --json"));
    Vec::from_iter(
        lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap()),
    )
}

fn assert_placed_by_key(message: &Value, partitions: u32) {
    let key = message["key"].as_str().expect("a key");
    let partition = Partitioning::key_index(key.as_bytes(), partitions);
    assert_eq!(message["partition"], json!(partition), "{message}");
}

#[test]
fn every_node_takes_keyed_lines_for_all_partitions() {
    let site = Site::start(3);
    site.run("topic create s t --partitions 4");
    let lines: String = (0..20)
        .map(|key| format!("{{\"k\":{key}}}\r\n\n"))
        .collect();
    let body = gzip(format!("\u{feff}{lines}keyless").as_bytes());
    for node in site.cluster.all() {
        let path = "t/ingest?split=lines&key_field=/k";
        let answer = post(&site, node, site.token(), path, GZIP, &body);
        assert_eq!(answer.status, 200, "{}", answer.text());
        assert_eq!(answer.json()["messages"], 21);
        assert_eq!(answer.json()["without_key"], 1);
    }
    let messages = stored(&site, "t");
    assert_eq!(messages.len(), 63);
    for message in messages.iter().filter(|it| it["payload"] != "keyless") {
        assert_placed_by_key(message, 4);
        let key = message["key"].as_str().unwrap();
        assert_eq!(message["payload"], format!("{{\"k\":{key}}}"));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn bodies_are_split_as_asked_and_a_refused_one_stores_nothing() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 1");
    let ask = |query: &str, more: &str, body: &[u8]| {
        post(
            &site,
            0,
            site.token(),
            &format!("t/ingest?{query}"),
            more,
            body,
        )
    };
    let packed = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
    let (cut_gzip, cut_zstd) = (gzip(b"abcdef"), packed(b"abcdef"));
    let deep = format!("[1,{}{}]", "[".repeat(100_000), "]".repeat(100_000));
    let large = vec![b'x'; (16 << 20) + 1];
    for (query, more, body, status) in [
        ("", "", &b""[..], 400),
        ("spilt=lines", "", b"a", 400),
        ("key=a&key_field=/a", "", b"a", 400),
        ("key=%FF", "", b"a", 400),
        ("key_header=Authorization", "", b"a", 400),
        ("split=array", "", b"[1,]", 400),
        ("split=array", "", b"[1] 2", 400),
        ("split=array", "", deep.as_bytes(), 400),
        ("", GZIP, &cut_gzip[..cut_gzip.len() - 1], 400),
        ("", ZSTD, &cut_zstd[..cut_zstd.len() - 1], 400),
        ("", "", &large, 413),
        ("", ZSTD, &packed(&large).repeat(1000), 413),
        ("", GZIP, &gzip(&large[..1 << 20]).repeat(1000), 413),
    ] {
        let answer = ask(query, more, body);
        assert_eq!(answer.status, status, "{query} {more}: {}", answer.text());
    }
    for (query, more, body) in [
        ("", "", &b"a\nb"[..]),
        ("", "content-type: application/x-ndjson\r\n", b"c\nd\n"),
        ("split=array", "", br#" [1.50, {"a" : "],"} ] "#),
        ("split=array", "", b"[]"),
        ("split=lines", "", b"\xff\xfee\0\r\0\n\0"),
        (
            "key_header=X-Key",
            &*format!("x-key: ann\r\n{ZSTD}"),
            &packed(b"f"),
        ),
    ] {
        let answer = ask(query, more, body);
        assert_eq!(answer.status, 200, "{query} {more}: {}", answer.text());
    }
    let messages = stored(&site, "t");
    let payloads = Vec::from_iter(messages.iter().map(|it| it["payload"].as_str().unwrap()));
    assert_eq!(
        payloads,
        ["a\nb", "c", "d", "1.50", r#"{"a" : "],"}"#, "e", "f"]
    );
    assert_eq!(messages[6]["key"], "ann");
    assert_eq!(ask("", "", &large[..3_000_000]).status, 200);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn produce_keeps_keys_and_reads_them_back() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 4");
    site.produce("s t --key-field /c", "{\"c\":\"ann\"}\n{\"c\":7}\n");
    site.produce("s t --key-separator ,", "bob,1\n");
    site.produce("s t --key eve", "x\n");
    site.produce("s t --from-json", r#"{"key":"joe","payload":"y"}"#);
    let messages = stored(&site, "t");
    let keys = BTreeSet::from_iter(messages.iter().map(|it| it["key"].as_str().unwrap()));
    assert_eq!(keys, ["7", "ann", "bob", "eve", "joe"].into());
    for message in &messages {
        assert_placed_by_key(message, 4);
    }
    let keyless = feed(&mut site.command("produce s t --key-field /c"), b"{}\n");
    assert_fails(keyless, 1, "line 1 has no string or number");
}

#[test]
fn an_administrator_creates_tokens_for_all_but_root() {
    let site = Site::start(1);
    let plain = site.secret("user create app --with-token");
    let second = site.secret("token create second --user app");
    let me = site.call(0, &second, "GET /users/me", &Value::Null);
    assert_eq!(me.json()["username"], "app");
    site.audited("user=iggy action=create_personal_access_token object=app/second");
    let admin = site.secret("user create admin --with-token");
    site.run("user grant admin --admin");
    let create = |token: &str, user: &str| {
        let line = format!("POST /users/{user}/personal-access-tokens");
        site.call(0, token, &line, &json!({ "name": "third", "expiry": 0 }))
            .status
    };
    assert_eq!(create(&plain, "admin"), 403);
    assert_eq!(create(&admin, "iggy"), 403);
    site.audited("user=admin action=create_personal_access_token object=iggy");
    assert_eq!(create(&admin, "app"), 200);
}
