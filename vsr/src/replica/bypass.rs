//! Working around peers that are gone or do not keep up, without waiting for a timeout each time.
//!
//! Neither rule touches safety: one starts an ordinary view change early, the other sends a prepare
//! to more replicas than the ring needs.

use biplane_wire::{PrepareOkHeader, ReplicaId};

use super::Replica;
use crate::quorum::ReplicaSet;
use crate::status::Status;
use crate::timeout::TimerName;

/// Ticks for which a view change whose primary is gone hears its peers before it moves on.
const SKIP_TICKS: u32 = 10;
const HALF_TICK_MICROS: u64 = 5_000;

/// What a replica knows of its peers beyond their links.
#[derive(Debug, Default)]
pub(crate) struct Bypass {
    /// See [`Replica::note_gone`].
    pub(crate) gone: ReplicaSet,
    /// Backups that held up the ring. The primary feeds the replica behind each of them itself,
    /// until that backup acknowledges a prepare in time.
    pub(crate) slow: ReplicaSet,
}

impl Replica {
    /// The owner knows that a quorum has lost its links to `peer`. Until that peer connects again,
    /// the replica does not wait for it to lead.
    pub fn note_gone(&mut self, peer: ReplicaId) {
        if peer.0 < self.config.replica_count && !self.connected.contains(peer) {
            self.bypass.gone.insert(peer);
            self.skip_gone_primary();
        }
    }

    pub(crate) fn skip_gone_primary(&mut self) {
        match self.status {
            _ if !self.bypass.gone.contains(self.primary()) => {}
            Status::Normal => self.timers.hasten_to(TimerName::Heartbeat, 1),
            Status::ViewChange => self
                .timers
                .hasten_to(TimerName::ViewChangeStatus, SKIP_TICKS),
            Status::Recovering => {}
        }
    }

    /// The connected replicas behind this one in the ring, up to the primary.
    pub(crate) fn ring(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let (own, count) = (self.config.replica.0, self.config.replica_count);
        let (primary, connected) = (self.primary(), self.connected);
        let ring = (1..count).map(move |step| ReplicaId((own + step) % count));
        ring.take_while(move |peer| *peer != primary)
            .filter(move |peer| connected.contains(*peer))
    }

    /// A backup that acknowledges within half the retransmit interval keeps up.
    pub(crate) fn note_pace(&mut self, acknowledgement: &PrepareOkHeader) {
        let age = self
            .timers
            .wall_micros()
            .saturating_sub(acknowledgement.timestamp());
        if age < u64::from(self.config.timers.prepare) * HALF_TICK_MICROS {
            self.bypass.slow.remove(acknowledgement.frame.replica());
        }
    }

    /// The oldest prepare has no quorum in time: the first backup that is silent holds it up.
    pub(crate) fn find_slow_backup(&mut self) {
        let oldest = self.pipeline.get(self.commit_max.next());
        let passed = oldest
            .map_or(ReplicaSet::EMPTY, |it| it.acknowledged)
            .union(self.bypass.slow);
        if let Some(peer) = self.ring().find(|peer| !passed.contains(*peer)) {
            self.bypass.slow.insert(peer);
        }
    }
}
