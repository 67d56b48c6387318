//! A deployment of an application: five workers of the official client are replaced one by one
//! under load, and then the primary is stopped and killed. `--nocapture` shows the waits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use iggy::prelude::*;
use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::json;

use super::moves::{Member, with_group};
use crate::support::deployment::LIMIT;
use crate::support::sdk::{connect, named};
use crate::support::tally::Tally;
use crate::support::wait_until;

type Shared = Arc<Mutex<Tally>>;

const WORKERS: usize = 5;
const WORK_PER_MESSAGE: Duration = Duration::from_millis(40);
const SEND_PAUSE: Duration = Duration::from_millis(15);
/// Messages that are sent between two steps of the deployment.
const STEP_MESSAGES: usize = 30;

struct Worker {
    must_stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Worker {
    fn start(member: Member, tally: &Shared) -> Self {
        let must_stop = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(work(member, Arc::clone(tally), Arc::clone(&must_stop)));
        Self { must_stop, task }
    }

    async fn stop(self) {
        self.must_stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
    }
}

async fn produce(client: IggyClient, tally: Shared) {
    let [stream, topic] = ["s", "t"].map(named);
    loop {
        let (number, partition) = tally.lock().begin_send();
        let mut batch = [number.to_string().parse::<IggyMessage>().unwrap()];
        let to = Partitioning::partition_id(partition);
        let sent = client.send_messages(&stream, &topic, &to, &mut batch).await;
        if sent.is_ok() {
            tally.lock().confirm(number);
        }
        tokio::time::sleep(SEND_PAUSE).await;
    }
}

fn wait_for_load(tally: &Shared) {
    let goal = tally.lock().sent() + STEP_MESSAGES;
    wait_until("more messages", LIMIT, || {
        let sent = tally.lock().sent();
        (sent >= goal).then_some(()).ok_or(sent.to_string())
    });
}

fn catch_up(tally: &Shared, since: Instant) -> Duration {
    wait_until("every partition", LIMIT, || tally.lock().caught_up(since))
}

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
    let tally = Shared::default();
    let mut workers = VecDeque::new();
    for _ in 0..WORKERS {
        workers.push_back(Worker::start(Member::new(&cluster, 0).await, &tally));
    }
    tokio::spawn(produce(producer, Arc::clone(&tally)));
    catch_up(&tally, Instant::now());
    for _ in 0..WORKERS {
        wait_for_load(&tally);
        workers.pop_front().unwrap().stop().await;
        wait_for_load(&tally);
        workers.push_back(Worker::start(Member::new(&cluster, 0).await, &tally));
    }
    catch_up(&tally, Instant::now());
    tally.lock().assert_undisturbed();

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
