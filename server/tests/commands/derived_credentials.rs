//! Every way to get a credential from another, and when the result ends.

use std::time::{SystemTime, UNIX_EPOCH};

use biplane_wire::request::CreatePersonalAccessToken;
use biplane_wire::response::RawPersonalAccessToken;
use biplane_wire::{Codec as _, ErrorCode, Name, Operation};
use serde_json::{Value, json};

use super::ended_access::lasting_sessions;
use super::revocation::{LOGIN, REFRESH, status};
use super::site::{Site, assert_fails, feed, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::raw_client::v12::DetachedSession;
use crate::support::raw_client::{RawClient, RawError};
use crate::support::{Credential, server, wait_until};

const SECOND: u64 = 1_000_000;
const TOO_LONG: u32 = ErrorCode::InvalidPersonalAccessTokenExpiry.as_u32();

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    AccessToken,
    HttpToken,
}

/// A route that turns an HTTP token or an access token into an HTTP token.
fn trade(site: &Site, route: &str, token: &str) -> Option<String> {
    let answer = site.call(0, "", &format!("POST {route}"), &json!({ "token": token }));
    answer.token()
}

/// Asks for an access token over each kind of session that `token` opens. A refusal must be one of
/// the lifetime.
fn create(site: &Site, (kind, token): &(Kind, String), micros: u64) -> Vec<Option<String>> {
    let name = || {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        now.as_nanos().to_string()
    };
    let body = json!({ "name": name(), "expiry": micros });
    let answer = site.call(0, token, "POST /personal-access-tokens", &body);
    let is_known = answer.status == 200 || answer.error_id() == Some(TOO_LONG.into());
    assert!(is_known, "{}", answer.text());
    let mut made = vec![answer.json()["token"].as_str().map(str::to_owned)];
    if *kind == Kind::HttpToken {
        return made;
    }
    let address = site.cluster.address(0);
    let sessions = [
        RawClient::login_with(address, &Credential::Token(token.clone())),
        DetachedSession::log_in(address, &[token]).and_then(|it| it.bind(address)),
    ];
    for mut session in sessions.map(Result::unwrap) {
        let name = name();
        let request = CreatePersonalAccessToken {
            name: Name::new(&name).unwrap(),
            expiry: micros,
        };
        let reply = session.write_next(Operation::CreatePersonalAccessToken, &request.encode());
        made.push(match reply {
            Ok(reply) => {
                let raw = RawPersonalAccessToken::decode(&reply).unwrap();
                Some(raw.token.as_str().to_owned())
            }
            Err(RawError::Status(TOO_LONG) | RawError::Rejected(TOO_LONG)) => None,
            Err(error) => panic!("{error}"),
        });
    }
    made
}

