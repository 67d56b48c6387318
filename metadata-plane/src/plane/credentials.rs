//! Revokes credentials: decides whether a session's access token was deleted, and resets root's
//! password.
//!
//! Deleting a token ends the sessions that logged in with it, but its expiry does not. The
//! replicated state records which of the two removed a token only for sessions of protocol 0.12
//! (`state/access.rs`). For other connections and for HTTP tokens, each replica remembers the cause
//! in memory, for the removals that it has applied.
//!
//! "Token" always means an access token (`PersonalAccessToken`) here.

use std::collections::{BTreeMap, VecDeque};

use biplane_vsr::constants::{TICK_MICROS, ticks_from_secs};
use biplane_wire::request::{ChangePassword, DeletePersonalAccessTokenPrepared};
use biplane_wire::{
    ClientId, Codec as _, Identifier, Operation, PrepareHeader, RequestNumber, Text8, xxh3,
};

use super::MetadataPlane;
use crate::io::Output;
use crate::state::MetadataState;
use crate::state::users::{ROOT_USER_ID, Token};

/// The number of removals that are remembered. A further one replaces the oldest.
const REMOVALS_MAX: usize = 4_096;
/// How long a session stays valid after it has deleted its own token.
const GRACE_TICKS: u64 = ticks_from_secs(5);

/// A reference to one access token, which a session keeps to remember its login. It is equal on all
/// replicas, and does not reveal the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenMark {
    /// A digest of the token's hash.
    pub id: u64,
    /// The token's [`Token::expiry`].
    pub expiry: Option<u64>,
}

impl TokenMark {
    /// Rebuilds a reference from its fields.
    pub fn new(id: u64, expiry: Option<u64>) -> Self {
        Self { id, expiry }
    }

    /// Returns the reference to a token.
    pub fn of(token: &Token) -> Self {
        Self::new(xxh3(token.hash.as_bytes()), token.expiry)
    }
}

/// The removal of one access token.
#[derive(Debug)]
struct Removal {
    owner: u32,
    name: String,
    /// The client that deleted the token, or `None` if the primary removed it because it expired.
    deleter: Option<ClientId>,
    /// The tick at which this replica applied the removal.
    tick: u64,
    /// The timestamp of the removal's prepare, in microseconds.
    timestamp: u64,
}

/// The latest removals of access tokens, by [`TokenMark::id`].
#[derive(Debug, Default)]
pub(super) struct RemovedTokens {
    by_id: BTreeMap<u64, Removal>,
    oldest_first: VecDeque<u64>,
}

impl RemovedTokens {
    /// Records the token that a prepare is about to remove. Call it before the op is applied, while
    /// the token still exists.
    pub(super) fn before_apply(
        &mut self,
        header: &PrepareHeader,
        body: &[u8],
        state: &MetadataState,
        now: u64,
    ) {
        if header.operation() == Operation::DeletePersonalAccessToken
            && let Ok(wanted) = DeletePersonalAccessTokenPrepared::decode(body)
            && let Some(token) = state.users().token(wanted.user_id, wanted.name.as_str())
        {
            // Client id 0 marks an op that the primary has proposed itself.
            let is_expiry = wanted.only_if_expired || header.client() == ClientId(0);
            let removal = Removal {
                owner: wanted.user_id,
                name: wanted.name.to_string(),
                deleter: (!is_expiry).then(|| header.client()),
                tick: now,
                timestamp: header.timestamp(),
            };
            let has_expired = token.expiry.is_some_and(|end| end <= header.timestamp());
            // A deletion with `only_if_expired` has no effect on a token that is still valid.
            if has_expired || !wanted.only_if_expired {
                self.insert(TokenMark::of(token).id, removal);
            }
        }
    }

    fn insert(&mut self, id: u64, removal: Removal) {
        if self.by_id.insert(id, removal).is_none() {
            self.oldest_first.push_back(id);
        }
        if self.by_id.len() > REMOVALS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.by_id.remove(&oldest);
        }
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.by_id.len(),
            self.oldest_first.len(),
            "each removed token is forgotten in its turn"
        );
    }
}

impl MetadataPlane {
    fn stored_token(&self, owner: u32, token_ref: TokenMark) -> Option<(&str, &Token)> {
        let mut tokens = self.state().users().tokens_of(owner);
        tokens.find(|(_, token)| {
            token.expiry == token_ref.expiry && TokenMark::of(token) == token_ref
        })
    }

