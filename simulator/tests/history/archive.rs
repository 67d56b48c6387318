//! Three nodes with old messages on their disks, and the measured cost of each event.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::machine::{Answer, PollFrom, Reader};
use biplane_simulator::play::Play;
use biplane_wire::response::PolledMessages;
use biplane_wire::{Codec as _, TlvBuilder, TlvKind, Verify};

use super::{KB, MB};
use crate::requests;
use crate::site::{Site, group, link};

pub(super) const NODES: [u8; 3] = [0, 1, 2];
/// A run pays for each op, so history is cheap in large batches.
pub(super) const LARGE: u64 = 250 * KB;
/// Milliseconds.
const WAIT_TIMEOUT: u64 = 30_000;
const QUICK_DISK: u64 = 10_000 * MB;

#[derive(Clone, Copy, Debug)]
pub(super) struct Topic {
    pub(super) partitions: u32,
    pub(super) durability: &'static str,
    pub(super) segment_bytes: u64,
}

impl Topic {
    pub(super) const PLAIN: Self = Self {
        partitions: 1,
        durability: "replicated",
        segment_bytes: 1 << 30,
    };
}

/// Each number of bytes is that of the node with the most.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub(super) read: u64,
    pub(super) written: u64,
    /// At the end of the event.
    pub(super) memory: u64,
    pub(super) milliseconds: u64,
}

pub(super) struct Archive {
    pub(super) site: Site,
    partitions: u32,
    /// Milliseconds spent in [`Self::wait`].
    waited: u64,
}

impl Archive {
    pub(super) fn new(topic: Topic, settings: &[&str]) -> Self {
        let mut options = TlvBuilder::default();
        options.option("durability", TlvKind::STRING, topic.durability.as_bytes());
        options.option("accept_loss_on_crash", TlvKind::BOOL, &[1]);
        options.option(
            "segment_size",
            TlvKind::U64,
            &topic.segment_bytes.to_le_bytes(),
        );
        let settings = [&["synctime=1"], settings].concat();
        let shape = link(10_000, 200);
        Self {
            site: Site::with_settings(3, topic.partitions, shape, options.bytes(), &settings),
            partitions: topic.partitions,
            waited: 0,
        }
    }

    /// Adds history on quick disks. Each batch has one message.
    pub(super) fn fill(&mut self, bytes: u64, batch: u64) {
        self.chill(QUICK_DISK);
        self.add_producers(batch);
        for _ in 0..bytes.div_ceil(batch * u64::from(self.partitions)) {
            // One send of each producer.
            self.site.write(1);
        }
        self.site.dismiss_producers();
    }

    /// One for each partition.
    pub(super) fn add_producers(&mut self, batch: u64) {
        for partition in 0..self.partitions {
            self.site.produce(partition, batch as usize);
        }
    }

    pub(super) fn chill(&mut self, bytes_per_second: u64) {
        for node in NODES {
            self.site.play.chill_disk(node, bytes_per_second);
        }
    }

    pub(super) fn wait(&mut self, is_done: impl Fn(&mut Play) -> bool) {
        let deadline = self.waited + WAIT_TIMEOUT;
        while !is_done(&mut self.site.play) {
            assert!(self.waited < deadline, "{}", self.site.play.describe());
            self.site.advance();
            self.waited += 1;
        }
    }

    /// Until the running nodes are ready and level, and one of them leads all groups.
    pub(super) fn settle(&mut self) {
        self.wait(|play| {
            let is_whole = |node| {
                let machine = play.machine(node);
                machine.is_none_or(|machine| machine.is_ready() && play.is_caught_up(node))
            };
            NODES.into_iter().all(is_whole) && NODES.into_iter().any(|node| leads(play, node))
        });
    }

    pub(super) fn stop(&mut self, nodes: &[u8]) {
        nodes.iter().for_each(|node| self.site.play.stop(*node));
        self.wait(|play| !nodes.iter().any(|node| play.is_running(*node)));
    }

    pub(super) fn start(&mut self, nodes: &[u8]) {
        nodes.iter().for_each(|node| self.site.play.start(*node));
        self.settle();
    }

