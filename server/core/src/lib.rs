//! The logic of a node, without I/O. The server's driver and the simulator both run it, so the
//! simulator tests the code that ships. Time, the disk, partition recovery and password hashing are
//! inputs and outputs.
//!
//! ```text
//!            ┌──────────────── Core::step ─────────────────┐
//!  requests ─► clients ─┬─► metadata plane ─► topology ─┐  ├─► replies
//!  frames   ─► by group ┤                               │  ├─► frames
//!  disk     ─► by queue ┴─► shards: partition plane ◄───┘  ├─► disk requests, jobs
//!  ticks    ─►              agreement, monitor, stop       ├─► readiness
//!            └─────────────────────────────────────────────┘
//! ```
//!
//! This file only routes. A part never calls another one: it queues work, and [`Core::step`] runs
//! the queue until it is empty. The parts may read the committed metadata.
//!
//! | Part | What it does, and the state that it owns |
//! |---|---|
//! | `agreement` | what the nodes derive from each other's reports; see below |
//! | `audit` | writes every audit line; counts refusals and limits their lines |
//! | `boot` | before the core opens: reads flag files and operator commands, checks redo files |
//! | `clients` | connections, sessions, waiting requests and consumer group members |
//! | `shard` | one partition plane with its recovery and memory; exchanges only owned values |
//! | `shards` | routing to the shards, their queues, memory for polls, and the shared redo files |
//! | `budget` | divides the memory budget into shares; no state |
//! | `network` | the load and delay of each link, which extend the timers; the link scheduler |
//! | `disk` | the write backlog, the sync rate and failing operations; the scheduler, the reserve |
//! | `file_kinds` | the table of file kinds, by which the simulator chooses damage; no state |
//! | `fair_share` | the rule by which users share a limited resource |
//! | `disk_space` | the disk space that the messages in memory will need |
//! | `export` | answers `biplane backup` from committed metadata and the shards; no state |
//! | `monitor` | readiness, counters, stalled groups and what was logged; only reads the planes |
//! | `orphan_offsets` | the periodic search for the offsets of deleted consumer groups |
//! | `periodic_checks` | what needs all shards at once: readiness, that search, topic surveys |
//! | `stop` | the phase of a graceful stop |
//! | `topology` | translates committed metadata into inputs of the shards; no state |
//!
//! The agreement covers the cluster history, the feature level, the encryption keys in use, the
//! phase of a freeze, whether the folder is an old copy, which peers count as connected, which node
//! should lead, coalesced heartbeats and the time.
//!
//! [`config`] turns the configuration file and the environment into the settings of a node. It is
//! the only module that reads files, and imports no other.
//!
//! Each part that owns state has a `check_invariants`. `invariants.rs` joins them for the
//! simulator.

#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    reason = "most items are public only for the server and the simulator"
)]

mod accessors;
mod agreement;
pub mod audit;
pub mod boot;
mod budget;
mod checked_json;
mod clients;
pub mod cluster_identity;
pub mod config;
pub mod copy_records;
pub mod disk;
mod disk_space;
pub mod export;
pub mod fair_share;
pub mod file_kinds;
pub mod freeze;
mod invariants;
mod io;
mod level;
pub mod monitor;
pub mod network;
mod open;
mod orphan_offsets;
mod periodic_checks;
mod progress_counters;
pub mod root_checksums;
pub mod root_password_reset;
mod setup;
mod shard;
mod shards;
pub mod spans;
mod stop;
mod topology;
pub mod traces;
pub mod used_keys;
pub mod utc;
pub mod write_preconditions;

use std::collections::VecDeque;

use biplane_journal::DiskRequest;
use biplane_metadata_plane::{MetadataPlane, io as metadata};
use biplane_partition_plane as partition;
use biplane_vsr::ReplicaSet;
use biplane_wire::Operation;
use tracing::{debug, info};

