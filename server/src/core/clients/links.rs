//! Sessions of protocol 0.12 (chapter 12 section 10). Such a session has a connection, a link, to
//! every node, and outlives each of them: it ends with its lease at the metadata primary.
//!
//! It is registered under a key that is derived from the client's secret, so every node can verify
//! a bind with the client table of 0.11. Operators see keys, and a key alone grants nothing.

use std::collections::BTreeMap;

use biplane_metadata_plane::Freshness;
use biplane_wire::v12::{self, BindSession, Secret, status};
use biplane_wire::{ClientId, Codec as _, ErrorCode};
use tracing::info;

use super::context::{Clients, Work};
use super::identity::{account_of, user_of};
use super::session::{Bound, CatchingUp, Origin, Request};
use crate::core::io::{Account, ConnectionId, Output};
use crate::core::shard;

/// Links of one session to one node; a further one closes the oldest.
const LINKS_MAX: usize = 8;
/// Refused writes that a link remembers.
const REFUSALS_MAX: usize = 256;
/// Ticks between two checks of the leases.
const LEASE_TICKS: u64 = 20;
/// The bits of a key that depend on the user.
const USER_BITS: u128 = u32::MAX as u128;

fn digest(context: &str, secret: Secret<'_>, subject: u128) -> u128 {
    let mut hasher = blake3::Hasher::new_derive_key(context);
    let mut bytes = [0; 16];
    hasher.update(secret.bytes()).update(&subject.to_le_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    u128::from_le_bytes(bytes)
}

/// The tag, 72 bits of client id and secret, and 32 bits of secret and user.
pub(super) fn key(client: ClientId, secret: Secret<'_>, user: Account) -> ClientId {
    let account = u128::from(user.id) << 64 | u128::from(user.created_at);
    let of_client = digest("biplane 2026 session key, client", secret, client.0) >> 24;
    let of_user = digest("biplane 2026 session key, user", secret, account);
    ClientId(v12::KEYS.start().0 | of_client & !USER_BITS | of_user & USER_BITS)
}

impl Clients<'_> {
    /// BindSession. The client gives its session up on 40 and 57, so doubt is 58.
    pub(super) fn bind_session(&mut self, request: Request) -> Result<(), ErrorCode> {
        let wanted =
            BindSession::decode(request.frame.body()).or(Err(ErrorCode::InvalidCommand))?;
        let Some(freshness) = request.freshness else {
            self.catch_up(CatchingUp::Login(Box::new(request)));
            return Ok(());
        };
        if freshness != Freshness::Current || self.metadata.is_recovering() {
            return Err(ErrorCode::TransientNotAccepted);
        }
        let key_of = |user| key(wanted.client, wanted.secret, user);
        let any = key_of(Account::ROOT).0;
        let users = self.metadata.state().users().by_id();
        let mut sessions = self
            .metadata
            .sessions(ClientId(any & !USER_BITS)..=ClientId(any | USER_BITS));
        let bound = sessions.find_map(|it| {
            let (user, client, epoch) = (account_of(users.get(&it.user_id)?), it.client, it.epoch);
            let fits = key_of(user) == client && [0, epoch].contains(&wanted.session);
            fits.then_some(Bound {
                user,
                client,
                epoch,
            })
        });
        let bound = bound.ok_or(ErrorCode::Unauthenticated)?;
        user_of(self.metadata, bound.user)?;
        self.link(&request.origin, bound);
        self.confirm_login(&request.origin, bound);
        Ok(())
    }

    /// Makes the connection of a login or bind a link of its session.
    pub(super) fn link(&mut self, origin: &Origin, bound: Bound) {
        self.unlink(origin.connection);
        let oldest = self
            .sessions
            .connections_of(bound.client)
            .nth_back(LINKS_MAX - 1);
        if let Some(oldest) = oldest {
            self.disconnect(oldest);
        }
        self.sessions.bind(origin.connection, bound);
        if let Some(session) = self.sessions.get_mut(origin.connection) {
            session.bind_number = session.bind_number.max(origin.header.request().0);
        }
    }

    /// The connection stays, without its session.
    pub(super) fn unlink(&mut self, id: ConnectionId) {
        self.end_waiting_reads(id, None);
        self.sessions.unbind(id);
    }

    /// Closes a connection at once.
    pub(super) fn disconnect(&mut self, id: ConnectionId) {
        if self.sessions.get(id).is_some() {
            self.out.push(Output::Close(id));
            self.on_closed(id);
        }
    }

    pub(super) fn on_closed(&mut self, id: ConnectionId) {
        // The memory budget no longer counts them.
        for (group, tokens) in self.sessions.forwarded_writes(id) {
            self.work
                .push_back(Work::Shard(shard::Input::Withdraw(group, tokens)));
        }
        let bound = self.sessions.close(id);
        self.end_waiting_reads(id, None);
        if let Some(bound) = bound.filter(|it| !v12::is_key(it.client)) {
            self.end_session(bound.client, bound.epoch);
        }
    }

    /// Closes a link once its admitted writes are answered, so that none becomes uncertain.
    pub(super) fn renew_link(&mut self, id: ConnectionId) {
        if let Some(session) = self.sessions.get_mut(id) {
            session.is_closing = true;
            self.end_waiting_reads(id, None);
        }
    }

    /// Whether the client table still has this session, and its user is the same and active.
    pub(super) fn is_alive(&mut self, bound: Bound) -> bool {
        let exists =
            (self.metadata.session(bound.client)).is_some_and(|it| it.epoch == bound.epoch);
        let has_user = user_of(self.metadata, bound.user).is_ok();
        if exists && !has_user {
            self.end_session(bound.client, bound.epoch);
        }
        exists && has_user
    }

    /// A client replays an uncertain write until it commits, and sends nothing behind it. If it is
    /// refused for good, only a new session frees the client (chapter 12 section 12.3).
    pub(super) fn note_refusal(&mut self, origin: &Origin, code: u32) {
        use ErrorCode as E;
        let blocks_nothing = code == status::HISTORY_UNAVAILABLE
            || matches!(
                E::from_u32(code),
                Some(
                    E::TransientNotCommitted
                        | E::TransientNotAccepted
                        | E::StreamIdNotFound
                        | E::StreamNameNotFound
                        | E::TopicIdNotFound
                        | E::TopicNameNotFound
                        | E::PartitionNotFound
                )
            );
        let Some(session) = self
            .sessions
            .get_mut(origin.connection)
            .filter(|_| !blocks_nothing)
        else {
            return;
        };
        let request = origin.header.request().0;
        if !session.refused.contains(&request) {
            session.refused.truncate(REFUSALS_MAX - 1);
            session.refused.push_front(request);
        } else if let Some(bound) = session.bound {
            info!(
                user = bound.user.id,
                request, code, "ending a session that repeats a refused write"
            );
            self.end_session(bound.client, bound.epoch);
        }
    }

    /// The primary ends the sessions that it has not heard for 1.2 heartbeat intervals.
    pub(super) fn check_leases(&mut self) {
        let (metadata, now) = (self.metadata, self.tick);
        if !metadata.replica().is_primary() || metadata.is_cut_off() || metadata.is_recovering() {
            return self.sessions.leases.clear();
        }
        if !now.is_multiple_of(LEASE_TICKS) {
            return;
        }
        let lease = self.policy.heartbeat_ticks * 6 / 5;
        let sessions = metadata.sessions(v12::KEYS).map(|it| (it.client, it.epoch));
        let mut leases = BTreeMap::new();
        for (key, epoch) in sessions {
            let must_speak = self.policy.evicts_silent_members
                && metadata.state().memberships_of(key).next().is_some();
            let links = self
                .sessions
                .connections_of(key)
                .filter_map(|id| self.sessions.get(id));
            let spoke = links.map(|it| it.last_active).max();
            if spoke.is_some() && !must_speak {
                continue;
            }
            let heard = self
                .sessions
                .leases
                .get(&key)
                .map_or(now, |it| spoke.unwrap_or(0).max(*it));
            match now - heard > lease {
                true => self.end_session(key, epoch),
                false => _ = leases.insert(key, heard),
            }
        }
        self.sessions.leases = leases;
    }
}
