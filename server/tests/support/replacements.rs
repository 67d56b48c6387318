//! Five workers of a consumer group that are replaced one by one under load. `sdk-0.12` compiles
//! this file with its own version of the official client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use iggy::prelude::*;
use parking_lot::Mutex;

use crate::support::deployment::LIMIT;
use crate::support::tally::Tally;
use crate::support::{ensure, wait_until};

pub(crate) type Shared = Arc<Mutex<Tally>>;

const WORKERS: usize = 5;
pub(crate) const WORK_PER_MESSAGE: Duration = Duration::from_millis(40);
const SEND_PAUSE: Duration = Duration::from_millis(15);
/// Messages that are sent between two steps of the deployment.
const STEP_MESSAGES: usize = 30;

async fn produce(client: IggyClient, tally: Shared) {
    let [stream, topic] = ["s", "t"].map(|name| Identifier::named(name).unwrap());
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
        ensure(sent >= goal, sent)
    });
}

pub(crate) fn catch_up(tally: &Shared, since: Instant) -> Duration {
    wait_until("every partition", LIMIT, || tally.lock().caught_up(since))
}

/// Checks that the replacements disturb nothing. The producer and the last workers go on.
/// `work` runs a member that `join` has made, until its flag is set.
pub(crate) async fn replace_workers<Member, Work: Future<Output = ()> + Send + 'static>(
    producer: IggyClient,
    join: impl AsyncFn() -> Member,
    work: impl Fn(Member, Shared, Arc<AtomicBool>) -> Work,
) -> Shared {
    let tally = Shared::default();
    let start = |member| {
        let must_stop = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(work(member, Arc::clone(&tally), Arc::clone(&must_stop)));
        (must_stop, task)
    };
    let mut workers = VecDeque::new();
    for _ in 0..WORKERS {
        workers.push_back(start(join().await));
    }
    tokio::spawn(produce(producer, Arc::clone(&tally)));
    catch_up(&tally, Instant::now());
    for _ in 0..WORKERS {
        wait_for_load(&tally);
        let (must_stop, task) = workers.pop_front().unwrap();
        must_stop.store(true, Ordering::Relaxed);
        task.await.unwrap();
        wait_for_load(&tally);
        workers.push_back(start(join().await));
    }
    catch_up(&tally, Instant::now());
    tally.lock().assert_undisturbed();
    tally
}
