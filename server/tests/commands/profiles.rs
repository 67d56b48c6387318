//! A profile works while the node at its address is down, and its token reaches no other cluster.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::site::{Site, assert_fails, feed, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::{DevCluster, text};
use crate::support::ports::{ClaimedPort, HeldPorts};
use crate::support::proxy::Proxy;
use crate::support::relay::forward;
use crate::support::wait_until;
use crate::support::web_tls::Certificate;

const LOGIN: &str = "login --profile work --username iggy --password iggy";

/// Runs a command with the profile, and with nothing else.
fn with_profile(site: &Site, words: &str) -> std::process::Output {
    feed(&mut site.bare(&format!("{words} --profile work")), b"a\n")
}

fn log_in(site: &Site, flags: &str) -> Value {
    let words = format!("{LOGIN} --json {flags}");
    wait_until("a login", LIMIT, || {
        let output = site.bare(words.trim_end()).output().unwrap();
        serde_json::from_slice(&output.stdout).map_err(|_| text(&output))
    })
}

fn profile_path(site: &Site) -> PathBuf {
    site.cluster.folder().join("home/profiles/work.json")
}

fn edit_profile(site: &Site, edit: impl FnOnce(&mut Value)) {
    let path = profile_path(site);
    let mut profile = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    edit(&mut profile);
    std::fs::write(path, profile.to_string()).unwrap();
}

/// Makes the profile one that was typed with `address` and remembers `other`.
fn reroute(site: &Site, address: &str, other: &str) {
    edit_profile(site, |profile| {
        profile["addresses"] = json!([address]);
        profile["other_nodes"]["addresses"] = json!([other]);
    });
}

/// A recording proxy in front of the HTTP port of a single node.
fn recorder(port: &ClaimedPort, site: &Site) -> Proxy {
    let proxy = Proxy::start(port.port(), site.cluster.ports(0).http.port());
    proxy.record();
    proxy
}

fn sent_through(proxy: &Proxy) -> String {
    let bytes = proxy.recordings().into_iter().flat_map(|it| it.from_dialer);
    String::from_utf8_lossy(&Vec::from_iter(bytes)).into_owned()
}

