//! What a connection knows of the earlier attempts of its login's writes.
//!
//! The replicated tables take a number far enough behind a client's highest for executed. A login
//! of 0.11 has one connection, so that connection can tell which numbers were never admitted.

use std::collections::BTreeMap;

use biplane_wire::{Command, ErrorCode, Op, ReplyHeader, ResultSection};

use crate::core::io::ClientFrame;

/// Refused writes that a connection remembers. The replicated tables judge the lower numbers.
pub(super) const REFUSED_MAX: usize = 4096;

/// What became of the earlier attempts of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Past {
    /// There was none, or none was accepted.
    Unadmitted,
    /// One may have been admitted, after the node had applied this metadata op.
    UncertainAfter(Op),
    Unknown,
}

/// How a write was answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    NotAccepted,
    NotCommitted,
    /// The client will not repeat it.
    Final,
}

impl Ending {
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

/// One transmission of a write, until its answer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    pub(super) past: Past,
    /// The metadata op that the node had applied at its arrival.
    applied: Op,
}

#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The highest number that earlier logins of the client have committed to the metadata.
    inherited: u64,
    highest: u64,
    /// Bit `k` says that `highest - k` has arrived. A client's threads may swap a few numbers.
    arrived: u128,
    refused: BTreeMap<u64, Past>,
}

impl Attempts {
    pub(super) fn new(inherited: u64) -> Self {
        Self {
            inherited,
            ..Self::default()
        }
    }

    pub(super) fn begin(&mut self, number: u64, applied: Op) -> Attempt {
        let past = match self.note_arrival(number) {
            true => Past::Unadmitted,
            false => self.refused.remove(&number).unwrap_or(Past::Unknown),
        };
        // Another attempt may be under way, whose refusal then says nothing of this one.
        if past == Past::Unknown {
            self.remember(number, past);
        }
        Attempt { past, applied }
    }

    pub(super) fn end(&mut self, number: u64, attempt: Attempt, ending: Ending) {
        match (ending, attempt.past) {
            (Ending::Final, _) => {}
            (Ending::NotCommitted, Past::Unadmitted) => {
                self.remember(number, Past::UncertainAfter(attempt.applied));
            }
            (_, past) => self.remember(number, past),
        }
    }

    /// For a metadata write behind a higher number: an op up to which it is not in the log.
    pub(super) fn absent_through(&self, number: u64, attempt: Attempt) -> Option<Op> {
        match attempt.past {
            _ if number <= self.inherited || number >= self.highest => None,
            Past::Unadmitted => Some(attempt.applied),
            Past::UncertainAfter(op) => Some(op),
            Past::Unknown => None,
        }
    }

    /// Whether the number is known to arrive for the first time.
    fn note_arrival(&mut self, number: u64) -> bool {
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

    fn remember(&mut self, number: u64, past: Past) {
        self.refused.entry(number).or_insert(past);
        if self.refused.len() > REFUSED_MAX {
            self.refused.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuse(attempts: &mut Attempts, number: u64, ending: Ending) -> Past {
        let attempt = attempts.begin(number, Op(7));
        attempts.end(number, attempt, ending);
        attempt.past
    }

    #[test]
    fn a_write_is_unadmitted_until_an_attempt_may_have_been_accepted() {
        let mut attempts = Attempts::default();
        for (ending, expected) in [
            (Ending::NotAccepted, Past::Unadmitted),
            (Ending::NotCommitted, Past::Unadmitted),
            (Ending::NotAccepted, Past::UncertainAfter(Op(7))),
            (Ending::Final, Past::UncertainAfter(Op(7))),
            (Ending::NotAccepted, Past::Unknown),
            (Ending::NotAccepted, Past::Unknown),
        ] {
            assert_eq!(refuse(&mut attempts, 1, ending), expected);
        }
    }

    #[test]
    fn a_refusal_proves_nothing_beside_a_second_attempt() {
        let mut attempts = Attempts::default();
        let first = attempts.begin(1, Op(7));
        refuse(&mut attempts, 1, Ending::Final);
        attempts.end(1, first, Ending::NotAccepted);
        assert_eq!(attempts.begin(1, Op(7)).past, Past::Unknown);
    }

    #[test]
    fn the_lowest_refusal_is_forgotten_at_the_limit() {
        let mut attempts = Attempts::default();
        for number in 0..=REFUSED_MAX as u64 {
            refuse(&mut attempts, number, Ending::NotAccepted);
        }
        assert_eq!(attempts.begin(0, Op(7)).past, Past::Unknown);
        assert_eq!(attempts.begin(1, Op(7)).past, Past::Unadmitted);
    }
}
