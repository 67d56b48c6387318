//! What a replica reports to `biplane backup`: its view, the range of its committed messages, and
//! whether they are synced. The tool needs that to copy a consistent state from a running cluster.

use std::ops::Range;

use biplane_wire::{Op, View};

use super::Group;
use crate::format::consumer_offsets::ConsumerKey;
use crate::node::context::Context;

/// The view and the content of a replica, as
/// [`PartitionPlane::standing`](crate::PartitionPlane::standing) reports them to the backup tool.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    /// The replica's view. It has taken part in no later one.
    pub view: View,
    /// The partition's content. Only a primary that has all messages of its applied ops reports it.
    pub extent: Option<Extent>,
}

/// The committed content of a partition at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Extent {
    /// The highest op of the log. An earlier primary may have acknowledged ops up to here.
    pub head: Op,
    /// The highest op whose effect the other fields include.
    pub applied: Op,
    /// The offset of the oldest message that is retained.
    pub first: u64,
    /// The offset after the last message.
    pub end: u64,
    /// Offsets that were skipped after a possible loss. No batch has them.
    pub skips: Vec<Range<u64>>,
    /// Offsets of the messages that are damaged on this replica.
    pub holes: Vec<Range<u64>>,
    /// Consumer offsets, ascending by key.
    pub offsets: Vec<(ConsumerKey, u64)>,
}

/// The answer of [`PartitionPlane::sync_through`](crate::PartitionPlane::sync_through).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncProgress {
    /// The replica has yet to apply, write or sync the op.
    Pending,
    /// The op is in synced files of this replica, or in the prepare logs of a quorum.
    Synced,
    /// The disk is stalled, or refuses the writes or syncs.
    Failing,
}

impl Group {
    /// Whether the replica has all messages of its applied ops, in this purge generation.
    fn has_all_messages(&self, generation: u64) -> bool {
        !self.has_unreliable_data()
            && !self.may_lack_messages()
            && self.purge.applied() == generation
            && !self.purge.is_running()
    }

    /// Syncs the files up to `op` and the offset `end`, and reports the progress. Only a replica
    /// that is still in `view` reports `Synced`, so that every later election finds the op in its
    /// files.
    pub(crate) fn sync_through(
        &mut self,
        generation: u64,
        (view, op, end): (View, Op, u64),
        cx: &mut Context,
    ) -> SyncProgress {
        // With a prepare log an op commits only once a quorum has synced it.
        if self.part.state.has_prepare_log() {
            return SyncProgress::Synced;
        }
        let replica = &self.part.replica;
        let has_applied = self.has_all_messages(generation)
            && replica.is_normal()
            && replica.view() == view
            && replica.commit_min() >= op
            && self.part.state.committed_next >= end;
        if has_applied {
            if self.storage.sync_through(op, end, &self.part, cx) {
                return SyncProgress::Synced;
            }
            self.settle(cx);
        }
        if self.storage.is_failing(&self.part, cx) {
            SyncProgress::Failing
        } else {
            SyncProgress::Pending
        }
    }

    /// Returns the status for the backup tool, or `None` if the replica is amnesic and may have
    /// forgotten a view.
    pub(crate) fn export_status(&self, generation: u64, cx: &Context) -> Option<Standing> {
        let part = &self.part;
        let is_complete = part.replica.is_primary()
            && self.has_all_messages(generation)
            && part.faults.lost_consumer_offsets.is_empty();
        let segments = &part.segments;
        // A single node acknowledges and serves only what it has written.
        let end = if cx.has_peers() {
            part.state.committed_next
        } else {
            segments.next_offset()
        };
        let first = segments.first_offset().unwrap_or(segments.next_offset());
        self.membership.is_member().then(|| Standing {
            view: part.replica.view(),
            extent: is_complete.then(|| Extent {
                head: part.replica.op_head(),
                applied: part.replica.commit_min(),
                first: first.min(end),
                end,
                skips: part.gaps().collect(),
                holes: Vec::from_iter(part.faults.holes.iter().map(|hole| hole.offsets.clone())),
                offsets: part.state.offsets.committed_all(),
            }),
        })
    }
}
