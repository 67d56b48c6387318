//! Noticing a disk that hangs.
//!
//! A node is *stalled* when a queue that replication waits for has completed nothing for a
//! heartbeat timeout. It cannot record a view, so it cannot hand over: it falls *silent*, and its
//! peers elect without it. It does so only once a quorum of them has proved its own disks with a
//! sync. When all disks hang, sends from memory go on.

use std::collections::BTreeMap;

use biplane_journal::{DiskOp, DiskPath, DiskRequest, GroupCommit, QueueId};
use biplane_metadata_plane::MetadataPlane;

use crate::core::Output;

pub(super) const PROBE_QUEUE: QueueId = QueueId(1 << 60 | 1);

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
    Running,
    Done,
}

#[derive(Debug, Default)]
pub(super) struct Syncs {
    queues: BTreeMap<QueueId, Queue>,
    probe: Probe,
}

impl Syncs {
    pub(super) fn note_request(&mut self, queue: QueueId, now: u64) {
        if MetadataPlane::is_urgent(queue) || GroupCommit::is_urgent(queue) || queue == PROBE_QUEUE
        {
            let queue = self.queues.entry(queue).or_default();
            if queue.outstanding == 0 {
                queue.since = now;
            }
            queue.outstanding += 1;
        }
    }

    pub(super) fn note_completion(&mut self, queue: QueueId, now: u64) {
        if let Some(queue) = self.queues.get_mut(&queue) {
            (queue.outstanding, queue.since) = (queue.outstanding.saturating_sub(1), now);
        }
        if queue == PROBE_QUEUE {
            self.probe = Probe::Done;
        }
    }

    pub(super) fn is_stalled(&self, timeout: u64, now: u64) -> bool {
        let mut queues = self.queues.values();
        queues.any(|it| it.outstanding > 0 && now - it.since >= timeout)
    }

    /// Syncs once while a peer is stalled; whether that has completed.
    pub(super) fn prove(&mut self, is_wanted: bool, now: u64, out: &mut Vec<Output>) -> bool {
        match self.probe {
            Probe::Idle if is_wanted => {
                self.probe = Probe::Running;
                self.note_request(PROBE_QUEUE, now);
                let path = DiskPath::new("metadata").expect("letters");
                let op = DiskOp::SyncDir { path };
                out.push(Output::Disk(DiskRequest {
                    queue: PROBE_QUEUE,
                    token: 0,
                    op,
                }));
            }
            Probe::Done if !is_wanted => self.probe = Probe::Idle,
            _ => {}
        }
        self.probe == Probe::Done
    }
}
