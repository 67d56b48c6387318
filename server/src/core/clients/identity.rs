//! Whose a credential is: passwords, personal access tokens, and tokens of the HTTP API.
//!
//! A check waits until the metadata here holds all that was acknowledged before it, so a changed
//! password or a new user counts on every node at once. A node that cannot find that out refuses a
//! binary login. Over HTTP an operator must still be able to ask it what is wrong, so it says how
//! sure it is, and gives a [proof](Identified::proof) that a later check can hold against current
//! metadata.

use std::ops::RangeInclusive;
use std::sync::Arc;

use biplane_metadata_plane::state::users::{ROOT_USER_ID, User, UserStatus};
use biplane_metadata_plane::{Freshness, MetadataPlane, TokenMark};
use biplane_wire::{ClientId, ErrorCode};

use super::pending::Wait;
use super::session::{Bound, Session};
use super::step::{Step, has_metadata};
use crate::core::io::{Account, Credential, Identified, Issued, Job, JobResult, Mapped, Output};

const USERNAME_BYTES: RangeInclusive<usize> = 3..=50;
const PASSWORD_BYTES: RangeInclusive<usize> = 3..=100;

pub(super) fn account_of(user: &User) -> Account {
    match user.id {
        ROOT_USER_ID => Account::ROOT,
        id => Account::new(id, user.created_at),
    }
}

/// The user of an account, unless it is inactive, or deleted: its id may be another user's by now.
pub(crate) fn user_of(metadata: &MetadataPlane, account: Account) -> Result<&User, ErrorCode> {
    let user = metadata.state().users().by_id().get(&account.id);
    let user = user.filter(|user| account_of(user) == account && user.status == UserStatus::Active);
    user.ok_or(ErrorCode::Unauthenticated)
}

/// Whether a connection has logged in with a token that was deleted since. A deleted user's
/// connection ends at its next request.
pub(super) fn has_revoked_token(metadata: &MetadataPlane, session: &Session) -> bool {
    session
        .bound
        .zip(session.token)
        .is_some_and(|(bound, mark)| {
            metadata.is_token_revoked(bound.user.id, mark, |client| client == bound.client)
                && user_of(metadata, bound.user).is_ok()
        })
}

/// Whether the client table still has this session, and its user is the same and active.
pub(super) fn is_alive(step: &mut Step<'_>, bound: Bound) -> bool {
    let exists = (step.metadata.session(bound.client)).is_some_and(|it| it.epoch == bound.epoch);
    let has_user = user_of(step.metadata, bound.user).is_ok();
    if exists && !has_user {
        step.end_session(bound.client, bound.epoch);
    }
    exists && has_user
}

/// Whether this node is the metadata primary of a cluster as far as it knows, is in contact
/// with a quorum, and has applied every change in its log.
pub(super) fn has_all_changes(metadata: &MetadataPlane) -> bool {
    metadata.replica().is_caught_up_primary()
        && metadata.freshness(metadata.next_round()).is_none()
        && metadata.doubt() != Freshness::Behind
}

pub(super) fn check_credential(
    step: &mut Step<'_>,
    number: u64,
    credential: Credential,
    freshness: Freshness,
) {
    let verifier = Verifier::new(step.metadata, freshness);
    let owner = match (has_metadata(step.metadata), credential) {
        (_, Credential::Issued(token)) => verifier.bearer_of(&token),
        (Err(code), _) => Err(code),
        (_, Credential::Token(token)) => verifier.owner_of(&token),
        (_, Credential::Mapped(token)) => verifier.mapped_user(&token),
        (_, Credential::Password { username, password }) => {
            let job = verifier.verification(&username, &password);
            let wait = Wait::Identify(number, username, freshness);
            return step.out.push(Output::Job(step.pending.add(wait), job));
        }
    };
    step.out.push(verifier.answer(number, owner));
}

pub(super) fn on_verified(
    step: &mut Step<'_>,
    number: u64,
    name: &str,
    freshness: Freshness,
    result: &JobResult,
) {
    let verifier = Verifier::new(step.metadata, freshness);
    let owner = match result {
        JobResult::Failed => Err(ErrorCode::TransientNotAccepted),
        _ => (verifier.verified_user(name, result)).ok_or(ErrorCode::InvalidCredentials),
    };
    step.out.push(verifier.answer(number, owner));
}

/// Judges credentials by the metadata here, and says in each result how current that is.
pub(super) struct Verifier<'a> {
    metadata: &'a MetadataPlane,
    freshness: Freshness,
}

impl<'a> Verifier<'a> {
    pub(super) fn new(metadata: &'a MetadataPlane, freshness: Freshness) -> Self {
        Self {
            metadata,
            freshness,
        }
    }

    /// Names the stored hash of a password or token, equally on all nodes, without giving it away.
    fn proof_of(&self, hash: &str) -> u64 {
        if self.metadata.is_first_root_hash(hash) {
            return 0;
        }
        let digest = blake3::derive_key("biplane 2026 proof of a login", hash.as_bytes());
        u64::from_le_bytes(*digest.first_chunk().expect("a digest has eight bytes"))
    }

