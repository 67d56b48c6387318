//! The backups that a primary sends its prepares past, because they have held up the ring.
//!
//! Such a backup still gets every prepare, so a bypass costs bytes. A short delay therefore counts
//! for small prepares only.

use biplane_wire::{Message, ReplicaId};

use crate::quorum::ReplicaSet;

/// Bytes up to which a prepare is cheaper to repeat than to wait for.
const SMALL_BYTES_MAX: usize = 8 << 10;
/// Timely acknowledgements in a row after which a backup is relied on again.
const TIMELY_RUN: u8 = 64;
/// An acknowledgement is timely within twice the time that the last quorum took, and this.
const TIMELY_SLACK_MICROS: u64 = 10_000;

/// What a second copy of a prepare costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    Small,
    Large,
}

impl Size {
    pub(crate) fn of(prepare: &Message) -> Self {
        match prepare.size() {
            ..=SMALL_BYTES_MAX => Self::Small,
            _ => Self::Large,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Bypass {
    /// Backups that small prepares pass.
    late: ReplicaSet,
    /// Those of them that all prepares pass.
    slow: ReplicaSet,
    /// The backup that acknowledged in time last, and how often in a row.
    run: Option<(ReplicaId, u8)>,
    quorum_micros: u64,
}

impl Bypass {
    /// The backups that prepares of this size pass.
    pub(crate) fn passed(&self, size: Size) -> ReplicaSet {
        match size {
            Size::Small => self.late,
            Size::Large => self.slow,
        }
    }

    /// The backups that all prepares pass, but for one that answers in time again.
    pub(crate) fn doubted(&self) -> ReplicaSet {
        self.run
            .map_or(self.slow, |(runner, _)| self.slow.without(runner))
    }

    /// Prepares up to this size pass `backup` from now on.
    pub(crate) fn pass(&mut self, backup: ReplicaId, size: Size) {
        self.late.insert(backup);
        if size == Size::Large {
            self.slow.insert(backup);
        }
        self.run = None;
    }

    /// A prepare of this age got its quorum.
    pub(crate) fn note_quorum(&mut self, age_micros: u64) {
        self.quorum_micros = age_micros;
    }

    /// `backup` acknowledged a prepare of this age. One backup at a time earns its place back.
    pub(crate) fn note_acknowledgement(&mut self, backup: ReplicaId, age_micros: u64) {
        if !self.late.contains(backup) {
            return;
        }
        let limit = self
            .quorum_micros
            .saturating_mul(2)
            .saturating_add(TIMELY_SLACK_MICROS);
        let count = match self.run {
            Some((other, _)) if other < backup => return,
            Some((same, count)) if same == backup => count + 1,
            _ => 1,
        };
        if age_micros > limit {
            self.run.take_if(|(runner, _)| *runner == backup);
        } else if count < TIMELY_RUN {
            self.run = Some((backup, count));
        } else {
            self.forget(backup);
        }
    }

    /// What was known of `backup` holds no more.
    pub(crate) fn forget(&mut self, backup: ReplicaId) {
        self.late.remove(backup);
        self.slow.remove(backup);
        self.run.take_if(|(runner, _)| *runner == backup);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKUP: ReplicaId = ReplicaId(1);

    #[test]
    fn only_an_unbroken_run_of_timely_answers_ends_a_bypass() {
        let mut bypass = Bypass::default();
        bypass.pass(BACKUP, Size::Small);
        assert!(bypass.passed(Size::Large).is_empty());
        bypass.note_quorum(2_000);
        for age in [2_000; TIMELY_RUN as usize - 1]
            .into_iter()
            .chain([100_000])
        {
            bypass.note_acknowledgement(BACKUP, age);
        }
        // On a full link every answer takes long.
        bypass.note_quorum(1_000_000);
        for _ in 0..TIMELY_RUN {
            assert!(bypass.passed(Size::Small).contains(BACKUP));
            bypass.note_acknowledgement(BACKUP, 1_200_000);
        }
        assert!(bypass.passed(Size::Small).is_empty());
    }
}
