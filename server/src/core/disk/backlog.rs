//! Runs the [`DiskRule`] for all shards together, and keeps what operators see of it.

use biplane_journal::{DiskCompletion, DiskError, DiskErrorKind, DiskVerb};
use biplane_partition_plane::{Arrears, DiskGrant, DiskPace, DiskRule};
use biplane_vsr::constants::TICK_MICROS;
use serde::Serialize;

use super::sync_rate::{SyncRate, SyncTotals};

/// Syncs that a stop needs for a partition that holds ops: its segment, an offset file and its
/// folder, its checkpoints and its end file.
const HOLDER_SYNCS: u64 = 5;
/// So many partitions may hold ops on any disk.
const HOLDERS_MIN: usize = 16;

/// The disk as operators see it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct DiskReport {
    pub(crate) unwritten_micros: u64,
    pub(crate) unsynced_micros: u64,
    pub(crate) unsynced_bytes: u64,
    /// The time for which acknowledgements were held back since the start.
    pub(crate) behind_micros: u64,
}

#[derive(Debug)]
pub(in crate::core) struct Backlog {
    rule: DiskRule,
    sync_rate: SyncRate,
    arrears: Arrears,
    pace: DiskPace,
    behind_ticks: u64,
    /// The last write or sync that failed, and how many ticks ago.
    failure: Option<(DiskError, u64)>,
}

impl Backlog {
    pub(in crate::core) fn new(rule: DiskRule) -> Self {
        Self {
            rule,
            sync_rate: SyncRate::default(),
            arrears: Arrears::default(),
            pace: DiskPace::KeepsUp,
            behind_ticks: 0,
            failure: None,
        }
    }

    pub(in crate::core) fn pace(&self) -> DiskPace {
        self.pace
    }

    pub(in crate::core) fn grant(&self) -> DiskGrant {
        self.rule.grant()
    }

    pub(in crate::core) fn set_sync_totals(&mut self, totals: SyncTotals) {
        self.sync_rate.set_totals(totals);
    }

    /// The partitions with held ops that a stop syncs in half of `stop_ticks`. The handover may
    /// take the other half.
    pub(in crate::core) fn holders_max(&self, stop_ticks: u64) -> usize {
        let micros = stop_ticks.saturating_mul(TICK_MICROS) / 2;
        let syncs = self.sync_rate.per_second().saturating_mul(micros) / 1_000_000;
        usize::try_from(syncs / HOLDER_SYNCS).map_or(usize::MAX, |most| most.max(HOLDERS_MIN))
    }

    /// Why the oldest data is not on the disk, unless the disk only does not answer.
    pub(in crate::core) fn failure(&self) -> Option<&DiskError> {
        self.failure.as_ref().map(|(error, _)| error)
    }

    pub(in crate::core) fn note_completion(&mut self, done: &DiskCompletion) {
        if let Err(error) = &done.result
            && error.verb != DiskVerb::Read
            && error.kind != DiskErrorKind::NoSpace
        {
            self.failure = Some((error.clone(), 0));
        }
    }

    /// `arrears` are those of the tick before.
    pub(in crate::core) fn on_tick(&mut self, arrears: Arrears, is_disk_full: bool) {
        self.arrears = arrears;
        self.failure.take_if(|(_, age)| {
            *age += 1;
            *age > arrears.unsynced_ticks + 1
        });
        self.sync_rate.on_tick();
        self.rule.set_sync_rate(self.sync_rate.per_second());
        self.pace = self.rule.on_tick(arrears, is_disk_full);
        self.behind_ticks += u64::from(self.pace != DiskPace::KeepsUp || self.grant().is_empty());
    }

    pub(in crate::core) fn report(&self) -> DiskReport {
        DiskReport {
            unwritten_micros: self.arrears.unwritten_ticks * TICK_MICROS,
            unsynced_micros: self.arrears.unsynced_ticks * TICK_MICROS,
            unsynced_bytes: self.arrears.unsynced_bytes,
            behind_micros: self.behind_ticks * TICK_MICROS,
        }
    }

    pub(in crate::core) fn check_invariants(&self) {
        let Arrears {
            unwritten_ticks,
            unsynced_ticks,
            ..
        } = self.arrears;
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
