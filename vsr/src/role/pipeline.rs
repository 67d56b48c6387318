//! The pipeline: the primary's prepares that are not applied yet, each with the replicas that have
//! acknowledged it. The primary finds out here when an op has reached its quorum.
//!
//! The ops are consecutive, so an entry's index is its distance from the first op.

use std::collections::VecDeque;

use biplane_wire::{Checksum, ClientId, Op, PrepareHeader, ReplicaId, prefetch};

use crate::io::Output;
use crate::quorum::ReplicaSet;

/// A prepare in flight.
#[derive(Clone, Debug)]
pub(crate) struct InFlight {
    pub(crate) op: Op,
    /// The prepare's identity.
    pub(crate) checksum: Checksum,
    pub(crate) client: ClientId,
    /// The token that the caller passed with the request. It is `None` for an op inherited from an
    /// older view, and after [`InFlight::cancel`].
    pub(crate) token: Option<u64>,
    pub(crate) acknowledged: ReplicaSet,
    /// Whether the acknowledgements have reached the replication quorum.
    pub(crate) quorum: bool,
}

impl InFlight {
    pub(crate) fn new(header: &PrepareHeader, token: Option<u64>) -> Self {
        Self {
            op: header.op(),
            checksum: header.frame.checksum(),
            client: header.client(),
            token,
            acknowledged: ReplicaSet::EMPTY,
            quorum: false,
        }
    }

    /// Reports, once, that the outcome of the client's request is unknown.
    pub(crate) fn cancel(&mut self, out: &mut Vec<Output>) {
        if let Some(token) = self.token.take() {
            out.push(Output::Canceled { token, op: self.op });
        }
    }
}

/// The prepares in flight, in the order of their ops.
#[derive(Clone, Debug)]
pub(crate) struct Pipeline {
    entries: VecDeque<InFlight>,
}

/// The result of counting an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    /// The pipeline has no entry with that op and identity.
    Unknown,
    /// The sender had already acknowledged the op.
    Again,
    /// The acknowledgement was counted.
    Added,
    /// The acknowledgement was counted, and completed the quorum.
    Quorum,
}

impl Pipeline {
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self {
            entries: VecDeque::with_capacity(capacity),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds the next prepare.
    ///
    /// # Panics
    ///
    /// If it does not follow the last one, which means that this replica numbered its ops wrongly.
    pub(crate) fn push(&mut self, entry: InFlight) {
        if let Some(last) = self.entries.back() {
            assert!(
                entry.op == last.op.next(),
                "prepares in flight are consecutive"
            );
        }
        self.entries.push_back(entry);
    }

    pub(crate) fn acknowledge(
        &mut self,
        op: Op,
        checksum: Checksum,
        from: ReplicaId,
        quorum: u8,
    ) -> Counted {
        let Some(entry) = self.get_mut(op) else {
            return Counted::Unknown;
        };
        if entry.checksum != checksum {
            return Counted::Unknown;
        }
        if !entry.acknowledged.insert(from) {
            return Counted::Again;
        }
        if entry.quorum || entry.acknowledged.len() < quorum {
            return Counted::Added;
        }
        entry.quorum = true;
        Counted::Quorum
    }

    pub(crate) fn get(&self, op: Op) -> Option<&InFlight> {
        self.entries.get(self.index(op)?)
    }

    fn get_mut(&mut self, op: Op) -> Option<&mut InFlight> {
        let index = self.index(op)?;
        self.entries.get_mut(index)
    }

    fn index(&self, op: Op) -> Option<usize> {
        let front = self.entries.front()?;
        usize::try_from(op.0.checked_sub(front.op.0)?).ok()
    }

    /// Removes the entry of `op` if it is the first.
    pub(crate) fn pop(&mut self, op: Op) -> Option<InFlight> {
        match self.entries.front() {
            Some(front) if front.op == op => self.entries.pop_front(),
            _ => None,
        }
    }

    /// Removes the entry of `op` if it is the last and has this identity.
    pub(crate) fn pop_back(&mut self, op: Op, checksum: Checksum) -> Option<InFlight> {
        match self.entries.back() {
            Some(back) if back.op == op && back.checksum == checksum => self.entries.pop_back(),
            _ => None,
        }
    }

    /// Cancels and removes all entries up to and including `op`.
    pub(crate) fn drop_through(&mut self, op: Op, out: &mut Vec<Output>) {
        let count = self.entries.partition_point(|entry| entry.op <= op);
        for mut entry in self.entries.drain(..count) {
            entry.cancel(out);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &InFlight> {
        self.entries.iter()
    }

    /// Cancels the request of every entry. The prepares stay in flight, and may still commit.
    pub(crate) fn cancel_all(&mut self, out: &mut Vec<Output>) {
        self.entries.iter_mut().for_each(|entry| entry.cancel(out));
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    pub(crate) fn has_client(&self, client: ClientId) -> bool {
        self.entries.iter().any(|entry| entry.client == client)
    }

    pub(crate) fn prefetch(&self) {
        prefetch::back(&self.entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(op: u64) -> InFlight {
        InFlight {
            op: Op(op),
            checksum: Checksum(u128::from(op) + 100),
            client: ClientId(1),
            token: Some(op),
            acknowledged: ReplicaSet::EMPTY,
            quorum: false,
        }
    }

    fn pipeline() -> Pipeline {
        let mut pipeline = Pipeline::with_capacity(4);
        for op in 5..=7 {
            pipeline.push(entry(op));
        }
        pipeline
    }

    #[test]
    fn quorum_is_reported_once_and_each_replica_counts_once() {
        let mut pipeline = pipeline();
        let (op, checksum) = (Op(6), Checksum(106));
        assert_eq!(
            pipeline.acknowledge(op, checksum, ReplicaId(0), 2),
            Counted::Added
        );
        assert_eq!(
            pipeline.acknowledge(op, checksum, ReplicaId(0), 2),
            Counted::Again
        );
        assert_eq!(
            pipeline.acknowledge(op, checksum, ReplicaId(2), 2),
            Counted::Quorum
        );
        assert_eq!(
            pipeline.acknowledge(op, checksum, ReplicaId(1), 2),
            Counted::Added
        );
        assert!(pipeline.get(op).is_some_and(|entry| entry.quorum));
        assert!(pipeline.get(Op(5)).is_some_and(|entry| !entry.quorum));
    }

    #[test]
    fn acknowledgement_of_something_else_is_unknown() {
        let mut pipeline = pipeline();
        for (op, checksum) in [(4, 104), (8, 108), (6, 105), (u64::MAX, 0), (0, 100)] {
            let counted = pipeline.acknowledge(Op(op), Checksum(checksum), ReplicaId(1), 2);
            assert_eq!(counted, Counted::Unknown, "op {op}");
        }
    }

    #[test]
    fn entries_leave_in_order() {
        let mut pipeline = pipeline();
        assert!(pipeline.pop(Op(6)).is_none());
        assert!(pipeline.pop(Op(5)).is_some());
        assert!(pipeline.pop_back(Op(7), Checksum(0)).is_none());
        assert!(pipeline.pop_back(Op(7), Checksum(107)).is_some());
        let mut out = Vec::new();
        pipeline.cancel_all(&mut out);
        pipeline.cancel_all(&mut out);
        assert!(matches!(
            out[..],
            [Output::Canceled {
                token: 6,
                op: Op(6)
            }]
        ));
        assert_eq!(pipeline.len(), 1);
    }

    #[test]
    #[should_panic(expected = "consecutive")]
    fn a_gap_among_own_prepares_is_a_bug() {
        pipeline().push(entry(9));
    }
}
