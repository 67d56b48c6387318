//! A deployment with its workload in one variation, and the checks that every case ends with:
//! nothing acknowledged is lost beyond what the case permitted, no offset has had two payloads, no
//! node has exited by itself, and all nodes are equal.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use iggy::prelude::Durability;

use super::variation::Variation;
use super::workload::{Partition, STORED_OFFSET, STREAM, Workload};
use crate::support::content::{self, Content};
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::{RawClient, RawError};

/// Status of a reply that means "not accepted, try again".
pub(crate) const TRY_AGAIN: u32 = 58;
/// How long a refusal must last to count. With the short timers this is more than a heartbeat
/// timeout, a cold-start probe and the wait of a first boot (4 s) each take.
pub(crate) const REFUSAL: Duration = Duration::from_secs(7);
/// Lets idle groups become quiescent.
const QUIET: Duration = Duration::from_millis(1_500);

/// What had been acknowledged at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Mark {
    /// By partition of the workload.
    pub(crate) ends: Vec<u64>,
    pub(crate) streams: BTreeMap<String, u32>,
}

/// All that one node serves.
#[derive(Debug, PartialEq, Eq)]
struct Served {
    partitions: Vec<Vec<u64>>,
    consumer_offsets: Vec<Option<u64>>,
    streams: BTreeMap<String, u32>,
}

/// A running case.
pub(crate) struct Scenario {
    // Before the cluster, so that the clients are dropped first.
    pub(crate) load: Workload,
    pub(crate) cluster: Deployment,
    pub(crate) variation: Variation,
    /// A loss can only be one of the `replicated` policy, which the nodes must report.
    loss_must_be_reported: bool,
}

impl Scenario {
    /// A ready cluster in the state that `variation` describes.
    pub(crate) fn start(variation: Variation) -> Self {
        Self::start_on(Deployment::new(variation.setup()), variation)
    }

    /// The same with another setup.
    pub(crate) fn start_with(variation: Variation, change: impl FnOnce(&mut Setup)) -> Self {
        let mut setup = variation.setup();
        change(&mut setup);
        Self::start_on(Deployment::new(setup), variation)
    }

    /// The same on nodes that are configured and not yet started.
    pub(crate) fn start_on(mut cluster: Deployment, variation: Variation) -> Self {
        cluster.start_all();
        cluster.wait_all_ready();
        let mut scenario = Self::adopt(cluster, variation, 2);
        scenario.begin();
        scenario
    }

    /// Creates topics of so many partitions on the nodes that run. The load is not started.
    pub(crate) fn adopt(mut cluster: Deployment, variation: Variation, partitions: u32) -> Self {
        cluster.issue_access_token(cluster.running()[0]);
        Self {
            load: Workload::create(&mut cluster, variation.seed, partitions),
            cluster,
            variation,
            loss_must_be_reported: true,
        }
    }

    /// Goes through the view changes of the variation, then starts the load or lets the cluster
    /// become idle.
    pub(crate) fn begin(&mut self) {
        for _ in 0..self.variation.view_changes {
            let primary = self.cluster.primary();
            self.cluster.stop(&[primary]);
            self.write(1);
            self.cluster.start(primary);
            self.cluster.wait_all_ready();
        }
        if self.variation.loaded {
            self.load.start();
            self.wait_served();
        } else {
            thread::sleep(QUIET);
        }
    }

    /// The node that the variation chose.
    pub(crate) fn target(&mut self) -> usize {
        (self.cluster.primary() + self.variation.target) % self.cluster.len()
    }

    /// The nodes but these.
    pub(crate) fn others(&self, nodes: &[usize]) -> Vec<usize> {
        let all = self.cluster.all();
        all.filter(|node| !nodes.contains(node)).collect()
    }

    /// What passes between the death of a node and its next start: no time under a supervisor,
    /// else an election.
    pub(crate) fn restart_delay(&mut self) {
        if !self.variation.supervised {
            self.cluster.primary();
        }
    }

    /// With the load stopped: one batch to every partition, and so many streams.
    pub(crate) fn write(&mut self, streams: u32) {
        let node = self.cluster.running()[0];
        self.load.write(&mut self.cluster, node, (1, 5), streams);
    }

    /// Waits until every partition and the metadata have acknowledged a new write.
    pub(crate) fn wait_served(&mut self) {
        if self.load.is_running() {
            self.load.wait_served(&mut self.cluster);
        } else {
            self.write(1);
        }
    }

    pub(crate) fn mark(&self) -> Mark {
        Mark {
            ends: self.load.partitions.iter().map(Partition::end).collect(),
            streams: self.load.streams(),
        }
    }

