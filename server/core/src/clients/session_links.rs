//! Binds connections to sessions of protocol 0.12, closes connections, and expires sessions (spec
//! chapter 12 section 10). A 0.12 session has connections to several nodes, which this file calls
//! *links*. The session outlives each link, and ends when its *lease* expires. That is a timeout at
//! the metadata primary, and is unrelated to the lease of offsets.
//!
//! The session is registered under a key that is derived from a secret which the client chose at
//! its login. To add a link, the client presents that secret in a *bind* request (`BindSession`).
//! So every node can verify a bind with the same client table that 0.11 uses. Operators see keys,
//! but a key alone grants nothing.
//!
//! A member of a consumer group is *silent* here if it sends no requests.

use std::collections::BTreeMap;

use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::v12::{self, BindSession, Secret};
use biplane_wire::{ClientId, EvictionReason};

use super::credentials::account_of;
use super::reply;
use super::session::{Bound, Protocol, RequestInfo, SESSION_CONNECTIONS_MAX};
use super::step::Step;
use super::waiting_reads::WaitingReads;
use crate::io::{Account, ClientFrame, ConnectionId, Output};
use crate::shard;

/// The interval at which leases are checked.
const LEASE_TICKS: u64 = ticks_from_millis(200);
/// The bits of a key that depend on the user.
const USER_BITS: u128 = u32::MAX as u128;

