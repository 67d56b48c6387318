//! The route handlers. Each parses its request, asks the core, and formats the reply.

mod backup;
mod deletions;
mod messages;
mod offsets;
mod options;
mod patch;
mod streams;
mod system;
mod topics;
mod users;
pub(super) mod workers;

use std::sync::Arc;

use biplane_wire::request::ClientRequest as R;
use biplane_wire::{Codec, Options, TlvBuilder};

use super::Web;
use super::answer::Answer;
use super::call::{Call, Caller};
use super::page;
use super::route::Endpoint as E;
use crate::core::Steering;
use crate::core::export::Query;
use crate::driver::threads::bulk;
use biplane_wire::ErrorCode;

/// A handler's response. An error response is `Err`, so that `?` returns it early.
pub(crate) type Served = Result<Answer, Answer>;

/// Checks one option of a topic, as a creation would. The error says what the value must be.
pub(crate) fn check_topic_option(key: &str, text: &str) -> Result<(), &'static str> {
    let suits = options::OptionValue::Text(text.to_owned()).suits(key);
    suits.then_some(()).ok_or(options::values_of(key))
}

impl Web {
    /// Serves a route that needs no login.
    pub(crate) async fn serve_public(self: &Arc<Self>, endpoint: E, call: &Call) -> Served {
        match endpoint {
            E::Page => Ok(page::file(call.parameter(0))),
            E::Ping => Ok(Answer::text(200, "pong").without_view()),
            E::Live => Ok(self.live()),
            E::Serving => Ok(self.serving()),
            E::Primary => Ok(self.primary()),
            E::Ready => Ok(self.ready()),
            E::NodeMark => Ok(self.node_mark()),
            E::Login => self.log_in(call).await,
            E::RefreshToken => self.refresh_token(call).await,
            E::TokenLogin => self.log_in_by_token(call).await,
            _ => Err(Answer::empty(404)),
        }
    }

    /// A metadata write whose answer has no content.
    async fn commit(self: &Arc<Self>, call: &Call, caller: &Caller, request: R<'_>) -> Served {
        self.write(call, caller, &request).await?;
        Ok(Answer::empty(204))
    }

