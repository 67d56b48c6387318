//! Remembers which access token each 0.12 session used to log in at this node.
//!
//! A 0.12 session outlives its connections. From feature level 4 on, the login passes its token
//! from here to the replicated metadata. Below that level, only the node of the login can end the
//! session when that token is *revoked*, which means deleted. A `key` is a session key.

use std::collections::BTreeMap;

use biplane_metadata_plane::{MetadataPlane, TokenMark};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::{ClientId, v12};

/// How long a `Register` without an outcome may still commit. The time counts only while a primary
/// is reachable.
const UNCERTAIN_TICKS: u64 = ticks_from_secs(60);

struct Login {
    /// The access token of the login; `None` for a password.
    token: Option<TokenMark>,
    /// `None` until the Register has succeeded.
    epoch: Option<u64>,
    /// Without an `epoch`, the tick until which the `Register` may still commit.
    uncertain_until: u64,
}

#[derive(Default)]
pub(super) struct V12Logins(BTreeMap<ClientId, Login>);

impl V12Logins {
    /// Records a login. Call it before the `Register` is submitted, because the session may commit
    /// without an answer, and its client can then use it on another connection.
    pub(super) fn begin(&mut self, key: ClientId, token: Option<TokenMark>, now: u64) {
        self.0.insert(
            key,
            Login {
                token,
                epoch: None,
                uncertain_until: now + UNCERTAIN_TICKS,
            },
        );
    }

    pub(super) fn confirm(&mut self, key: ClientId, epoch: u64) {
        if let Some(login) = self.0.get_mut(&key) {
            login.epoch = Some(epoch);
        }
    }

    pub(super) fn contains(&self, key: ClientId) -> bool {
        self.0.contains_key(&key)
    }

    pub(super) fn token_of(&self, key: ClientId) -> Option<TokenMark> {
        self.0.get(&key)?.token
    }

    /// Returns the key and epoch of each session whose token is revoked, and forgets the sessions
    /// that have ended.
    pub(super) fn find_revoked(
        &mut self,
        metadata: &MetadataPlane,
        now: u64,
    ) -> Vec<(ClientId, u64)> {
        let is_current = metadata.unready().is_none();
        let mut revoked = Vec::new();
        self.0.retain(|&key, login| {
            if !is_current {
                login.uncertain_until = now + UNCERTAIN_TICKS;
            }
            let session = metadata
                .session(key)
                .filter(|session| login.epoch.is_none_or(|epoch| epoch == session.epoch));
            let Some(session) = session else {
                // The session is absent. Keep the login if its `Register` may yet be applied here.
                // An epoch is the op of that `Register`, so it compares with `commit_min`.
                return match login.epoch {
                    Some(epoch) => metadata.commit_min().0 < epoch,
                    None => now < login.uncertain_until,
                };
            };
            // A session that has deleted its own token stays valid for a few seconds. The inner
            // closure recognises that session as the deleter.
            let is_revoked = |fingerprint| {
                metadata.is_token_revoked(session.user_id, fingerprint, |client| client == key)
            };
            if login.token.is_some_and(is_revoked) {
                revoked.push((key, session.epoch));
            }
            true
        });
        revoked
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.0.keys().all(|key| v12::is_key(*key)),
            "a 0.11 connection keeps its own token"
        );
    }
}
