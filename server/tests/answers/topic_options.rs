//! The options with which applications for Apache Iggy 0.10 create topics (chapter 12 section 15).

use biplane_wire::request::{CreateTopic, PartitionsRequest, TopicRequest};
use biplane_wire::v12::status::PARTITION_RESIZE_DISABLED;
use biplane_wire::{
    ClientCode, Codec as _, Identifier, Name, Operation, Options, TlvBuilder, TlvKind,
};
use serde_json::{Value, json};

use super::rebuilt::Connector;
use super::{create_topic, done, http, ready};
use crate::support::deployment::Setup;
use crate::support::raw_client::RawError;

const CREATE: &str = "POST /streams/s/topics";
const POLICY: &str = "partition_resize_policy";
const HOLD: &str = "BIPLANE_TEST_LEVEL_MAX";

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_factor_up_to_the_number_of_nodes_is_accepted_and_the_true_one_reported() {
    let (cluster, token) = ready(Setup::new(3), &[]);
    done(&cluster, 0, &token, "POST /streams", json!({"name": "s"}));
    for factor in 0..=4 {
        let topic = json!({"name": format!("t{factor}"), "partitions_count": 1,
            "options": {"replication_factor": factor}});
        let answer = http(&cluster, 0, &token, CREATE, topic).json();
        match factor {
            1..=3 => assert_eq!(
                answer["options"]["replication_factor"]["value"], "3",
                "{answer}"
            ),
            _ => assert_eq!(answer["id"], 2018),
        }
    }
}

#[test]
fn from_level_3_on_a_topic_can_have_fixed_partitions() {
    let (mut cluster, token) = ready(Setup::new(1), &[]);
    let created = create_topic(&cluster, 0, &token, json!({POLICY: "fixed"}));
    assert_eq!(created["options"][POLICY]["value"], "fixed");
    cluster.stop_all();
    cluster.start_all();
    cluster.wait_all_ready();
    let token = cluster.renew_token(0);
    for (line, body, code) in [
        (
            "POST /streams/s/topics/t/partitions",
            json!({"partitions_count": 1}),
            2023,
        ),
        (
            "DELETE /streams/s/topics/t/partitions?partitions_count=1",
            Value::Null,
            2023,
        ),
        ("PUT /streams/s/topics/t", json!({POLICY: "mutable"}), 4103),
    ] {
        assert_eq!(
            http(&cluster, 0, &token, line, body).error_id(),
            Some(code),
            "{line}"
        );
    }

    let [stream, topic] = ["s", "t"].map(|name| Identifier::named(name).unwrap());
    let lookup = TopicRequest { stream, topic }.encode();
    let described = Connector::start(&cluster, 0).ask(
        Operation::NonReplicated,
        ClientCode::GetTopic.as_u32(),
        &lookup,
    );
    let described = String::from_utf8_lossy(described.body());
    assert!(described.contains("fixed") && !described.contains("mutable"));

    // Protocol 0.11 is bound by the option, and cannot set it.
    let mut raw = cluster.raw(0);
    raw.next_request();
    let more = PartitionsRequest {
        stream,
        topic,
        count: 1,
    };
    let refusal = raw.write(Operation::CreatePartitions, &more.encode());
    assert!(
        matches!(refusal, Err(RawError::Rejected(PARTITION_RESIZE_DISABLED))),
        "{refusal:?}"
    );
    let mut options = TlvBuilder::new();
    options.option(POLICY, TlvKind::STRING, b"fixed");
    let creation = CreateTopic {
        stream,
        partitions: 1,
        name: Name::new("other").unwrap(),
        options: Options::parse(options.bytes()).unwrap(),
    };
    let refusal = raw.write_next(Operation::CreateTopic, &creation.encode());
    assert!(
        matches!(refusal, Err(RawError::Status(4041))),
        "{refusal:?}"
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn below_level_3_the_refusal_of_fixed_partitions_names_the_level() {
    let (cluster, token) = ready(Setup::new(1), &[(HOLD, "2")]);
    create_topic(&cluster, 0, &token, json!({POLICY: "mutable"}));
    let topic = json!({"name": "fixed", "partitions_count": 1, POLICY: "fixed"});
    let refusal = http(&cluster, 0, &token, CREATE, topic);
    assert_eq!(refusal.error_id(), Some(4042));
    assert!(
        refusal.text().contains("feature level 3"),
        "{}",
        refusal.text()
    );
}
