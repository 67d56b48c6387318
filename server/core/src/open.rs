//! Constructs the core from its settings (`Setup`) and the files of the node. It opens the
//! metadata, replays the redo files and recovers the partitions that the metadata names, so that
//! the node continues from what its disk has.

use std::collections::VecDeque;

use biplane_journal::{DiskView, GroupCommit, Replay, ReplayError};
use biplane_metadata_plane::{MetadataPlane, OpenError, Start};
use biplane_partition_plane::offline::OwnFolders;
use biplane_partition_plane::{DiskRule, PartitionPlane, SharedCommits};
use biplane_vsr::ReplicaSet;
use biplane_wire::ReplicaId;
use tracing::info;

use super::agreement::{Agreement, Settings, ViewFloor};
use super::clients::{Clients, Pending, Sessions, Work};
use super::disk::Backlog;
use super::monitor::Monitor;
use super::network::Network;
use super::orphan_offsets::OrphanOffsets;
use super::shards::{Commit, Shards};
use super::stop::Stop;
use super::{Core, Input, Output, SHARDS_MAX, Setup, boot, disk_space, topology};

/// Why the files of a node cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenFailure {
    /// The metadata cannot be opened.
    #[error("{}: {}", damaged_files(.0), .0)]
    Metadata(#[from] OpenError),
    /// The redo files cannot be replayed.
    #[error(transparent)]
    Redo(#[from] ReplayError),
    /// One of the small files that control the node's start, such as the record of a clean stop or
    /// an operator's command, cannot be used.
    #[error(transparent)]
    File(#[from] boot::FileError),
}

/// Returns the files that an operator should examine when the metadata cannot be opened.
pub fn damaged_files(error: &OpenError) -> &'static str {
    match error {
        OpenError::Superblock(_) => "metadata/superblock.a and superblock.b",
        OpenError::SnapshotRead(_) | OpenError::SnapshotFile(_) | OpenError::Snapshot(_) => {
            "metadata/snapshot.bin"
        }
        // The superblock and the snapshot contradict each other.
        OpenError::Pairing(_) => "metadata/snapshot.bin, superblock.a and superblock.b",
        OpenError::Journal(_) | OpenError::Replica(_) | OpenError::Undecodable { .. } => {
            "metadata/journal.wal"
        }
        OpenError::Limit(_) | OpenError::Path(_) => "metadata",
    }
}

impl Core {
    /// Opens the metadata and the partitions that it names. Only this function reads the disk
    /// directly, which is harmless because no client or peer waits for the node yet.
    ///
    /// # Errors
    /// The files cannot be trusted.
    pub fn open(
        mut setup: Setup,
        disk: &dyn DiskView,
        wall_micros: u64,
        out: &mut Vec<Output>,
    ) -> Result<Self, OpenFailure> {
        let backlog = Backlog::new(DiskRule::new(
            &setup.partitions.limits,
            &setup.partitions.timers,
            &setup.partition_options,
        ));
        // The node compares these settings with those of its peers.
        let settings = Settings {
            nodes: setup.metadata.replica_count,
            root_name: setup.metadata.root.username.clone(),
            root_hash: setup.metadata.root.password_hash.clone(),
            ..setup.reported_settings
        };
        let view_floor = ViewFloor::read(disk);
        let mut start = Start::new(wall_micros, view_floor.stored());
        start.options = setup.metadata_options;
        // The core, not the plane, chooses which sessions a full client table evicts.
        start.keeps_sessions = true;
        // An empty replica joins its peers only once the core has compared their settings.
        start.vets_peers = true;
        let (metadata, metadata_out) = MetadataPlane::start(setup.metadata, start, disk)?;
        let replay = Replay::read(&OwnFolders::new(disk, boot::stored_history_id(disk)))?;
        if replay.file_count() > 0 {
            let files = replay.file_count();
            info!(files, "replaying the redo files");
        }
        if setup.unfinished_replay.is_none() {
            boot::check_replayed(disk)?;
        }
        let mut disk_out = Vec::new();
        let commit = if setup.shares_commits {
            let options = &mut setup.partition_options;
            let mut commits = SharedCommits::open(&setup.commit, options, disk);
            if let Some(replay) = setup.unfinished_replay {
                commits.take_over(replay, options);
            }
            Commit::SingleNode(Box::new(commits))
        } else {
            let mut commit = GroupCommit::open(setup.commit, replay, &mut disk_out);
            // Writes that only the redo files have must still fit into the prepare logs when the
            // disk is full. So they are limited to the part of the reserve that those logs can use.
            commit.limit_deferred_bytes(super::disk::redo_share(setup.reserve_bytes));
            Commit::PrepareLogs(Box::new(commit))
        };
        let started_clean = setup.partition_options.stopped_cleanly;
        let stop = Stop::new(&setup.policy, started_clean, metadata.replica().op_head());
        let new_plane = |_| {
            let mut plane =
                PartitionPlane::start_with(setup.partitions.clone(), wall_micros, |options| {
                    options.clone_from(&setup.partition_options);
                });
            plane.set_first_tick(setup.first_tick);
            plane
        };
        let planes = (0..setup.shards.clamp(1, SHARDS_MAX)).map(new_plane);
        let shards = Shards::open(
            planes.collect(),
            setup.memory,
            setup.shard_job_bytes_min,
            commit,
            disk_out,
            disk,
        );
        let mut core = Self {
            policy: setup.policy,
            agreement: Agreement::new(
                &metadata,
                settings,
                setup.other_keys,
                setup.root_password,
                view_floor,
                disk,
            ),
            network: Network::default(),
            metadata,
            shards,
            // Early sends get a quarter of the memory for requests.
            sessions: Sessions::new(
                setup
                    .memory
                    .map_or(usize::MAX, |shares| shares.requests / 4),
            ),
            pending: Pending::default(),
            // The reads that wait for messages get another quarter.
            clients: Clients::new(
                setup.memory.map_or(usize::MAX, |it| it.requests / 4),
                setup.partitions.limits.poll_bytes_max,
            ),
            monitor: Monitor::new(wall_micros),
            orphans: OrphanOffsets::default(),
            stop,
            tick: setup.first_tick,
            own_micros: wall_micros,
            wall_micros,
            user_updates: 0,
            is_disk_full: false,
            lacks_inodes: false,
            has_spare_inodes: true,
            backlog,
            disk_failures: Default::default(),
            space: disk_space::DiskSpace::default(),
            is_health_check_due: false,
            gone_peers: ReplicaSet::EMPTY,
            work: VecDeque::new(),
            metadata_out,
            shard_out: Vec::new(),
        };
        let now = core.moment();
        core.agreement.update_features(&core.metadata, now, out);
        // The shards must learn the history id before they open a partition.
        core.work
            .extend(core.agreement.take_history_change().map(Work::Shard));
        if core.metadata.is_topology_settled() {
            let partitions = core.metadata.state().topology().count();
            info!(partitions, "opening partitions");
            let all = topology::replace(&core.metadata, &core.policy);
            core.work.push_back(Work::Shard(all));
        } else {
            info!("partitions wait until the metadata is known to be current");
        }
        // Handle the metadata plane's outputs and the queued work, and then read the partitions'
        // folders.
        core.route_metadata(out);
        core.run(out);
        while let Some(recovery) = core.shards.take_recovery(&mut core.shard_out) {
            core.step(wall_micros, Input::Recovered(recovery.run(disk)), out);
        }
        // The planes assume that a link is up until they are told otherwise.
        let own = core.policy.identity.replica;
        let count = core.policy.identity.replica_count();
        for peer in (0..count).map(ReplicaId).filter(|peer| *peer != own) {
            core.step(wall_micros, Input::Link(peer, false), out);
        }
        Ok(core)
    }
}
