//! Lag, the figures of topics, and offsets that block retention.

use biplane_wire::request::{ConsumerGroupRequest, StoreConsumerOffset};
use biplane_wire::{
    AckLevel, Codec as _, Consumer, ConsumerKind, Identifier, Operation, OptionalPartition,
};
use serde_json::{Value, json};

use super::site::{SEGMENT, TOPICS};
use crate::support::bodies::retention_json;
use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::text;
use crate::support::ensure;
use crate::support::raw_client::{RawClient, send_body};

const GROUP: &str = "bill\"ing\n\u{1b}[2J";
const ORDERS: &str = r#"{stream="shop",topic="orders""#;

fn membership() -> ConsumerGroupRequest<'static> {
    let [stream, topic, group] = ["shop", "orders", GROUP].map(|it| Identifier::named(it).unwrap());
    ConsumerGroupRequest {
        stream,
        topic,
        group,
    }
}

fn json_of(cluster: &Deployment, node: usize, words: &str) -> Value {
    let output = cluster.tool(node, words);
    assert!(output.status.success(), "{}", text(&output));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_operator_sees_the_consumers_and_releases_what_they_keep() {
    let cluster = &mut Deployment::new(Setup {
        timers: "",
        ..Setup::new(3)
    });
    cluster.open_shop();
    let primary = cluster.primary();
    let (backup, raw) = ((primary + 1) % 3, &mut cluster.raw(primary));
    cluster.create_topic("orders", "persisted");
    cluster.send(raw, "orders", 0, &[9, 9, SEGMENT, SEGMENT, 9]);
    cluster.send(raw, "orders", 1, &[9; 3]);
    for name in [GROUP, "idle"] {
        cluster.call(
            "POST",
            &format!("{TOPICS}/orders/consumer-groups"),
            &json!({ "name": name }),
        );
    }
    cluster.store_offset("orders", 0, "audit", 0);
    cluster.store_offset("orders", 1, "audit", 1);
    cluster.store_offset("orders", 0, "7", 4);
    cluster.write(raw, Operation::JoinConsumerGroup, &membership().encode());
    let store = StoreConsumerOffset {
        consumer: Consumer {
            kind: ConsumerKind::Group,
            id: membership().group,
        },
        stream: membership().stream,
        topic: membership().topic,
        partition: OptionalPartition(Some(0)),
        offset: 1,
        ack: AckLevel::Quorum,
    };
    cluster.write(raw, Operation::StoreConsumerOffset, &store.encode());

    lag_is_shown(cluster, backup);
    names_need_a_permission(cluster);
    raw.poll("shop", "orders", 1, 0, 10).unwrap();
    offsets_are_released(cluster, backup, raw);
    requests_are_counted(cluster, primary, backup, raw);
}

fn lag_is_shown(cluster: &mut Deployment, node: usize) {
    cluster.wait_sum(node, "biplane_consumer_lag_messages", |sum| sum == 19.0);
    let rows = &json_of(cluster, node, "lag shop orders --partitions --json")["consumers"];
    let lags: Vec<_> = rows
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["lag"])
        .collect();
    assert_eq!(lags, [8, 6, 5, 0], "{rows}");
    assert!(rows[1]["consumer"] == GROUP && rows[1]["members"] == 1);
    let partitions = json!([
        {
            "partition": 0, "stored_offset": 1, "at_start": false, "current_offset": 4, "lag": 3,
            "held_bytes": 0,
        },
        {
            "partition": 1, "stored_offset": null, "at_start": false, "current_offset": 2, "lag": 3,
            "held_bytes": 0,
        },
    ]);
    assert_eq!(rows[1]["partitions"], partitions);
    let idle = r#"kind="group",consumer="idle",partition="0""#;
    let series = format!("biplane_consumer_partition_lag_messages{ORDERS},{idle}");
    assert_eq!(cluster.sum(node, &series), Ok(5.0));
    let page = cluster.get_as_root(node, "/status/consumers?top=true&from=1&count=1");
    let page = page.unwrap().json();
    assert!(
        page["matched"] == 4 && page["rows"][0]["lag"] == 6,
        "{page}"
    );

    let table = text(&cluster.tool(node, "lag --partitions"));
    println!("{table}");
    assert!(table.contains("bill\"ing\\n") && !table.contains('\u{1b}'));
    refused(cluster, "lag shop nothing", "no such stream or topic");
    refused(cluster, "topics nothing", "no such stream or topic");
    let version = env!("CARGO_PKG_VERSION");
    let status = text(&cluster.status(node));
    assert_eq!(
        status.matches(&format!(" {version} ")).count(),
        3,
        "{status}"
    );
    let series = format!("biplane_build_info{{version=\"{version}\"}}");
    assert_eq!(cluster.sum(node, &series), Ok(1.0));
}

fn refused(cluster: &Deployment, words: &str, reason: &str) {
    let output = cluster.tool(0, words);
    assert!(
        output.status.code() == Some(1) && text(&output).contains(reason),
        "{output:?}"
    );
}

