//! A right ends with its stream or topic, and a session with its user's activity.

use serde_json::{Value, json};

use super::{http, log_in};
use crate::backup::site::{STREAM, Site, TOPICS, assert_says};
use crate::support::raw_client::RawClient;

/// Lets `guest` read these streams, or only these topics of them.
fn grant(site: &mut Site, streams: &[(u32, Option<u32>)]) {
    let mut permissions = site.get(0, "/users/guest")["permissions"].clone();
    permissions["streams"] = json!({});
    for (stream, topic) in streams {
        let reads = json!({
            "manage_topic": false, "read_topic": true, "poll_messages": true,
            "send_messages": false,
        });
        permissions["streams"][stream.to_string()] = json!({
            "manage_stream": false, "read_stream": topic.is_none(), "manage_topics": false,
            "read_topics": false, "poll_messages": false, "send_messages": false,
            "topics": topic.map(|topic| json!({ topic.to_string(): reads })),
        });
    }
    site.call(
        "PUT",
        "/users/guest/permissions",
        json!({ "permissions": permissions }),
    );
}

#[track_caller]
fn assert_guest_gets(site: &mut Site, status: u16, target: &str) {
    for node in site.cluster.running() {
        let guest = log_in(site, node, "guest", "secret").unwrap();
        let answer = http(site, node, &guest, &format!("GET {target}"), &Value::Null);
        assert_eq!(answer.status, status, "{target} at node {node}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_right_ends_with_its_stream_or_topic_and_one_that_came_first_never_holds() {
    let mut site = Site::with_topics(3);
    site.create_user("guest", |_| false);
    let create = |site: &mut Site, name| {
        site.call("POST", "/streams", json!({ "name": name }))
            .json()["id"]
            .clone()
    };
    assert_eq!(create(&mut site, "trial"), 1);
    grant(&mut site, &[(0, Some(1)), (1, None), (2, None)]);
    assert_guest_gets(&mut site, 200, "/streams/trial");
    site.call("DELETE", "/streams/trial", Value::Null);
    assert_eq!(create(&mut site, "payroll"), 1);
    assert_guest_gets(&mut site, 403, "/streams/payroll");
    assert_eq!(create(&mut site, "planned"), 2);
    assert_guest_gets(&mut site, 403, "/streams/planned");
    grant(&mut site, &[(0, Some(1)), (2, None)]);

    let topic = format!("/streams/{STREAM}/topics/{}", TOPICS[1]);
    assert_guest_gets(&mut site, 200, &topic);
    site.call("DELETE", &topic, Value::Null);
    site.cluster.kill(&[0, 1, 2]);
    site.start();
    site.create_topic(TOPICS[1]);
    assert_guest_gets(&mut site, 403, &topic);
    assert_guest_gets(&mut site, 200, "/streams/planned");
    let logs: String = site
        .cluster
        .all()
        .map(|node| site.cluster.log(node))
        .collect();
    assert_says(&logs, "removing a permission");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deactivated_user_loses_her_connections_and_tokens() {
    let mut site = Site::with_topics(3);
    site.create_user("alice", |_| true);
    let jwt = log_in(&mut site, 1, "alice", "secret").unwrap();
    let connect = |node| {
        site.cluster.wait("a login", |it| {
            RawClient::login_as(it.address(node), "alice", "secret").map_err(|it| it.to_string())
        })
    };
    let mut connections: Vec<RawClient> = (0..3).map(connect).collect();
    site.call("PUT", "/users/alice", json!({ "status": "inactive" }));
    let mallory = json!({ "username": "mallory", "password": "secret", "status": "active" });
    for (node, connection) in connections.iter_mut().enumerate() {
        assert_eq!(
            http(&mut site, node, &jwt, "POST /users", &mallory).status,
            401
        );
        assert_eq!(
            http(&mut site, node, &jwt, "GET /streams", &Value::Null).status,
            401
        );
        assert!(connection.streams().is_err());
        assert!(connection.ping().is_err(), "the connection is closed");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_last_user_who_may_manage_users_stays() {
    let mut site = Site::with_topics(1);
    let (root, inactive) = (site.cluster.renew_token(0), json!({ "status": "inactive" }));
    assert_eq!(
        http(&mut site, 0, &root, "PUT /users/0", &inactive).status,
        400
    );
    site.create_user("alice", |_| true);
    let alice = log_in(&mut site, 0, "alice", "secret").unwrap();
    site.call("PUT", "/users/0", inactive.clone());
    for (line, body) in [
        ("PUT /users/alice", inactive),
        ("DELETE /users/alice", Value::Null),
        (
            "PUT /users/alice/permissions",
            json!({ "permissions": null }),
        ),
    ] {
        assert_eq!(
            http(&mut site, 0, &alice, line, &body).status,
            400,
            "{line}"
        );
    }
    let active = json!({ "status": "active" });
    assert_eq!(
        http(&mut site, 0, &alice, "PUT /users/0", &active).status,
        204
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deleted_access_token_sends_no_more_over_its_open_session() {
    let mut site = Site::with_topics(3);
    let created = site.call(
        "POST",
        "/personal-access-tokens",
        json!({ "name": "app", "expiry": 0 }),
    );
    let token = created.json()["token"].as_str().unwrap().to_owned();
    let line = format!("POST /streams/{STREAM}/topics/{}/messages", TOPICS[1]);
    let batch = json!({
        "partitioning": { "kind": "partition_id", "value": "AAAAAA==" },
        "messages": [{ "payload": "eA==" }],
    });
    let statuses = |site: &mut Site| {
        [0, 1, 2, 0, 1, 2].map(|node| http(site, node, &token, &line, &batch).status)
    };
    assert_eq!(statuses(&mut site), [201; 6]);
    site.call("DELETE", "/personal-access-tokens/app", Value::Null);
    assert_eq!(statuses(&mut site), [401; 6]);
}