    /// Serves a route on this node.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        endpoint: E,
        call: &Call,
        caller: &Caller,
    ) -> Served {
        match endpoint {
            // These answers grow with the topics and consumers.
            E::Metrics
            | E::StatusGroups
            | E::StatusMembers
            | E::StatusTopics
            | E::StatusConsumers => bulk::leave_loop().await,
            // A send leaves after the check of its rights, and a poll ignores its body.
            E::Send | E::Ingest | E::IngestBatches | E::DeferredPoll => {}
            _ => bulk::leave_loop_for(call.body.len()).await,
        }
        self.refuse_ambiguous_deletion(endpoint, call).await?;
        self.refuse_deletion_with_members(endpoint, call, caller)
            .await?;
        let commit = |request| self.commit(call, caller, request);
        match endpoint {
            E::Status => self.status(caller).await,
            E::StatusGroups => self.status_groups(call, caller).await,
            E::StatusMembers => self.status_members(caller).await,
            E::StatusTopics => self.status_topics(call, caller).await,
            E::StatusConsumers => self.status_consumers(call, caller).await,
            E::EvictClient => self.evict_client(call, caller).await,
            E::Drain => self.steer(call, caller, Steering::Drain).await,
            E::Undrain => self.steer(call, caller, Steering::Undrain).await,
            E::ConfirmEmpty => self.confirm_empty(call, caller).await,
            E::Lead => self.lead(call, caller).await,
            E::Freeze => self.freeze(call, caller, Steering::Freeze).await,
            E::Thaw => self.freeze(call, caller, Steering::Thaw).await,
            E::Metrics => self.metrics(caller).await,
            E::Stats => self.stats(call, caller).await,
            E::ClusterMetadata => self.cluster_metadata(call, caller).await,
            E::Nodes => Ok(self.nodes(call, caller)),
            E::Relay => self.relay(call, caller).await,
            E::Clients => self.clients(call, caller).await,
            E::Client => self.client(call, caller).await,
            E::Options => self.options(call),
            E::Snapshot => self.snapshot(call, caller).await,
            E::BackupCompletion => self.record_backup(call, caller).await,
            E::BackupMetadata => self.export(call, caller, Query::Metadata).await,
            E::BackupSurvey => self.export(call, caller, Query::Survey(call.json()?)).await,
            E::BackupBatches => self.export(call, caller, Query::Read(call.json()?)).await,
            E::Logout => self.log_out(call, caller).await,
            E::Users => self.users(call, caller).await,
            E::CreateUser => self.create_user(call, caller).await,
            E::User => self.user(call, caller).await,
            E::UpdateUser => self.update_user(call, caller).await,
            E::DeleteUser => self.delete_user(call, caller).await,
            E::ChangePassword => self.change_password(call, caller).await,
            E::UpdatePermissions => self.update_permissions(call, caller).await,
            E::Tokens => self.tokens(call, caller).await,
            E::CreateToken | E::CreateUserToken => self.create_token(call, caller).await,
            E::DeleteToken => self.delete_token(call, caller).await,
            E::UserTokens => self.user_tokens(call, caller).await,
            E::DeleteUserToken => self.delete_user_token(call, caller).await,
            E::ResetPassword => self.reset_password(call, caller).await,
            E::EndAccess => self.end_access(call, caller).await,
            E::UserSessions => self.user_sessions(call, caller).await,
            E::Streams => self.streams(call, caller).await,
            E::CreateStream => self.create_stream(call, caller).await,
            E::Stream => self.stream(call, caller).await,
            E::UpdateStream => self.update_stream(call, caller).await,
            E::DeleteStream => commit(R::DeleteStream(call.stream()?)).await,
            E::PurgeStream => commit(R::PurgeStream(call.stream()?)).await,
            E::Topics => self.topics(call, caller).await,
            E::CreateTopic => self.create_topic(call, caller).await,
            E::Topic => self.topic(call, caller).await,
            E::UpdateTopic => self.update_topic(call, caller).await,
            E::DeleteTopic => commit(R::DeleteTopic(call.topic()?)).await,
            E::PurgeTopic => commit(R::PurgeTopic(call.topic()?)).await,
            E::CreatePartitions => self.create_partitions(call, caller).await,
            E::DeletePartitions => self.delete_partitions(call, caller).await,
            E::DeleteSegments => self.delete_segments(call, caller).await,
            E::Groups => self.groups(call, caller).await,
            E::CreateGroup => self.create_group(call, caller).await,
            E::Group => self.group(call, caller).await,
            E::DeleteGroup => commit(R::DeleteConsumerGroup(call.group()?)).await,
            E::Poll => self.poll(call, caller).await,
            E::DeferredPoll => self.poll_deferred(call, caller).await,
            E::MetadataChanges => Err(Answer::error(ErrorCode::FeatureUnavailable)),
            E::Send => self.send(call, caller).await,
            E::Ingest => self.ingest(call, caller).await,
            E::IngestBatches => self.ingest_batches(call, caller).await,
            E::Fetch => self.fetch(call, caller).await,
            E::Acknowledge => self.acknowledge(call, caller).await,
            E::Extend => self.extend_lease(call, caller).await,
            E::Leases => self.leases(call, caller).await,
            E::GetOffset => self.get_offset(call, caller).await,
            E::StoreOffset => self.store_offset(call, caller).await,
            E::DeleteOffset => self.delete_offset(call, caller).await,
            E::SeekGroup => self.seek_group(call, caller).await,
            E::NodeMark | E::Tunnel => Err(Answer::empty(404)),
            E::Page | E::Live | E::Serving | E::Primary | E::Ready | E::Ping => {
                Err(Answer::empty(404))
            }
            E::Login | E::RefreshToken | E::TokenLogin => Err(Answer::empty(404)),
        }
    }
}

/// Decodes a payload of the node.
///
/// # Errors
/// The response for error 1, if the payload cannot be decoded.
fn decode<'a, T: Codec<'a>>(payload: &'a [u8]) -> Result<T, Answer> {
    T::decode_exact(payload).map_err(|_| Answer::error(ErrorCode::Error))
}

/// Decodes a payload that is empty where the entity is absent.
///
/// # Errors
/// 404 for an absent entity.
fn decode_present<'a, T: Codec<'a>>(payload: &'a [u8]) -> Result<T, Answer> {
    if payload.is_empty() {
        return Err(Answer::not_found());
    }
    decode(payload)
}

/// A text that must be a name of 1 to 255 bytes.
fn name(text: &str, invalid: ErrorCode) -> Result<biplane_wire::Name<'_>, Answer> {
    biplane_wire::Name::new(text).map_err(|_| Answer::error(invalid))
}

/// Reads a block as options.
fn options(block: &TlvBuilder) -> Result<Options<'_>, Answer> {
    Options::parse(block.bytes()).map_err(|_| {
        let refusal = Answer::error(ErrorCode::OptionsBlockTooLarge);
        refusal.about("options", "must have fewer entries")
    })
}
