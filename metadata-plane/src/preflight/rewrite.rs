//! Rewrites request bodies on the node that the client is connected to. Passwords and access tokens
//! become hashes, so that no secret enters the log. Requests for tokens and consumer groups get the
//! id of their sender, which the state machine needs to apply them.

use biplane_wire::request::{
    ChangePassword, ConsumerGroupRequest, CreatePersonalAccessToken,
    CreatePersonalAccessTokenPrepared, CreateUser, DeletePersonalAccessToken,
    DeletePersonalAccessTokenPrepared, JoinConsumerGroupPrepared, LeaveConsumerGroupPrepared,
};
use biplane_wire::{
    Codec, ErrorCode, EvictionReason, OptionalPermissions, PermissionsBlock, Text8,
};

use super::{Caller, Refusal, malformed};
use crate::options::check_empty;
use crate::state::MetadataState;

/// Rewrites `CreateUser`: replaces the password by its hash, and normalises the permissions'
/// booleans to 0 and 1.
pub(super) fn user(body: &[u8], hash: &str) -> Result<Vec<u8>, Refusal> {
    let request = CreateUser::decode(body).map_err(malformed)?;
    // Users have no options, so the request must set none.
    check_empty(&request.options)?;
    let granted = request
        .permissions
        .0
        .map(|block| block.to_permissions().encode());
    let permissions = granted
        .as_deref()
        .and_then(|bytes| PermissionsBlock::parse(bytes).ok());
    let user = CreateUser {
        password: short(hash)?,
        permissions: OptionalPermissions(permissions),
        ..request
    };
    Ok(user.encode())
}

/// Rewrites `ChangePassword`: clears the current password, and replaces the new one by its hash.
/// `hash` is `None` if the current password was wrong. The body then has an empty hash, by which
/// the state machine refuses the change.
pub(super) fn password(body: &[u8], hash: Option<&str>) -> Result<Vec<u8>, Refusal> {
    let request = ChangePassword::decode(body).map_err(malformed)?;
    let new = hash.map_or(Ok(empty()), short)?;
    let current = empty();
    Ok(ChangePassword {
        current,
        new,
        ..request
    }
    .encode())
}

/// Rewrites `CreatePersonalAccessToken`: adds the owner and the token's hash.
pub(super) fn token(
    state: &MetadataState,
    caller: &Caller,
    body: &[u8],
    hash: &str,
) -> Result<Vec<u8>, Refusal> {
    let (user_id, request) = check_token(state, caller, body)?;
    let token_hash = <&[u8; 64]>::try_from(hash.as_bytes())
        .map_err(|_| Refusal::Evict(EvictionReason::InvalidRequestBody))?;
    let name = request.name;
    let expiry = request.expiry;
    Ok(CreatePersonalAccessTokenPrepared {
        user_id,
        name,
        expiry,
        token_hash,
    }
    .encode())
}

/// Rewrites `DeletePersonalAccessToken`: adds the owner. `only_if_expired` is for the server's own
/// removal of expired tokens, so a client's deletion does not set it.
pub(super) fn token_deletion(caller: &Caller, body: &[u8]) -> Result<Vec<u8>, Refusal> {
    let user_id = caller.user_id.ok_or(ErrorCode::Unauthenticated)?;
    let DeletePersonalAccessToken { name } =
        DeletePersonalAccessToken::decode(body).map_err(malformed)?;
    let only_if_expired = false;
    Ok(DeletePersonalAccessTokenPrepared {
        user_id,
        name,
        only_if_expired,
    }
    .encode())
}

/// Rewrites `JoinConsumerGroup`: adds the client id, and the partitions from which members of the
/// consumer group have messages in flight.
pub(super) fn join(caller: &Caller, body: &[u8], in_flight: &[u32]) -> Result<Vec<u8>, Refusal> {
    let ConsumerGroupRequest {
        stream,
        topic,
        group,
    } = ConsumerGroupRequest::decode(body).map_err(malformed)?;
    let client = caller.client;
    let list = encode_list(in_flight);
    let in_flight = Codec::decode(&list).map_err(malformed)?;
    Ok(JoinConsumerGroupPrepared {
        stream,
        topic,
        group,
        client,
        in_flight,
    }
    .encode())
}

/// Rewrites `LeaveConsumerGroup`: adds the client id.
pub(super) fn leave(caller: &Caller, body: &[u8]) -> Result<Vec<u8>, Refusal> {
    let ConsumerGroupRequest {
        stream,
        topic,
        group,
    } = ConsumerGroupRequest::decode(body).map_err(malformed)?;
    let client = caller.client;
    Ok(LeaveConsumerGroupPrepared {
        stream,
        topic,
        group,
        client,
    }
    .encode())
}

/// Returns the empty text, which means "no password" or "wrong current password".
fn empty() -> Text8<'static> {
    Text8::new("").expect("a short text may be empty")
}

/// Wraps a hash for the body. It must fit into 255 bytes, and must not be empty, which has a
/// special meaning.
fn short(hash: &str) -> Result<Text8<'_>, Refusal> {
    match Text8::new(hash) {
        Ok(text) if !hash.is_empty() => Ok(text),
        _ => Err(Refusal::Evict(EvictionReason::InvalidRequestBody)),
    }
}

/// Encodes a count, followed by the values.
pub(crate) fn encode_list(values: &[u32]) -> Vec<u8> {
    let mut out = u32::try_from(values.len()).unwrap_or(u32::MAX).encode();
    for value in values {
        value.write(&mut out);
    }
    out
}

/// Checks a `CreatePersonalAccessToken` request. This runs both before and after the host generates
/// the token.
pub(super) fn check_token<'a>(
    state: &MetadataState,
    caller: &Caller,
    body: &'a [u8],
) -> Result<(u32, CreatePersonalAccessToken<'a>), Refusal> {
    let user_id = caller.user_id.ok_or(ErrorCode::Unauthenticated)?;
    let request = CreatePersonalAccessToken::decode(body).map_err(malformed)?;
    if state.users().token_count(user_id) >= caller.tokens_max {
        return Err(ErrorCode::PersonalAccessTokensLimitReached.into());
    }
    Ok((user_id, request))
}
