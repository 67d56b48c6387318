//! Finds the user that a credential belongs to: a password, a personal access token, or a token of
//! the HTTP API.
//!
//! A check waits for a read index, so a changed password or a new user takes effect on every node
//! at once. A node that cannot get a read index refuses a login over the binary client protocol.
//! Over HTTP an operator must still be able to ask such a node what is wrong. So the result says
//! how fresh the metadata was, and carries a [proof](Identified::proof): a digest of the
//! credential's stored hash, which a later check can compare with current metadata.

use std::ops::RangeInclusive;
use std::sync::Arc;

use biplane_metadata_plane::state::users::{ROOT_USER_ID, User, UserStatus};
use biplane_metadata_plane::{Freshness, MetadataPlane, TokenMark};
use biplane_wire::{ClientId, ErrorCode};

use super::pending::Wait;
use super::session::{Bound, Session};
use super::step::{Step, require_metadata};
use crate::agreement::Feature;
use crate::cluster_identity::ClusterClaim;
use crate::io::{Account, Credential, Identified, Issued, Job, JobResult, Mapped, Output};

const USERNAME_BYTES: RangeInclusive<usize> = 3..=50;
const PASSWORD_BYTES: RangeInclusive<usize> = 3..=100;

pub fn account_of(user: &User) -> Account {
    match user.id {
        ROOT_USER_ID => Account::ROOT,
        id => Account::new(id, user.created_at),
    }
}

/// Returns the user of an account, unless the user is inactive or deleted. The creation time is
/// compared too, because ids are reused.
pub fn user_of(metadata: &MetadataPlane, account: Account) -> Result<&User, ErrorCode> {
    let user = metadata.state().users().by_id().get(&account.id);
    let user = user.filter(|user| account_of(user) == account && user.status == UserStatus::Active);
    user.ok_or(ErrorCode::Unauthenticated)
}

/// Whether a connection logged in with a token that has since been deleted, or serves an HTTP
/// request that was authenticated before its user's access was ended. A deleted user does not
/// count: that connection ends at its next request.
pub(super) fn has_revoked_token(metadata: &MetadataPlane, session: &Session) -> bool {
    let Some(bound) = session.bound else {
        return false;
    };
    let is_own = |client| client == bound.client;
    user_of(metadata, bound.user).is_ok_and(|user| {
        session
            .token
            .is_some_and(|token| metadata.is_token_revoked(user.id, token, is_own))
            || session
                .access_generation
                .is_some_and(|it| it < user.access_generation())
    })
}

/// Whether the metadata says that a session must end. A single read has no session.
pub(super) fn has_lost_access(metadata: &MetadataPlane, bound: Bound) -> bool {
    bound.epoch != 0 && metadata.has_lost_access(bound.user.id, bound.client, bound.epoch)
}

/// Whether a token that names no access generation was issued after its user's access was last
/// ended. `issued_at` is in seconds, so the second of that change counts as before it.
fn is_issued_since_end_of_access(user: &User, issued_at: u64) -> bool {
    let generation = user.access_generation();
    generation == 0 || generation / 1_000_000 < issued_at
}

/// Whether the client table still has this session, and its user is the same and active. Ends a
/// session that has outlived its user.
pub(super) fn is_session_alive(step: &mut Step<'_>, bound: Bound) -> bool {
    let exists = step
        .metadata
        .session(bound.client)
        .is_some_and(|it| it.epoch == bound.epoch);
    let has_user = user_of(step.metadata, bound.user).is_ok();
    if exists && !has_user {
        step.end_session(bound.client, bound.epoch);
    }
    exists && has_user
}

/// Whether this node believes that it is the metadata primary of a cluster, is in contact with a
/// quorum, and has applied every change in its log.
pub(super) fn has_all_changes(metadata: &MetadataPlane) -> bool {
    metadata.replica().is_caught_up_primary()
        // The next round of the read index has no result yet.
        && metadata.freshness(metadata.next_round()).is_none()
        && metadata.doubt() != Freshness::Behind
}

/// Answers a credential check of the driver. A password first needs a hashing job, and is answered
/// in `on_verified`.
pub(super) fn check_credential(
    step: &mut Step<'_>,
    number: u64,
    credential: Credential,
    freshness: Freshness,
) {
    let verifier = Verifier::new(step.metadata, freshness);
    let owner = match (require_metadata(step.metadata), credential) {
        (_, Credential::Issued(token)) if !is_of_this_cluster(step, &token) => {
            Err(ErrorCode::Unauthenticated)
        }
        (_, Credential::Issued(token)) => verifier.bearer_of(&token),
        (Err(code), _) => Err(code),
        (_, Credential::Token(token)) => verifier.owner_of(&token),
        (_, Credential::Mapped(token)) => verifier.mapped_user(&token),
        (_, Credential::Password { username, password }) => {
            let job = verifier.verification_job(&username, &password);
            let wait = Wait::Identify(number, username, freshness);
            return step.out.push(Output::Job(step.pending.add(wait), job));
        }
    };
    if let Ok(Identified {
        account,
        token: Some(token),
        ..
    }) = owner
    {
        step.sessions
            .token_uses
            .record(account.id, token, step.tick);
    }
    step.out.push(verifier.answer(number, owner));
}

