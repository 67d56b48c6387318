//! The official client's consumer in each of its commit modes, one group for each. The workers go
//! from one to three and back, under traffic and at rest. `--nocapture` shows the longest waits.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use iggy::clients::consumer::IggyConsumerState;
use iggy::consumer_ext::{IggyConsumerMessageExt as _, MessageConsumer};
use iggy::prelude::*;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::moves::{PARTITIONS, with_group};
use super::stale_stores::stored;
use crate::support::deployment::LIMIT;
use crate::support::sdk::{self, connect, named};

const WORK_PER_MESSAGE: Duration = Duration::from_millis(5);
const POLL_PAUSE: Duration = Duration::from_millis(100);
const SEND_PAUSE: Duration = Duration::from_millis(300);
/// Longer than the commit interval, so that every worker repeats its stores.
const REST: Duration = Duration::from_millis(1300);
/// The client's shutdown waits in vain for a connection that its own abandoned poll has locked.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(1);

fn modes() -> Vec<AutoCommit> {
    let second = NonZeroIggyDuration::ONE_SECOND;
    let mut modes = vec![AutoCommit::Disabled, AutoCommit::Interval(second)];
    for when in [
        AutoCommitWhen::PollingMessages,
        AutoCommitWhen::ConsumingAllMessages,
        AutoCommitWhen::ConsumingEachMessage,
        AutoCommitWhen::ConsumingEveryNthMessage(10),
    ] {
        modes.extend([
            AutoCommit::When(when),
            AutoCommit::IntervalOrWhen(second, when),
        ]);
    }
    for after in [
        AutoCommitAfter::ConsumingAllMessages,
        AutoCommitAfter::ConsumingEachMessage,
        AutoCommitAfter::ConsumingEveryNthMessage(10),
    ] {
        modes.extend([
            AutoCommit::After(after),
            AutoCommit::IntervalOrAfter(second, after),
        ]);
    }
    let wanted = std::env::var("BIPLANE_VARIATION").unwrap_or_default();
    modes.retain(|mode| format!("{mode:?}").contains(&wanted));
    assert!(!modes.is_empty(), "no mode has {wanted:?} in its name");
    modes
}

/// What one group has done in one partition.
#[derive(Default)]
struct Progress {
    /// When each offset was first processed.
    processed: BTreeMap<u64, Instant>,
    /// The place of the worker that processed the latest message.
    reader: usize,
    /// The stored offset at the last rest.
    stored: Option<u64>,
    /// The offsets that were processed although they were stored.
    undone: Vec<u64>,
}

type Partitions = Arc<Mutex<[Progress; PARTITIONS as usize]>>;

struct Handler {
    place: usize,
    partitions: Partitions,
    /// Without auto-commit the application stores through this.
    manual: Option<IggyConsumerState>,
}

impl MessageConsumer for Handler {
    async fn consume(&self, received: ReceivedMessage) -> Result<(), IggyError> {
        let offset = received.message.header.offset;
        sleep(WORK_PER_MESSAGE).await;
        {
            let progress = &mut self.partitions.lock()[received.partition_id as usize];
            progress
                .processed
                .entry(offset)
                .or_insert_with(Instant::now);
            progress.reader = self.place;
            if Some(offset) <= progress.stored {
                progress.undone.push(offset);
            }
        }
        match &self.manual {
            Some(state) => {
                state
                    .store_offset(offset, Some(received.partition_id))
                    .await
            }
            None => Ok(()),
        }
    }
}

struct Group {
    name: String,
    mode: AutoCommit,
    partitions: Partitions,
    workers: Mutex<Vec<(oneshot::Sender<()>, tokio::task::JoinHandle<()>)>>,
}

impl Group {
    async fn add_worker(&self, client: IggyClient) {
        let builder = client.consumer_group(&self.name, "s", "t").unwrap();
        let mut consumer = builder
            .auto_commit(self.mode)
            .poll_interval(POLL_PAUSE.into())
            .build();
        consumer.init().await.unwrap();
        let handler = Handler {
            place: self.workers.lock().len(),
            partitions: Arc::clone(&self.partitions),
            manual: (self.mode == AutoCommit::Disabled).then(|| consumer.state()),
        };
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            consumer.consume_messages(&handler, stopped).await.unwrap();
            let _ = timeout(SHUTDOWN_LIMIT, consumer.shutdown()).await;
            drop(consumer);
            sdk::end(&client).await;
        });
        self.workers.lock().push((stop, task));
    }

    async fn stop_worker(&self) {
        let (stop, task) = self.workers.lock().pop().unwrap();
        stop.send(()).unwrap();
        task.await.unwrap();
    }

    /// Whether all partitions are read up to `offset`.
    fn has_reached(&self, offset: u64) -> bool {
        let reached = |progress: &Progress| progress.processed.range(offset..).next().is_some();
        self.partitions.lock().iter().all(reached)
    }

    fn has_only_busy_workers(&self) -> bool {
        let readers: BTreeSet<_> = self
            .partitions
            .lock()
            .iter()
            .map(|progress| progress.reader)
            .collect();
        readers.into_iter().eq(0..self.workers.lock().len())
    }
}

