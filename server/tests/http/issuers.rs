//! Tokens of trusted issuers, against a mock issuer.

use crate::support::shim;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64ct::{Base64, Base64UrlUnpadded, Encoding as _};
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, KeyPair as _, RsaKeyPair, RsaPublicKeyComponents};
use serde_json::{Value, json};

use super::mock::{Mock, Response};
use crate::support::wait_until;
use crate::support::web_cluster::WebCluster;

const LIMIT: Duration = Duration::from_secs(30);
const SHORT_AGES: &str = "[http.jwt]\njwks_refresh_interval = '1s'\njwks_max_age = '3s'\n";

fn encode(bytes: impl AsRef<[u8]>) -> String {
    Base64UrlUnpadded::encode_string(bytes.as_ref())
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs()
}

/// The private keys of an issuer.
struct Signer {
    rsa: RsaKeyPair,
    p256: EcdsaKeyPair,
    p384: EcdsaKeyPair,
}

impl Signer {
    fn new() -> Self {
        let random = SystemRandom::new();
        let ec = |curve| {
            let made = EcdsaKeyPair::generate_pkcs8(curve, &random).unwrap();
            EcdsaKeyPair::from_pkcs8(curve, made.as_ref(), &random).unwrap()
        };
        // `ring` cannot generate RSA keys.
        let rsa: String = include_str!("mock_issuer_key.txt").lines().collect();
        Self {
            rsa: RsaKeyPair::from_pkcs8(&Base64::decode_vec(&rsa).unwrap()).unwrap(),
            p256: ec(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            p384: ec(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        }
    }

    fn key_set(&self) -> String {
        let RsaPublicKeyComponents::<Vec<u8>> { n, e } = self.rsa.public().into();
        let (padded, n, e) = (encode([&[0], &n[..]].concat()), encode(n), encode(e));
        let ec = |kid, crv, pair: &EcdsaKeyPair| {
            let point = &pair.public_key().as_ref()[1..];
            let (x, y) = point.split_at(point.len() / 2);
            json!({"kty": "EC", "kid": kid, "crv": crv, "x": encode(x), "y": encode(y)})
        };
        let keys = json!([
            {"kty": "OKP", "kid": "ed", "crv": "Ed25519", "x": encode([1; 32])},
            {"kty": "oct", "kid": "oct", "k": n},
            {"kty": "RSA", "kid": "broken", "n": 5},
            {"kty": "RSA", "kid": "rsa", "n": n, "e": e},
            {"kty": "RSA", "kid": "only-rs256", "alg": "RS256", "use": "sig", "n": padded, "e": e},
            {"kty": "RSA", "kid": "encrypts", "use": "enc", "n": n, "e": e},
            ec("p256", "P-256", &self.p256),
            ec("p384", "P-384", &self.p384),
        ]);
        json!({"keys": keys}).to_string()
    }

    fn publish(&self, mock: &Mock, path: &'static str) {
        mock.set(path, Response::Plain(200, self.key_set()));
    }

    fn sign(&self, header: &Value, claims: &Value) -> String {
        let text = [header, claims].map(|it| encode(it.to_string())).join(".");
        let (message, random) = (text.as_bytes(), SystemRandom::new());
        let rsa = |padding: &'static dyn signature::RsaEncoding| {
            let mut out = vec![0; self.rsa.public().modulus_len()];
            self.rsa.sign(padding, &random, message, &mut out).unwrap();
            encode(out)
        };
        let signature = match header["alg"].as_str().unwrap() {
            "RS256" => rsa(&signature::RSA_PKCS1_SHA256),
            "RS384" => rsa(&signature::RSA_PKCS1_SHA384),
            "RS512" => rsa(&signature::RSA_PKCS1_SHA512),
            "PS256" => rsa(&signature::RSA_PSS_SHA256),
            "PS384" => rsa(&signature::RSA_PSS_SHA384),
            "PS512" => rsa(&signature::RSA_PSS_SHA512),
            "ES256" => encode(self.p256.sign(&random, message).unwrap()),
            "ES384" => encode(self.p384.sign(&random, message).unwrap()),
            "HS256" => {
                let public = RsaPublicKeyComponents::<Vec<u8>>::from(self.rsa.public());
                let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &public.n);
                encode(ring::hmac::sign(&key, message))
            }
            _ => String::new(),
        };
        format!("{text}.{signature}")
    }

    fn token_with(&self, claims: &Value) -> String {
        self.sign(&json!({"alg": "ES256", "kid": "p256"}), claims)
    }

    fn token(&self, issuer: &str) -> String {
        self.token_with(&claims(issuer))
    }
}

