//! The target's retention waits for a consumer whose position cannot be stored yet.

use serde_json::json;

use super::scene::{pins, send, site_with};
use super::sources::{QUICK_RETENTION, expire};
use crate::commands::site::Site;

fn store(site: &Site, offset: u64) {
    let body = json!({ "consumer_id": 9, "partition_id": 0, "offset": offset });
    let line = "PUT /streams/s/topics/t/consumer-offsets";
    assert!(site.call(0, site.token(), line, &body).status < 300);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_copy_holds_the_messages_of_a_consumer_that_has_no_offset_yet() {
    let site = site_with(QUICK_RETENTION);
    site.run("topic create s t");
    send(&site, "t", 0, 0..5, 1);
    store(&site, 4);
    expire(&site, "t", "");
    send(&site, "t", 0, 5..10, 1);
    let warnings = || site.json("topic copy s t s u")["position_warnings"].to_string();
    assert!(warnings().contains("consumer 9 has read none"));
    assert_eq!(pins(&site, "s/u"), 1);

    store(&site, 6);
    assert_eq!(warnings(), "[]");
    assert_eq!(pins(&site, "s/u"), 0);
}