use self::agreement::{Agreement, Feature};
pub use self::budget::{Pressure, Shares};
pub use self::clients::{
    AS_MANAGER, BEFORE_START, EARLY_SENDS_MAX, END_ACCESS, ExpiringToken, HTTP_WAIT, LoginCounts,
    MemberRow, account_of, is_bind, is_cancel, may_read_servers, options, partition_contexts,
    send_target, user_of, work_requests,
};
use self::clients::{Clients, Pending, Sessions, Step, Work, members_to_log_out};
use self::disk::{Backlog, DiskFailures};
pub use self::io::{
    Account, Bearer, ClientFrame, ClientInput, ConnectionId, Credential, Evictee, Export, Exported,
    Halt, HostFacts, Identified, Input, Issued, Job, JobOwner, JobResult, Mapped, Output, Steering,
};
pub use self::monitor::Health;
use self::monitor::{Monitor, Planes};
use self::network::{Network, RoundTrips};
pub use self::open::OpenFailure;
pub use self::open::damaged_files;
use self::orphan_offsets::OrphanOffsets;
pub use self::setup::message_size_max;
pub use self::setup::{Host, Policy, SERVER_VERSION, Setup};
pub use self::shard::{Recovered, Recovery, ShardDone, ShardJob};
pub use self::shards::SHARDS_MAX;
use self::shards::Shards;
use self::stop::{Progress, Stop};
pub use self::topology::group_specs;

/// One node, as a deterministic state machine: the same inputs give the same outputs.
pub struct Core {
    policy: Policy,
    metadata: MetadataPlane,
    shards: Shards,
    sessions: Sessions,
    /// The requests that wait for a plane or a job, by token.
    pending: Pending,
    clients: Clients,
    agreement: Agreement,
    network: Network,
    monitor: Monitor,
    orphans: OrphanOffsets,
    stop: Stop,
    tick: u64,
    /// This node's own wall clock at the current step.
    own_micros: u64,
    /// The time that the node uses, which the agreement derives from the nodes' clocks.
    wall_micros: u64,
    /// [`MetadataPlane::user_updates`] when connections were last checked.
    user_updates: u64,
    is_disk_full: bool,
    lacks_inodes: bool,
    has_spare_inodes: bool,
    backlog: Backlog,
    disk_failures: DiskFailures,
    space: disk_space::DiskSpace,
    /// A readiness check waits until no shard is lent to another thread.
    is_health_check_due: bool,
    /// The peers to which a quorum has lost its links, as the shards were last told.
    gone_peers: ReplicaSet,
    work: VecDeque<Work>,
    /// Empty between steps; kept for their allocations.
    metadata_out: Vec<metadata::Output>,
    shard_out: Vec<shard::Output>,
}

impl Core {
    /// Processes one input at this time, in microseconds since the epoch, and appends the resulting
    /// outputs to `out`.
    #[inline]
    pub fn step(&mut self, wall_micros: u64, input: Input, out: &mut Vec<Output>) {
        // The driver repeats these inputs in every turn, and they cause no output at once. So they
        // skip the cost of `dispatch`.
        match input {
            Input::DiskRoom(bytes) => self.space.set_free(bytes),
            Input::SpareInodes(has_spare) => self.has_spare_inodes = has_spare,
            Input::Compressor { is_busy, room } => self.space.set_compressor(is_busy, room),
            Input::Threads(threads) => self.shards.set_threads(threads),
            Input::Unwritten(bytes) if !self.shards.has_waiting_polls() => {
                self.shards.set_unread_reply_bytes(bytes);
            }
            input => self.dispatch(wall_micros, input, out),
        }
    }