/// `sub` is root's id, and all tokens share one `jti`.
fn claims(issuer: &str) -> Value {
    let now = now();
    json!({"jti": "1", "iss": issuer, "aud": "iggy", "sub": "0", "iat": now, "nbf": now,
        "exp": now + 600})
}

/// The issuer is named as the path of its keys.
fn entry(mock: &Mock, path: &str, user_id: u32) -> String {
    format!(
        "[[http.jwt.trusted_issuers]]\nissuer = '{path}'\naudience = 'iggy'\n\
         jwks_url = '{}'\nuser_id = {user_id}\n",
        mock.url(path)
    )
}

/// Returns the id of a new user who may read, and perhaps manage, streams.
fn create_user(cluster: &WebCluster, root: &str, name: &str, manages: bool) -> u64 {
    let global = json!({"manage_servers": false, "read_servers": false, "manage_users": false,
        "read_users": false, "manage_streams": manages, "read_streams": true,
        "manage_topics": false, "read_topics": false, "poll_messages": false,
        "send_messages": false});
    let body = json!({"username": name, "password": "secret", "status": "active",
        "permissions": {"global": global, "streams": null}});
    let made = cluster.json(0, "POST", "/users", Some(root), &body.to_string());
    assert_eq!(made.status, 200, "{}", made.text());
    made.json()["id"].as_u64().unwrap()
}

fn is_accepted(cluster: &WebCluster, token: &str) -> bool {
    let answer = cluster.get(0, "/streams", Some(token)).unwrap();
    match (answer.status, answer.error_id()) {
        (200, _) => true,
        (401, Some(40)) => false,
        _ => panic!("{} {}", answer.status, answer.text()),
    }
}

