//! Tracks into which segments the prepare log has references, so that none of them is removed or
//! replaced before the log has let go of it. `storage/placement.rs` explains references.

use std::collections::VecDeque;

use biplane_wire::Op;

use crate::format::segments::Segments;

/// The references that a restart might follow. It may list some that a truncation or a rewrite of
/// the log has already removed.
#[derive(Debug, Default)]
pub(crate) struct References {
    /// The op of each, and the start offset of its segment.
    list: VecDeque<(Op, u64)>,
    /// A removal waits until no segment that starts below this offset has references.
    awaited_below: u64,
}

impl References {
    pub(crate) fn add(&mut self, op: Op, segment: u64) {
        self.list.push_back((op, segment));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns the ops of the references.
    pub(crate) fn ops(&self) -> impl Iterator<Item = Op> {
        self.list.iter().map(|(op, _)| *op)
    }

    /// Returns the start offset of the oldest segment with references.
    fn first_segment(&self) -> Option<u64> {
        self.list.iter().map(|(_, segment)| *segment).min()
    }

    /// Asks the log to *release* the segments that start below `offset`: to drain or inline its
    /// references to them. Returns whether there are none.
    pub(crate) fn release_below(&mut self, offset: u64) -> bool {
        let is_released = self.first_segment().is_none_or(|first| first >= offset);
        if !is_released {
            self.awaited_below = self.awaited_below.max(offset);
        }
        is_released
    }

    /// Returns how many of the oldest `count` of `segments` are released, and asks for the rest.
    pub(crate) fn release_oldest(&mut self, count: usize, segments: &Segments) -> usize {
        let Some(first) = self.first_segment() else {
            return count;
        };
        self.release_below(segments.iter().nth(count).map_or(u64::MAX, |it| it.start));
        let oldest = segments.iter().take(count);
        oldest.take_while(|segment| segment.start < first).count()
    }

    /// Whether a release has been asked for, and is not complete.
    pub(crate) fn is_release_awaited(&self) -> bool {
        self.awaited_below > 0
    }

    /// Whether the segment that begins at `start` is among those to release.
    pub(crate) fn is_releasing(&self, start: u64) -> bool {
        start < self.awaited_below
    }

    /// Forgets the references below `op`, which no restart follows any more.
    pub(crate) fn forget_below(&mut self, op: Op) {
        self.list.retain(|(other, _)| *other >= op);
        let below = std::mem::take(&mut self.awaited_below);
        self.release_below(below);
    }

    /// Forgets all references, because the log has inlined them.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
