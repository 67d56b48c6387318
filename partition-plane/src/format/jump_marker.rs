//! The operation by which a partition goes on behind the offsets that a loss may have taken.
//!
//! A replica acknowledges no offset that lies a whole [`LEASE`] above what it has synced. Every
//! committed offset is therefore within a lease of the synced end of a majority, and so of the log
//! of whoever wins the next election. That primary jumps by a lease.
//!
//! Like the [purge marker](super::purge_marker), it deletes the offset of a consumer group that
//! cannot exist. Its request number is the offset at which the messages go on.

use std::ops::Range;

use biplane_wire::{FrameBuffer, GroupId, Operation, PrepareHeader};

use super::consumer_offsets::ConsumerKey;
use super::offset_request::OffsetRequest;
use super::own_request::{self, AUTO_COMMIT_CLIENT};
pub(crate) use crate::config::options::JUMP_LEASE as LEASE;

const KEY: ConsumerKey = ConsumerKey::Group(u32::MAX - 3);

/// The marker of a log whose next offset is `from`.
pub(crate) fn frame(group: GroupId, from: u64, lease: u64) -> FrameBuffer {
    own_request::frame(group, from.saturating_add(lease), KEY, None)
}

/// The offsets that a prepare skips, if it is a marker.
pub(crate) fn skipped(header: &PrepareHeader, body: &[u8], lease: u64) -> Option<Range<u64>> {
    let is_marker = header.operation() == Operation::DeleteConsumerOffset
        && header.client().0 == AUTO_COMMIT_CLIENT
        && OffsetRequest::decode(header.operation(), body).is_ok_and(|found| found.key == KEY);
    let to = header.request().0;
    is_marker.then(|| to.saturating_sub(lease)..to)
}