fn wait_for(cluster: &WebCluster, token: &str, accepted: bool) {
    wait_until(&format!("accepted = {accepted}"), LIMIT, || {
        let is_so = is_accepted(cluster, token) == accepted;
        is_so.then_some(()).ok_or_else(String::new)
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_token_of_a_new_user_is_accepted_while_the_log_is_ahead() {
    let (mock, signer, shim) = (Mock::start(), Signer::new(), shim::Shim::new());
    signer.publish(&mock, "/a");
    let entry = entry(&mock, "/a", 1) + "username = 'second'\n";
    let mut cluster = WebCluster::start(1, &entry);
    cluster.nodes.kill(&[0]);
    let mut command = Command::new(crate::support::server::program_under_test());
    command.envs(shim.variables());
    cluster.nodes.start_by(0, command, &[]);
    cluster.wait_ready();
    shim.set_clock_ahead(86_400);
    create_user(&cluster, &cluster.root(), "first", true);
    shim.set_clock_ahead(0);
    let earlier = signer.token("/a");
    let deleted = cluster.json(0, "DELETE", "/users/1", Some(&cluster.root()), "");
    assert_eq!(deleted.status, 204);
    // Beyond `http.jwt.clock_skew`.
    thread::sleep(Duration::from_secs(7));
    assert_eq!(create_user(&cluster, &cluster.root(), "second", true), 1);
    wait_until("a new token to be accepted", LIMIT, || {
        is_accepted(&cluster, &signer.token("/a"))
            .then_some(())
            .ok_or_else(String::new)
    });
    assert!(
        !is_accepted(&cluster, &earlier),
        "a token of the id's earlier user"
    );
}

#[test]
fn only_a_genuine_and_valid_token_is_accepted() {
    let (mock, signer) = (Mock::start(), Signer::new());
    signer.publish(&mock, "/a");
    let cluster = WebCluster::start(1, &entry(&mock, "/a", 1));
    create_user(&cluster, &cluster.root(), "partner", true);
    assert!(mock.requests("/a").is_empty(), "nothing is fetched at boot");
    let accepts = |header: Value| is_accepted(&cluster, &signer.sign(&header, &claims("/a")));
    for (alg, kid, accepted) in [
        ("RS256", "rsa", true),
        ("RS384", "rsa", true),
        ("RS512", "rsa", true),
        ("PS256", "rsa", true),
        ("PS384", "rsa", true),
        ("PS512", "rsa", true),
        ("ES256", "p256", true),
        ("ES384", "p384", true),
        ("RS256", "only-rs256", true),
        ("PS256", "only-rs256", false),
        ("RS256", "encrypts", false),
        ("RS256", "p256", false),
        ("ES256", "p384", false),
        ("HS256", "rsa", false),
        ("HS256", "oct", false),
        ("none", "rsa", false),
        ("RS256", "unknown", false),
    ] {
        assert_eq!(
            accepts(json!({"alg": alg, "kid": kid})),
            accepted,
            "{alg} {kid}"
        );
    }
    assert!(!accepts(json!({"alg": "RS256"})));
    assert!(!accepts(
        json!({"alg": "RS256", "kid": "rsa", "crit": ["x"]})
    ));
    assert!(!is_accepted(&cluster, &Signer::new().token("/a")));
    for (claim, value, accepted) in [
        ("aud", json!(["other", "iggy"]), true),
        ("aud", json!(["other"]), false),
        ("iss", json!("/A"), false),
        ("exp", json!(now() - 60), false),
        ("nbf", json!(now() + 600), false),
        ("iat", json!(now() - 600), false),
        ("iat", json!(now() as f64 + 0.25), true),
        ("nbf", json!(now() as f64 - 0.25), true),
        ("exp", json!(now() as f64 + 600.5), true),
        ("exp", json!(now() as f64 - 60.5), false),
        ("exp", json!(-1), false),
        ("nbf", json!("tomorrow"), false),
    ] {
        let mut claims = claims("/a");
        claims[claim] = value;
        let token = signer.token_with(&claims);
        assert_eq!(is_accepted(&cluster, &token), accepted, "{claims}");
    }
    for claim in ["jti", "iss", "aud", "sub", "iat", "nbf", "exp"] {
        let mut claims = claims("/a");
        claims.as_object_mut().unwrap().remove(claim);
        assert_eq!(
            is_accepted(&cluster, &signer.token_with(&claims)),
            ["jti", "nbf"].contains(&claim),
            "{claim}"
        );
    }
    let token = signer.token("/a");
    assert_eq!(cluster.get(0, "/users", Some(&token)).unwrap().status, 403);
    let body = json!({"token": token}).to_string();
    let renewed = cluster.json(0, "POST", "/users/refresh-token", None, &body);
    assert_eq!((renewed.status, renewed.error_id()), (401, Some(78)));
    assert!(!cluster.logs().contains(&token));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_node_takes_writes_and_issuers_share_no_session() {
    let (mock, a, b) = (Mock::start(), Signer::new(), Signer::new());
    a.publish(&mock, "/a");
    b.publish(&mock, "/b");
    let cluster = WebCluster::start(3, &[entry(&mock, "/a", 1), entry(&mock, "/b", 2)].concat());
    let root = cluster.root();
    create_user(&cluster, &root, "writer", true);
    create_user(&cluster, &root, "reader", false);
    let (writer, reader) = (a.token("/a"), b.token("/b"));
    for node in 0..3 {
        let create = |token: &str, name: &str| {
            let body = json!({"name": format!("{name}-{node}")}).to_string();
            cluster
                .json(node, "POST", "/streams", Some(token), &body)
                .status
        };
        assert_eq!(create(&writer, "a"), 200);
        assert_eq!(create(&reader, "b"), 403);
        assert_eq!(create(&b.token("/a"), "c"), 401);
        let out = cluster.json(node, "DELETE", "/users/logout", Some(&writer), "");
        assert_eq!(out.status, 204);
        assert_eq!(create(&writer, "d"), 200);
    }
}

#[test]
fn an_issuer_without_a_username_never_acts_as_the_next_user_of_its_id() {
    let (mock, signer) = (Mock::start(), Signer::new());
    signer.publish(&mock, "/a");
    let mut cluster = WebCluster::start(1, &entry(&mock, "/a", 1));
    let root = cluster.root();
    create_user(&cluster, &root, "partner", false);
    assert!(is_accepted(&cluster, &signer.token("/a")));
    cluster.json(0, "DELETE", "/users/1", Some(&root), "");
    assert_eq!(create_user(&cluster, &root, "administrator", true), 1);
    cluster.nodes.stop_all();
    cluster.nodes.start_all();
    cluster.wait_ready();
    assert!(!is_accepted(&cluster, &signer.token("/a")));
}

#[test]
fn an_access_token_does_not_outlast_the_token_of_an_issuer() {
    let (mock, signer) = (Mock::start(), Signer::new());
    signer.publish(&mock, "/a");
    let cluster = WebCluster::start(1, &entry(&mock, "/a", 1));
    create_user(&cluster, &cluster.root(), "partner", false);
    let token = signer.token("/a");
    for (seconds, status) in [(0, 400), (700, 400), (300, 200)] {
        let body = json!({"name": "derived", "expiry": seconds * 1_000_000}).to_string();
        let answer = cluster.json(0, "POST", "/personal-access-tokens", Some(&token), &body);
        assert_eq!(answer.status, status, "{seconds} s: {}", answer.text());
    }
}

#[test]
fn a_missing_inactive_or_replaced_user_gets_no_login() {
    let (mock, signer) = (Mock::start(), Signer::new());
    signer.publish(&mock, "/id");
    signer.publish(&mock, "/name");
    let entries =
        [entry(&mock, "/id", 1), entry(&mock, "/name", 1)].concat() + "username = 'partner'\n";
    let cluster = WebCluster::start(1, &entries);
    let root = cluster.root();
    let logins = || ["/id", "/name"].map(|issuer| is_accepted(&cluster, &signer.token(issuer)));
    let change = |method, body| {
        let answer = cluster.json(0, method, "/users/1", Some(&root), body);
        assert_eq!(answer.status, 204, "{}", answer.text());
    };
    let write = |body| {
        let token = signer.token("/name");
        cluster
            .json(0, "POST", "/streams", Some(&token), body)
            .status
    };
    assert_eq!(logins(), [false, false]);
    assert_eq!(create_user(&cluster, &root, "partner", true), 1);
    assert_eq!(logins(), [true, true]);
    assert_eq!(write(r#"{"name":"first"}"#), 200);
    change("PUT", r#"{"status":"inactive"}"#);
    assert_eq!(logins(), [false, false]);
    change("DELETE", "");
    assert_eq!(logins(), [false, false]);
    assert_eq!(create_user(&cluster, &root, "another", true), 1);
    assert_eq!(logins(), [false, false]);
    change("DELETE", "");
    assert_eq!(create_user(&cluster, &root, "partner", true), 1);
    assert_eq!(logins(), [false, true]);
    assert_eq!(write(r#"{"name":"second"}"#), 200);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn withdrawn_keys_and_those_of_an_issuer_that_is_down_expire() {
    let (mock, signer) = (Mock::start(), Signer::new());
    signer.publish(&mock, "/a");
    let cluster = WebCluster::start(1, &format!("{SHORT_AGES}{}", entry(&mock, "/a", 1)));
    create_user(&cluster, &cluster.root(), "partner", true);
    let token = signer.token("/a");
    assert!(is_accepted(&cluster, &token));
    mock.set("/a", Response::Plain(200, r#"{"keys":[]}"#.to_owned()));
    wait_for(&cluster, &token, false);
    signer.publish(&mock, "/a");
    wait_for(&cluster, &token, true);
    mock.set("/a", Response::Plain(500, signer.key_set()));
    wait_for(&cluster, &token, false);
    assert!(cluster.logs().contains("cannot_fetch_jwks"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn fetches_are_bounded() {
    let (mock, signer) = (Mock::start(), Signer::new());
    signer.publish(&mock, "/keys");
    mock.set("/moved", Response::Redirect("/keys"));
    mock.set("/loop", Response::Redirect("/loop"));
    let padded = signer.key_set() + " ".repeat(1 << 20).as_str();
    mock.set("/large", Response::Plain(200, padded));
    mock.set("/hangs", Response::Hang);
    let entries = ["/moved", "/loop", "/large", "/hangs"].map(|path| entry(&mock, path, 1));
    let cluster = WebCluster::start(1, &entries.concat());
    create_user(&cluster, &cluster.root(), "partner", true);
    let accepts = |issuer| is_accepted(&cluster, &signer.token(issuer));
    thread::scope(|scope| {
        let waiting = [(); 8].map(|()| scope.spawn(|| accepts("/hangs")));
        assert!(accepts("/moved") && !accepts("/loop") && !accepts("/large"));
        for kid in 0..20 {
            let header = json!({"alg": "ES256", "kid": kid.to_string()});
            assert!(!is_accepted(
                &cluster,
                &signer.sign(&header, &claims("/moved"))
            ));
        }
        assert_eq!(mock.requests("/keys").len(), 1);
        assert!(waiting.into_iter().all(|it| !it.join().unwrap()));
    });
    assert_eq!(mock.requests("/hangs").len(), 1);
    assert_eq!(mock.requests("/loop").len(), 4);
}

/// A fetch runs on a blocking thread, as lookups of names and reads of the web UI's files do.
#[test]
#[ignore = "timed: scripts/test-thorough"]
fn an_idle_node_wakes_when_blocking_work_ends() {
    let mock = Mock::start();
    let signer = Signer::new();
    let issuers = ["/a", "/b", "/c", "/d", "/e", "/f", "/g", "/h"];
    for issuer in issuers {
        mock.set(issuer, Response::Slow(signer.key_set()));
    }
    let cluster = WebCluster::start(1, &issuers.map(|issuer| entry(&mock, issuer, 1)).concat());
    create_user(&cluster, &cluster.root(), "guest", false);
    let mut waits = issuers.map(|issuer| {
        let token = signer.token(issuer);
        assert!(mock.requests(issuer).is_empty());
        let began = Instant::now();
        assert!(is_accepted(&cluster, &token));
        began.elapsed()
    });
    waits.sort_unstable();
    assert!(waits[4] < Duration::from_millis(500), "{waits:?}");
}
