//! A play whose only client is the script: one topic with one partition, and a list of the messages
//! that were confirmed.

mod agreement;
mod balance;
mod bases;
mod beliefs;
mod conversions;
mod creation;
mod disks;
mod freeze;
mod groups;
pub(crate) mod lost_files;
mod pipelines;
mod purges;
mod removals;
mod space;
mod strict_retention;
mod tail;
mod whole_topics;
mod workers;

use std::collections::BTreeMap;

use biplane_simulator::machine::{Answer, Call, PollFrom, Reader};
use biplane_simulator::options::MachineKind;
use biplane_simulator::play::Play;
use biplane_simulator::{Verdict, overrides, report};
use biplane_wire::request::{CreateStream, CreateTopic, TopicRequest};
use biplane_wire::response::SendConfirmations;
use biplane_wire::{
    ClientId, Codec as _, ConsumerKind, GroupId, Identifier, Name, Operation, Options,
    Partitioning, TlvBuilder, TlvKind,
};

use crate::requests;

/// Milliseconds after which a script gives up waiting.
pub(crate) const WAIT_TIMEOUT: u64 = 20_000;
const ATTEMPTS: u64 = WAIT_TIMEOUT / 10;
/// The only consumer.
pub(crate) const CONSUMER: u32 = 1;
/// The id of the first stream, and of its first topic.
const FIRST: Identifier<'static> = Identifier::Numeric(0);

pub(crate) fn partition() -> GroupId {
    GroupId::partition(0, 0, 0).expect("small ids")
}

pub(crate) struct Stage {
    pub(crate) play: Play,
    seed: u64,
    replicas: u8,
    /// Client and session, by node.
    logins: BTreeMap<u8, (ClientId, u64)>,
    /// The last client id, request number or message id.
    serial: u64,
    /// Ids of confirmed messages by offset.
    pub(crate) acknowledged: Vec<(u64, u128)>,
    /// Ids of messages whose outcome is unknown.
    uncertain: Vec<u128>,
}

/// Runs a script with several seeds; each run must also pass all oracles.
pub(crate) fn perform(replicas: u8, settings: &[&str], script: impl Fn(&mut Stage)) {
    perform_seeds(&[1, 2, 3, 25], replicas, settings, script);
}

fn perform_seeds(seeds: &[u64], replicas: u8, settings: &[&str], script: impl Fn(&mut Stage)) {
    perform_with(seeds, replicas, settings, |_| (), script);
}

/// `change` sets the options that no setting reaches.
fn perform_with(
    seeds: &[u64],
    replicas: u8,
    settings: &[&str],
    change: impl Fn(&mut biplane_simulator::Options),
    script: impl Fn(&mut Stage),
) {
    for &seed in seeds {
        let play = Play::with(seed, replicas, MachineKind::Planes, |options| {
            (options.clients, options.tiny_limits) = (0, false);
            change(options);
            for setting in settings {
                overrides::apply(options, setting).expect("a setting");
            }
        });
        let mut stage = Stage {
            play,
            seed,
            replicas,
            logins: BTreeMap::new(),
            serial: 0,
            acknowledged: Vec::new(),
            uncertain: Vec::new(),
        };
        stage.play.run(500);
        script(&mut stage);
        let outcome = stage.play.finish();
        let line = report::verdict_line(&outcome);
        assert_eq!(outcome.verdict, Verdict::Passed, "{line}");
    }
}

impl Stage {
    /// Fails with the state of the cluster unless `holds`.
    #[track_caller]
    pub(crate) fn expect(&mut self, holds: bool, what: &str) {
        assert!(
            holds,
            "{}\nseed {} expected: {what}",
            self.play.describe(),
            self.seed
        );
    }

    pub(crate) fn wait(&mut self, token: u64) -> Option<Answer> {
        self.play
            .run_while_not(1_500, |play| play.answer(token).is_some());
        self.play.answer(token).cloned()
    }

