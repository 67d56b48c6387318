//! The messages that a member has written out, until it stores their offsets. Into a pipe or a
//! socket, that is once the reader has taken them.

use std::collections::{BTreeMap, VecDeque};

/// A message that is written whole.
#[derive(Clone, Copy)]
pub(super) struct Delivered {
    pub(super) partition: u32,
    pub(super) offset: u64,
    /// The length of the output up to its last byte.
    pub(super) end: u64,
}

/// By partition: the incarnation that the offsets belong to, and the messages, oldest first.
#[derive(Default)]
pub(super) struct Unstored(BTreeMap<u32, (u64, VecDeque<Delivered>)>);

impl Unstored {
    pub(super) fn push(&mut self, message: Delivered, incarnation: u64) {
        let entry = self.0.entry(message.partition);
        let (_, messages) = entry.or_insert_with(|| (incarnation, VecDeque::new()));
        messages.push_back(message);
    }

    /// Removes the messages within the first `length` bytes of the output. Returns the last one of
    /// each partition, with its incarnation.
    pub(super) fn take_within(&mut self, length: u64) -> Vec<(Delivered, u64)> {
        let mut taken = Vec::new();
        self.0.retain(|_, (incarnation, messages)| {
            let count = messages.partition_point(|message| message.end <= length);
            let last = messages.drain(..count).next_back();
            taken.extend(last.map(|message| (message, *incarnation)));
            !messages.is_empty()
        });
        taken
    }

    pub(super) fn last_offset(&self, partition: u32) -> Option<u64> {
        Some(self.0.get(&partition)?.1.back()?.offset)
    }

    pub(super) fn forget(&mut self, partition: u32) {
        self.0.remove(&partition);
    }
}
