//! The steps by which a cluster uses every kind of file, and the messages that it must have then.

use std::collections::BTreeSet;

use biplane_simulator::disk::CrashMode;
use biplane_simulator::options::MachineKind;
use biplane_simulator::overrides;
use biplane_simulator::play::Play;
use biplane_wire::request::DeleteSegments;
use biplane_wire::{Codec as _, GroupId, Identifier, Operation};

use crate::damage::client::{Client, STREAM};
use crate::damage::scene::Batches;

/// The node whose disk fails. It is the first primary, and a backup after its first restart.
pub(super) const VICTIM: u8 = 0;
/// The durability of each topic. A topic has one partition.
pub(super) const TOPICS: [&str; 3] = ["replicated", "persisted", "replicated"];
/// The topic that only takes a few sends, and whose files never fail.
pub(super) const BYSTANDER: u32 = 2;
/// Milliseconds after which every write is synced.
pub(super) const SYNCED: u64 = 6_000;
/// Milliseconds after which a request counts as failed.
const TIMEOUT: u64 = 2_500;
/// More messages than a segment has, with tiny limits.
const ROLL: usize = 8;

/// The numbers are topics, unless they are named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    CreateStream,
    Create(u32),
    Send(u32),
    StoreOffset {
        topic: u32,
        consumer: u32,
    },
    DeleteOffset(u32),
    DeleteSegment(u32),
    Purge(u32),
    Delete(u32),
    /// Logs in until the metadata has a snapshot.
    Snapshot,
    /// Damages a segment of the victim, which its next poll then repairs.
    Damage(u32),
    /// Polls everything from the victim.
    Read,
    Stop,
    Kill,
    Start,
    Wait {
        milliseconds: u64,
    },
}

pub(super) fn steps(nodes: u8) -> Vec<Step> {
    use Step::*;
    let both = |step: fn(u32) -> Step| [step(0), step(1)];
    let sends = |count| both(Send).repeat(count);
    let wait = |milliseconds| Wait { milliseconds };
    let store = |consumer| [0, 1].map(|topic| StoreOffset { topic, consumer });

    let mut steps = vec![CreateStream, Create(0), Create(1), Create(BYSTANDER)];
    steps.push(Send(BYSTANDER));
    steps.extend(sends(2 * ROLL));
    steps.extend([store(1), store(2)].concat());
    steps.push(wait(SYNCED));
    steps.extend([both(DeleteOffset), store(1), both(DeleteSegment)].concat());
    steps.extend(sends(ROLL));
    steps.extend([Snapshot, wait(1_000), Read, Stop]);
    if nodes > 1 {
        // The victim misses more than the logs of its peers keep, and needs a state transfer.
        steps.extend(sends(4 * ROLL));
        steps.extend(store(3));
    }
    steps.extend([Start, wait(1_500), Read]);
    if nodes > 1 {
        steps.extend(both(Damage));
        steps.extend([Read, wait(500)]);
    }
    steps.extend(both(Purge));
    steps.extend(sends(2));
    steps.extend(store(1));
    steps.extend([wait(500), Kill, Start, wait(1_500), Read]);
    for topic in [0, 1] {
        steps.extend([Delete(topic), wait(300), Create(topic), Send(topic)]);
    }
    steps.extend([wait(1_000), Read]);
    steps
}

/// A cluster that performs steps.
pub(super) struct Cluster {
    pub(super) client: Client,
    /// The topics that certainly exist.
    pub(super) topics: BTreeSet<u32>,
    /// Topic, offset and id of the acknowledged messages that no request may have removed.
    acknowledged: BTreeSet<(u32, u64, u128)>,
    /// The same for the messages that an acknowledged request has removed.
    removed: BTreeSet<(u32, u64, u128)>,
}

impl Cluster {
    pub(super) fn new(seed: u64, nodes: u8) -> Self {
        Self::with(seed, nodes, Batches::Logged)
    }

    pub(super) fn with(seed: u64, nodes: u8, batches: Batches) -> Self {
        let play = Play::with(seed, nodes, MachineKind::Planes, |options| {
            (options.clients, options.tiny_limits) = (0, true);
            for setting in ["heldfor=300", "diskslow=0", batches.setting()] {
                overrides::apply(options, setting).expect("a setting");
            }
        });
        let mut client = Client::new(play, nodes, 0);
        client.timeout = TIMEOUT;
        Self {
            client,
            topics: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            removed: BTreeSet::new(),
        }
    }

    pub(super) fn perform(&mut self, step: Step) -> Result<(), String> {
        if step == Step::Read {
            return self.check_messages(VICTIM);
        }
        self.attempt(step).ok_or_else(|| {
            // A session takes no further request while one is unanswered.
            self.client.forget_logins();
            format!("{step:?} fails")
        })
    }

