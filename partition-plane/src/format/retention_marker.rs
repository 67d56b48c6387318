//! The two operations by which retention goes through a partition's log.
//!
//! Like the [purge marker](super::purge_marker), each deletes the offset of a consumer group that
//! cannot exist, which changes nothing on a replica that does not know them. Their place in the
//! log says which purge generation they mean.

use biplane_wire::{FrameBuffer, GroupId, Message, Operation, PrepareHeader};

use super::consumer_offsets::ConsumerKey;
use super::own_request::{self, AUTO_COMMIT_CLIENT};

pub(crate) const KEY: ConsumerKey = ConsumerKey::Group(u32::MAX - 2);
/// The request number of a roll marker. That of a drop marker is its offset.
const ROLL: u64 = 1 << 63;

/// The segments that lie wholly below `offset` go, unless a stored offset holds them.
pub(crate) fn drop_below(group: GroupId, offset: u64) -> FrameBuffer {
    own_request::frame(group, offset, KEY, None)
}

/// If the very next op is a batch, it begins a new segment. So a replica needs nothing but the
/// header of its applied op, which checkpoints and state transfers carry.
pub(crate) fn roll(group: GroupId) -> FrameBuffer {
    own_request::frame(group, ROLL, KEY, None)
}

/// The prepare of a roll marker, of which a restart has left only the header.
pub(crate) fn roll_from(header: &PrepareHeader) -> Option<Message> {
    is_roll(header).then(|| Message::from_parts(*header, roll(header.group()).body()))
}

fn is_own_delete(header: &PrepareHeader) -> bool {
    header.operation() == Operation::DeleteConsumerOffset && header.client().0 == AUTO_COMMIT_CLIENT
}

pub(crate) fn is_roll(header: &PrepareHeader) -> bool {
    is_own_delete(header) && header.request().0 == ROLL
}

/// The offset of a drop marker, for an op on the consumer offset `key`.
pub(crate) fn dropped_below(header: &PrepareHeader, key: ConsumerKey) -> Option<u64> {
    (key == KEY && is_own_delete(header) && !is_roll(header)).then(|| header.request().0)
}
