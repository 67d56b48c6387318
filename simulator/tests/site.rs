//! A cluster with the server's timers on links with a rate, and producers that keep one send each
//! under way.

use biplane_simulator::disk::DiskOptions;
use biplane_simulator::machine::{Answer, Call};
use biplane_simulator::options::MachineKind;
use biplane_simulator::planes::Mishap;
use biplane_simulator::play::{Play, Shape};
use biplane_simulator::{Verdict, overrides, report};
use biplane_wire::request::{CreateStream, CreateTopic, TopicRequest};
use biplane_wire::{
    ClientId, Codec as _, GroupId, Identifier, Name, Operation, Options, Partitioning, TlvBuilder,
    TlvKind,
};

use crate::requests;

/// Milliseconds after which a test gives up waiting.
pub(crate) const WAIT_TIMEOUT: u64 = 600_000;
pub(crate) const FIRST: Identifier<'static> = Identifier::Numeric(0);

/// A link of so many megabits a second, and a round trip of so many microseconds.
pub(crate) fn link(megabits: u64, round_trip_micros: u64) -> Shape {
    Shape::new(megabits * 125_000, round_trip_micros * 500)
}

pub(crate) fn group(partition: u32) -> GroupId {
    GroupId::partition(0, 0, partition).expect("small ids")
}

pub(crate) struct Session {
    client: ClientId,
    epoch: u64,
}

struct Producer {
    session: Session,
    partition: u32,
    bytes: usize,
    /// The token of its send, and the millisecond at which it left.
    sending: Option<(u64, u64)>,
    /// The millisecond before which it begins no send.
    due: u64,
    /// Milliseconds that each send took.
    waits: Vec<u64>,
}

/// What the links had carried at one time, by sender and receiver.
pub(crate) struct Mark {
    at: u64,
    carried: Vec<Vec<u64>>,
    acknowledged: u64,
    elections: u64,
}

pub(crate) struct Site {
    pub(crate) play: Play,
    nodes: u8,
    /// Milliseconds that the producers have run.
    now: u64,
    serial: u64,
    producers: Vec<Producer>,
    /// Milliseconds from one send of a producer to its next, at least.
    interval: u64,
    acknowledged: u64,
}

impl Site {
    /// Node 0 leads all groups.
    pub(crate) fn new(nodes: u8, partitions: u32, shape: Shape) -> Self {
        Self::with_topic(nodes, partitions, shape, &[])
    }

    /// The same with these options of the topic.
    pub(crate) fn with_topic(
        nodes: u8,
        partitions: u32,
        shape: Shape,
        settings: &[(&str, u64)],
    ) -> Self {
        let mut options = TlvBuilder::default();
        for (key, value) in settings {
            options.option(key, TlvKind::U64, &value.to_le_bytes());
        }
        Self::with_settings(nodes, partitions, shape, options.bytes(), &[])
    }

    /// The same with encoded options of the topic, and settings of the simulator.
    pub(crate) fn with_settings(
        nodes: u8,
        partitions: u32,
        shape: Shape,
        topic_options: &[u8],
        settings: &[&str],
    ) -> Self {
        let mut play = Play::with(1, nodes, MachineKind::Planes, |options| {
            options.clients = 0;
            options.tiny_limits = false;
            options.timers = biplane_vsr::Timers::default();
            options.disk = DiskOptions::calm();
            options.network.delay_min = 0;
            options.network.delay_mean = 1;
            for setting in ["budget=0"].iter().chain(settings) {
                overrides::apply(options, setting).expect("a setting");
            }
        });
        for from in 0..nodes {
            for to in (0..nodes).filter(|to| *to != from) {
                play.shape(from, to, shape);
            }
        }
        let mut site = Self {
            play,
            nodes,
            now: 0,
            serial: 0,
            producers: Vec::new(),
            interval: 0,
            acknowledged: 0,
        };
        site.lead_from_first();
        let admin = site.log_in();
        let stream = CreateStream {
            name: Name::new("a").expect("a short name"),
            options: Options::EMPTY,
        };
        site.change(&admin, Operation::CreateStream, stream.encode());
        site.create_topic(&admin, "a", partitions, topic_options);
        site.settle();
        // The first reports measure the round trips.
        site.play.run(3_000);
        site
    }

