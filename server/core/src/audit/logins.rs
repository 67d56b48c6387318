//! Finds out why a login was refused, for the audit log. The client gets a less specific error on
//! purpose, so the exact reason is looked up in the metadata afterwards.

use std::net::SocketAddr;

use biplane_metadata_plane::state::users::{User, UserStatus};
use biplane_metadata_plane::{MetadataPlane, TokenMark};

use super::{Actor, AuditResult, Reason};
use crate::io::{Credential, Issued};

/// The credential that a refused client has presented.
pub enum PresentedCredential {
    /// A password for this name.
    Password(String),
    /// An access token with this hash.
    Token(blake3::Hash),
    /// A token of the HTTP API with a valid signature.
    Issued(Issued),
    /// An expired token of the HTTP API with a valid signature.
    Expired(Issued),
    /// A token of an external identity provider, which maps to the user with this id.
    Mapped(u32),
    /// The request is not a valid login in any protocol version that is served.
    Malformed,
}

impl PresentedCredential {
    pub fn token(text: &str) -> Self {
        Self::Token(blake3::hash(text.as_bytes()))
    }

    pub fn of(credential: &Credential) -> Self {
        match credential {
            Credential::Password { username, .. } => Self::Password(username.clone()),
            Credential::Token(text) => Self::token(text),
            Credential::Issued(token) => Self::Issued(*token),
            Credential::Mapped(token) => Self::Mapped(token.user_id),
        }
    }

    /// Returns who tried to log in, and why that was refused.
    pub fn explain(
        &self,
        metadata: &MetadataPlane,
        address: Option<SocketAddr>,
    ) -> (Actor, AuditResult) {
        let (user, token, reason) = self.look_up(metadata);
        let is_inactive = user.is_some_and(|user| user.status == UserStatus::Inactive);
        let reason = if is_inactive {
            Reason::InactiveUser
        } else {
            reason
        };
        (
            Actor::new(metadata, user.map(|user| user.id), token, address),
            AuditResult::LoginRefused(reason),
        )
    }

    /// Returns the user and the access token that the credential names, and why it is not valid.
    fn look_up<'a>(
        &self,
        metadata: &'a MetadataPlane,
    ) -> (Option<&'a User>, Option<TokenMark>, Reason) {
        let users = metadata.state().users();
        // A refused login has no session, so no client id is exempt from the revocation.
        let is_deleted =
            |owner, fingerprint| metadata.is_token_revoked(owner, fingerprint, |_| false);
        match self {
            Self::Password(name) => match users.by_name(name) {
                Some(user) => (Some(user), None, Reason::WrongPassword),
                None => (None, None, Reason::UnknownUser),
            },
            Self::Token(hash) => {
                let Some((owner, fingerprint)) = metadata.trace_token(hash.to_hex().as_str())
                else {
                    return (None, None, Reason::InvalidToken);
                };
                let reason = if is_deleted(owner, fingerprint) {
                    Reason::DeletedToken
                } else {
                    Reason::ExpiredToken
                };
                (users.by_id().get(&owner), Some(fingerprint), reason)
            }
            Self::Issued(token) | Self::Expired(token) => {
                // The id may belong to another user by now. Root's tokens have no creation time.
                let is_same =
                    |user: &&User| user.id == 0 || token.created_at == Some(user.created_at);
                let user = users.by_id().get(&token.user_id).filter(is_same);
                let reason = match token.source {
                    _ if matches!(self, Self::Expired(_)) => Reason::ExpiredToken,
                    Some(fingerprint) if is_deleted(token.user_id, fingerprint) => {
                        Reason::DeletedToken
                    }
                    _ => Reason::InvalidToken,
                };
                (user, token.source, reason)
            }
            Self::Mapped(id) => (users.by_id().get(id), None, Reason::InvalidToken),
            Self::Malformed => (None, None, Reason::BadLogin),
        }
    }
}
