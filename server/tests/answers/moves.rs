//! A partition moves between members of the official client, one step at a time.

use std::time::{Duration, Instant};

use iggy::prelude::*;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{done, ready};
use crate::support::bodies::topic_json;
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::ensure;
use crate::support::sdk::{connect, named};

pub(super) const PARTITIONS: u32 = 6;

/// A cluster with the group `g` of the topic `s/t`, in which no member times out.
pub(super) fn with_group(
    nodes: usize,
    partitions: u32,
    options: Value,
    timeout: &str,
) -> Deployment {
    let variables = [
        ("IGGY_HEARTBEAT_INTERVAL", "1h"),
        ("IGGY_CONSUMER_GROUP_REBALANCING_TIMEOUT", timeout),
    ];
    // With the default timers, a starved machine causes no election.
    let setup = Setup {
        timers: "",
        ..Setup::new(nodes)
    };
    let (mut cluster, token) = ready(setup, &variables);
    let topic = topic_json("t", partitions, options);
    for (line, body) in [
        ("POST /streams", json!({ "name": "s" })),
        ("POST /streams/s/topics", topic),
        (
            "POST /streams/s/topics/t/consumer-groups",
            json!({ "name": "g" }),
        ),
    ] {
        done(&cluster, 0, &token, line, body);
    }
    cluster.wait_all_ready();
    cluster
}

/// Sends two messages to each partition.
pub(super) fn fill(cluster: &mut Deployment) {
    let token = cluster.renew_token(0);
    for partition in ["AA", "AQ", "Ag", "Aw", "BA", "BQ"] {
        let body = json!({
            "partitioning": { "kind": "partition_id", "value": format!("{partition}AAAA==") },
            "messages": [{ "payload": "eA==" }, { "payload": "eA==" }],
        });
        cluster.wait("a send", |cluster| {
            let line = "POST /streams/s/topics/t/messages";
            let answer = super::http(cluster, 0, &token, line, body.clone());
            ensure(answer.status == 201, answer.text())
        });
    }
}

pub(super) struct Member(pub(super) IggyClient);

impl Member {
    pub(super) async fn new(cluster: &Deployment, node: usize) -> Self {
        let member = Self(connect(cluster.address(node)).await.unwrap());
        member.join().await.unwrap();
        member
    }

    pub(super) async fn join(&self) -> Result<(), IggyError> {
        let [stream, topic, group] = ["s", "t", "g"].map(named);
        self.0.join_consumer_group(&stream, &topic, &group).await
    }

    pub(super) async fn leave(&self) -> Result<(), IggyError> {
        let [stream, topic, group] = ["s", "t", "g"].map(named);
        self.0.leave_consumer_group(&stream, &topic, &group).await
    }

    pub(super) async fn poll(
        &self,
        partition: Option<u32>,
        from: PollingStrategy,
        count: u32,
    ) -> Result<PolledMessages, IggyError> {
        let [stream, topic, group] = ["s", "t", "g"].map(named);
        let group = Consumer::group(group);
        self.0
            .poll_messages(&stream, &topic, partition, &group, &from, count, false)
            .await
    }

    pub(super) async fn store(&self, partition: u32, offset: u64) -> Result<(), IggyError> {
        let [stream, topic, group] = ["s", "t", "g"].map(named);
        let group = Consumer::group(group);
        self.0
            .store_consumer_offset(&group, &stream, &topic, Some(partition), offset)
            .await
    }

    /// The offset of the next message; `None` if the partition looks empty.
    pub(super) async fn next(&self, partition: u32) -> Option<u64> {
        let polled = self
            .poll(Some(partition), PollingStrategy::next(), 1)
            .await
            .unwrap();
        assert_eq!(polled.partition_id, partition, "no resync");
        polled.messages.first().map(|message| message.header.offset)
    }