    fn next(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(crate) fn login(&mut self, node: u8) -> Option<(ClientId, u64)> {
        if !self.logins.contains_key(&node) {
            let client = ClientId(self.next().into());
            let token = self.play.call(node, Call::Register { client, user_id: 0 });
            if let Answer::Registered { session, .. } = self.wait(token)? {
                self.logins.insert(node, (client, session));
            }
        }
        self.logins.get(&node).copied()
    }

    /// A metadata write that nobody waits for.
    pub(crate) fn begin_login(&mut self, node: u8) {
        let client = ClientId(self.next().into());
        self.play.call(node, Call::Register { client, user_id: 0 });
    }

    /// A request of the session at a node.
    fn call(&mut self, node: u8, operation: Operation, body: Vec<u8>) -> Option<Call> {
        let (client, session) = self.login(node)?;
        let group = if operation.is_metadata() {
            GroupId::METADATA
        } else {
            partition()
        };
        let request = self.next();
        Some(Call::Request {
            group,
            client,
            user_id: 0,
            session,
            request,
            operation,
            body,
        })
    }

    /// Asks whichever node leads until it succeeds; the body of the reply.
    #[track_caller]
    fn request(&mut self, operation: Operation, body: &[u8]) -> Vec<u8> {
        (0..ATTEMPTS)
            .find_map(|_| self.attempt(operation, body))
            .expect("a known outcome")
    }

    /// The same, and `None` once the outcome is unknown.
    #[track_caller]
    fn attempt(&mut self, operation: Operation, body: &[u8]) -> Option<Vec<u8>> {
        let group = if operation.is_metadata() {
            GroupId::METADATA
        } else {
            partition()
        };
        for _ in 0..ATTEMPTS {
            if let Some(node) = self.leader(group)
                && let Some(call) = self.call(node, operation, body.to_vec())
            {
                let token = self.play.call(node, call);
                let is_unknown = match self.wait(token) {
                    Some(Answer::Replied { code: 0, message }) => {
                        return Some(message.body().to_vec());
                    }
                    Some(Answer::Transient { maybe, .. }) => maybe,
                    other => {
                        self.logins.remove(&node);
                        other.is_none()
                    }
                };
                if is_unknown {
                    self.play.run(10);
                    return None;
                }
            }
            self.play.run(10);
        }
        panic!("{}\n{operation:?} never succeeds", self.play.describe());
    }

    /// The node that leads the latest incarnation of a group, in the highest view.
    pub(crate) fn leader(&self, group: GroupId) -> Option<u8> {
        let replicas =
            (0..self.replicas).filter_map(|node| Some((node, self.play.replica(node, group)?)));
        let leading = replicas.filter(|(_, replica)| replica.is_primary());
        let incarnation = |node| Some(self.play.machine(node)?.facts(group)?.incarnation);
        leading
            .max_by_key(|(node, replica)| (incarnation(*node), replica.view()))
            .map(|(node, _)| node)
    }

    pub(crate) fn create_topic(&mut self, durability: &str) {
        self.create_topic_with(&[("durability", durability)]);
    }

    fn create_topic_with(&mut self, settings: &[(&str, &str)]) {
        let name = Name::new("a").expect("a short name");
        let options = Options::EMPTY;
        self.request(
            Operation::CreateStream,
            &CreateStream { name, options }.encode(),
        );
        let mut options = TlvBuilder::default();
        for (key, value) in settings {
            options.option(key, TlvKind::STRING, value.as_bytes());
        }
        if settings.contains(&("durability", "replicated")) {
            options.option("accept_loss_on_crash", TlvKind::BOOL, &[1]);
        }
        let options = options.into_bytes();
        let topic = CreateTopic {
            stream: FIRST,
            partitions: 1,
            name,
            options: Options::parse(&options).expect("options built here"),
        };
        self.request(Operation::CreateTopic, &topic.encode());
    }

    pub(crate) fn purge(&mut self) {
        let (stream, topic) = (FIRST, FIRST);
        self.request(
            Operation::PurgeTopic,
            &TopicRequest { stream, topic }.encode(),
        );
        self.acknowledged.clear();
    }

    /// The id of a new message, and the body that sends it.
    fn message(&mut self) -> (u128, Vec<u8>) {
        self.message_by(Partitioning::PartitionId(0))
    }

    fn message_by(&mut self, partitioning: Partitioning<'_>) -> (u128, Vec<u8>) {
        let id = self.next().into();
        (id, requests::send(0, 0, partitioning, id, &[7; 32]))
    }

    /// The id of a new message, and a call that sends it to a node.
    pub(crate) fn send_to(&mut self, node: u8) -> (u128, Call) {
        let (id, body) = self.message();
        (
            id,
            self.call(node, Operation::SendMessages, body)
                .expect("a login"),
        )
    }

    /// Writes messages one by one, and records them as acknowledged.
    #[track_caller]
    pub(crate) fn write(&mut self, count: u32) {
        for _ in 0..count {
            let sent = (0..ATTEMPTS).find_map(|_| {
                let (id, body) = self.message();
                let reply = self.attempt(Operation::SendMessages, &body);
                self.uncertain.extend(reply.is_none().then_some(id));
                Some((id, reply?))
            });
            let (id, reply) = sent.expect("a known outcome");
            let confirmed = SendConfirmations::decode(&reply).expect("a confirmation");
            self.acknowledged.push((confirmed.0[0].base_offset, id));
        }
    }

    #[track_caller]
    pub(crate) fn store(&mut self, offset: u64) {
        let body = requests::store_offset(partition(), ConsumerKind::Consumer, CONSUMER, offset);
        self.request(Operation::StoreConsumerOffset, &body);
    }

    /// Offsets and ids of the messages that a node serves; `None` if it refuses.
    pub(crate) fn poll(
        &mut self,
        node: u8,
        from: PollFrom,
        count: u32,
    ) -> Option<Vec<(u64, u128)>> {
        let (client, _) = self.login(node)?;
        let reader = Reader { client, user_id: 0 };
        let call = requests::poll(partition(), reader, CONSUMER, from, count);
        let token = self.play.call(node, call);
        match self.wait(token) {
            Some(Answer::Polled { status: 0, body }) => Some(requests::polled(&body)),
            Some(Answer::Polled { .. }) => None,
            _ => self.logins.remove(&node).and(None),
        }
    }

    /// Everything that a node serves.
    pub(crate) fn read_all(&mut self, node: u8) -> Option<Vec<(u64, u128)>> {
        let mut read: Vec<(u64, u128)> = Vec::new();
        loop {
            let from = read
                .last()
                .map_or(PollFrom::First, |it| PollFrom::Offset(it.0 + 1));
            match (0..5).find_map(|_| self.poll(node, from, 1_000))? {
                more if more.is_empty() => return Some(read),
                more => read.extend(more),
            }
        }
    }

    /// Stops a node with SIGTERM, and says whether it exits with status 0.
    pub(crate) fn try_stop(&mut self, node: u8) -> bool {
        self.play.stop(node);
        let has_ended = |play: &Play| !play.is_running(node);
        let before = self.play.counted("stops that failed");
        let has_ended = self.play.run_while_not(WAIT_TIMEOUT, has_ended);
        self.expect(has_ended, "the node stops");
        self.logins.remove(&node);
        self.play.counted("stops that failed") == before
    }

    #[track_caller]
    pub(crate) fn stop(&mut self, node: u8) {
        let is_clean = self.try_stop(node);
        self.expect(is_clean, "exit status 0");
    }

    /// Waits until every node is ready and has applied what the others have.
    #[track_caller]
    pub(crate) fn settle(&mut self) {
        self.play.run(500);
        let nodes = 0..self.replicas;
        let is_settled = self.play.run_while_not(WAIT_TIMEOUT, |play| {
            let is_ready = |node| play.machine(node).is_some_and(|it| it.is_ready());
            nodes
                .clone()
                .all(|node| is_ready(node) && play.is_caught_up(node))
        });
        self.expect(is_settled, "all nodes become ready");
    }

    /// Every node serves the acknowledged messages at their offsets, and no others.
    #[track_caller]
    pub(crate) fn expect_acknowledged(&mut self) {
        self.settle();
        for node in 0..self.replicas {
            let mut read = self.read_all(node);
            if let Some(read) = &mut read {
                read.retain(|(_, id)| !self.uncertain.contains(id));
            }
            let what = format!("n{node} serves {:?}, and not {read:?}", self.acknowledged);
            self.expect(read.as_ref() == Some(&self.acknowledged), &what);
        }
    }
}