struct Scene {
    address: SocketAddr,
    client: IggyClient,
    groups: Vec<Group>,
    /// By offset, which is the same in all partitions.
    sent_at: Mutex<Vec<Instant>>,
}

impl Scene {
    fn end(&self) -> u64 {
        self.sent_at.lock().len() as u64
    }

    async fn add_workers(&self, count: usize) {
        for group in &self.groups {
            for _ in 0..count {
                group.add_worker(connect(self.address).await.unwrap()).await;
            }
        }
    }

    async fn stop_workers(&self) {
        join_all(self.groups.iter().map(Group::stop_worker)).await;
    }

    async fn wait_for_all(&self, what: &str, is_done: impl Fn(&Group) -> bool) {
        let since = Instant::now();
        while let Some(late) = self.groups.iter().find(|group| !is_done(group)) {
            assert!(since.elapsed() < LIMIT, "{:?} waits for {what}", late.mode);
            sleep(POLL_PAUSE).await;
        }
    }

    async fn send_round(&self) {
        let [stream, topic] = ["s", "t"].map(named);
        self.sent_at.lock().push(Instant::now());
        for partition in (0..PARTITIONS).map(Partitioning::partition_id) {
            let mut batch = ["x".parse::<IggyMessage>().unwrap()];
            self.client
                .send_messages(&stream, &topic, &partition, &mut batch)
                .await
                .unwrap();
        }
    }

    /// Sends during `change`, and until every worker and every partition has had a later message.
    async fn under_traffic(&self, change: impl Future<Output = ()>) {
        let (done, mut is_done) = oneshot::channel();
        let changing = async {
            change.await;
            let end = self.end();
            let has_settled =
                |group: &Group| group.has_reached(end) && group.has_only_busy_workers();
            self.wait_for_all("its partitions", has_settled).await;
            done.send(()).unwrap();
        };
        let sending = async {
            while is_done.try_recv().is_err() {
                self.send_round().await;
                sleep(SEND_PAUSE).await;
            }
        };
        tokio::join!(sending, changing);
    }

    /// Lets the workers run idle, and checks that no progress was undone since the last rest.
    async fn rest(&self) {
        let last = self.end() - 1;
        self.wait_for_all("the last message", |group| group.has_reached(last))
            .await;
        sleep(REST).await;
        for Group {
            name,
            mode,
            partitions,
            ..
        } in &self.groups
        {
            for partition in 0..PARTITIONS {
                let now = stored(&self.client, name, partition).await;
                let progress = &mut partitions.lock()[partition as usize];
                let before = std::mem::replace(&mut progress.stored, now);
                assert!(
                    now >= before,
                    "{mode:?}: the offset fell from {before:?} to {now:?}"
                );
                assert!(
                    progress.undone.is_empty(),
                    "{mode:?} repeats {:?}",
                    progress.undone
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn workers_scale_up_and_down_in_each_commit_mode() {
    // A partition that waits for the rebalancing timeout fails the test.
    let cluster = with_group(3, PARTITIONS, json!({}), "1h");
    let group = |(number, mode)| Group {
        name: format!("g{number}"),
        mode,
        partitions: Partitions::default(),
        workers: Mutex::default(),
    };
    let scene = Scene {
        address: cluster.address(0),
        client: connect(cluster.address(0)).await.unwrap(),
        groups: modes().into_iter().enumerate().map(group).collect(),
        sent_at: Mutex::default(),
    };
    scene.add_workers(1).await;
    scene.under_traffic(async {}).await;
    scene.under_traffic(scene.add_workers(2)).await;
    scene.rest().await;
    scene.stop_workers().await;
    scene.stop_workers().await;
    scene.rest().await;

    scene.add_workers(2).await;
    scene.under_traffic(async {}).await;
    scene.rest().await;
    scene.under_traffic(scene.stop_workers()).await;
    scene.under_traffic(scene.stop_workers()).await;
    scene.rest().await;
    scene.stop_workers().await;

    let sent_at = scene.sent_at.lock();
    for Group {
        mode, partitions, ..
    } in &scene.groups
    {
        use AutoCommitWhen::PollingMessages;
        let commits_on_read = matches!(
            mode,
            AutoCommit::When(PollingMessages) | AutoCommit::IntervalOrWhen(_, PollingMessages)
        );
        let mut longest = Duration::ZERO;
        for Progress { processed, .. } in partitions.lock().iter() {
            assert!(
                commits_on_read || processed.len() == sent_at.len(),
                "{mode:?} skips messages"
            );
            for (offset, processed_at) in processed {
                longest = longest.max(*processed_at - sent_at[*offset as usize]);
            }
        }
        println!("a message waited at most {longest:.1?} with {mode:?}");
    }
}