    pub(super) async fn wait_for_next(&self, partition: u32) -> u64 {
        let polling = async {
            loop {
                if let Some(offset) = self.next(partition).await {
                    return offset;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(LIMIT, polling)
            .await
            .expect("the end of the hold")
    }
}

/// Two members, of which the first has offset 0 of partition 1 in work, and the second owns it.
async fn after_a_leave(cluster: &mut Deployment) -> [Member; 2] {
    fill(cluster);
    let former = Member::new(cluster, 0).await;
    let owner = Member::new(cluster, 0).await;
    let third = Member::new(cluster, 0).await;
    assert_eq!(former.next(1).await, Some(0));
    third.leave().await.unwrap();
    [former, owner]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_leave_takes_no_work_from_the_other_members() {
    // With spread primaries, the members poll at one node and store at another.
    for options in [json!({}), json!({ "primaries": "spread" })] {
        let mut cluster = with_group(3, PARTITIONS, options, "1h");
        let [former, owner] = after_a_leave(&mut cluster).await;
        assert_eq!(owner.next(1).await, None);
        assert_eq!(owner.next(5).await, Some(0), "no member has it in work");
        former.store(5, 0).await.expect_err("it was served nothing");
        former.store(1, 0).await.expect("it finishes its work");
        assert_eq!(owner.wait_for_next(1).await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_hold_lets_polls_by_offset_pass_and_ends_with_its_member() {
    let mut cluster = with_group(1, PARTITIONS, json!({}), "1h");
    let [former, owner] = after_a_leave(&mut cluster).await;
    let by_offset = owner.poll(Some(1), PollingStrategy::offset(1), 1).await;
    assert_eq!(by_offset.unwrap().messages.len(), 1);
    former.store(1, 1).await.expect_err("beyond its work");
    assert_eq!(owner.next(1).await, None);
    former.leave().await.unwrap();
    assert_eq!(owner.next(1).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_member_that_never_stores_holds_its_partition_until_the_timeout() {
    let mut cluster = with_group(1, PARTITIONS, json!({}), "1s");
    let [former, owner] = after_a_leave(&mut cluster).await;
    assert_eq!(owner.wait_for_next(1).await, 0);
    former.store(1, 0).await.expect_err("its time is over");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn only_a_member_that_rereads_and_polls_on_has_a_short_hold() {
    let mut cluster = with_group(1, PARTITIONS, json!({}), "1h");
    fill(&mut cluster);
    // A leave deals the partitions out in turn: first among three members, later among four.
    let rereader = Member::new(&cluster, 0).await;
    let careful = Member::new(&cluster, 0).await;
    let busy = Member::new(&cluster, 0).await;
    let fourth = Member::new(&cluster, 0).await;
    fourth.leave().await.unwrap();
    for (member, partition, polls) in [(&rereader, 3, 2), (&careful, 4, 1), (&busy, 5, 2)] {
        for _ in 0..polls {
            assert_eq!(member.next(partition).await, Some(0));
        }
    }
    fourth.join().await.unwrap();
    Member::new(&cluster, 0).await.leave().await.unwrap();

    assert_eq!(careful.next(5).await, None);
    let polled_at = Instant::now();
    assert_eq!(rereader.next(4).await, None);
    assert_eq!(fourth.wait_for_next(3).await, 0);
    assert!(
        polled_at.elapsed() > Duration::from_secs(2),
        "time for a commit on a timer"
    );
    assert_eq!(rereader.next(4).await, None, "it was served once");
    assert_eq!(careful.next(5).await, None, "it has not polled since");
    careful.store(4, 0).await.unwrap();
    busy.store(5, 0).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_partitions_take_no_work_from_a_member() {
    let mut cluster = with_group(1, PARTITIONS, json!({}), "1h");
    fill(&mut cluster);
    let former = Member::new(&cluster, 0).await;
    let owner = Member::new(&cluster, 0).await;
    assert_eq!(former.next(1).await, Some(0));
    owner
        .0
        .create_partitions(&named("s"), &named("t"), 1)
        .await
        .unwrap();
    assert_eq!(owner.next(1).await, None);
    former.store(1, 0).await.unwrap();
    assert_eq!(owner.next(1).await, Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_learns_of_regained_partitions_at_its_next_poll() {
    let cluster = with_group(1, PARTITIONS, json!({}), "1h");
    let member = Member::new(&cluster, 0).await;
    let visitor = Member::new(&cluster, 0).await;
    let round = async || {
        let mut partitions = std::collections::BTreeSet::new();
        for _ in 0..PARTITIONS {
            let polled = member.poll(None, PollingStrategy::next(), 1).await;
            partitions.insert(polled.unwrap().partition_id);
        }
        Vec::from_iter(partitions)
    };
    for _ in 0..3 {
        assert_eq!(round().await, [0, 1, 2]);
        visitor.leave().await.unwrap();
        assert_eq!(round().await, [0, 1, 2, 3, 4, 5]);
        visitor.join().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_member_ends_with_its_node() {
    for signal in [Signal::KILL, Signal::TERM] {
        let mut cluster = with_group(3, 2, json!({}), "1h");
        let primary = cluster.primary();
        let _member = Member::new(&cluster, primary).await;
        cluster.signal(primary, signal);
        cluster.wait_exit(primary);
        // Longer than any election, and far shorter than the member's timeout.
        crate::support::wait_until("the logout", LIMIT / 2, || {
            let members = cluster.get_as_root((primary + 1) % 3, "/status/members")?;
            ensure(members.json() == json!([]), members.text())
        });
    }
}
