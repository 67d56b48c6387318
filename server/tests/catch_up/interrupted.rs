//! Catching up that is disturbed: by load, by the end of the node that serves, by the end of the
//! node that joins.

use std::sync::Arc;
use std::time::Duration;

use iggy::prelude::{Client, Durability};
use tokio::time::sleep;

use super::scene::{STREAM, Scene};
use crate::support::deployment::LIMIT;
use crate::support::ledger::Ledger;
use crate::support::messages::Plan;
use crate::support::producers::{Pace, Producers};
use crate::support::{Random, seed};

/// Batches of 1 MB that take several chunks and some time to transfer.
const LARGE: u64 = 60;

/// One producer of batches of about 10 kB.
fn produce(scene: &Scene, topic: &str) -> Producers {
    let plan = Plan {
        seed: scene.seed,
        payload_max: 4_000,
    };
    let pace = Pace {
        batch: 20..=20,
        pause: 2..=2,
        patience: LIMIT,
        served: 1,
    };
    let ledger = Arc::new(Ledger::new(plan, 1));
    Producers::start(ledger, &scene.cluster.addresses(), (STREAM, topic), pace)
}

async fn filled(name: &str) -> Scene {
    let mut scene = Scene::start(seed(name)).await;
    scene.topic("large", 1, Durability::Replicated).await;
    scene.topic("load", 1, Durability::Replicated).await;
    scene.topic("synced", 1, Durability::Persisted).await;
    let client = scene.client().await;
    scene
        .fill(&client, ("large", 0), LARGE, (1_000, 1_024))
        .await;
    scene.fill(&client, ("synced", 0), 10, (100, 100)).await;
    client.shutdown().await.expect("the client closes");
    scene
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn under_constant_load() {
    let mut scene = filled("under_constant_load").await;
    let mut load = produce(&scene, "load");
    sleep(Duration::from_secs(1)).await;
    scene.wipe(2);
    let before = load.batches();
    scene.cluster.start(2);
    println!("node 2 is back after {:?}", scene.wait_joined(2));
    sleep(Duration::from_secs(1)).await;
    assert!(load.batches() > before, "messages were taken meanwhile");
    load.finish_and_check(&mut *scene.cluster).await;
    scene.survive_with(2).await;
    scene.compare_stopped();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn the_serving_primary_is_killed_half_way() {
    let mut scene = filled("the_serving_primary_is_killed_half_way").await;
    let mut random = Random::new(scene.seed);
    for round in 0..3 {
        let primary = scene.cluster.primary();
        let joiner = (primary + 1 + round % 2) % 3;
        scene.wipe(joiner);
        scene.cluster.start(joiner);
        sleep(Duration::from_millis(random.between(300, 900))).await;
        // Unless the joiner is already refilled, no quorum is left until the primary is back.
        scene.cluster.kill(&[primary]);
        sleep(Duration::from_millis(random.between(500, 2_500))).await;
        scene.cluster.start(primary);
        println!(
            "round {round}: node {joiner} is back after {:?}",
            scene.wait_joined(joiner)
        );
        scene.wait_joined(primary);
    }
    scene.survive_with(0).await;
    scene.compare_stopped();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn the_joining_node_is_killed_at_twenty_moments() {
    const KILLS: usize = 20;
    let mut scene = filled("the_joining_node_is_killed_at_twenty_moments").await;
    let mut random = Random::new(scene.seed);
    let joiner = (scene.cluster.primary() + 1) % 3;
    scene.wipe(joiner);
    for _ in 0..KILLS {
        scene.cluster.start(joiner);
        sleep(Duration::from_millis(random.between(20, 900))).await;
        scene.cluster.kill(&[joiner]);
        // Now and then what it has got so far is lost as well.
        if random.one_in(5) && scene.cluster.data(joiner).exists() {
            scene.cluster.wipe(joiner);
        }
    }
    scene.cluster.start(joiner);
    println!(
        "node {joiner} is back after {:?}",
        scene.wait_joined(joiner)
    );
    scene.survive_with(joiner).await;
    scene.compare_stopped();
}
