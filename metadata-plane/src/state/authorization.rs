//! Checks that a user may execute a metadata operation. The check runs when the committed op is
//! applied, so every replica decides it against the same state.
//!
//! The operation's target is looked up first. If it does not exist, the check passes and the
//! operation fails with "not found", so a missing target is reported before a missing permission
//! (protocol specification, chapter 05, section 8.1).

use super::MetadataState;
use super::permissions::{Action, Rules};
use super::users::ROOT_USER_ID;
use biplane_wire::request::MetadataBody;
use biplane_wire::{ErrorCode, Identifier};

impl MetadataState {
    /// Whether the user's permissions allow `action`.
    ///
    /// A user that is deleted or has no permissions is allowed nothing. Root needs no exemption
    /// here, because it has every global (server-wide) permission.
    pub fn is_allowed(&self, user_id: u32, action: Action) -> bool {
        self.users
            .permissions(user_id)
            .is_some_and(|granted| Rules(granted).allow(action))
    }

    /// Like [`MetadataState::is_allowed`], but returns the error with which a read is refused.
    ///
    /// # Errors
    ///
    /// `Unauthorized`.
    pub fn authorize(&self, user_id: u32, action: Action) -> Result<(), ErrorCode> {
        if self.is_allowed(user_id, action) {
            Ok(())
        } else {
            Err(ErrorCode::Unauthorized)
        }
    }

    /// Returns the error if the user may not execute the operation.
    pub(super) fn check_permission(
        &self,
        user_id: u32,
        body: &MetadataBody<'_>,
    ) -> Option<ErrorCode> {
        if user_id == ROOT_USER_ID {
            return None;
        }
        let action = self.action_of(user_id, body)?;
        self.authorize(user_id, action).err()
    }

    /// Returns the action that the user must be allowed, or `None` if the operation needs no
    /// permission or its target does not exist.
    fn action_of(&self, user_id: u32, body: &MetadataBody<'_>) -> Option<Action> {
        match body {
            MetadataBody::CreateStream(_) => Some(Action::CreateStream),
            MetadataBody::UpdateStream(body) => self.manage_stream(&body.stream),
            MetadataBody::DeleteStream(body) | MetadataBody::PurgeStream(body) => {
                self.manage_stream(&body.stream)
            }
            MetadataBody::CreateTopicWithAssignments(body) => self
                .streams
                .stream_id(&body.request.stream)
                .map(Action::CreateTopic),
            MetadataBody::UpdateTopic(body) => self.manage_topic(&body.stream, &body.topic),
            MetadataBody::DeleteTopic(body) | MetadataBody::PurgeTopic(body) => {
                self.manage_topic(&body.stream, &body.topic)
            }
            MetadataBody::CreatePartitionsWithAssignments(body) => {
                self.manage_topic(&body.request.stream, &body.request.topic)
            }
            MetadataBody::DeletePartitions(body) => self.manage_topic(&body.stream, &body.topic),
            MetadataBody::TruncatePartition(body) => self.manage_topic(&body.stream, &body.topic),
            MetadataBody::CreateConsumerGroup(body) => self.read_topic(&body.stream, &body.topic),
            MetadataBody::DeleteConsumerGroup(body) => self.read_topic(&body.stream, &body.topic),
            MetadataBody::JoinConsumerGroup(body) => self.read_topic(&body.stream, &body.topic),
            MetadataBody::LeaveConsumerGroup(body) => self.read_topic(&body.stream, &body.topic),
            MetadataBody::CreateUser(_)
            | MetadataBody::UpdateUser(_)
            | MetadataBody::DeleteUser(_)
            | MetadataBody::UpdatePermissions(_) => Some(Action::ManageUsers),
            MetadataBody::ChangePassword(body) => {
                let target = self.users.user_id(&body.user)?;
                (target != user_id).then_some(Action::ManageUsers)
            }
            MetadataBody::Register
            | MetadataBody::Logout
            | MetadataBody::RemoveConsumerGroupMember(_)
            | MetadataBody::CompleteConsumerGroupRevocation(_)
            | MetadataBody::CreatePersonalAccessToken(_)
            | MetadataBody::DeletePersonalAccessToken(_) => None,
        }
    }

    fn manage_stream(&self, stream: &Identifier<'_>) -> Option<Action> {
        self.streams.stream_id(stream).map(Action::ManageStream)
    }

    fn manage_topic(&self, stream: &Identifier<'_>, topic: &Identifier<'_>) -> Option<Action> {
        let (stream, topic) = self.streams.topic(stream, topic).ok()?;
        Some(Action::ManageTopic(stream.id, topic.id))
    }

    fn read_topic(&self, stream: &Identifier<'_>, topic: &Identifier<'_>) -> Option<Action> {
        let (stream, topic) = self.streams.topic(stream, topic).ok()?;
        Some(Action::ReadTopic(stream.id, topic.id))
    }
}