fn names_need_a_permission(cluster: &mut Deployment) {
    let guest = json!({ "username": "guest", "password": "secret", "status": "active" });
    cluster.call("POST", "/users", &guest);
    let login = cluster.call("POST", "/users/login", &guest);
    let get = |target| {
        cluster
            .get(0, target, login["access_token"]["token"].as_str())
            .unwrap()
    };
    let page = get("/metrics").text();
    assert!(
        !page.contains("shop") && !page.contains("consumer=\""),
        "{page}"
    );
    assert!(
        page.contains("biplane_consumer_lag_max_messages 8\n"),
        "{page}"
    );
    assert!(
        page.contains("biplane_omitted{of=\"consumers\"} 4\n"),
        "{page}"
    );
    for target in ["/status/topics", "/status/consumers?stream=nothing"] {
        assert_eq!(get(target).status, 403);
    }
}

fn offsets_are_released(cluster: &mut Deployment, node: usize, member: &mut RawClient) {
    refused(
        cluster,
        "release shop orders --consumer audit",
        "does not block",
    );
    refused(
        cluster,
        "release shop orders --group nothing",
        "has no group",
    );
    cluster.expire("orders");
    let warnings = r#"biplane_warnings{warning="retention_blocked"}"#;
    for node in cluster.all() {
        cluster.wait_sum(node, warnings, |count| count == 2.0);
    }
    let status = text(&cluster.status(node));
    println!("{status}");
    assert!(status.contains(&format!("consumer group {GROUP:?} keeps")));
    let [consumer, group] = ["--consumer", "--group"].map(|flag| {
        let command = status.split('`').find(|it| it.contains(flag)).unwrap();
        cluster.wait("the log", |it| {
            ensure(it.log(node).contains(command), command)
        });
        command.strip_prefix("biplane ").unwrap()
    });
    refused(cluster, group, "has members");
    cluster.write(
        member,
        Operation::LeaveConsumerGroup,
        &membership().encode(),
    );
    cluster.wait("the member to leave", |it| {
        let rows = json_of(it, node, "lag --json");
        ensure(rows["consumers"][1]["members"] == 0, rows)
    });
    // The consumer holds both partitions, the group only one.
    for command in [group, consumer] {
        assert_eq!(cluster.sum(node, "biplane_topic_messages"), Ok(8.0));
        refused(cluster, command, "pass --yes");
        let output = cluster.tool(node, &format!("{command} --yes"));
        assert!(output.status.success(), "{output:?}");
    }
    for node in cluster.all() {
        cluster.wait_sum(node, "biplane_topic_bytes", |bytes| bytes < 9_999.0);
        cluster.wait_sum(node, warnings, |count| count == 0.0);
    }
    // Deleted messages are no lag, and the offset that blocked nothing is still there.
    cluster.wait_sum(node, "biplane_consumer_lag_messages", |sum| sum == 0.0);
    let rows = json_of(cluster, node, "lag --json");
    assert_eq!(rows["consumers"].as_array().unwrap().len(), 2, "{rows}");
}

fn requests_are_counted(
    cluster: &mut Deployment,
    primary: usize,
    backup: usize,
    raw: &mut RawClient,
) {
    let sum = |name, more| {
        cluster
            .sum(primary, &format!("biplane_topic_{name}{ORDERS}{more}"))
            .unwrap()
    };
    assert_eq!(sum("sent_messages_total", ""), 8.0);
    assert_eq!(sum("polled_messages_total", ""), 3.0);
    assert_eq!(sum("request_seconds_count", ",request=\"send\""), 8.0);
    assert_eq!(sum("request_seconds_count", ",request=\"poll\""), 1.0);
    assert!(sum("request_seconds_sum", "") > 0.0);
    // What follows must stay, to be counted.
    cluster.call(
        "PUT",
        &format!("{TOPICS}/orders"),
        &retention_json("orders", 3_600_000_000_u64, 0),
    );
    cluster.send(raw, "orders", 1, &[9]);
    for node in cluster.all() {
        cluster.wait_sum(node, "biplane_topic_bytes", |bytes| bytes > 0.0);
    }
    let topics = std::thread::scope(|scope| {
        let tool = scope.spawn(|| json_of(cluster, backup, "topics --json"));
        while !tool.is_finished() {
            let _ = raw.write_next(
                Operation::SendMessages,
                &send_body("shop", "orders", 1, 0, b"x"),
            );
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        tool.join().unwrap()
    });
    let row = &topics["topics"][0];
    for key in ["bytes", "send_rate", "send_ms"] {
        assert!(row[key].as_f64() > Some(0.0), "{row}");
    }
    assert!(row["poll_rate"] == 0.0 && row["poll_ms"].is_null(), "{row}");
    cluster.call("DELETE", &format!("{TOPICS}/orders"), &Value::Null);
    cluster.create_topic("later", "persisted");
    assert_eq!(cluster.sum(primary, "biplane_topic_sent"), Ok(0.0));
}
