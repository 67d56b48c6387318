//! Neither a name, an id nor an address passes for a cluster, or for what it holds.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::site::{Site, assert_fails, feed, printed};
use crate::support::deployment::{Deployment, SECRET, SECRET_VARIABLE};
use crate::support::relay::forward;
use crate::support::web::{self, WebRequest};

/// Both clusters take it, as every `biplane dev` does.
const LOGIN: &str = "--username iggy --password iggy";

/// Makes the ports that `remote` advertises those of `local`.
fn same_ports(remote: &Site, local: &Site) -> Vec<(String, String)> {
    let ports = |site: &Site, node| {
        let http = site.cluster.ports(node).http.address.port();
        format!(
            "\"http\":{http},\"tcp\":{}",
            site.cluster.address(node).port()
        )
    };
    remote
        .cluster
        .all()
        .map(|node| (ports(remote, node), ports(local, node)))
        .collect()
}

fn agreed_identity(cluster: &mut Deployment) -> Value {
    cluster.wait("one identity", |cluster| {
        let mut told = Vec::new();
        for node in cluster.all() {
            told.push(cluster.get(node, "/health/node", None)?.json()["identity"].take());
        }
        told.dedup();
        match &told[..] {
            [only] if only.is_string() => Ok(only.clone()),
            _ => Err(format!("{told:?}")),
        }
    })
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_forwarded_port_is_not_mixed_up_with_a_local_cluster() {
    let [mut remote, local] = [3, 3].map(Site::start);
    remote.run("topic create shop invoices");
    local.run("topic create shop scratch");
    let backup = (remote.cluster.primary() + 1) % 3;
    let entry = remote.cluster.ports(backup).http.address;
    // The second looks like a release without identities.
    for key in ["\"identity\"", "\"whatever\""] {
        let mut swaps = same_ports(&remote, &local);
        swaps.push(("\"identity\"".to_owned(), key.to_owned()));
        let flags = format!("--address {} {LOGIN}", forward(move || entry, swaps));
        let run = |words| printed(feed(&mut remote.bare(&format!("{words} {flags}")), b"a\n"));
        remote.run("topic create shop scratch");
        run("produce shop scratch");
        assert_eq!(remote.run("consume shop scratch"), "a\n");
        run("topic delete shop scratch --yes");
        remote.run("topic describe shop invoices");
        assert_eq!(local.run("consume shop scratch"), "");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_address_that_leads_to_another_cluster_changes_nothing_there() {
    let [meant, other] = [1, 1].map(Site::start);
    for site in [&meant, &other] {
        site.run("topic create s t");
        site.run("token create spare");
    }
    let entry = meant.cluster.ports(0).http.address;
    let mut swaps = same_ports(&meant, &other);
    // A proxy that passes no upgrade leaves only the TCP port, which is the other's.
    swaps.push(("upgrade: iggy".to_owned(), "ignored: iggy".to_owned()));
    let target = Arc::new(Mutex::new(entry));
    let followed = Arc::clone(&target);
    let flags = format!(
        "--address {} {LOGIN}",
        forward(move || *followed.lock(), swaps)
    );
    let sent = feed(&mut meant.bare(&format!("produce s t {flags}")), b"a\n");
    assert_fails(sent, 1, "does not lead to this cluster");

    let delete = meant.bare(&format!("token delete spare {flags}"));
    let switch = || *target.lock() = other.cluster.ports(0).http.address;
    let (is_done, screen) = meant.on_terminal_after(&delete, "[y/N]", switch, "y\n");
    assert!(!is_done && screen.contains("another cluster"), "{screen}");
    assert!(other.run("token list").contains("spare"));

    let no_upgrade = vec![("upgrade: iggy".to_owned(), "ignored: iggy".to_owned())];
    meant.produce(
        &format!("s t --address {}", forward(move || entry, no_upgrade)),
        "a\n",
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_identity_outlives_restarts_and_a_lost_disk_but_no_restore() {
    let mut site = Site::start(3);
    let first = agreed_identity(&mut site.cluster);
    let backup = site.cluster.folder().join("backup");
    site.run(&format!("backup {}", backup.display()));
    site.cluster.stop_all();
    site.cluster.wipe(0);
    site.cluster.start_all();
    site.cluster.wait_all_ready();
    assert_eq!(agreed_identity(&mut site.cluster), first);

    site.cluster.kill_all();
    for node in site.cluster.all() {
        site.cluster.wipe(node);
        let config = site.cluster.folder().join(format!("node-{node}.toml"));
        let mut restore = site.bare(&format!("restore --replica-id {node}"));
        restore.arg(&backup).arg("--config").arg(config);
        restore.arg("--data").arg(site.cluster.data(node));
        printed(restore.env(SECRET_VARIABLE, SECRET).output().unwrap());
    }
    site.cluster.start_all();
    assert_ne!(agreed_identity(&mut site.cluster), first);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_primary_refuses_a_change_of_another_incarnation() {
    let mut site = Site::start(3);
    let backup = (site.cluster.primary() + 1) % 3;
    site.produce("s t --create", "a\n");
    site.run("consume s t --group g");
    site.run("user create ada");
    let topic = "/streams/s/topics/t";
    for (method, subject, rest, body) in [
        (
            "PUT",
            topic,
            "/consumer-groups/g/offsets?",
            json!({ "partition_id": 0, "next_offset": 1 }),
        ),
        ("PUT", topic, "?", json!({ "message_expiry": "7d" })),
        (
            "POST",
            topic,
            "/partitions?",
            json!({ "partitions_count": 1 }),
        ),
        (
            "DELETE",
            topic,
            "/partitions?partitions_count=1&",
            Value::Null,
        ),
        ("DELETE", topic, "/consumer-groups/g?", Value::Null),
        ("DELETE", topic, "/purge?", Value::Null),
        ("DELETE", topic, "?", Value::Null),
        ("DELETE", "/streams/s", "?", Value::Null),
        (
            "PUT",
            "/users/ada",
            "/permissions?",
            json!({ "permissions": null }),
        ),
        ("DELETE", "/users/ada", "?", Value::Null),
    ] {
        let token = site.token().to_owned();
        let created_at = site.cluster.wait("the record", |cluster| {
            let record = cluster.get_as_root(backup, subject)?.json();
            record["created_at"].as_u64().ok_or(record.to_string())
        });
        let text = body.to_string();
        for (named, statuses) in [
            (0, 400..=400),
            (created_at - 1, 404..=404),
            (created_at, 200..=204),
        ] {
            let target = format!("{subject}{rest}created_at={named}");
            let request = WebRequest {
                content_type: Some("application/json"),
                body: (!body.is_null()).then_some(text.as_bytes()),
                ..WebRequest::new(method, &target, Some(&token))
            };
            let answer = site.cluster.wait("an answer", |cluster| {
                let answer = web::send(cluster.ports(backup).http.address, &request)?;
                if answer.status == 503 {
                    Err(answer.text())
                } else {
                    Ok(answer)
                }
            });
            assert!(
                statuses.contains(&answer.status),
                "{method} {target}: {}",
                answer.text()
            );
        }
    }
}