/// Returns a 128-bit hash of the secret and `subject`. `context` separates the uses of the hash.
fn digest(context: &str, secret: Secret<'_>, subject: u128) -> u128 {
    let mut hasher = blake3::Hasher::new_derive_key(context);
    let mut bytes = [0; 16];
    hasher.update(secret.bytes()).update(&subject.to_le_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    u128::from_le_bytes(bytes)
}

/// Derives the key of a session. It consists of the fixed top bits of all keys, a 72-bit hash of
/// the secret and the client id, and a 32-bit hash of the secret and the user.
pub(super) fn session_key(client: ClientId, secret: Secret<'_>, user: Account) -> ClientId {
    let account = u128::from(user.id) << 64 | u128::from(user.created_at);
    let of_client = digest("biplane 2026 session key, client", secret, client.0) >> 24;
    let of_user = digest("biplane 2026 session key, user", secret, account);
    ClientId(v12::KEYS.start().0 | of_client & !USER_BITS | of_user & USER_BITS)
}

/// Finds the session whose secret a bind presents. The bind does not name the user, so this scans
/// the keys that differ only in the user's bits.
pub(super) fn find_session(step: &Step<'_>, wanted: &BindSession<'_>) -> Option<Bound> {
    let key_of = |user| session_key(wanted.client, wanted.secret, user);
    let any = key_of(Account::ROOT).0;
    let users = step.metadata.state().users().by_id();
    let keys = ClientId(any & !USER_BITS)..=ClientId(any | USER_BITS);
    step.metadata.sessions(keys).find_map(|it| {
        let user = account_of(users.get(&it.user_id)?);
        let client = it.client;
        let epoch = it.epoch;
        // `wanted.session` is the session's epoch, or 0 for any.
        let fits = key_of(user) == client && [0, epoch].contains(&wanted.session);
        fits.then_some(Bound::new(user, client, epoch))
    })
}

/// Makes the connection of a login or bind a link of its session. Closes the oldest link if the
/// session has too many.
pub(super) fn link(
    step: &mut Step<'_>,
    reads: &mut WaitingReads,
    info: &RequestInfo,
    bound: Bound,
) {
    unlink(step, reads, info.connection);
    let links = step.sessions.connections_of(bound.client);
    let oldest = links.rev().nth(SESSION_CONNECTIONS_MAX - 1);
    if let Some(oldest) = oldest {
        disconnect(step, reads, oldest);
    }
    step.sessions.bind(info, bound);
}

/// Removes the session from a connection and ends its waiting reads. The connection stays open.
pub(super) fn unlink(step: &mut Step<'_>, reads: &mut WaitingReads, id: ConnectionId) {
    reads.end_waiting_reads(step, id, None);
    step.sessions.unbind(id);
}

/// Closes a connection at once.
pub(super) fn disconnect(step: &mut Step<'_>, reads: &mut WaitingReads, id: ConnectionId) {
    if step.sessions.get(id).is_some() {
        step.out.push(Output::Close(id));
        on_closed(step, reads, id);
    }
}

/// Cleans up after a closed connection. A 0.11 session ends with its connection.
pub(super) fn on_closed(step: &mut Step<'_>, reads: &mut WaitingReads, id: ConnectionId) {
    // The memory budget no longer counts the writes of a closed connection, so they are withdrawn
    // from their partitions.
    if step.sessions.has_unanswered(id) {
        for (group, tokens) in step.pending.forwarded_writes(id) {
            step.send_to_shard(shard::Input::CancelWrites(group, tokens));
        }
    }
    let bound = step.sessions.close(id);
    reads.end_waiting_reads(step, id, None);
    if let Some(bound) = bound.filter(|it| !v12::is_key(it.client)) {
        step.end_session(bound.client, bound.epoch);
    }
}

/// Closes a link so that the client reconnects. It first answers the admitted writes, so that none
/// has an unknown outcome.
pub(super) fn force_reconnect(step: &mut Step<'_>, reads: &mut WaitingReads, id: ConnectionId) {
    if let Some(session) = step.sessions.get_mut(id) {
        session.is_closing = true;
        reads.end_waiting_reads(step, id, None);
    }
}

/// On the metadata primary, ends the sessions that it has not heard from for 1.2 times the interval
/// of client heartbeats. An open link renews the lease, unless the client is a member and the node
/// is configured to evict silent members.
pub(super) fn check_leases(step: &mut Step<'_>) {
    let metadata = step.metadata;
    let now = step.tick;
    if !metadata.replica().is_primary() || metadata.is_cut_off() || metadata.is_recovering() {
        return step.sessions.set_leases(BTreeMap::new());
    }
    if !now.is_multiple_of(LEASE_TICKS) {
        return;
    }
    let lease = step.policy.heartbeat_ticks * 6 / 5;
    let sessions = metadata.sessions(v12::KEYS).map(|it| (it.client, it.epoch));
    let mut leases = BTreeMap::new();
    for (session_key, epoch) in sessions {
        let must_send_requests = step.policy.evicts_silent_members
            && metadata
                .state()
                .memberships_of(session_key)
                .next()
                .is_some();
        let links = step.sessions.connections_of(session_key);
        let links = links.filter_map(|id| step.sessions.get(id));
        let last_request = links.map(|link| link.last_active).max();
        if last_request.is_some() && !must_send_requests {
            continue;
        }
        let since = step.sessions.last_heard_at(session_key);
        let heard = since.map_or(now, |tick| last_request.unwrap_or(0).max(tick));
        if now - heard > lease {
            step.end_session(session_key, epoch)
        } else {
            _ = leases.insert(session_key, heard)
        }
    }
    step.sessions.set_leases(leases);
}

/// Replies with an eviction that names the request's client.
pub(super) fn evict_client(
    step: &mut Step<'_>,
    reads: &mut WaitingReads,
    info: &RequestInfo,
    why: EvictionReason,
) {
    let frame = reply::eviction(step.metadata, step.policy, info.header.client(), why, None);
    send_eviction(step, reads, info, frame);
}

/// Sends an eviction. It also closes a 0.12 connection, which ends the reads that wait on it.
pub(super) fn send_eviction(
    step: &mut Step<'_>,
    reads: &mut WaitingReads,
    info: &RequestInfo,
    frame: ClientFrame,
) {
    step.finish(info, Some(frame));
    if info.protocol == Protocol::V12 {
        disconnect(step, reads, info.connection);
    }
}
