//! `reads`: stored messages of 100 B, read once with each batch size. Every payload begins with its
//! number, so a pass shows whether each message was delivered exactly once.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::request::{ConsumerGroupRequest, CreateConsumerGroup, PollMessages};
use biplane_wire::response::SyncReply;
use biplane_wire::{
    ClientCode, Codec as _, Consumer, ConsumerKind, Identifier, Name, Operation, OptionalPartition,
    PollingKind, PollingStrategy,
};
use clap::{Args, ValueEnum, value_parser};
use parking_lot::Mutex;

use crate::fixture::cluster::Cluster;
use crate::fixture::nats::Nats;
use crate::fixture::producer::Batch;
use crate::fixture::usage::Usage;
use crate::fixture::{STREAM, Setting, System as _, TOPIC};
use crate::load::{Blocking, Load, Pace};
use crate::report::Report;
use crate::support::polled::RawPolled;
use crate::support::raw_client::{RawClient, RawError};
use crate::turns::{Bench, Contender, SizedRows, Turn};

/// The messages are written in such batches.
const WRITTEN: Batch = Batch::new(100, 100);
const WRITERS: usize = 4;
/// The pause after an empty reply.
const IDLE_PAUSE: Duration = Duration::from_millis(10);
/// Readers that get no new message for this long give up.
const IDLE_LIMIT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub(crate) struct Reads {
    #[command(flatten)]
    rows: SizedRows<Row>,
    /// The numbers of messages that a reader asks for at once; the best counts for each system
    #[arg(long, value_delimiter = ',')]
    #[arg(default_value = "100,1000,3000,10000,30000,100000")]
    #[arg(value_parser = value_parser!(u32).range(1..=100_000))]
    batches: Vec<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Row {
    /// one reader replays 2,000,000 messages of one partition
    Replay,
    /// 16 workers of a group share 2,000,000 messages in 16 partitions
    Group,
    /// 200 independent readers each read the 20,000 messages of one partition
    Readers,
}

/// Makes one request, and appends the numbers of the messages in its reply.
type Fetch = Box<dyn FnMut(&mut Vec<u64>) + Send>;

/// A system that stores the row's messages.
trait Source {
    /// Returns a client that writes batch `n` of the messages as its request `n`.
    fn writer(&self, partitions: u32) -> Blocking;

    /// Connects a reader that starts at the first message, and stores no position.
    fn reader(&mut self, name: &str, batch: u32) -> Fetch;

    /// Connects the workers of a new group, whose position the system stores as it delivers.
    fn group(&mut self, name: &str, workers: u32, batch: u32) -> Vec<Fetch>;

    /// Removes what the system keeps for the readers of a pass, if that could hinder the next.
    fn end_pass(&mut self) {}
}

impl Reads {
    pub(super) fn run(&self, bench: &mut Bench) {
        bench.print_probes();
        for (row, nodes, title) in self.rows.titled() {
            bench.row(&title, 3, &[Contender::Nats], |turn| {
                self.turn(turn, nodes, row)
            });
        }
    }

    fn turn(&self, turn: &Turn<'_>, nodes: usize, row: Row) -> Report {
        let (readers, partitions, writes) = match row {
            Row::Replay => (1, 1, 20_000),
            Row::Group => (16, 16, 20_000),
            Row::Readers => (200, 1, 200),
        };
        let (mut source, pids): (Box<dyn Source>, _) = if turn.is_of_nats() {
            let mut nats = Nats::launch(&Setting::of(nodes), false);
            nats.create_topic(TOPIC, partitions);
            let pids = nats.processes.servers().pids;
            (Box::new(nats), pids)
        } else {
            let mut cluster = Cluster::launch(turn, &Setting::of(nodes));
            cluster.create_topic(TOPIC, partitions);
            let pids = cluster.pids();
            (Box::new(cluster), pids)
        };
        let writes = turn.scaled(writes);
        let mut writers = (0..WRITERS).map(|_| source.writer(partitions)).collect();
        Load::run(&mut writers, Pace::EAGER, writes);
        let messages = writes as usize * WRITTEN.messages as usize;

        let mut passes = Report::default();
        let mut best = (0.0, 0, 0.0);
        for (index, &batch) in self.batches.iter().enumerate() {
            // The readers of an audience together must get each message once.
            let audiences: Vec<Vec<Fetch>> = if row == Row::Group {
                vec![source.group(&format!("group-{index}"), readers, batch)]
            } else {
                let reader = |at| vec![source.reader(&format!("reader-{index}-{at}"), batch)];
                (0..readers).map(reader).collect()
            };
            let delivered = (audiences.len() * messages) as f64;
            let before = Usage::of(&pids);
            let rate = match pass(audiences, messages) {
                Ok(time) => delivered / time.as_secs_f64(),
                Err(error) => return passes.failed(&format!("batches of {batch}: {error}")),
            };
            let cpu = Usage::of(&pids).since(&before).cpu_seconds() * 1e6 / delivered;
            source.end_pass();
            passes = passes.figure(&format!("messages a second in batches of {batch}"), rate);
            if rate > best.0 {
                best = (rate, batch, cpu);
            }
        }
        Report::default()
            .figure("messages a second in the best batches", best.0)
            .figure("best batch size", f64::from(best.1))
            .figure("CPU of the nodes for a message, µs", best.2)
            .and(passes)
    }
}

/// What an audience has received.
struct Tally {
    is_received: Vec<bool>,
    missing: usize,
    /// The messages that came again, or that were never written.
    surplus: usize,
    /// When the last new message came.
    progress: Instant,
}

impl Tally {
    fn add(&mut self, numbers: &[u64]) {
        let missing_before = self.missing;
        for number in numbers {
            match self.is_received.get_mut(*number as usize) {
                Some(is_received @ false) => {
                    *is_received = true;
                    self.missing -= 1;
                }
                _ => self.surplus += 1,
            }
        }
        if self.missing < missing_before {
            self.progress = Instant::now();
        }
    }
}

/// Returns the time until every audience has every message, or else how the delivery was wrong.
fn pass(audiences: Vec<Vec<Fetch>>, messages: usize) -> Result<Duration, String> {
    let (mut tallies, mut readers) = (Vec::new(), Vec::<Blocking>::new());
    for audience in audiences {
        let tally = Arc::new(Mutex::new(Tally {
            is_received: vec![false; messages],
            missing: messages,
            surplus: 0,
            progress: Instant::now(),
        }));
        for mut fetch in audience {
            let tally = Arc::clone(&tally);
            readers.push(Box::new(move |_| {
                read_all(&mut fetch, &tally);
                Ok(())
            }));
        }
        tallies.push(tally);
    }
    let count = readers.len() as u64;
    let start = Load::run(&mut readers, Pace::EAGER, count).start();
    let missing: usize = tallies.iter().map(|tally| tally.lock().missing).sum();
    let surplus: usize = tallies.iter().map(|tally| tally.lock().surplus).sum();
    let end = tallies.iter().map(|tally| tally.lock().progress).max();
    match (missing, surplus) {
        (0, 0) => Ok(end.expect("an audience") - start),
        _ => Err(format!("{missing} messages missing, {surplus} too many")),
    }
}

/// Reads on until a reply is empty, so that a repetition after the last message shows too.
fn read_all(fetch: &mut Fetch, tally: &Mutex<Tally>) {
    let mut numbers = Vec::new();
    loop {
        numbers.clear();
        fetch(&mut numbers);
        let mut tally = tally.lock();
        tally.add(&numbers);
        if (numbers.is_empty() && tally.missing == 0) || tally.progress.elapsed() > IDLE_LIMIT {
            return;
        }
        drop(tally);
        if numbers.is_empty() {
            thread::sleep(IDLE_PAUSE);
        }
    }
}

fn number_in(payload: &[u8]) -> u64 {
    assert_eq!(payload.len(), WRITTEN.payload_bytes, "a whole payload");
    u64::from_le_bytes(*payload.first_chunk().expect("a number"))
}

impl Source for Cluster {
    fn writer(&self, partitions: u32) -> Blocking {
        let mut producer = self.raw_producer(TOPIC, WRITTEN);
        // Another node would take a repeated send for a new one.
        producer.refusal_limit = Duration::MAX;
        Box::new(move |number| {
            producer.number_from(number * u64::from(WRITTEN.messages));
            producer.attempt((number % u64::from(partitions)) as u32)
        })
    }

    fn reader(&mut self, _name: &str, batch: u32) -> Fetch {
        let (mut client, mut offset) = (self.client(), 0);
        Box::new(move |numbers| {
            append(client.poll(STREAM, TOPIC, 0, offset, batch), numbers);
            offset += numbers.len() as u64;
        })
    }

    fn group(&mut self, name: &str, workers: u32, batch: u32) -> Vec<Fetch> {
        let request = group_request(name);
        let create = CreateConsumerGroup {
            stream: request.stream,
            topic: request.topic,
            name: Name::new(name).expect("a name"),
        };
        let mut clients: Vec<RawClient> = (0..workers).map(|_| self.client()).collect();
        let created = clients[0].write(Operation::CreateConsumerGroup, &create.encode());
        created.expect("a group");
        for client in &mut clients {
            client.next_request();
            let joined = client.write(Operation::JoinConsumerGroup, &request.encode());
            joined.expect("a member");
        }
        let worker = |client| worker(client, name, batch);
        clients.into_iter().map(worker).collect()
    }
}

fn group_request(name: &str) -> ConsumerGroupRequest<'_> {
    let [stream, topic, group] = [STREAM, TOPIC, name].map(Identifier::named);
    ConsumerGroupRequest {
        stream: stream.expect("a name"),
        topic: topic.expect("a name"),
        group: group.expect("a name"),
    }
}

