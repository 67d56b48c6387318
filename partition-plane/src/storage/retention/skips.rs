//! Finds the messages that strict retention deletes although a consumer has not read them.

use crate::format::segments::Segment;
use crate::log::partition::Partition;
use crate::node::problems::findings::Skip;

/// Returns what the slowest consumer misses if the oldest `count` segments are removed.
pub(super) fn in_oldest(count: usize, part: &Partition) -> Option<Skip> {
    let stored = part.state.offsets.committed_all().into_iter();
    let positions = stored.filter_map(|(key, offset)| Some((key.holds_from(offset)?, key)));
    let (unread_from, key) = positions.min()?;
    let unread_in = |segment: &Segment| {
        // Gap batches have offsets, but are no messages.
        let gaps = part.segments.gap_runs.of(segment).iter();
        let gaps = gaps.map(|run| {
            run.offsets
                .end
                .saturating_sub(run.offsets.start.max(unread_from))
        });
        let unread = segment.next.saturating_sub(unread_from);
        unread.min(segment.messages).saturating_sub(gaps.sum())
    };
    let removed = || part.segments.iter().take(count);
    let messages = removed().map(unread_in).sum();
    let end = removed().next_back()?.next;
    (messages > 0).then(|| Skip {
        group: part.id(),
        key: key.owner(),
        offsets: unread_from.max(part.segments.start())..end,
        messages,
    })
}
