//! A deployment of an application: five workers of the official client are replaced one by one
//! under load, and then the primary is stopped and killed. `--nocapture` shows the waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use iggy::prelude::*;
use rustix::process::Signal;

use crate::replacements::{Shared, WORK_PER_MESSAGE, catch_up, replace_workers};
use crate::site::{Site, Way};
use crate::support::tally::Tally;
use crate::{create_topic, id};

async fn work(member: IggyClient, tally: Shared, must_stop: Arc<AtomicBool>) {
    let options = PollOptions {
        max_wait: Duration::from_secs(5).into(),
        commit: CommitPolicy::Manual,
        ..Default::default()
    };
    let builder = member.consumer_group("g", "s", "t").unwrap();
    let mut consumer = builder.poll_options(options).build();
    consumer.init().await.unwrap();
    while !must_stop.load(Ordering::Relaxed) {
        let Ok(next) = tokio::time::timeout(WORK_PER_MESSAGE, consumer.next()).await else {
            continue;
        };
        let error = match next.unwrap() {
            Ok(received) => {
                tally.lock().process(&received.message.payload);
                tokio::time::sleep(WORK_PER_MESSAGE).await;
                let offset = received.message.header.offset;
                // Unlike `commit`, this stores also after the reader has learnt of a move.
                let stored = consumer.store_offset(offset, Some(received.partition_id));
                stored.await.err()
            }
            Err(refusal) => Some(refusal.error),
        };
        tally
            .lock()
            .errors
            .extend(error.as_ref().map(ToString::to_string));
    }
    consumer.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_are_replaced_without_a_repeat_and_outlast_the_primary() {
    let mut site = Site::start(3, Way::Tcp);
    let producer = site.client().await;
    create_topic(&producer, Tally::PARTITIONS).await;
    producer
        .create_consumer_group(&id("s"), &id("t"), "g")
        .await
        .unwrap();
    let tally = replace_workers(producer, async || site.client().await, work).await;

    for signal in [Signal::TERM, Signal::KILL] {
        let primary = site.leader();
        let since = Instant::now();
        site.end(primary, signal);
        let pause = since.elapsed() + catch_up(&tally, Instant::now());
        println!("{signal:?}: every partition was read again after {pause:.1?}");
        site.nodes.start(primary);
        site.wait_ready();
    }
    catch_up(&tally, Instant::now());
}
