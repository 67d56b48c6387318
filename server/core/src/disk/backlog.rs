//! Tracks the node's write backlog: data that it has acknowledged and not yet synced.
//!
//! All shards share one disk, so the [`DiskRule`], which decides whether that disk keeps up, runs
//! here on their combined backlog. This module also limits how many partitions may defer their
//! flushes, and keeps the figures that operators see.
//!
//! The rule has two results. The *pace* says whether the disk keeps up. The *grant* is the number
//! of bytes that the node may acknowledge ahead of its disk in one tick.

use biplane_journal::{DiskCompletion, DiskError, DiskErrorKind, DiskVerb};
use biplane_partition_plane::{Arrears, DiskGrant, DiskPace, DiskRule};
use biplane_vsr::constants::TICK_MICROS;
use serde::Serialize;

use super::sync_rate::{SyncRate, SyncTotals};

/// The syncs that a stopping node needs for a partition with deferred ops: its segment, the file of
/// a consumer offset and that file's folder, the file of its checkpoints, and `segments.end`.
const SYNCS_PER_DEFERRAL: u64 = 5;
/// This many partitions may defer their flushes, however slow the disk is.
const DEFERRALS_MIN: usize = 16;

/// The write backlog as it is reported to operators.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct DiskReport {
    /// The age of the oldest data that is not written yet.
    pub unwritten_micros: u64,
    /// The age of the oldest data that is not synced yet.
    pub unsynced_micros: u64,
    pub unsynced_bytes: u64,
    /// The total time for which the node has withheld acknowledgements since it started.
    pub behind_micros: u64,
}

/// The node's write backlog, and the disk rule's latest decision about it.
#[derive(Debug)]
pub(crate) struct Backlog {
    rule: DiskRule,
    /// The estimate of how many files the disk can sync in a second.
    sync_rate: SyncRate,
    unsynced: Arrears,
    pace: DiskPace,
    /// The ticks in which the disk did not keep up, or the rule's grant was empty.
    behind_ticks: u64,
    /// The last write or sync that failed, and how many ticks ago.
    failure: Option<(DiskError, u64)>,
}

impl Backlog {
    pub(crate) fn new(rule: DiskRule) -> Self {
        Self {
            rule,
            sync_rate: SyncRate::default(),
            unsynced: Arrears::default(),
            pace: DiskPace::KeepsUp,
            behind_ticks: 0,
            failure: None,
        }
    }

    pub(crate) fn pace(&self) -> DiskPace {
        self.pace
    }

    pub(crate) fn grant(&self) -> DiskGrant {
        self.rule.grant()
    }

    /// Takes the driver's running totals of its syncs, from which the sync rate is estimated.
    pub(crate) fn set_sync_totals(&mut self, totals: SyncTotals) {
        self.sync_rate.set_totals(totals);
    }

    /// Returns how many partitions may defer their flushes: as many as the node can sync in half of
    /// `stop_ticks`, the time that a graceful stop may take. The handover of the primaries may take
    /// the other half.
    pub(crate) fn deferrals_max(&self, stop_ticks: u64) -> usize {
        let micros = stop_ticks.saturating_mul(TICK_MICROS) / 2;
        let syncs = self.sync_rate.per_second().saturating_mul(micros) / 1_000_000;
        usize::try_from(syncs / SYNCS_PER_DEFERRAL)
            .map_or(usize::MAX, |most| most.max(DEFERRALS_MIN))
    }

    /// Returns the disk error that explains why the oldest data is not on disk. A disk that merely
    /// hangs has none.
    pub(crate) fn failure(&self) -> Option<&DiskError> {
        self.failure.as_ref().map(|(error, _)| error)
    }

    /// Remembers the error of a failed disk request, unless it is a read or the disk is full.
    pub(crate) fn on_completion(&mut self, done: &DiskCompletion) {
        if let Err(error) = &done.result
            && error.verb != DiskVerb::Read
            && error.kind != DiskErrorKind::NoSpace
        {
            self.failure = Some((error.clone(), 0));
        }
    }

    /// Runs the disk rule. `unsynced` is the write backlog of the previous tick.
    pub(crate) fn on_tick(&mut self, unsynced: Arrears, is_disk_full: bool) {
        self.unsynced = unsynced;
        // A failure that is older than all unsynced data no longer explains the backlog.
        self.failure.take_if(|(_, age)| {
            *age += 1;
            *age > unsynced.unsynced_ticks + 1
        });
        self.sync_rate.on_tick();
        self.rule.set_sync_rate(self.sync_rate.per_second());
        self.pace = self.rule.on_tick(unsynced, is_disk_full);
        self.behind_ticks += u64::from(self.pace != DiskPace::KeepsUp || self.grant().is_empty());
    }

    pub(crate) fn report(&self) -> DiskReport {
        DiskReport {
            unwritten_micros: self.unsynced.unwritten_ticks * TICK_MICROS,
            unsynced_micros: self.unsynced.unsynced_ticks * TICK_MICROS,
            unsynced_bytes: self.unsynced.unsynced_bytes,
            behind_micros: self.behind_ticks * TICK_MICROS,
        }
    }

    pub(crate) fn check_invariants(&self) {
        let Arrears {
            unwritten_ticks,
            unsynced_ticks,
            ..
        } = self.unsynced;
        assert!(
            self.pace == DiskPace::KeepsUp || unwritten_ticks.max(unsynced_ticks) > 0,
            "a disk is behind only while data waits for it"
        );
        if let Some((_, age)) = self.failure {
            assert!(
                age <= unsynced_ticks + 1,
                "a failure is no older than the data that waits"
            );
        }
    }
}
