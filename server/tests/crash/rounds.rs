//! The rounds: who dies when, and what is checked before the next.

use std::sync::Arc;
use std::time::{Duration, Instant};

use iggy::prelude::{Client, Durability, TopicCreateOptions};
use tokio::time::sleep;

use crate::support::cluster::{Cluster, NODES};
use crate::support::durability;
use crate::support::ledger::Ledger;
use crate::support::messages::Plan;
use crate::support::producers::{Pace, Producers};
use crate::support::readback::Extent;
use crate::support::sdk::{connect, named, prepare_load};
use crate::support::{Random, seed};

/// The stream of every topic.
pub(crate) const STREAM: &str = "crash";
/// Rounds unless `BIPLANE_CRASH_ROUNDS` names another number.
const ROUNDS: u64 = 4;
const PARTITIONS: u32 = 2;
/// Rounds between two readings of everything from the first message on.
const READ_AGAIN_ROUNDS: u64 = 20;

/// Creates a topic through the primary.
pub(crate) async fn topic(
    cluster: &mut Cluster,
    name: &str,
    durability: Durability,
    partitions: u32,
) {
    let primary = cluster.primary();
    let client = connect(cluster.address(primary))
        .await
        .expect("the client connects");
    let options = TopicCreateOptions {
        partitions_count: Some(partitions),
        durability,
        ..TopicCreateOptions::default()
    };
    durability::create_topic(&client, &named(STREAM), name, &options)
        .await
        .expect("the topic is created");
    client.shutdown().await.expect("the client closes");
}

/// Starts a producer for each partition of the ledger.
pub(crate) fn produce(cluster: &Cluster, topic: &str, ledger: Ledger) -> Producers {
    let pace = Pace {
        batch: 1..=10,
        pause: 0..=8,
        patience: Duration::from_secs(60),
        served: 3,
    };
    let root = &cluster.credential;
    let ledger = Arc::new(ledger);
    Producers::start_with(root, ledger, &cluster.addresses(), (STREAM, topic), pace)
}

async fn replicated_load(cluster: &mut Cluster, name: &str, plan: Plan) -> Producers {
    topic(cluster, name, Durability::Replicated, PARTITIONS).await;
    let load = produce(cluster, name, Ledger::new(plan, PARTITIONS));
    load.wait_served("service of a new topic").await;
    load
}

/// What a test of many rounds has to say.
#[derive(Debug, Default)]
struct Figures {
    one_died: u64,
    all_died: u64,
    longest: Duration,
    replicated_batches: usize,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn nothing_acknowledged_is_lost_when_processes_die() {
    let seed = seed("nothing_acknowledged_is_lost_when_processes_die");
    let rounds = std::env::var("BIPLANE_CRASH_ROUNDS").map_or(ROUNDS, |text| {
        text.parse().expect("BIPLANE_CRASH_ROUNDS is a number")
    });
    let payload_max = 2_000;
    let plan = Plan { seed, payload_max };
    let mut random = Random::new(seed);
    let mut cluster = Cluster::serving();
    cluster.credential = prepare_load(cluster.entry(0), STREAM, &[]).await;
    topic(&mut cluster, "persisted", Durability::Persisted, PARTITIONS).await;
    let ledger = Ledger::new(plan, PARTITIONS);
    let mut persisted = produce(&cluster, "persisted", ledger);
    persisted
        .wait_served("service before the first crash")
        .await;
    let mut replicated = replicated_load(&mut cluster, "replicated-0", plan).await;
    let mut figures = Figures::default();
    for round in 1..=rounds {
        sleep(Duration::from_millis(random.between(0, 1_500))).await;
        let extent = if round % READ_AGAIN_ROUNDS == 0 || round == rounds {
            Extent::Acknowledged
        } else {
            Extent::New
        };
        // The second round takes all, so that the shortest run has both kinds.
        let all = round == 2 || random.one_in(3);
        let start = Instant::now();
        let who = if all {
            cluster.kill_all();
            figures.all_died += 1;
            // What only a majority's memory held is gone, and its producers are let go.
            figures.replicated_batches += replicated.batches();
            replicated.abandon();
            sleep(Duration::from_millis(random.between(0, 300))).await;
            for node in 0..NODES {
                cluster.start(node);
            }
            "all nodes".to_owned()
        } else {
            let primary = cluster.primary();
            let other = random.between(0, NODES as u64 - 1) as usize;
            let node = if random.one_in(3) { other } else { primary };
            cluster.kill(&[node]);
            figures.one_died += 1;
            persisted.wait_served("service after one node died").await;
            replicated.wait_served("service after one node died").await;
            sleep(Duration::from_millis(random.between(0, 1_500))).await;
            cluster.start(node);
            format!("node {node} of primary {primary}")
        };
        for node in 0..NODES {
            persisted.readback.check_at(&mut *cluster, node, extent);
            if !all {
                replicated.readback.check_at(&mut *cluster, node, extent);
            }
        }
        persisted.wait_served("service after the round").await;
        if all {
            let name = format!("replicated-{round}");
            replicated = replicated_load(&mut cluster, &name, plan).await;
        }
        figures.longest = figures.longest.max(start.elapsed());
        println!(
            "round {round}: {who} died, checked after {:?}; {} persisted and {} replicated \
             batches acknowledged",
            start.elapsed(),
            persisted.batches(),
            replicated.batches()
        );
    }
    for load in [&mut persisted, &mut replicated] {
        load.finish_and_check(&mut *cluster).await;
    }
    figures.replicated_batches += replicated.batches();
    println!(
        "{rounds} rounds: one node died in {}, all in {}; {} persisted and {} replicated batches \
         acknowledged, none lost; longest round {:?}; failed attempts: {}",
        figures.one_died,
        figures.all_died,
        persisted.batches(),
        figures.replicated_batches,
        figures.longest,
        persisted.ledger.failures()
    );
}