    /// A kernel writes back the active index of old data, which the nodes never sync. A simulated
    /// disk does not, but a start after a kill has the same effect.
    pub(super) fn write_back(&mut self) {
        for node in NODES {
            self.site.play.crash(node, CrashMode::KeepAll);
            self.start(&[node]);
        }
    }

    /// Leaves no message in the nodes' memory, and node 0 in the lead.
    pub(super) fn restart(&mut self) {
        self.settle();
        self.stop(&NODES);
        self.start_all();
    }

    /// Starts the nodes that are down, and lets node 0 lead.
    pub(super) fn start_all(&mut self) {
        self.start(&NODES);
        self.site.lead_from_first();
        self.wait(|play| leads(play, 0));
    }

    /// Returns the size of the redo files that the running process has made: a start replaces the
    /// earlier ones.
    fn redo_bytes(&mut self, node: u8) -> u64 {
        if !self.site.play.is_running(node) {
            return 0;
        }
        let files = self.site.play.files(node).into_iter();
        files
            .filter_map(|(path, len)| path.starts_with("commits/").then_some(len))
            .sum()
    }

    /// Without the zeros of new redo files. Their size is fixed, and a node makes them at its first
    /// small write, which falls within an event or behind it by chance.
    pub(super) fn measure(&mut self, event: impl FnOnce(&mut Self)) -> Cost {
        let before = NODES.map(|node| self.site.play.usage(node));
        let redo_before = NODES.map(|node| self.redo_bytes(node));
        let began = self.waited;
        event(self);
        let mut cost = Cost {
            milliseconds: self.waited - began,
            ..Cost::default()
        };
        for (node, before) in NODES.into_iter().zip(before) {
            let usage = self.site.play.usage(node);
            cost.read = cost.read.max(usage.read - before.read);
            let zeros = self
                .redo_bytes(node)
                .saturating_sub(redo_before[usize::from(node)]);
            let written = (usage.written - before.written).saturating_sub(zeros);
            cost.written = cost.written.max(written);
            cost.memory = cost.memory.max(usage.memory);
        }
        cost
    }

    /// Asks node 0 for messages that exist; the token for [`Self::polled`].
    pub(super) fn begin_poll(&mut self, partition: u32, from: PollFrom, count: u32) -> u64 {
        let call = requests::poll(group(partition), Reader::ROOT, 1, from, count);
        self.site.play.call(0, call)
    }

    /// The timestamp of each batch, once the poll is answered. A refusal has none.
    pub(super) fn polled(&self, token: u64) -> Option<Vec<u64>> {
        let Answer::Polled { status: 0, body } = self.site.play.answer(token)? else {
            return Some(Vec::new());
        };
        let polled = PolledMessages::decode(body).expect("messages");
        let batches = polled.batches(Verify::Checksums);
        let times: Vec<_> = batches
            .map(|batch| batch.expect("a batch").header().base_timestamp())
            .collect();
        assert!(!times.is_empty(), "an empty success");
        Some(times)
    }

    /// Polls the first partition until it gives a message; its timestamp.
    pub(super) fn poll_one(&mut self, from: PollFrom) -> u64 {
        for _ in 0..1_000 {
            let token = self.begin_poll(0, from, 1);
            self.wait(|play| play.answer(token).is_some());
            if let Some(&[time]) = self.polled(token).as_deref() {
                return time;
            }
            self.site.play.run(10);
            self.waited += 10;
        }
        panic!("no message at {from:?}\n{}", self.site.play.describe());
    }

    /// All oracles pass.
    pub(super) fn finish(self) {
        let now = self.site.mark();
        self.site.finish(&now);
    }
}

fn leads(play: &Play, node: u8) -> bool {
    let leads_group = |group| {
        play.replica(node, group)
            .is_some_and(|replica| replica.is_primary())
    };
    play.machine(node)
        .is_some_and(|machine| machine.groups().into_iter().all(leads_group))
}

/// The paths of a node's segments, oldest first.
pub(super) fn segments(play: &mut Play, node: u8) -> Vec<String> {
    let paths = play.files(node).into_iter().map(|(path, _)| path);
    let mut segments: Vec<_> = paths
        .filter(|path| path.ends_with(".log") && !path.contains(".fenced"))
        .collect();
    segments.sort();
    segments
}
