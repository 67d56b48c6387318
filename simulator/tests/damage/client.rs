//! A client of the topics of one stream, which follows their primaries.

use std::collections::BTreeMap;

use biplane_partition_plane::ConsumerKey;
use biplane_simulator::machine::{Answer, Call, PollFrom, Reader};
use biplane_simulator::play::Play;
use biplane_wire::request::{CreateStream, TopicRequest};
use biplane_wire::response::SendConfirmations;
use biplane_wire::{
    ClientId, Codec as _, ConsumerKind, GroupId, Identifier, Name, Operation, Options, Partitioning,
};

use super::contents::{Contents, payload, topics_of};
use crate::requests;

pub(super) const STREAM: Identifier<'static> = Identifier::Numeric(0);
/// Refused attempts after which a request counts as failed.
const ATTEMPTS: u32 = 500;

pub(super) fn partition(topic: u32) -> GroupId {
    GroupId::partition(0, topic, 0).expect("small ids")
}

fn store_request(topic: u32, consumer: u32, offset: u64) -> Vec<u8> {
    requests::store_offset(partition(topic), ConsumerKind::Consumer, consumer, offset)
}

pub(super) struct Client {
    pub(super) play: Play,
    pub(super) nodes: u8,
    /// Milliseconds after which a request is not attempted again.
    pub(super) timeout: u64,
    /// Client id and session, by node.
    logins: BTreeMap<u8, (ClientId, u64)>,
    second_login: Option<(ClientId, u64)>,
    /// The last client id, request number or message id.
    serial: u64,
}

impl Client {
    /// Its numbers begin above `serial`.
    pub(super) fn new(play: Play, nodes: u8, serial: u64) -> Self {
        let logins = BTreeMap::new();
        Self {
            play,
            nodes,
            timeout: u64::MAX,
            logins,
            second_login: None,
            serial,
        }
    }

