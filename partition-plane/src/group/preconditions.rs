//! Checks the preconditions that the host attaches to a request ([`Terms`]): the partition's
//! incarnation and purge generation, and whether this node must be the primary. It also computes
//! what a long poll would find, so that the host knows when to run it.

use biplane_wire::v12::status::{HISTORY_UNAVAILABLE, NOT_PRIMARY};
use biplane_wire::{ReplicaId, View};

use super::Group;
use crate::format::poll::Strategy;
use crate::format::status::NOT_ACCEPTED;
use crate::node::context::Context;
use crate::node::io::PollQuery;
use crate::node::requests::preconditions::Terms;

/// The range of offsets that a poll would find now. The host uses it for long polls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Prospect {
    /// The offset at which the poll would start; 0 for a poll by timestamp.
    pub start: u64,
    /// The offset after the last message. Because of retention and gaps, there may be no message
    /// between `start` and this.
    pub end: u64,
}

impl Group {
    /// Returns the view and its primary, unless this replica's knowledge of them may be stale.
    pub(crate) fn route(&self, cx: &Context) -> Option<(View, ReplicaId)> {
        let replica = &self.part.replica;
        let knows = replica.is_normal() && replica.is_member() && !cx.is_cut_off;
        knows.then(|| (replica.view(), replica.primary()))
    }

    fn needs_other_node(&self, preconditions: &Terms, cx: &Context) -> bool {
        preconditions.needs_primary && (!self.part.replica.is_primary() || cx.is_cut_off)
    }

    /// Checks the preconditions of a request. The error is the status that refuses it.
    pub(crate) fn check_preconditions(
        &self,
        preconditions: &Terms,
        cx: &Context,
    ) -> Result<(), u32> {
        let spec = &self.part.spec;
        let purge = &self.purge;
        // The partition is ahead of this node's metadata if its log has applied a purge, or has
        // reached the marker of one, that the metadata lacks.
        let is_ahead = purge.applied() > spec.purge_generation
            || purge.has_reached_marker() && !purge.has_unapplied();
        let own = (spec.created_revision, spec.purge_generation);
        match preconditions.incarnation {
            Some(wanted) if wanted < own => Err(HISTORY_UNAVAILABLE),
            Some(wanted) if wanted > own || is_ahead => Err(NOT_ACCEPTED),
            _ if self.needs_other_node(preconditions, cx) => Err(NOT_ACCEPTED),
            _ => Ok(()),
        }
    }

    /// Records a poll that starts beyond the end of the partition. Only the primary knows that end.
    pub(crate) fn record_out_of_range_poll(
        &self,
        query: &PollQuery,
        preconditions: &Terms,
        cx: &mut Context,
    ) {
        let end = self.part.state.next_offset;
        if let Strategy::Offset(offset) = query.strategy
            && offset > end
            && self.part.replica.is_primary()
            && !self.has_unreliable_data()
            && self.check_preconditions(preconditions, cx).is_ok()
        {
            cx.findings
                .out_of_range
                .record(self.part.id(), offset, end, cx.now);
        }
    }

    /// Returns the offsets that a poll would find now, or the status that refuses it.
    pub(crate) fn poll_range(
        &self,
        query: &PollQuery,
        preconditions: &Terms,
        cx: &Context,
    ) -> Result<Prospect, u32> {
        if self.needs_other_node(preconditions, cx) || self.has_unreliable_data() {
            return Err(NOT_PRIMARY);
        }
        self.check_preconditions(preconditions, cx)?;
        let after = |last: Option<u64>| {
            let last = last.filter(|_| !self.purge.has_unapplied());
            last.map_or(0, |it| it.saturating_add(1))
        };
        let end = after(self.part.last_visible(cx));
        let start = match query.strategy {
            Strategy::Offset(offset) => offset,
            Strategy::First | Strategy::Timestamp(_) => 0,
            Strategy::Last => end.saturating_sub(query.count.into()),
            // The stored offset is unknown if its file was lost, or until the ops of earlier views
            // are applied.
            Strategy::Next if !self.knows_offset(query.key) => return Err(NOT_ACCEPTED),
            Strategy::Next => after(self.part.state.offsets.visible(query.key)),
        };
        Ok(Prospect { start, end })
    }
}
