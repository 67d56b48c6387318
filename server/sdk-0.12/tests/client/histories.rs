//! The same applications run on while what they have seen is lost, replaced or restored.

use std::time::Duration;

use futures::StreamExt as _;
use iggy::prelude::*;
use rustix::process::Signal;

use crate::applications::{PARTITIONS, Pace, Run};
use crate::site::{Site, Way, program};
use crate::{create_topic, id, message, number};

/// Ends all nodes. The test no longer expects the messages that they have acknowledged.
fn lose_all(run: &mut Run, signal: Signal) {
    let nodes = Vec::from_iter(0..run.site.nodes.len());
    run.site.end_all(&nodes, signal);
    // The producer may have an answer that it has not noted yet.
    std::thread::sleep(Duration::from_millis(500));
    run.ledger().acknowledged.clear();
}

fn launch_all(run: &mut Run) {
    (0..run.site.nodes.len()).for_each(|node| run.site.nodes.start(node));
    run.site.wait_ready();
}

/// Each client sees a later op of the metadata.
async fn advance_metadata(run: &Run) {
    for (number, client) in run.clients.iter().cycle().take(40).enumerate() {
        let name = format!("later-{number}");
        client
            .create_stream(&name, &Default::default())
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_gets_all_that_is_acknowledged_after_a_kill_of_all_nodes() {
    let keys = "[partition]\nflush_delay = '10m'\n";
    let site = Site::start_with(3, Way::Tcp, program("BIPLANE_BINARY"), keys);
    let mut run = Run::on(site, false).await;
    for _ in 0..3 {
        lose_all(&mut run, Signal::KILL);
        launch_all(&mut run);
        run.goes_on("a kill of all nodes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_go_on_after_a_restore() {
    for nodes in [1, 3] {
        let mut run = Run::start(nodes, Way::Tcp, true).await;
        run.ledger().pace = Pace::Paused;
        std::thread::sleep(Duration::from_millis(500));
        run.site.back_up();
        advance_metadata(&run).await;
        // The clients learn of later views too.
        let leader = run.site.leader();
        run.site.end(leader, Signal::TERM);
        run.site.nodes.start(leader);
        run.site.wait_ready();
        lose_all(&mut run, Signal::TERM);
        (0..nodes).for_each(|node| run.site.restore(node));
        launch_all(&mut run);
        run.ledger().pace = Pace::Bursts;
        run.goes_on("a restore");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_go_on_after_a_single_node_has_started_afresh() {
    let mut run = Run::start(1, Way::Tcp, false).await;
    advance_metadata(&run).await;
    lose_all(&mut run, Signal::TERM);
    run.site.nodes.wipe(0);
    launch_all(&mut run);
    create_topic(&run.site.client().await, PARTITIONS).await;
    run.reads_all_partitions("a fresh start");
    assert_eq!(run.clients[0].get_streams().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_reads_a_topic_that_was_deleted_and_created_again() {
    let run = Run::start(3, Way::Tcp, false).await;
    let admin = run.site.client().await;
    let options = TopicCreateOptions {
        partitions_count: Some(PARTITIONS),
        ..Default::default()
    };
    for _ in 0..2 {
        run.ledger().pace = Pace::Paused;
        std::thread::sleep(Duration::from_millis(500));
        admin.delete_topic(&id("s"), &id("t")).await.unwrap();
        admin.create_topic(&id("s"), "t", &options).await.unwrap();
        run.ledger().acknowledged.clear();
        run.ledger().pace = Pace::Bursts;
        run.goes_on("a new topic");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_reads_every_partition_of_a_new_topic_from_its_start() {
    let site = Site::start(1, Way::Tcp);
    let admin = site.client().await;
    create_topic(&admin, 1).await;
    let client = site.client().await;
    let mut consumer = client.consumer_group("g", "s", "t").unwrap().build();
    consumer.init().await.unwrap();
    let (stream, topic) = (id("s"), id("t"));
    // The last partition of each topic, and how many the next one has.
    for (round, (last, count)) in (0..).zip([(0, 1), (0, 1), (0, 2), (1, 3), (2, 1), (0, 1)]) {
        let options = TopicCreateOptions {
            partitions_count: Some(count),
            ..Default::default()
        };
        let messages = &mut [message(round)];
        let partition = Partitioning::partition_id(last);
        let sent = admin.send_messages(&stream, &topic, &partition, messages);
        sent.await.unwrap();
        let read = async {
            loop {
                match consumer.next().await.unwrap() {
                    Ok(received) => return number(&received.message.payload),
                    Err(error) => eprintln!("read: {error}"),
                }
            }
        };
        let read = tokio::time::timeout(Duration::from_secs(40), read).await;
        assert_eq!(read, Ok(round));
        admin.delete_topic(&stream, &topic).await.unwrap();
        admin.create_topic(&stream, "t", &options).await.unwrap();
        if round % 2 == 0 {
            admin
                .create_consumer_group(&stream, &topic, "g")
                .await
                .unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_restart_of_a_single_node_leaves_no_send_uncertain() {
    for is_idempotent in [false, true] {
        let mut run = Run::start(1, Way::Tcp, is_idempotent).await;
        for _ in 0..3 {
            run.ledger().pace = Pace::Busy;
            std::thread::sleep(Duration::from_millis(100));
            run.site.end(0, Signal::TERM);
            run.ledger().pace = Pace::Bursts;
            launch_all(&mut run);
            run.goes_on("a restart");
        }
        assert_eq!(run.ledger().uncertain.len(), 0);
        run.audit().await;
    }
}
