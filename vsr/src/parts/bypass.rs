//! Tracks the slow backups that a primary bypasses.
//!
//! Prepares travel along a ring, so one slow backup delays all replicas after it. The primary then
//! *bypasses* it: it also sends each prepare directly to the replica after that backup. The slow
//! backup still gets every prepare, so a bypass costs bandwidth. Once its acknowledgement is
//! slightly late, only small prepares bypass the backup; after a retransmission timeout, all do.

use biplane_wire::{Message, ReplicaId};

use crate::quorum::ReplicaSet;

/// The size up to which sending a prepare twice is cheaper than waiting for it.
const SMALL_BYTES_MAX: usize = 8 << 10;
/// The number of consecutive timely acknowledgements after which a bypass ends.
const TIMELY_STREAK: u8 = 64;
/// An acknowledgement is timely if it arrives within twice the time that the last quorum took, plus
/// this margin.
const TIMELY_SLACK_MICROS: u64 = 10_000;

/// The size class of a prepare, which decides whether a second copy is cheap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SizeClass {
    Small,
    Large,
}

impl SizeClass {
    pub(crate) fn of(prepare: &Message) -> Self {
        match prepare.size() {
            ..=SMALL_BYTES_MAX => Self::Small,
            _ => Self::Large,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Bypass {
    /// The backups that small prepares bypass.
    for_small: ReplicaSet,
    /// The subset of `for_small` that all prepares bypass.
    for_all: ReplicaSet,
    /// The bypassed backup that is acknowledging in time again, and how many times in a row it has.
    streak: Option<(ReplicaId, u8)>,
    /// The time that the last committed prepare took to reach its quorum.
    quorum_micros: u64,
}

impl Bypass {
    /// Returns the backups that prepares of this size bypass.
    pub(crate) fn bypassed(&self, size: SizeClass) -> ReplicaSet {
        match size {
            SizeClass::Small => self.for_small,
            SizeClass::Large => self.for_all,
        }
    }

    /// Returns the backups that all prepares bypass, except one that is acknowledging in time
    /// again.
    pub(crate) fn unreliable(&self) -> ReplicaSet {
        self.streak.map_or(self.for_all, |(streak_owner, _)| {
            self.for_all.without(streak_owner)
        })
    }

    /// Makes prepares up to this size bypass `backup` from now on.
    pub(crate) fn start(&mut self, backup: ReplicaId, size: SizeClass) {
        self.for_small.insert(backup);
        if size == SizeClass::Large {
            self.for_all.insert(backup);
        }
        self.streak = None;
    }

    /// Records how long a prepare took to reach its quorum.
    pub(crate) fn record_quorum(&mut self, age_micros: u64) {
        self.quorum_micros = age_micros;
    }

    /// Records that `backup` acknowledged a prepare of this age, and ends its bypass after enough
    /// timely ones. Only one backup is counted at a time: the one with the lowest id.
    pub(crate) fn record_acknowledgement(&mut self, backup: ReplicaId, age_micros: u64) {
        if !self.for_small.contains(backup) {
            return;
        }
        let limit = self
            .quorum_micros
            .saturating_mul(2)
            .saturating_add(TIMELY_SLACK_MICROS);
        let count = match self.streak {
            Some((other, _)) if other < backup => return,
            Some((same, count)) if same == backup => count + 1,
            _ => 1,
        };
        if age_micros > limit {
            self.streak
                .take_if(|(streak_owner, _)| *streak_owner == backup);
        } else if count < TIMELY_STREAK {
            self.streak = Some((backup, count));
        } else {
            self.forget(backup);
        }
    }

    /// Ends the bypass of `backup`.
    pub(crate) fn forget(&mut self, backup: ReplicaId) {
        self.for_small.remove(backup);
        self.for_all.remove(backup);
        self.streak
            .take_if(|(streak_owner, _)| *streak_owner == backup);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKUP: ReplicaId = ReplicaId(1);

    #[test]
    fn only_an_unbroken_run_of_timely_answers_ends_a_bypass() {
        let mut bypass = Bypass::default();
        bypass.start(BACKUP, SizeClass::Small);
        assert!(bypass.bypassed(SizeClass::Large).is_empty());
        bypass.record_quorum(2_000);
        for age in [2_000; TIMELY_STREAK as usize - 1]
            .into_iter()
            .chain([100_000])
        {
            bypass.record_acknowledgement(BACKUP, age);
        }
        // On a saturated link the quorum is slow too, so slow acknowledgements are timely.
        bypass.record_quorum(1_000_000);
        for _ in 0..TIMELY_STREAK {
            assert!(bypass.bypassed(SizeClass::Small).contains(BACKUP));
            bypass.record_acknowledgement(BACKUP, 1_200_000);
        }
        assert!(bypass.bypassed(SizeClass::Small).is_empty());
    }
}
