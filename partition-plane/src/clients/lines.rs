//! Writes that wait for a place in their group's queue.
//!
//! Sends and offset writes each have their own places and their own line, so neither kind starves
//! the other. The group's own operations, such as markers and auto-commits, need no place.

use std::collections::VecDeque;

use biplane_wire::{FrameBuffer, Operation, RoutedRequestHeader, v12};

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

/// A client's write as it came.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) token: u64,
    pub(crate) request: FrameBuffer,
    pub(crate) terms: Terms,
    /// The tick from which it waits no longer.
    pub(crate) deadline: u64,
}

/// Both lines of a group, oldest first. They take memory only while a write waits.
#[derive(Debug, Default)]
pub(crate) struct Lines(Option<Box<[VecDeque<Write>; 2]>>);

impl Lines {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn bytes(&self) -> usize {
        let writes = self.0.iter().flat_map(|lines| lines.iter().flatten());
        writes.map(|write| write.request.size()).sum()
    }

    /// The line for a new write. A 0.12 session stays in one line, because a write that a higher
    /// number of its session has passed is refused for good.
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

    /// Takes out the writes whose tokens are meant.
    pub(crate) fn extract(&mut self, is_meant: impl Fn(u64) -> bool) -> Vec<Write> {
        let mut taken = Vec::new();
        for line in self.0.iter_mut().flat_map(|lines| lines.iter_mut()) {
            for at in (0..line.len()).rev() {
                if is_meant(line[at].token) {
                    taken.extend(line.remove(at));
                }
            }
        }
        self.0.take_if(|lines| lines.iter().all(VecDeque::is_empty));
        taken.reverse();
        taken
    }
}
