//! Queues the client writes that a primary cannot admit yet, so that overload delays them instead
//! of refusing them.
//!
//! Sends, and requests that store or delete a consumer offset, have separate queues and separate
//! admission limits, so neither kind starves the other. The primary's own requests, such as markers
//! and auto-commits, bypass both.

use std::collections::VecDeque;

use biplane_wire::{FrameBuffer, Operation, RoutedRequestHeader, v12};

use crate::node::requests::preconditions::Terms;
use crate::node::requests::refused_writes::RefusedWrites;

/// The two kinds of client writes, which have separate queues and admission limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteKind {
    Sends,
    Offsets,
}

impl WriteKind {
    pub(crate) fn of(header: &RoutedRequestHeader) -> Self {
        match header.operation() {
            Operation::SendMessages => Self::Sends,
            _ => Self::Offsets,
        }
    }
}

/// A client's write, unchanged since it arrived.
#[derive(Debug)]
pub(crate) struct QueuedWrite {
    /// The number by which the host matches the reply to this write.
    pub(crate) token: u64,
    pub(crate) request: FrameBuffer,
    /// The preconditions and limits that the host has attached to the write.
    pub(crate) terms: Terms,
    /// The tick at which the write stops waiting, and is refused.
    pub(crate) deadline: u64,
}

/// Both queues of a group, each oldest first. They are allocated only while a write waits.
#[derive(Debug, Default)]
pub(crate) struct WriteQueues(Option<Box<[VecDeque<QueuedWrite>; 2]>>);

impl WriteQueues {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &QueuedWrite> {
        self.0.iter().flat_map(|queues| queues.iter().flatten())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.iter().map(|write| write.request.size()).sum()
    }

    /// Chooses the queue for a new write. All waiting writes of a session of client protocol 0.12
    /// share one queue, because a write is refused permanently if a higher request number of its
    /// session overtakes it.
    pub(crate) fn choose(&self, header: &RoutedRequestHeader) -> WriteKind {
        let own = WriteKind::of(header);
        let other = match own {
            WriteKind::Sends => WriteKind::Offsets,
            WriteKind::Offsets => WriteKind::Sends,
        };
        let client = header.client();
        let is_of_session =
            |write: &QueuedWrite| write.request.header::<RoutedRequestHeader>().client() == client;
        match &self.0 {
            Some(queues)
                if v12::is_key(client) && queues[other as usize].iter().any(is_of_session) =>
            {
                other
            }
            _ => own,
        }
    }

    pub(crate) fn first(&self, queue: WriteKind) -> Option<&QueuedWrite> {
        self.0.as_ref()?[queue as usize].front()
    }

    pub(crate) fn push(&mut self, queue: WriteKind, write: QueuedWrite) {
        self.0.get_or_insert_default()[queue as usize].push_back(write);
    }

    pub(crate) fn pop(&mut self, queue: WriteKind) -> Option<QueuedWrite> {
        let write = self.0.as_mut()?[queue as usize].pop_front();
        self.0
            .take_if(|queues| queues.iter().all(VecDeque::is_empty));
        write
    }

    /// Removes and returns the writes that match. It tests the writes of each queue in order.
    pub(crate) fn extract(
        &mut self,
        mut is_selected: impl FnMut(&QueuedWrite) -> bool,
    ) -> Vec<QueuedWrite> {
        let mut taken = Vec::new();
        for queue in self.0.iter_mut().flat_map(|queues| queues.iter_mut()) {
            let mut at = 0;
            while at < queue.len() {
                if is_selected(&queue[at]) {
                    taken.extend(queue.remove(at));
                } else {
                    at += 1;
                }
            }
        }
        self.0
            .take_if(|queues| queues.iter().all(VecDeque::is_empty));
        taken
    }

    /// Removes and returns the writes that have timed out, and those that must follow a refused
    /// write. `refused` has the tokens of the latest refused writes, and gains those of the
    /// returned ones.
    pub(crate) fn take_expired(
        &mut self,
        now: u64,
        refused: &mut RefusedWrites,
    ) -> Vec<QueuedWrite> {
        self.extract(|write| {
            let follows = write.terms.follows;
            let has_expired =
                now >= write.deadline || follows.is_some_and(|token| refused.contains(token));
            if has_expired {
                refused.record(write.token);
            }
            has_expired
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::batch_request;

    #[test]
    fn a_write_expires_with_its_dependents_even_after_one_that_waits_longer() {
        let mut queues = WriteQueues::default();
        let mut refused = RefusedWrites::default();
        for (token, deadline, follows) in [(1, 20, None), (2, 8, None), (3, 20, Some(2))] {
            let write = QueuedWrite {
                token,
                request: batch_request(token),
                terms: Terms {
                    follows,
                    ..Terms::default()
                },
                deadline,
            };
            queues.push(WriteKind::Sends, write);
        }
        for (now, expected) in [(7, vec![]), (8, vec![2, 3]), (20, vec![1])] {
            let expired = queues.take_expired(now, &mut refused);
            let tokens = expired.iter().map(|write| write.token);
            assert!(tokens.eq::<Vec<u64>>(expected), "at tick {now}");
        }
        assert!(queues.is_empty());
    }
}
