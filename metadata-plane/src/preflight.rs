//! Preflight: validates and rewrites a request before it is replicated. *Apply*, the execution of a
//! committed op on each replica, must be deterministic, so everything random or local, such as a
//! salted hash, is put into the body here.
//!
//! On the node that the client is connected to, [`needs`] returns what the host must compute (a
//! password hash, a token), and [`rewrite`] turns the client's body into the one to submit, or
//! refuses it. On the primary, [`prepare_body`] turns a submitted body into the replicated one.
//! Both refuse a body that apply could not decode (protocol specification, chapter 05, sections
//! 3.2, 3.3, 4.2, 5.3, 5.4 and 6.3).

mod created_view;
mod prepare;
pub(crate) mod retention;
mod rewrite;

use std::borrow::Cow;

use biplane_wire::request::{
    ChangePassword, ConsumerGroupRequest, CreateStream, CreateTopic, CreateUser, PartitionsRequest,
    UpdateStream, UpdateTopic, UpdateUser,
};
use biplane_wire::{ClientId, Codec, ErrorCode, EvictionReason, Operation};

pub use created_view::CreatedViews;
pub use prepare::{GroupNumbers, prepare_body, prepare_body_with};
pub(crate) use rewrite::encode_list;

use crate::options::{
    REQUEST_PARTITIONS_MAX, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, check_create, check_empty,
    check_update,
};
use crate::state::{MetadataState, decode_prepared};

/// The sender of a request, as its connection knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// User of the connection.
    pub user_id: Option<u32>,
    /// The client id of the connection's session.
    pub client: ClientId,
    /// The most access tokens that a user may have.
    pub tokens_max: usize,
}

/// How preflight refuses a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The host replies with this status and an empty body.
    Status(ErrorCode),
    /// The host replies with an eviction, which ends the client's session.
    Evict(EvictionReason),
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Self::Status(code)
    }
}

/// What the host must compute for a request before it calls [`rewrite`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Needs<'a> {
    /// Nothing; [`Supplied::Nothing`].
    Nothing,
    /// The hash of a password; [`Supplied::PasswordHash`].
    PasswordHash {
        /// Password to hash; may be empty.
        password: &'a str,
    },
    /// The verification of the current password, and then the hash of the new one;
    /// [`Supplied::PasswordChange`].
    PasswordChange {
        /// The hash to verify against. `None` if the user is unknown; the host then only hashes the
        /// new password.
        stored_hash: Option<&'a str>,
        /// Password to verify.
        current: &'a str,
        /// Password to hash.
        new: &'a str,
    },
    /// The hash of a newly generated access token; [`Supplied::TokenHash`].
    TokenHash,
    /// The partitions in which a consumer group's members have messages in flight;
    /// [`Supplied::InFlight`].
    InFlight {
        /// The consumer group that is joined.
        target: ConsumerGroupRequest<'a>,
    },
}

/// The answer to [`Needs`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supplied<'a> {
    /// For [`Needs::Nothing`].
    Nothing,
    /// The hash of the password, as a PHC string.
    PasswordHash(&'a str),
    /// The hash of the new password as a PHC string, or `None` if the current password was wrong.
    PasswordChange(Option<&'a str>),
    /// The hash of the token, as 64 hexadecimal digits.
    TokenHash(&'a str),
    /// Partition ids in the order of the topic. An empty list is valid: partitions then move to the
    /// new member at once, without a revocation.
    InFlight(&'a [u32]),
}

fn malformed<T>(_: T) -> Refusal {
    Refusal::Status(ErrorCode::InvalidCommand)
}

/// Returns what the host must compute before a request can be rewritten.
///
/// # Errors
///
/// A refusal that is already certain. The host need not compute anything then.
pub fn needs<'a>(
    state: &'a MetadataState,
    caller: &Caller,
    operation: Operation,
    body: &'a [u8],
) -> Result<Needs<'a>, Refusal> {
    match operation {
        Operation::CreateUser => {
            let request = CreateUser::decode(body).map_err(malformed)?;
            check_empty(&request.options)?;
            Ok(Needs::PasswordHash {
                password: request.password.as_str(),
            })
        }
        Operation::ChangePassword => {
            let request = ChangePassword::decode(body).map_err(malformed)?;
            let user = state.users().user(&request.user);
            Ok(Needs::PasswordChange {
                stored_hash: user.map(|user| user.password_hash.as_str()),
                current: request.current.as_str(),
                new: request.new.as_str(),
            })
        }
        Operation::CreatePersonalAccessToken => {
            rewrite::check_token(state, caller, body)?;
            Ok(Needs::TokenHash)
        }
        Operation::JoinConsumerGroup => {
            let target = ConsumerGroupRequest::decode(body).map_err(malformed)?;
            Ok(Needs::InFlight { target })
        }
        _ => Ok(Needs::Nothing),
    }
}

/// Turns the body of a client request into the body to submit.
///
/// The host leaves the header's `request_checksum` as it is, although the body changes. `supplied`
/// must be the answer to what [`needs`] asked for.
///
/// # Errors
///
/// The refusal of the first check that fails. An operation that only servers may submit, or that is
/// not for the metadata group, evicts the client with `InvalidRequestOperation`.
pub fn rewrite<'a>(
    state: &MetadataState,
    caller: &Caller,
    operation: Operation,
    body: &'a [u8],
    supplied: Supplied<'_>,
) -> Result<Cow<'a, [u8]>, Refusal> {
    rewrite_with(SEGMENT_BYTES_MAX, state, caller, operation, body, supplied)
}

