//! What a host tells the plane: once at its start, and at every tick.

use biplane_journal::DiskView;
use biplane_vsr::{Delays, ReplicaSet};
use biplane_wire::View;

use super::MetadataPlane;
use super::config::{BootOptions, Config, OpenError};
use crate::io::{Input, Output};

/// What the host knows at a start. [`Start::new`] takes what has no safe default.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Start {
    /// The wall clock, in microseconds since the epoch.
    pub wall_micros: u64,
    /// The last [`MetadataPlane::highest_partition_view`] that the host has stored, so that new
    /// partitions start above the views of deleted ones. 0 for a host that runs no partitions.
    pub partition_view: View,
    /// By default a new cluster waits for all of its replicas, and no lead is forced.
    pub options: BootOptions,
    /// A login that finds the table of sessions full is refused. The host watches
    /// [`MetadataPlane::logins_refused`], and makes room by logouts of its own choice. By default
    /// such a login evicts a session.
    pub keeps_sessions: bool,
    /// The host compares settings with its peers, and an empty replica waits for
    /// [`MetadataPlane::trust`]. By default it trusts every peer.
    pub vets_peers: bool,
}

impl Start {
    /// A start with the default of every other field.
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

/// What the host knows at a tick. A field that keeps its default may cost time, never data.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Tick {
    /// The wall clock, in microseconds since the epoch; for timestamps and expiries only.
    pub wall_micros: u64,
    /// What the host has measured of the links. By default they have no delay.
    pub delays: Delays,
    /// The host knows that this replica cannot commit, for example because its disk hangs. It then
    /// counts as cut off, and refuses requests at once.
    pub is_silent: bool,
}

impl Tick {
    /// A tick with the default of every other field.
    pub fn new(wall_micros: u64) -> Self {
        Self {
            wall_micros,
            delays: Delays::default(),
            is_silent: false,
        }
    }
}

impl MetadataPlane {
    /// Opens the plane on what the disk holds, and applies what is known committed. On an empty
    /// disk the replica asks its peers whether the cluster is new, and otherwise recovers from
    /// them: see [`MetadataPlane::is_recovering`].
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
            plane.trust(ReplicaSet::EMPTY, true, &mut out);
        }
        plane.machine.logins_refused = start.keeps_sessions.then_some(0);
        plane.step(Input::PartitionView(start.partition_view), &mut out);
        Ok((plane, out))
    }

    /// 10 ms have passed. Appends what is to be done, as [`MetadataPlane::step`] does.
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