#[track_caller]
fn assert_is_down(output: std::process::Output, address: &str) {
    assert!(!text(&output).contains("TLS"), "{}", text(&output));
    assert_fails(output, 1, &format!("{address} does not answer"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_profile_works_while_its_node_is_down() {
    let mut site = Site::start(3);
    let typed = site.cluster.primary();
    let address = site.http(typed);
    let others = Vec::from_iter((0..3).filter(|it| *it != typed).map(|it| site.http(it)));
    let first = log_in(&site, &format!("--address {address}"));
    site.cluster.kill(&[typed]);

    printed(with_profile(&site, "produce shop orders --create"));
    assert_eq!(printed(with_profile(&site, "consume shop orders")), "a\n");
    assert_eq!(first["other_nodes"], json!(others));
    assert_eq!(with_profile(&site, "status").status.code(), Some(2));
    let backup = site.cluster.folder().join("backup");
    printed(with_profile(&site, &format!("backup {}", backup.display())));
    // These mean the typed node, and no other.
    assert_is_down(with_profile(&site, "drain"), &address);
    let named = format!("topic list --address {address}");
    assert_is_down(with_profile(&site, &named), &address);

    let second = log_in(&site, "");
    assert_eq!(second["addresses"], json!([address]));
    assert_eq!(second["other_nodes"], json!(others));
    printed(with_profile(&site, "logout"));
    site.address.clone_from(&others[0]);
    assert!(!site.run("token list").contains("login-"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_profile_remembers_only_nodes_that_answer_and_none_behind_a_proxy() {
    let mut site = Site::start(3);
    let remembered = |site: &Site, address: &str| {
        log_in(site, &format!("--address {address}"))["other_nodes"].clone()
    };
    let node = site.cluster.ports(0).http.address;
    let tunnel = forward(move || node, Vec::new());
    assert_eq!(remembered(&site, &tunnel), json!([]));
    let both = format!("{},{tunnel}", site.http(1));
    assert_eq!(remembered(&site, &both), json!([]));
    let by_name = format!("localhost:{}", node.port());
    assert_eq!(
        remembered(&site, &by_name),
        json!([site.http(1), site.http(2)])
    );
    site.cluster.kill(&[2]);
    assert_eq!(remembered(&site, &site.address), json!([site.http(1)]));
}

#[test]
fn a_remembered_address_gets_a_credential_only_from_its_own_cluster_and_only_at_need() {
    let [site, foreign] = [1, 1].map(Site::start);
    let [own_port, foreign_port, down] = [(); 3].map(|()| ClaimedPort::any());
    let own_proxy = recorder(&own_port, &site);
    let foreign_proxy = recorder(&foreign_port, &foreign);
    let down = down.address.to_string();
    log_in(&site, &format!("--address {}", site.address));

    reroute(&site, &site.address, &own_port.address.to_string());
    printed(with_profile(&site, "topic list"));
    assert_eq!(sent_through(&own_proxy), "");
    // The resolver refuses so long a label without asking a name server.
    let unresolved = format!("{}:3000", "x".repeat(70));
    for failing in [&down, &unresolved] {
        reroute(&site, failing, &own_port.address.to_string());
        printed(with_profile(&site, "topic list"));
        assert_eq!(with_profile(&site, "drain").status.code(), Some(1));
    }
    assert!(!sent_through(&own_proxy).contains("/drain"));

    reroute(&site, &down, &foreign_port.address.to_string());
    assert_is_down(with_profile(&site, "topic list"), &down);
    assert_is_down(site.bare(LOGIN).output().unwrap(), &down);
    let sent = sent_through(&foreign_proxy);
    assert!(sent.contains("GET /health/node"), "{sent}");
    assert!(
        !sent.contains("authorization") && !sent.contains("password"),
        "{sent}"
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_remembered_address_has_the_scheme_and_the_certificate_checks_of_the_typed_one() {
    let mut cluster = Deployment::new(Setup::new(1));
    let [own, other] = ["own", "other"].map(|name| Certificate::new(cluster.folder(), name));
    cluster.configure_with(0, &own.section());
    cluster.start_all();
    let address = cluster.ports(0).http.address.to_string();
    let mut site = Site { cluster, address };
    let trust = format!("--cert-file {}", own.cert.display());
    log_in(
        &site,
        &format!("--address https://{} {trust}", site.address),
    );
    let plain = format!("topic list --token x --address http://{}", site.address);
    assert_fails(site.bare(&plain).output().unwrap(), 1, "TLS setting");

    let port = ClaimedPort::any();
    let down = port.address.to_string();
    reroute(&site, &format!("https://{down}"), &site.address);
    printed(with_profile(&site, "topic list"));
    let distrust = format!("topic list --cert-file {}", other.cert.display());
    assert_is_down(with_profile(&site, &distrust), &down);

    site.cluster.stop_all();
    site.cluster.configure_with(0, "");
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    assert_is_down(with_profile(&site, "topic list"), &down);
    let secure = format!("topic list --token x --address https://{}", site.address);
    assert_fails(site.bare(&secure).output().unwrap(), 1, "TLS setting");
}

#[test]
fn a_profile_keeps_the_fields_of_earlier_releases_and_needs_no_others() {
    let site = Site::start(1);
    log_in(&site, &format!("--address {}", site.address));
    edit_profile(&site, |profile| {
        for added in ["other_nodes", "identity"] {
            profile.as_object_mut().unwrap().remove(added);
        }
        let released = json!({
            "addresses": [site.address], "cert_file": null,
            "token": profile["token"].as_str(), "token_name": profile["token_name"].as_str(),
        });
        assert_eq!(*profile, released);
    });
    printed(with_profile(&site, "topic list"));
}

#[test]
fn a_login_beyond_the_limit_of_tokens_says_what_to_do() {
    let site = Site::of(Deployment::new(Setup {
        sections: "[personal_access_token]\nmax_tokens_per_user = 1".into(),
        ..Setup::new(1)
    }));
    let flags = format!("--address {} --username iggy --password iggy", site.address);
    let run = |words: &str| site.bare(&format!("{words} {flags}")).output().unwrap();
    for refused in ["login", "token create more"] {
        assert_fails(run(refused), 1, "`biplane token delete NAME`");
    }
    let list: Value = serde_json::from_str(&printed(run("token list --json"))).unwrap();
    let name = list["tokens"][0]["name"].as_str().unwrap();
    printed(run(&format!("token delete {name} --yes")));
    printed(run("login"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_command_does_not_choose_between_a_running_dev_and_the_profile_in_use() {
    let site = Site::start(1);
    log_in(&site, &format!("--address {}", site.address));
    let ports = HeldPorts::shaped(&[0, 100, 200, 300, 1000]);
    let mut dev = DevCluster::start(1, ports.ports[0], &site.cluster.folder().join("home"));
    dev.ready();
    let run = |words: &str| feed(&mut site.bare(words), b"a\n");
    printed(run("produce dev t --create"));

    printed(run("profile use work"));
    let of_dev = format!("--address 127.0.0.1:{}", ports.ports[0] + 200);
    let backup = format!("backup {}", site.cluster.folder().join("backup").display());
    for words in ["produce dev t", &backup, "status"] {
        let advice = format!("pass {of_dev} for `biplane dev`, or --profile work");
        assert_fails(run(words), 1, &advice);
    }
    assert_eq!(printed(run(&format!("consume dev t {of_dev}"))), "a\n");
    assert!(!printed(run("stream list --profile work")).contains("dev"));

    // A profile of `biplane dev` itself leaves no doubt.
    printed(run(&format!("login {of_dev}")));
    assert_eq!(printed(run("consume dev t")), "a\n");
}

#[test]
fn a_server_that_has_taken_the_port_of_a_profile_gets_no_token() {
    let (own, other, port) = (Site::start(1), Site::start(1), ClaimedPort::any());
    let forward = recorder(&port, &own);
    log_in(&own, &format!("--address {}", port.address));
    let mut token = String::new();
    // A profile of 0.7.0 has no identity, and learns it at its first use.
    edit_profile(&own, |profile| {
        assert!(profile["identity"].take().is_string());
        token = profile["token"].as_str().unwrap().to_owned();
    });
    printed(with_profile(&own, "topic list"));

    let earlier = forward.recordings().len();
    forward.redirect(other.cluster.ports(0).http.port());
    for words in ["topic list", "status", "produce s t --create", "logout"] {
        assert_fails(with_profile(&own, words), 1, "log in again");
    }
    let later = forward.recordings().split_off(earlier).into_iter();
    let sent = Vec::from_iter(later.flat_map(|it| it.from_dialer));
    let sent = String::from_utf8_lossy(&sent);
    assert!(sent.contains("/health/node") && !sent.contains(&token));
}
