//! Access that has been ended stays ended: for sessions without a connection, at every node, and
//! across restarts, checkpoints and state transfers.

use std::sync::atomic::{AtomicBool, Ordering};

use biplane_wire::{ErrorCode, Operation};
use serde_json::{Value, json};

use super::incident::restart_in_turn;
use super::revocation::{LOGIN, REFRESH, status};
use super::site::{Site, assert_fails, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::raw_client::v12::DetachedSession;
use crate::support::raw_client::{RawClient, RawError};
use crate::support::unwrapped;
use crate::support::{Credential, wait_until};

/// Nodes with a short metadata log, at which no session times out during a test.
pub(super) fn lasting_sessions(nodes: usize) -> Deployment {
    let mut cluster = Deployment::new(Setup::new(nodes));
    cluster.set_all("IGGY_METADATA_JOURNAL_SLOTS", "256");
    cluster.set_all("IGGY_HEARTBEAT_INTERVAL", "1h");
    cluster
}

impl Site {
    /// A session of protocol 0.12 whose connection has closed.
    pub(super) fn detached(&mut self, node: usize, credentials: &[&str]) -> DetachedSession {
        self.cluster.wait("a login", |cluster| {
            DetachedSession::log_in(cluster.address(node), credentials).map_err(|it| it.to_string())
        })
    }

    /// Whether the session can still be used. All running nodes must agree.
    #[track_caller]
    pub(super) fn binds(&mut self, session: DetachedSession) -> bool {
        let refused = ErrorCode::Unauthenticated.as_u32();
        let answers = Vec::from_iter(self.cluster.running().into_iter().map(|node| {
            self.cluster.wait("an answer to a bind", |cluster| {
                match session.bind(cluster.address(node)) {
                    Ok(_) => Ok(true),
                    Err(RawError::Status(code)) if code == refused => Ok(false),
                    Err(error) => Err(error.to_string()),
                }
            })
        }));
        assert!(answers.iter().all(|it| *it == answers[0]), "{answers:?}");
        answers[0]
    }

    pub(super) fn set_status(&self, bearer: &str, user: &str, status: &str) {
        let (line, body) = (format!("PUT /users/{user}"), json!({ "status": status }));
        let node = self.cluster.running()[0];
        wait_until(status, LIMIT, || {
            let answer = self.call(node, bearer, &line, &body);
            (answer.status == 204).then_some(()).ok_or(answer.text())
        });
    }

    /// Commits more ops than the log of `lasting_sessions` holds.
    pub(super) fn pass_checkpoint(&mut self) {
        let running = self.cluster.running();
        let primary = self.cluster.primary_among(&running);
        for _ in 0..150 {
            drop(self.cluster.raw(primary));
        }
    }

    /// Returns an HTTP token for this password.
    pub(super) fn http_token(&self, node: usize, user: &str, password: &str) -> String {
        let body = json!({ "username": user, "password": password });
        let answer = self.call(node, "", "POST /users/login", &body);
        answer.token().expect("a token")
    }

    /// Creates an access token of the user whom `bearer` belongs to.
    fn token_for(&self, bearer: &str, name: &str) -> Option<String> {
        let body = json!({ "name": name, "expiry": 0 });
        let answer = self.call(0, bearer, "POST /personal-access-tokens", &body);
        (answer.status == 200).then(|| answer.json()["token"].as_str().unwrap().to_owned())
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn sessions_and_tokens_end_after_restarts_and_stay_ended() {
    let mut site = Site::of(lasting_sessions(3));
    let password = site.secret("user create app --admin");
    let issued = site.http_token(1, "app", &password);
    let [leaked, kept] = ["leaked", "kept"].map(|name| site.token_for(&issued, name).unwrap());
    let thieves = [0, 1, 2].map(|node| site.detached(node, &[&leaked]));
    let others = [&[&kept[..]][..], &["app", &password]].map(|it| site.detached(1, it));
    site.pass_checkpoint();
    restart_in_turn(&mut site, &[]);
    site.cluster.stop(&[2]);
    site.cluster.wipe(2);
    site.cluster.start(2);
    site.cluster.wait_all_ready();

    let deleted = site.output("token delete leaked --user app --yes");
    assert!(deleted.stderr.is_empty(), "{}", text(&deleted));
    assert_eq!(thieves.map(|it| site.binds(it)), [false; 3]);
    assert_eq!(others.map(|it| site.binds(it)), [true; 2]);

    let mut connected = [0, 1, 2]
        .map(|node| RawClient::login_as(site.cluster.address(node), "app", &password).unwrap());
    site.run("user end-access app --yes");
    assert_eq!(others.map(|it| site.binds(it)), [false; 2]);
    assert!(connected.iter_mut().all(|raw| raw.streams().is_err()));
    let renewed = site.http_token(2, "app", &password);
    let session = site.detached(2, &["app", &password]);
    site.pass_checkpoint();
    site.cluster.stop_all();
    site.cluster.wipe(1);
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    for node in site.cluster.all() {
        let statuses = [&issued, &kept, &renewed].map(|bearer| status(&site, node, bearer));
        assert_eq!(statuses, [401, 401, 200]);
        let refresh = json!({ "token": issued });
        let refreshed = site.cluster.post(node, REFRESH, None, &refresh);
        assert_eq!(refreshed.unwrap().status, 401);
    }
    assert!(site.binds(session));
}

#[test]
fn a_short_deactivation_ends_sessions_and_keeps_tokens() {
    let mut site = Site::of(lasting_sessions(1));
    let token = site.secret("user create app --admin --with-token");
    let issued = site.trade(0, LOGIN, &token);
    site.token_for(&issued, "before").unwrap();
    let session = site.detached(0, &[&token]);
    assert!(site.binds(session));
    for status in ["inactive", "active"] {
        site.set_status(site.token(), "app", status);
    }
    assert!(!site.binds(session));
    site.token_for(&issued, "after").unwrap();
    let session = site.detached(0, &[&token]);
    assert!(site.binds(session));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn ending_access_takes_manage_users_and_leaves_no_token_of_a_busy_thief() {
    let mut site = Site::of(lasting_sessions(1));
    let admin = site.secret("user create admin --admin --with-token");
    let app = site.secret("user create app --monitor --with-token");
    let end = |site: &Site, bearer: &str, user: &str| {
        let line = format!("PUT /users/{user}/end-access");
        site.call(0, bearer, &line, &Value::Null).status
    };
    for (bearer, user, refusal) in [
        (&app, "app", 403),
        (&app, "admin", 403),
        (&admin, "iggy", 403),
        (&admin, "0", 403),
        (&admin, "nobody", 404),
    ] {
        assert_eq!(end(&site, bearer, user), refusal, "{user}");
    }
    let as_admin =
        |user: &str| site.output(&format!("user end-access {user} --yes --token={admin}"));
    assert_fails(as_admin("iggy"), 1, "only root");
    let stale = "PUT /users/app/end-access?created_at=5";
    assert_eq!(site.call(0, &admin, stale, &Value::Null).status, 404);
    // Over the binary protocol, the status that the HTTP listener uses for this changes nothing.
    let mut raw = RawClient::login_with(site.cluster.address(0), &Credential::Token(admin.clone()));
    let update = b"\x02\x03app\x00\x01\xff";
    raw.as_mut()
        .unwrap()
        .write(Operation::UpdateUser, update)
        .unwrap();
    assert_eq!([&app, &admin].map(|it| status(&site, 0, it)), [200; 2]);

    let (issued, is_over) = (site.trade(0, LOGIN, &app), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for thief in 0..3 {
            let (site, issued, is_over) = (&site, &issued, &is_over);
            scope.spawn(move || {
                for number in (0..2_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let name = format!("planted-{thief}-{}", number % 8);
                    let line = format!("DELETE /personal-access-tokens/{name}");
                    site.call(0, issued, &line, &Value::Null);
                    site.token_for(issued, &name);
                }
            });
        }
        site.audited("action=create_personal_access_token object=app/planted-0-3");
        let ended = as_admin("app");
        is_over.store(true, Ordering::Relaxed);
        printed(ended);
    });
    assert_eq!(site.json("token list --user app")["tokens"], json!([]));
    assert_eq!([&app, &issued].map(|it| status(&site, 0, it)), [401; 2]);
    assert!(!site.run("user describe app --json").contains("generation"));
    site.audited("outcome=done action=end_access object=app user=admin");

    let session = site.detached(0, &["iggy", "iggy"]);
    site.run("user end-access iggy --yes");
    assert!(!site.binds(session) && site.accepts(0, "iggy", "iggy"));
    assert_eq!(status(&site, 0, site.token()), 401);
}

#[test]
fn a_deletion_names_the_remedy_for_sessions_whose_token_is_unknown() {
    let mut cluster = lasting_sessions(1);
    cluster.set_all("BIPLANE_TEST_LEVEL_MAX", "3");
    let mut site = Site::of(cluster);
    let token = site.secret("user create app --monitor --with-token");
    let session = site.detached(0, &[&token]);
    restart_in_turn(&mut site, &[]);
    let deleted = site.output("token delete first --user app --yes");
    assert_fails(deleted, 0, "biplane user end-access");
    assert!(site.binds(session));
    site.run("user end-access app --yes");
    assert!(!site.binds(session));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn status_and_metrics_name_the_tokens_in_use_that_expire() {
    let mut cluster = lasting_sessions(1);
    cluster.set_all("IGGY_PERSONAL_ACCESS_TOKEN_CLEANER_INTERVAL", "1s");
    let mut site = Site::of(cluster);
    let address = site.cluster.address(0);
    site.run("token create unused --expiry 1h");
    let [soon, distant] = ["soon --expiry 1h", "distant --expiry 30d"].map(|words| {
        let token = Credential::Token(site.secret(&format!("token create {words}")));
        RawClient::login_with(address, &token).unwrap()
    });
    let brief = site.secret("token create brief --expiry 4s");
    let session = site.detached(0, &[&brief]);
    let warned = |site: &Site, words: &str| {
        wait_until(words, LIMIT, || {
            let told = unwrapped(&site.run("status"));
            told.contains(words).then(|| told.clone()).ok_or(told)
        })
    };
    let told = warned(
        &site,
        r#"token "soon" of user "iggy" is in use, and expires"#,
    );
    assert!(
        !told.contains("unused") && !told.contains("distant"),
        "{told}"
    );
    for (name, has_series) in [("soon", true), ("distant", true), ("unused", false)] {
        let series =
            format!("biplane_token_expiry_timestamp_seconds{{user=\"iggy\",token=\"{name}\"}}");
        assert_eq!(
            site.cluster.metric(0, &series).is_ok(),
            has_series,
            "{name}"
        );
    }
    drop((soon, distant));

    // The session outlasts its token, and the name outlasts the node's memory.
    wait_until("the cleaner", LIMIT, || {
        let list = site.run("token list");
        (!list.contains("brief")).then_some(()).ok_or(list)
    });
    site.pass_checkpoint();
    restart_in_turn(&mut site, &[]);
    let _connection = session.bind(address).unwrap();
    let told = warned(
        &site,
        r#"token "brief" of user "iggy" is in use, and expired"#,
    );
    assert!(!told.contains("soon"), "{told}");
}