    fn identified(&self, user: &User, proof: Option<u64>) -> Identified {
        Identified {
            account: account_of(user),
            expires: None,
            token: None,
            freshness: self.freshness,
            proof: proof.filter(|_| self.freshness != Freshness::Current),
        }
    }

    /// The user has shown the password or token with this hash.
    fn proven(&self, user: &User, hash: &str) -> Identified {
        let proof = (self.freshness != Freshness::Current).then(|| self.proof_of(hash));
        self.identified(user, proof)
    }

    fn active_user(&self, name: &str) -> Option<&User> {
        let user = self.metadata.state().users().by_name(name);
        user.filter(|user| user.status == UserStatus::Active)
    }

    pub(super) fn verification(&self, name: &str, password: &str) -> Job {
        let is_possible =
            USERNAME_BYTES.contains(&name.len()) && PASSWORD_BYTES.contains(&password.len());
        let user = self.active_user(name).filter(|_| is_possible);
        let hash = user.map(|user| Arc::from(user.password_hash.as_str()));
        Job::VerifyPassword(password.to_owned(), hash)
    }

    /// The user of this name, if the hash that matched is still that user's.
    pub(super) fn verified_user(&self, name: &str, result: &JobResult) -> Option<Identified> {
        let user = self.active_user(name)?;
        matches!(result, JobResult::Verified(Some(hash)) if **hash == *user.password_hash)
            .then(|| self.proven(user, &user.password_hash))
    }

    pub(super) fn owner_of(&self, token: &str) -> Result<Identified, ErrorCode> {
        let unknown = ErrorCode::InvalidPersonalAccessToken;
        let users = self.metadata.state().users();
        let (user_id, token) = users
            .token_by_hash(blake3::hash(token.as_bytes()).to_hex().as_str())
            .filter(|(_, token)| !self.metadata.is_expired(token))
            .ok_or(unknown)?;
        let user = users.by_id().get(&user_id).ok_or(unknown)?;
        match user.status {
            UserStatus::Active => Ok(Identified {
                expires: token.expiry,
                token: Some(TokenMark::of(token)),
                ..self.proven(user, &token.hash)
            }),
            UserStatus::Inactive => Err(ErrorCode::UserInactive),
        }
    }

    /// The token is a login, so its user must be active. User ids are reused, so the user must be
    /// older than the token.
    fn mapped_user(&self, token: &Mapped) -> Result<Identified, ErrorCode> {
        let is_meant = |user: &&User| {
            user.id != ROOT_USER_ID
                && self.metadata.created_by(user) / 1_000_000 <= token.issued_at
                && (token.username.as_ref()).is_none_or(|name| *name == user.username)
        };
        let user = self.metadata.state().users().by_id().get(&token.user_id);
        let user = user.filter(is_meant).ok_or(ErrorCode::Unauthenticated)?;
        if user.status != UserStatus::Active {
            return Err(ErrorCode::UserInactive);
        }
        Ok(self.identified(user, None))
    }

    /// The user that a token of the HTTP API was issued to.
    fn bearer_of(&self, token: &Issued) -> Result<Identified, ErrorCode> {
        let users = self.metadata.state().users();
        let is_same = |user: &&User| match token.created_at {
            Some(created_at) => account_of(user) == Account::new(user.id, created_at),
            // An older server issued it, and says only when.
            None => self.metadata.created_by(user) / 1_000_000 <= token.issued_at,
        };
        let user = users.by_id().get(&token.user_id).filter(is_same);
        let user = user.ok_or(ErrorCode::Unauthenticated)?;
        let hashes = users.tokens_of(user.id).map(|(_, token)| &token.hash);
        let mut hashes = std::iter::once(&user.password_hash).chain(hashes);
        let is_proven = token
            .proof
            .is_none_or(|proof| hashes.any(|it| self.proof_of(it) == proof));
        let is_own = |client: ClientId| client.0 as u64 == token.session_tag;
        // Unlike an ended connection, a refused bearer can try again after its source has expired.
        let is_in_doubt = |mark: TokenMark| {
            mark.expiry
                .is_some_and(|end| token.issued_at <= end / 1_000_000)
                && self.metadata.token_name(user.id, mark).is_none()
        };
        let is_revoked =
            |mark| self.metadata.is_token_revoked(user.id, mark, is_own) || is_in_doubt(mark);
        if !is_proven || token.source.is_some_and(is_revoked) || user.status != UserStatus::Active {
            return Err(ErrorCode::Unauthenticated);
        }
        Ok(Identified {
            token: token.source,
            ..self.identified(user, token.proof)
        })
    }

    /// The answer to `Input::Identify`.
    fn answer(&self, number: u64, owner: Result<Identified, ErrorCode>) -> Output {
        // The ops that this node lacks may make the credential valid.
        match self.freshness == Freshness::Behind || self.metadata.is_recovering() {
            true => Output::Identified(number, owner.or(Err(ErrorCode::TransientNotAccepted))),
            false => Output::Identified(number, owner),
        }
    }
}
