//! Runs the [`DiskRule`] for all shards together, and keeps what operators see of it.

use biplane_journal::{DiskCompletion, DiskError, DiskErrorKind, DiskVerb};
use biplane_partition_plane::{Arrears, DiskGrant, DiskPace, DiskRule};
use biplane_vsr::constants::TICK_MICROS;
use serde::Serialize;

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
