//! `biplane stream list`.

use serde_json::json;

use super::site::Site;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_list_of_streams_adds_up_what_a_user_may_see() {
    let site = Site::start(1);
    assert_eq!(site.json("stream list"), json!({ "streams": [] }));
    for place in ["shop a", "shop b", "empty gone", "logs a"] {
        site.produce(&format!("{place} --create"), "x\n");
    }
    site.run("topic delete empty gone --yes");
    let bytes = site.json("topic list shop a")["topics"][0]["bytes"]
        .as_u64()
        .unwrap();
    let row = |name: &str, count: u64| {
        let bytes = count * bytes;
        json!({ "stream": name, "topics": count, "messages": count, "bytes": bytes })
    };
    assert_eq!(
        site.json("stream list")["streams"],
        json!([row("shop", 2), row("empty", 0), row("logs", 1)])
    );
    let table = site.run("stream list");
    let words: Vec<_> = table.split_whitespace().take(7).collect();
    assert_eq!(words.join(" "), "stream topics messages bytes shop 2 2");

    let token = site.run("user create app --consume shop/a --produce logs/a --exact --with-token");
    let hidden = json!({ "stream": "logs", "topics": 1, "messages": null, "bytes": null });
    assert_eq!(
        site.json(&format!("stream list --token={}", token.trim()))["streams"],
        json!([row("shop", 1), hidden])
    );
}
