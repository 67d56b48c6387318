//! The metadata primary is killed again and again under load. Clients go on, nothing acknowledged
//! is lost or moved, and each killed node comes back on its data in time to be one of the two that
//! the next kill leaves.
//!
//! The clients have their defaults and are never replaced. Over QUIC they dial only the node that
//! they lost, so they go on once it is back.

use std::sync::Arc;
use std::time::{Duration, Instant};

use iggy::prelude::IggyClient;
use tokio::time::sleep;

use crate::support::cluster::Cluster;
use crate::support::ledger::Ledger;
use crate::support::messages::Plan;
use crate::support::producers::{Pace, Producers};
use crate::support::readback::Extent;
use crate::support::sample::extent;
use crate::support::sdk::{Application, poll_all, prepare_load};
use crate::support::ways::{self, Transport};
use crate::support::{Random, seed};

const STREAM: &str = "orders";
const TOPIC: &str = "events";
const PARTITIONS: u32 = 3;
/// Batches per partition that must be acknowledged after a kill before it counts as survived.
const BATCHES_AFTER_KILL: usize = 5;
/// How long a producer may be without service around one kill, and a restarted node may lag.
const SERVICE_LIMIT: Duration = Duration::from_secs(40);

/// Creates a topic and sends a message to it: the metadata group and a partition group that did
/// not exist before the kill both serve.
async fn use_a_new_topic(application: &mut Application, plan: Plan, topic: &str) {
    let start = Instant::now();
    while let Err(reason) = application.create_topic(STREAM, topic).await {
        assert!(
            start.elapsed() < SERVICE_LIMIT,
            "topic {topic} is not created: {reason}"
        );
        sleep(Duration::from_millis(50)).await;
    }
    loop {
        let mut message = plan.batch(1, 1);
        match application.send(STREAM, topic, 0, &mut message).await {
            Ok(_) => return,
            Err(reason) => {
                assert!(
                    start.elapsed() < SERVICE_LIMIT,
                    "topic {topic} takes nothing: {reason}"
                );
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn acknowledged_messages_survive_repeated_kills_of_the_primary() {
    ways::each(ways::REPLICATED, kill_primaries);
}

async fn kill_primaries(mut cluster: Cluster) {
    let seed = seed("acknowledged_messages_survive_repeated_kills_of_the_primary");
    let plan = Plan {
        seed,
        payload_max: 2_000,
    };
    let mut random = Random::new(seed);
    cluster.credential = prepare_load(cluster.entry(0), STREAM, &[(TOPIC, PARTITIONS)]).await;

    let ledger = Arc::new(Ledger::new(plan, PARTITIONS));
    let pace = Pace {
        batch: 1..=10,
        pause: 5..=25,
        patience: SERVICE_LIMIT,
        served: BATCHES_AFTER_KILL,
    };
    let entries = cluster.entries();
    let root = cluster.credential.clone();
    let mut load =
        Producers::start_with_defaults(&root, Arc::clone(&ledger), &entries, (STREAM, TOPIC), pace);
    let mut application = Application::with_defaults(root, entries[0]);
    use_a_new_topic(&mut application, plan, "before").await;
    let needs_its_node = cluster.transport() != Transport::Tcp;
    // A QUIC client waits for the killed node, so fewer rounds fit the same time.
    let (quic_rounds, tcp_rounds) = extent((1, 2), (2, 10));
    let rounds = if needs_its_node {
        quic_rounds
    } else {
        tcp_rounds
    };
    load.wait_served("service before the first kill").await;
    for round in 1..=rounds {
        sleep(Duration::from_millis(random.between(200, 4_000))).await;
        let primary = cluster.primary();
        cluster.kill(&[primary]);
        if needs_its_node {
            cluster.primary();
            cluster.start(primary);
        }
        let what = format!("service after kill {round}, of node {primary}");
        let served = load.wait_served(&what).await;
        use_a_new_topic(&mut application, plan, &format!("after-{round}")).await;
        if !needs_its_node {
            // Sometimes it misses little, sometimes more than can be repaired prepare by prepare.
            sleep(Duration::from_millis(random.between(0, 4_000))).await;
            cluster.start(primary);
        }
        let start = Instant::now();
        load.readback
            .check_at(&mut *cluster, primary, Extent::Acknowledged);
        println!(
            "round {round}: killed node {primary}, all partitions served after {served:?}, back \
             and caught up in {:?}; {:?} batches acknowledged",
            start.elapsed(),
            ledger.acknowledged()
        );
    }
    application.close().await;
    load.finish_and_check(&mut *cluster).await;

    let primary = cluster.primary();
    let reader = cluster
        .entry(primary)
        .connect()
        .await
        .expect("the client connects");
    check_everything(&reader, &load, rounds).await;
}

/// Reads all partitions through the client and compares them with the ledger and with what each
/// node held; then the topics that were made between kills.
async fn check_everything(reader: &IggyClient, load: &Producers, rounds: usize) {
    let plan = load.ledger.plan;
    for partition in 0..PARTITIONS {
        let messages = poll_all(reader, STREAM, TOPIC, partition).await;
        let mut content = Vec::new();
        for message in &messages {
            let number = plan.number(message.header.id).expect("an id of the plan");
            plan.message(number)
                .check(message)
                .unwrap_or_else(|reason| panic!("{reason}"));
            content.push(number);
        }
        if let Err(reason) = load.ledger.check_whole(partition, &content) {
            panic!("partition {partition}: {reason}");
        }
    }
    for round in 1..=rounds {
        let messages = poll_all(reader, STREAM, &format!("after-{round}"), 0).await;
        let first = messages.first().expect("the topic has its message");
        plan.message(1)
            .check(first)
            .unwrap_or_else(|reason| panic!("{reason}"));
    }
}
