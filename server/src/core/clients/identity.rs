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
use biplane_metadata_plane::{FRESHNESS_TICKS, Freshness, MetadataPlane};
use biplane_wire::{ErrorCode, EvictionReason};

use super::context::{Clients, Work, has_metadata};
use super::session::{CatchingUp, Wait, transport_id};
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

impl Clients<'_> {
    /// Names the stored hash of a password or token, equally on all nodes, without giving it away.
    fn proof_of(&self, hash: &str) -> u64 {
        if self.metadata.is_first_root_hash(hash) {
            return 0;
        }
        let digest = blake3::derive_key("biplane 2026 proof of a login", hash.as_bytes());
        u64::from_le_bytes(*digest.first_chunk().expect("a digest has eight bytes"))
    }

    fn identified(&self, user: &User, hash: &str, freshness: Freshness) -> Identified {
        Identified {
            account: account_of(user),
            expires: None,
            freshness,
            proof: (freshness != Freshness::Current).then(|| self.proof_of(hash)),
        }
    }

    /// Ends the connections of users who are inactive.
    pub(in crate::core) fn close_inactive(&mut self) {
        let users = self.metadata.state().users().by_id();
        let is_inactive = |id| {
            users
                .get(&id)
                .is_some_and(|it| it.status == UserStatus::Inactive)
        };
        let sockets = self.sessions.sockets();
        let ended = sockets.filter(|(_, it)| it.bound.is_some_and(|it| is_inactive(it.user.id)));
        for id in ended.map(|(id, _)| id).collect::<Vec<_>>() {
            let frame = self.eviction(transport_id(id), EvictionReason::UserInactive);
            self.sessions.send(id, frame, self.out);
            if let Some(bound) = self.sessions.unbind(id) {
                self.end_session(bound.client, bound.epoch);
            }
            self.disconnect(id);
        }
    }

    /// Takes `wait` up again once the metadata is current, or will not be in time.
    pub(super) fn catch_up(&mut self, wait: CatchingUp) {
        let (round, deadline) = (self.metadata.next_round(), self.tick + FRESHNESS_TICKS);
        self.sessions.catching_up.push_back((round, deadline, wait));
        self.work.push_back(Work::AskPeers);
    }

    /// The oldest wait that has ended.
    pub(super) fn next_caught_up(&mut self) -> Option<(CatchingUp, Freshness)> {
        let (round, deadline, _) = self.sessions.catching_up.front()?;
        let is_late = self.tick >= *deadline;
        let known = self.metadata.freshness(*round);
        let freshness = known.or_else(|| is_late.then(|| self.metadata.doubt()))?;
        Some((self.sessions.catching_up.pop_front()?.2, freshness))
    }

    pub(in crate::core) fn identify(&mut self, number: u64, credential: Credential) {
        self.catch_up(CatchingUp::Identify(number, credential));
    }

    /// A credential with a session here is like a connection that has logged in: it needs no read
    /// index where changes are made.
    pub(in crate::core) fn recognize(&mut self, number: u64, credential: Credential) {
        match self.has_all_changes() {
            true => self.check_credential(number, credential, Freshness::Current),
            false => self.identify(number, credential),
        }
    }

    /// Whether this node is the metadata primary of a cluster as far as it knows, is in contact
    /// with a quorum, and has applied every change in its log.
    pub(super) fn has_all_changes(&self) -> bool {
        let metadata = self.metadata;
        metadata.replica().is_caught_up_primary()
            && metadata.freshness(metadata.next_round()).is_none()
            && metadata.doubt() != Freshness::Behind
    }

    pub(super) fn check_credential(
        &mut self,
        number: u64,
        credential: Credential,
        freshness: Freshness,
    ) {
        let owner = match (has_metadata(self.metadata), credential) {
            (_, Credential::Issued(token)) => self.bearer_of(&token, freshness),
            (Err(code), _) => Err(code),
            (_, Credential::Token(token)) => self.owner_of(&token, freshness),
            (_, Credential::Mapped(token)) => self.mapped_user(&token, freshness),
            (_, Credential::Password { username, password }) => {
                let job = self.verification(&username, &password);
                let token = self
                    .sessions
                    .wait(Wait::Identify(number, username, freshness));
                return self.out.push(Output::Job(token, job));
            }
        };
        self.tell_owner(number, owner, freshness);
    }

    pub(super) fn on_verified(
        &mut self,
        number: u64,
        name: &str,
        freshness: Freshness,
        result: &JobResult,
    ) {
        let owner = match result {
            JobResult::Failed => Err(ErrorCode::TransientNotAccepted),
            _ => (self.verified_user(name, result, freshness)).ok_or(ErrorCode::InvalidCredentials),
        };
        self.tell_owner(number, owner, freshness);
    }

    fn tell_owner(
        &mut self,
        number: u64,
        owner: Result<Identified, ErrorCode>,
        freshness: Freshness,
    ) {
        // What is missing here may make the credential good.
        let owner = match freshness == Freshness::Behind || self.metadata.is_recovering() {
            true => owner.or(Err(ErrorCode::TransientNotAccepted)),
            false => owner,
        };
        self.out.push(Output::Identified(number, owner));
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
    pub(super) fn verified_user(
        &self,
        name: &str,
        result: &JobResult,
        freshness: Freshness,
    ) -> Option<Identified> {
        let user = self.active_user(name)?;
        matches!(result, JobResult::Verified(Some(hash)) if **hash == *user.password_hash)
            .then(|| self.identified(user, &user.password_hash, freshness))
    }

    pub(super) fn owner_of(
        &self,
        token: &str,
        freshness: Freshness,
    ) -> Result<Identified, ErrorCode> {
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
                ..self.identified(user, &token.hash, freshness)
            }),
            UserStatus::Inactive => Err(ErrorCode::UserInactive),
        }
    }

    /// The token is a login, so its user must be active. User ids are reused, so the user must be
    /// older than the token.
    fn mapped_user(&self, token: &Mapped, freshness: Freshness) -> Result<Identified, ErrorCode> {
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
        Ok(Identified {
            account: account_of(user),
            expires: None,
            freshness,
            proof: None,
        })
    }

    /// The user that a token of the HTTP API was issued to.
    fn bearer_of(&self, token: &Issued, freshness: Freshness) -> Result<Identified, ErrorCode> {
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
        if !is_proven || user.status != UserStatus::Active {
            return Err(ErrorCode::Unauthenticated);
        }
        Ok(Identified {
            account: account_of(user),
            expires: None,
            freshness,
            proof: token.proof.filter(|_| freshness != Freshness::Current),
        })
    }
}
