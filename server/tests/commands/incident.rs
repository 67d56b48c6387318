//! The table of secrets in docs/security.md, row by row, under a producer and a worker.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde_json::Value;

use super::revocation::LOGIN;
use super::site::{Site, feed, printed};
use crate::support::background::Background;
use crate::support::deployment::{Deployment, LIMIT, SECRET, SECRET_VARIABLE, Setup};
use crate::support::raw_client::RawClient;
use crate::support::web_tls::Certificate;
use crate::support::{Credential, ensure, wait_until};

const NEW_SECRET: &str = "the-second-shared-secret-of-these-nodes";
const TOKEN_KEY: &str = "the-second-key-for-the-tokens-of-http";
const OLD_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
const NEW_KEY: &str = "ZmVkY2JhOTg3NjU0MzIxMGZlZGNiYTk4NzY1NDMyMTA=";
const NEW_PASSWORD: &str = "the-second-password";
const SEND_PAUSE: Duration = Duration::from_millis(50);

/// Each step lets its secret leak, restarts all nodes in turn, and only then follows the manual. It
/// returns the secrets that it has used.
type Step = fn(&mut Site) -> Vec<String>;

pub(super) fn restart_in_turn(site: &mut Site, variables: &[(&str, &str)]) {
    for (variable, value) in variables {
        site.cluster.set_all(variable, value);
    }
    for node in site.cluster.all() {
        site.cluster.wait_status(node);
        site.cluster.stop(&[node]);
        site.cluster.start(node);
        site.cluster.wait_all_ready();
    }
}

fn assert_refused(site: &Site, bearer: &str) {
    for node in site.cluster.all() {
        assert_eq!(
            site.call(node, bearer, "GET /users/me", &Value::Null)
                .status,
            401
        );
    }
}

fn access_token(site: &mut Site) -> Vec<String> {
    site.run("topic create shop audits");
    let leaked = site.secret("user create deploy --manage shop --with-token");
    let issued = site.trade(1, LOGIN, &leaked);
    let planted = site.secret(&format!("token create planted --token={leaked}"));
    site.run(&format!("topic delete shop audits --yes --token={planted}"));
    let sessions = [0, 1, 2].map(|node| site.detached(node, &[&leaked]));
    restart_in_turn(site, &[]);
    assert_eq!(sessions.map(|it| site.binds(it)), [true; 3]);
    site.run("token delete first --user deploy --yes");
    assert_eq!(sessions.map(|it| site.binds(it)), [false; 3]);
    assert!(site.run("token list --user deploy").contains("planted"));
    site.run("token delete planted --user deploy --yes");
    let tokens = vec![leaked, issued, planted];
    tokens.iter().for_each(|token| assert_refused(site, token));
    tokens
}

fn password(site: &mut Site) -> Vec<String> {
    let old = site.secret("user create alice --monitor");
    let session = site.detached(1, &["alice", &old]);
    let issued = site.http_token(1, "alice", &old);
    restart_in_turn(site, &[]);
    let mut thief = RawClient::login_as(site.cluster.address(1), "alice", &old).unwrap();
    printed(feed(
        &mut site.command("user password alice --reset"),
        NEW_PASSWORD.as_bytes(),
    ));
    assert!(site.accepts(1, "alice", NEW_PASSWORD) && !site.accepts(1, "alice", &old));
    assert!(site.binds(session));
    site.run("user end-access alice --yes");
    assert!(!site.binds(session) && thief.cluster_metadata().is_err());
    assert_refused(site, &issued);
    vec![old, issued, NEW_PASSWORD.to_owned()]
}

/// Replaces the token with which the commands log in as root.
fn log_in_as_root(site: &mut Site, password: &str) -> String {
    let words = format!("token create renewed --username iggy --password {password}");
    let mut command = site.command(&words);
    let token = printed(command.env_remove("BIPLANE_TOKEN").output().unwrap());
    site.cluster.credential = Credential::Token(token.trim().to_owned());
    site.token().to_owned()
}