    fn next(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn ask(&mut self, node: u8, call: Call) -> Option<Answer> {
        let token = self.play.call(node, call);
        let timeout = self.timeout.min(4_000);
        self.play
            .run_while_not(timeout, |play| play.answer(token).is_some());
        self.play.answer(token).cloned()
    }

    fn leader(&self, group: GroupId) -> Option<u8> {
        let replicas = (0..self.nodes).filter_map(|it| Some((it, self.play.replica(it, group)?)));
        let leading = replicas.filter(|(_, replica)| replica.is_primary());
        Some(leading.max_by_key(|(_, replica)| replica.view())?.0)
    }

    fn login(&mut self, node: u8) -> Option<(ClientId, u64)> {
        if !self.logins.contains_key(&node) {
            let client = ClientId(self.next().into());
            let answer = self.ask(node, Call::Register { client, user_id: 0 })?;
            if let Answer::Registered { session, .. } = answer {
                self.logins.insert(node, (client, session));
            }
        }
        self.logins.get(&node).copied()
    }

    pub(super) fn forget_logins(&mut self) {
        self.second_login = None;
        self.logins.clear();
    }

    /// Adds an op to the metadata log that changes no user's data.
    pub(super) fn login_again(&mut self) {
        self.play.run(5);
        self.logins.clear();
        self.login(0);
    }

    /// The body of the reply; `None` if the request fails, or gets no answer.
    pub(super) fn request(
        &mut self,
        group: GroupId,
        operation: Operation,
        body: &[u8],
    ) -> Option<Vec<u8>> {
        // Every attempt has this number, so that the node recognises a retry.
        let request = self.next();
        let mut unknown_for = None;
        let deadline = self.play.elapsed().saturating_add(self.timeout);
        for _ in 0..ATTEMPTS {
            if self.play.elapsed() >= deadline {
                break;
            }
            if let Some(node) = self.leader(group)
                && let Some((client, session)) = self.login(node)
            {
                // In another session it would be a second send, which protocol 0.11 stores too.
                let is_send = operation == Operation::SendMessages;
                if is_send && unknown_for.is_some_and(|earlier| earlier != client) {
                    break;
                }
                let call = Call::Request {
                    group,
                    client,
                    user_id: 0,
                    session,
                    request,
                    operation,
                    body: body.to_vec(),
                };
                match self.ask(node, call)? {
                    Answer::Replied { code: 0, message } => return Some(message.body().to_vec()),
                    Answer::Transient { maybe: true, .. } => unknown_for = Some(client),
                    Answer::Transient { .. } => {}
                    Answer::Evicted(_) => _ = self.logins.remove(&node),
                    other => {
                        println!("{operation:?} fails: {other:?}");
                        return None;
                    }
                }
            }
            self.play.run(20);
        }
        None
    }

    pub(super) fn create_stream(&mut self) -> Option<()> {
        let (name, options) = (Name::new("s").expect("a name"), Options::EMPTY);
        let body = CreateStream { name, options }.encode();
        let reply = self.request(GroupId::METADATA, Operation::CreateStream, &body);
        reply.map(drop)
    }

    /// Creates a topic with one partition, whose messages and offsets have this durability.
    pub(super) fn create_topic(&mut self, name: &str, durability: &str) -> Option<()> {
        // The tiny limits make six messages of that segment size.
        let body = requests::create_topic(0, name, 1, durability, "1MiB");
        let reply = self.request(GroupId::METADATA, Operation::CreateTopic, &body);
        reply.map(drop)
    }

    pub(super) fn store_offset(&mut self, topic: u32, consumer: u32, offset: u64) -> Option<()> {
        let body = store_request(topic, consumer, offset);
        let reply = self.request(partition(topic), Operation::StoreConsumerOffset, &body);
        reply.map(drop)
    }

    pub(super) fn delete_offset(&mut self, topic: u32, consumer: u32) -> Option<()> {
        let body = requests::delete_offset(partition(topic), consumer);
        let reply = self.request(partition(topic), Operation::DeleteConsumerOffset, &body);
        reply.map(drop)
    }

    /// Sends a store to node 0 from a second session, and returns the token of its answer.
    pub(super) fn begin_store(&mut self, topic: u32, consumer: u32, offset: u64) -> Option<u64> {
        if self.second_login.is_none() {
            let first = self.logins.remove(&0);
            self.second_login = self.login(0);
            self.logins.remove(&0);
            self.logins.extend(first.map(|login| (0, login)));
        }
        let (client, session) = self.second_login?;
        let call = Call::Request {
            group: partition(topic),
            client,
            user_id: 0,
            session,
            request: self.next(),
            operation: Operation::StoreConsumerOffset,
            body: store_request(topic, consumer, offset),
        };
        Some(self.play.call(0, call))
    }

    pub(super) fn await_store(&mut self, token: u64) -> Option<()> {
        let is_answered = |play: &Play| play.answer(token).is_some();
        self.play.run_while_not(self.timeout, is_answered);
        matches!(self.play.answer(token)?, Answer::Replied { code: 0, .. }).then_some(())
    }

    /// Purges or deletes a topic.
    pub(super) fn change_topic(&mut self, operation: Operation, topic: u32) -> Option<()> {
        let (stream, topic) = (STREAM, Identifier::Numeric(topic));
        let body = TopicRequest { stream, topic }.encode();
        self.request(GroupId::METADATA, operation, &body).map(drop)
    }

    /// Sends one message, and returns its topic, offset and id.
    pub(super) fn send(&mut self, topic: u32) -> Option<(u32, u64, u128)> {
        let id = self.next().into();
        let body = requests::send(0, topic, Partitioning::PartitionId(0), id, &payload(id));
        let reply = self.request(partition(topic), Operation::SendMessages, &body)?;
        let confirmed = SendConfirmations::decode(&reply).expect("a confirmation");
        Some((topic, confirmed.0[0].base_offset, id))
    }

    /// What a node serves, up to the first poll of each topic that it refuses.
    pub(super) fn read(&mut self, node: u8) -> Contents {
        let mut contents = Contents::default();
        let Some(machine) = self.play.machine(node) else {
            return contents;
        };
        contents.topics = machine.metadata().map(topics_of).unwrap_or_default();
        for &topic in contents.topics.keys() {
            for (key, offset) in machine.consumer_offsets(partition(topic)) {
                if let ConsumerKey::Consumer(consumer) = key {
                    contents.offsets.insert((topic, consumer), offset);
                }
            }
        }
        for &topic in contents.topics.keys() {
            let mut from = PollFrom::First;
            while let Some(messages) = (0..3).find_map(|_| self.poll(node, topic, from))
                && let Some((_, last, _)) = messages.last()
            {
                from = PollFrom::Offset(last + 1);
                contents.messages.extend(messages);
            }
        }
        contents
    }

    pub(super) fn poll(
        &mut self,
        node: u8,
        topic: u32,
        from: PollFrom,
    ) -> Option<Vec<(u32, u64, u128)>> {
        let call = requests::poll(partition(topic), Reader::ROOT, 0, from, 1_000);
        let Answer::Polled { status: 0, body } = self.ask(node, call)? else {
            return None;
        };
        let messages = requests::polled(&body).into_iter();
        Some(messages.map(|(offset, id)| (topic, offset, id)).collect())
    }

    /// Waits until all running nodes are ready and have applied the same ops; says whether they do.
    pub(super) fn settle(&mut self, milliseconds: u64) -> bool {
        let nodes = self.nodes;
        let is_settled = |play: &Play| {
            let is_ready = |node| play.machine(node).is_some_and(|it| it.is_ready());
            let mut running = (0..nodes).filter(|node| play.is_running(*node));
            running.all(|node| is_ready(node) && play.is_caught_up(node))
        };
        (0..milliseconds / 100).any(|_| {
            self.play.run(100);
            is_settled(&self.play)
        })
    }
}
