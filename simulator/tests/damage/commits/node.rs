//! A single node with two `persisted` topics, and what it has promised its client.

use std::collections::{BTreeMap, BTreeSet};

use biplane_simulator::disk::CrashMode;
use biplane_simulator::options::MachineKind;
use biplane_simulator::overrides;
use biplane_simulator::play::{Entries, Play};
use biplane_wire::request::DeleteSegments;
use biplane_wire::{Codec as _, GroupId, Identifier, Operation};

use crate::damage::client::{Client, STREAM};
use crate::damage::contents::Contents;

const CONSUMER: u32 = 1;
/// Milliseconds after which a request counts as unanswered.
const TIMEOUT: u64 = 600;
/// With tiny limits, a segment has no more messages.
const SEGMENT_MESSAGES: u64 = 8;

/// The numbers are topics, except for the milliseconds of `Wait`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Create(u32),
    Send(u32),
    /// Stores the offset of the topic's newest message.
    Store(u32),
    /// Sends to one topic and stores the offset of the other, from two sessions at once.
    SendAndStore(u32, u32),
    DeleteSegment(u32),
    Purge(u32),
    Delete(u32),
    Wait(u64),
    Stop,
}

/// Topic, offset and id.
type Message = (u32, u64, u128);

#[derive(Clone, Default)]
struct Promises {
    /// The acknowledged messages that no request may have removed.
    messages: BTreeSet<Message>,
    /// The messages that an acknowledged request has removed.
    removed: BTreeSet<Message>,
    /// The acknowledged offset of each topic. Offsets only rise, so an unanswered store may too.
    offsets: BTreeMap<u32, u64>,
}

pub(super) struct Node {
    pub(super) client: Client,
    promises: Promises,
}

impl Node {
    pub(super) fn with_topics(seed: u64) -> Self {
        let mut play = Play::with(seed, 1, MachineKind::Planes, |options| {
            (options.clients, options.tiny_limits) = (0, true);
            overrides::apply(options, "diskslow=0").expect("a setting");
        });
        play.run(500);
        let mut client = Client::new(play, 1, 0);
        client.timeout = TIMEOUT;
        client.create_stream().expect("a creation");
        let promises = Promises::default();
        let mut node = Self { client, promises };
        assert!(node.perform(Step::Create(0)) && node.perform(Step::Create(1)));
        node
    }

    /// Returns a node with the same promises that is down, and has this folder.
    pub(super) fn on_folder(&self, folder: &Entries) -> Self {
        let play = self.client.play.with_folders(std::slice::from_ref(folder));
        let mut client = Client::new(play, 1, 100_000);
        client.timeout = TIMEOUT;
        let promises = self.promises.clone();
        Self { client, promises }
    }

    pub(super) fn play(&mut self) -> &mut Play {
        &mut self.client.play
    }

    /// Returns the offset of a topic's newest acknowledged message.
    pub(super) fn last_offset(&self, topic: u32) -> Option<u64> {
        let newest = self.promises.messages.iter().rfind(|it| it.0 == topic);
        newest.map(|it| it.1)
    }

    /// Returns whether the step was answered.
    pub(super) fn perform(&mut self, step: Step) -> bool {
        self.attempt(step).is_some()
    }

    fn attempt(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Create(topic) => {
                let name = format!("topic-{topic}");
                self.client.create_topic(&name, "persisted")?;
            }
            Step::Send(topic) => _ = self.promises.messages.insert(self.client.send(topic)?),
            Step::Store(topic) => {
                let offset = self.last_offset(topic).expect("a send comes first");
                self.client.store_offset(topic, CONSUMER, offset)?;
                self.promises.offsets.insert(topic, offset);
            }
            Step::SendAndStore(topic, other) => {
                let offset = self.last_offset(other).expect("a send comes first");
                let store = self.client.begin_store(other, CONSUMER, offset)?;
                let sent = self.client.send(topic);
                self.promises.messages.extend(sent);
                self.client.await_store(store)?;
                self.promises.offsets.insert(other, offset);
                sent?;
            }
            Step::DeleteSegment(topic) => {
                let messages = &mut self.promises.messages;
                messages.retain(|it| it.0 != topic || it.1 >= SEGMENT_MESSAGES);
                let delete = DeleteSegments {
                    stream: STREAM,
                    topic: Identifier::Numeric(topic),
                    partition: 0,
                    count: 1,
                };
                let (operation, body) = (Operation::DeleteSegments, delete.encode());
                self.client.request(GroupId::METADATA, operation, &body)?;
            }
            Step::Purge(topic) => self.remove_all(topic, Operation::PurgeTopic)?,
            Step::Delete(topic) => self.remove_all(topic, Operation::DeleteTopic)?,
            Step::Wait(milliseconds) => self.play().run(milliseconds),
            Step::Stop => {
                self.play().stop(0);
                let is_down = |play: &Play| !play.is_running(0);
                self.play().run_while_not(2_000, is_down).then_some(())?;
            }
        }
        Some(())
    }

    fn remove_all(&mut self, topic: u32, operation: Operation) -> Option<()> {
        let promises = &mut self.promises;
        let messages = Vec::from_iter(promises.messages.iter().copied().filter(|it| it.0 == topic));
        promises.messages.retain(|it| it.0 != topic);
        promises.offsets.remove(&topic);
        self.client.change_topic(operation, topic)?;
        self.promises.removed.extend(messages);
        Some(())
    }

    /// Describes the first promise that `found` breaks.
    pub(super) fn compare(&self, found: &Contents) -> Result<(), String> {
        let promises = &self.promises;
        if let Some(message) = promises.messages.difference(&found.messages).next() {
            return Err(format!("the message {message:?} is missing"));
        }
        let was_removed = |it: &&Message| promises.removed.iter().any(|gone| gone.2 == it.2);
        if let Some(message) = found.messages.iter().find(was_removed) {
            return Err(format!("the removed message {message:?} is back"));
        }
        for (topic, offset) in &promises.offsets {
            let stored = found.offsets.get(&(*topic, CONSUMER));
            if stored < Some(offset) {
                return Err(format!("topic {topic} has offset {stored:?}, not {offset}"));
            }
        }
        Ok(())
    }

    /// Starts the node if it is down, and returns whether it becomes ready.
    pub(super) fn start(&mut self) -> Result<bool, String> {
        self.client.forget_logins();
        self.play().start(0);
        let is_ready = self.client.settle(5_000) && self.play().is_running(0);
        match self.play().take_failure() {
            Some(failure) => Err(format!("{failure:?}")),
            None => Ok(is_ready),
        }
    }

    /// Starts the node, which must have kept all promises. It must take further messages, and keep
    /// those and the replayed ones through another power cut.
    pub(super) fn start_and_check(&mut self) -> Result<(), String> {
        for is_first in [true, false] {
            if !self.start()? {
                let reason = self.play().machine(0).map(|it| it.unready());
                return Err(format!("the node stays unready: {reason:?}"));
            }
            let served = self.client.read(0);
            self.compare(&served)?;
            for alarm in ["losses reported", "partitions fenced"] {
                if self.play().counted(alarm) > 0 {
                    return Err(format!("a false alarm: {alarm}"));
                }
            }
            if is_first {
                for &topic in served.topics.keys() {
                    let sent = self.attempt(Step::Send(topic));
                    sent.ok_or(format!("topic {topic} takes no sends"))?;
                }
                self.play().crash(0, CrashMode::LoseAll);
            }
        }
        Ok(())
    }
}