    fn dispatch(&mut self, wall_micros: u64, input: Input, out: &mut Vec<Output>) {
        self.own_micros = wall_micros;
        self.wall_micros = self.agreement.time(wall_micros);
        self.metadata.set_wall_clock(self.wall_micros);
        self.shards.set_wall_clock(self.wall_micros);
        let known_outputs = out.len();
        if let Input::Disk(done) = &input {
            self.disk_failures
                .on_completion(done, self.is_disk_full, self.tick);
            self.backlog.on_completion(done);
            self.on_disk_completion(done, out);
        }
        match input {
            Input::Frame(..) | Input::Link(..) | Input::Client(..) if self.stop.is_offline() => {}
            Input::Tick => self.on_tick(out),
            Input::EndOfBatch => self.end_batch(out),
            Input::Frame(from, frame) => {
                let _span = spans::frame(from, &frame).entered();
                match frame.route() {
                    _ if !self.accepts_frame(from, &frame, out) => {}
                    Some(group) if group.is_metadata() => {
                        self.clients.groups.on_peer_frame(from, self.tick);
                        self.queue_metadata(metadata::Input::Frame(frame));
                    }
                    Some(_) => {
                        self.space.record_frame(&frame);
                        self.queue_plane(partition::Input::Frame { from, frame });
                    }
                    // The frame has an operation that no plane knows, or a group that is no
                    // partition.
                    None => {}
                }
                self.run(out);
            }
            Input::Link(replica, connected) => self.on_link(replica, connected, out),
            Input::LinkLoad(peer, load) => {
                let config = self.metadata.replica().config();
                let round_trips = self.agreement.round_trips(peer);
                // This is the time by which queues on the link lengthen its round trips.
                let excess = round_trips.map_or(0, RoundTrips::excess_micros);
                self.network.on_load(peer, &load, excess, config, self.tick);
            }
            Input::Disk(done) if MetadataPlane::owns(done.queue) => {
                self.queue_metadata(metadata::Input::Disk(done));
            }
            Input::Disk(done) if self.shards.owns(done.queue) => {
                self.stop.on_disk_completion(&done, self.tick);
                self.queue_shard(shard::Input::Disk(done));
            }
            Input::Disk(_) => {}
            Input::FileLost(loss) => self.on_file_lost(loss, out),
            Input::DiskFull(is_full) => self.is_disk_full = is_full,
            Input::Compressor { is_busy, room } => self.space.set_compressor(is_busy, room),
            Input::InodesLow(are_low) => self.lacks_inodes = are_low,
            Input::SpareInodes(has_spare) => self.has_spare_inodes = has_spare,
            Input::DiskRoom(bytes) => self.space.set_free(bytes),
            Input::SinceBoot(micros) => self.shards.set_since_boot(micros),
            Input::Syncs(totals) => self.backlog.set_sync_totals(totals),
            Input::Unwritten(bytes) => self.shards.set_unread_reply_bytes(bytes),
            Input::Threads(threads) => self.shards.set_threads(threads),
            Input::ShardDone(done) => self.with_shards(|it, out| it.take_back(done, out), out),
            Input::Recovered(recovered) => self.queue_shard(shard::Input::Recovered(recovered)),
            Input::JobDone(token, result) if Agreement::owns_job(token) => {
                self.on_root_checked(token, &result, out);
            }
            Input::JobDone(..) | Input::Identify(..) | Input::Recognize(..) | Input::Evict(..) => {
                self.serve(out, |clients, step| clients.on_driver(step, input));
            }
            Input::Client(id, input) => {
                if let ClientInput::Request(it) = &input
                    && it.header().operation() == Operation::SendMessages
                {
                    self.agreement.on_send(self.wall_micros);
                    self.network.record_send(it.body().len());
                }
                self.serve(out, |clients, step| clients.on_input(step, id, input));
            }
            Input::Steer(Steering::ConfirmEmpty(group)) => {
                self.work
                    .push_back(Work::Shard(shard::Input::ConfirmEmpty(group)));
            }
            Input::Steer(steering) => self.run_operator_command(steering, out),
            Input::Export(number, export) => self.export(number, *export, out),
            Input::CheckHealth => self.check_health(out),
            Input::Stop if self.stop.begin(self.tick) => {
                self.update_agreement(out);
                self.run(out);
                self.check_health(out);
            }
            Input::Disconnected if self.stop.disconnected() => {
                self.queue_plane(partition::Input::FlushAll);
            }
            Input::Stop | Input::Disconnected => {}
        }
        self.run(out);
        self.disk_failures.on_outputs(&out[known_outputs..]);
    }

