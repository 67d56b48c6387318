//! The invariants of a log, which tests and the simulator check after every call.

use super::Wal;
use super::in_flight::{AfterRewrite, InFlight};
use super::work::Job;

impl Wal {
    /// Asserts what must hold between any two calls.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn check_invariants(&self) {
        if let Some(first) = self.first_op() {
            assert!(first.0 > self.floor, "no slot is drained");
        }
        self.file.check_invariants(&self.slots);
        let waiting = self.jobs.iter().map(|job| match job {
            Job::Append { len, .. } => *len,
            _ => 0,
        });
        let in_flight = match &self.in_flight {
            Some(
                InFlight::Append { len, .. }
                | InFlight::Rewrite {
                    then: AfterRewrite::Replaced { len, .. },
                    ..
                },
            ) => *len,
            _ => 0,
        };
        assert!(
            self.space_wait.is_none() || self.in_flight.is_some(),
            "work that waits for free disk space is in flight"
        );
        if !self.halted {
            let pending = waiting.sum::<u64>() + in_flight;
            assert!(
                pending == self.pending_bytes,
                "pending bytes are those of waiting appends"
            );
            assert!(
                self.in_flight.is_some() || self.jobs.is_empty() || self.awaits_body(),
                "nothing waits for nothing"
            );
        }
    }
}
