//! Nodes that lack messages of which the log says nothing.

use serde_json::json;

use super::backup::Status;
use super::node::{OlderPeer, State};
use super::{PLACE, partition, replace_last, start};
use crate::agreement::wait_reason;
use crate::backup::site::Site;
use crate::support::deployment::LIMIT;
use crate::support::wait_until;
use crate::support::web::WebRequest;

/// Returns once both nodes follow the peer in an empty partition.
fn follow_idle_peer(site: &mut Site) -> OlderPeer {
    let peer = replace_last(site, State::default());
    let options = json!({ "durability": "replicated" });
    site.post_topic(&json!({ "name": PLACE.0, "partitions_count": 1, "options": options }));
    wait_until("the partition at the older peer", LIMIT, || {
        let mut state = peer.state();
        let group = state.groups.get_mut(&partition());
        group.map(|it| it.lead_idly()).ok_or(String::new())
    });
    for node in 0..2 {
        site.cluster.wait("the peer to lead", |cluster| {
            let page = cluster
                .get_as_root(node, "/status/groups?primary=2")?
                .json();
            (page["matched"] == 1).then_some(()).ok_or(page.to_string())
        });
    }
    peer
}

fn replace_disk(site: &mut Site, node: usize) {
    site.cluster.kill(&[node]);
    site.cluster.wipe(node);
    site.cluster.start(node);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_idle_primary_does_not_prove_that_a_partition_is_empty() {
    let mut site = Site::new(3);
    let _peer = follow_idle_peer(&mut site);
    // The peer cannot lead the metadata, so the nodes must soon pass over its view.
    site.cluster
        .set_all("IGGY_CLUSTER_VIEW_CHANGE_STATUS_TIMEOUT", "2s");
    // Node 1 cannot know what the primary has received while it was down.
    site.cluster.kill(&[1]);
    site.cluster.start(1);
    site.cluster.wait_ready(1);
    replace_disk(&mut site, 0);
    let reason = wait_reason(&mut site, 0, "state_withheld");
    assert!(reason["advice"].to_string().contains("biplane refill"));

    let token = site.cluster.renew_token(0);
    let page = site.get(0, "/status/groups?state_withheld=true");
    assert_eq!(page["groups"][0]["group"], "0/0/0");
    let confirm = WebRequest::new("PUT", "/refill/0/0/0/empty", Some(&token));
    let answer = site.cluster.ask_until_served(0, confirm, &json!({}));
    assert_eq!(answer.status, 204);
    site.cluster.wait_ready(0);

    // The next node learns it from that one.
    replace_disk(&mut site, 1);
    site.cluster.wait_ready(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_peer_asks_for_the_state_although_no_retained_op_is_a_batch() {
    let mut site = Site::new(3);
    site.cluster
        .set_all("IGGY_PARTITION_EVICTED_RING_CAPACITY", "1");
    let peer = start(&mut site, "replicated");
    peer.state().misses_partitions = true;
    site.send(PLACE, 3, 10);
    // The batches leave the log once they are flushed, and later ops follow.
    for _ in 0..20 {
        site.store_offset(PLACE.0, 0);
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    peer.state().misses_partitions = false;
    wait_until("the request for the state", LIMIT / 4, || {
        let status = peer.state().groups[&partition()].status;
        (status == Status::WantsState)
            .then_some(())
            .ok_or(format!("{status:?}"))
    });
}
