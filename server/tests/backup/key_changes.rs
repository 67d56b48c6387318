//! A change of the key for encryption at rest: by the book, and with an operator's slips.

use std::fs;
use std::path::Path;
use std::process::Command;

use biplane_wire::Operation;

use super::site::{
    STREAM, Site, TOPICS, assert_says, ends_with, listed, messages, program, succeeds,
};
use super::standby::{Follower, back_up, finish, limit_size, wait_for_removal};
use crate::agreement::{one_leader_among, wait_reason};
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::dev_cluster::text;
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::{ensure, server, wait_until};

const OLD: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const NEW: &str = "/wECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const RETIRED: &str = "IGGY_ENCRYPTION_RETIRED_KEYS";
const HELD: &str = "BIPLANE_TEST_LEVEL_MAX";
const PLACE: (&str, u32) = (TOPICS[0], 0);

/// The first key encrypts.
fn variables(keys: &[&str]) -> [(&'static str, String); 3] {
    let previous = match &keys[1..] {
        [] => String::new(),
        previous => format!("[{}]", previous.join(",")),
    };
    [
        ("IGGY_ENCRYPTION_ENABLED", "true".to_owned()),
        ("IGGY_ENCRYPTION_KEY", keys[0].to_owned()),
        ("IGGY_ENCRYPTION_PREVIOUS_KEYS", previous),
    ]
}

fn start(site: &mut Site, node: usize, keys: &[&str]) {
    for (name, value) in variables(keys) {
        site.cluster.set(node, name, &value);
    }
    if site.cluster.running().contains(&node) {
        site.cluster.stop(&[node]);
    }
    site.cluster.start(node);
}

fn restart(site: &mut Site, node: usize, keys: &[&str]) {
    start(site, node, keys);
    site.cluster.wait_all_ready();
    site.renew_token();
}

/// Starts all nodes and sends a message; the fingerprint of the first key.
fn found(site: &mut Site, keys: &[&str]) -> String {
    site.cluster.all().for_each(|node| start(site, node, keys));
    site.cluster.wait_all_ready();
    site.renew_token();
    site.create_topics();
    site.send(PLACE, 1, 10);
    site.cluster.wait("a fingerprint", |cluster| {
        let read = fs::read_to_string(cluster.data(0).join("encryption.fingerprint"));
        Ok(read.map_err(|error| error.to_string())?.trim().to_owned())
    })
}

#[track_caller]
fn assert_refuses(site: &mut Site, node: usize, keys: &[&str], words: &str) {
    start(site, node, keys);
    assert_eq!(site.cluster.wait_exit(node).code(), Some(1));
    let log = site.cluster.log(node);
    assert_says(log.rsplit("biplane: ").next().unwrap(), words);
    assert!(!log.contains(OLD) && !log.contains(NEW));
}

fn wait_status(site: &mut Site, words: &str) {
    site.cluster.wait(words, |cluster| {
        let told = text(&cluster.status(0));
        ensure(told.contains(words), told)
    });
}

/// Waits until `biplane status` exits 0, and has or lacks these words.
fn wait_healthy(site: &mut Site, words: &str, is_wanted: bool) -> String {
    site.cluster.wait(words, |cluster| {
        let output = cluster.status(0);
        let told = text(&output);
        let holds = output.status.success() && told.contains(words) == is_wanted;
        holds.then(|| told.clone()).ok_or(told)
    })
}

/// `may-stop` for node 0 with the data folder `data`, and without any key.
fn may_stop(site: &Site, data: &Path) -> Command {
    let mut command = Command::new(server::program_under_test());
    command.args("may-stop --replica-id 0 --timeout 2m --config".split(' '));
    command
        .arg(site.path("node-0.toml"))
        .arg("--data")
        .arg(data);
    command.env("IGGY_ENV_PATH", "/dev/null");
    command
}

/// Every running node decrypts so many messages.
fn assert_count(site: &mut Site, count: usize) {
    for node in site.cluster.running() {
        wait_until("all messages", LIMIT, || {
            let found = messages(&site.content(node), 0, 0).len();
            ensure(found == count, found.to_string())
        });
    }
}

/// Sends request 1 of a client with a fixed id, on a new login.
fn send_same_request(site: &mut Site) {
    let body = send_body(STREAM, TOPICS[0], 0, 99, b"once");
    site.cluster.wait("an acknowledgement", |cluster| {
        let primary = cluster.primary();
        RawClient::resume(cluster.address(primary), (77, 1))
            .and_then(|mut raw| raw.write(Operation::SendMessages, &body))
            .map_err(|error| error.to_string())
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn two_rolling_restarts_change_the_key_beside_a_feed_and_a_standby() {
    let site = &mut Site::new(3);
    let old = found(site, &[OLD]);
    let backup = site.path("backup");
    let first = back_up(|| site.backup(&backup));
    let standby = &mut Site::new(1);
    let follower = Follower::start(standby, standby.restore(0, &backup));
    follower.wait_to_have(&first);
    let mut feed = Background::start(site.backup(&backup).args(["--every", "1s"]));
    wait_until("the feed's first run", LIMIT, || {
        ensure(listed(&mut site.backup(&backup))[0] != first, feed.told())
    });
    for node in 0..3 {
        restart(site, node, &[OLD, NEW]);
        site.send(PLACE, 1, 10);
    }
    wait_status(site, "node-2 decrypts; it has not been used");
    for node in 0..3 {
        restart(site, node, &[NEW, OLD]);
        site.send(PLACE, 1, 10);
        send_same_request(site);
    }
    assert_count(site, 8);
    wait_status(site, "node-2 decrypts; retained messages may need it");
    assert_eq!(feed.exit(), None, "{}", feed.told());
    feed.terminate();
    succeeds(&mut site.backup(&backup));
    let last = listed(&mut site.backup(&backup)).remove(0);
    follower.wait_to_have(&last);
    drop(follower);

    // An absent peer no longer keeps a node from encrypting.
    site.cluster.stop_all();
    site.cluster.start_each(&[0, 1]);
    site.send(PLACE, 1, 10);
    assert_refuses(site, 2, &[NEW], &old);
    assert_refuses(site, 2, &[OLD], "encryption.previous_keys");
    for key in [OLD, NEW] {
        site.cluster.wipe(2);
        start(site, 2, &[key]);
        wait_reason(site, 2, "settings_differ");
        site.send(PLACE, 1, 10);
        site.cluster.stop(&[2]);
    }
    restart(site, 2, &[NEW, OLD]);
    assert_count(site, 11);
    site.cluster.stop_all();

    let copy = &mut Site::new(1);
    let of_backup = finish(standby, 0, &backup, &last);
    let of_node = copy.restore(0, &site.cluster.data(2));
    for (target, mut restore, count) in [(standby, of_backup, 8), (copy, of_node, 11)] {
        assert_says(&succeeds(&mut restore), "previous_keys");
        assert_refuses(target, 0, &[NEW], &old);
        restart(target, 0, &[NEW, OLD]);
        assert_count(target, count);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_with_a_key_that_a_peer_lacks_neither_leads_nor_encrypts() {
    let site = &mut Site::new(3);
    let old = found(site, &[OLD]);
    assert_refuses(site, 0, &[NEW], &old);
    // The operator skips the first round, and replaces a disk too.
    site.cluster.wipe(0);
    start(site, 0, &[NEW, OLD]);
    wait_reason(site, 0, "key_not_shared");
    restart(site, 0, &[OLD]);
    start(site, 0, &[NEW, OLD]);
    start(site, 1, &[NEW, OLD]);
    wait_status(site, "is new, and replica 2 has not reported it");
    one_leader_among(site, &[2]);
    site.send(PLACE, 1, 10);
    assert_count(site, 2);

    // The slip on the last node completes the change.
    restart(site, 2, &[NEW, OLD]);
    send_same_request(site);
    // The way back is a change too. Whichever node leads then has another key than the send had.
    let primary = site.cluster.primary();
    for node in (0..3).filter(|node| *node != primary) {
        restart(site, node, &[OLD, NEW]);
    }
    site.cluster.stop(&[primary]);
    send_same_request(site);
    assert_count(site, 3);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_key_waits_for_the_level_and_is_retired_once_retention_has_taken_its_messages() {
    let site = &mut Site::new(1);
    site.cluster.set_all(HELD, "2");
    site.cluster
        .set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "1s");
    let old = found(site, &[OLD, NEW]);
    start(site, 0, &[NEW, OLD]);
    assert_says(
        &wait_reason(site, 0, "key_not_shared").to_string(),
        "feature level 3",
    );
    let mut raw = site.cluster.raw(0);
    let sent = raw.write_next(
        Operation::SendMessages,
        &send_body(STREAM, TOPICS[0], 0, 1, b"x"),
    );
    assert!(matches!(sent, Err(RawError::Status(58))), "{sent:?}");

    site.cluster.set_all(HELD, "");
    restart(site, 0, &[NEW, OLD]);
    site.send(PLACE, 4, 600_000);
    restart(site, 0, &[NEW, OLD]);
    wait_status(site, "decrypts; retained messages may need it");
    site.send(PLACE, 8, 600_000);
    limit_size(site, TOPICS[0], 3 << 20);
    wait_for_removal(site, TOPICS[0], 0);
    wait_status(site, "decrypts; no retained message needs it");

    assert_refuses(site, 0, &[NEW], &old);
    site.cluster.set_all(RETIRED, &format!("[{old}]"));
    restart(site, 0, &[NEW]);
    site.cluster.set_all(RETIRED, "");
    restart(site, 0, &[NEW]);
    assert!(!messages(&site.content(0), 0, 0).is_empty());
    assert!(!site.cluster.log(0).contains("retired_key_needed"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn may_stop_refuses_the_keys_that_a_start_would_refuse() {
    const UNCHECKED: &str = "not checked: the encryption keys";
    let site = &mut Site::new(3);
    let old = found(site, &[OLD, NEW]);
    restart(site, 0, &[NEW, OLD]);
    let data = site.cluster.data(0);
    let with = |keys: &[&str]| {
        let mut command = may_stop(site, &data);
        command.envs(variables(keys));
        command
    };
    wait_until("the record of both keys", LIMIT, || {
        fs::read(data.join("encryption.keys")).map_err(|error| error.to_string())
    });
    assert_says(&ends_with(3, &mut with(&[NEW])), &old);
    assert_says(&ends_with(3, &mut with(&[OLD])), "previous_keys");
    let told = ends_with(3, &mut with(&[&NEW[1..], OLD]));
    assert!(
        told.contains("base64") && !told.contains(&NEW[1..]),
        "{told}"
    );
    ends_with(3, with(&[NEW, OLD]).env("IGGY_ENCRYPTION_ENABLED", "false"));
    assert!(!succeeds(&mut with(&[NEW, OLD])).contains(UNCHECKED));
    assert!(!succeeds(with(&[NEW]).env(RETIRED, format!("[{old}]"))).contains(UNCHECKED));

    assert_says(&succeeds(&mut may_stop(site, &data)), UNCHECKED);
    let mut elsewhere = may_stop(site, &site.path("none"));
    assert_says(&succeeds(elsewhere.envs(variables(&[NEW]))), UNCHECKED);

    // The node's variables replace or complete each of these files, so its start would succeed.
    let section = |key: &str| format!("[encryption]\nenabled = true\nkey = {key:?}\n");
    let disabled = format!("[encryption]\nkey = {NEW:?}\n");
    for text in [section(NEW), section("set-by-variable"), disabled] {
        site.cluster.configure_with(0, &text);
        let told = succeeds(&mut may_stop(site, &data));
        assert_says(&told, UNCHECKED);
        assert_says(&told, "IGGY_ENCRYPTION_PREVIOUS_KEYS");
    }

    let whole = format!("{}previous_keys = [{OLD:?}]\n", section(NEW));
    site.cluster.configure_with(0, &whole);
    for (name, _) in variables(&[NEW]) {
        site.cluster.set(0, name, "");
    }
    site.cluster.stop(&[0]);
    site.cluster.start(0);
    site.cluster.wait_all_ready();
    site.cluster.configure_with(0, &section(NEW));
    assert_says(&ends_with(3, &mut may_stop(site, &data)), &old);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn status_warns_of_the_old_key_and_a_standby_of_the_new_one() {
    const CODE: &str = "old_key_in_use";
    let site = &mut Site::new(3);
    let old = found(site, &[OLD, NEW]);
    let backup = site.path("backup");
    let first = back_up(|| site.backup(&backup));
    let standby = &mut Site::new(1);
    let mut restore = standby.restore(0, &backup);
    restore.envs(variables(&[OLD]));
    let follower = Follower::start(standby, restore);
    assert!(!follower.wait_to_have(&first).contains("encryption key"));

    restart(site, 0, &[NEW, OLD]);
    wait_healthy(site, "and replica 1, 2 with another", true);
    (1..3).for_each(|node| restart(site, node, &[NEW, OLD]));
    wait_healthy(site, CODE, false);
    site.send(PLACE, 1, 10);
    let last = back_up(|| site.backup(&backup));
    let told = follower.wait_to_have(&last);
    assert_says(&told, "lacks the encryption keys");
    assert!(!told.contains(&old), "{told}");
    drop(follower);
    let told = succeeds(&mut finish(standby, 0, &backup, &last));
    assert!(
        told.contains("not checked") && told.contains(&old),
        "{told}"
    );
    let told = succeeds(finish(standby, 0, &backup, &last).envs(variables(&[NEW, OLD])));
    assert!(!told.contains("encryption keys"), "{told}");

    // A node gets the settings of round 1 again, after the old key's period has ended.
    site.cluster.wait("the end of the old key", |cluster| {
        let record = fs::read_to_string(cluster.data(0).join("encryption.keys")).unwrap();
        ensure(record.matches("null").count() == 1, record)
    });
    restart(site, 0, &[OLD, NEW]);
    wait_healthy(site, &format!("encrypts with the key {old} again"), true);
    let series = format!("biplane_warnings{{warning={CODE:?}}}");
    assert_eq!(site.cluster.metric(0, &series), Ok(1.0));
    restart(site, 0, &[NEW, OLD]);
    wait_healthy(site, CODE, false);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_lost_key_is_retired_and_its_messages_return_with_it() {
    let site = &mut Site::new(3);
    let old = found(site, &[OLD, NEW]);
    site.cluster.stop_all();
    site.cluster.set_all(RETIRED, &format!("[{old}]"));
    (0..3).for_each(|node| start(site, node, &[NEW]));
    site.cluster.wait_all_ready();
    site.send(PLACE, 1, 10);
    wait_status(site, "node-2 retired; retained messages may need it");
    let polled = site.cluster.raw(0).poll(STREAM, TOPICS[0], 0, 0, 9);
    assert!(matches!(polled, Err(RawError::Status(72))), "{polled:?}");
    site.cluster.stop(&[2]);
    site.cluster.wipe(2);
    restart(site, 2, &[NEW]);

    // Without the setting, a new disk learns of the retirement only from its peers.
    site.cluster.set_all(RETIRED, "");
    site.cluster.stop(&[2]);
    site.cluster.wipe(2);
    restart(site, 2, &[NEW]);
    site.cluster.wait("the key's acceptance", |cluster| {
        let log = cluster.log(2);
        assert!(!log.contains("does not decrypt the stored"), "{log}");
        fs::read(cluster.data(2).join("encryption.fingerprint")).map_err(|it| it.to_string())
    });
    let told = wait_healthy(site, &format!("the retired encryption key {old}"), true);
    assert_eq!(told.matches("(retired_key_needed)").count(), 1, "{told}");

    for node in 0..3 {
        let section = format!("[encryption]\nprevious_keys = [{OLD:?}]\n");
        site.cluster.configure_with(node, &section);
        restart(site, node, &[NEW]);
    }
    assert_count(site, 2);
    wait_healthy(site, "retired_key_needed", false);
    let shown = fs::read_to_string(site.cluster.data(0).join("runtime/current_config.toml"));
    assert!(!shown.unwrap().contains(OLD));
}

#[test]
fn a_wrong_list_of_keys_is_refused_without_being_shown() {
    let site = Site::new(1);
    let file = site.path("keys.toml");
    for (line, rule) in [
        (
            format!("previous_keys = [{OLD:?}, 'short']"),
            "base64 of 32 bytes",
        ),
        (format!("previous_keys = {OLD:?}"), "an array"),
        (format!("previous_keys = {:?}", [OLD; 17]), "at most 16"),
        (format!("retired_keys = [{OLD:?}]"), "fingerprint"),
    ] {
        fs::write(
            &file,
            format!("[encryption]\nenabled = true\nkey = {NEW:?}\n{line}"),
        )
        .unwrap();
        let told = ends_with(1, program("config", Path::new("check")).arg(&file));
        assert_says(&told, rule);
        assert!(!told.contains(OLD), "{told}");
    }
}
