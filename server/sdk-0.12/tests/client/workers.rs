//! A deployment of an application: five workers of the official client are replaced one by one
//! under load, and then the primary is stopped and killed. `--nocapture` shows the waits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use iggy::prelude::*;
use parking_lot::Mutex;
use rustix::process::Signal;

use crate::site::{Site, Way};
use crate::support::deployment::LIMIT;
use crate::support::tally::Tally;
use crate::support::wait_until;
use crate::{create_topic, id};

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
    fn start(member: IggyClient, tally: &Shared) -> Self {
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
    let [stream, topic] = ["s", "t"].map(id);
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
    let tally = Shared::default();
    let mut workers = VecDeque::new();
    for _ in 0..WORKERS {
        workers.push_back(Worker::start(site.client().await, &tally));
    }
    tokio::spawn(produce(producer, Arc::clone(&tally)));
    catch_up(&tally, Instant::now());
    for _ in 0..WORKERS {
        wait_for_load(&tally);
        workers.pop_front().unwrap().stop().await;
        wait_for_load(&tally);
        workers.push_back(Worker::start(site.client().await, &tally));
    }
    catch_up(&tally, Instant::now());
    tally.lock().assert_undisturbed();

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
