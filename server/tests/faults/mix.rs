//! Faults that a seed chooses, in rounds. A round piles up several, then undoes them all and waits
//! until no node lacks anything.
//!
//! Stops, freezes and cut links may hit any number of nodes. A node that was killed, wiped or
//! damaged counts as failed until the round ends, and only a minority fails. A round is shorter
//! than the time after which a partition goes on without a node that may hold its messages.

use std::collections::BTreeSet;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::load::Load;
use super::record::TOPICS;
use super::site::{Site, trace};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::sample::extent;
use crate::support::{self, Random, content};

/// No fault begins later in a round. The nodes give up on an absent one after 36 s.
const ROUND_LIMIT: Duration = Duration::from_secs(10);
/// How long a reset is tried before the round goes on.
const RESET_PATIENCE: Duration = Duration::from_secs(3);
/// How long a part of the nodes gets to elect and to take writes.
const SERVICE_PATIENCE: Duration = Duration::from_secs(5);

/// The next request of a reset.
#[derive(Debug, Clone, Copy)]
enum Reset {
    Purge,
    Delete,
    Create,
}

struct Mix {
    // Before the site, so that the clients end first.
    load: Option<Load>,
    site: Site,
    random: Random,
    failed: BTreeSet<usize>,
    frozen: BTreeSet<usize>,
    /// Sender and receiver of the links that are held.
    cut: BTreeSet<(usize, usize)>,
    reset: Option<(&'static str, Reset)>,
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn faults_at_random_lose_nothing() {
    let seed = support::seed("faults_at_random_lose_nothing");
    let rounds = std::env::var("BIPLANE_FAULT_ROUNDS");
    let rounds = rounds.map_or(extent(2, 3), |text| {
        text.parse().expect("a number of rounds")
    });
    let mut random = Random::new(seed);
    let nodes = if random.one_in(3) { 5 } else { 3 };
    // With a small ring, a node that was away needs a transfer.
    let ring = ["4", "64", "4096"][random.between(0, 2) as usize];
    trace(format_args!("{nodes} nodes, a ring of {ring}"));
    let setup = Setup {
        proxies: true,
        ..Setup::new(nodes)
    };
    let variables = [
        ("IGGY_PARTITION_EVICTED_RING_CAPACITY", ring),
        ("IGGY_PARTITION_SCRUB_RATE", "100 MiB"),
        ("IGGY_CLUSTER_VIEW_CHANGE_STATUS_TIMEOUT", "3s"),
        // A node that is cut off waits half of this for a successor.
        ("IGGY_SHARDING_SHUTDOWN_DRAIN_TIMEOUT", "6s"),
    ];
    let mut site = Site::bare(setup, &variables, 2);
    site.create_topics();
    let mut mix = Mix {
        load: None,
        site,
        random,
        failed: BTreeSet::new(),
        frozen: BTreeSet::new(),
        cut: BTreeSet::new(),
        reset: None,
    };
    for round in 1..=rounds {
        trace(format_args!("round {round}"));
        mix.round();
    }
    trace(format_args!("the last checks"));
    mix.site.finish();
}

impl Mix {
    fn round(&mut self) {
        // Each round has a generator of its own, so one that is cut short changes no later one.
        let next = Random::new(self.random.next());
        self.load = Some(Load::start(&self.site, self.random.next()));
        self.pause(300, 1_000);
        let (start, faults) = (Instant::now(), self.random.between(3, 8));
        // From this fault on the cluster is idle, and must recover without the help of a write.
        let idle_from = self.random.between(0, 3 * faults);
        for number in (0..faults).take_while(|_| start.elapsed() < ROUND_LIMIT) {
            if number == idle_from {
                trace(format_args!("the load ends"));
                self.load = None;
            }
            self.fault();
            match self.random.between(0, 5) {
                0 | 1 => {}
                // Longer than the heartbeat timeout.
                2 if !self.cut.is_empty() || !self.frozen.is_empty() => self.pause(2_200, 2_800),
                _ => self.pause(50, 900),
            }
        }
        self.mend();
        self.site.wait_ready();
        self.load = None;
        self.site.wait_equal();
        self.failed.clear();
        self.random = next;
    }

    fn pause(&mut self, least: u64, most: u64) {
        thread::sleep(Duration::from_millis(self.random.between(least, most)));
        self.site.cluster.supervise();
        self.site.record.assert_kept();
    }

    fn shuffled(&mut self, mut nodes: Vec<usize>) -> Vec<usize> {
        for last in (1..nodes.len()).rev() {
            nodes.swap(last, self.random.between(0, last as u64) as usize);
        }
        nodes
    }

    /// At least one of these nodes, if there is one, in any order.
    fn some_of(&mut self, nodes: Vec<usize>) -> Vec<usize> {
        let mut nodes = self.shuffled(nodes);
        nodes.truncate(self.random.between(1, nodes.len().max(1) as u64) as usize);
        nodes
    }

    fn down(&self) -> Vec<usize> {
        let (all, running) = (self.site.cluster.all(), self.site.cluster.running());
        all.filter(|node| !running.contains(node)).collect()
    }

    /// One of these nodes that may fail, which counts as failed from now on.
    fn victim(&mut self, nodes: Vec<usize>) -> Option<usize> {
        let has_room = self.failed.len() < self.site.cluster.len() / 2;
        let mut nodes = self.shuffled(nodes).into_iter();
        let node = nodes.find(|node| has_room || self.failed.contains(node))?;
        self.failed.insert(node);
        Some(node)
    }

    fn fault(&mut self) {
        let (running, down) = (self.site.cluster.running(), self.down());
        // Little happens to a cluster without a majority.
        if self.random.between(1, self.site.cluster.len() as u64) <= down.len() as u64 {
            let nodes = self.some_of(down);
            return self.start(&nodes);
        }
        let all = self.site.cluster.all().collect();
        match self.random.between(0, 15) {
            0..=2 => {
                if let Some(node) = self.victim(running) {
                    self.kill(node);
                    self.maybe_start(node);
                }
            }
            3..=6 => self.stop_some(running),
            7 => self.freeze_or_thaw(running),
            8..=10 => self.cut_or_join(all),
            11 => {
                if let Some(node) = self.victim(all) {
                    self.kill(node);
                    trace(format_args!("wipe {node}"));
                    fs::create_dir_all(self.site.cluster.data(node)).expect("a data folder");
                    self.site.cluster.wipe(node);
                    self.maybe_start(node);
                }
            }
            12 => {
                if let Some(node) = self.victim(all) {
                    self.damage(node);
                    self.maybe_start(node);
                }
            }
            13 | 14 => self.begin_reset(Reset::Purge),
            _ => self.begin_reset(Reset::Delete),
        }
    }

    fn start(&mut self, nodes: &[usize]) {
        trace(format_args!("start {nodes:?}"));
        self.site.cluster.start_each(nodes);
        // Before that, SIGTERM would find no handler.
        for node in nodes {
            let answers = |it: &mut Deployment| it.get(*node, "/health/live", None);
            self.site.cluster.wait("a node to answer", answers);
        }
    }

    fn maybe_start(&mut self, node: usize) {
        if self.random.one_in(2) {
            self.start(&[node]);
        }
    }

    fn hit(&mut self, fault: impl FnOnce(&mut Deployment)) {
        match &self.load {
            Some(load) => load.hurry_during(|| fault(&mut self.site.cluster)),
            None => fault(&mut self.site.cluster),
        }
    }

    /// Lets the nodes that run take writes in every partition, if they are a majority.
    fn let_serve(&mut self) {
        let (cluster, record) = (&self.site.cluster, &self.site.record);
        let awake = cluster.running().len() - self.frozen.len();
        if self.load.is_none() || self.reset.is_some() || awake <= cluster.len() / 2 {
            return;
        }
        let end = |place| record.end(place);
        let before: Vec<_> = record
            .places()
            .into_iter()
            .map(|it| (it, end(it)))
            .collect();
        let has_grown = || before.iter().all(|(place, was)| end(*place) > was + 2);
        let start = Instant::now();
        while !has_grown() && start.elapsed() < SERVICE_PATIENCE {
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn kill(&mut self, node: usize) {
        if !self.down().contains(&node) {
            trace(format_args!("kill {node}"));
            self.frozen.remove(&node);
            self.hit(|cluster| cluster.kill(&[node]));
        }
    }

    fn stop(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.thaw(*node));
        trace(format_args!("stop {nodes:?}"));
        self.hit(|cluster| cluster.stop(nodes));
    }

    fn stop_some(&mut self, running: Vec<usize>) {
        let nodes = self.some_of(running);
        if self.random.one_in(3) {
            return self.stop(&nodes);
        }
        let start = Instant::now();
        for node in nodes {
            if start.elapsed() < SERVICE_PATIENCE {
                self.stop(&[node]);
            }
            self.pause(0, 300);
        }
    }

    fn thaw(&mut self, node: usize) {
        if self.frozen.remove(&node) {
            trace(format_args!("thaw {node}"));
            self.site.cluster.signal(node, Signal::CONT);
        }
    }

    fn freeze_or_thaw(&mut self, running: Vec<usize>) {
        let node = self.shuffled(running)[0];
        if self.frozen.insert(node) {
            trace(format_args!("freeze {node}"));
            self.site.cluster.signal(node, Signal::STOP);
        } else {
            self.thaw(node);
        }
    }

    /// Replaces the cut by another one, or by none.
    fn cut_or_join(&mut self, all: Vec<usize>) {
        let nodes = self.shuffled(all);
        let size = self.random.between(1, nodes.len() as u64 / 2) as usize;
        let (few, rest) = nodes.split_at(size);
        let outward = few
            .iter()
            .flat_map(|from| rest.iter().map(|to| (*from, *to)));
        let inward = outward.clone().map(|(from, to)| (to, from));
        let cut = match self.random.between(0, 6) {
            0 if !self.cut.is_empty() => BTreeSet::new(),
            1 => outward.collect(),
            2 => inward.collect(),
            3 => outward.take(1).chain(inward.take(1)).collect(),
            _ => outward.chain(inward).collect(),
        };
        self.set_cut(cut);
    }

    fn set_cut(&mut self, cut: BTreeSet<(usize, usize)>) {
        let (cluster, is_lossy) = (&self.site.cluster, self.random.one_in(2));
        if is_lossy && let Some((node, _)) = self.cut.first() {
            trace(format_args!("reset the links of {node}"));
            cluster.reset_links(&[*node]);
        }
        if cut != self.cut {
            trace(format_args!("cut {cut:?}"));
        }
        cluster.hold_links(|from, to| cut.contains(&(from, to)));
        self.cut = cut;
    }

    /// Takes a node down and changes a byte of a segment or of a consumer offset.
    fn damage(&mut self, node: usize) {
        let (is_killed, is_offset) = (self.random.one_in(2), self.random.one_in(4));
        let (file, byte) = (self.random.next() as usize, self.random.next() as usize);
        if is_killed {
            self.kill(node);
        } else if !self.down().contains(&node) {
            self.stop(&[node]);
        }
        let data = self.site.cluster.data(node);
        let mut names: Vec<_> = content::in_use(&data).into_keys().collect();
        names.retain(|name| name.contains("/offsets/") == is_offset);
        let Some(name) = names.get(file % names.len().max(1)) else {
            return;
        };
        let mut bytes = fs::read(data.join(name)).expect("a file of the node");
        let at = byte % bytes.len();
        trace(format_args!("damage byte {at} of {name} at {node}"));
        bytes[at] ^= 0x10;
        fs::write(data.join(name), bytes).expect("a file of the node");
    }

    fn begin_reset(&mut self, first: Reset) {
        let topic = TOPICS[self.random.between(0, 1) as usize];
        if self.reset.is_none() {
            self.site.record.begin_reset(topic);
            self.reset = Some((topic, first));
        }
        // A frozen node could execute the request long after another node has acknowledged it.
        let mut nodes = self.site.cluster.running();
        nodes.retain(|node| !self.frozen.contains(node));
        let start = Instant::now();
        for node in nodes.into_iter().cycle() {
            if self.reset.is_none() || start.elapsed() > RESET_PATIENCE {
                return;
            }
            if self.advance_reset(node).is_err() {
                thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// One attempt at `node` with the next request of the reset.
    fn advance_reset(&mut self, node: usize) -> Result<(), String> {
        let Some((topic, step)) = self.reset else {
            return Ok(());
        };
        let client = self.site.client.at(node);
        let result = match step {
            Reset::Purge => client.purge_topic(topic),
            Reset::Delete => client.delete_topic(topic),
            Reset::Create => client.create_topic(topic, self.site.segment_size),
        };
        result.map_err(|error| format!("{step:?} at node {node}: {error}"))?;
        trace(format_args!("{step:?} {topic}: acknowledged by {node}"));
        self.reset = matches!(step, Reset::Delete).then_some((topic, Reset::Create));
        if self.reset.is_none() {
            self.site.record.end_reset(topic);
        }
        Ok(())
    }

    /// Ends every fault, in any order.
    fn mend(&mut self) {
        let is_joined_first = self.random.one_in(2);
        if is_joined_first {
            self.set_cut(BTreeSet::new());
        }
        // The nodes that are there may go on before this one is back.
        let mut late = self.shuffled(self.down()).pop();
        late = late.filter(|_| !self.random.one_in(3));
        let mut nodes = self.shuffled(self.site.cluster.all().collect());
        nodes.sort_by_key(|node| Some(*node) == late);
        for node in nodes {
            self.thaw(node);
            if Some(node) == late {
                self.let_serve();
            }
            if self.down().contains(&node) {
                self.start(&[node]);
                self.pause(0, 700);
            }
        }
        self.set_cut(BTreeSet::new());
        let mut nodes = self.site.cluster.all().cycle();
        let start = Instant::now();
        while self.reset.is_some() {
            if let Err(reason) = self.advance_reset(nodes.next().expect("a node")) {
                assert!(start.elapsed() < LIMIT, "{reason}");
                self.site.cluster.supervise();
                thread::sleep(Duration::from_millis(50));
            }
        }
        trace(format_args!("all is mended"));
    }
}
