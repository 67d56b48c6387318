//! O30: a 0.12 session can be bound with its secret for as long as it lasts, and in no other way.
//! A node ends it only for a reason, and ends it in time once its client is gone.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::io::DISCONNECT_REQUEST;
use biplane_metadata_plane::state::users::UserStatus;
use biplane_wire::response::LoginReply;
use biplane_wire::{ClientId, Codec as _, GroupId, Op, Operation, PrepareHeader, v12};

use crate::oracle::Violation;
use crate::v12::{Reply, status};

/// 1.2 heartbeat intervals of a simulated node.
const LEASE_TICKS: u64 = 360;

fn wrong(key: ClientId, text: &str) -> Result<(), Violation> {
    Err(Violation::new(
        "O30 sessions",
        GroupId::METADATA,
        format!("session {:x} {text}", key.0),
    ))
}

/// Ticks for which a primary with a quorum has not heard a key.
#[derive(Clone, Copy, Debug, Default)]
struct Silence {
    ticks: u64,
    /// Those in a row without a fault and without a link.
    healthy_ticks: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// The Register of each epoch.
    logins: BTreeMap<u64, PrepareHeader>,
    /// Epochs whose logout was acknowledged.
    pub(crate) logged_out: BTreeSet<u64>,
    /// Keys that a node has had a reason to end.
    pub(crate) may_end: BTreeSet<ClientId>,
    silences: BTreeMap<u8, BTreeMap<ClientId, Silence>>,
    /// The clients of both protocols that have a session by the canonical log.
    seated: BTreeSet<ClientId>,
    /// The ops that have freed a seat: logouts, and logins of a seated client. Every login reserves
    /// a seat until it commits.
    vacated: Vec<Op>,
    /// By node, the logins that it had refused and the op that it had applied at its last tick.
    refusals: BTreeMap<u8, (u64, Op)>,
}

fn has_user(metadata: &MetadataPlane, login: &PrepareHeader) -> bool {
    let user = metadata.state().users().by_id().get(&login.user_id());
    user.is_some_and(|it| {
        it.status == UserStatus::Active && (it.id == 0 || it.created_at <= login.timestamp())
    })
}

impl Sessions {
    pub(crate) fn login(&self, epoch: u64) -> Option<&PrepareHeader> {
        self.logins.get(&epoch)
    }

    /// A prepare of the metadata group becomes canonical.
    pub(crate) fn committed(&mut self, header: &PrepareHeader) -> Result<(), Violation> {
        let key = header.client();
        match header.operation() {
            Operation::Register if !self.seated.insert(key) => self.vacated.push(header.op()),
            Operation::Logout if self.seated.remove(&key) => self.vacated.push(header.op()),
            _ => {}
        }
        match header.operation() {
            Operation::Register if v12::is_key(key) => {
                _ = self.logins.insert(header.op().0, *header)
            }
            Operation::Logout
                if v12::is_key(key)
                    && header.request().0 == DISCONNECT_REQUEST
                    && !self.may_end.contains(&key) =>
            {
                return wrong(key, "is ended within its lease");
            }
            _ => {}
        }
        Ok(())
    }

    /// A node has applied an op that concerns users or sessions.
    pub(crate) fn note_users(&mut self, metadata: &MetadataPlane) {
        let orphans = self.logins.values().filter(|it| !has_user(metadata, it));
        self.may_end.extend(orphans.map(PrepareHeader::client));
    }

    /// `may_succeed` says that the bind had the secret, and arrived before any confirmed logout.
    pub(crate) fn bind_answered(
        &self,
        metadata: &MetadataPlane,
        epoch: u64,
        may_succeed: bool,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let login = &self.logins[&epoch];
        let key = login.client();
        let is_alive =
            metadata.session(key).is_some_and(|it| it.epoch == epoch) && has_user(metadata, login);
        let bound = LoginReply::decode(&reply.payload).ok();
        // A login that was repeated may arrive after the end of its session, and begin another.
        let is_permitted = |it: LoginReply<'_>| {
            it.user_id == login.user_id()
                && if it.session == epoch {
                    may_succeed
                } else {
                    self.login(it.session).is_some_and(|it| it.client() == key)
                }
        };
        match reply.status {
            0 if !bound.is_some_and(is_permitted) || !has_user(metadata, login) => {
                wrong(key, "is bound without the right")
            }
            status::UNAUTHENTICATED
                if may_succeed && (is_alive || metadata.commit_min().0 < epoch) =>
            {
                wrong(key, "is refused a bind, and has not ended")
            }
            0 | status::UNAUTHENTICATED | status::NOT_ACCEPTED => Ok(()),
            other => wrong(key, &format!("gets status {other} for a bind")),
        }
    }

    /// A request arrives over a bound link.
    pub(crate) fn heard(&mut self, node: u8, key: ClientId) {
        self.silences.entry(node).or_default().remove(&key);
    }

    pub(crate) fn crashed(&mut self, node: u8) {
        self.silences.remove(&node);
        self.refusals.remove(&node);
    }

    /// After a tick of a node. A refused login lets it end sessions only if, by the log, all
    /// `seats` can have been taken since its last tick.
    pub(crate) fn note_crowding(&mut self, node: u8, metadata: &MetadataPlane, seats: usize) {
        let refusals = metadata.logins_refused();
        let applied = metadata.commit_min();
        let (before, since) = self
            .refusals
            .insert(node, (refusals, applied))
            .unwrap_or_default();
        if refusals == before {
            return;
        }
        let log = metadata.replica().log().iter();
        let arriving = log
            .map(|prepare| prepare.header::<PrepareHeader>())
            .filter(|header| header.op() > applied && header.operation() == Operation::Register);
        let left = self.vacated.iter().filter(|op| **op > since);
        if self.seated.len() + left.count() + arriving.count() >= seats {
            self.may_end.extend(keys(metadata));
        }
    }

    /// After a tick of a node. Returns how many leases have run out in it.
    pub(crate) fn tick(
        &mut self,
        node: u8,
        metadata: &MetadataPlane,
        is_healthy: bool,
        has_link: impl Fn(ClientId) -> bool,
    ) -> Result<u64, Violation> {
        let (before, mut expired) = (self.silences.remove(&node).unwrap_or_default(), 0);
        if !metadata.replica().is_primary() || metadata.is_cut_off() {
            return Ok(0);
        }
        for key in keys(metadata) {
            if has_link(key) && metadata.state().memberships_of(key).next().is_none() {
                continue;
            }
            let mut silence = before.get(&key).copied().unwrap_or_default();
            silence.ticks += 1;
            silence.healthy_ticks = if is_healthy && !has_link(key) {
                silence.healthy_ticks + 1
            } else {
                0
            };
            expired += u64::from(silence.ticks >= LEASE_TICKS && self.may_end.insert(key));
            if silence.healthy_ticks > 2 * LEASE_TICKS {
                wrong(key, "outlives two leases")?;
            }
            self.silences.entry(node).or_default().insert(key, silence);
        }
        Ok(expired)
    }
}

/// The keys that have a session or a membership.
pub(crate) fn keys(metadata: &MetadataPlane) -> BTreeSet<ClientId> {
    let members = metadata.state().members().filter(|it| v12::is_key(*it));
    metadata
        .sessions(v12::KEYS)
        .map(|it| it.client)
        .chain(members)
        .collect()
}
