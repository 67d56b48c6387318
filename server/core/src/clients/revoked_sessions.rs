//! Ends the sessions that have lost their access: their user has been deactivated or has had all
//! access ended, or they logged in with a deleted (*revoked*) access token. Otherwise a client
//! would keep its access for as long as its session lasts.
//!
//! This module checks the metadata state and does not react to single ops. So it also works after a
//! state transfer, and for a login that completes after the deletion.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use biplane_metadata_plane::state::users::UserStatus;
use biplane_metadata_plane::{MetadataPlane, RecordedLogin};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::{ClientId, ErrorCode, EvictionReason, Identifier, Operation, v12};

use super::credentials::{has_lost_access, has_revoked_token, user_of};
use super::session::{Protocol, Session, Sessions};
use super::step::Step;
use super::waiting_reads::WaitingReads;
use super::{on_behalf, session_links};
use crate::io::Account;

/// The interval between checks. A change of a user or a token also causes a check at once.
const CHECK_TICKS: u64 = ticks_from_secs(1);

pub(super) fn reason_to_end(metadata: &MetadataPlane, session: &Session) -> Option<EvictionReason> {
    let bound = session.bound?;
    let user = metadata.state().users().by_id().get(&bound.user.id)?;
    match user.status {
        UserStatus::Inactive => Some(EvictionReason::UserInactive),
        _ if has_revoked_token(metadata, session) => Some(EvictionReason::InvalidToken),
        // This reason makes a client log in again, which it may if its credential is still valid.
        _ => has_lost_access(metadata, bound).then_some(EvictionReason::NoSession),
    }
}

pub(super) fn on_tick(step: &mut Step<'_>, reads: &mut WaitingReads) {
    if step.tick.is_multiple_of(CHECK_TICKS) {
        end_sessions(step, reads);
        // This covers the sessions that no node with this check has a connection of.
        log_out_ended(step, ClientId(0)..=ClientId(u128::MAX));
        step.sessions.token_uses.forget_idle(step.tick);
    }
}

/// Logs out those sessions of `clients` that have lost their access.
fn log_out_ended(step: &mut Step<'_>, clients: RangeInclusive<ClientId>) {
    let metadata = step.metadata;
    if metadata.is_recovering() {
        return;
    }
    for session in metadata.sessions(clients) {
        let (client, epoch) = (session.client, session.epoch);
        if metadata.has_lost_access(session.user_id, client, epoch)
            && !metadata.is_ending(client, epoch)
        {
            step.end_session(client, epoch);
        }
    }
}

/// The sessions of one user that outlast a change of a credential.
#[derive(Debug, Default)]
pub struct LoginCounts {
    /// The 0.12 sessions that a token's deletion may miss, because their credential is not known.
    pub unknown: usize,
    /// The sessions that may have logged in with a password, and so outlast its change. Of the
    /// sessions outside protocol 0.12, only their own nodes know the credential and the transport.
    pub password: usize,
}

/// `caller` needs the right to list the tokens of `user`.
pub(crate) fn count_logins(
    metadata: &MetadataPlane,
    sessions: &Sessions,
    caller: Account,
    user: Identifier<'_>,
) -> Result<LoginCounts, ErrorCode> {
    let caller = user_of(metadata, caller)?.id;
    let user_id = on_behalf::authorize(metadata.state(), caller, Operation::NonReplicated, user)?;
    // HTTP checks the credential of each request.
    let needs_no_password = BTreeSet::from_iter(sessions.all().filter_map(|(_, it)| {
        (it.token.is_some() || it.protocol() == Protocol::Http).then_some(it.bound?.client)
    }));
    let mut counts = LoginCounts::default();
    for session in metadata.sessions(ClientId(0)..=ClientId(u128::MAX)) {
        let (client, epoch) = (session.client, session.epoch);
        if session.user_id != user_id || metadata.has_lost_access(user_id, client, epoch) {
            continue;
        }
        let login = metadata.recorded_login(client, epoch);
        let is_unknown = login == RecordedLogin::Unknown && !sessions.v12_logins.contains(client);
        counts.unknown += usize::from(is_unknown && v12::is_key(client));
        let has_token = matches!(login, RecordedLogin::Token(..))
            || sessions.v12_logins.token_of(client).is_some();
        counts.password += usize::from(!has_token && !needs_no_password.contains(&client));
    }
    Ok(counts)
}

/// Evicts the clients of all such sessions.
pub(super) fn end_sessions(step: &mut Step<'_>, reads: &mut WaitingReads) {
    let metadata = step.metadata;
    // Metadata that is being recovered lacks tokens that still exist. Skipping the check is safe,
    // since the node serves nothing meanwhile.
    if metadata.is_recovering() {
        return;
    }
    let ended = step.sessions.all().filter_map(|(id, session)| {
        let reason = reason_to_end(metadata, session)?;
        let stays =
            session.protocol() == Protocol::Http && !has_lost_access(metadata, session.bound?);
        Some((id, stays, reason))
    });
    for (id, stays, reason) in Vec::from_iter(ended) {
        // The HTTP listener checks the credential of each further request. So while the session
        // itself is valid, only reads that already wait must end.
        if stays {
            reads.end_waiting_reads(step, id, None);
            continue;
        }
        if let Some(bound) = step.evict_connection(id, reason) {
            step.end_session(bound.client, bound.epoch);
        }
        session_links::disconnect(step, reads, id);
    }
    // A 0.12 session outlives its connections. Other sessions are left to their own nodes for now,
    // which tell their clients the reason.
    if metadata.replica().is_primary() {
        log_out_ended(step, v12::KEYS);
    }
    // Below feature level 4, only `v12_logins` knows the access token of a 0.12 session.
    for (key, epoch) in step.sessions.v12_logins.find_revoked(metadata, step.tick) {
        if !metadata.is_ending(key, epoch) {
            step.end_session(key, epoch);
        }
    }
}