    fn on_tick(&mut self, out: &mut Vec<Output>) {
        self.tick += 1;
        self.disk_failures.on_tick(self.tick);
        self.backlog
            .on_tick(self.shards.write_backlog(), self.is_disk_full);
        // The driver learns of the level before each tick, and must know it before the planes do.
        let may_compress = self.has_compression_level();
        self.tick_agreement(out);
        let wall_micros = self.wall_micros;
        let config = self.metadata.replica().config();
        let mut delays = self.network.tick(
            self.agreement.peer_link_reports(),
            config,
            self.moment(),
            out,
        );
        // If this folder is an old copy, its first elections wait for the peers with newer ones.
        delays.awaited = self.agreement.peers_with_newer_folders(self.tick);
        let mut tick = biplane_metadata_plane::Tick::new(wall_micros);
        tick.delays = delays;
        tick.is_silent = self.agreement.is_silent();
        self.work.push_back(Work::TickMetadata(tick));
        self.run(out);
        // The metadata plane has ticked first, because the shards' conditions depend on its state.
        let known = std::mem::replace(&mut self.gone_peers, self.metadata.gone_peers());
        for peer in self.gone_peers.minus(known).iter() {
            self.queue_shard(shard::Input::PeerGone(peer));
        }
        let pace = self.backlog.pace();
        let mut conditions = self
            .agreement
            .conditions(self.own_micros, pace, &self.metadata);
        conditions.delays = delays;
        conditions.features.compression &= may_compress;
        conditions.is_closed |= self.stop.is_stopping();
        conditions.is_disk_full = self.is_disk_full;
        self.space.report(&mut conditions);
        // These limit the partitions that defer flushes, and the growth of the write backlog.
        conditions.deferring_partitions_max = self.backlog.deferrals_max(self.policy.stop_ticks);
        conditions.disk_grant = self.backlog.grant();
        conditions.lacks_inodes = self.lacks_inodes;
        self.queue_shard(shard::Input::Tick(Box::new(conditions)));
        self.run(out);
        // With this feature, the views in routes include a time, so that they never fall.
        if self.agreement.has_feature(Feature::TimedRoutes) {
            let applied = self.metadata.applied_timestamp();
            self.clients.route_views.advance(applied);
        }
        self.serve(out, Clients::on_tick);
        self.monitor.on_tick(self.tick);
    }

    fn end_batch(&mut self, out: &mut Vec<Output>) {
        self.with_shards(Shards::stop_batching, out);
        // Barriers may announce a revision once no deletion from before the boot is undecided, and
        // the shards have all changes.
        if self.metadata.is_topology_settled()
            && self.shards.have_all_topology_changes()
            && !self.stop.is_offline()
            && self
                .agreement
                .on_revision(self.metadata.state().streams().revision(), out)
        {
            self.exchange_barriers(out);
            self.run(out);
        }
        if self.is_health_check_due || self.monitor.is_due(&self.metadata, self.tick) {
            self.check_health(out);
        }
        self.recount_disk_space();
        let pauses_lending = self.is_health_check_due;
        self.with_shards(|shards, out| shards.pause_lending(pauses_lending, out), out);
        self.measure_freeze_progress(out);
        self.with_shards(Shards::end_batch, out);
        self.shards.start_batching();
        self.advance_stop(out);
    }

    fn advance_stop(&mut self, out: &mut Vec<Output>) {
        let has_members = self.stop.is_stopping()
            && self.serve(out, |_, step| !members_to_log_out(step).is_empty());
        // Waiting is safe: a stopping node lends no more shards, so all are soon back.
        let Some(planes) = Planes::of(&self.metadata, &self.shards) else {
            return;
        };
        let sessions = &self.sessions;
        match self.stop.advance(planes, sessions, has_members, self.tick) {
            Progress::Wait => {}
            // The node answers the requests that it has read, and refuses new ones.
            Progress::Drain => {
                self.serve(out, Clients::begin_drain);
                self.run(out);
                self.advance_stop(out);
            }
            Progress::Disconnect => out.push(Output::Disconnect),
            Progress::Stopped { is_clean } => {
                self.monitor.flush_log();
                out.push(Output::Stopped { is_clean });
            }
        }
    }