    /// Marks this moment, and waits until these nodes have applied everything up to it and have
    /// written the `replicated` messages to their segments. Killing processes cannot lose that.
    pub(crate) fn mark_flushed(&mut self, nodes: &[usize]) -> Mark {
        let mark = self.mark();
        for node in nodes.iter().copied() {
            let served = self.wait_holds(node, &mark);
            let partitions = self.load.partitions.iter().zip(&served.partitions);
            for ((partition, content), end) in partitions.zip(&mark.ends) {
                if partition.durability == Durability::Persisted {
                    continue;
                }
                let last = content[*end as usize - 1];
                let what = format!("node {node} to flush {partition}");
                self.cluster.wait(&what, |cluster| {
                    let flushed = partition.is_in_segment(&cluster.data(node), last);
                    flushed.then_some(()).ok_or("it is not in a segment".into())
                });
            }
        }
        mark
    }

    /// After a majority of the processes died: `replicated` messages after `mark` may be lost.
    /// Call it before a quorum is back.
    pub(crate) fn permit_replicated_loss(&mut self, mark: &Mark) {
        let is_replicated = |it: &Partition| it.durability == Durability::Replicated;
        self.permit(mark, is_replicated, false);
    }

    /// After the operator chose to go back to `mark`: any write after it may be lost. Call it
    /// before a quorum is back.
    pub(crate) fn permit_any_loss(&mut self, mark: &Mark) {
        self.loss_must_be_reported = false;
        for partition in self.load.partitions.iter() {
            partition.ledger.checker().permit_offset_reuse();
        }
        self.permit(mark, |_| true, true);
    }

    fn permit(&mut self, mark: &Mark, is_at_risk: impl Fn(&Partition) -> bool, streams_too: bool) {
        let was_running = self.load.is_running();
        self.load.stop();
        for (partition, end) in self.load.partitions.iter().zip(&mark.ends) {
            if is_at_risk(partition) {
                partition
                    .ledger
                    .checker()
                    .permit_loss_from(partition.id, *end);
            }
        }
        if streams_too {
            self.load.keep_only_streams(mark.streams.clone());
        }
        if was_running {
            self.load.start();
        }
    }

    fn served(load: &Workload, raw: &mut RawClient) -> Result<Served, RawError> {
        let mut served = Served {
            partitions: Vec::new(),
            consumer_offsets: Vec::new(),
            streams: raw.streams()?,
        };
        for partition in load.partitions.iter() {
            served.partitions.push(partition.read(raw, 0)?);
            let stored = raw.consumer_offset(STREAM, partition.topic, partition.id)?;
            served.consumer_offsets.push(stored);
        }
        Ok(served)
    }

    /// Says what `served` lacks of `mark`.
    fn lacks(load: &Workload, served: &Served, mark: &Mark) -> Result<(), String> {
        for (index, partition) in load.partitions.iter().enumerate() {
            let (held, end) = (served.partitions[index].len() as u64, mark.ends[index]);
            if held < end {
                return Err(format!("{partition} has {held} of {end} messages"));
            }
            let stored = served.consumer_offsets[index];
            if stored != Some(STORED_OFFSET) {
                return Err(format!("the consumer offset of {partition} is {stored:?}"));
            }
        }
        let mut streams = mark.streams.iter();
        match streams.find(|(name, id)| served.streams.get(*name) != Some(id)) {
            Some((name, id)) => Err(format!("it has no {name} with id {id}")),
            None => Ok(()),
        }
    }

    /// Reads all that `node` serves until `accept` takes it. Refusals are tried again.
    fn read_until(
        &mut self,
        node: usize,
        what: &str,
        accept: impl Fn(&Workload, &Served) -> Result<(), String>,
    ) -> Served {
        let mut connection = None;
        self.cluster.wait(what, |cluster| {
            let mut raw = match connection.take() {
                Some(raw) => raw,
                None => cluster.login(node).map_err(|it| it.to_string())?,
            };
            let served = match Self::served(&self.load, &mut raw) {
                Ok(served) => Ok(served),
                Err(RawError::Broken(reply)) => panic!("node {node}: {reply}"),
                Err(error @ RawError::Status(_)) => Err(error.to_string()),
                Err(error) => return Err(error.to_string()),
            };
            connection = Some(raw);
            let served = served?;
            accept(&self.load, &served).map(|()| served)
        })
    }

    /// Marks this moment, and waits until these nodes have applied everything up to it.
    pub(crate) fn mark_applied(&mut self, nodes: &[usize]) -> Mark {
        let mark = self.mark();
        for node in nodes {
            self.wait_holds(*node, &mark);
        }
        mark
    }

    fn wait_holds(&mut self, node: usize, mark: &Mark) -> Served {
        let what = format!("node {node} to hold all that was acknowledged");
        self.read_until(node, &what, |load, served| Self::lacks(load, served, mark))
    }