fn leaked_root_password(site: &mut Site) -> Vec<String> {
    let session = site.detached(1, &["iggy", "iggy"]);
    let issued = site.http_token(1, "iggy", "iggy");
    let planted = site.secret("token create planted");
    restart_in_turn(site, &[]);
    printed(feed(
        &mut site.command("user password iggy"),
        format!("iggy\n{NEW_PASSWORD}\n").as_bytes(),
    ));
    assert!(site.binds(session));
    site.run("user end-access iggy --yes");
    assert!(!site.binds(session));
    assert_refused(site, &issued);
    assert_refused(site, &planted);
    vec![issued, planted, log_in_as_root(site, NEW_PASSWORD)]
}

fn lost_root_password(site: &mut Site) -> Vec<String> {
    restart_in_turn(site, &[]);
    site.cluster.stop(&[2]);
    let new = printed(site.order_root_password(2, &[], ""))
        .trim()
        .to_owned();
    site.start_with_order(2);
    assert!(site.accepts(0, "iggy", &new) && !site.accepts(0, "iggy", NEW_PASSWORD));
    vec![new]
}

fn shared_secret(site: &mut Site) -> Vec<String> {
    let issued = site.trade(0, LOGIN, site.token());
    restart_in_turn(site, &[]);
    for (own, previous) in [(SECRET, NEW_SECRET), (NEW_SECRET, SECRET), (NEW_SECRET, "")] {
        restart_in_turn(
            site,
            &[
                (SECRET_VARIABLE, own),
                ("IGGY_CLUSTER_AUTH_PREVIOUS_SHARED_SECRET", previous),
            ],
        );
    }
    assert_refused(site, &issued);
    vec![issued, SECRET.to_owned(), NEW_SECRET.to_owned()]
}

fn token_key(site: &mut Site) -> Vec<String> {
    let issued = site.trade(0, LOGIN, site.token());
    restart_in_turn(site, &[]);
    restart_in_turn(site, &[("IGGY_HTTP_JWT_ENCODING_SECRET", TOKEN_KEY)]);
    assert_refused(site, &issued);
    vec![issued, TOKEN_KEY.to_owned()]
}

/// All nodes read the same three files.
fn tls_key(site: &mut Site) -> Vec<String> {
    restart_in_turn(site, &[]);
    let folder = site.cluster.folder().to_owned();
    let new = Certificate::new(&folder, "new");
    let read = |path| fs::read_to_string(path).unwrap();
    let keys = [read(folder.join("KEY")), read(new.key.clone())];
    fs::write(
        folder.join("CA"),
        [read(folder.join("CA")), read(new.cert.clone())].concat(),
    )
    .unwrap();
    fs::copy(&new.cert, folder.join("CERT")).unwrap();
    fs::copy(&new.key, folder.join("KEY")).unwrap();
    for node in site.cluster.all() {
        site.cluster.wait("the new certificate", |cluster| {
            new.session(cluster.ports(node).replica.address, &["iggy-replica"])
        });
    }
    fs::copy(&new.cert, folder.join("CA")).unwrap();
    keys.map(|pem| pem.lines().nth(2).unwrap().to_owned())
        .into()
}

fn encryption_key(site: &mut Site) -> Vec<String> {
    restart_in_turn(site, &[]);
    for (own, previous) in [(OLD_KEY, NEW_KEY), (NEW_KEY, OLD_KEY)] {
        restart_in_turn(
            site,
            &[
                ("IGGY_ENCRYPTION_KEY", own),
                ("IGGY_ENCRYPTION_PREVIOUS_KEYS", &format!("[{previous}]")),
            ],
        );
    }
    vec![OLD_KEY.to_owned(), NEW_KEY.to_owned()]
}

