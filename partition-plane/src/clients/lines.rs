//! Queues the client writes that a primary cannot admit yet, so that overload delays them instead
//! of refusing them.
//!
//! Sends and consumer offset writes have separate queues and separate admission limits, so neither
//! kind starves the other. The group's own ops, such as markers and auto-commits, bypass both.

use std::collections::VecDeque;

use biplane_wire::{FrameBuffer, Operation, RoutedRequestHeader, v12};

use crate::node::refused::Refused;
use crate::node::terms::Terms;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Line {
    Sends,
    Offsets,
}

impl Line {
    pub(crate) fn of(header: &RoutedRequestHeader) -> Self {
        match header.operation() {
            Operation::SendMessages => Self::Sends,
            _ => Self::Offsets,
        }
    }
}

/// A client's write, unchanged since it arrived.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) token: u64,
    pub(crate) request: FrameBuffer,
    pub(crate) terms: Terms,
    /// The tick at which it stops waiting.
    pub(crate) deadline: u64,
}

/// Both queues of a group, each oldest first. They are allocated only while a write waits.
#[derive(Debug, Default)]
pub(crate) struct Lines(Option<Box<[VecDeque<Write>; 2]>>);

impl Lines {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Write> {
        self.0.iter().flat_map(|lines| lines.iter().flatten())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.iter().map(|write| write.request.size()).sum()
    }

    /// Chooses the queue for a new write. All waiting writes of a session of client protocol 0.12
    /// share one queue, because a write is refused permanently if a higher request number of its
    /// session overtakes it.
    pub(crate) fn choose(&self, header: &RoutedRequestHeader) -> Line {
        let own = Line::of(header);
        let other = match own {
            Line::Sends => Line::Offsets,
            Line::Offsets => Line::Sends,
        };
        let client = header.client();
        let is_of_session =
            |write: &Write| write.request.header::<RoutedRequestHeader>().client() == client;
        match &self.0 {
            Some(lines)
                if v12::is_key(client) && lines[other as usize].iter().any(is_of_session) =>
            {
                other
            }
            _ => own,
        }
    }

    pub(crate) fn first(&self, line: Line) -> Option<&Write> {
        self.0.as_ref()?[line as usize].front()
    }

    pub(crate) fn push(&mut self, line: Line, write: Write) {
        self.0.get_or_insert_default()[line as usize].push_back(write);
    }

    pub(crate) fn pop(&mut self, line: Line) -> Option<Write> {
        let write = self.0.as_mut()?[line as usize].pop_front();
        self.0.take_if(|lines| lines.iter().all(VecDeque::is_empty));
        write
    }

    /// Removes and returns the writes that match. It tests the writes of each queue in order.
    pub(crate) fn extract(&mut self, mut is_meant: impl FnMut(&Write) -> bool) -> Vec<Write> {
        let mut taken = Vec::new();
        for line in self.0.iter_mut().flat_map(|lines| lines.iter_mut()) {
            let mut at = 0;
            while at < line.len() {
                if is_meant(&line[at]) {
                    taken.extend(line.remove(at));
                } else {
                    at += 1;
                }
            }
        }
        self.0.take_if(|lines| lines.iter().all(VecDeque::is_empty));
        taken
    }

    /// Removes and returns the writes that have timed out, and those that must follow a refused
    /// write.
    pub(crate) fn take_lapsed(&mut self, now: u64, refused: &mut Refused) -> Vec<Write> {
        self.extract(|write| {
            let follows = write.terms.follows;
            let has_lapsed =
                now >= write.deadline || follows.is_some_and(|token| refused.contains(token));
            if has_lapsed {
                refused.note(write.token);
            }
            has_lapsed
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::batch_request;

    #[test]
    fn a_write_lapses_with_its_followers_behind_one_that_waits_longer() {
        let mut lines = Lines::default();
        let mut refused = Refused::default();
        for (token, deadline, follows) in [(1, 20, None), (2, 8, None), (3, 20, Some(2))] {
            let write = Write {
                token,
                request: batch_request(token),
                terms: Terms {
                    follows,
                    ..Terms::default()
                },
                deadline,
            };
            lines.push(Line::Sends, write);
        }
        for (now, expected) in [(7, vec![]), (8, vec![2, 3]), (20, vec![1])] {
            let lapsed = lines.take_lapsed(now, &mut refused);
            let tokens = lapsed.iter().map(|write| write.token);
            assert!(tokens.eq::<Vec<u64>>(expected), "at tick {now}");
        }
        assert!(lines.is_empty());
    }
}