    /// Runs `action` on the shards, and then all work that results from it.
    fn with_shards(
        &mut self,
        action: impl FnOnce(&mut Shards, &mut Vec<shard::Output>),
        out: &mut Vec<Output>,
    ) {
        action(&mut self.shards, &mut self.shard_out);
        if !self.shard_out.is_empty() {
            self.route_shard(out);
            self.run(out);
        }
    }

    /// Steps the planes and serves requests until neither has anything to do.
    #[inline]
    fn run(&mut self, out: &mut Vec<Output>) {
        if !self.is_idle() {
            self.drain_work(out);
        }
    }

    #[inline]
    fn is_idle(&self) -> bool {
        self.work.is_empty()
            && !self.shards.has_waiting_polls()
            && self.clients.is_idle()
            && self.sessions.is_idle(self.metadata.commit_min())
    }

    fn drain_work(&mut self, out: &mut Vec<Output>) {
        while !self.is_idle() {
            match self.work.pop_front() {
                Some(Work::Metadata(input)) => {
                    self.metadata.step(input, &mut self.metadata_out);
                    self.route_metadata(out);
                }
                Some(Work::SubmitOvertaken(after, token, request)) => {
                    self.metadata
                        .submit_overtaken(after, token, request, &mut self.metadata_out);
                    self.route_metadata(out);
                }
                Some(Work::SubmitIf(expected, token, request)) => {
                    self.metadata
                        .submit_if(expected, token, request, &mut self.metadata_out);
                    self.route_metadata(out);
                }
                Some(Work::RecordedRegister(token, client, user, access_token)) => {
                    let outputs = &mut self.metadata_out;
                    self.metadata
                        .register_with(access_token, token, client, user, outputs);
                    self.route_metadata(out);
                }
                Some(Work::TickMetadata(tick)) => {
                    self.metadata.tick(&tick, &mut self.metadata_out);
                    self.route_metadata(out);
                }
                Some(Work::Rebalance(group)) => {
                    self.metadata.even_out(group, &mut self.metadata_out);
                    self.route_metadata(out);
                }
                Some(Work::RenewTimestamp) => {
                    self.metadata.renew_timestamp(&mut self.metadata_out);
                    self.route_metadata(out);
                }
                Some(Work::ReadIndex) => {
                    self.metadata.ask_peers(&mut self.metadata_out);
                    self.route_metadata(out);
                }
                Some(Work::Shard(input)) => {
                    self.shards.step(input, &mut self.shard_out);
                    self.route_shard(out);
                }
                None if self.shards.resume_poll(&mut self.shard_out) => self.route_shard(out),
                None if self.serve(out, Clients::serve_next) => {}
                None => return,
            }
        }
    }

    fn route_metadata(&mut self, out: &mut Vec<Output>) {
        use metadata::Output as From;
        let mut outputs = std::mem::take(&mut self.metadata_out);
        for output in outputs.drain(..) {
            match output {
                // Frames are dropped if this folder may be an old copy and they would vote, if the
                // peer is blocked, or if they would help to confirm a write under a freeze.
                From::Send { message, .. }
                    if self.agreement.withholds_vote(message.command(), self.tick) => {}
                From::Send { to, message }
                    if self.agreement.blocks_frame_to(to, message.command()) => {}
                From::Send { to, message }
                    if self.agreement.freezing.withholds_ack(to, &message) => {}
                From::Send { to, message } => out.push(Output::SendMetadata(to, message)),
                From::Disk(request) => self.submit(request, out),
                From::Topology(change) => {
                    self.monitor.on_topology_change(&self.metadata, &change);
                    self.agreement.on_topology_change(&change);
                    let inputs = topology::translate(change, &self.metadata, &self.policy);
                    self.work.extend(inputs.into_iter().map(Work::Shard));
                }
                // The local metadata has been shown to be recent.
                From::Confirmed => self.queue_plane(partition::Input::TopologyConfirmed),
                From::Role(change) => info!(?change, "metadata role"),
                From::Halt(reason) => {
                    let halt = match self.metadata.conflict() {
                        Some(how) => Halt::Conflict(how.to_owned()),
                        None => Halt::Metadata(reason),
                    };
                    self.stop.halt(halt, out);
                }
                other => self.serve(out, |clients, step| clients.on_metadata(step, other)),
            }
        }
        self.metadata_out = outputs;
        let updates = self.metadata.user_updates();
        if std::mem::replace(&mut self.user_updates, updates) != updates {
            self.serve(out, Clients::end_revoked);
        }
    }

