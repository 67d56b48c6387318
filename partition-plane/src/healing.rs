//! Finding damage in the files of a running group, and repairing it from any good copy.
//!
//! ```text
//!   start, poll, peer ──► suspect ──┐                   ┌─► memory ─┐
//!                                   ├─► inspect ─► hole ┼─► a peer ─┼─► written in place
//!   scrub ──────────────────────────┘                   └─► a gap ──┘
//! ```
//!
//! None of this touches the log, the views or the transfer stage: a damaged replica goes on
//! acknowledging, voting and leading, and refuses only the polls that begin in a hole.

mod estimate;
mod fetch;
mod inspect;
mod lookup;
mod mend;
mod serve;
mod spot;

use std::collections::BTreeMap;

use biplane_journal::DiskCompletion;
use biplane_vsr::Unready;
use biplane_wire::marks::Mark;
use biplane_wire::{ReplicaFrame, ReplicaId};

use self::inspect::Inspector;
pub(crate) use self::inspect::{Scrubbed, Turn};
use self::mend::Mender;
use self::serve::Server;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::storage::Storage;

/// What the other machines of the group allow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Standing {
    /// See [`crate::format::range_request::lineage`].
    pub(crate) lineage: u16,
    /// A purge, an install or a restart takes the files.
    pub(crate) is_locked: bool,
    /// The messages here are not the group's, or are about to be purged.
    pub(crate) is_foreign: bool,
    /// A state transfer is being pulled, which a request to an older peer would end.
    pub(crate) is_pulling: bool,
    /// The replica works in a view, and has compared its messages with the group's.
    pub(crate) is_in_step: bool,
}

/// The machines of one group that has, had or serves damage, or is being scrubbed.
#[derive(Default)]
pub(crate) struct Healing {
    inspector: Inspector,
    mender: Mender,
    server: Server,
    /// The last request of each peer, while held messages are being written. Told that they are not
    /// here, the peer might give them up.
    postponed: BTreeMap<ReplicaId, ReplicaFrame>,
    /// An operator accepts the loss of what cannot be repaired.
    is_accepting: bool,
}

impl Healing {
    /// Verifies all segments, and replaces with gaps what no replica has.
    pub(crate) fn accepting(part: &mut Partition) -> Self {
        let starts: Vec<u64> = part.stored_segments().map(|it| it.start).collect();
        part.faults.unchecked.extend(starts);
        Self {
            is_accepting: true,
            ..Self::default()
        }
    }

    /// Whether a group needs these machines.
    pub(crate) fn is_needed(part: &Partition) -> bool {
        part.faults.is_damaged() || !part.faults.unchecked.is_empty()
    }

    /// Whether they can be dropped.
    pub(crate) fn is_idle(&self, part: &Partition) -> bool {
        !Self::is_needed(part)
            && self.inspector.is_idle()
            && self.mender.is_idle()
            && self.server.is_idle()
            && self.postponed.is_empty()
    }

    pub(crate) fn wake(&self, part: &Partition) -> u64 {
        match part.faults.suspects.is_empty() && part.faults.unchecked.is_empty() {
            true if self.inspector.has_result() => 0,
            true if part.faults.is_damaged() => self.mender.wake(),
            true => NEVER,
            false => 0,
        }
    }

    pub(crate) fn unready(&self, part: &Partition) -> Option<Unready> {
        let is_hopeless = self.mender.is_hopeless() && !part.faults.holes.is_empty();
        match is_hopeless && !self.is_accepting {
            true => Some(Unready::DamageUnrepaired),
            false => part.faults.is_damaged().then_some(Unready::Damaged),
        }
    }

    /// Does what is due, after every step of the group.
    pub(crate) fn advance(
        &mut self,
        standing: Standing,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) {
        for (from, request) in std::mem::take(&mut self.postponed) {
            self.on_frame((from, &request), standing, part, storage, cx);
        }
        if standing.is_locked {
            self.inspector.abandon();
            return self.mender.abandon();
        }
        if self.inspector.advance(part, storage, cx) {
            self.mender.start_over();
        }
        self.mender.advance(standing, self.is_accepting, part, cx);
        self.is_accepting &= Self::is_needed(part);
    }

    /// One read of the scrub.
    pub(crate) fn scrub(&mut self, turn: Turn, part: &mut Partition, cx: &mut Context) -> Scrubbed {
        self.inspector.scrub(turn, part, cx)
    }

    /// A completion; `false` when it is another machine's.
    pub(crate) fn on_disk(
        &mut self,
        done: &DiskCompletion,
        standing: Standing,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        if standing.is_locked {
            self.mender.abandon();
        }
        self.inspector.on_written(done, part);
        let written = self.mender.on_disk(done, part, cx);
        if let Some(Some(segment)) = written {
            // It may have read the bytes as they were before.
            self.inspector.forget(segment);
        }
        written.is_some()
            || self.inspector.on_read(done, cx)
            || self.server.on_read(done, standing, part, cx)
    }

    /// Whether a frame is for [`Self::on_frame`].
    pub(crate) fn owns(frame: &ReplicaFrame) -> bool {
        Mark::of(frame.message().header_bytes()) == Some(Mark::Heal)
    }

    pub(crate) fn on_frame(
        &mut self,
        (from, frame): (ReplicaId, &ReplicaFrame),
        standing: Standing,
        part: &mut Partition,
        storage: &Storage,
        cx: &mut Context,
    ) {
        match frame {
            ReplicaFrame::RequestStateTransfer(_) | ReplicaFrame::RequestStateChunk(_)
                if storage.held.awaits_flush(part) && !storage.is_failing(part, cx) =>
            {
                self.postponed.insert(from, frame.clone());
            }
            ReplicaFrame::RequestStateTransfer(it) => {
                serve::describe((from, it.header().nonce()), standing, part, cx);
            }
            ReplicaFrame::RequestStateChunk(it) => {
                self.server.serve(from, it.header(), standing, part, cx);
            }
            _ if standing.is_locked => {}
            _ => self.mender.on_answer(from, frame, part, cx),
        }
    }
}
