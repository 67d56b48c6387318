//! Keeps a new access token from outliving the token with which its creator has logged in.
//! Otherwise a token that lasts seconds would give access for ever. A password sets no limit.

use biplane_metadata_plane::RecordedLogin;
use biplane_wire::request::CreatePersonalAccessToken;
use biplane_wire::{Codec as _, ErrorCode};

use super::session::Bound;
use super::step::{Served, Step};
use crate::io::ConnectionId;

/// A lifetime counts from the timestamp of the op, which is a little later than this check.
const MARGIN_MICROS: u64 = 1_000_000;

/// Refuses the creation of a token that would last too long.
pub(super) fn check(
    step: &Step<'_>,
    connection: ConnectionId,
    bound: Bound,
    body: &[u8],
) -> Served {
    let Some(limit) = login_expiry(step, connection, bound) else {
        return Ok(());
    };
    let now = step
        .wall_micros
        .max(step.metadata.replica().last_timestamp());
    let longest = limit.saturating_sub(now + MARGIN_MICROS);
    // A lifetime of 0 means for ever.
    if (1..=longest).contains(&CreatePersonalAccessToken::decode(body)?.expiry) {
        Ok(())
    } else {
        Err(ErrorCode::InvalidPersonalAccessTokenExpiry.into())
    }
}

/// Returns when the token of a session's login expires, in microseconds since the epoch.
fn login_expiry(step: &Step<'_>, connection: ConnectionId, bound: Bound) -> Option<u64> {
    let session = step.sessions.get(connection);
    let token = match step.metadata.recorded_login(bound.client, bound.epoch) {
        RecordedLogin::Token(token, _) => Some(token),
        _ => (step.sessions.v12_logins.token_of(bound.client)).or(session.and_then(|it| it.token)),
    };
    token.map_or(session.and_then(|it| it.issuer_expiry), |it| it.expiry)
}
