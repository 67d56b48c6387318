//! Chooses the view in which the consensus group of a new partition starts.
//!
//! The ids of streams, topics and partitions are reused, and a partition's frames do not name their
//! incarnation, so only the view can separate two incarnations. After a deletion, new groups
//! therefore start in a view that no earlier group has reached. Frames of a deleted group that are
//! still in flight then have an older view, and every replica drops them.
//!
//! The view is part of the prepare (chapter 05 sections 4.2 and 4.3), so all replicas start the
//! group in it, whichever primary chose it. It is kept small, because an Apache Iggy primary always
//! chooses the current metadata view: a group that it creates later would have to advance from
//! there to pass the views of the earlier one.

use biplane_wire::View;

/// The number of views to skip above the highest known one, as a margin for views that are not
/// known: a replica that is cut off advances by one view at every timeout, and its peers learn of
/// that only when it reconnects.
const GAP: u32 = 64;

/// Chooses the first view of new groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreatedViews {
    replica_count: u8,
    /// Highest view that a partition group is known to have been in.
    reached: View,
    /// Whether a partition was deleted since the last choice, so that its id may be reused.
    deleted: bool,
    /// The lowest view in which new groups may start.
    floor: View,
}

impl Default for CreatedViews {
    fn default() -> Self {
        Self::new(1)
    }
}

impl CreatedViews {
    /// Returns the chooser for a cluster in which nothing has been deleted yet.
    #[must_use]
    pub const fn new(replica_count: u8) -> Self {
        Self {
            replica_count,
            reached: View(0),
            deleted: false,
            floor: View(0),
        }
    }

    /// Records that a partition group is or was in this view.
    pub(crate) fn note_reached(&mut self, view: View) {
        self.reached = self.reached.max(view);
    }

    pub(crate) fn reached(&self) -> View {
        self.reached
    }

    /// Records that partitions were deleted, or may have been before this process started.
    pub(crate) fn note_deletion(&mut self) {
        self.deleted = true;
    }

    /// Returns the first view for groups that are created in `metadata_view`. Both views have the
    /// same primary, so the node that creates a partition leads it (chapter 05 section 10.3).
    ///
    /// Returns `metadata_view` itself in a cluster of one node, where no old frames arrive, and if
    /// the view number would overflow.
    pub fn choose(&mut self, metadata_view: View) -> View {
        if self.replica_count < 2 {
            return metadata_view;
        }
        if std::mem::take(&mut self.deleted) {
            self.floor = View(self.reached.0.saturating_add(GAP));
        }
        // The primary is the view modulo the replica count, so multiples of that count keep it.
        let count = u32::from(self.replica_count);
        let steps = self.floor.0.saturating_sub(metadata_view.0).div_ceil(count);
        let climbed = steps
            .checked_mul(count)
            .and_then(|climb| metadata_view.0.checked_add(climb));
        let chosen = View(climbed.unwrap_or(metadata_view.0));
        self.note_reached(chosen);
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_deletions_it_is_the_metadata_view() {
        let mut views = CreatedViews::new(3);
        views.note_reached(View(9));
        assert_eq!(views.choose(View(4)), View(4));
        assert_eq!(views.choose(View(5)), View(5));
    }

    #[test]
    fn after_a_deletion_it_is_above_everything_reached_and_keeps_the_primary() {
        let mut views = CreatedViews::new(3);
        let mut last = View(0);
        for (metadata, reached) in [(0, 0), (1, 80), (1, 3), (7, 900), (8, 901)] {
            views.note_reached(View(reached));
            views.note_deletion();
            let chosen = views.choose(View(metadata));
            assert!(chosen.0 >= last.max(View(reached)).0 + GAP, "{chosen}");
            assert_eq!(chosen.primary(3), View(metadata).primary(3));
            last = chosen;
        }
    }

    #[test]
    fn creations_in_a_row_share_a_view() {
        let mut views = CreatedViews::new(3);
        views.note_deletion();
        let chosen = views.choose(View(2));
        assert_eq!(views.choose(View(2)), chosen);
        views.note_reached(View(chosen.0 + 5));
        assert_eq!(views.choose(View(2)), chosen, "nothing was deleted");
    }

    #[test]
    fn a_cluster_of_one_and_the_end_of_the_numbers_fall_back() {
        let mut single = CreatedViews::new(1);
        single.note_reached(View(7));
        single.note_deletion();
        assert_eq!(single.choose(View(0)), View(0));
        let mut views = CreatedViews::new(3);
        views.note_reached(View(u32::MAX - 1));
        views.note_deletion();
        assert_eq!(views.choose(View(1)), View(1));
    }
}
