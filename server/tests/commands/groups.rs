//! `consume --group`, `group describe` and `group seek`, with the official consumer beside them.

use std::process::Stdio;

use futures::StreamExt as _;
use iggy::prelude::*;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::site::{Site, assert_fails, numbers, printed};
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::web::{self, WebRequest};
use crate::support::{ensure, sdk, wait_until};

fn wait_for_members(site: &Site, count: u32) {
    wait_until("the members", LIMIT, || {
        let group = site.json("group describe s t g");
        ensure(group["members"] == count, group.to_string())
    });
}

/// The status of a seek that the command has not checked first.
fn seek_over_http(site: &Site, token: &str) -> u16 {
    let request = WebRequest::new(
        "PUT",
        "/streams/s/topics/t/consumer-groups/g/offsets",
        Some(token),
    )
    .with_json(br#"{"partition_id":0,"next_offset":1}"#);
    web::send(site.address.parse().unwrap(), &request)
        .unwrap()
        .status
}

/// The first message that a new official consumer gets. It stores its offset as it polls.
async fn resumes_at(site: &Site) -> String {
    let client = sdk::connect(site.cluster.address(0)).await.unwrap();
    let consumer = client
        .consumer_group("g", "s", "t")
        .unwrap()
        .auto_join_consumer_group();
    let consumer = consumer.auto_commit(AutoCommit::When(AutoCommitWhen::PollingMessages));
    let mut consumer = consumer.polling_strategy(PollingStrategy::next()).build();
    consumer.init().await.unwrap();
    let first = tokio::time::timeout(LIMIT, consumer.next())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    consumer.shutdown().await.unwrap();
    sdk::end(&client).await;
    wait_for_members(site, 0);
    String::from_utf8(first.message.payload.to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn consumers_resume_where_a_seek_put_them() {
    let mut site = Site::start(3);
    let backup = (site.cluster.primary() + 1) % 3;
    site.address = site.http(backup);
    site.produce("s t --create", numbers(0..6));
    site.produce("s t", numbers(6..10));
    assert_eq!(site.run("consume s t --group g --count 3"), numbers(0..3));
    let group = site.json("group describe s t g");
    let standing = json!({
        "partition": 0, "next_offset": 3, "end_offset": 10, "lag": 7, "passed_over": 0,
        "member": null,
    });
    assert!(
        group["members"] == 0 && group["partitions"] == json!([standing]),
        "{group}"
    );
    assert_eq!(site.run("consume s t --group g"), numbers(3..10));
    assert_eq!(site.run("consume s t --group g"), "");

    let shown = site.run("group seek s t g --to 4 --dry-run");
    assert!(shown.contains("0          10    4"), "{shown}");
    assert_fails(site.output("group seek s t g --to 4"), 1, "pass --yes");
    assert_fails(
        site.output("group seek s t g --to 11 --yes"),
        1,
        "beyond the end",
    );
    assert_fails(
        site.output("group seek s t h --to end --yes"),
        1,
        "has no group \"h\"",
    );
    assert_eq!(site.json("group describe s t g")["lag"], 0);

    let micros = site.json("consume s t --from 6 -n 1")["timestamp"]
        .as_i64()
        .unwrap();
    let time = format!("{:?}", jiff::Timestamp::from_microsecond(micros).unwrap());
    for (position, first) in [("4", "4"), ("start", "0"), (&time, "6")] {
        site.run(&format!("group seek s t g --to {position} --yes"));
        assert_eq!(resumes_at(&site).await, first, "{position}");
    }
    for position in ["start", "start", "end"] {
        assert_eq!(
            site.json(&format!("group seek s t g --to {position} -y"))["applied"],
            true
        );
    }
    site.produce("s t", "new\n");
    assert_eq!(resumes_at(&site).await, "new");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_nodes_allow_a_seek_only_to_a_manager_and_without_members() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 2");
    site.produce("s t --partition 0", numbers(0..5));
    assert_eq!(site.run("consume s t --group g"), numbers(0..5));
    let token = |rights: &str| site.run(&format!("user create {rights} s/t --with-token"));
    let (reader, manager) = (token("reader --consume"), token("manager --manage"));
    let seek = |token: &str| {
        let mut command = site.command("group seek s t g --to start --yes");
        command.env("BIPLANE_TOKEN", token).output().unwrap()
    };
    assert_fails(seek(&reader), 1, "no right to manage");
    assert_eq!(seek_over_http(&site, reader.trim()), 403);

    let mut member = site.command("consume s t --group g --follow");
    let member = member
        .env("BIPLANE_TOKEN", &reader)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    wait_for_members(&site, 1);
    assert_fails(seek(&manager), 1, "has members");
    assert_eq!(seek_over_http(&site, manager.trim()), 409);
    kill_process(Pid::from_child(&member), Signal::TERM).unwrap();
    assert_eq!(printed(member.wait_with_output().unwrap()), "");

    // It has left at once, and nothing has moved the group so far.
    assert_eq!(site.json("group describe s t g")["lag"], 0);
    printed(seek(&manager));
    assert_eq!(site.run("consume s t --group g"), numbers(0..5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_and_a_deletion_name_the_live_members() {
    let site = Site::start(1);
    let client = sdk::connect(site.cluster.address(0)).await.unwrap();
    for (topic, group) in [("t", "billing"), ("u", "audit")] {
        site.run(&format!("topic create s {topic}"));
        let [stream, topic, id] = ["s", topic, group].map(sdk::named);
        client
            .create_consumer_group(&stream, &topic, group)
            .await
            .unwrap();
        client
            .join_consumer_group(&stream, &topic, &id)
            .await
            .unwrap();
    }
    let token = site.run("user create app --consume s/t --with-token");
    let mut limited = site.command("topic purge s t");
    let limited = limited.env("BIPLANE_TOKEN", token.trim()).output().unwrap();
    assert_fails(
        limited,
        1,
        r#"group "billing" of topic "t" has 1 live member"#,
    );

    for (words, code) in [
        ("topic delete 0 0", 1),
        ("topic purge s t --yes", 0),
        ("stream delete s --yes --allow-members", 0),
    ] {
        let output = site.output(words);
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{told}");
        assert!(told.contains("stop the consumers first"), "{told}");
        assert!(
            told.contains(r#""billing" of topic "t" has a live member: client 0x"#),
            "{told}"
        );
        assert_eq!(
            told.contains("audit"),
            words.starts_with("stream"),
            "{told}"
        );
    }
}

#[test]
fn a_deletion_over_http_needs_consent_while_a_group_has_members() {
    let site = Site::start(1);
    site.run("topic create s idle");
    site.run("topic create s t");
    let _member = Background::start(&mut site.command("consume s t --group g --follow"));
    wait_until("the group", LIMIT, || {
        let described = site.output("group describe s t g");
        ensure(described.status.success(), "it is missing".to_owned())
    });
    wait_for_members(&site, 1);
    let manager = site.secret("user create team --manage s --with-token");
    let reader = site.secret("user create app --consume s/t --with-token");
    let delete =
        |token: &str, path: &str| site.call(0, token, &format!("DELETE {path}"), &json!(null));
    for path in ["/streams/s/topics/t", "/streams/0?allow_members=false"] {
        for (token, who) in [(site.token(), "(client 0x"), (&manager, "(member 0")] {
            let answer = delete(token, path);
            assert_eq!(answer.status, 409, "{}", answer.text());
            let error = answer.json();
            assert_eq!(error["code"], "group_has_members");
            assert_eq!(error["field"], "allow_members");
            let reason = error["reason"].as_str().unwrap();
            let is_named = reason.contains(who) && reason.contains(r#"group "g" of topic "t""#);
            assert!(is_named, "{reason}");
        }
        assert_eq!(delete(&reader, path).status, 403);
    }
    for (path, status) in [
        ("/streams/s/topics/t?created_at=1", 404),
        ("/streams/s/topics/t?allow_members=yes", 400),
        ("/streams/s/topics/idle", 204),
        ("/streams/s/topics/t?allow_members=true", 204),
    ] {
        assert_eq!(delete(site.token(), path).status, status, "{path}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deletion_is_refused_while_a_group_has_members() {
    let site = Site::start(1);
    site.run("topic create s idle");
    site.run("topic create s t");
    site.run("consume s t --group g");
    let mut member = None;
    let join = || {
        member = Some(Background::start(
            &mut site.command("consume s t --group g --follow"),
        ));
        wait_for_members(&site, 1);
    };
    let asking = site.command("topic delete s t");
    let (is_done, screen) = site.on_terminal_after(&asking, "[y/N]", join, "y\n");
    assert!(!is_done && screen.contains("has members"), "{screen}");

    // This user may not list clients, and so reads the groups of each topic.
    let manager = site.secret("user create team --manage s --with-token");
    for token in [site.token(), &manager] {
        for words in ["topic delete s t", "stream delete s"] {
            let refused = site.output(&format!("{words} --yes --token={token}"));
            assert_fails(refused, 1, "stop them, or pass --allow-members");
        }
    }
    site.run("topic delete s idle --yes");
    site.run("topic delete s t --yes --allow-members");
    drop(member);
}
