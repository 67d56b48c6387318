//! Ends the sessions of inactive users, and those that logged in with a deleted (*revoked*) access
//! token. Otherwise a client would keep its access for as long as its session lasts.
//!
//! This module checks the metadata state and does not react to single ops. So it also works after a
//! state transfer, and for a login that completes after the deletion.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::users::UserStatus;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::EvictionReason;

use super::credentials::has_revoked_token;
use super::session::{Protocol, Session};
use super::session_links;
use super::step::Step;
use super::waiting_reads::WaitingReads;

/// The interval between checks. A change of a user or a token also causes a check at once.
pub(super) const CHECK_TICKS: u64 = ticks_from_secs(1);

fn reason_to_end(metadata: &MetadataPlane, session: &Session) -> Option<EvictionReason> {
    let user = metadata
        .state()
        .users()
        .by_id()
        .get(&session.bound?.user.id)?;
    match user.status {
        UserStatus::Inactive => Some(EvictionReason::UserInactive),
        UserStatus::Active => {
            has_revoked_token(metadata, session).then_some(EvictionReason::InvalidToken)
        }
    }
}

/// Evicts the clients of all such sessions. `reads` has the long polls that wait for messages,
/// which end with their connection.
pub(super) fn end_sessions(step: &mut Step<'_>, reads: &mut WaitingReads) {
    let metadata = step.metadata;
    // Metadata that is being recovered lacks tokens that still exist. Skipping the check is safe,
    // since the node serves nothing meanwhile.
    if metadata.is_recovering() {
        return;
    }
    let ended = step.sessions.all().filter_map(|(id, session)| {
        Some((id, session.protocol(), reason_to_end(metadata, session)?))
    });
    for (id, protocol, reason) in Vec::from_iter(ended) {
        // The HTTP listener checks the credential of each further request, so only reads that
        // already wait must end.
        if protocol == Protocol::Http {
            if reason == EvictionReason::InvalidToken {
                reads.end_waiting_reads(step, id, None);
            }
            continue;
        }
        if let Some(bound) = step.evict_connection(id, reason) {
            step.end_session(bound.client, bound.epoch);
        }
        session_links::disconnect(step, reads, id);
    }
    // A 0.12 session outlives its connections, so `v12_logins` remembers its access token.
    // `is_ending` means that its logout is already being retried.
    for (key, epoch) in step.sessions.v12_logins.find_revoked(metadata, step.tick) {
        if !metadata.is_ending(key, epoch) {
            step.end_session(key, epoch);
        }
    }
}
