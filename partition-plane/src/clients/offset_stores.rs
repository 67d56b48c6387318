//! Decides whether a *store*, a request to set a consumer offset, produces an op.
//!
//! The host chooses a [`StoreMode`]: `Overwrite` always stores, `Raise` never lowers the offset,
//! `Confirm` only checks that it is already that high, and `Discard` ignores the request.
//! `Acknowledge` raises it unless it may have been rewound since a poll. The comparison happens
//! here because only the primary knows the stores in flight.

use biplane_vsr::mutated;
use biplane_wire::{FrameBuffer, RoutedRequestHeader, View};

use crate::format::consumer_offsets::{ConsumerKey, ConsumerOffsets};
use crate::format::poll_reply::PollOrigin;
use crate::format::status;
use crate::log::admission;
use crate::node::requests::preconditions::StoreMode;

/// What becomes of a new write, given the state of the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteDecision {
    /// The request becomes an op.
    Write,
    /// The store of this key succeeds without an op.
    Skip(ConsumerKey),
    /// The outcome depends on a write that has not committed yet.
    Wait,
    /// The request is refused with this status.
    Refuse(u32),
}

/// Decides on a request. Any request other than an offset store gets `Write`.
pub(crate) fn decide(
    request: &FrameBuffer,
    mode: StoreMode,
    offsets: &ConsumerOffsets,
) -> WriteDecision {
    if mode == StoreMode::Overwrite {
        return WriteDecision::Write;
    }
    let operation = request.header::<RoutedRequestHeader>().operation();
    match admission::stored(operation, request.body()) {
        Some((key, offset)) => compare(key, offset, mode, offsets),
        None => WriteDecision::Write,
    }
}

/// Checks the origin of an acknowledgement in the primary's `view`. `is_deleting` says whether a
/// deletion of any offset is in flight, which `offsets` does not track.
#[cold]
pub(crate) fn check_origin(
    request: &FrameBuffer,
    origin: PollOrigin,
    (view, is_deleting): (View, bool),
    offsets: &ConsumerOffsets,
) -> Result<(), WriteDecision> {
    let operation = request.header::<RoutedRequestHeader>().operation();
    let Some(key) = admission::stored_key(operation, request.body()) else {
        return Ok(());
    };
    // A rewind to the start is stored under the group's other key.
    let mut keys = key.mutually_exclusive_key().into_iter().chain([key]);
    let is_changing = is_deleting || keys.any(|it| offsets.max_offset_after_pending(it).is_some());
    let now = PollOrigin::new(view, offsets.committed(key));
    if now.view != origin.view && !mutated!(AckIgnoresView) {
        Err(WriteDecision::Refuse(status::NOT_OWNED))
    } else if is_changing && !mutated!(AckOvertakesStore) {
        Err(WriteDecision::Wait)
    } else if now.start < origin.start && !mutated!(AckIgnoresStart) {
        Err(WriteDecision::Refuse(status::NOT_OWNED))
    } else {
        Ok(())
    }
}

fn compare(
    key: ConsumerKey,
    offset: u64,
    mode: StoreMode,
    offsets: &ConsumerOffsets,
) -> WriteDecision {
    // The highest value that the offset can reach through the stores in flight, if there are any.
    let ceiling = offsets.max_offset_after_pending(key);
    match mode {
        StoreMode::Overwrite => WriteDecision::Write,
        StoreMode::Discard => WriteDecision::Skip(key),
        // Write even if this equals the committed offset, which a store in flight may be lowering.
        StoreMode::Raise if ceiling == Some(offset) => WriteDecision::Write,
        _ if Some(offset) <= offsets.committed(key) => WriteDecision::Skip(key),
        _ if Some(offset) <= ceiling => WriteDecision::Wait,
        StoreMode::Raise | StoreMode::Acknowledge(_) => WriteDecision::Write,
        // Only the consumer group's member that owns the partition may advance the offset.
        StoreMode::Confirm => WriteDecision::Refuse(status::NOT_OWNED),
    }
}

#[cfg(test)]
mod tests {
    use super::StoreMode::{Confirm, Discard, Raise};
    use super::WriteDecision::{Refuse, Wait, Write};
    use super::*;

    const KEY: ConsumerKey = ConsumerKey::Group(1);
    const SKIP: WriteDecision = WriteDecision::Skip(KEY);
    const REFUSE: WriteDecision = Refuse(status::NOT_OWNED);

    #[test]
    fn a_store_is_compared_with_the_committed_offset_and_with_stores_in_flight() {
        for (mode, under_way, expected) in [
            (Raise, None, [SKIP, SKIP, Write, Write, Write]),
            (Raise, Some(2), [SKIP, Write, Write, Write, Write]),
            (Raise, Some(7), [SKIP, SKIP, Wait, Write, Write]),
            (Confirm, None, [SKIP, SKIP, REFUSE, REFUSE, REFUSE]),
            (Confirm, Some(7), [SKIP, SKIP, Wait, Wait, REFUSE]),
            (Discard, Some(7), [SKIP; 5]),
        ] {
            let mut offsets = ConsumerOffsets::new(1);
            offsets.store(KEY, 5);
            if let Some(offset) = under_way {
                // Records a store that is admitted and not yet committed.
                offsets.record_pending_store(KEY, offset);
            }
            let decisions = [4, 5, 6, 7, 8].map(|offset| compare(KEY, offset, mode, &offsets));
            assert_eq!(decisions, expected, "{mode:?} behind {under_way:?}");
        }
    }
}
