//! The host's two main entry points, [`MetadataPlane::start`] and [`MetadataPlane::tick`], and
//! their arguments. Each passes what the host knows in one value, whose optional fields have safe
//! defaults.

use biplane_journal::DiskView;
use biplane_vsr::{Delays, ReplicaSet};
use biplane_wire::View;

use super::MetadataPlane;
use super::config::{BootOptions, Config, OpenError};
use crate::io::{Input, Output};

/// The arguments of a start. [`Start::new`] requires those that have no safe default.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Start {
    /// The wall clock, in microseconds since the epoch.
    pub wall_micros: u64,
    /// The highest view that any partition has reached, as the host last stored it from
    /// [`MetadataPlane::highest_partition_view`]. New partitions start above it, so that frames of
    /// deleted ones are dropped. 0 for a host that runs no partitions.
    pub partition_view: View,
    /// The boot options. By default a new cluster waits for all of its replicas, and there is no
    /// forced lead.
    pub options: BootOptions,
    /// Whether a login that finds the client table full is refused. The host then watches
    /// [`MetadataPlane::logins_refused`], and frees slots by logging out sessions of its choice. By
    /// default such a login evicts a session.
    pub keeps_sessions: bool,
    /// Whether the host compares its settings with those of its peers. An empty replica then joins
    /// only the peers that the host approves with [`MetadataPlane::trust`]. By default it accepts
    /// every peer.
    pub vets_peers: bool,
}

impl Start {
    /// Returns a start in which all other fields have their defaults.
    pub fn new(wall_micros: u64, partition_view: View) -> Self {
        Self {
            wall_micros,
            partition_view,
            options: BootOptions {
                first_boot_waits_for_all: true,
                ..BootOptions::default()
            },
            keeps_sessions: false,
            vets_peers: false,
        }
    }
}

/// The arguments of a tick. Leaving a field at its default may cost time, but never data.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Tick {
    /// The wall clock, in microseconds since the epoch; for timestamps and expiries only.
    pub wall_micros: u64,
    /// The link delays that the host has measured. The default is no delay.
    pub delays: Delays,
    /// Whether the host knows that this replica cannot commit, for example because its disk hangs.
    /// The replica then counts as cut off from the quorum, and refuses requests at once.
    pub is_silent: bool,
}

impl Tick {
    /// Returns a tick in which all other fields have their defaults.
    pub fn new(wall_micros: u64) -> Self {
        Self {
            wall_micros,
            delays: Delays::default(),
            is_silent: false,
        }
    }
}

impl MetadataPlane {
    /// Opens the plane from its files, and applies the ops that are known to be committed. On an
    /// empty disk the replica asks its peers whether the cluster is new, and otherwise recovers
    /// from them: see [`MetadataPlane::is_recovering`].
    ///
    /// The outputs are disk requests and frames; changes of topology and sessions that the
    /// replayed log contains are not among them, because
    /// [`MetadataState::topology`](crate::state::MetadataState::topology) lists everything. `disk`
    /// is read here and not kept.
    ///
    /// # Errors
    ///
    /// [`OpenError`]: the node must not start.
    pub fn start(
        config: Config,
        start: Start,
        disk: &dyn DiskView,
    ) -> Result<(Self, Vec<Output>), OpenError> {
        let (mut plane, mut out) =
            Self::boot(config, Some(start.options), disk, start.wall_micros)?;
        if start.vets_peers {
            // No peer is approved yet.
            plane.trust(ReplicaSet::EMPTY, true, &mut out);
        }
        // `machine` is the replicated state. It refuses and counts logins if this is `Some`.
        plane.machine.logins_refused = start.keeps_sessions.then_some(0);
        plane.step(Input::PartitionView(start.partition_view), &mut out);
        Ok((plane, out))
    }

    /// Advances the plane by 10 ms, and appends its outputs as [`MetadataPlane::step`] does.
    pub fn tick(&mut self, tick: &Tick, out: &mut Vec<Output>) {
        let Tick {
            wall_micros,
            delays,
            is_silent,
        } = *tick;
        self.delays = delays;
        self.is_silent = is_silent;
        self.step(Input::Tick { wall_micros }, out);
    }
}
