//! How old users and access tokens are when their timestamps lie in the future.
//!
//! Timestamps never fall, so one wrong clock leaves the log ahead. The ticks since this replica
//! applied a creation never overstate an age. They are not stored: a restart begins them again.

use std::collections::BTreeMap;

use biplane_vsr::constants::TICK_MICROS;
use biplane_wire::request::MetadataBody;
use biplane_wire::{Operation, PrepareHeader};

use super::MetadataPlane;
use crate::state::MetadataState;
use crate::state::users::{Token, User};

/// Ticks between two searches for entries of deleted tokens.
const SWEEP_TICKS: u64 = 6_000;

#[derive(Debug, Default)]
pub(super) struct Ages {
    /// The tick at which each user was created, unless it came with the state, at `loaded`.
    users: BTreeMap<u32, u64>,
    loaded: u64,
    /// By hash: the tick at which a token's lifetime ends.
    tokens: BTreeMap<String, u64>,
}

impl Ages {
    /// The prepare was applied, and not rejected.
    pub(super) fn note(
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
                // The present tick has partly passed.
                let end = now + 1 + it.expiry.div_ceil(TICK_MICROS);
                let expiring = token.filter(|token| token.expiry.is_some());
                self.tokens
                    .extend(expiring.map(|token| (token.hash.clone(), end)));
            }
            _ => {}
        }
    }

    pub(super) fn note_loaded(&mut self, now: u64) {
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
        let is_outlived = self
            .ages
            .tokens
            .get(&token.hash)
            .is_some_and(|end| self.ticks >= *end);
        is_outlived
            || token
                .expiry
                .is_some_and(|expiry| expiry <= self.wall_micros)
    }

    /// When a user was created at the latest, by the wall clock of today.
    pub fn created_by(&self, user: &User) -> u64 {
        let since = self.ages.users.get(&user.id).unwrap_or(&self.ages.loaded);
        match user.created_at > self.wall_micros {
            true => self
                .wall_micros
                .saturating_sub((self.ticks - since) * TICK_MICROS),
            false => user.created_at,
        }
    }

    /// Owner and name of each token that has expired, although its expiry lies in the future.
    pub(super) fn outlived_tokens(&self) -> impl Iterator<Item = (u32, String)> + '_ {
        let owners = self.machine.state.users().tokens().iter();
        let tokens = owners.flat_map(|(owner, tokens)| tokens.iter().map(move |it| (*owner, it)));
        tokens
            .filter(|(_, (_, it))| self.is_expired(it) && it.expiry > Some(self.wall_micros))
            .map(|(owner, (name, _))| (owner, name.clone()))
    }
}
