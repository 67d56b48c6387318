//! Retries the logout of sessions whose connection to this node has ended.
//!
//! A single attempt can fail because another request of the client is in flight, a view changes, or
//! a frame is lost. The client would then stay a member of its consumer groups for ever. So the
//! plane retries for up to a minute, until the session is gone from the client table.

use std::collections::BTreeMap;

use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_wire::ClientId;

/// The interval between two attempts for one session.
const RETRY_TICKS: u64 = ticks_from_millis(500);
/// The time after which the plane gives up. The session then stays until the next login with its
/// client id.
const GIVE_UP_TICKS: u64 = ticks_from_secs(60);

/// The sessions that must be logged out.
#[derive(Debug, Default)]
pub(crate) struct PendingLogouts {
    /// The ticks since each session's connection ended, by client id and epoch.
    open: BTreeMap<(ClientId, u64), u64>,
}

impl PendingLogouts {
    /// Adds a session whose connection has ended; `session` is its epoch. The code that adds it
    /// makes the first attempt.
    pub(crate) fn add(&mut self, client: ClientId, session: u64) {
        self.open.insert((client, session), 0);
    }

    pub(crate) fn contains(&self, client: ClientId, session: u64) -> bool {
        self.open.contains_key(&(client, session))
    }

    /// Advances by one tick. Forgets the sessions that have ended or timed out, and returns those
    /// whose logout must be retried now. `is_open` says whether a session still exists.
    pub(crate) fn due(&mut self, is_open: impl Fn(ClientId, u64) -> bool) -> Vec<(ClientId, u64)> {
        let mut due = Vec::new();
        self.open.retain(|(client, session), age| {
            *age += 1;
            if !age.is_multiple_of(RETRY_TICKS) {
                return true;
            }
            let keep = is_open(*client, *session) && *age < GIVE_UP_TICKS;
            if keep {
                due.push((*client, *session));
            }
            keep
        });
        due
    }
}
