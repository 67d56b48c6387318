//! The small frames of partitions, in the order in which they came.
//!
//! Primaries and elections repeat their frames on a timer. When thousands of them fill a link, the
//! copies would pile up faster than it carries them, so a frame takes the place of its predecessor.

use std::collections::{BTreeMap, VecDeque};

use biplane_wire::{
    Command, CommitHeader, DoViewChangeHeader, GroupId, Message, RequestStartViewHeader,
    StartViewChangeHeader, StartViewHeader, View, xxh3,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// A group, and the command of a frame of its election.
    Step(GroupId, u8),
    /// A heartbeat does not pass the `StartView` of its view.
    Heartbeat(GroupId, View),
    /// The hash of a query or of its answer. Several run at once, so only a twin takes its place.
    Query(u64),
}

#[derive(Debug)]
enum Entry {
    Frame(Message),
    Latest(Subject),
}

#[derive(Debug, Default)]
pub(super) struct ControlQueue {
    /// Each with the tick at which its place was taken.
    entries: VecDeque<(u64, Entry)>,
    latest: BTreeMap<Subject, Message>,
}

impl ControlQueue {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The tick since which the next frame has had its place.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.entries.front().map(|(since, _)| *since)
    }

    /// No later frame takes the place of one that waits now.
    pub(super) fn fix_order(&mut self) {
        self.entries =
            std::iter::from_fn(|| self.oldest().zip(self.pop().map(Entry::Frame))).collect();
    }

    /// Returns the frame that this one replaces.
    pub(super) fn push(&mut self, message: Message, now: u64) -> Option<Message> {
        let Some(subject) = subject_of(&message) else {
            self.entries.push_back((now, Entry::Frame(message)));
            return None;
        };
        let replaced = self.latest.insert(subject, message);
        if replaced.is_none() {
            self.entries.push_back((now, Entry::Latest(subject)));
        }
        replaced
    }

    pub(super) fn pop(&mut self) -> Option<Message> {
        match self.entries.pop_front()?.1 {
            Entry::Frame(message) => Some(message),
            Entry::Latest(subject) => self.latest.remove(&subject),
        }
    }
}

fn subject_of(message: &Message) -> Option<Subject> {
    let group = match message.command() {
        Command::StartViewChange => message.header::<StartViewChangeHeader>().group(),
        Command::DoViewChange => message.header::<DoViewChangeHeader>().group(),
        Command::RequestStartView => message.header::<RequestStartViewHeader>().group(),
        Command::StartView => message.header::<StartViewHeader>().group(),
        Command::Commit => {
            let header = message.header::<CommitHeader>();
            return Some(Subject::Heartbeat(header.group(), header.frame.view()));
        }
        Command::RequestStateTransfer | Command::StateTransferTarget
            if message.body().is_empty() =>
        {
            return Some(Subject::Query(xxh3(message.header_bytes())));
        }
        _ => return None,
    };
    Some(Subject::Step(group, message.command() as u8))
}