fn is_of_this_cluster(step: &Step<'_>, token: &Issued) -> bool {
    let own = ClusterClaim::new(
        step.policy.identity.cluster,
        step.agreement.cluster_identity(),
    );
    match token.cluster {
        Some(named) => !named.contradicts(own),
        None => !step.agreement.has_feature(Feature::NamedTokens),
    }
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
        _ => verifier
            .verified_user(name, result)
            .ok_or(ErrorCode::InvalidCredentials),
    };
    step.out.push(verifier.answer(number, owner));
}

/// Checks credentials against this node's metadata, and states its freshness in each result.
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

    /// Returns a fingerprint of the stored hash of a password or token. It is equal on all nodes
    /// and does not reveal the hash.
    fn proof_of(&self, hash: &str) -> u64 {
        // Root's initial password has a different salt on every node, and so a different hash.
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
            access_generation: user.access_generation(),
            login_op: self
                .metadata
                .commit_min()
                .0
                .max(self.metadata.password_op(user.id)),
            is_renewable: true,
            freshness: self.freshness,
            proof: proof.filter(|_| self.freshness != Freshness::Current),
        }
    }

    /// Returns the result for a user who has presented the password or token with this hash.
    fn proven(&self, user: &User, hash: &str) -> Identified {
        let proof = (self.freshness != Freshness::Current).then(|| self.proof_of(hash));
        self.identified(user, proof)
    }

    fn active_user(&self, name: &str) -> Option<&User> {
        let user = self.metadata.state().users().by_name(name);
        user.filter(|user| user.status == UserStatus::Active)
    }

    /// Returns the job that checks a password. It takes equally long if the user does not exist.
    pub(super) fn verification_job(&self, name: &str, password: &str) -> Job {
        let is_possible =
            USERNAME_BYTES.contains(&name.len()) && PASSWORD_BYTES.contains(&password.len());
        let user = self.active_user(name).filter(|_| is_possible);
        let hash = user.map(|user| Arc::from(user.password_hash.as_str()));
        Job::VerifyPassword(password.to_owned(), hash)
    }

    /// Returns the user with this name, if the hash that matched is still that user's.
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

    /// Returns the user that a token of an identity provider maps to. The token is a login, so the
    /// user must be active. User ids are reused, so the user must be older than the token, and
    /// must be named if another has had the id.
    fn mapped_user(&self, token: &Mapped) -> Result<Identified, ErrorCode> {
        let is_meant = |user: &&User| {
            user.id != ROOT_USER_ID
                && self.metadata.created_by(user) / 1_000_000 <= token.issued_at
                && is_issued_since_end_of_access(user, token.issued_at)
                && match &token.username {
                    Some(name) => *name == user.username,
                    None => !self.metadata.is_user_id_reused(user.id),
                }
        };
        let user = self.metadata.state().users().by_id().get(&token.user_id);
        let user = user.filter(is_meant).ok_or(ErrorCode::Unauthenticated)?;
        if user.status != UserStatus::Active {
            return Err(ErrorCode::UserInactive);
        }
        Ok(self.identified(user, None))
    }

    /// Returns the user that a token of the HTTP API was issued to.
    fn bearer_of(&self, token: &Issued) -> Result<Identified, ErrorCode> {
        let users = self.metadata.state().users();
        let is_same = |user: &&User| match token.created_at {
            Some(created_at) => account_of(user) == Account::new(user.id, created_at),
            // An older release issued the token, which therefore has only its issue time.
            None => self.metadata.created_by(user) / 1_000_000 <= token.issued_at,
        };
        let has_access = |user: &&User| match token.access_generation {
            Some(generation) => generation >= user.access_generation(),
            None => is_issued_since_end_of_access(user, token.issued_at),
        };
        let user = users.by_id().get(&token.user_id).filter(is_same);
        let user = user.filter(has_access).ok_or(ErrorCode::Unauthenticated)?;
        let hashes = users.tokens_of(user.id).map(|(_, token)| &token.hash);
        let mut hashes = std::iter::once(&user.password_hash).chain(hashes);
        let is_proven = token
            .proof
            .is_none_or(|proof| hashes.any(|it| self.proof_of(it) == proof));
        let is_own = |client: ClientId| client.0 as u64 == token.session_tag;
        let changed_at = self.metadata.password_time(user.id);
        let has_source = match (token.source, token.login_op) {
            (Some(source), _) => self.metadata.is_token_valid(user.id, source, is_own),
            (None, Some(op)) => op >= self.metadata.password_op(user.id),
            // An older server's token does not name the op of its login.
            (None, None) => changed_at.is_none_or(|second| token.issued_at > second),
        };
        let has_logged_out = self.metadata.has_logged_out(user.id, token.login);
        if !is_proven || !has_source || has_logged_out || user.status != UserStatus::Active {
            return Err(ErrorCode::Unauthenticated);
        }
        let is_of_unknown_password = token.source.is_none()
            && token.login_op.is_none()
            && changed_at.is_none()
            && self.metadata.password_op(user.id) > 0;
        Ok(Identified {
            token: token.source,
            is_renewable: !is_of_unknown_password
                && !self.metadata.may_have_logged_out(user.id, token.expires),
            ..self.identified(user, token.proof)
        })
    }

    /// Builds the answer to `Input::Identify`.
    fn answer(&self, number: u64, owner: Result<Identified, ErrorCode>) -> Output {
        // A refusal is only transient, since the ops that this node lacks may make the credential
        // valid.
        if self.freshness == Freshness::Behind || self.metadata.is_recovering() {
            Output::Identified(number, owner.or(Err(ErrorCode::TransientNotAccepted)))
        } else {
            Output::Identified(number, owner)
        }
    }
}
