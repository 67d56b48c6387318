//! Deprecated: comparing a partition's segments with a peer's log by their offsets.
//!
//! No op is skipped, so the requester uses none of this: evicted ops always lead to a state
//! transfer.
#![allow(deprecated)]

use biplane_wire::Op;

/// What a partition knows about its own history. The requester does not ask.
pub trait History {
    /// The offset after the last durable message, or an installed frontier if that is higher;
    /// 0 when there is neither.
    fn stand_in(&self) -> u64;

    /// What the log holds in `(floor, to]`. Asked only with `floor < to`.
    fn window(&self, floor: Op, to: Op) -> WindowFacts;
}

/// The history to pass to [`Requester::on_done`](crate::Requester::on_done).
#[derive(Clone, Copy, Debug)]
pub struct NoHistory;

impl History for NoHistory {
    fn stand_in(&self) -> u64 {
        0
    }

    fn window(&self, floor: Op, _to: Op) -> WindowFacts {
        WindowFacts {
            first_missing: Some(floor.next()),
            ..WindowFacts::default()
        }
    }
}

/// What the log of a partition holds of a window of ops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowFacts {
    /// The lowest op of the window that is not journaled; `None` when all are.
    pub first_missing: Option<Op>,
    /// Lowest base offset of the journaled SendMessages batches of the window, not counting
    /// ops at or below the purge floor.
    pub base_min: Option<u64>,
    /// Whether any SendMessages op of the window is journaled, purged or not.
    pub messages: bool,
    /// Every op below the batch that `base_min` comes from is journaled: no batch that is still
    /// missing can have a lower base offset.
    pub base_settled: bool,
}

impl WindowFacts {
    /// From one pass over the window in ascending op order.
    ///
    /// `held` says for an op of the window whether it is journaled and, if it is a SendMessages
    /// batch, which base offset it has and whether the purge floor covers it. Nothing above
    /// `held_last` is journaled; the pass ends there, because `to` is a number a peer chose.
    #[must_use]
    pub fn scan(floor: Op, to: Op, held_last: Op, mut held: impl FnMut(Op) -> HeldOp) -> Self {
        let mut facts = Self::default();
        let mut op = floor;
        while op < to.min(held_last) {
            op = op.next();
            match held(op) {
                HeldOp::Missing => facts.first_missing = facts.first_missing.or(Some(op)),
                HeldOp::Other => {}
                HeldOp::PurgedBatch => facts.messages = true,
                HeldOp::Batch { base_offset } => {
                    facts.messages = true;
                    if facts.base_min.is_none() {
                        facts.base_settled = facts.first_missing.is_none();
                    }
                    let lowest = facts
                        .base_min
                        .map_or(base_offset, |base| base.min(base_offset));
                    facts.base_min = Some(lowest);
                }
            }
        }
        if op < to {
            facts.first_missing = facts.first_missing.or(Some(op.next()));
        }
        facts
    }
}

/// One op as a window scan sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldOp {
    /// Not journaled.
    Missing,
    /// Journaled, not a SendMessages batch.
    Other,
    /// Journaled SendMessages batch at or below the purge floor.
    PurgedBatch,
    /// Journaled SendMessages batch.
    Batch {
        /// Offset of its first message.
        base_offset: u64,
    },
}

/// The input of the connect test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "evicted ops always lead to a state transfer")]
pub struct ConnectFacts {
    /// One below the first op the peer retains, clamped to `commit_max`.
    pub floor: Op,
    /// End of the session's window.
    pub to: Op,
    /// See [`History::stand_in`].
    pub stand_in: u64,
    /// See [`History::window`]; ignored when the window is empty.
    pub window: WindowFacts,
}

/// The result of the connect test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "evicted ops always lead to a state transfer")]
pub enum Connect {
    /// The segments reach the served range: the applied point may be raised to this op.
    Raise(Op),
    /// They do not: the group needs a state transfer.
    Refused,
    /// Not decided: more of the window is needed.
    Wait,
}

/// Whether the applied point may be raised to the floor.
///
/// A window that is not complete is refused early when its lowest batch is settled and does not
/// connect: the missing ops lie above it and can not change the answer. Without that, a window
/// of many chunks would be pulled whole only to be thrown away by the transfer that follows.
#[must_use]
#[doc(hidden)]
#[deprecated(note = "evicted ops always lead to a state transfer")]
pub fn connect(facts: &ConnectFacts) -> Connect {
    if facts.floor >= facts.to {
        return Connect::Refused;
    }
    let window = &facts.window;
    let complete = window.first_missing.is_none();
    match window.base_min {
        Some(base) if base <= facts.stand_in => Connect::Raise(facts.floor),
        None if complete && !window.messages => Connect::Raise(facts.floor),
        Some(_) if window.base_settled => Connect::Refused,
        _ if complete => Connect::Refused,
        _ => Connect::Wait,
    }
}
