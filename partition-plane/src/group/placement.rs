//! Decides when a group [places](crate::storage::placement) batches, and when its other work needs
//! segments without a tail, to which the prepare log has no references.

use biplane_wire::Message;

use super::Group;
use crate::node::context::Context;

impl Group {
    /// Appends a prepare to the prepare log, if there is one.
    #[inline]
    pub(super) fn append(&mut self, prepare: Message, cx: &mut Context) {
        let is_large = prepare.size() >= cx.options.placed_bytes_min;
        if is_large && self.may_place(cx) {
            self.storage.place_and_append(prepare, &mut self.part, cx);
        } else {
            self.storage.log.append(prepare, &mut self.part, cx);
        }
    }

    fn may_place(&self, cx: &Context) -> bool {
        cx.places_batches
            && !self.needs_plain_segments(cx)
            && !self.are_files_locked()
            && !self.purge.is_due()
            && !self.part.needs_state_transfer()
    }

    /// Whether the log should have all its prepares itself. An install or a split is about to
    /// replace segments, a damaged segment may lose more, and a disk that is short of space may
    /// soon have none for a rewrite of the log.
    fn needs_plain_segments(&self, cx: &Context) -> bool {
        self.transfer.is_active()
            || self.storage.splitter.has_work(&self.part)
            || self.part.faults.is_damaged()
            || !cx.deferrals.has_space()
    }

    /// Cuts the tail and has the log release the segments, if that is needed.
    pub(super) fn advance_placement(&mut self, cx: &mut Context) {
        if self.storage.has_plain_segments(&self.part) {
            return;
        }
        if self.needs_plain_segments(cx) {
            self.part.references.release_below(u64::MAX);
        }
        if self.transfer.is_active() || self.storage.splitter.has_work(&self.part) {
            self.storage.tail.discard();
        }
        if !self.are_files_locked() {
            self.storage.cut_stale_tail(&mut self.part, cx);
        }
    }
}