    /// Returns the name of a token that exists, or whose removal is remembered.
    pub fn token_name(&self, owner: u32, token_ref: TokenMark) -> Option<&str> {
        let removed = || Some(self.removed_tokens.by_id.get(&token_ref.id)?.name.as_str());
        self.stored_token(owner, token_ref)
            .map(|(name, _)| name)
            .or_else(removed)
    }

    /// Returns the owner of the token with this hash and a reference to it, if it exists or its
    /// removal is remembered.
    pub fn trace_token(&self, hash: &str) -> Option<(u32, TokenMark)> {
        if let Some((owner, token)) = self.state().users().token_by_hash(hash) {
            return Some((owner, TokenMark::of(token)));
        }
        let id = xxh3(hash.as_bytes());
        let removal = self.removed_tokens.by_id.get(&id)?;
        let owner = self.state().users().by_id().get(&removal.owner)?;
        // A user created after the removal has only reused the owner's id.
        (owner.created_at <= removal.timestamp).then_some((owner.id, TokenMark::new(id, None)))
    }

    /// Whether a session that logged in with this token must end. `is_own` recognises the session's
    /// own client id. A token that is gone for an unknown reason counts as deleted until its
    /// expiry.
    pub fn is_token_revoked(
        &self,
        owner: u32,
        token_ref: TokenMark,
        is_own: impl Fn(ClientId) -> bool,
    ) -> bool {
        if self.stored_token(owner, token_ref).is_some() {
            return false;
        }
        let Some(removal) = self.removed_tokens.by_id.get(&token_ref.id) else {
            return token_ref.expiry.is_none_or(|end| self.wall_micros < end);
        };
        removal.deleter.is_some() && !self.is_in_grace(token_ref, is_own)
    }

    /// Whether a credential that was made from this token is still valid. Unlike a session, it ends
    /// at the token's expiry. `is_own` recognises the client id of its own session.
    pub fn is_token_valid(
        &self,
        owner: u32,
        token_ref: TokenMark,
        is_own: impl Fn(ClientId) -> bool,
    ) -> bool {
        match self.stored_token(owner, token_ref) {
            Some((_, token)) => !self.is_expired(token),
            None => {
                token_ref.expiry.is_none_or(|end| self.wall_micros < end)
                    && self.is_in_grace(token_ref, is_own)
            }
        }
    }

    /// Whether the session that `is_own` recognises has just deleted this token itself.
    pub(super) fn is_in_grace(
        &self,
        token_ref: TokenMark,
        is_own: impl Fn(ClientId) -> bool,
    ) -> bool {
        let removal = self.removed_tokens.by_id.get(&token_ref.id);
        removal.is_some_and(|removal| {
            // Take the greater age: a restart resets the ticks, and the log's timestamps may be
            // ahead of the clock.
            let by_clock = self.wall_micros.saturating_sub(removal.timestamp) / TICK_MICROS;
            by_clock.max(self.ticks - removal.tick) < GRACE_TICKS
                && removal.deleter.is_some_and(is_own)
        })
    }

    /// Whether a user's name, id or permissions may differ by the time that a request submitted now
    /// is applied.
    pub fn are_users_changing(&self) -> bool {
        !self.queued_requests.is_empty()
            || self.is_in_flight(super::request_queue::changes_permissions)
    }

    /// Whether a change of a user that this replica proposes now is the next op to be applied, so
    /// that it acts on exactly the present state.
    pub(super) fn may_propose_next(&mut self) -> bool {
        if self.halted || self.conflict.is_some() {
            return false;
        }
        self.refresh_machine_status();
        self.may_propose()
            && self.replica.op_head() == self.replica.commit_min()
            // In the core's queue, `is_in_flight` would not see the plane's own proposal.
            && self.replica.status().requests_queued == 0
            // An Apache Iggy peer might not apply a change that no client has requested.
            && !self.liveness.has_older_peer()
    }

    /// Proposes `new` as the hash of root's password, if this replica is the primary and the
    /// current hash is `old`. The host repeats the call until the state has another hash.
    pub fn reset_root_password(&mut self, old: &str, new: &str, out: &mut Vec<Output>) {
        if !self.may_propose_next() {
            return;
        }
        let user = Identifier::Numeric(ROOT_USER_ID);
        let root = self.state().users().user(&user);
        if root.is_some_and(|root| root.password_hash == old)
            && let (Ok(current), Ok(new)) = (Text8::new(""), Text8::new(new))
        {
            let body = ChangePassword { user, current, new }.encode();
            // The op belongs to no client, so its client id, epoch and request number are 0.
            self.propose(
                Operation::ChangePassword,
                ClientId(0),
                0,
                RequestNumber(0),
                &body,
            );
            self.settle(out);
        }
    }
}
