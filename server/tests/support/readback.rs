//! Reads a topic at one node after another, and reports to the ledger's checker what each node
//! serves. Offsets must have no gap, so the test may cause no loss and no jump.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::deployment::Deployment;
use super::ledger::Ledger;
use super::raw_client::{RawClient, RawError};
use super::wait_until;

const POLL_COUNT: u32 = 1_000;
/// Messages known from earlier reads that [`Extent::New`] reads once more.
const OVERLAP: u64 = 100;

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
    /// For each partition, the highest offset after a read so far.
    read_ends: Vec<u64>,
}

impl Readback {
    pub(super) fn new(
        ledger: Arc<Ledger>,
        (stream, topic): (&'static str, &str),
        timeout: Duration,
    ) -> Self {
        Self {
            read_ends: vec![0; ledger.partition_count() as usize],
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
            let read_end = self.read_ends[partition as usize];
            let (from, until) = match extent {
                Extent::New => (read_end.saturating_sub(OVERLAP), end),
                Extent::Acknowledged => (0, end),
                Extent::Whole => (0, u64::MAX),
            };
            let mut held = Vec::new();
            let what = format!("{}/{partition} at node {node}", self.topic);
            wait_until(&what, self.timeout.saturating_sub(start.elapsed()), || {
                nodes.assert_alive();
                match self.read_on(&mut raw, partition, from..until, &mut held) {
                    Ok(()) if extent == Extent::Whole => {
                        self.ledger.check_whole(partition, &held).map(drop)
                    }
                    Ok(()) if from + held.len() as u64 >= end => Ok(()),
                    Ok(()) => Err(format!("{} of {end} messages", from + held.len() as u64)),
                    Err(RawError::Broken(reason)) => panic!("{what}: {reason}"),
                    Err(error) => {
                        raw = nodes.connect(node);
                        Err(error.to_string())
                    }
                }
            });
            self.read_ends[partition as usize] = read_end.max(from + held.len() as u64);
        }
    }

    /// Extends `held`, the numbers at the first of `offsets`, to all that the node serves of them.
    fn read_on(
        &self,
        raw: &mut RawClient,
        partition: u32,
        offsets: Range<u64>,
        held: &mut Vec<u64>,
    ) -> Result<(), RawError> {
        while offsets.start + (held.len() as u64) < offsets.end {
            let next = offsets.start + held.len() as u64;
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
                let number = self.ledger.plan.recognise(&message).map_err(broken)?;
                let checked = self.ledger.checker().on_read((partition, offset), number);
                checked.map_err(RawError::Broken)?;
                held.push(number);
            }
        }
        Ok(())
    }
}
