//! A session or token belongs to one creation of one user, and every node knows a changed login.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{done, http, rare_heartbeats, ready};
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawClient, RawError};
use crate::support::web::WebAnswer;

fn create(cluster: &Deployment, node: usize, root: &str, name: &str) -> Value {
    let permissions = done(cluster, node, root, "GET /users/0", Value::Null)["permissions"].clone();
    let user = json!({
        "username": name, "password": "first", "status": "active", "permissions": permissions,
    });
    done(cluster, node, root, "POST /users", user)["id"].clone()
}

fn log_in(cluster: &Deployment, node: usize, name: &str, password: &str) -> WebAnswer {
    let body = json!({ "username": name, "password": password });
    http(cluster, node, "", "POST /users/login", body)
}

fn token(answer: &WebAnswer) -> String {
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.token().expect("a token")
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn connections_and_tokens_end_with_their_user() {
    let (cluster, root) = ready(rare_heartbeats(), &[]);
    let id = create(&cluster, 0, &root, "alice");
    let jwt = token(&log_in(&cluster, 1, "alice", "first"));
    let made = json!({ "name": "alice's", "expiry": 0 });
    let made = done(&cluster, 0, &jwt, "POST /personal-access-tokens", made);
    let connect = |node| RawClient::login_as(cluster.address(node), "alice", "first").unwrap();
    let mut connections: Vec<RawClient> = cluster.all().map(connect).collect();

    done(&cluster, 0, &root, "DELETE /users/alice", Value::Null);
    assert_eq!(
        create(&cluster, 0, &root, "admin"),
        id,
        "the id is used again"
    );
    for node in cluster.all() {
        for bearer in [&jwt[..], made["token"].as_str().unwrap()] {
            for (line, body) in [
                ("GET /users/me", Value::Null),
                ("GET /status", Value::Null),
                ("GET /metrics", Value::Null),
                ("POST /streams", json!({ "name": "taken" })),
                ("POST /users/refresh-token", json!({ "token": bearer })),
            ] {
                let answer = http(&cluster, node, bearer, line, body);
                assert_eq!(
                    answer.status,
                    401,
                    "{line} at node {node}: {}",
                    answer.text()
                );
            }
        }
        let streams = connections[node].streams();
        assert!(
            matches!(streams, Err(RawError::Status(40))),
            "node {node}: {streams:?}"
        );
        let admin = token(&log_in(&cluster, node, "admin", "first"));
        let me = done(&cluster, node, &admin, "GET /users/me", Value::Null);
        assert_eq!(me["username"], "admin");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_knows_a_changed_login_at_once() {
    let (mut cluster, root) = ready(rare_heartbeats(), &[]);
    let primary = cluster.primary();
    for backup in cluster.all_from(primary).into_iter().skip(1) {
        let name = format!("user-{backup}");
        let binary = |password| RawClient::login_as(cluster.address(backup), &name, password);
        let is_refused = |password| {
            matches!(binary(password), Err(RawError::Evicted(_)))
                && log_in(&cluster, backup, &name, password).error_id() == Some(42)
        };
        create(&cluster, primary, &root, &name);
        binary("first").expect("a new user logs in");

        let change = json!({ "current_password": "first", "new_password": "second" });
        done(
            &cluster,
            primary,
            &root,
            &format!("PUT /users/{name}/password"),
            change,
        );
        assert!(is_refused("first"));
        let jwt = token(&log_in(&cluster, backup, &name, "second"));

        let inactive = json!({ "status": "inactive" });
        done(
            &cluster,
            primary,
            &root,
            &format!("PUT /users/{name}"),
            inactive,
        );
        assert!(is_refused("second"));
        let renewal = json!({ "token": jwt });
        assert_eq!(
            http(&cluster, backup, "", "POST /users/refresh-token", renewal).status,
            401
        );
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_old_password_opens_only_the_diagnosis_of_a_node_that_missed_its_change() {
    let (mut cluster, root) = ready(Setup::new(3), &[]);
    let [primary, other, missed] = cluster.all_from(0)[..] else {
        unreachable!()
    };
    create(&cluster, primary, &root, "alice");
    token(&log_in(&cluster, missed, "alice", "first"));
    cluster.wait("the user at the backup", |it| {
        it.login(missed).map_err(|error| error.to_string())
    });
    // It stays up, and its links carry nothing from here on.
    cluster.signal(missed, Signal::STOP);
    cluster.stop(&[other]);
    cluster.kill(&[primary]);
    cluster.start_each(&[primary, other]);
    cluster.primary_among(&[primary, other]);
    let change = json!({ "current_password": "first", "new_password": "second" });
    done(
        &cluster,
        primary,
        &root,
        "PUT /users/alice/password",
        change,
    );
    cluster.kill(&[primary, other]);
    cluster.signal(missed, Signal::CONT);

    assert!(RawClient::login_as(cluster.address(missed), "alice", "first").is_err());
    let old = token(&log_in(&cluster, missed, "alice", "first"));
    let status = |node, line| http(&cluster, node, &old, line, Value::Null).status;
    assert_eq!(status(missed, "GET /status"), 200);
    assert_eq!(status(missed, "GET /streams"), 503);
    let unchanged = token(&cluster.http_login(missed).unwrap());

    cluster.start_each(&[primary, other]);
    cluster.wait_all_ready();
    for node in cluster.all() {
        assert_eq!(
            http(&cluster, node, &old, "GET /streams", Value::Null).status,
            401
        );
        done(&cluster, node, &unchanged, "GET /streams", Value::Null);
    }
}