    /// Waits for all nodes, and lets node 0 lead.
    pub(crate) fn lead_from_first(&mut self) {
        self.settle();
        while self.play.primary(GroupId::METADATA) != 0 {
            let primary = self.play.primary(GroupId::METADATA);
            self.play.suffer(primary, Mishap::Lead(0), 10);
            self.play.run(2_000);
        }
    }

    fn next(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn wait(&mut self, token: u64) -> Answer {
        self.play
            .run_while_not(WAIT_TIMEOUT, |play| play.answer(token).is_some());
        self.play.answer(token).expect("an answer").clone()
    }

    pub(crate) fn log_in(&mut self) -> Session {
        let client = ClientId(self.next().into());
        let token = self.play.call(0, Call::Register { client, user_id: 0 });
        match self.wait(token) {
            Answer::Registered { session, .. } => Session {
                client,
                epoch: session,
            },
            other => panic!("a login ends in {other:?}"),
        }
    }

    /// The milliseconds that a login at node 0 takes.
    pub(crate) fn time_login(&mut self) -> u64 {
        let client = ClientId(self.next().into());
        let token = self.play.call(0, Call::Register { client, user_id: 0 });
        let began = self.now;
        self.run_until(|site| site.play.answer(token).is_some());
        let answer = self.play.answer(token);
        assert!(
            matches!(answer, Some(Answer::Registered { .. })),
            "{answer:?}"
        );
        self.now - began
    }

    pub(crate) fn create_topic(
        &mut self,
        admin: &Session,
        name: &str,
        partitions: u32,
        options: &[u8],
    ) {
        let name = Name::new(name).expect("a short name");
        let topic = CreateTopic {
            stream: FIRST,
            partitions,
            name,
            options: Options::parse(options).expect("options"),
        };
        self.change(admin, Operation::CreateTopic, topic.encode());
    }

    /// Deletes the topic of the producers.
    pub(crate) fn delete_topic(&mut self, admin: &Session) {
        let topic = TopicRequest {
            stream: FIRST,
            topic: FIRST,
        };
        self.change(admin, Operation::DeleteTopic, topic.encode());
    }

    pub(crate) fn change(&mut self, admin: &Session, operation: Operation, body: Vec<u8>) {
        let call = admin.request(self.next(), GroupId::METADATA, operation, body);
        let token = self.play.call(0, call);
        let answer = self.wait(token);
        let is_done = matches!(answer, Answer::Replied { code: 0, .. });
        assert!(is_done, "{}\n{answer:?}", self.play.describe());
    }

    /// The first send of a partition waits for disks that make its files.
    pub(crate) fn make_files(&mut self, partitions: u32) {
        for partition in 0..partitions {
            self.produce(partition, 1);
        }
        self.write(1);
        self.dismiss_producers();
        self.settle();
        self.play.run(2_000);
    }

    /// Each producer sends once in so many milliseconds, and makes up for no time that it lost.
    pub(crate) fn pace(&mut self, interval: u64) {
        self.interval = interval;
    }

    /// The producers send for so many milliseconds.
    pub(crate) fn run_for(&mut self, milliseconds: u64) {
        let end = self.now + milliseconds;
        self.run_until(|site| site.now >= end);
    }

    /// Adds a producer of such batches; its number.
    pub(crate) fn produce(&mut self, partition: u32, bytes: usize) -> usize {
        let session = self.log_in();
        self.producers.push(Producer {
            session,
            partition,
            bytes,
            sending: None,
            due: 0,
            waits: Vec::new(),
        });
        self.producers.len() - 1
    }

    /// Lets a millisecond pass, and takes the answers. No send may fail.
    pub(crate) fn advance(&mut self) {
        self.play.run(1);
        self.now += 1;
        for producer in &mut self.producers {
            let Some((token, began)) = producer.sending else {
                continue;
            };
            match self.play.answer(token) {
                None => continue,
                Some(Answer::Replied { code: 0, .. }) => {}
                Some(other) => panic!("a send ends in {other:?}"),
            }
            producer.sending = None;
            producer.waits.push(self.now - began);
            self.acknowledged += producer.bytes as u64;
        }
    }

    /// Each producer without a send under way begins one.
    pub(crate) fn send(&mut self) {
        for producer in self
            .producers
            .iter_mut()
            .filter(|producer| producer.sending.is_none() && producer.due <= self.now)
        {
            self.serial += 1;
            producer.due = self.now + self.interval;
            let call = producer.call(self.serial);
            producer.sending = Some((self.play.call(0, call), self.now));
        }
    }

    /// The producers send until `is_done`, and then wait for their answers.
    pub(crate) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now + WAIT_TIMEOUT;
        while !is_done(self) {
            assert!(self.now < deadline, "{}", self.play.describe());
            self.send();
            self.advance();
        }
        while self
            .producers
            .iter()
            .any(|producer| producer.sending.is_some())
        {
            assert!(self.now < deadline, "{}", self.play.describe());
            self.advance();
        }
    }

