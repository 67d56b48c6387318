//! Tracks one group's records in the node's tail log.
//!
//! `Traffic` decides whether the group is *quiet*: it writes so little that it may use the tail
//! log. `TailRecords` tells the log when a record is *covered*: a sync round has made the group's
//! own files durable, so the record may be removed. The `deferral` module has an example.

use std::collections::VecDeque;

use biplane_vsr::mutated;
use biplane_wire::{Message, Op, PrepareHeader, prefetch};

use super::sync::Syncer;
use crate::format::checkpoint::OpViews;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::shared_files::tail_log::Intake;

/// A partition that applies more bytes than this within a flush delay bypasses the tail log: it has
/// enough data to justify writing its own segment.
const QUIET_BYTES_MAX: usize = 16 << 10;

/// Measures how many bytes a group applies.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// The bytes applied in the current window, which lasts one flush delay and ends at `ends_at`.
    bytes: usize,
    ends_at: u64,
    /// The tick until which the group counts as too busy for the tail log.
    busy_until: u64,
    /// The end of the sync delay (the time within which writes must be synced) in which the tail
    /// log last counted the group as a quiet partition.
    counted_until: u64,
}

impl Traffic {
    /// Counts the op that is applied next, and returns whether the tail log would accept it.
    pub(crate) fn count_op(&mut self, bytes: usize, cx: &mut Context) -> bool {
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
            cx.files.tail_log.count_quiet_partition();
        }
        cx.files.tail_log.intake() == Intake::Open
    }
}

/// An op, and the serial number of its record.
#[derive(Debug, Clone, Copy)]
struct Recorded {
    op: Op,
    serial: u64,
}

/// The records up to `serial` are covered once the sync round `round` has succeeded.
#[derive(Debug)]
struct Cover {
    serial: u64,
    round: u64,
}

/// The records of one group that are not covered yet.
#[derive(Debug, Default)]
pub(crate) struct TailRecords {
    /// The last record of the current deferral.
    newest: Option<Recorded>,
    /// The record of that deferral that `sync_through` last waited for. `biplane backup` asks for
    /// such syncs.
    awaited: Option<Recorded>,
    covers: VecDeque<Cover>,
}

impl TailRecords {
    /// Whether the tail log needs to keep no record of the group.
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
            .tail_log
            .append(prepare.clone(), revision, views, cx.now);
        self.on_record(prepare.header::<PrepareHeader>().op(), serial);
    }

    pub(super) fn on_record(&mut self, op: Op, serial: u64) {
        self.newest = Some(Recorded { op, serial });
    }

    /// Returns whether the records of the current deferral are synced up to `op`. If not, asks the
    /// tail log to sync now.
    pub(super) fn sync_through(&mut self, op: Op, cx: &mut Context) -> bool {
        // Keep waiting for the same record, or a steady stream of new ones would never let this
        // succeed.
        self.awaited = self
            .awaited
            .filter(|record| record.op >= op)
            .or(self.newest);
        self.awaited
            .is_some_and(|record| cx.files.tail_log.sync_through(record.serial))
    }

    /// Whether the tail log has synced all records of the current deferral.
    pub(super) fn is_synced(&self, cx: &Context) -> bool {
        self.newest
            .is_some_and(|record| cx.files.tail_log.has_synced(record.serial))
    }

    /// Schedules the sync round that covers the records, now that the group's files have the
    /// deferred ops.
    pub(super) fn end_deferral(&mut self, syncer: &mut Syncer, part: &Partition, cx: &Context) {
        self.awaited = None;
        let Some(Recorded { serial, .. }) = self.newest.take() else {
            return;
        };
        // Sync at once if the node is stopping or frozen, or if the tail log cannot be relied on.
        let round = if cx.is_closed_to_writes || cx.files.tail_log.intake() == Intake::Failed {
            syncer.request_round_now(cx)
        } else {
            syncer.schedule_round(part, cx)
        };
        // This entry includes all earlier records, so it replaces those that complete no sooner.
        self.covers.retain(|earlier| earlier.round < round);
        self.covers.push_back(Cover { serial, round });
    }

    /// Tells the tail log which records the completed sync rounds have covered.
    pub(super) fn cover_synced(&mut self, syncer: &Syncer, part: &Partition, cx: &mut Context) {
        // The mutation `RecordGoesUnsynced` removes a record before the files are synced.
        while let Some(cover) = self.covers.front()
            && (syncer.has_completed(cover.round) || mutated!(RecordGoesUnsynced))
        {
            cx.files.tail_log.cover(part.incarnation(), cover.serial);
            self.covers.pop_front();
        }
    }

    /// Covers all records at once, because the partition is deleted.
    pub(crate) fn close(&mut self, part: &Partition, cx: &mut Context) {
        let Self { newest, covers, .. } = std::mem::take(self);
        let newest_serial = newest.map(|record| record.serial);
        if let Some(serial) = newest_serial.or(covers.back().map(|cover| cover.serial)) {
            cx.files.tail_log.cover(part.incarnation(), serial);
        }
    }

    pub(crate) fn prefetch(&self) {
        prefetch::optional(self.covers.front());
    }
}
