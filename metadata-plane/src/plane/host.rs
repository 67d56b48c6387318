//! The host's two main entry points, [`MetadataPlane::start`] and [`MetadataPlane::tick`], and
//! their arguments. The plane does no I/O, so the host has to tell it the time and the node's
//! state. Each call takes these in one struct, whose optional fields have safe defaults.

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
    /// The wall clock, in microseconds of Unix time.
    pub wall_micros: u64,
    /// The view floor: the highest view that any partition has reached, as the host last stored it
    /// from [`MetadataPlane::highest_partition_view`]. A partition that reuses an id starts above
    /// it, so that frames of the deleted one are dropped. A host that runs no partitions passes 0.
    pub partition_view: View,
    /// The boot options. By default a new cluster waits for all of its replicas, and there is no
    /// forced lead.
    pub options: BootOptions,
    /// Whether a login that finds the client table full is refused. The host then watches
    /// [`MetadataPlane::logins_refused`], and frees space in the table by logging out sessions of
    /// its choice. By default such a login evicts a session.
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
    /// The wall clock, in microseconds of Unix time. It is used only for timestamps and expiries.
    pub wall_micros: u64,
    /// The network delays to the peers, which the host has measured so that timeouts can adapt. The
    /// default is no delay.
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
    /// The outputs are disk requests and frames. The replayed ops emit no changes of partitions or
    /// sessions: the host gets all partitions from
    /// [`MetadataState::topology`](crate::state::MetadataState::topology) instead. `disk` gives
    /// read-only access to the files, and is not kept.
    ///
    /// # Errors
    ///
    /// [`OpenError`]: the node must not start.
    pub fn start(
        config: Config,
        start: Start,
        disk: &dyn DiskView,
    ) -> Result<(Self, Vec<Output>), OpenError> {
        let (mut plane, mut out) = Self::boot(config, start.options, disk, start.wall_micros)?;
        if start.vets_peers {
            // No peer is approved yet. `true` lets the replica act on its peers' answers once
            // enough of them count.
            plane.trust(ReplicaSet::EMPTY, true, &mut out);
        }
        plane.state_machine.logins_refused = start.keeps_sessions.then_some(0);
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
