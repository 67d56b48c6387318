//! Reads a topic at one node after another, and compares what each node serves with the ledger and
//! with every earlier read. Offsets must have no gap, so the test may cause no loss and no jump.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::deployment::Deployment;
use super::ledger::Ledger;
use super::raw_client::{RawClient, RawError};
use super::wait_until;

const POLL_COUNT: u32 = 1_000;
/// Messages known from earlier reads that [`Extent::New`] reads once more.
const OVERLAP: usize = 100;

/// The nodes to read from.
pub(crate) trait Nodes {
    fn count(&self) -> usize;
    /// Waits until `node` takes a login.
    fn connect(&mut self, node: usize) -> RawClient;
    /// Panics if a node has exited by itself.
    fn assert_alive(&mut self);
}

impl Nodes for Deployment {
    fn count(&self) -> usize {
        self.len()
    }

    fn connect(&mut self, node: usize) -> RawClient {
        self.raw(node)
    }

    fn assert_alive(&mut self) {
        self.supervise();
    }
}

/// How much of each partition a check reads.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Extent {
    /// From the end of earlier reads to the last acknowledged offset.
    New,
    /// From offset 0 to the last acknowledged offset.
    Acknowledged,
    /// All messages, including retries acknowledged without an offset. No producer may be running.
    Whole,
}

/// What the nodes have served of one topic.
pub(crate) struct Readback {
    ledger: Arc<Ledger>,
    stream: &'static str,
    pub(super) topic: String,
    /// How long a node may take to hold what was acknowledged.
    timeout: Duration,
    /// The message numbers of each partition, from the longest read so far.
    contents: Vec<Vec<u64>>,
}

impl Readback {
    pub(super) fn new(
        ledger: Arc<Ledger>,
        (stream, topic): (&'static str, &str),
        timeout: Duration,
    ) -> Self {
        Self {
            contents: vec![Vec::new(); ledger.partition_count() as usize],
            ledger,
            stream,
            topic: topic.to_owned(),
            timeout,
        }
    }

    /// Checks the whole topic at every node. No producer may be running.
    pub(crate) fn check_all(&mut self, nodes: &mut impl Nodes) {
        for node in 0..nodes.count() {
            self.check_at(nodes, node, Extent::Whole);
        }
    }

    /// Waits until `node` itself serves all that is acknowledged by now, and checks it.
    pub(crate) fn check_at(&mut self, nodes: &mut impl Nodes, node: usize, extent: Extent) {
        let start = Instant::now();
        let mut raw = nodes.connect(node);
        for partition in 0..self.ledger.partition_count() {
            let end = self.ledger.end(partition);
            let known = &self.contents[partition as usize];
            let (from, until) = match extent {
                Extent::New => (known.len().saturating_sub(OVERLAP), end),
                Extent::Acknowledged => (0, end),
                Extent::Whole => (0, u64::MAX),
            };
            let mut held = known[..from].to_vec();
            let what = format!("{}/{partition} at node {node}", self.topic);
            wait_until(&what, self.timeout.saturating_sub(start.elapsed()), || {
                nodes.assert_alive();
                match self.read_on(&mut raw, partition, &mut held, until) {
                    Ok(()) if extent == Extent::Whole => self.ledger.check_whole(partition, &held),
                    Ok(()) if held.len() as u64 >= end => Ok(()),
                    Ok(()) => Err(format!("{} of {end} messages", held.len())),
                    Err(RawError::Broken(reason)) => panic!("{what}: {reason}"),
                    Err(error) => {
                        raw = nodes.connect(node);
                        Err(error.to_string())
                    }
                }
            });
            if let Err(reason) = self.compare(partition, held) {
                panic!("{what}: {reason}");
            }
        }
    }

    /// Takes the message numbers that a client has read from offset 0 on.
    ///
    /// # Errors
    /// They contradict an acknowledgement or an earlier read.
    pub(crate) fn compare(&mut self, partition: u32, held: Vec<u64>) -> Result<(), String> {
        self.ledger.check(partition, &held)?;
        let known = &mut self.contents[partition as usize];
        let mut pairs = known.iter().zip(&held).enumerate();
        if let Some((offset, (before, now))) = pairs.find(|(_, (before, now))| before != now) {
            return Err(format!("offset {offset} held {before} and holds {now}"));
        }
        if held.len() > known.len() {
            *known = held;
        }
        Ok(())
    }

    /// Extends `held` to the offset `until`, or as far as the node serves.
    fn read_on(
        &self,
        raw: &mut RawClient,
        partition: u32,
        held: &mut Vec<u64>,
        until: u64,
    ) -> Result<(), RawError> {
        while (held.len() as u64) < until {
            let next = held.len() as u64;
            let polled = raw.poll(self.stream, &self.topic, partition, next, POLL_COUNT)?;
            assert_eq!(polled.partition, partition, "the reply names the partition");
            if polled.messages.is_empty() {
                break;
            }
            for (offset, message) in (next..).zip(polled.messages) {
                let broken = |what: String| RawError::Broken(format!("offset {offset}: {what}"));
                if message.offset != offset {
                    return Err(broken(format!("the node says {}", message.offset)));
                }
                held.push(self.ledger.plan.recognise(&message).map_err(broken)?);
            }
        }
        Ok(())
    }
}

#[test]
fn two_reads_must_agree_even_on_unacknowledged_messages() {
    let plan = super::messages::Plan {
        seed: 1,
        payload_max: 1,
    };
    let ledger = Arc::new(Ledger::new(plan, 1));
    ledger.begin(0, 3);
    let mut readback = Readback::new(ledger, ("s", "t"), Duration::ZERO);
    let mut compare = |held: &[u64]| readback.compare(0, held.to_vec());
    compare(&[1, 2]).expect("the first read");
    compare(&[1]).expect("a node may lag");
    compare(&[1, 3]).expect_err("offset 1 has changed");
    compare(&[1, 2, 4]).expect_err("message 4 was never sent");
    compare(&[1, 2, 3]).expect("the partition has grown");
}
