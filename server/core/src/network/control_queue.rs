//! The FIFO queue of the small control frames that partitions send to one peer, such as
//! acknowledgements, heartbeats and view change messages.
//!
//! Primaries and elections repeat their frames on a timer. When thousands of them fill a link, the
//! copies would pile up faster than it carries them. So a newer frame replaces the queued one, and
//! takes its place in the queue.

use std::collections::{BTreeMap, VecDeque};

use biplane_wire::{
    Command, CommitHeader, DoViewChangeHeader, GroupId, Message, RequestStartViewHeader,
    StartViewChangeHeader, StartViewHeader, View, xxh3,
};

/// The key under which a newer frame replaces a queued one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReplacementKey {
    /// A group, and the type (`Command`) of one of its view change messages.
    ViewChange(GroupId, u8),
    /// A group's heartbeat, which is a `Commit` frame. The view is part of the key, so that a
    /// heartbeat cannot overtake the `StartView` of its view.
    Heartbeat(GroupId, View),
    /// The hash of a peer query or of its answer, which are state transfer frames without a body.
    /// Several run at once, so only an identical frame replaces one.
    Query(u64),
}

#[derive(Debug)]
enum Entry {
    /// A frame that nothing replaces.
    Frame(Message),
    /// Stands for the newest frame with this key, which is in `latest`.
    Latest(ReplacementKey),
}

#[derive(Debug, Default)]
pub(super) struct ControlQueue {
    /// The queue. Each entry has the tick at which it was first queued.
    entries: VecDeque<(u64, Entry)>,
    latest: BTreeMap<ReplacementKey, Message>,
}

impl ControlQueue {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the tick at which the first entry was queued.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.entries.front().map(|(since, _)| *since)
    }

    /// Keeps later frames from replacing those that are queued now. After a deletion, a frame of a
    /// new partition with the same id would otherwise overtake the barrier.
    pub(super) fn stop_replacing(&mut self) {
        self.entries =
            std::iter::from_fn(|| self.oldest().zip(self.pop().map(Entry::Frame))).collect();
    }

    /// Queues a frame, and returns the frame that it replaces.
    pub(super) fn push(&mut self, message: Message, now: u64) -> Option<Message> {
        let Some(key) = replacement_key(&message) else {
            self.entries.push_back((now, Entry::Frame(message)));
            return None;
        };
        let replaced = self.latest.insert(key, message);
        if replaced.is_none() {
            self.entries.push_back((now, Entry::Latest(key)));
        }
        replaced
    }

    pub(super) fn pop(&mut self) -> Option<Message> {
        match self.entries.pop_front()?.1 {
            Entry::Frame(message) => Some(message),
            Entry::Latest(key) => self.latest.remove(&key),
        }
    }
}

fn replacement_key(message: &Message) -> Option<ReplacementKey> {
    let group = match message.command() {
        Command::StartViewChange => message.header::<StartViewChangeHeader>().group(),
        Command::DoViewChange => message.header::<DoViewChangeHeader>().group(),
        Command::RequestStartView => message.header::<RequestStartViewHeader>().group(),
        Command::StartView => message.header::<StartViewHeader>().group(),
        Command::Commit => {
            let header = message.header::<CommitHeader>();
            return Some(ReplacementKey::Heartbeat(
                header.group(),
                header.frame.view(),
            ));
        }
        Command::RequestStateTransfer | Command::StateTransferTarget
            if message.body().is_empty() =>
        {
            return Some(ReplacementKey::Query(xxh3(message.header_bytes())));
        }
        _ => return None,
    };
    Some(ReplacementKey::ViewChange(group, message.command() as u8))
}
