//! Who may move a consumer group from outside: a manager of its topic, while it has no members.
//!
//! A seek is one write of an offset in each partition.

use biplane_metadata_plane::state::permissions::Action;
use biplane_wire::request::GetConsumerOffset;
use biplane_wire::{ConsumerKind, ErrorCode};

use super::context::Clients;
use super::session::{Origin, Protocol};

/// The owner generation with which the HTTP listener marks a seek. No session has this epoch.
pub(crate) const AS_MANAGER: u64 = u64::MAX;
/// The offset that a seek stores for a group that is to read offset 0 next.
pub(crate) const BEFORE_START: u64 = u64::MAX;

pub(super) fn is_seek(origin: &Origin, named: &GetConsumerOffset<'_>) -> bool {
    origin.protocol == Protocol::Http
        && named.consumer.kind == ConsumerKind::Group
        && (origin.context()).is_some_and(|context| context.owner_generation == AS_MANAGER)
}

impl Clients<'_> {
    /// A member keeps its position in memory, and would overwrite the seek with its next store.
    pub(super) fn may_seek(
        &self,
        named: &GetConsumerOffset<'_>,
        user_id: u32,
    ) -> Result<(), ErrorCode> {
        let (stream, topic) = self.polled_topic(named, user_id)?;
        let action = Action::ManageTopic(stream, topic.id);
        self.metadata.state().authorize(user_id, action)?;
        match topic.group(&named.consumer.id) {
            Some(group) if group.members().is_empty() => Ok(()),
            _ => Err(ErrorCode::ConsumerGroupPartitionNotOwned),
        }
    }
}
