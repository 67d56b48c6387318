//! The logs and metrics say who has changed what, and who was refused.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use biplane_wire::{ClientCode, Operation};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::site::{Site, feed};
use crate::support::Credential;
use crate::support::raw_client::{RawClient, RawError, send_body};

fn refusals(site: &Site, reason: &str) -> f64 {
    let series = format!("biplane_access_refused_total{{reason=\"{reason}\"}}");
    site.cluster.metric(0, &series).unwrap()
}

#[test]
fn each_change_has_one_line_and_traffic_has_none() {
    let mut site = Site::start(1);
    site.run("topic create s t --partitions 2");
    site.produce("s t", "a\n");
    site.run("consume s t --group g");
    site.run("group seek s t g --to start --partition 0 --yes");
    let password = site.secret("user create app --produce s/t");
    let token = site.secret("token create spare");
    for words in [
        "user grant app --monitor",
        "token delete spare --yes",
        "user delete app --yes",
        "topic alter s t --partitions 1 --yes",
        "topic purge s t --yes",
        "group delete s t g --yes",
        "topic delete s t --yes",
    ] {
        site.run(words);
    }
    let mut raw = site.cluster.raw(0);
    for _retry in 0..2 {
        raw.write(Operation::CreateStream, b"\x0ax\n\" user=\"")
            .unwrap();
    }
    let snapshot = json!({ "compression": "Stored", "snapshot_types": ["Test"] });
    assert_eq!(
        site.call(0, site.token(), "POST /snapshot", &snapshot)
            .status,
        200
    );
    let evict = format!("DELETE /clients/{:#x}", raw.request_id().0);
    for line in [
        &evict,
        "PUT /cluster/freeze",
        "PUT /cluster/freeze",
        "DELETE /cluster/freeze",
    ] {
        assert!(site.call(0, site.token(), line, &Value::Null).status < 300);
    }
    site.cluster.stop_all();

    let expected = [
        ("create_stream", "s"),
        ("create_topic", "s/t"),
        ("create_consumer_group", "s/t/g"),
        ("seek_group", "s/t/g"),
        ("create_user", "app"),
        ("create_personal_access_token", "iggy/spare"),
        ("update_permissions", "app"),
        ("delete_personal_access_token", "iggy/spare"),
        ("delete_user", "app"),
        ("delete_partitions", "s/t"),
        ("purge_topic", "s/t"),
        ("delete_consumer_group", "s/t/g"),
        ("delete_topic", "s/t"),
        ("create_stream", "x\n\" user=\""),
        ("get_snapshot", ""),
        ("evict_client", ""),
        ("freeze", ""),
        ("thaw", ""),
    ];
    let lines = site.audit("outcome=done user=iggy token=test-1");
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, (action, object)) in lines.iter().zip(expected) {
        assert!(
            line.contains(&format!("action={action:?} object={object:?}")),
            "{line}"
        );
        assert!(line.contains("address=\"127.0.0.1:"), "{line}");
    }
    assert!(
        lines[4].contains("rights=[s/t=send_messages]"),
        "{}",
        lines[4]
    );
    for secret in [&password, &token, site.token(), "$argon2"] {
        assert!(!site.logs().contains(secret));
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_has_a_line_at_once_and_its_further_requests_are_summed_up() {
    let mut site = Site::start(1);
    site.run("topic create s t --partitions 3");
    for partition in 0..3 {
        site.produce(&format!("s t --partition {partition}"), "a\n");
    }
    let thief = site.secret("user create thief --admin --with-token");
    for (folder, token) in [("a", site.token()), ("b", site.token()), ("c", &thief)] {
        let folder = site.cluster.folder().join(folder);
        site.run(&format!("backup {} --token={token}", folder.display()));
    }
    let actions = ["action=backup_metadata", "action=backup_batches"];
    for action in actions {
        for who in ["user=thief token=first", "user=iggy token=test-1"] {
            let fields = format!("outcome=done {action} {who}");
            let line = site.audited(&fields);
            assert!(line.contains("address=\"127.0.0.1:"), "{line}");
            assert_eq!(site.audit(&fields).len(), 1);
        }
    }
    // A feed makes the same requests, without end.
    for _ in 0..50 {
        let answer = site.call(0, &thief, "GET /backup/metadata", &Value::Null);
        assert_eq!(answer.status, 200);
    }
    site.cluster.stop_all();
    for (fields, at_least) in [
        ("action=backup_metadata user=thief", 50),
        ("action=backup_batches user=iggy", 5),
    ] {
        let lines = site.audit(fields);
        assert_eq!(lines.len(), 2, "{lines:#?}");
        let (_, sum) = lines[1].split_once("requests=").unwrap();
        let requests: u64 = sum.split(' ').next().unwrap().parse().unwrap();
        assert!(requests >= at_least, "{lines:#?}");
    }
}

#[test]
fn refusals_are_counted_and_logged_without_secrets() {
    let site = Site::start(1);
    let address = site.cluster.address(0);
    site.run("topic create s t");
    let reader = site.secret("user create reader --consume s/t --with-token");
    let brief = json!({ "name": "brief", "expiry": 1 });
    let brief = site
        .call(0, &reader, "POST /personal-access-tokens", &brief)
        .json();
    let brief = brief["token"].as_str().unwrap();
    for name in ["reader", "mistyped-secret"] {
        assert!(RawClient::login_as(address, name, "wrong-secret").is_err());
        let login = json!({ "username": name, "password": "wrong-secret" });
        assert_eq!(
            site.call(0, "", "POST /users/login", &login).error_id(),
            Some(42)
        );
    }
    for token in [brief, "invented-secret"] {
        assert!(RawClient::login_with(address, &Credential::Token(token.into())).is_err());
        assert_eq!(
            site.call(0, token, "GET /streams", &Value::Null).status,
            401
        );
    }
    for (reason, who) in [
        ("wrong_password", "user=reader"),
        ("unknown_user", "user=?"),
        ("expired_token", "user=reader token=brief"),
        ("invalid_token", "user=?"),
    ] {
        assert_eq!(refusals(&site, reason), 2.0, "{reason}");
        let line = site.audited(&format!("action=login reason={reason} {who}"));
        assert!(line.contains("address=\"127.0.0.1:"), "{line}");
    }

    let mut raw = RawClient::login_with(address, &Credential::Token(reader.clone())).unwrap();
    assert!(
        raw.write(Operation::SendMessages, &send_body("s", "t", 0, 1, b"x"))
            .is_err()
    );
    assert!(raw.read(ClientCode::GetUsers, &[]).is_err());
    let batch = json!({
        "partitioning": { "kind": "balanced", "value": "" },
        "messages": [{ "payload": "eA==" }],
    });
    for (line, body) in [
        ("POST /streams/0/topics/0/messages", batch),
        ("DELETE /streams/s/topics/t", Value::Null),
        ("GET /status", Value::Null),
    ] {
        assert_eq!(site.call(0, &reader, line, &body).status, 403);
    }
    assert_eq!(refusals(&site, "missing_right"), 5.0);
    let sent = feed(
        &mut site.command(&format!("produce s t --token={reader}")),
        b"x\n",
    );
    assert!(!sent.status.success());
    site.call(
        0,
        &reader,
        "DELETE /personal-access-tokens/pasted-secret",
        &Value::Null,
    );
    site.audited("outcome=failed action=delete_personal_access_token object=?");
    for (fields, count) in [
        ("action=send_messages object=s/t right=send_messages", 3),
        ("action=delete_topic object=s/t right=manage_topic", 1),
        ("action=get_users right=read_users", 1),
        ("action=status right=read_servers", 1),
    ] {
        let lines = site.audit(&format!("outcome=refused user=reader token=first {fields}"));
        assert_eq!(lines.len(), count, "{fields}");
    }
    for secret in [&reader, brief, "-secret"] {
        assert!(!site.logs().contains(secret), "{secret}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn ten_thousand_refusals_add_few_lines_and_hide_no_change() {
    let mut site = Site::start(1);
    site.run("topic create s t");
    let reader = Credential::Token(site.secret("user create reader --consume s/t --with-token"));
    let mut raw = RawClient::login_with(site.cluster.address(0), &reader).unwrap();
    let mut root = site.cluster.raw(0);
    let before = site.logs().lines().count();
    let send = send_body("s", "t", 0, 1, b"x");
    for round in 0..100 {
        let name = format!("\x03s{round:02}");
        raw.next_request();
        assert!(raw.write(Operation::CreateStream, name.as_bytes()).is_err());
        assert_eq!(
            site.call(0, &name[1..], "GET /streams", &Value::Null)
                .status,
            401
        );
        for _ in 0..98 {
            raw.post(Operation::SendMessages, 0, &send).unwrap();
        }
        assert_eq!(raw.drain().unwrap(), 98);
        if round % 5 == 0 {
            root.write_next(Operation::CreateStream, name.as_bytes())
                .unwrap();
        }
    }
    assert_eq!(refusals(&site, "missing_right"), 9_900.0);
    assert_eq!(refusals(&site, "invalid_token"), 100.0);
    site.cluster.stop_all();
    let logs = site.logs();
    assert!(logs.lines().count() - before < 100, "{logs}");
    assert_eq!(site.audit("outcome=done action=create_stream").len(), 21);
    let omitted = logs
        .lines()
        .filter_map(|line| line.split_once(" omitted=")?.1.parse::<usize>().ok());
    assert_eq!(
        omitted.sum::<usize>() + site.audit("outcome=refused").len(),
        10_000
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_line_names_the_first_client_and_outlasts_a_lost_majority() {
    let mut site = Site::start(3);
    let primary = site.cluster.primary();
    let backups = site.cluster.all_from(primary).split_off(1);
    let forged = "iggy-forwarded: 1\r\nbiplane-client: 192.0.2.1:1 AAAA\r\n";
    for (name, node, headers) in [("a", backups[0], ""), ("b", primary, forged)] {
        let mut socket = TcpStream::connect(site.http(node)).unwrap();
        let request = format!(
            "POST /streams HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}authorization: \
             Bearer {}\r\ncontent-type: application/json\r\ncontent-length: 12\r\n\r\n{}",
            site.token(),
            json!({ "name": name })
        );
        socket.write_all(request.as_bytes()).unwrap();
        socket.read_to_end(&mut Vec::new()).unwrap();
        site.audited(&format!(
            "object={name} address={}",
            socket.local_addr().unwrap()
        ));
        assert_eq!(site.audit(&format!("object={name}")).len(), 1);
    }

    let mut raw = site.cluster.raw(primary);
    for node in &backups {
        site.cluster.signal(*node, Signal::STOP);
    }
    let outcome = raw.write(Operation::DeleteStream, b"\x02\x01a");
    for node in &backups {
        site.cluster.signal(*node, Signal::CONT);
    }
    match outcome {
        Err(RawError::Rejected(57)) => {
            site.audited("outcome=unknown action=delete_stream object=a user=iggy");
        }
        // The node was cut off before it read the request.
        Err(RawError::Rejected(58)) => assert!(site.audit("action=delete_stream").is_empty()),
        other => panic!("{other:?}"),
    }
}
