//! A deployment of an application: five workers of the official client are replaced one by one
//! under load, and then the primary is stopped and killed. `--nocapture` shows the waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use iggy::prelude::*;
use rustix::process::Signal;
use serde_json::json;

use super::moves::{Member, with_group};
use crate::support::replacements::{Shared, WORK_PER_MESSAGE, catch_up, replace_workers};
use crate::support::sdk::connect;
use crate::support::tally::Tally;

async fn work(member: Member, tally: Shared, must_stop: Arc<AtomicBool>) {
    while !must_stop.load(Ordering::Relaxed) {
        if let Err(error) = work_on_batch(&member, &tally).await {
            tally.lock().errors.push(error.to_string());
            tokio::time::sleep(WORK_PER_MESSAGE).await;
            // A client that has reconnected is no member. The next poll shows a failed join.
            let _ = member.join().await;
        }
    }
    member.leave().await.unwrap();
}

async fn work_on_batch(member: &Member, tally: &Shared) -> Result<(), IggyError> {
    let polled = member.poll(None, PollingStrategy::next(), 10).await?;
    let Some(last) = polled.messages.last() else {
        tokio::time::sleep(WORK_PER_MESSAGE).await;
        return Ok(());
    };
    for message in &polled.messages {
        tally.lock().process(&message.payload);
        tokio::time::sleep(WORK_PER_MESSAGE).await;
    }
    member.store(polled.partition_id, last.header.offset).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn workers_are_replaced_without_a_repeat_and_outlast_the_primary() {
    let mut cluster = with_group(3, Tally::PARTITIONS, json!({}), "1h");
    let producer = connect(cluster.address(0)).await.unwrap();
    let tally = replace_workers(producer, async || Member::new(&cluster, 0).await, work).await;

    for signal in [Signal::TERM, Signal::KILL] {
        let primary = cluster.primary();
        let since = Instant::now();
        cluster.signal(primary, signal);
        cluster.wait_exit(primary);
        let pause = since.elapsed() + catch_up(&tally, Instant::now());
        println!("{signal:?}: every partition was read again after {pause:.1?}");
        cluster.start(primary);
        cluster.wait_all_ready();
    }
    catch_up(&tally, Instant::now());
}
