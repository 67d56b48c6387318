//! Detects that this node's disk hangs, and decides whether the node withdraws from the cluster.
//!
//! A node is *stalled* when a disk queue that replication waits for has completed nothing for a
//! heartbeat timeout, or when its write backlog has been too old for as long (`DiskPace::Stalled`).
//! It may be unable to store a new view, so it cannot hand its groups over. Instead it becomes
//! *silent*, and its peers elect without it. That only helps if their disks work, so it first waits
//! until a quorum of them has completed a synced *test write* to the file `disk.probe`, and reports
//! `has_synced`.

use std::collections::BTreeMap;

use biplane_journal::{Chunk, DiskCompletion, DiskOp, DiskPath, DiskRequest, GroupCommit, QueueId};
use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::DiskPace;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_vsr::{Config, Quorums};
use tracing::warn;

use super::LOG_TARGET;
use super::peers::{Peer, Peers};
use super::report::Condition;
use super::small_file::FileQueue;
use crate::{Halt, Output};

const TEST_WRITE_QUEUE: QueueId = FileQueue::DiskTestWrite.id();
/// The file of the test write. A sync with nothing to write might never reach the device.
const TEST_WRITE_FILE: &str = "disk.probe";
/// The test write covers a whole block, so that it succeeds even if that block is unreadable.
const TEST_WRITE_BYTES: usize = 4096;
/// The pause before a failed test write is repeated.
const RETRY_TICKS: u64 = ticks_from_millis(100);
/// A test write that took time `t` counts as passed only `t` after its completion, or after this
/// limit. When all disks hang and recover together, that gives the stalled node time to catch up
/// before its peers' results make it silent.
const GRACE_TICKS_MAX: u64 = ticks_from_secs(1);

/// The progress of one monitored disk queue.
#[derive(Clone, Copy, Debug, Default)]
struct Queue {
    outstanding: u64,
    /// The tick of the last completion, or of the request that ended an idle period.
    since: u64,
}

/// The test write by which this node shows a stalled peer that its own disk works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TestWrite {
    #[default]
    Idle,
    /// The write has been in flight since this tick.
    Running(u64),
    /// The write has failed, and may be repeated from this tick on.
    Failed(u64),
    /// The write has succeeded, and counts from this tick on.
    Done(u64),
}

#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    queues: BTreeMap<QueueId, Queue>,
    test_write: TestWrite,
    lost_file: Option<String>,
}

impl DiskHealth {
    #[inline]
    pub(super) fn lost_file(&self) -> Option<&str> {
        self.lost_file.as_deref()
    }

    /// Records that another program has deleted or replaced a data file. Returns the reason to
    /// halt, if the node has peers: they replace it, and its next start gets the data from them. A
    /// single node keeps running, so that it can serve what is left and show why it is not ready.
    pub(super) fn on_file_lost(&mut self, loss: String, has_peers: bool) -> Option<Halt> {
        let loss = self.lost_file.get_or_insert(loss);
        has_peers.then(|| Halt::FileLost(loss.clone()))
    }

    /// Records a disk request, if replication waits for its queue (`is_urgent`) or it is the test
    /// write.
    pub(super) fn on_request(&mut self, queue: QueueId, now: u64) {
        if MetadataPlane::is_urgent(queue)
            || GroupCommit::is_urgent(queue)
            || queue == TEST_WRITE_QUEUE
        {
            let queue = self.queues.entry(queue).or_default();
            if queue.outstanding == 0 {
                queue.since = now;
            }
            queue.outstanding += 1;
        }
    }

    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        if let Some(queue) = self.queues.get_mut(&done.queue) {
            queue.outstanding = queue.outstanding.saturating_sub(1);
            queue.since = now;
        }
        if let (TEST_WRITE_QUEUE, TestWrite::Running(since)) = (done.queue, self.test_write) {
            self.test_write = match done.result {
                Ok(_) => TestWrite::Done(now + (now - since).min(GRACE_TICKS_MAX)),
                Err(_) => TestWrite::Failed(now + RETRY_TICKS),
            };
        }
    }

    /// Sets `is_stalled`, `is_silent` and `has_synced` in this node's condition, and starts a test
    /// write if a peer is stalled.
    pub(super) fn update(
        &mut self,
        peers: &Peers,
        own: &mut Condition,
        pace: DiskPace,
        config: &Config,
        now: u64,
        out: &mut Vec<Output>,
    ) {
        let hangs = self.hangs(config.timers.heartbeat.into(), now);
        let is_stalled = hangs || pace == DiskPace::Stalled;
        let is_asked = !peers.with_condition(|peer| peer.is_stalled).is_empty();
        let healthy =
            peers.with_condition(|peer| peer.is_member && peer.has_synced && !peer.is_stalled);
        // Apache Iggy peers make no test writes, so their disks are assumed to work.
        let voters = healthy.union(peers.matching(Peer::is_older)).len();
        let is_silent = is_stalled && voters >= Quorums::new(config.replica_count).view_change;
        if is_silent && !own.is_silent {
            warn!(
                target: LOG_TARGET,
                "the disk hangs or fails; the node takes no part until it has caught up"
            );
        }
        // `has_synced` turns true only while this node's write backlog is within its bounds too. It
        // then stays true for as long as the test write counts.
        own.has_synced =
            self.test_write(is_asked, now, out) && (pace == DiskPace::KeepsUp || own.has_synced);
        (own.is_stalled, own.is_silent) = (is_stalled, is_silent);
    }

    /// Whether a monitored queue has requests, and has completed none for `timeout` ticks.
    fn hangs(&self, timeout: u64, now: u64) -> bool {
        let mut queues = self.queues.values();
        queues.any(|it| it.outstanding > 0 && now - it.since >= timeout)
    }

    /// Runs one test write for each period in which it is wanted. Returns whether it counts as
    /// passed.
    fn test_write(&mut self, is_wanted: bool, now: u64, out: &mut Vec<Output>) -> bool {
        match self.test_write {
            TestWrite::Idle if is_wanted => {
                self.test_write = TestWrite::Running(now);
                self.on_request(TEST_WRITE_QUEUE, now);
                let op = DiskOp::Write {
                    path: DiskPath::new(TEST_WRITE_FILE).expect("a legal name"),
                    offset: 0,
                    data: vec![Chunk::from(now.to_le_bytes().repeat(TEST_WRITE_BYTES / 8))],
                    sync: true,
                };
                out.push(Output::Disk(DiskRequest {
                    queue: TEST_WRITE_QUEUE,
                    token: 0,
                    op,
                }));
            }
            TestWrite::Failed(retry_at) if now >= retry_at => self.test_write = TestWrite::Idle,
            TestWrite::Done(_) if !is_wanted => self.test_write = TestWrite::Idle,
            _ => {}
        }
        matches!(self.test_write, TestWrite::Done(from) if now >= from)
    }

    pub(super) fn check_invariants(&self, own: Condition) {
        assert!(
            own.is_stalled || !own.is_silent,
            "only a stalled node falls silent"
        );
        // In the assertion's text, "probe" means the test write.
        let test_writes = self.queues.get(&TEST_WRITE_QUEUE);
        assert_eq!(
            test_writes.map_or(0, |queue| queue.outstanding),
            u64::from(matches!(self.test_write, TestWrite::Running(_))),
            "a running probe is one write"
        );
    }
}