    /// The first answers that `node` gives, other than refusals, hold everything up to `mark`.
    pub(crate) fn assert_holds(&mut self, node: usize, mark: &Mark) {
        let served = self.read_until(node, &format!("answers of node {node}"), |_, _| Ok(()));
        if let Err(lack) = Self::lacks(&self.load, &served, mark) {
            panic!("node {node} answers without its data: {lack}");
        }
    }

    /// These nodes become unready, and then for [`REFUSAL`] they stay so, accept no login and
    /// acknowledge no write.
    pub(crate) fn assert_no_service(&mut self, nodes: &[usize]) {
        assert_no_service(&mut self.cluster, nodes, || self.load.progress());
    }

    /// Waits until all running nodes serve the same, and checks that against the record. Returns
    /// how many messages were lost with permission.
    pub(crate) fn check(&mut self) -> usize {
        let (mark, nodes) = (self.mark(), self.cluster.running());
        let start = Instant::now();
        let served = loop {
            let read = |node: &usize| self.wait_holds(*node, &mark);
            let mut all: Vec<Served> = nodes.iter().map(read).collect();
            // A write that was abandoned without an answer may still be committing.
            if all.iter().all(|served| *served == all[0]) {
                break all.swap_remove(0);
            }
            let sizes = |served: &Served| {
                let messages: Vec<_> = served.partitions.iter().map(Vec::len).collect();
                (messages, served.streams.len())
            };
            assert!(
                start.elapsed() < crate::support::deployment::LIMIT,
                "nodes {nodes:?} differ; messages and streams: {:?}",
                all.iter().map(sizes).collect::<Vec<_>>()
            );
            thread::sleep(Duration::from_millis(300));
        };
        assert_eq!(self.load.wrong_replies(), [""; 0], "wrong replies to polls");
        let partitions = self.load.partitions.iter().zip(&served.partitions);
        let lost = partitions.map(|(partition, content)| partition.check(content));
        lost.sum()
    }

    /// The common checks. All nodes are running, and are stopped at the end.
    pub(crate) fn finish(mut self) {
        assert_eq!(self.cluster.running().len(), self.cluster.len());
        if self.load.is_running() {
            self.wait_served();
            self.load.stop();
        } else {
            // An idle cluster must heal without the help of a write.
            self.cluster.wait_all_ready();
            self.check();
        }
        // Also orders every abandoned write before the comparison.
        self.write(1);
        self.cluster.wait_status(0);
        let lost = self.check();
        if lost > 0 && self.loss_must_be_reported {
            self.assert_loss_reported();
        }
        self.cluster.stop_all();
        assert_eq!(self.cluster.exits, [], "nodes exited by themselves");
        let first = self.files(0);
        for node in self.cluster.all().skip(1) {
            assert_eq!(self.files(node), first, "files of node {node} and node 0");
        }
    }

    /// A node has logged a loss and counts it. The counter begins at zero with every start.
    pub(crate) fn assert_loss_reported(&mut self) {
        let counts = |node| {
            let what = "the count of possible losses";
            let series = "biplane_possible_losses_total";
            self.cluster.wait(what, |it| it.metric(node, series))
        };
        let counted: f64 = (0..self.variation.nodes).map(counts).sum();
        assert!(counted > 0.0, "no node counts the loss");
        let warns = |line: &str| line.contains("WARN") && line.contains("may have been lost");
        let logs = |node| self.cluster.log(node).lines().any(warns);
        let logged = self.cluster.all().any(logs);
        assert!(logged, "no node logs the loss");
        self.loss_must_be_reported = false;
    }

    /// The segments and consumer offsets in use at `node`.
    pub(crate) fn files(&self, node: usize) -> Content {
        content::in_use(&self.cluster.data(node))
    }
}

/// As [`Scenario::assert_no_service`]; `progress` counts the acknowledged writes.
pub(crate) fn assert_no_service(
    cluster: &mut Deployment,
    nodes: &[usize],
    progress: impl Fn() -> Vec<usize>,
) {
    let serving = |cluster: &Deployment, node: usize| {
        for route in ["/health/ready", "/health/serving"] {
            let answer = cluster.get(node, route, None)?;
            if answer.status != 503 {
                return Err(format!("node {node} answers {} at {route}", answer.status));
            }
        }
        Ok(())
    };
    for node in nodes {
        cluster.wait("a node without a quorum to say so", |it| serving(it, *node));
    }
    let (start, before) = (Instant::now(), progress());
    for node in nodes.iter().copied().cycle() {
        cluster.supervise();
        let login = cluster.login(node);
        assert!(login.is_err(), "node {node} accepts a login");
        for node in nodes {
            serving(cluster, *node).expect("no service");
        }
        assert_eq!(progress(), before, "writes were acknowledged");
        if start.elapsed() > REFUSAL {
            return;
        }
        thread::sleep(Duration::from_millis(500));
    }
}
