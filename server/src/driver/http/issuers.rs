//! Tokens of trusted issuers (chapter 10 section 3): signed with a key that the issuer publishes,
//! and mapped to one configured user.

mod cache;
mod keys;

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64ct::{Base64UrlUnpadded, Encoding as _};
use biplane_wire::ErrorCode;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tracing::{debug, warn};

use self::cache::Cache;
use self::keys::Algorithm;
use super::answer::Answer;
use super::jwt::{Audience, unpart};
use super::offload::Offload;
use crate::config::{TrustedIssuer, WebSettings};
use crate::core::{Account, Credential, Identified, Mapped};

/// Longest token, in bytes. Tokens that list a user's groups are long.
const TOKEN_LENGTH_MAX: usize = 16 << 10;
/// Least time between two warnings about one issuer's user.
const WARNING_PERIOD: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Header {
    alg: Algorithm,
    kid: String,
    /// Extensions that a verifier must understand. We know none.
    crit: Option<IgnoredAny>,
}

/// The claims that select a trusted issuer.
#[derive(Deserialize)]
struct Addressing {
    iss: String,
    aud: Audience,
}

/// The other claims. Times are seconds, and may have a fraction (RFC 7519).
#[derive(Deserialize)]
struct Claims {
    jti: Option<String>,
    #[serde(rename = "sub")]
    _sub: String,
    /// Mandatory, because it keeps a deleted user's token from the next user with that id.
    iat: f64,
    exp: f64,
    nbf: Option<f64>,
}

/// All trusted issuers of the listener.
pub(super) struct Issuers {
    entries: Vec<Issuer>,
    /// Seconds.
    skew: u64,
    signatures: Offload,
}

struct Issuer {
    config: TrustedIssuer,
    keys: Arc<Cache>,
    warned: Mutex<Option<Instant>>,
}

/// A genuine token that is valid now.
pub(super) struct Trusted<'a> {
    issuer: &'a Issuer,
    index: usize,
    /// Hash of the `jti`, or else of all that is signed.
    id: blake3::Hash,
    issued_at: u64,
    /// Seconds since the epoch.
    pub(super) expires: u64,
}

impl Issuers {
    pub(super) fn new(settings: &WebSettings, skew: Duration) -> Self {
        let entries = settings.issuers.iter().map(|config| Issuer {
            config: config.clone(),
            keys: Arc::new(Cache::new(config, settings)),
            warned: Mutex::default(),
        });
        Self {
            entries: entries.collect(),
            skew: skew.as_secs(),
            signatures: Offload::start(),
        }
    }

    /// `None` for a token that names no trusted issuer with its audience. `now` is in seconds.
    ///
    /// # Errors
    /// 401 for a token that names one and is not valid; 503 when too many wait to be verified.
    pub(super) async fn verify(
        &self,
        token: &str,
        now: u64,
    ) -> Result<Option<Trusted<'_>>, Answer> {
        let parts: Vec<&str> = token.splitn(4, '.').collect();
        let (&[header, claims, signature], true) = (&parts[..], token.len() <= TOKEN_LENGTH_MAX)
        else {
            return Ok(None);
        };
        let Some(index) = self.entry_of(claims) else {
            return Ok(None);
        };
        let issuer = &self.entries[index];
        let reject = |reason: &str| {
            debug!(issuer = issuer.config.issuer, reason, "token rejected");
            Answer::error(ErrorCode::Unauthenticated)
        };
        let signed = format!("{header}.{claims}");
        let header = unpart::<Header>(header).filter(|header| header.crit.is_none());
        let header = header.ok_or_else(|| reject("no kid, or an unsupported alg or crit"))?;
        let claims: Claims = unpart(claims)
            .ok_or_else(|| reject("no sub, iat or exp, or a claim of a wrong type"))?;
        let expires = (claims.exp as u64).saturating_add(self.skew);
        let begins = claims.nbf.map_or(0, |nbf| nbf as u64);
        if expires < now || begins > now.saturating_add(self.skew) {
            return Err(reject("expired, or not valid yet"));
        }
        let signature = Base64UrlUnpadded::decode_vec(signature)
            .map_err(|_| reject("the signature is not base64url"))?;
        let keys = issuer.keys.with_key(&header.kid).await;
        let keys = keys.ok_or_else(|| reject("unknown kid"))?;
        let id = blake3::hash(claims.jti.as_ref().unwrap_or(&signed).as_bytes());
        let check = move || keys.verify(&header.kid, header.alg, signed.as_bytes(), &signature);
        if !self.signatures.run(check).await? {
            return Err(reject(
                "wrong signature, or an alg that does not fit the key",
            ));
        }
        Ok(Some(Trusted {
            issuer,
            index,
            id,
            issued_at: (claims.iat as u64).saturating_add(self.skew),
            expires,
        }))
    }

    fn entry_of(&self, claims: &str) -> Option<usize> {
        self.entries.first()?;
        let Addressing { iss, aud } = unpart(claims)?;
        let mut entries = self.entries.iter().map(|entry| &entry.config);
        entries.position(|entry| entry.issuer == iss && aud.names().contains(&entry.audience))
    }
}

impl Trusted<'_> {
    pub(super) fn credential(&self) -> Credential {
        Credential::Mapped(Mapped {
            user_id: self.issuer.config.user_id,
            username: self.issuer.config.username.clone(),
            issued_at: self.issued_at,
        })
    }

    /// Passes the node's answer to [`Self::credential`] on.
    /// A genuine token without a user is for the operator to fix, so it is logged.
    pub(super) fn confirm(
        &self,
        owner: Result<Identified, ErrorCode>,
    ) -> Result<Identified, ErrorCode> {
        let reason = match owner {
            Ok(_) | Err(ErrorCode::TransientNotAccepted) => return owner,
            Err(ErrorCode::UserInactive) => "its user is inactive",
            Err(_) if self.issuer.config.username.is_none() => {
                "its user does not exist, is newer than the token, or has the id of a user who was \
                 deleted; to accept such a user, set username in its entry of \
                 http.jwt.trusted_issuers"
            }
            Err(_) => "its user does not exist, has another name, or is newer than the token",
        };
        let mut warned = self.issuer.warned.lock();
        if warned.is_none_or(|at| at.elapsed() >= WARNING_PERIOD) {
            *warned = Some(Instant::now());
            let TrustedIssuer {
                issuer, user_id, ..
            } = &self.issuer.config;
            warn!(
                issuer,
                user_id, "rejected a trusted issuer's token: {reason}"
            );
        }
        Err(ErrorCode::Unauthenticated)
    }

    /// A `jti` is unique only within its issuer, and a session belongs to one account.
    pub(super) fn session_key(&self, account: Account) -> String {
        format!("issuer:{}:{}:{}", self.index, account.created_at, self.id)
    }
}
