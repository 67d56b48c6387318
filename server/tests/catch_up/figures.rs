//! A node with an empty disk gets a large partition by one state transfer, and writes go on
//! meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use iggy::prelude::{Client, Durability, IggyClient, MessageClient, Partitioning};

use super::scene::{STREAM, Scene, batch};
use crate::support::sample::extent;
use crate::support::sdk::named;
use crate::support::seed;

/// More than a primary keeps in memory for a peer that is behind, or repair does it all.
const MEGABYTES: u64 = 160;

/// Bytes and seconds of the largest transfer a node installed, by its log: from the request to
/// the end of the install.
fn largest_transfer(log: &str) -> (f64, f64) {
    let field = |line: &str, name: &str| -> f64 {
        let value = line.split_whitespace().find_map(|it| it.strip_prefix(name));
        let value = value.and_then(|it| it.parse().ok());
        value.unwrap_or_else(|| panic!("{name} in {line}"))
    };
    let installed = log
        .lines()
        .filter(|line| line.contains("state transfer installed"));
    let transfers = installed.map(|line| {
        (
            field(line, "bytes="),
            (field(line, "millis=") / 1e3).max(0.01),
        )
    });
    transfers
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .expect("the partition was transferred")
}

/// Sends batches of 100 messages of 1,000 bytes, one after the other, until told to stop; how
/// many a second were taken.
async fn writes(client: Arc<IggyClient>, seed: u64, stop: Arc<AtomicBool>) -> f64 {
    let (start, mut batches) = (Instant::now(), 0u32);
    let (stream, topic) = (named(STREAM), named("load"));
    let partitioning = Partitioning::partition_id(0);
    let mut messages = batch(seed, 0, 100, 1_000);
    while !stop.load(Ordering::Relaxed) {
        let sent = client.send_messages(&stream, &topic, &partitioning, &mut messages);
        sent.await.expect("the batch is taken");
        batches += 1;
    }
    f64::from(batches) / start.elapsed().as_secs_f64()
}

/// The rate of writes while `meanwhile` runs.
async fn writes_during(client: &Arc<IggyClient>, seed: u64, meanwhile: impl FnOnce()) -> f64 {
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(writes(Arc::clone(client), seed, Arc::clone(&stop)));
    meanwhile();
    stop.store(true, Ordering::Relaxed);
    writer.await.expect("the writer does not panic")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "sampled: scripts/test-thorough"]
async fn catch_up_figures() {
    let megabytes: u64 = std::env::var("BIPLANE_CATCH_UP_MB").map_or(MEGABYTES, |text| {
        text.parse().expect("BIPLANE_CATCH_UP_MB is a number")
    });
    refill(megabytes).await;
}

/// Refills one node of an idle cluster, and another beside a writer.
async fn refill(megabytes: u64) {
    let mut scene = Scene::start(seed("catch_up_figures")).await;
    scene.topic("large", 1, Durability::Replicated).await;
    scene.topic("load", 1, Durability::Replicated).await;
    let client = scene.client().await;
    scene
        .fill(&client, ("large", 0), megabytes, (1_000, 1_000))
        .await;

    // Alone.
    let joiner = (scene.cluster.primary() + 1) % 3;
    scene.wipe(joiner);
    scene.cluster.start(joiner);
    let start = Instant::now();
    scene.wait_joined(joiner);
    let alone = start.elapsed().as_secs_f64();
    let (bytes, seconds) = largest_transfer(&scene.cluster.log(joiner));
    assert!(bytes >= megabytes as f64 * 1e6, "all of it was transferred");

    // While writers go on.
    let (client, seed) = (Arc::new(client), scene.seed);
    let pause = || std::thread::sleep(Duration::from_millis(extent(200, 2_000)));
    let before = writes_during(&client, seed, pause).await;
    let primary = scene.cluster.primary();
    let other = (0..3).find(|node| *node != joiner && *node != primary);
    let other = other.expect("three nodes");
    scene.wipe(other);
    let down = writes_during(&client, seed, pause).await;
    let mut loaded = 0.0;
    let during = writes_during(&client, seed, || {
        scene.cluster.start(other);
        let start = Instant::now();
        scene.wait_joined(other);
        loaded = start.elapsed().as_secs_f64();
    })
    .await;
    client.shutdown().await.expect("the client closes");

    let (rate, pull) = (megabytes as f64 / alone, bytes / 1e6 / seconds);
    println!("transfer of {megabytes} MB, request to installed: {seconds:.2} s, {pull:.0} MB/s");
    println!("start to caught up, nothing else to do: {alone:.2} s, {rate:.0} MB/s");
    println!("start to caught up while a client writes: {loaded:.2} s");
    println!(
        "batches a second: {before:.0} with three nodes, {down:.0} with two, {during:.0} while the \
         third is fed ({:.2} of before)",
        during / before
    );
    assert!(during > 0.0, "commits flow while a replica is fed");
    scene.compare_stopped();
}