/// Takes every way from `source`, which lasts less than a minute and more than `micros`.
fn derive(site: &Site, source: &(Kind, String), micros: u64) -> Vec<(Kind, String)> {
    for too_long in [0, u64::MAX, 60 * SECOND] {
        let made = create(site, source, too_long);
        assert!(made.iter().all(Option::is_none), "{source:?}: {made:?}");
    }
    let route = match source.0 {
        Kind::AccessToken => LOGIN,
        Kind::HttpToken => REFRESH,
    };
    let made = create(site, source, micros).into_iter();
    let mut all = Vec::from_iter(made.map(|it| (Kind::AccessToken, it.expect("a token"))));
    all.push((Kind::HttpToken, trade(site, route, &source.1).unwrap()));
    all
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn nothing_outlasts_the_token_that_it_was_made_from() {
    let site = Site::start(1);
    let first = (
        Kind::AccessToken,
        site.secret("token create short --expiry 20s"),
    );
    let mut all = derive(&site, &first, 12 * SECOND);
    for source in all.clone() {
        all.extend(derive(&site, &source, 3 * SECOND));
    }
    assert_eq!(all.len(), 4 + 3 * 4 + 2);
    wait_until("the expiry", LIMIT, || {
        let status = status(&site, 0, &first.1);
        (status == 401).then_some(()).ok_or(status.to_string())
    });
    for (kind, token) in all {
        assert_eq!(status(&site, 0, &token), 401, "{kind:?}");
        for route in [LOGIN, REFRESH] {
            assert_eq!(trade(&site, route, &token), None, "{kind:?} at {route}");
        }
    }
}

#[test]
fn a_token_that_outlasts_the_profile_takes_the_password() {
    let site = Site::start(1);
    let login = format!(
        "login --address {} --username iggy --password iggy",
        site.address
    );
    printed(site.bare(&login).output().unwrap());
    printed(
        site.bare("token create short --expiry 1h")
            .output()
            .unwrap(),
    );
    let endless = site.bare("token create endless");
    assert_fails(
        site.bare("token create endless").output().unwrap(),
        1,
        "cannot outlast",
    );
    let (has_succeeded, screen) = site.on_terminal(&endless, "Password of iggy", "iggy\n");
    assert!(has_succeeded, "{screen}");
    assert!(site.run("token list").contains("endless"));
}

fn assert_ended(site: &Site, token: &str) {
    for node in site.cluster.all() {
        wait_until("a refusal", LIMIT, || {
            let status = status(site, node, token);
            (status == 401).then_some(()).ok_or(status.to_string())
        });
    }
    assert_eq!(trade(site, REFRESH, token), None);
    let body = json!({ "name": "later", "expiry": SECOND });
    let answer = site.call(0, token, "POST /personal-access-tokens", &body);
    assert_eq!(answer.status, 401);
}

/// Returns the HTTP tokens that have ended, and the tokens that must go on working.
fn end_logins(site: &Site) -> (Vec<String>, Vec<String>) {
    let mut password = "first".to_owned();
    let user = json!({ "username": "ada", "password": password, "status": "active" });
    assert_eq!(site.call(0, site.token(), "POST /users", &user).status, 200);
    let (mut ended, mut kept) = (Vec::new(), Vec::new());
    for way in ["change", "reset", "logout"] {
        let [token, other] = [(); 2].map(|()| site.http_token(0, "ada", &password));
        let renewed = trade(site, REFRESH, &token).unwrap();
        let made = create(site, &(Kind::HttpToken, token.clone()), 0);
        let application = made[0].clone().unwrap();
        kept.extend([trade(site, LOGIN, &application).unwrap(), application]);
        match way {
            "change" => {
                let body = json!({ "current_password": password, "new_password": "second" });
                assert_eq!(
                    site.call(0, &token, "PUT /users/ada/password", &body)
                        .status,
                    204
                );
                password = "second".to_owned();
                ended.push(other);
            }
            "reset" => {
                password = "third".to_owned();
                printed(feed(
                    &mut site.command("user password ada --reset"),
                    b"third\n",
                ));
                ended.push(other);
            }
            _ => {
                assert_eq!(
                    site.call(0, &token, "DELETE /users/logout", &Value::Null)
                        .status,
                    204
                );
                kept.push(other);
            }
        }
        ended.extend([token, renewed]);
        ended.iter().for_each(|token| assert_ended(site, token));
    }
    (ended, kept)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_new_password_or_a_logout_ends_http_tokens_at_every_node_for_good() {
    let mut site = Site::of(lasting_sessions(3));
    let (ended, kept) = end_logins(&site);
    site.pass_checkpoint();
    site.cluster.kill_all();
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    ended.iter().for_each(|token| assert_ended(&site, token));
    for token in kept {
        assert_eq!(status(&site, 0, &token), 200);
    }
}

#[test]
fn a_cluster_with_a_copy_of_the_shared_secret_refuses_the_tokens_of_another() {
    let start = |name| {
        Site::of(Deployment::new(Setup {
            name,
            always_clustered: true,
            ..Setup::new(1)
        }))
    };
    let own = start("one");
    let token = own.http_token(0, "iggy", "iggy");
    assert_eq!(status(&own, 0, &token), 200);
    for name in ["two", "one"] {
        assert_eq!(status(&start(name), 0, &token), 401, "{name}");
    }
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn a_new_password_ends_the_http_tokens_of_the_last_release() {
    let cluster = Deployment::new(Setup {
        always_clustered: true,
        program: server::old_program(),
        ..Setup::new(1)
    });
    let mut site = Site::of(cluster);
    let password = site.secret("user create ada");
    let token = site.http_token(0, "ada", &password);
    site.cluster.stop_all();
    site.cluster.install(0, &server::program_under_test());
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    assert!(trade(&site, REFRESH, &token).is_some());
    printed(feed(
        &mut site.command("user password ada --reset"),
        b"second\n",
    ));
    assert_ended(&site, &token);
}
