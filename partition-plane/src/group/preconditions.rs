//! Checks the preconditions that the host attaches to a request ([`Terms`]): the partition's
//! incarnation, purge generation and end, and whether this node must be the primary. It also
//! computes what a long poll would find, so that the host knows when to run it.

use biplane_wire::v12::status::{END_MISMATCH, HISTORY_UNAVAILABLE, NOT_PRIMARY};
use biplane_wire::{ReplicaId, View};

use super::Group;
use crate::clients::offset_stores::WriteDecision;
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
    /// Like `end`, but with the sends that this replica has and does not know to be committed.
    pub pending_end: u64,
    /// The replica's view, if it is the primary.
    pub led_view: Option<View>,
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

    /// Checks a conditional write against the end that a poll would report. The replica keeps the
    /// order of the requests that it admits, so no batch can get between this check and the write.
    #[cold]
    pub(super) fn check_end(&self, expected: u64, cx: &Context) -> Result<(), WriteDecision> {
        let part = &self.part;
        let has_sends_in_flight = self.clients.has_admitted_sends()
            // These include the sends of earlier views, and those whose clients no longer wait.
            || part.state.unapplied.last_next().is_some()
            // A single node shows a committed batch only once it is written.
            || !cx.has_peers() && part.unwritten_ops().any(|op| op.count() > 0);
        let end = part.last_visible(cx).map_or(0, |last| last + 1);
        // A new primary may not have applied all that its predecessor has confirmed.
        let is_end_known = part.replica.has_applied_view()
            && !self.purge.has_unapplied()
            && !self.has_unreliable_data();
        if is_end_known && end != expected {
            // This does not wait for the sends in flight, since under load there always are some.
            Err(WriteDecision::Refuse(END_MISMATCH))
        } else if is_end_known && !has_sends_in_flight {
            Ok(())
        } else {
            Err(WriteDecision::Wait)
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
        let replica = &self.part.replica;
        let led_view = replica.is_primary().then(|| replica.view());
        Ok(Prospect {
            start,
            end,
            pending_end: end.max(self.part.state.unapplied.last_next().unwrap_or(0)),
            led_view,
        })
    }
}
