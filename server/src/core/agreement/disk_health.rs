//! Noticing a queue that hangs, and proving that the own disk works.
//!
//! A node is *stalled* when a queue that replication waits for has completed nothing for a
//! heartbeat timeout, or when its disk has been behind for as long. It may be unable to record a
//! view, so it cannot hand over: it falls *silent*, and its peers elect without it. It does so only
//! once a quorum of them has proved its own disks with a synced write.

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
use crate::core::Output;

const PROBE_QUEUE: QueueId = FileQueue::Probe.id();
/// It is written, because a sync with nothing to write may never reach the device.
const PROBE_FILE: &str = "disk.probe";
const RETRY_TICKS: u64 = ticks_from_millis(100);
/// A probe that has waited counts so much later again, up to these ticks: when all disks come back
/// together, the stalled node needs a moment to catch up.
const GRACE_TICKS_MAX: u64 = ticks_from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
struct Queue {
    outstanding: u64,
    /// The tick of the last completion, or of the request that ended an idle time.
    since: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Probe {
    #[default]
    Idle,
    /// Since this tick.
    Running(u64),
    /// It is tried again from this tick on.
    Failed(u64),
    /// It counts from this tick on.
    Done(u64),
}

#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    queues: BTreeMap<QueueId, Queue>,
    probe: Probe,
}

impl DiskHealth {
    pub(super) fn on_request(&mut self, queue: QueueId, now: u64) {
        if MetadataPlane::is_urgent(queue) || GroupCommit::is_urgent(queue) || queue == PROBE_QUEUE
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
            (queue.outstanding, queue.since) = (queue.outstanding.saturating_sub(1), now);
        }
        if let (PROBE_QUEUE, Probe::Running(since)) = (done.queue, self.probe) {
            self.probe = match done.result {
                Ok(_) => Probe::Done(now + (now - since).min(GRACE_TICKS_MAX)),
                Err(_) => Probe::Failed(now + RETRY_TICKS),
            };
        }
    }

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
        let voters = healthy.union(peers.matching(Peer::is_older)).len();
        let is_silent = is_stalled && voters >= Quorums::new(config.replica_count).view_change;
        if is_silent && !own.is_silent {
            warn!(
                target: LOG_TARGET,
                "the disk hangs or fails; the node takes no part until it has caught up"
            );
        }
        own.has_synced =
            self.probe(is_asked, now, out) && (pace == DiskPace::KeepsUp || own.has_synced);
        (own.is_stalled, own.is_silent) = (is_stalled, is_silent);
    }

    fn hangs(&self, timeout: u64, now: u64) -> bool {
        let mut queues = self.queues.values();
        queues.any(|it| it.outstanding > 0 && now - it.since >= timeout)
    }

    /// Syncs once while a peer is stalled; whether that has completed.
    fn probe(&mut self, is_wanted: bool, now: u64, out: &mut Vec<Output>) -> bool {
        match self.probe {
            Probe::Idle if is_wanted => {
                self.probe = Probe::Running(now);
                self.on_request(PROBE_QUEUE, now);
                let op = DiskOp::Write {
                    path: DiskPath::new(PROBE_FILE).expect("a legal name"),
                    offset: 0,
                    data: vec![Chunk::from(now.to_le_bytes().to_vec())],
                    sync: true,
                };
                out.push(Output::Disk(DiskRequest {
                    queue: PROBE_QUEUE,
                    token: 0,
                    op,
                }));
            }
            Probe::Failed(retry_at) if now >= retry_at => self.probe = Probe::Idle,
            Probe::Done(_) if !is_wanted => self.probe = Probe::Idle,
            _ => {}
        }
        matches!(self.probe, Probe::Done(from) if now >= from)
    }

    pub(super) fn check_invariants(&self, own: Condition) {
        assert!(
            own.is_stalled || !own.is_silent,
            "only a stalled node falls silent"
        );
        let probes = self.queues.get(&PROBE_QUEUE);
        assert_eq!(
            probes.map_or(0, |queue| queue.outstanding),
            u64::from(matches!(self.probe, Probe::Running(_))),
            "a running probe is one write"
        );
    }
}
