//! Segment repair: finds damage in the files of a running replica, and overwrites it from any good
//! copy. That keeps a few bad bytes from costing a whole state transfer. A segment with a sign of
//! damage is a *suspect*, and a verified bad range is a *hole*.
//!
//! ```text
//!   startup, poll, peer ─► suspect ─┐                  ┌─► memory ────┐
//!                                   ├─► verify ─► hole ┼─► a peer ────┼─► written in place
//!   scrub ──────────────────────────┘                  └─► gap batch ─┘
//! ```
//!
//! None of this touches the log, the views or the state transfer. A damaged replica keeps
//! acknowledging, voting and leading, and rejects only the polls that begin in a hole.
//!
//! The `Verifier` reads segments to find holes, the `Repairer` fills the holes, and the `Server`
//! answers the requests of damaged peers.

mod estimate;
mod fetch;
mod lookup;
mod range_check;
mod repairer;
mod serve;
mod space;
mod verifier;

use std::collections::BTreeMap;

use biplane_journal::DiskCompletion;
use biplane_vsr::Unready;
use biplane_wire::marks::Mark;
use biplane_wire::{ReplicaFrame, ReplicaId};

use self::repairer::Repairer;
use self::serve::Server;
use self::verifier::Verifier;
pub(crate) use self::verifier::{ScrubMode, ScrubStep};
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::storage::Storage;

/// The state of the group's other state machines, as far as it restricts segment repair.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RepairConditions {
    /// Identifies the partition's incarnation and purge generation. A peer's request must match it.
    pub(crate) generation_tag: u16,
    /// Whether a purge, an install or a restart is changing the files.
    pub(crate) is_locked: bool,
    /// Whether the local messages differ from the group's, or are about to be purged.
    pub(crate) has_obsolete_messages: bool,
    /// Whether a state transfer is being pulled. A repair request to an Apache Iggy peer would end
    /// it.
    pub(crate) is_pulling: bool,
    /// Whether the replica is in status Normal, and has compared its messages with the group's.
    pub(crate) is_up_to_date: bool,
}

/// The segment repair state machines of one partition. They exist only while it has damage, serves
/// a damaged peer, or is being scrubbed.
#[derive(Default)]
pub(crate) struct SegmentRepair {
    verifier: Verifier,
    repairer: Repairer,
    server: Server,
    /// The last request of each peer, which waits while the messages of deferred ops are being
    /// flushed. If the peer were told that the messages are not here, it might treat them as lost.
    postponed: BTreeMap<ReplicaId, ReplicaFrame>,
    /// Whether an operator has accepted the loss of what cannot be repaired.
    accepts_loss: bool,
}

impl SegmentRepair {
    /// Starts a repair that verifies all segments, and replaces with gap batches what no replica
    /// can supply.
    pub(crate) fn accepting_loss(part: &mut Partition) -> Self {
        let starts: Vec<u64> = part.stored_segments().map(|it| it.start).collect();
        part.faults.to_verify.extend(starts);
        Self {
            accepts_loss: true,
            ..Self::default()
        }
    }

    /// Whether a partition needs these state machines.
    pub(crate) fn is_needed(part: &Partition) -> bool {
        part.faults.is_damaged() || !part.faults.to_verify.is_empty()
    }

    /// Whether the state machines have no work, and can be dropped.
    pub(crate) fn is_idle(&self, part: &Partition) -> bool {
        !Self::is_needed(part)
            && self.verifier.is_idle()
            && self.repairer.is_idle()
            && self.server.is_idle()
            && self.postponed.is_empty()
    }

    /// Returns the next tick at which these state machines must run: 0 for at once, or `NEVER`.
    pub(crate) fn wake(&self, part: &Partition) -> u64 {
        if part.faults.suspects.is_empty() && part.faults.to_verify.is_empty() {
            if self.verifier.has_result() {
                0
            } else if part.faults.is_damaged() {
                self.repairer.wake()
            } else {
                NEVER
            }
        } else {
            0
        }
    }

    /// Returns why damage makes the replica not ready, if it does.
    pub(crate) fn unready(&self, part: &Partition) -> Option<Unready> {
        let is_exhausted = self.repairer.is_exhausted() && !part.faults.holes.is_empty();
        if is_exhausted && !self.accepts_loss {
            Some(Unready::DamageUnrepaired)
        } else {
            part.faults.is_damaged().then_some(Unready::Damaged)
        }
    }

    /// Does the work that is due. The group calls this after every step.
    pub(crate) fn advance(
        &mut self,
        conditions: RepairConditions,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) {
        for (from, request) in std::mem::take(&mut self.postponed) {
            self.on_frame((from, &request), conditions, part, storage, cx);
        }
        if conditions.is_locked {
            self.verifier.abandon();
            return self.repairer.stop();
        }
        // New damage restarts the repairer's attempts.
        if self.verifier.advance(part, storage, cx) {
            self.repairer.start_over();
        }
        self.repairer
            .advance(conditions, self.accepts_loss, part, cx);
        self.accepts_loss &= Self::is_needed(part);
    }

    /// Starts the scrub's next read of this partition.
    pub(crate) fn scrub(
        &mut self,
        mode: ScrubMode,
        part: &mut Partition,
        cx: &mut Context,
    ) -> ScrubStep {
        self.verifier.scrub(mode, part, cx)
    }

    /// Handles a disk completion. Returns `false` if it belongs to another state machine.
    pub(crate) fn on_disk(
        &mut self,
        done: &DiskCompletion,
        conditions: RepairConditions,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        if conditions.is_locked {
            self.repairer.stop();
        }
        // The verifier's only writes are the index files that it rebuilds.
        self.verifier.on_written(done, part);
        let written = self.repairer.on_disk(done, part, cx);
        if let Some(Some(segment)) = written {
            // A verification in progress may have read the bytes from before the repair.
            self.verifier.forget(segment);
        }
        written.is_some()
            || self.verifier.on_read(done, cx)
            || self.server.on_read(done, conditions, part, cx)
    }

    /// Whether a frame is for [`Self::on_frame`]: a state transfer frame whose nonce mark is
    /// `Mark::Heal`, which stands for segment repair.
    pub(crate) fn owns(frame: &ReplicaFrame) -> bool {
        Mark::of(frame.message().header_bytes()) == Some(Mark::Heal)
    }

    /// Handles a peer's repair request, or its answer to a request from this replica.
    pub(crate) fn on_frame(
        &mut self,
        (from, frame): (ReplicaId, &ReplicaFrame),
        conditions: RepairConditions,
        part: &mut Partition,
        storage: &Storage,
        cx: &mut Context,
    ) {
        match frame {
            ReplicaFrame::RequestStateTransfer(_) | ReplicaFrame::RequestStateChunk(_)
                if storage.deferred.awaits_flush(part) && !storage.is_failing(part, cx) =>
            {
                self.postponed.insert(from, frame.clone());
            }
            ReplicaFrame::RequestStateTransfer(it) => {
                // The answer is a transfer manifest that lists the requested segment.
                serve::send_manifest((from, it.header().nonce()), conditions, part, cx);
            }
            ReplicaFrame::RequestStateChunk(it) => {
                self.server.serve(from, it.header(), conditions, part, cx);
            }
            _ if conditions.is_locked => {}
            _ => self.repairer.on_answer(from, frame, part, cx),
        }
    }
}