fn site_with_all_secrets() -> Site {
    let mut cluster = Deployment::new(Setup::new(3));
    // The thieves' sessions have no connections, and must not simply time out.
    cluster.set_all("IGGY_HEARTBEAT_INTERVAL", "1h");
    let old = Certificate::new(cluster.folder(), "old");
    for (name, source) in [("CA", &old.cert), ("CERT", &old.cert), ("KEY", &old.key)] {
        let file = cluster.folder().join(name);
        fs::copy(source, &file).unwrap();
        cluster.set_all(
            &format!("IGGY_CLUSTER_TLS_{name}_FILE"),
            file.to_str().unwrap(),
        );
    }
    cluster.set_all("IGGY_CLUSTER_TLS_ENABLED", "true");
    cluster.set_all("IGGY_CLUSTER_TLS_SELF_SIGNED", "false");
    cluster.set_all("IGGY_ENCRYPTION_ENABLED", "true");
    cluster.set_all("IGGY_ENCRYPTION_KEY", OLD_KEY);
    let mut site = Site::of(cluster);
    site.address = [1, 2, 0].map(|node| site.http(node)).join(",");
    site
}

fn numbers_in(text: &str) -> BTreeSet<usize> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn wait_for_numbers(worker: &mut Background, count: usize) {
    wait_until("the worker", LIMIT, || {
        assert_eq!(worker.exit(), None, "{}", worker.told());
        let read = numbers_in(&worker.told()).len();
        ensure(read >= count, format!("{read} of {count}"))
    });
}

#[test]
#[ignore = "takes minutes: scripts/test-long secrets"]
fn every_secret_is_replaced_and_the_logs_name_who_deleted_a_topic() {
    let mut site = site_with_all_secrets();
    site.run("topic create shop orders --partitions 3");
    let sender = site.secret("user create checkout --produce shop/orders --with-token");
    let reader = site.secret("user create billing --consume shop/orders --with-token");
    let mut worker = Background::start(&mut site.command(&format!(
        "consume shop orders --group billing --follow --token={reader}"
    )));
    let mut producer = site.command(&format!("produce shop orders --token={sender}"));
    let mut producer = producer.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    let (running, ended) = mpsc::channel::<()>();
    let writer = std::thread::spawn(move || {
        let mut count = 0;
        while ended.recv_timeout(SEND_PAUSE) == Err(RecvTimeoutError::Timeout) {
            writeln!(input, "{count}").unwrap();
            count += 1;
        }
        count
    });
    wait_for_numbers(&mut worker, 1);

    let mut secrets = vec![
        sender,
        reader,
        site.token().to_owned(),
        "$argon2".to_owned(),
    ];
    let steps: [(&str, Step); 8] = [
        ("a personal access token", access_token),
        ("a user's password", password),
        ("root's leaked password", leaked_root_password),
        ("root's lost password", lost_root_password),
        ("a TLS key", tls_key),
        ("the shared secret", shared_secret),
        ("the key of HTTP tokens", token_key),
        ("the encryption key", encryption_key),
    ];
    for (name, step) in steps {
        secrets.extend(step(&mut site));
        let read = numbers_in(&worker.told()).len();
        wait_for_numbers(&mut worker, read + 10);
        println!("replaced {name}; the worker has read {read} messages");
    }
    drop(running);
    let sent = writer.join().unwrap();
    assert!(producer.wait().unwrap().success());
    wait_for_numbers(&mut worker, sent);
    assert_eq!(numbers_in(&worker.told()), (0..sent).collect());
    assert_eq!(numbers_in(&site.run("consume shop orders")).len(), sent);

    let deletions = site.audit("action=delete_topic object=shop/audits");
    assert_eq!(
        deletions,
        [site.audited("outcome=done user=deploy token=planted")]
    );
    println!("{}", deletions[0]);
    let logs = site.logs();
    for secret in secrets {
        assert!(!logs.contains(&secret), "{secret}");
    }
}
