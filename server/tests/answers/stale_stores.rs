//! A member stores an offset that it was served before a move or a purge.

use iggy::prelude::*;
use serde_json::{Value, json};

use super::moves::{Member, PARTITIONS, fill, with_group};
use crate::support::ensure;
use crate::support::sdk::named;

/// The partitions that a second member takes from the first.
const MOVING: [u32; 3] = [3, 4, 5];

pub(super) async fn stored(client: &IggyClient, group: &str, partition: u32) -> Option<u64> {
    let [stream, topic, group] = ["s", "t", group].map(named);
    let group = Consumer::group(group);
    let found = client.get_consumer_offset(&group, &stream, &topic, Some(partition));
    found.await.unwrap().map(|found| found.stored_offset)
}

async fn offset_after_store(member: &Member, partition: u32, offset: u64) -> Option<u64> {
    member.store(partition, offset).await.unwrap();
    stored(&member.0, "g", partition).await
}

#[track_caller]
fn assert_not_owned(outcome: Result<(), IggyError>) {
    assert_eq!(outcome.map_err(|error| error.as_code()), Err(5009));
}

async fn store_across_moves(nodes: usize, options: Value) {
    let mut cluster = with_group(nodes, PARTITIONS, options, "1h");
    fill(&mut cluster);
    fill(&mut cluster);
    let former = Member::new(&cluster, 0).await;
    for partition in MOVING {
        assert_eq!(former.next(partition).await, Some(0));
        former.store(partition, 0).await.unwrap();
    }
    let visitor = Member::new(&cluster, 0).await;
    // A node that has not seen the stores leaves the partitions with their owner at first.
    cluster.wait("the move", |cluster| {
        let members = cluster.get_as_root(0, "/status/members")?.json();
        let has_half =
            |place: usize| members[place]["partitions"].as_array().map(Vec::len) == Some(3);
        ensure(has_half(0) && has_half(1), members.to_string())
    });
    for partition in MOVING {
        assert_eq!(visitor.wait_for_next(partition).await, 1);
        visitor.store(partition, 2).await.unwrap();
        let [stream, topic, group] = ["s", "t", "g"].map(named);
        let group = Consumer::group(group);
        // After this refusal the client asks for the partition's route again.
        let deleted = former
            .0
            .delete_consumer_offset(&group, &stream, &topic, Some(partition));
        assert_not_owned(deleted.await);
        for offset in [2, 1, 0] {
            assert_eq!(
                offset_after_store(&former, partition, offset).await,
                Some(2)
            );
        }
        assert_not_owned(visitor.store(partition - 3, 0).await);
    }
    visitor.leave().await.unwrap();
    // The leave is known to a partition's primary once the member has seen a later op.
    former.0.create_stream("later").await.unwrap();
    for partition in MOVING {
        assert_not_owned(visitor.store(partition, 0).await);
        assert_eq!(offset_after_store(&former, partition, 0).await, Some(2));
        assert_eq!(former.wait_for_next(partition).await, 3);
        assert_eq!(offset_after_store(&former, partition, 0).await, Some(2));
        for rewind in [1, 0] {
            assert_eq!(
                offset_after_store(&former, partition, rewind).await,
                Some(rewind)
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_owner_undoes_no_progress() {
    store_across_moves(1, json!({})).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_former_owner_undoes_no_progress_at_any_primary() {
    store_across_moves(3, json!({ "primaries": "spread" })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_for_a_purged_batch_skips_no_new_message() {
    let mut cluster = with_group(1, PARTITIONS, json!({}), "1h");
    fill(&mut cluster);
    let member = Member::new(&cluster, 0).await;
    let polled = member.poll(Some(0), PollingStrategy::next(), 2).await;
    assert_eq!(polled.unwrap().messages.len(), 2);
    let purge = async || {
        member
            .0
            .purge_topic(&named("s"), &named("t"))
            .await
            .unwrap()
    };
    purge().await;
    fill(&mut cluster);
    assert_eq!(offset_after_store(&member, 0, 1).await, None);
    assert_eq!(member.next(0).await, Some(0));
    assert_eq!(offset_after_store(&member, 0, 1).await, None);
    assert_eq!(offset_after_store(&member, 0, 0).await, Some(0));
    assert_eq!(member.next(0).await, Some(1));
    assert_eq!(offset_after_store(&member, 0, 1).await, Some(1));
    assert_eq!(
        offset_after_store(&member, 1, 1).await,
        Some(1),
        "it was not served there"
    );

    // The store is discarded too if the purge has kept the numbering.
    purge().await;
    assert_eq!(offset_after_store(&member, 0, 1).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_skips_ahead_after_a_purge_and_rewinds_on_purpose() {
    let mut cluster = with_group(1, PARTITIONS, json!({}), "1h");
    fill(&mut cluster);
    let member = Member::new(&cluster, 0).await;
    assert_eq!(member.next(0).await, Some(0));
    member
        .0
        .purge_topic(&named("s"), &named("t"))
        .await
        .unwrap();
    fill(&mut cluster);
    assert_eq!(offset_after_store(&member, 0, 1).await, Some(1));

    let polled = member.poll(Some(0), PollingStrategy::offset(0), 1).await;
    assert_eq!(polled.unwrap().messages.len(), 1);
    assert_eq!(offset_after_store(&member, 0, 0).await, Some(0));
}