/// Polls the member's one partition by `next`, with auto-commit.
fn worker(mut client: RawClient, group: &str, batch: u32) -> Fetch {
    let request = group_request(group);
    let reply = client.read(ClientCode::SyncConsumerGroup, &request.encode());
    let assignment = SyncReply::decode(&reply.expect("a reply")).expect("an assignment");
    assert_eq!(assignment.partitions.len(), 1, "a partition for each");
    let poll = PollMessages {
        consumer: Consumer {
            kind: ConsumerKind::Group,
            id: request.group,
        },
        stream: request.stream,
        topic: request.topic,
        partition: OptionalPartition(Some(assignment.partitions[0])),
        strategy: PollingStrategy {
            kind: PollingKind::Next,
            value: 0,
        },
        count: batch,
        auto_commit: true,
    };
    let body = poll.encode();
    Box::new(move |numbers| {
        let reply = client.read(ClientCode::PollMessages, &body);
        let polled = reply.and_then(|body| RawPolled::decode(&body).map_err(RawError::Broken));
        append(polled, numbers);
    })
}

/// A poll that the node asks to repeat counts as empty.
fn append(polled: Result<RawPolled, RawError>, numbers: &mut Vec<u64>) {
    match polled {
        Ok(polled) => numbers.extend(polled.messages.iter().map(|it| number_in(&it.payload))),
        Err(RawError::Status(57 | 58)) => {}
        Err(error) => panic!("a poll: {error}"),
    }
}

