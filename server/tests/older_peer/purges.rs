//! Apache Iggy purges what it holds when it learns of a purge, so nodes refuse one beside it.

use biplane_wire::request::{StreamRequest, TopicRequest};
use biplane_wire::{Codec as _, ErrorCode, Identifier, Operation};
use serde_json::json;

use super::{PLACE, start};
use crate::backup::site::{STREAM, Site, assert_says, ends_with};
use crate::support::raw_client::RawError;
use crate::support::web::WebRequest;
use crate::support::{PASSWORD, USER, ensure, server};

fn assert_refuses_purges(site: &mut Site) {
    let bearer = site.cluster.renew_token(0);
    for (node, path) in [(0, ""), (1, "/topics/t")] {
        let target = format!("/streams/{STREAM}{path}/purge");
        let request = WebRequest::new("DELETE", &target, Some(&bearer));
        let answer = site.cluster.ask_until_served(node, request, &json!({}));
        assert_eq!(answer.status, 400, "{target}");
        assert_says(&answer.text(), "replace that node with Biplane");
    }
    let [stream, topic] = [STREAM, PLACE.0].map(|name| Identifier::named(name).unwrap());
    let mut client = site.cluster.raw(0);
    for (operation, body) in [
        (Operation::PurgeStream, StreamRequest { stream }.encode()),
        (
            Operation::PurgeTopic,
            TopicRequest { stream, topic }.encode(),
        ),
    ] {
        let refusal = client.write_next(operation, &body).unwrap_err();
        let code = ErrorCode::FeatureUnavailable.as_u32();
        assert!(
            matches!(refusal, RawError::Status(it) if it == code),
            "{refusal:?}"
        );
    }
}

#[test]
fn a_purge_is_refused_until_the_older_peer_is_replaced_and_a_topic_can_be_created_again() {
    let mut site = Site::new(3);
    let peer = start(&mut site, "persisted");
    site.cluster.wait_warning(0, "older_peer");
    assert_refuses_purges(&mut site);
    let address = site.cluster.ports(0).http.address.to_string();
    let mut purge = server::program();
    purge.args([
        "topic",
        "purge",
        STREAM,
        PLACE.0,
        "--yes",
        "--address",
        &address,
    ]);
    purge.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
    assert_says(&ends_with(1, &mut purge), "replace that node with Biplane");
    let topic = format!("/streams/{STREAM}/topics/{}", PLACE.0);
    assert_eq!(site.get(0, &topic)["messages_count"], 1);

    site.call("DELETE", &topic, json!({}));
    site.post_topic(&json!({ "name": PLACE.0, "partitions_count": 1 }));
    site.send(PLACE, 1, 10);

    // A peer that is down would learn of the purge after later messages.
    drop(peer);
    site.cluster.wait("the end of the link", |cluster| {
        let warnings = cluster.report(0)?["warnings"].to_string();
        ensure(!warnings.contains("client protocol 0.12"), warnings)
    });
    assert_refuses_purges(&mut site);

    site.cluster.start(2);
    let bearer = site.cluster.renew_token(0);
    site.cluster.wait("the purge", |cluster| {
        let target = format!("{topic}/purge");
        let request = WebRequest::new("DELETE", &target, Some(&bearer));
        let answer = crate::support::web::send(cluster.ports(0).http.address, &request)?;
        ensure(answer.status == 204, answer.text())
    });
    assert_eq!(site.get(0, &topic)["messages_count"], 0);
}