    fn submit(&mut self, request: DiskRequest, out: &mut Vec<Output>) {
        self.agreement.on_disk_request(&request, self.tick);
        out.push(Output::Disk(request));
    }

    fn route_shard(&mut self, out: &mut Vec<Output>) {
        use partition::Output as From;
        use shard::Output::{Lost, Plane, Recover, Skipped, Surveyed};
        if self.shard_out.is_empty() {
            return;
        }
        let mut outputs = std::mem::take(&mut self.shard_out);
        for output in outputs.drain(..) {
            match output {
                Plane(From::Send { to, message })
                    if self.agreement.freezing.withholds_ack(to, &message) => {}
                Plane(From::Send { to, message }) => out.push(Output::SendPartition(to, message)),
                Plane(From::Disk(request)) => self.submit(request, out),
                Plane(From::Role(change)) => {
                    debug!(group = %change.group, view = change.view.0,
                        primary = %change.primary, leads = change.is_primary, "partition role");
                    self.monitor
                        .on_view(&self.metadata, change.group, change.view);
                    self.queue_metadata(metadata::Input::PartitionView(change.view));
                }
                Plane(From::Fenced { group, reason }) => {
                    self.monitor.on_fenced(&self.metadata, group, &reason);
                    out.push(Output::Fenced(group, reason));
                }
                Plane(From::Halt { group, reason }) => {
                    self.stop.halt(Halt::Partition(group, reason), out);
                }
                Plane(From::PollReply { token, reply }) if export::owns_token(token) => {
                    out.push(export::answer_to_read(token, reply));
                }
                Surveyed(number, task) => {
                    out.push(Output::Exported(number, Exported(Ok(task.finish()))));
                }
                shard::Output::Job(job) => out.push(Output::RunShard(job)),
                shard::Output::WantsReadIndex => self.work.push_back(Work::ReadIndex),
                Lost(loss) => {
                    self.monitor.on_loss(&self.metadata, &loss, self.tick);
                    out.push(Output::Lost(loss));
                }
                Skipped(skips) => self.monitor.on_skips(&self.metadata, &skips, self.tick),
                Recover(recovery) => out.push(Output::Recover(recovery)),
                for_client => self.serve(out, |clients, step| clients.on_shard(step, for_client)),
            }
        }
        self.shard_out = outputs;
    }

    fn queue_metadata(&mut self, input: metadata::Input) {
        self.work.push_back(Work::Metadata(input));
    }

    #[inline]
    fn queue_shard(&mut self, input: shard::Input) {
        self.work.push_back(Work::Shard(input));
    }

    #[inline]
    fn queue_plane(&mut self, input: partition::Input) {
        self.queue_shard(shard::Input::Plane(input));
    }

    /// Runs a client handler, which leaves its work for the planes in the queue.
    #[inline]
    fn serve<T>(
        &mut self,
        out: &mut Vec<Output>,
        handler: impl FnOnce(&mut Clients, &mut Step<'_>) -> T,
    ) -> T {
        let mut step = Step {
            metadata: &self.metadata,
            shards: &self.shards,
            agreement: &self.agreement,
            policy: &self.policy,
            tick: self.tick,
            wall_micros: self.wall_micros,
            started_micros: self.monitor.started_micros(),
            sessions: &mut self.sessions,
            pending: &mut self.pending,
            traffic: &mut self.monitor.traffic,
            audit: &mut self.monitor.audit,
            disk_space: &mut self.space,
            work: &mut self.work,
            out,
        };
        handler(&mut self.clients, &mut step)
    }
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
