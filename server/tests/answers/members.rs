//! A member of a consumer group that logs in again under its client id.

use std::time::{Duration, Instant};

use biplane_wire::Operation;
use serde_json::json;

use crate::backup::site::Site;
use crate::support::ensure;
use crate::support::raw_client::RawClient;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_member_that_logs_in_again_at_a_backup_stays_until_that_node_is_gone() {
    let mut site = Site::new(3);
    site.cluster.set_all("IGGY_HEARTBEAT_INTERVAL", "3s");
    site.start();
    site.create_topics();
    let (_, join) = site.create_group();
    let primary = site.cluster.primary();
    let backup = (primary + 1) % 3;
    let mut first = site.cluster.raw(primary);
    first
        .write_next(Operation::JoinConsumerGroup, &join)
        .unwrap();
    let mut second = RawClient::resume(site.cluster.address(backup), first.request_id()).unwrap();
    drop(first);

    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(6) {
        second.ping().unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_ne!(site.get(primary, "/status/members"), json!([]));
    site.cluster.kill(&[backup]);
    site.cluster.wait("the end of the membership", |cluster| {
        let members = cluster.get_as_root(primary, "/status/members")?.json();
        ensure(members == json!([]), members.to_string())
    });
}
