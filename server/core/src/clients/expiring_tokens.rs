//! Finds the access tokens that this node's clients use and that have an expiry, for a warning and
//! a metric. A session outlasts the expiry of its token, so the application fails only at its next
//! login, which may be weeks later.

use std::collections::BTreeMap;

use biplane_metadata_plane::{MetadataPlane, RecordedLogin};

use super::session::{Protocol, Sessions};
use crate::monitor::OperatorWarning;
use crate::utc;

/// The warning begins this long before a token's expiry.
const WARNING_MICROS: u64 = 7 * 86_400 * 1_000_000;
/// The most tokens that the warning names.
const NAMED_MAX: usize = 5;

/// An access token in use. The field order is the sort key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpiringToken {
    /// In microseconds since the Unix epoch.
    pub expiry: u64,
    pub user: String,
    /// `?` if the token has been removed, and this node does not remember its name.
    pub name: String,
}

/// Returns the tokens in use at this node that have an expiry, the earliest first.
pub(crate) fn expiring_tokens(metadata: &MetadataPlane, sessions: &Sessions) -> Vec<ExpiringToken> {
    let connected = sessions.with_sockets().filter_map(|(_, session)| {
        let bound = session.bound?;
        let (token, name) = match metadata.recorded_login(bound.client, bound.epoch) {
            RecordedLogin::Token(token, name) => (token, Some(name)),
            _ if session.protocol() == Protocol::V12 => {
                (sessions.v12_logins.token_of(bound.client)?, None)
            }
            _ => (session.token?, None),
        };
        Some((bound.user.id, token, name))
    });
    let over_http = sessions
        .token_uses
        .in_use()
        .filter(|(owner, token)| !metadata.is_token_revoked(*owner, *token, |_| false))
        .map(|(owner, token)| (owner, token, None));
    let distinct: BTreeMap<_, _> = connected
        .chain(over_http)
        .filter(|(_, token, _)| token.expiry.is_some())
        .map(|(owner, token, name)| ((owner, token.id), (token, name)))
        .collect();
    let users = metadata.state().users().by_id();
    let described = distinct
        .into_iter()
        .filter_map(|((owner, _), (token, name))| {
            let name = name.or_else(|| metadata.token_name(owner, token));
            Some(ExpiringToken {
                expiry: token.expiry?,
                user: users.get(&owner)?.username.clone(),
                name: name.unwrap_or("?").to_owned(),
            })
        });
    let mut tokens = Vec::from_iter(described);
    tokens.sort_unstable();
    tokens
}

/// Returns the warning about those of the sorted `tokens` that expire soon or have expired.
pub(crate) fn expiry_warning(
    tokens: &[ExpiringToken],
    wall_micros: u64,
) -> Option<OperatorWarning> {
    let due = &tokens[..tokens.partition_point(|it| it.expiry < wall_micros + WARNING_MICROS)];
    let describe = |ExpiringToken { expiry, user, name }: &ExpiringToken| {
        let verb = if *expiry <= wall_micros {
            "expired"
        } else {
            "expires"
        };
        let time = utc::text(*expiry);
        format!("token {name:?} of user {user:?} is in use, and {verb} at {time}")
    };
    let mut parts = Vec::from_iter(due.iter().take(NAMED_MAX).map(describe));
    if due.len() > NAMED_MAX {
        parts.push(format!("{} more follow", due.len() - NAMED_MAX));
    }
    (!due.is_empty()).then(|| {
        OperatorWarning::new(
            "token_expires",
            parts.join("; "),
            "give its applications a new token: with an expired one they cannot log in again, as \
             they may have to when a node restarts",
        )
    })
}
