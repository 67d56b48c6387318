//! The methods that every host needs: starting the plane, giving it logs and inputs, and the tick.
//! The crate's front page lists them in order.

use biplane_journal::DiskView;
use biplane_wire::marks::Mark;
use biplane_wire::{GroupId, ReplicaFrame, ReplicaId, View};

use super::PartitionPlane;
use super::conditions::{Conditions, Coordination};
use super::coordinator::Coordinator;
use crate::config::log::{DurabilityChange, Log};
use crate::config::options::RecoveryOptions;
use crate::config::spec::Config;
use crate::group::Group;
use crate::node::cluster::clock::MajorityClock;
use crate::node::context::Context;
use crate::node::disk::backup_throttle::SpaceAtTick;
use crate::node::io::{Input, Outputs};
use crate::node::requests::preconditions::Terms;

impl PartitionPlane {
    /// Returns a plane without logs. The time is in microseconds
    /// since the Unix epoch.
    pub fn start(config: Config, wall_micros: u64) -> Self {
        Self::start_with(config, wall_micros, |_| {})
    }

    /// Like [`Self::start`], but `adjust` may change the options first.
    pub fn start_with(
        config: Config,
        wall_micros: u64,
        adjust: impl FnOnce(&mut RecoveryOptions),
    ) -> Self {
        let mut options = RecoveryOptions::default();
        adjust(&mut options);
        let mut cx = Context::new(config, options);
        cx.wall_micros = wall_micros;
        let nodes = cx.identity.replica_count;
        // The plane takes its time from a majority of the nodes' clocks. Until a peer's clock is
        // known, it refuses writes to topics with an expiry.
        cx.clock = MajorityClock::of(nodes, wall_micros, std::iter::empty(), 0).awaiting_peers();
        // No log exchanges frames with a peer before that peer's barrier has arrived.
        for peer in cx.identity.peers().iter() {
            cx.barriers.set(peer, Some(0), &mut cx.out);
        }
        Self::new(cx)
    }

    /// Begins a log that this replica has never had: one that was created while this process ran,
    /// or with the cluster. It opens with the next [recovery](Self::recover).
    ///
    /// At every later start, and above all on a new disk, use [`Self::rejoin`]: a replica that is
    /// created again votes as if it had never acknowledged anything.
    pub fn create(&mut self, log: Log, out: &mut Outputs) {
        self.record_settings(&log);
        self.queue_open(log.spec(true), out);
    }

    /// Takes part in a log that may have run before, here or elsewhere. It opens with the next
    /// [recovery](Self::recover). Without its files the replica neither votes nor answers until its
    /// peers have refilled it. In a cluster of one node, a replica that has lost its whole disk
    /// starts empty.
    ///
    /// A node that was down when the log was created also has no files. It counts as having lost
    /// its disk, unless the host denies that with [`Log::has_same_disk`]. If a majority counts as
    /// such, the log waits for a forced lead ([`RecoveryOptions::force_lead`]).
    pub fn rejoin(&mut self, log: Log, out: &mut Outputs) {
        if !log.has_same_disk {
            // Missing files of a log created up to this revision may then mean lost data.
            self.loss_detector.record_may_have_run(log.created_revision);
        }
        self.record_settings(&log);
        self.queue_open(log.spec(false), out);
    }

    /// Updates an existing log: its options, its purge generation, or `deleted_up_to`, the offset
    /// up to which sealed segments are to be deleted.
    ///
    /// # Errors
    ///
    /// The options have another durability policy than the log, which does not
    /// [convert](Log::converts). Nothing is updated then.
    pub fn update(&mut self, log: Log, out: &mut Outputs) -> Result<(), DurabilityChange> {
        if self.slots.contains_key(&log.group) {
            let spec = log.spec(false);
            self.check_durability(&spec)?;
            self.record_settings(&log);
            self.with_outputs(out, |plane| plane.update_spec(spec));
        }
        Ok(())
    }

    /// Handles one input, and appends the resulting outputs to `out`.
    pub fn step(&mut self, input: Input, out: &mut Outputs) {
        self.serve(input, Terms::default(), out);
    }

