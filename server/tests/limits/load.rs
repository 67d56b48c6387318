//! Three nodes under producers of large batches, polls with the largest count, and connections that
//! send large frames without a login, all at once.
//!
//! Retention bounds the disk, so messages are checked while the load runs: a poller reads back
//! every acknowledged message, and a producer waits before retention could delete an unread one.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use biplane_wire::{Command, Message, Operation, RequestHeader};
use rustix::process::{Signal, kill_process};

use super::nodes::{MIB, Node, STREAM, Start, WAIT};
use crate::support::polled::RawMessage;
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::{ensure, wait_until};

const TOPIC: &str = "load";
const BATCH_BYTES: usize = 1_000_000;
/// Bytes that retention leaves of a partition, in segments of 8 MiB.
const RETAINED: u64 = 24 * MIB;
/// Acknowledged batches of a partition that may be unread.
const UNREAD_MAX: u64 = 12;
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Load {
    pub(crate) program: PathBuf,
    pub(crate) budget: u64,
    pub(crate) producers: u32,
    pub(crate) partitions: u32,
    pub(crate) pollers: u32,
    pub(crate) strangers: u32,
    /// The load lasts this long, and until this many batches are acknowledged.
    pub(crate) duration: Duration,
    pub(crate) batches_min: u64,
    /// The last node is frozen for this long, after a third of the duration.
    pub(crate) freeze: Duration,
}

/// Resident bytes of a node.
#[derive(Debug)]
pub(crate) struct Resident {
    pub(crate) peak: u64,
}

/// Batches are numbered from 1 in each partition.
#[derive(Default)]
struct Partition {
    acknowledged: AtomicU64,
    read: AtomicU64,
    /// Where the next unread batch is.
    offset: AtomicU64,
}

struct Run<'a> {
    load: &'a Load,
    nodes: &'a [Node],
    partitions: Vec<Partition>,
    is_over: AtomicBool,
    polled_bytes: AtomicU64,
}

impl Load {
    /// Runs the load and prints its figures.
    ///
    /// # Panics
    /// When an acknowledged message is lost, or a node does not fall below `idle_max` bytes.
    pub(crate) fn run(&self, idle_max: u64) -> Vec<Resident> {
        let sections = &format!(
            "[node]\nmemory_budget = \"{} B\"\n[data_maintenance.messages]\ninterval = \"1s\"",
            self.budget
        );
        let program = self.program.clone();
        let nodes = Start {
            program,
            count: 3,
            sections,
            ..Start::default()
        }
        .ready();
        nodes.all[0].create_topic(
            TOPIC,
            self.partitions,
            RETAINED * u64::from(self.partitions),
        );
        let run = &Run {
            load: self,
            nodes: &nodes.all,
            partitions: (0..self.partitions).map(|_| Partition::default()).collect(),
            is_over: AtomicBool::new(false),
            polled_bytes: AtomicU64::new(0),
        };
        let start = Instant::now();
        scope(|scope| {
            let mut clients = Vec::new();
            clients.extend((0..self.producers).map(|at| scope.spawn(move || run.produce(at))));
            clients.extend((0..self.pollers).map(|at| scope.spawn(move || run.poll(at))));
            clients.extend((0..self.strangers).map(|at| scope.spawn(move || run.intrude(at))));
            if !self.freeze.is_zero() {
                let backup = run.nodes[2].pid;
                sleep(self.duration / 3);
                kill_process(backup, Signal::STOP).expect("an own process");
                sleep(self.freeze);
                kill_process(backup, Signal::CONT).expect("an own process");
            }
            while (start.elapsed() < self.duration || run.batches() < self.batches_min)
                && start.elapsed() < self.duration + 2 * WAIT
                && !clients.iter().any(|client| client.is_finished())
            {
                sleep(PAUSE);
            }
            run.is_over.store(true, SeqCst);
        });
        let (batches, seconds) = (run.batches(), start.elapsed().as_secs());
        let polled = run.polled_bytes.load(SeqCst) / 1_000_000;
        println!("{batches} batches of 1 MB acknowledged and {polled} MB polled in {seconds} s");
        assert!(
            batches >= self.batches_min,
            "the producers make no progress"
        );
        (0..self.partitions).for_each(|partition| run.read_rest(partition));
        (0..nodes.all.len()).for_each(|node| run.check_ends(node));
        println!("every acknowledged message was read back, and every node has the last ones");
        let report = |(at, node): (usize, &Node)| {
            let metrics = node.metrics();
            let reached = metrics.lines().filter(|line| !line.ends_with(" 0"));
            let reached = reached.filter_map(|it| it.strip_prefix("biplane_limit_reached_total"));
            println!(
                "node {at} reached: {}",
                reached.collect::<Vec<_>>().join(", ")
            );
            println!("node {at}: at most {} MiB resident", node.memory().1 / MIB);
            node.wait_for_memory_below(idle_max);
            let (now, peak) = node.memory();
            println!("node {at}: {} MiB afterwards: {}", now / MIB, node.shares());
            Resident { peak }
        };
        nodes.all.iter().enumerate().map(report).collect()
    }
}