    fn attempt(&mut self, step: Step) -> Option<()> {
        let play = &mut self.client.play;
        match step {
            Step::CreateStream => self.client.create_stream()?,
            Step::Create(topic) => self.create(topic)?,
            Step::Send(topic) => _ = self.acknowledged.insert(self.client.send(topic)?),
            Step::StoreOffset { topic, consumer } => self.store_offset(topic, consumer)?,
            Step::DeleteOffset(topic) => self.client.delete_offset(topic, 2)?,
            Step::DeleteSegment(topic) => self.delete_segment(topic)?,
            Step::Purge(topic) => self.remove_all(topic, Operation::PurgeTopic)?,
            Step::Delete(topic) => {
                self.topics.remove(&topic);
                self.remove_all(topic, Operation::DeleteTopic)?;
            }
            Step::Snapshot => (0..1_000).find_map(|_| {
                self.client.login_again();
                let play = &mut self.client.play;
                let is_down = !play.is_running(VICTIM) || !play.fatal_errors().is_empty();
                let has_failed = play
                    .broken_disk_access(VICTIM)
                    .is_some_and(|it| it.failures > 0);
                let mut files = play.files(VICTIM).into_iter();
                let has_snapshot = files.any(|(name, _)| name.ends_with(".bin"));
                (has_snapshot || is_down || has_failed).then_some(())
            })?,
            Step::Damage(topic) => {
                let mut files = play.files(VICTIM).into_iter();
                let is_segment =
                    |name: &str| name.starts_with(&folder(topic)) && name.ends_with(".log");
                // The simulator refuses to damage the last good copy.
                files.any(|(name, _)| is_segment(&name) && play.damage_segment(VICTIM, &name, 300));
            }
            Step::Stop => {
                play.stop(VICTIM);
                let has_ended = play.run_while_not(20_000, |play| !play.is_running(VICTIM));
                self.client.forget_logins();
                has_ended.then_some(())?;
            }
            Step::Kill => {
                play.crash(VICTIM, CrashMode::KeepAll);
                self.client.forget_logins();
            }
            Step::Start => play.start(VICTIM),
            Step::Wait { milliseconds } => play.run(milliseconds),
            Step::Read => unreachable!("it has its own error"),
        }
        Some(())
    }

    fn create(&mut self, topic: u32) -> Option<()> {
        let name = format!("topic-{topic}");
        self.client.create_topic(&name, TOPICS[topic as usize])?;
        self.topics.insert(topic);
        Some(())
    }

    fn store_offset(&mut self, topic: u32, consumer: u32) -> Option<()> {
        let newest = self.acknowledged.iter().rfind(|it| it.0 == topic);
        let offset = newest.expect("a send comes first").1;
        self.client.store_offset(topic, consumer, offset)
    }

    fn delete_segment(&mut self, topic: u32) -> Option<()> {
        let is_in_segment = |it: &(u32, u64, u128)| it.0 == topic && it.1 < ROLL as u64;
        self.acknowledged.retain(|it| !is_in_segment(it));
        let delete = DeleteSegments {
            stream: STREAM,
            topic: Identifier::Numeric(topic),
            partition: 0,
            count: 1,
        };
        let (operation, body) = (Operation::DeleteSegments, delete.encode());
        let reply = self.client.request(GroupId::METADATA, operation, &body);
        reply.map(drop)
    }

    fn remove_all(&mut self, topic: u32, operation: Operation) -> Option<()> {
        let messages = self.acknowledged.iter().copied();
        let messages = Vec::from_iter(messages.filter(|it| it.0 == topic));
        self.acknowledged.retain(|it| it.0 != topic);
        self.client.change_topic(operation, topic)?;
        self.removed.extend(messages);
        Some(())
    }

    /// A node serves every acknowledged message, and none that was removed.
    pub(super) fn check_messages(&mut self, node: u8) -> Result<(), String> {
        let mut result = Ok(());
        // A backup applies an op a little later, and repairs a damaged segment first.
        for _ in 0..5 {
            let served = self.client.read(node).messages;
            let missing = self.acknowledged.difference(&served).next();
            result = match (missing, self.removed.intersection(&served).next()) {
                (Some(message), _) => Err(format!("n{node} lacks the message {message:?}")),
                (_, Some(message)) => Err(format!("n{node} serves the removed {message:?}")),
                (None, None) => return Ok(()),
            };
            self.client.play.run(600);
        }
        result
    }
}

/// The folder of a topic's partition, without a final slash.
pub(super) fn folder(topic: u32) -> String {
    format!("streams/0/topics/{topic}/partitions/0")
}