    /// Returns a group's view and primary, unless the replica is electing, amnesic or cut off.
    pub fn route(&self, group: GroupId) -> Option<(View, ReplicaId)> {
        self.running(group)?.route(&self.cx)
    }

    /// Records the settings of a log that its `GroupSpec` does not carry.
    fn record_settings(&mut self, log: &Log) {
        self.cx.folder_owners.record_creation(log);
        self.record_preallocating(log.group, log.is_preallocating);
        self.record_early_rolls(log.group, log.has_prompt_retention);
        self.cx
            .retention
            .set_strict(log.group, log.has_strict_retention);
        self.record_spread(log.group, log.is_spread);
    }

    /// Reads the folders of the logs that wait to be opened. It blocks on `disk`, and costs nothing
    /// while no log waits. With [`Self::take_recovery_job`], another thread can do the reading.
    pub fn recover(&mut self, disk: &dyn DiskView, out: &mut Outputs) {
        // Folders that could not be read earlier are tried again from time to time.
        self.retry_unavailable();
        while let Some(job) = self.take_recovery_job() {
            self.finish_recovery(job.run(disk), out);
        }
    }

    /// Whether a peer's frame is for this plane under [`Coordination::ByPlane`]. Only a host that
    /// runs the metadata plane on the same links has to ask.
    pub fn takes(frame: &ReplicaFrame) -> bool {
        let is_partition = frame.route().is_some_and(|group| !group.is_metadata());
        is_partition || Mark::of(frame.message().header_bytes()) == Some(Mark::Barrier)
    }

    /// Advances time by one tick of 10 ms, under the given conditions.
    pub fn tick(&mut self, conditions: &Conditions, out: &mut Outputs) {
        self.with_outputs(out, |plane| plane.tick_with_conditions(conditions));
    }

    fn tick_with_conditions(&mut self, conditions: &Conditions) {
        if matches!(conditions.coordination, Coordination::ByHost { .. }) {
            self.coordinator = None;
        }
        let was_syncing_all = self.cx.disk.must_sync_all();
        let was_full = self.cx.disk.is_full;
        self.apply_conditions(conditions);
        self.coordinate(conditions.coordination, conditions.wall_micros);
        if self.cx.disk.must_sync_all() && !was_syncing_all {
            // These groups would otherwise sleep until their sync delay is over.
            self.wake_groups(|group| group.storage().awaits_sync_round());
        }
        if self.cx.disk.is_full && !was_full {
            self.wake_groups(|group| group.storage().log.can_give_space());
        }
        // Folders that lack the history id, as after an upgrade or a restore, get it now.
        self.write_history_ids();
        if !conditions.host_surveys_topics {
            self.survey_own_topics();
        }
        self.advance_time(self.cx.wall_micros);
    }

    /// Lets the groups that wait for a change of the disk's state act on it.
    fn wake_groups(&mut self, is_waiting: fn(&Group) -> bool) {
        let waiting: Vec<GroupId> = self
            .slots
            .iter()
            .filter(|(_, slot)| slot.running().is_some_and(is_waiting))
            .map(|(id, _)| *id)
            .collect();
        for id in waiting {
            self.call_group(id, Group::on_disk_state_changed);
        }
    }

    /// Whether a log has waited for a round of the read index since the last call. Only a host
    /// that [coordinates](Coordination::ByHost) asks, after each tick.
    pub fn wants_round(&mut self) -> bool {
        self.cx.read_index.take_wanted()
    }

