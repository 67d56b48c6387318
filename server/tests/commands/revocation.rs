//! Deleting a token ends what has logged in with it, and nothing else does.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use biplane_wire::{Command, Operation};
use iggy::prelude::StreamClient as _;
use serde_json::{Value, json};

use super::site::{Site, assert_fails, feed, printed};
use crate::support::background::Background;
use crate::support::deployment::{Deployment, LIMIT, Listener, Setup};
use crate::support::raw_client::RawClient;
use crate::support::relay::forward;
use crate::support::ways::{Entry, Transport};
use crate::support::{Credential, ensure, wait_until};

pub(super) const LOGIN: &str = "/personal-access-tokens/login";
pub(super) const REFRESH: &str = "/users/refresh-token";

pub(super) fn status(site: &Site, node: usize, bearer: &str) -> u16 {
    site.call(node, bearer, "GET /users/me", &Value::Null)
        .status
}

fn connect(site: &Site, node: usize, token: &str) -> RawClient {
    RawClient::login_with(site.cluster.address(node), &Credential::Token(token.into())).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn a_deletion_ends_sessions_over_every_transport_at_every_node() {
    let mut site = Site::of(Deployment::new(Setup {
        listeners: Listener::ALL,
        ..Setup::new(3)
    }));
    site.produce("s t --create", "before\n");
    let leaked = site.secret("token create leaked");
    let mut follower = Background::start(
        &mut site.command(&format!("consume s t --group g --follow --token={leaked}")),
    );
    follower.wait_for("before", 1);
    // From now on that 0.12 session reads at another node than the one of its login.
    let next = (site.cluster.primary() + 1) % 3;
    site.run(&format!("lead node-{next}"));
    site.produce("s t", "moved\n");
    follower.wait_for("moved", 1);
    let issued = site.trade(1, LOGIN, &leaked);
    let refreshed = site.trade(2, REFRESH, &issued);
    let mut waiting = TcpStream::connect(site.http(next)).unwrap();
    let poll = format!(
        "GET /streams/s/topics/t/messages/deferred?value=2&wait_us=30000000 HTTP/1.1\r\n\
         host: x\r\nconnection: close\r\nauthorization: Bearer {issued}\r\n\r\n"
    );
    waiting.write_all(poll.as_bytes()).unwrap();
    let raws = [0, 1, 2].map(|node| connect(&site, node, &leaked));
    let mut other = site.cluster.raw(1);
    let ports = site.cluster.ports(0);
    let mut clients = Vec::new();
    for entry in [
        Entry(Transport::WebSocket, ports.websocket.address),
        Entry(Transport::Quic, ports.quic.address),
    ] {
        let client = entry
            .connect_with_defaults_as(&Credential::Token(leaked.clone()))
            .await
            .unwrap();
        client.get_streams().await.unwrap();
        clients.push(client);
    }

    site.run("token delete leaked --yes");
    for (node, mut raw) in raws.into_iter().enumerate() {
        for bearer in [&leaked, &issued, &refreshed] {
            assert_eq!(status(&site, node, bearer), 401);
        }
        let renewal = site
            .cluster
            .post(node, REFRESH, None, &json!({ "token": issued }));
        assert_eq!(renewal.unwrap().status, 401);
        assert!(raw.poll("s", "t", 0, 0, 1).is_err(), "node {node}");
    }
    let mut answer = String::new();
    waiting.read_to_string(&mut answer).unwrap();
    assert!(["503", "401"].contains(&&answer[9..12]), "{answer}");
    // The logout takes a commit after that of the deletion.
    site.cluster.wait("the logout", |cluster| {
        let members = cluster.get_as_root(next, "/status/members")?.text();
        ensure(members == "[]", members)
    });
    site.produce("s t", "after\n");
    let told = follower.ends_with(1);
    assert!(
        !told.contains("after") && told.contains("was deleted"),
        "{told}"
    );
    for client in &clients {
        // A client may go on trying to log in.
        let read = tokio::time::timeout(Duration::from_secs(1), client.get_streams()).await;
        assert!(!matches!(read, Ok(Ok(_))));
    }
    other.streams().unwrap();
    site.audited("reason=deleted_token token=leaked");

    site.cluster.stop(&[2]);
    site.cluster.wipe(2);
    site.cluster.start(2);
    site.cluster.wait_all_ready();
    assert_eq!(status(&site, 2, &refreshed), 401);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_session_that_deletes_its_own_token_lasts_five_seconds() {
    let mut site = Site::start(3);
    let primary = site.cluster.primary();
    let backup = (primary + 1) % 3;
    let binary = site.secret("token create binary");
    let web = site.secret("token create web");
    let [mut own, mut sibling] = [primary; 2].map(|node| connect(&site, node, &binary));
    let [own_jwt, sibling_jwt] = [backup; 2].map(|node| site.trade(node, LOGIN, &web));
    let began = Instant::now();
    own.write(Operation::DeletePersonalAccessToken, b"\x06binary")
        .unwrap();
    let deleted = site.call(
        backup,
        &own_jwt,
        "DELETE /personal-access-tokens/web",
        &Value::Null,
    );
    assert_eq!(deleted.status, 204);
    assert!(sibling.streams().is_err());
    assert_eq!(status(&site, backup, &sibling_jwt), 401);
    wait_until("the end of both sessions", LIMIT, || {
        let ended = [
            own.streams().is_err(),
            status(&site, backup, &own_jwt) == 401,
        ];
        assert!(
            ended == [false; 2] || began.elapsed() > Duration::from_millis(4_500),
            "{ended:?}"
        );
        ensure(ended == [true; 2], format!("{ended:?}"))
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_expiry_ends_no_binary_session_and_revives_none() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("IGGY_PERSONAL_ACCESS_TOKEN_CLEANER_INTERVAL", "1s");
    let site = Site::of(cluster);
    let deleted = site.trade(0, LOGIN, &site.secret("token create deleted --expiry 6s"));
    site.run("token delete deleted --yes");
    let brief = site.secret("token create brief --expiry 6s");
    let mut raw = connect(&site, 0, &brief);
    let issued = site.trade(0, LOGIN, &brief);
    site.run("login --username iggy --password iggy --expiry 1s");
    printed(feed(
        &mut site.command("user password iggy"),
        b"iggy\nchanged\n",
    ));
    wait_until("the cleaner", LIMIT, || {
        let list = site
            .call(0, site.token(), "GET /personal-access-tokens", &Value::Null)
            .text();
        ensure(!list.contains("brief") && !list.contains("login-"), list)
    });
    raw.streams().unwrap();
    assert_eq!(status(&site, 0, &issued), 401);
    assert_eq!(status(&site, 0, &deleted), 401);
    assert_fails(site.bare("token list").output().unwrap(), 1, "Log in again");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_has_forgotten_a_deletion_revives_no_http_token_at_the_expiry() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("IGGY_METADATA_JOURNAL_SLOTS", "256");
    for key in ["ENCODING", "DECODING"] {
        cluster.set_all(&format!("IGGY_HTTP_JWT_{key}_SECRET"), &"s".repeat(32));
    }
    let mut site = Site::of(cluster);
    let deleted = site.trade(0, LOGIN, &site.secret("token create deleted --expiry 6s"));
    let brief = site.secret("token create brief --expiry 6s");
    let kept = site.trade(0, LOGIN, site.token());
    site.run("token delete deleted --yes");
    let snapshot = site.cluster.data(0).join("metadata/snapshot.bin");
    let has_snapshot = (0..10_000).any(|_| {
        connect(&site, 0, site.token());
        snapshot.exists()
    });
    assert!(has_snapshot);
    site.cluster.stop_all();
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    wait_until("the expiry", LIMIT, || match status(&site, 0, &brief) {
        401 => Ok(()),
        other => Err(other.to_string()),
    });
    assert_eq!(status(&site, 0, &kept), 200);
    assert_eq!(status(&site, 0, &deleted), 401);
}

#[test]
fn a_manager_deletes_the_tokens_of_others_but_not_those_of_root() {
    let site = Site::start(1);
    let admin = site.secret("user create admin --admin --with-token");
    let app = site.secret("user create app --monitor --with-token");
    let run = |token: &str, words: &str| site.output(&format!("token {words} --token={token}"));
    for token in [&admin, &app] {
        assert!(printed(run(token, "list --user app")).contains("first"));
    }
    assert!(site.run("token list --user 0").contains("test-1"));
    assert_fails(run(&admin, "list --user nobody"), 1, "no user");
    for (token, user, name) in [
        (&app, "admin", "first"),
        (&app, "nobody", "first"),
        (&admin, "iggy", "test-1"),
        (&admin, "0", "test-1"),
    ] {
        assert_fails(
            run(token, &format!("list --user {user}")),
            1,
            "manage_users",
        );
        let line = format!("DELETE /users/{user}/personal-access-tokens/{name}");
        assert_eq!(site.call(0, token, &line, &Value::Null).status, 403);
    }

    let mut raw = connect(&site, 0, &app);
    // Another user's login leaves the session, and its token, as they are.
    raw.login_again().unwrap();
    let node = site.cluster.ports(0).http.address;
    let unknown = (
        "ends_token_sessions".to_owned(),
        "some_other_property".to_owned(),
    );
    let older = forward(move || node, vec![unknown]);
    let deleted = run(
        &admin,
        &format!("delete first --user app --yes --address {older}"),
    );
    assert_fails(deleted, 0, "keep the sessions");
    assert_eq!(raw.answer().unwrap().command(), Command::Eviction);
    assert_eq!(
        [status(&site, 0, &app), status(&site, 0, &admin)],
        [401, 200]
    );
    site.audited("outcome=done action=delete_personal_access_token object=app/first user=admin");
}
