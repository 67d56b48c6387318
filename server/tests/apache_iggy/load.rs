//! The producers of the operations' tests, and a consumer group on each of their topics.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use iggy::prelude::{
    AutoCommit, AutoCommitWhen, Consumer, ConsumerGroupClient as _, ConsumerOffsetClient as _,
    IggyClient, IggyError,
};
use tokio::task::JoinHandle;

use super::site::Site;
use crate::operations::workload::{Partition, RUNTIME, STREAM, Workload};
use crate::support::ensure;
use crate::support::ledger::Ledger;
use crate::support::sdk::named;
use crate::support::ways::{Entry, Transport};

const GROUP: &str = "workers";

pub(super) struct Load {
    pub(super) workload: Workload,
    members: Vec<JoinHandle<()>>,
}

impl Load {
    /// Creates a topic of each durability, and returns once all clients are served.
    pub(super) fn start(site: &mut Site) -> Self {
        let mut load = Self {
            workload: Workload::create(site, 1, 3),
            members: Vec::new(),
        };
        load.resume(site);
        load
    }

    /// Starts new clients at `site`.
    pub(super) fn resume(&mut self, site: &mut Site) {
        self.start_members(site);
        self.workload.use_only(site, &Vec::from_iter(site.all()));
        self.workload.start();
        self.go_on(site);
    }

    pub(super) fn start_members(&mut self, site: &Site) {
        let entry = Entry(Transport::Tcp, site.address(site.running()[0]));
        let member = |topic: &Partition| {
            let client = RUNTIME.block_on(entry.connect_with_defaults_as(&site.credential));
            let ledger = Arc::clone(&topic.ledger);
            RUNTIME.spawn(consume(client.expect("a client"), topic.topic, ledger))
        };
        self.members = self.topics().map(member).collect();
    }

    /// Ends the consumers, and waits until their groups have no members.
    pub(super) fn end_members(&mut self, site: &mut Site) {
        self.members.drain(..).for_each(|member| member.abort());
        site.renew_admin();
        for partition in self.topics() {
            let (stream, topic, group) = (named(STREAM), named(partition.topic), named(GROUP));
            site.call(async |client| {
                let found = client.get_consumer_group(&stream, &topic, &group).await?;
                let is_empty = found.is_some_and(|it| it.members_count == 0);
                is_empty.then_some(()).ok_or(IggyError::Error)
            });
        }
    }

    pub(super) fn pause(&mut self) {
        self.workload.stop();
        self.members.drain(..).for_each(|member| member.abort());
    }

    /// The first partition of each topic.
    pub(super) fn topics(&self) -> impl Iterator<Item = &Partition> {
        self.workload.partitions.iter().filter(|it| it.id == 0)
    }

    /// Waits for new acknowledgements, and until the groups have read all that was acknowledged.
    pub(super) fn go_on(&mut self, site: &mut Site) {
        self.workload.wait_served(site);
        let sent_by = Instant::now();
        site.wait("the groups", |_| {
            self.topics()
                .try_for_each(|it| it.ledger.checker().check_delivered(GROUP, sent_by))
        });
    }

    /// Waits until `node` has each partition up to what is acknowledged now.
    pub(super) fn wait_held_by(&self, site: &mut Site, node: usize) {
        for partition in self.workload.partitions.iter() {
            let end = partition.end();
            site.wait(&format!("{partition} at node {node}"), |nodes| {
                let held = nodes
                    .login(node)
                    .and_then(|mut raw| partition.read(&mut raw, 0));
                let count = held.map_err(|error| error.to_string())?.len() as u64;
                ensure(count >= end, format!("{count} of {end} messages"))
            });
        }
    }

    /// The offset that the group has stored in each partition.
    pub(super) fn positions(&self, site: &mut Site) -> Vec<Option<u64>> {
        let (group, stream) = (Consumer::group(named(GROUP)), named(STREAM));
        let position = |partition: &Partition| {
            let (topic, id) = (named(partition.topic), Some(partition.id));
            let found =
                site.call(async |it| it.get_consumer_offset(&group, &stream, &topic, id).await);
            found.map(|offset| offset.stored_offset)
        };
        self.workload.partitions.iter().map(position).collect()
    }

    /// Ends the load. Every node must then serve all that was acknowledged.
    pub(super) fn finish(mut self, site: &mut Site) {
        self.go_on(site);
        self.pause();
        for node in site.all() {
            site.wait(
                &format!("the acknowledged writes at node {node}"),
                |nodes| {
                    let mut raw = nodes.login(node).map_err(|error| error.to_string())?;
                    for partition in self.workload.partitions.iter() {
                        let held = partition.read(&mut raw, 0).map_err(|it| it.to_string());
                        let checked =
                            held.and_then(|it| partition.ledger.check_whole(partition.id, &it));
                        checked.map_err(|reason| format!("{partition}: {reason}"))?;
                    }
                    let held = raw.streams().map_err(|error| error.to_string())?;
                    let mut created = self.workload.streams().into_iter();
                    let lost = created.find(|(name, id)| held.get(name) != Some(id));
                    lost.map_or(Ok(()), |stream| Err(format!("no {stream:?}")))
                },
            );
        }
        assert_eq!(self.workload.wrong_replies(), [""; 0]);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.pause();
    }
}

async fn consume(client: IggyClient, topic: &'static str, ledger: Arc<Ledger>) {
    let builder = client.consumer_group(GROUP, STREAM, topic).unwrap();
    let mut consumer = builder
        .auto_commit(AutoCommit::When(AutoCommitWhen::ConsumingAllMessages))
        .poll_interval(Duration::from_millis(20).into())
        .build();
    consumer.init().await.unwrap();
    while let Some(received) = consumer.next().await {
        match received {
            Ok(received) => {
                let number = ledger.plan.number(received.message.header.id);
                let number = number.expect("a planned message");
                ledger.checker().on_delivered(GROUP, number);
            }
            Err(error) => println!("the group of {topic}: {error}"),
        }
    }
}