    /// Copies the conditions into the context, and informs the groups that a change affects.
    fn apply_conditions(&mut self, conditions: &Conditions) {
        let features = conditions.features;
        let is_by_host = matches!(conditions.coordination, Coordination::ByHost { .. });
        self.cx.retention.uses_drop_markers = features.retention_markers;
        if let Some(micros) = conditions.since_boot_micros {
            self.cx.retention.set_since_boot(micros);
        }
        self.change_jumps(features.jumps && self.cx.has_peers());
        self.cx.fingerprints.are_in_prepares = features.fingerprints;
        self.cx.peers.all_support_sums = features.segment_sums;
        self.cx.peers.all_support_large_prepares = features.large_prepares;
        self.cx.peers.all_support_kept_numbering = features.kept_numbering;
        self.cx.has_tail_log = features.tail_log && self.cx.options.hold_ticks > 0;
        self.cx.places_batches = features.placed_batches;
        self.cx.lists_required_files = features.file_records;
        self.cx.shares_commits = features.shared_commits
            && self.cx.options.commit_run_id.is_some()
            && !self.cx.has_peers();
        if conditions.are_commits_closed && !self.cx.are_commits_closed {
            self.cx.are_commits_closed = true;
            for id in Vec::from_iter(self.slots.keys().copied()) {
                self.call_group(id, Group::close_commit_mark);
            }
        }
        self.cx.read_index.confirms_purges = features.file_records && is_by_host;
        self.cx.peers.quick_to_transfer = features.eager_peers.unwrap_or(self.cx.identity.peers());
        self.loss_detector.past_revision = conditions.past_revision;
        self.cx.is_closed_to_writes = conditions.is_closed;
        self.cx.disk.lacks_inodes = conditions.lacks_inodes;
        self.allow_conversions(conditions);
        if is_by_host {
            self.cx.disk.renew_grant(conditions.disk_grant);
        }
        self.scrub.set_others_scrubbing(conditions.others_scrubbing);
        self.change_delays(&conditions.delays);
        self.change_pipelines(conditions.pipeline_depth);
        self.change_coalesced_heartbeats(conditions.vouching, conditions.vouching_age);
        self.change_spread_hosts(conditions.spread_hosts);
        self.apply_host_lead(conditions.lead);
        self.change_disk_full(conditions.is_disk_full);
        self.cx.disk.has_only_reserve = conditions.is_disk_full && conditions.disk_room == 0;
        self.cx
            .deferrals
            .set_limit(conditions.deferring_partitions_max);
        let is_full = conditions.is_disk_full || conditions.lacks_inodes;
        let free_space = if is_full { 0 } else { conditions.disk_room };
        let disk = &mut self.cx.disk;
        disk.compresses = self.cx.options.compresses && features.compression;
        let is_compressor_busy = disk.compresses && conditions.is_compressor_busy;
        let budgets = &mut self.cx.budgets;
        let planes = budgets.planes();
        disk.backup_throttle.on_tick(SpaceAtTick {
            for_messages: conditions.disk_room / planes as u64,
            unflushed: disk.backlog.unflushed_space(),
            room: conditions.compression_room.div_ceil(planes as u64),
            is_compressor_busy,
            sync_delay_ticks: self.cx.options.sync_delay_ticks,
        });
        let claims = &mut budgets.space_claims;
        claims.update(
            (free_space, planes),
            conditions.space_share,
            is_compressor_busy,
        );
        for deferring in self.cx.deferrals.set_free_bytes(free_space) {
            self.call_group(deferring, Group::flush_deferred);
        }
    }

    fn coordinate(&mut self, coordination: Coordination, own_micros: u64) {
        let cx = &mut self.cx;
        match coordination {
            Coordination::ByPlane { topology_revision } => {
                let coordinator = self.coordinator.get_or_insert_with(|| Coordinator::new(cx));
                if self.open_disk_requests.is_empty() {
                    coordinator.on_disk_progress(cx.now);
                }
                // The coordinator returns `ByHost`, so both modes share the arm below.
                let found = coordinator.tick(topology_revision, own_micros, cx);
                self.coordinate(found, own_micros);
            }
            Coordination::ByHost {
                clock,
                disk_pace,
                is_cut_off,
                linked_elsewhere,
                next_round,
                confirmed_round,
            } => {
                cx.wall_micros = clock.correct(own_micros);
                cx.clock = clock;
                cx.retention.set_clock(clock.majority_time());
                cx.disk.pace = disk_pace;
                if cx.has_peers() {
                    cx.read_index.update(next_round, confirmed_round);
                }
                self.change_linked_elsewhere(linked_elsewhere);
                self.change_cut_off(is_cut_off);
            }
        }
    }
}
