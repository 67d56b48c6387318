//! When a primary ends the active segment before it is full, so that retention can take it.

use biplane_vsr::constants::TICK_MICROS;

use crate::format::marker::Marker;
use crate::format::own_request::OWN_TOKEN;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::storage::retention::rule;

/// No size limit ends a segment below this size.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Segments from which on age ends no further one while a consumer offset holds the oldest.
const HELD_SEGMENTS_MAX: usize = 8;

/// What a primary has admitted for the active segment, committed or not.
#[derive(Debug, Clone, Copy)]
struct Filling {
    bytes: u64,
    began_micros: u64,
}

impl Filling {
    /// A segment whose index is not loaded counts as old.
    fn of(part: &Partition, now_micros: u64) -> Self {
        let active = part.segments.active();
        let first = active.index.first().filter(|entry| entry.position == 0);
        let unwritten = part.unwritten().map(|batch| batch.meta().len);
        Self {
            bytes: part.segments.gap_runs.weight(active) + unwritten.sum::<u64>(),
            began_micros: match active.size {
                0 => part
                    .unwritten()
                    .next()
                    .map_or(now_micros, |batch| batch.timestamp),
                _ => first.map_or(0, |entry| entry.timestamp),
            },
        }
    }

    fn is_due(&mut self, part: &Partition, cx: &Context) -> bool {
        let options = &part.spec.options;
        let bytes_max = rule::share(options).map(|share| SEGMENT_BYTES_MIN.max(share / 2));
        if bytes_max.is_some_and(|most| most < options.segment_size && self.bytes >= most) {
            return true;
        }
        let pass_micros = cx.limits.retention_ticks.saturating_mul(TICK_MICROS);
        let span = rule::expiry(options).map(|expiry| expiry.max(pass_micros) / 2);
        if span.is_none_or(|span| cx.stamp_micros().abs_diff(self.began_micros) < span) {
            return false;
        }
        let is_held = part.segments.count() >= HELD_SEGMENTS_MAX
            && rule::count_below(&part.segments, part.unread_from()) == 0;
        if is_held {
            self.began_micros = cx.stamp_micros();
        }
        !is_held
    }
}

/// Of one primary, from its election or the last purge.
#[derive(Debug, Default)]
pub(super) struct Roller {
    filling: Option<Filling>,
    /// The next offset when the last marker was proposed.
    rolled_at: u64,
}

impl Roller {
    /// Proposes a roll marker if the batch that is proposed next should begin a segment. The error
    /// is the status that refuses the batch.
    pub(super) fn precede(
        &mut self,
        batch_bytes: usize,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Result<(), u32> {
        if !cx.rolls_early(part.id()) {
            self.filling = None;
            return Ok(());
        }
        let next = part.state.next_offset;
        // A replica that has yet to drop its last segment must not append to it.
        let is_emptied =
            next != self.rolled_at && part.state.drops.highest().max(part.segments.start()) == next;
        let filling = self
            .filling
            .get_or_insert_with(|| Filling::of(part, cx.stamp_micros()));
        if is_emptied || filling.is_due(part, cx) {
            part.propose(OWN_TOKEN, Marker::Roll.frame(part.id()), cx)?;
            self.rolled_at = next;
            filling.bytes = 0;
            filling.began_micros = cx.stamp_micros();
        }
        filling.bytes += batch_bytes as u64;
        Ok(())
    }
}
