//! The records of one group in the node's tail log: whether the group is quiet enough for them,
//! and when its own files cover them.

use std::collections::VecDeque;

use biplane_vsr::mutated;
use biplane_wire::{Message, Op, PrepareHeader};

use super::sync::Syncer;
use crate::format::checkpoint::OpViews;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::tail::Intake;

/// A partition that applies more within a flush delay fills a flush of its own.
const QUIET_BYTES_MAX: usize = 16 << 10;

/// How much a group applies.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Bytes in the flush delay that ends at a tick.
    bytes: usize,
    ends_at: u64,
    busy_until: u64,
    /// The end of the sync delay in which the log has last heard of the group.
    counted_until: u64,
}

impl Traffic {
    /// Counts the op that is applied next; whether the tail log would take it.
    pub(crate) fn note(&mut self, bytes: usize, cx: &mut Context) -> bool {
        if cx.now >= self.ends_at {
            self.bytes = 0;
            self.ends_at = cx.now.saturating_add(cx.limits.flush_delay_ticks);
        }
        self.bytes += bytes;
        if self.bytes > QUIET_BYTES_MAX {
            self.busy_until = self.ends_at.saturating_add(cx.limits.flush_delay_ticks);
        }
        if cx.now < self.busy_until {
            return false;
        }
        if cx.now >= self.counted_until {
            self.counted_until = (cx.now + 1).next_multiple_of(cx.options.sync_delay_ticks.max(1));
            cx.files.tail.note_quiet_partition();
        }
        cx.files.tail.intake() == Intake::Open
    }
}

#[derive(Debug, Clone, Copy)]
struct Recorded {
    op: Op,
    serial: u64,
}

/// The records up to a serial go when a sync round has closed.
#[derive(Debug)]
struct Cover {
    serial: u64,
    round: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The last record of the present hold.
    newest: Option<Recorded>,
    /// The record of that hold whose sync a backup has last asked for.
    awaited: Option<Recorded>,
    covers: VecDeque<Cover>,
}

impl Recorder {
    /// Whether the log needs to keep no record of the group.
    pub(crate) fn is_empty(&self) -> bool {
        self.newest.is_none() && self.covers.is_empty()
    }

    pub(super) fn append(
        &mut self,
        prepare: &Message,
        views: OpViews,
        part: &Partition,
        cx: &mut Context,
    ) {
        let revision = part.spec.created_revision;
        let serial = cx
            .files
            .tail
            .append(prepare.clone(), revision, views, cx.now);
        self.note_record(prepare.header::<PrepareHeader>().op(), serial);
    }

    pub(super) fn note_record(&mut self, op: Op, serial: u64) {
        self.newest = Some(Recorded { op, serial });
    }

    /// Whether the records of the present hold are synced up to `op`. If not, that is hastened.
    pub(super) fn sync_through(&mut self, op: Op, cx: &mut Context) -> bool {
        self.awaited = self
            .awaited
            .filter(|record| record.op >= op)
            .or(self.newest);
        self.awaited
            .is_some_and(|record| cx.files.tail.sync_through(record.serial))
    }

    /// Whether the log has synced all records of the present hold.
    pub(super) fn is_synced(&self, cx: &Context) -> bool {
        self.newest
            .is_some_and(|record| cx.files.tail.has_synced(record.serial))
    }

    /// The group's files have the held ops, so their next sync round covers the records.
    pub(super) fn end_hold(&mut self, syncer: &mut Syncer, part: &Partition, cx: &Context) {
        self.awaited = None;
        let Some(Recorded { serial, .. }) = self.newest.take() else {
            return;
        };
        let round = match cx.is_closed || cx.files.tail.intake() == Intake::Failed {
            true => syncer.ask_for_round(cx),
            false => syncer.schedule_round(part, cx),
        };
        self.covers.retain(|earlier| earlier.round < round);
        self.covers.push_back(Cover { serial, round });
    }

    pub(super) fn follow_rounds(&mut self, syncer: &Syncer, part: &Partition, cx: &mut Context) {
        while let Some(cover) = self.covers.front()
            && (syncer.has_closed(cover.round) || mutated!(RecordGoesUnsynced))
        {
            cx.files.tail.cover(part.incarnation(), cover.serial);
            self.covers.pop_front();
        }
    }

    /// The partition is deleted.
    pub(crate) fn close(&mut self, part: &Partition, cx: &mut Context) {
        let Self { newest, covers, .. } = std::mem::take(self);
        let of_hold = newest.map(|record| record.serial);
        if let Some(serial) = of_hold.or(covers.back().map(|cover| cover.serial)) {
            cx.files.tail.cover(part.incarnation(), serial);
        }
    }
}