impl Run<'_> {
    fn batches(&self) -> u64 {
        self.partitions
            .iter()
            .map(|it| it.acknowledged.load(SeqCst))
            .sum()
    }

    fn login(&self, node: usize) -> RawClient {
        let address = self.nodes[node % self.nodes.len()].tcp;
        wait_until("a login", WAIT, || {
            RawClient::login(address).map_err(|it| it.to_string())
        })
    }

    /// The partitions of one of `count` clients.
    fn share(&self, client: u32, count: u32) -> impl Iterator<Item = u32> {
        (client..self.load.partitions).step_by(count as usize)
    }

    fn produce(&self, producer: u32) {
        let (mut node, mut payload) = (0, vec![0; BATCH_BYTES]);
        let mut client = self.login(node);
        while !self.is_over.load(SeqCst) {
            let mut is_held_up = true;
            for id in self.share(producer, self.load.producers) {
                let partition = &self.partitions[id as usize];
                let number = partition.acknowledged.load(SeqCst) + 1;
                if number > partition.read.load(SeqCst) + UNREAD_MAX {
                    continue;
                }
                is_held_up = false;
                payload.fill(number as u8);
                let body = send_body(STREAM, TOPIC, id, number.into(), &payload);
                client.next_request();
                let mut refusals = 0;
                wait_until("an acknowledged send", WAIT, || {
                    let Err(error) = client.write(Operation::SendMessages, &body) else {
                        return Ok(());
                    };
                    refusals += 1;
                    // Like the official client, it tries another node after two seconds.
                    if !matches!(error, RawError::Status(_)) || refusals % 40 == 0 {
                        node += 1;
                        client = self.login(node);
                    }
                    Err(error.to_string())
                });
                partition.acknowledged.store(number, SeqCst);
            }
            if is_held_up {
                sleep(PAUSE);
            }
        }
    }

    /// One poll with the largest count. A refused one, or one on a lost connection, finds nothing.
    fn ask(
        &self,
        (client, node): &mut (RawClient, usize),
        id: u32,
        offset: u64,
    ) -> Vec<RawMessage> {
        let messages = match client.poll(STREAM, TOPIC, id, offset, u32::MAX) {
            Ok(polled) => polled.messages,
            Err(RawError::Status(_)) => Vec::new(),
            Err(RawError::Broken(reason)) => panic!("{reason}"),
            Err(_) => {
                *client = self.login(*node);
                Vec::new()
            }
        };
        self.polled_bytes
            .fetch_add((messages.len() * BATCH_BYTES) as u64, SeqCst);
        messages
    }

    /// Reads on in a partition; false when there was nothing new.
    fn read_on(&self, client: &mut (RawClient, usize), id: u32) -> bool {
        let partition = &self.partitions[id as usize];
        let messages = self.ask(client, id, partition.offset.load(SeqCst));
        for message in &messages {
            let (number, read) = (message.id as u64, partition.read.load(SeqCst));
            // A send that was tried again in another session may be stored twice.
            assert!(
                number <= read + 1,
                "partition {id}: batch {number} follows {read}"
            );
            assert!(
                message.payload == vec![number as u8; BATCH_BYTES],
                "partition {id}"
            );
            assert_eq!(
                partition.offset.fetch_add(1, SeqCst),
                message.offset,
                "partition {id}"
            );
            partition.read.fetch_max(number, SeqCst);
        }
        !messages.is_empty()
    }

    fn poll(&self, poller: u32) {
        let mut client = (self.login(poller as usize), poller as usize);
        while !self.is_over.load(SeqCst) {
            for id in self.share(poller, self.load.pollers) {
                while self.read_on(&mut client, id) {}
            }
            // All that is retained, for the largest reply there can be.
            if self
                .ask(&mut client, poller % self.load.partitions, 0)
                .is_empty()
            {
                sleep(PAUSE);
            }
        }
    }

    /// Sends 8 MiB of a larger frame, keeps the connection for a second, and begins again.
    fn intrude(&self, stranger: u32) {
        let mut bytes = Message::from_parts(RequestHeader::new(Command::Request), &[]).to_vec();
        bytes[48..52].copy_from_slice(&(16u32 << 20).to_le_bytes());
        let (body, node) = (vec![0; MIB as usize], stranger as usize % self.nodes.len());
        while !self.is_over.load(SeqCst) {
            let mut socket = TcpStream::connect(self.nodes[node].tcp).expect("a connection");
            socket
                .set_write_timeout(Some(Duration::from_secs(1)))
                .unwrap();
            let _ = socket.write_all(&bytes);
            let _ = (0..8).try_for_each(|_| socket.write_all(&body));
            sleep(Duration::from_secs(1));
        }
    }

    fn read_rest(&self, id: u32) {
        let partition = &self.partitions[id as usize];
        let mut client = None;
        wait_until(&format!("the end of partition {id}"), WAIT, || {
            while partition.read.load(SeqCst) < partition.acknowledged.load(SeqCst) {
                if !self.read_on(client.get_or_insert_with(|| (self.login(0), 0)), id) {
                    return Err(format!("batch {} is the last", partition.read.load(SeqCst)));
                }
            }
            Ok(())
        });
    }

    fn check_ends(&self, node: usize) {
        let mut client = (self.login(node), node);
        for (id, partition) in (0..).zip(&self.partitions) {
            let Some(last) = partition.offset.load(SeqCst).checked_sub(1) else {
                continue;
            };
            wait_until(
                &format!("the end of partition {id} on node {node}"),
                2 * WAIT,
                || {
                    let found = self.ask(&mut client, id, last).first().map(|it| it.offset);
                    ensure(found == Some(last), format!("{found:?}"))
                },
            );
        }
    }
}
