//! A node returns with its data: by repair after a short absence, and by state transfer after a
//! long one. Small journals keep both tests short enough for the quick tier.

use iggy::prelude::{Client, Durability, StreamClient};

use super::scene::Scene;
use crate::support::seed;

const SMALL_JOURNALS: &str = "[metadata]\njournal_slots = 256\n\
                              [partition]\nevicted_ring_capacity = 8\nflush_delay = \"10ms\"\n";
const METADATA_INSTALLED: &str = "metadata state installed";
const PARTITION_INSTALLED: &str = "state transfer installed";

/// Lets a backup miss `streams` new streams and `batches` batches, and then carry the cluster
/// through the loss of the primary. Returns what the backup logged while it caught up.
async fn miss(seed: u64, streams: u32, batches: u64) -> String {
    let mut scene = Scene::start_with(seed, SMALL_JOURNALS).await;
    scene.topic("memory", 1, Durability::Replicated).await;
    let client = scene.client().await;
    scene.fill(&client, ("memory", 0), 2, (5, 100)).await;
    let primary = scene.cluster.primary();
    let absent = scene.cluster.all_from(primary)[2];
    scene.wait_joined(absent);
    scene.cluster.stop(&[absent]);
    let logged_before = scene.cluster.log(absent).len();

    scene.fill(&client, ("memory", 0), batches, (5, 100)).await;
    for number in 0..streams {
        let created = client.create_stream(&format!("missed-{number}")).await;
        created.expect("the stream is created");
    }
    client.shutdown().await.expect("the client closes");
    scene.cluster.start(absent);
    scene.wait_joined(absent);
    scene.survive_with(absent).await;

    let client = scene.client().await;
    let listed = client.get_streams().await.expect("the streams");
    assert_eq!(listed.len(), streams as usize + 1);
    client.shutdown().await.expect("the client closes");
    scene.compare_stopped();
    scene.cluster.log(absent).split_off(logged_before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_absence_is_repaired_from_the_journals() {
    let log = miss(seed("a_short_absence_is_repaired"), 3, 3).await;
    assert!(!log.contains(METADATA_INSTALLED), "{log}");
    assert!(!log.contains(PARTITION_INSTALLED), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_absence_takes_a_state_transfer_of_both_planes() {
    let log = miss(seed("a_long_absence_takes"), 300, 100).await;
    assert!(log.contains(METADATA_INSTALLED), "{log}");
    assert!(log.contains(PARTITION_INSTALLED), "{log}");
}
