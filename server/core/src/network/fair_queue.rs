//! Queues the frames of many groups for one link, in order within each group, and fairly by bytes
//! between groups.
//!
//! This is weighted fair queueing. Each frame gets the virtual time at which it would finish if all
//! waiting groups shared the link evenly, and the earliest goes first. So beside busy groups, a
//! small frame waits for hardly more than the frame that is being written.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use biplane_wire::{GroupId, Message};

use super::Ended;

/// A frame, and the tick at which it was queued.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) message: Message,
    pub(super) since: u64,
}

#[derive(Debug, Default)]
pub(super) struct FairQueue {
    /// Each frame with its virtual finish time. No group's queue is empty.
    groups: BTreeMap<GroupId, VecDeque<(u64, Waiting)>>,
    /// The virtual finish time of each group's first frame.
    heads: BTreeSet<(u64, GroupId)>,
    /// The bytes that a group would have sent if it had always had frames waiting.
    virtual_time: u64,
    len: usize,
    bytes: usize,
}

impl FairQueue {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len_of(&self, group: GroupId) -> usize {
        self.groups.get(&group).map_or(0, VecDeque::len)
    }

    /// Whether a frame with the same header waits.
    pub(super) fn contains(&self, group: GroupId, message: &Message) -> bool {
        let mut frames = self.groups.get(&group).into_iter().flatten();
        frames.any(|(_, waiting)| waiting.message.header_bytes() == message.header_bytes())
    }

    /// Returns the tick at which the longest-waiting frame was queued.
    pub(super) fn oldest(&self) -> Option<u64> {
        let firsts = self.groups.values().filter_map(VecDeque::front);
        firsts.map(|(_, waiting)| waiting.since).min()
    }

    pub(super) fn push(&mut self, group: GroupId, waiting: Waiting) {
        let size = waiting.message.size();
        let frames = self.groups.entry(group).or_default();
        let start = frames
            .back()
            .map_or(self.virtual_time, |(finish_time, _)| *finish_time);
        let finish_time = start + size as u64;
        if frames.is_empty() {
            self.heads.insert((finish_time, group));
        }
        frames.push_back((finish_time, waiting));
        self.len += 1;
        self.bytes += size;
    }

    /// Drops the frames of the deleted partitions in the set `deleted`, and returns their bytes.
    pub(super) fn drop_deleted(&mut self, deleted: &Ended) -> usize {
        let before = self.bytes;
        self.heads.retain(|(_, group)| !deleted.contains(*group));
        self.groups.retain(|group, frames| {
            let is_deleted = deleted.contains(*group);
            if is_deleted {
                self.len -= frames.len();
                self.bytes -= frames
                    .iter()
                    .map(|(_, waiting)| waiting.message.size())
                    .sum::<usize>();
            }
            !is_deleted
        });
        before - self.bytes
    }

    /// Returns what [`Self::pop`] would return, without removing it.
    pub(super) fn peek(&self) -> Option<&Waiting> {
        let (_, group) = self.heads.first()?;
        self.groups.get(group)?.front().map(|(_, waiting)| waiting)
    }

    pub(super) fn pop(&mut self) -> Option<Waiting> {
        let sharing = self.heads.len() as u64;
        let (_, group) = self.heads.pop_first()?;
        let frames = self.groups.get_mut(&group)?;
        let (finish_time, waiting) = frames.pop_front()?;
        match frames.front() {
            Some((next, _)) => _ = self.heads.insert((*next, group)),
            None => _ = self.groups.remove(&group),
        }
        let size = waiting.message.size();
        self.len -= 1;
        self.bytes -= size;
        // Each waiting group would have sent an equal part of these bytes. Virtual time also
        // reaches at least the virtual start of the frame that is sent.
        let shared = self.virtual_time + size as u64 / sharing;
        self.virtual_time = shared.max(finish_time - size as u64);
        Some(waiting)
    }
}