impl Source for Nats {
    fn writer(&self, _partitions: u32) -> Blocking {
        let mut client = self.connect(self.primary());
        Box::new(move |number| {
            let payloads = WRITTEN.payloads(number * u64::from(WRITTEN.messages));
            let frames = Vec::from_iter(payloads.map(|payload| client.frame(TOPIC, &payload)));
            client.post(&frames.concat()).expect("a publication");
            for _ in &frames {
                client.acknowledgement().expect("an acknowledgement");
            }
            Ok(())
        })
    }

    fn reader(&mut self, name: &str, batch: u32) -> Fetch {
        let leader = self.create_consumer(TOPIC, name, false);
        puller(self, leader, name, batch)
    }

    fn group(&mut self, name: &str, workers: u32, batch: u32) -> Vec<Fetch> {
        let leader = self.create_consumer(TOPIC, name, true);
        Vec::from_iter((0..workers).map(|_| puller(self, leader, name, batch)))
    }

    fn end_pass(&mut self) {
        self.delete_consumers();
    }
}

/// Connects to the consumer's leader, so that no message takes a second hop.
fn puller(nats: &Nats, leader: usize, consumer: &str, batch: u32) -> Fetch {
    let (mut client, consumer) = (nats.connect(leader), consumer.to_owned());
    Box::new(move |numbers| {
        let pulled = client.pull(&consumer, batch, |payload| numbers.push(number_in(payload)));
        pulled.expect("a pull");
    })
}