    /// The producers send until so many more bytes are acknowledged.
    pub(crate) fn write(&mut self, bytes: u64) {
        let until = self.acknowledged + bytes;
        self.run_until(|site| site.acknowledged >= until);
    }

    pub(crate) fn dismiss_producers(&mut self) {
        self.producers.clear();
    }

    /// The milliseconds that each send of a producer took.
    pub(crate) fn waits(&self, producer: usize) -> &[u64] {
        &self.producers[producer].waits
    }

    pub(crate) fn is_whole(&self, node: u8) -> bool {
        let machine = self.play.machine(node);
        machine.is_some_and(|machine| machine.is_ready()) && self.play.is_caught_up(node)
    }

    /// Waits until every node has everything.
    pub(crate) fn settle(&mut self) {
        let deadline = self.now + WAIT_TIMEOUT;
        while !(0..self.nodes).all(|node| self.is_whole(node)) {
            assert!(self.now < deadline, "{}", self.play.describe());
            self.advance();
        }
    }

    pub(crate) fn mark(&self) -> Mark {
        let from = |from| {
            (0..self.nodes)
                .map(|to| self.play.carried(from, to))
                .collect()
        };
        Mark {
            at: self.now,
            carried: (0..self.nodes).map(from).collect(),
            acknowledged: self.acknowledged,
            elections: self.play.counted("view changes begun"),
        }
    }

    /// Bytes that all links have carried since then, over those that `needed` bytes for each
    /// backup take.
    pub(crate) fn overhead(&self, since: &Mark, needed: u64) -> f64 {
        let total = |mark: &Mark| mark.carried.iter().flatten().sum::<u64>();
        (total(&self.mark()) - total(since)) as f64 / needed as f64
    }

    pub(crate) fn acknowledged(&self, since: &Mark) -> u64 {
        self.acknowledged - since.acknowledged
    }

    /// The part of what one such link could have carried since then that `bytes` are.
    pub(crate) fn share(&self, since: &Mark, bytes: u64, shape: Shape) -> f64 {
        (bytes * 1_000) as f64 / ((self.now - since.at) * shape.bytes_per_second) as f64
    }

    /// No election has begun since then, and all oracles pass.
    pub(crate) fn finish(self, since: &Mark) {
        assert_eq!(self.mark().elections, since.elections, "elections");
        let outcome = self.play.finish();
        let line = report::verdict_line(&outcome);
        assert_eq!(outcome.verdict, Verdict::Passed, "{line}");
    }
}

impl Session {
    fn request(&self, request: u64, group: GroupId, operation: Operation, body: Vec<u8>) -> Call {
        Call::Request {
            group,
            client: self.client,
            user_id: 0,
            session: self.epoch,
            request,
            operation,
            body,
        }
    }
}

impl Producer {
    fn call(&self, serial: u64) -> Call {
        let to = Partitioning::PartitionId(self.partition);
        let body = requests::send(0, 0, to, serial.into(), &vec![7; self.bytes]);
        self.session
            .request(serial, group(self.partition), Operation::SendMessages, body)
    }
}
