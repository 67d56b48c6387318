//! Tracks the earlier attempts of each write on a connection, so that a retry of a refused write is
//! executed and not dropped as a duplicate.
//!
//! The replicated tables by which the planes recognise retries assume that a request number far
//! enough below a client's highest has been executed. A 0.11 login has only one connection, so that
//! connection knows better: it can tell which numbers were never accepted for replication.

use std::collections::BTreeMap;

use biplane_wire::{Command, ErrorCode, Op, ReplyHeader, ResultSection};

use crate::io::ClientFrame;

/// The most refused writes that a connection remembers. It forgets the lowest numbers first, and
/// leaves those to the replicated tables.
pub(super) const REFUSED_MAX: usize = 4096;

/// What became of the earlier attempts of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptHistory {
    /// There was no earlier attempt, or none was accepted.
    NeverAccepted,
    /// An attempt may have been accepted. If so, the metadata log has it after this op.
    UncertainAfter(Op),
    /// The connection has forgotten the earlier attempts, or one may still be in progress.
    Unknown,
}

/// How a write was answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// The write was refused, and certainly has no effect.
    NotAccepted,
    /// The write was refused, but may still commit.
    NotCommitted,
    /// The reply is a success or a permanent error, so the client will not retry.
    Final,
}

impl WriteOutcome {
    /// Classifies a frame that the node sends to the client.
    pub(super) fn of(reply: &ClientFrame) -> Self {
        let reply = match reply {
            ClientFrame::Message(reply) if reply.command() == Command::Reply => reply,
            _ => return Self::Final,
        };
        let header = reply.header::<ReplyHeader>();
        let is_framed = header.operation().is_result_framed(reply.body().len());
        let code = match is_framed.then(|| ResultSection::decode(reply.body())) {
            Some(Ok(ResultSection::Rejection(code))) => code,
            _ => header.status(),
        };
        match ErrorCode::from_u32(code) {
            Some(ErrorCode::TransientNotAccepted) => Self::NotAccepted,
            Some(ErrorCode::TransientNotCommitted) => Self::NotCommitted,
            _ => Self::Final,
        }
    }
}

/// One transmission of a write, from its arrival until its reply.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    /// What became of the attempts before this one.
    pub(super) history: AttemptHistory,
    /// The last metadata op that the node had applied when the write arrived.
    applied: Op,
}

/// The request numbers that have arrived under one login, and the history of the refused ones.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The highest request number that earlier logins of the client committed to the metadata.
    highest_of_earlier_logins: u64,
    highest: u64,
    /// Bit `k` is set if number `highest - k` has arrived. A window is needed because a client's
    /// threads may send a few numbers out of order.
    arrived: u128,
    refused: BTreeMap<u64, AttemptHistory>,
}

impl Attempts {
    pub(super) fn new(highest_of_earlier_logins: u64) -> Self {
        Self {
            highest_of_earlier_logins,
            ..Self::default()
        }
    }

    pub(super) fn begin(&mut self, number: u64, applied: Op) -> Attempt {
        let history = if self.record_arrival(number) {
            AttemptHistory::NeverAccepted
        } else {
            self.refused
                .remove(&number)
                .unwrap_or(AttemptHistory::Unknown)
        };
        // Another attempt may still be in flight. If that one is refused later, its refusal must
        // not mark the number as never accepted.
        if history == AttemptHistory::Unknown {
            self.remember(number, history);
        }
        Attempt { history, applied }
    }

    pub(super) fn end(&mut self, number: u64, attempt: Attempt, outcome: WriteOutcome) {
        match (outcome, attempt.history) {
            (WriteOutcome::Final, _) => {}
            (WriteOutcome::NotCommitted, AttemptHistory::NeverAccepted) => {
                self.remember(number, AttemptHistory::UncertainAfter(attempt.applied));
            }
            (_, history) => self.remember(number, history),
        }
    }

    /// Returns an op up to which the metadata log is known not to contain this write, if a write
    /// with a higher number has overtaken it. The metadata plane needs that op to tell the retry
    /// from a duplicate.
    pub(super) fn absent_through(&self, number: u64, attempt: Attempt) -> Option<Op> {
        match attempt.history {
            _ if number <= self.highest_of_earlier_logins || number >= self.highest => None,
            AttemptHistory::NeverAccepted => Some(attempt.applied),
            AttemptHistory::UncertainAfter(op) => Some(op),
            AttemptHistory::Unknown => None,
        }
    }

    /// Records the number, and returns whether it is known to arrive for the first time.
    fn record_arrival(&mut self, number: u64) -> bool {
        let shifted = |bits: u128, by: u64| {
            if by < u128::BITS.into() {
                bits << by
            } else {
                0
            }
        };
        if number > self.highest {
            self.arrived = shifted(self.arrived, number - self.highest);
            self.highest = number;
        }
        let new = shifted(1, self.highest - number) & !self.arrived;
        self.arrived |= new;
        new != 0
    }

    fn remember(&mut self, number: u64, history: AttemptHistory) {
        self.refused.entry(number).or_insert(history);
        if self.refused.len() > REFUSED_MAX {
            self.refused.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuse(attempts: &mut Attempts, number: u64, outcome: WriteOutcome) -> AttemptHistory {
        let attempt = attempts.begin(number, Op(7));
        attempts.end(number, attempt, outcome);
        attempt.history
    }

    #[test]
    fn a_write_counts_as_never_accepted_until_an_attempt_may_have_been() {
        let mut attempts = Attempts::default();
        for (outcome, expected) in [
            (WriteOutcome::NotAccepted, AttemptHistory::NeverAccepted),
            (WriteOutcome::NotCommitted, AttemptHistory::NeverAccepted),
            (
                WriteOutcome::NotAccepted,
                AttemptHistory::UncertainAfter(Op(7)),
            ),
            (WriteOutcome::Final, AttemptHistory::UncertainAfter(Op(7))),
            (WriteOutcome::NotAccepted, AttemptHistory::Unknown),
            (WriteOutcome::NotAccepted, AttemptHistory::Unknown),
        ] {
            assert_eq!(refuse(&mut attempts, 1, outcome), expected);
        }
    }

    #[test]
    fn a_refusal_proves_nothing_if_a_second_attempt_overlaps_it() {
        let mut attempts = Attempts::default();
        let first = attempts.begin(1, Op(7));
        refuse(&mut attempts, 1, WriteOutcome::Final);
        attempts.end(1, first, WriteOutcome::NotAccepted);
        assert_eq!(attempts.begin(1, Op(7)).history, AttemptHistory::Unknown);
    }

    #[test]
    fn the_lowest_refusal_is_forgotten_at_the_limit() {
        let mut attempts = Attempts::default();
        for number in 0..=REFUSED_MAX as u64 {
            refuse(&mut attempts, number, WriteOutcome::NotAccepted);
        }
        assert_eq!(attempts.begin(0, Op(7)).history, AttemptHistory::Unknown);
        assert_eq!(
            attempts.begin(1, Op(7)).history,
            AttemptHistory::NeverAccepted
        );
    }
}
