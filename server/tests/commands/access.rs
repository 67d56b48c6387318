//! Logins, profiles, users, tokens and TLS.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;

use super::site::{Site, assert_fails, feed, printed};
use crate::support::ensure;
use crate::support::web_tls::Certificate;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_login_keeps_a_token_for_its_own_addresses() {
    let site = Site::start(1);
    let run = |words: &str| site.bare(words).output().unwrap();
    let tokens = || site.json("token list")["tokens"].as_array().unwrap().len();
    let mut create = site.command("user create ada --admin --password-stdin");
    printed(feed(&mut create, b"lovelace\r\n"));
    let login = site.bare(&format!("login --address {} --username ada", site.address));
    let (is_in, screen) = site.on_terminal(&login, "Password of ada: ", "lovelace\n");
    assert!(is_in, "{screen}");
    let path = site.cluster.folder().join("home/profiles/default.json");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!std::fs::read_to_string(&path).unwrap().contains("lovelace"));
    printed(run("topic create s t"));
    let elsewhere = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let elsewhere = elsewhere.local_addr().unwrap().to_string();
    assert_fails(
        run(&format!("status --address {elsewhere}")),
        1,
        "credentials are missing",
    );

    // A second login replaces the token of the first, and a logout deletes it.
    let (before, address) = (tokens(), &site.address);
    printed(run(&format!(
        "login --profile work --address {address} --username iggy --password iggy"
    )));
    printed(run(
        "login --profile work --username iggy --password iggy --json",
    ));
    assert_eq!(tokens(), before + 1);
    let mut named = site.bare("consume s t --profile work");
    named
        .env("BIPLANE_ADDRESS", &elsewhere)
        .env("BIPLANE_TOKEN", "another");
    printed(named.output().unwrap());
    printed(
        site.bare("user list")
            .env("BIPLANE_PROFILE", "work")
            .output()
            .unwrap(),
    );
    printed(run("logout --profile work"));
    assert_eq!(tokens(), before);
    assert_fails(run("lag --profile work"), 1, "there is no profile \"work\"");
    assert_fails(run("lag --profile ../work"), 1, "a name has letters");
    assert_fails(run("lag --address ftp://node"), 2, "http:// or https://");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_command_gives_the_least_rights() {
    let site = Site::start(1);
    site.produce("s t --create", "a\n");
    site.produce("s other --create", "a\n");
    let token = |words: &str| site.run(&format!("user create {words} --with-token"));
    let (sender, monitor) = (
        token("sender --produce s/t --exact"),
        token("prometheus --monitor"),
    );
    let run =
        |token: &str, words: &str| feed(site.command(words).env("BIPLANE_TOKEN", token), b"b\n");
    printed(run(&sender, "produce s t --create"));
    assert_fails(run(&sender, "produce s other"), 1, "no right to send to");
    for token in [&sender, &monitor] {
        assert_fails(run(token, "consume s t"), 1, "no right to read");
        assert_fails(run(token, "user list"), 1, "manage_users");
    }
    assert_fails(run(&sender, "lag s t"), 1, "403");
    let metrics = site
        .cluster
        .get(0, "/metrics", Some(monitor.trim()))
        .unwrap();
    assert!(metrics.text().contains("topic=\"other\""));

    let rights = site.run("user grant sender --consume s/t --exact");
    assert!(
        rights.contains("s/t") && rights.contains("read_topic, send_messages"),
        "{rights}"
    );
    assert_eq!(printed(run(&sender, "consume s t")), "a\nb\n");
    printed(run(&sender, "topic describe s t"));
    assert_fails(run(&sender, "lag s other"), 1, "403");
    site.run("user grant sender --consume s --only --yes");
    assert_fails(run(&sender, "produce s t"), 1, "no right to send to");
    assert_fails(
        site.output("user create late --produce s/none"),
        1,
        "there is no topic",
    );

    let second: Value = serde_json::from_str(&printed(run(
        &sender,
        "token create second --expiry 7d --json",
    )))
    .unwrap();
    let second = second["token"].as_str().unwrap();
    assert!(printed(run(second, "token list")).contains("UTC"));
    assert_fails(run(&sender, "token delete second"), 1, "pass --yes");
    printed(run(&sender, "token delete second --yes"));
    assert_fails(run(second, "token list"), 1, "401");
    site.run("user delete sender --yes");
    assert_fails(site.output("user describe sender"), 1, "there is no user");
    let password = site.run("user create person");
    let words = format!(
        "token list --username person --password {}",
        password.trim()
    );
    printed(
        site.command(&words)
            .env_remove("BIPLANE_TOKEN")
            .output()
            .unwrap(),
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn messages_travel_over_tls_whichever_port_has_it() {
    let mut site = Site::start(1);
    let own = Certificate::new(site.cluster.folder(), "own");
    let config = std::fs::read_to_string(site.cluster.folder().join("node-0.toml")).unwrap();
    let (http, plain) = (own.section(), site.address.clone());
    let tcp = http.replace("[http.tls]", "[tcp.tls]");
    for (index, (sections, scheme)) in [
        (tcp.clone(), "http"),
        (http.clone(), "https"),
        (http + tcp.as_str(), "https"),
    ]
    .iter()
    .enumerate()
    {
        site.cluster.stop_all();
        site.cluster.configure(0, &format!("{config}{sections}"));
        site.cluster.start(0);
        site.address = format!("{scheme}://{plain}");
        let trust = format!("--cert-file {}", own.cert.display());
        let mut status = site.command(&format!("status {trust}"));
        site.cluster.wait("the node", |_| {
            let output = status.output().unwrap();
            ensure(output.status.success(), format!("{output:?}"))
        });
        site.produce(&format!("s t{index} --create {trust}"), "secret\n");
        assert_eq!(site.run(&format!("consume s t{index} {trust}")), "secret\n");
    }
    assert_fails(site.output("consume s t0"), 1, "invalid peer certificate");
}

#[test]
fn a_new_profile_takes_its_address_from_the_variable() {
    let site = Site::start(1);
    for flags in ["one", "two --username iggy --password iggy"] {
        let login = site.json(&format!("login --profile {flags}"));
        assert_eq!(login["addresses"][0], site.address);
    }
    printed(site.bare("user list --profile one").output().unwrap());
}
