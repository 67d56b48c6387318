//! Bearer tokens: a JSON Web Token of a node with our key or of a trusted issuer, or the raw text
//! of a personal access token (chapter 08 section 2.2).

use std::borrow::Cow;

use base64ct::{Base64, Encoding as _};
use biplane_wire::ErrorCode;

use super::Web;
use super::answer::Answer;
use super::call::{Caller, Head};
use super::issuers::Trusted;
use super::jwt;
use super::route::Endpoint;
use crate::core::{Bearer, Credential, Identified, Input};

/// Longest personal access token that is looked up, in bytes.
const TOKEN_LENGTH_MAX: usize = 1024;

impl Web {
    /// Authenticates the caller of a request.
    ///
    /// # Errors
    /// 401: no token, or none that is valid.
    pub(crate) async fn authenticate(
        &self,
        head: &Head,
        endpoint: Endpoint,
    ) -> Result<Caller, Answer> {
        let missing = || Answer::error(ErrorCode::AccessTokenMissing);
        let header = head.authorization.as_deref().ok_or_else(missing)?;
        let token = match header.strip_prefix("Bearer ") {
            Some(token) => Some(Cow::Borrowed(token)),
            None if endpoint.is_plain() => basic_password(header).map(Cow::Owned),
            None => None,
        };
        let token = &*token.ok_or_else(missing)?;
        let caller = self.caller_of(token, endpoint).await;
        if caller.as_ref().is_err_and(|refusal| refusal.status == 401) {
            self.audit_login(head, self.shown(token)).await;
        }
        caller
    }

    async fn caller_of(&self, token: &str, endpoint: Endpoint) -> Result<Caller, Answer> {
        let own = self.tokens.verify(token, self.status.now_seconds());
        if own.is_none()
            && let Some(trusted) = self
                .issuers
                .verify(token, self.status.now_seconds())
                .await?
        {
            return self.mapped_caller(trusted).await;
        }
        let (credential, key, issued) = match own {
            Some(verified) => {
                let key = jwt::session_key(&verified.jti);
                (
                    Credential::Issued(verified.issued),
                    key,
                    Some(verified.issued),
                )
            }
            None if token.is_empty() || token.len() > TOKEN_LENGTH_MAX => {
                return Err(Answer::error(ErrorCode::Unauthenticated));
            }
            None => {
                let key = format!("pat:{}", blake3::hash(token.as_bytes()).to_hex());
                (Credential::Token(token.to_owned()), key, None)
            }
        };
        let owner = if endpoint == Endpoint::Send && self.sessions.knows(&key) {
            self.check(credential, Input::Recognize).await
        } else {
            self.identify(credential).await
        };
        match owner {
            Ok(owner) => Ok(Caller {
                account: owner.account,
                freshness: owner.freshness,
                bearer: bearer(&owner, None),
                issued,
                is_provisional: issued.is_some() && owner.proof.is_some(),
                key,
                expires: issued
                    .map(|it| it.expires)
                    .or(owner.expires.map(|micros| micros / 1_000_000)),
            }),
            Err(code) => Err(refusal(code)),
        }
    }

    /// The user that a trusted issuer's token acts as.
    async fn mapped_caller(&self, token: Trusted<'_>) -> Result<Caller, Answer> {
        let owner = self.identify(token.credential()).await;
        let owner = token.confirm(owner).map_err(refusal)?;
        Ok(Caller {
            account: owner.account,
            freshness: owner.freshness,
            bearer: bearer(&owner, Some(token.expires.saturating_mul(1_000_000))),
            issued: None,
            is_provisional: false,
            key: token.session_key(owner.account),
            expires: Some(token.expires),
        })
    }
}

/// The password of Basic credentials, which must be a token: a node hashes too few real passwords
/// a second to check one for each request.
fn basic_password(header: &str) -> Option<String> {
    let (scheme, encoded) = header.split_once(' ')?;
    let pair = Base64::decode_vec(encoded.trim()).ok()?;
    let password = pair.splitn(2, |byte| *byte == b':').nth(1)?;
    let password = String::from_utf8(password.to_vec()).ok();
    password.filter(|_| scheme.eq_ignore_ascii_case("basic"))
}

fn bearer(owner: &Identified, issuer_expiry: Option<u64>) -> Bearer {
    Bearer {
        token: owner.token,
        access_generation: owner.access_generation,
        issuer_expiry,
    }
}

fn refusal(code: ErrorCode) -> Answer {
    match code {
        ErrorCode::TransientNotAccepted => Answer::no_answer(),
        _ => Answer::error(ErrorCode::Unauthenticated),
    }
}
