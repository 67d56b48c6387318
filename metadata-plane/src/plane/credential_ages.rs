//! Measures the age of users and access tokens in ticks, for when their timestamps lie in the
//! future.
//!
//! Op timestamps never decrease, so one primary with a fast clock leaves the log ahead of real
//! time. A token's expiry is the timestamp of its creation plus its lifetime, so it would expire
//! late. A user would seem younger than its own signed login tokens, which are then refused,
//! because user ids are reused.
//!
//! The ticks since this replica applied a creation never overstate an age. They are not stored, so
//! a restart begins the count again.

use std::collections::BTreeMap;

use biplane_vsr::constants::{TICK_MICROS, ticks_from_secs};
use biplane_wire::request::MetadataBody;
use biplane_wire::{Operation, PrepareHeader};

use super::MetadataPlane;
use crate::state::MetadataState;
use crate::state::users::{Token, User};

/// The interval at which the entries of deleted tokens are removed.
const SWEEP_TICKS: u64 = ticks_from_secs(60);

/// The ticks at which this replica applied the creation of users and access tokens.
#[derive(Debug, Default)]
pub(super) struct CredentialAges {
    /// The tick at which each user was created. Users that came from a snapshot have no entry.
    users: BTreeMap<u32, u64>,
    /// The tick at which the state was loaded from a snapshot.
    loaded: u64,
    /// The tick at which each token's lifetime ends, by the token's hash.
    tokens: BTreeMap<String, u64>,
}

impl CredentialAges {
    /// Records the creation of a user or token. The prepare must have been applied successfully.
    pub(super) fn record_creation(
        &mut self,
        header: &PrepareHeader,
        body: &[u8],
        state: &MetadataState,
        now: u64,
    ) {
        let operation = header.operation();
        if !matches!(
            operation,
            Operation::CreateUser | Operation::CreatePersonalAccessToken
        ) {
            return;
        }
        match MetadataBody::decode(operation, body) {
            Ok(MetadataBody::CreateUser(it)) => {
                let user = state.users().by_name(it.username.as_str());
                self.users.extend(user.map(|user| (user.id, now)));
            }
            Ok(MetadataBody::CreatePersonalAccessToken(it)) => {
                let token = state.users().token(it.user_id, it.name.as_str());
                // The request's `expiry` is the lifetime in microseconds. Add one, because the
                // current tick has partly passed.
                let end = now + 1 + it.expiry.div_ceil(TICK_MICROS);
                let expiring = token.filter(|token| token.expiry.is_some());
                self.tokens
                    .extend(expiring.map(|token| (token.hash.clone(), end)));
            }
            _ => {}
        }
    }

    /// Records that a snapshot has replaced the state, so that user ids may now mean other users.
    pub(super) fn on_snapshot_loaded(&mut self, now: u64) {
        self.users.clear();
        self.loaded = now;
    }

    pub(super) fn tick(&mut self, state: &MetadataState, now: u64) {
        if now.is_multiple_of(SWEEP_TICKS) {
            self.tokens
                .retain(|hash, _| state.users().token_by_hash(hash).is_some());
        }
    }
}

impl MetadataPlane {
    /// Whether a token has reached its expiry, or has existed here for its whole lifetime.
    pub fn is_expired(&self, token: &Token) -> bool {
        let has_exceeded_lifetime = self
            .credential_ages
            .tokens
            .get(&token.hash)
            .is_some_and(|end| self.ticks >= *end);
        has_exceeded_lifetime
            || token
                .expiry
                .is_some_and(|expiry| expiry <= self.wall_micros)
    }

    /// Returns the latest time at which a user can have been created, by the current wall clock.
    pub fn created_by(&self, user: &User) -> u64 {
        let since = self
            .credential_ages
            .users
            .get(&user.id)
            .unwrap_or(&self.credential_ages.loaded);
        if user.created_at > self.wall_micros {
            self.wall_micros
                .saturating_sub((self.ticks - since) * TICK_MICROS)
        } else {
            user.created_at
        }
    }

    /// Returns the owner and name of each token that has existed here for its whole lifetime,
    /// although its expiry timestamp lies in the future.
    pub(super) fn tokens_expired_by_age(&self) -> impl Iterator<Item = (u32, String)> + '_ {
        let owners = self.state_machine.state.users().tokens().iter();
        let tokens = owners.flat_map(|(owner, tokens)| tokens.iter().map(move |it| (*owner, it)));
        tokens
            .filter(|(_, (_, it))| self.is_expired(it) && it.expiry > Some(self.wall_micros))
            .map(|(owner, (name, _))| (owner, name.clone()))
    }
}
