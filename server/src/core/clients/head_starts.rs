//! Registers that the metadata primary submits while their logins still wait for a read index.
//!
//! Both then take the same round trip. The login is judged afterwards like any other; if it passes
//! it finds its session ready, and otherwise that session is ended.

use std::collections::BTreeMap;

use biplane_metadata_plane::io::RegisterOutcome;
use biplane_wire::ClientId;

use crate::core::io::{Account, ConnectionId};

/// The Register of one login.
pub(super) struct HeadStart {
    pub(super) token: u64,
    pub(super) client: ClientId,
    pub(super) user: Account,
    pub(super) outcome: Option<RegisterOutcome>,
}

/// A connection has one login at a time.
#[derive(Default)]
pub(super) struct HeadStarts(BTreeMap<ConnectionId, HeadStart>);

impl HeadStarts {
    pub(super) fn begin(&mut self, connection: ConnectionId, start: HeadStart) {
        self.0.insert(connection, start);
    }

    /// Keeps an outcome for its login; `false` if that has ended.
    pub(super) fn keep(
        &mut self,
        connection: ConnectionId,
        token: u64,
        outcome: RegisterOutcome,
    ) -> bool {
        let start = self.0.get_mut(&connection);
        let start = start.filter(|start| start.token == token);
        start.map(|start| start.outcome = Some(outcome)).is_some()
    }

    /// The Register of a connection, if it is for this session.
    pub(super) fn claim(
        &mut self,
        connection: ConnectionId,
        client: ClientId,
        user: Account,
    ) -> Option<HeadStart> {
        let start = self.0.get(&connection)?;
        let fits = start.client == client && start.user == user;
        fits.then(|| self.take(connection))?
    }

    pub(super) fn take(&mut self, connection: ConnectionId) -> Option<HeadStart> {
        self.0.remove(&connection)
    }
}