/// Like [`rewrite`], for a cluster whose partitions roll segments before they are full, because
/// retention removes only sealed ones. A topic's size limit may then be below its segment size,
/// down to [`SEGMENT_BYTES_MIN`].
///
/// # Errors
///
/// As [`rewrite`].
pub fn rewrite_for_early_rolls<'a>(
    state: &MetadataState,
    caller: &Caller,
    operation: Operation,
    body: &'a [u8],
    supplied: Supplied<'_>,
) -> Result<Cow<'a, [u8]>, Refusal> {
    rewrite_with(SEGMENT_BYTES_MIN, state, caller, operation, body, supplied)
}

/// `roll_bytes` is the least size at which the cluster can end a segment and begin the next.
fn rewrite_with<'a>(
    roll_bytes: u64,
    state: &MetadataState,
    caller: &Caller,
    operation: Operation,
    body: &'a [u8],
    supplied: Supplied<'_>,
) -> Result<Cow<'a, [u8]>, Refusal> {
    let owned = match (operation, supplied) {
        (Operation::CreateUser, Supplied::PasswordHash(hash)) => rewrite::user(body, hash)?,
        (Operation::ChangePassword, Supplied::PasswordChange(hash)) => {
            rewrite::password(body, hash)?
        }
        (Operation::CreatePersonalAccessToken, Supplied::TokenHash(hash)) => {
            rewrite::token(state, caller, body, hash)?
        }
        (Operation::DeletePersonalAccessToken, Supplied::Nothing) => {
            rewrite::token_deletion(caller, body)?
        }
        (Operation::JoinConsumerGroup, Supplied::InFlight(in_flight)) => {
            rewrite::join(caller, body, in_flight)?
        }
        (Operation::LeaveConsumerGroup, Supplied::Nothing) => rewrite::leave(caller, body)?,
        (operation, Supplied::Nothing) => {
            check_unchanged_body(state, operation, body, roll_bytes)?;
            return Ok(Cow::Borrowed(body));
        }
        // The host supplied a value that this operation does not need.
        _ => return Err(Refusal::Evict(EvictionReason::InvalidRequestBody)),
    };
    Ok(Cow::Owned(owned))
}

/// Checks an operation whose body is submitted unchanged.
fn check_unchanged_body(
    state: &MetadataState,
    operation: Operation,
    body: &[u8],
    roll_bytes: u64,
) -> Result<(), Refusal> {
    match operation {
        Operation::CreateStream => {
            let request = CreateStream::decode(body).map_err(malformed)?;
            check_empty(&request.options).map_err(Refusal::from)
        }
        Operation::UpdateStream => {
            let request = UpdateStream::decode(body).map_err(malformed)?;
            check_empty(&request.options).map_err(Refusal::from)
        }
        Operation::UpdateUser => {
            let request = UpdateUser::decode(body).map_err(malformed)?;
            check_empty(&request.options).map_err(Refusal::from)
        }
        Operation::CreateTopic => {
            let request = CreateTopic::decode(body).map_err(malformed)?;
            check_create(&request.options, request.partitions, roll_bytes)?;
            Ok(())
        }
        Operation::UpdateTopic => {
            let request = UpdateTopic::decode(body).map_err(malformed)?;
            let segment_size = state
                .streams()
                .topic(&request.stream, &request.topic)
                .map_or(SEGMENT_BYTES_MAX, |(_, topic)| topic.options.segment_size());
            check_update(&request.options, segment_size.min(roll_bytes)).map_err(Refusal::from)
        }
        Operation::CreatePartitions | Operation::DeletePartitions => {
            check_partition_count(&PartitionsRequest::decode(body).map_err(malformed)?)
                .map_err(Refusal::from)
        }
        Operation::DeleteStream
        | Operation::PurgeStream
        | Operation::DeleteTopic
        | Operation::PurgeTopic
        | Operation::CreateConsumerGroup
        | Operation::DeleteConsumerGroup
        | Operation::DeleteUser
        | Operation::UpdatePermissions => {
            // This is the decoder that apply uses.
            decode_prepared(operation, body).map_err(malformed)?;
            Ok(())
        }
        _ => Err(Refusal::Evict(EvictionReason::InvalidRequestOperation)),
    }
}

fn check_partition_count(request: &PartitionsRequest<'_>) -> Result<(), ErrorCode> {
    if (1..=REQUEST_PARTITIONS_MAX).contains(&request.count) {
        Ok(())
    } else {
        Err(ErrorCode::TooManyPartitions)
    }
}
