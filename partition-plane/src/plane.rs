//! [`PartitionPlane`]: all partition groups of a node, or of one shard, behind one entry point.
//!
//! The plane routes a frame by its group id, a disk completion by its queue, and a client request
//! by the group that the host has resolved. On a tick it visits only the groups that are due. The
//! state that groups share is in the [`Context`]. The submodules add the rest of the plane's
//! methods, by subject.

// Rustdoc lists methods in the order of their modules. Every host needs these two, so they come
// first.
mod host;

mod health;

mod calls;
pub(crate) mod conditions;
mod conversions;
mod coordinator;
mod export;
pub(crate) mod handovers;
mod load;
mod memory;
pub(crate) mod multi_plane;
pub mod offline;
mod overview;
mod parking;
pub(crate) mod read_barriers;
pub(crate) mod recovery_job;
mod refused_groups;
pub(crate) mod retained_data;
mod scrub;
mod shared_files;
mod shared_writes;
mod slots;
mod sweep;
mod tail_log;
#[cfg(test)]
mod tests;
pub(crate) mod topic_survey;
mod transfer_serving;
pub(crate) mod watches;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use biplane_journal::{DiskCompletion, QueueId};
use biplane_vsr as vsr;
use biplane_wire::{
    GroupId, ReplicaFrame, ReplicaId, RoutedRequestHeader, StateTransferTargetHeader,
};

use self::calls::{call, look_up};
use self::conversions::Conversions;
use self::coordinator::Coordinator;
use self::handovers::Handovers;
use self::load::Load;
use self::parking::{Kind, Parked, Parking, Request};
use self::read_barriers::ReadBarriers;
use self::recovery_job::PendingCommand;
use self::refused_groups::RereadPolicy;
use self::scrub::Scrub;
use self::shared_files::LossDetector;
use self::slots::Slot;
use self::sweep::Sweep;
use self::transfer_serving::HashScan;
use self::watches::Watches;
use crate::config::limits::Limits;
use crate::config::spec::{GroupSpec, NodeIdentity};
use crate::format::poll_reply::PollReply;
use crate::format::status;
use crate::group::Group;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::disk::io_sequence::IoSequence;
use crate::node::disk::queues::Queues;
use crate::node::io::{Input, OffsetReply, Output, Outputs};
use crate::node::requests::preconditions::Terms;
use crate::node::shared_files::tail_log::TailLog;

/// The partition plane of one node. [A host](crate#what-a-host-must-do) needs only these methods:
///
/// | To | Call |
/// |---|---|
/// | start | [`start`](Self::start) |
/// | give it logs | [`create`](Self::create), [`rejoin`](Self::rejoin), [`update`](Self::update) |
/// | pass on requests, frames, disk completions and deletions | [`step`](Self::step) |
/// | advance time, every 10 ms | [`recover`](Self::recover), [`tick`](Self::tick) |
/// | find the primary of a log | [`route`](Self::route) |
/// | inform operators | [`unready`](Self::unready), [`take_losses`](Self::take_losses) |
///
/// The other methods serve a clean stop, statistics, backups, and nodes with several planes.
pub struct PartitionPlane {
    cx: Context,
    slots: BTreeMap<GroupId, Slot>,
    /// The group that owns each set of disk queues.
    queue_owners: BTreeMap<Queues, GroupId>,
    /// The number of unanswered disk requests for each set of queues.
    open_disk_requests: BTreeMap<Queues, usize>,
    /// The number from which the next group's set of disk queues is derived.
    next_slot: u64,
    /// The groups by the tick on which each must be called next, so that an idle group costs only
    /// its heartbeats. An entry is ignored if the group has been scheduled for another tick since.
    schedule: vsr::WakeWheel<GroupId>,
    /// How often a tick has visited a group since the start.
    #[cfg(test)]
    group_ticks: u64,
    /// Running groups that were not idle when they were called last.
    active: BTreeSet<GroupId>,
    /// Groups whose folders a recovery job has yet to read. `awaiting_job` has those that no job
    /// has taken yet.
    reading_folders: BTreeSet<GroupId>,
    awaiting_job: VecDeque<GroupSpec>,
    /// A search for orphaned folders, which the next recovery job runs.
    sweep: Option<Sweep>,
    /// The removals of deleted folders that no slot waits for: those that a sweep has found, and
    /// those that have failed once.
    background_removals: Vec<IoSequence>,
    /// Groups that are opening or closing. `closing` has only the latter.
    opening_or_closing: BTreeSet<GroupId>,
    closing: BTreeSet<GroupId>,
    /// Groups that stay closed, because their files cannot be used.
    refused_groups: BTreeSet<GroupId>,
    /// Refused groups whose folders a recovery job is reading again. They may have been deleted
    /// since.
    rereading: BTreeSet<GroupId>,
    /// Whether the host lets the plane read the folders of refused groups again.
    reread_policy: RereadPolicy,
    /// Groups that were closed here. Frames of the closed incarnation may still arrive, and they
    /// look like those of a new one.
    closed_groups: BTreeSet<GroupId>,
    parking: Parking,
    /// Commands for groups that wait for a recovery job.
    pending_commands: BTreeMap<GroupId, Vec<PendingCommand>>,
    /// Finds the replicas that may have lost data.
    loss_detector: LossDetector,
    /// Moves the primary role of groups to other nodes.
    handovers: Handovers,
    /// Hashes segments in advance for state transfers, unless `load` shows that clients keep the
    /// node busy.
    hash_scan: HashScan,
    load: Load,
    scrub: Scrub,
    conversions: Conversions,
    /// The registered long polls.
    watches: Watches,
    read_barriers: ReadBarriers,
    /// Applies the node-wide rules, such as barriers, the disk rule and taking the time from a
    /// majority of the nodes' clocks. `None` if the host does that itself.
    coordinator: Option<Coordinator>,
}

impl PartitionPlane {
    /// Returns a plane without groups.
    fn new(cx: Context) -> Self {
        Self {
            coordinator: Some(Coordinator::new(&cx)),
            cx,
            slots: BTreeMap::new(),
            queue_owners: BTreeMap::new(),
            open_disk_requests: BTreeMap::new(),
            next_slot: 0,
            schedule: vsr::WakeWheel::default(),
            #[cfg(test)]
            group_ticks: 0,
            active: BTreeSet::new(),
            reading_folders: BTreeSet::new(),
            awaiting_job: VecDeque::new(),
            sweep: None,
            background_removals: Vec::new(),
            opening_or_closing: BTreeSet::new(),
            closing: BTreeSet::new(),
            refused_groups: BTreeSet::new(),
            rereading: BTreeSet::new(),
            reread_policy: RereadPolicy::Never,
            closed_groups: BTreeSet::new(),
            parking: Parking::default(),
            pending_commands: BTreeMap::new(),
            loss_detector: LossDetector::default(),
            handovers: Handovers::default(),
            hash_scan: HashScan::default(),
            load: Load::default(),
            scrub: Scrub::default(),
            conversions: Conversions::default(),
            watches: Watches::default(),
            read_barriers: ReadBarriers::default(),
        }
    }

    /// Returns this node's cluster and replica ids, for [`crate::recovery::recover`].
    pub fn identity(&self) -> NodeIdentity {
        self.cx.identity
    }

    /// Returns the plane's limits.
    pub fn limits(&self) -> &Limits {
        &self.cx.limits
    }

    /// Sets the time for message timestamps until the next tick, in microseconds since the Unix
    /// epoch. It is not checked against the peers' clocks, so it is for a host that [applies the
    /// node-wide rules itself](crate::Coordination::ByHost).
    pub fn set_wall_clock(&mut self, wall_micros: u64) {
        self.cx.wall_micros = wall_micros;
    }

    /// Tells a group that [waits for its state](Self::is_state_withheld) that its Apache Iggy
    /// primary has no messages. The host must have learned that from that primary, as its client.
    pub fn confirm_empty(&mut self, group: GroupId, out: &mut Outputs) {
        self.with_outputs(out, |plane| {
            plane.call_group(group, crate::group::Group::on_primary_empty);
        });
    }

    /// Whether completions of `queue` belong to this plane.
    pub fn owns(&self, queue: QueueId) -> bool {
        Queues::owner(queue).is_some()
    }

    /// Like [`Self::step`], with preconditions and timeouts for a client's request.
    pub fn serve(&mut self, input: Input, terms: Terms, out: &mut Outputs) {
        let of = |token, kind| Request { token, kind, terms };
        self.load.record(&input);
        self.with_outputs(out, |plane| match input {
            Input::Frame { from, frame } => {
                if let Some(coordinator) = &mut plane.coordinator {
                    coordinator.on_frame(from, &frame, &mut plane.cx);
                }
                plane.on_frame(from, frame);
            }
            Input::Disk(done) => plane.on_disk(done),
            Input::Peer { replica, connected } => plane.on_link_change(replica, connected),
            Input::CloseGroup { group } => plane.close(group, None),
            Input::Submit {
                token,
                group,
                request,
            } => plane.request(group, of(token, Kind::Write(request))),
            Input::Poll {
                token,
                group,
                query,
            } => plane.request(group, of(token, Kind::Poll(query))),
            Input::GetOffset { token, group, key } => {
                plane.request(group, of(token, Kind::GetOffset(key)))
            }
            Input::ForgetOffset { group, key } => {
                plane.run_or_keep_command(group, PendingCommand::ForgetOffset(key))
            }
            // The host's metadata is current, so frames of much higher views may pass again. The
            // incarnation guard otherwise drops them, because they may belong to another
            // incarnation of the partition.
            Input::TopologyConfirmed => plane.cx.incarnation_guard.confirm(),
            Input::FlushAll => {
                for group in plane.slots.keys().copied().collect::<Vec<_>>() {
                    // Refuse parked requests now, or they would be applied after the last sync.
                    if plane.handovers.is_stopping {
                        for parked in plane.parking.take(group) {
                            parked.refuse(&mut plane.cx.out);
                        }
                        plane.cx.is_closed_to_writes = true;
                    }
                    plane.run_or_keep_command(group, PendingCommand::Flush);
                }
            }
        });
    }

    /// Runs `action` with `out` as the context's outputs. It then starts the writes of the shared
    /// files and advances the closing groups, which any action may have made necessary.
    fn with_outputs(&mut self, out: &mut Outputs, action: impl FnOnce(&mut Self)) {
        std::mem::swap(out, &mut self.cx.out);
        let from = self.cx.out.len();
        action(self);
        let from = self.submit_requests(from);
        if !self.closing.is_empty() {
            self.advance_closing();
            self.submit_requests(from);
        }
        std::mem::swap(out, &mut self.cx.out);
    }

    /// Starts the writes of the shared files, and records the disk requests, refusals and won
    /// elections among the outputs from index `from` on. Returns the number of outputs.
    fn submit_requests(&mut self, from: usize) -> usize {
        let cx = &mut self.cx;
        cx.files.submit_requested(cx.now, &mut cx.out);
        for output in &cx.out[from..] {
            match output {
                Output::Disk(request) => {
                    if let Some(queues) = Queues::owner(request.queue) {
                        *self.open_disk_requests.entry(queues).or_default() += 1;
                    }
                }
                // Remember a refused write, so that the sends that follow it are refused too.
                Output::Reply {
                    token,
                    status: status::NOT_ACCEPTED,
                    ..
                } => cx.refused_writes.record(*token),
                Output::Role(role) if role.primary == cx.identity.replica => {
                    self.handovers.on_elected(role.group, role.primary);
                }
                _ => {}
            }
        }
        cx.out.len()
    }

    fn running(&self, group: GroupId) -> Option<&Group> {
        self.slots.get(&group)?.running()
    }

    /// Serves a client's request, or parks it until its group can serve it.
    fn request(&mut self, id: GroupId, request: Request) {
        let token = request.token;
        let terms = request.terms;
        let cx = &mut self.cx;
        let opened_by = cx.now + terms.open_ticks;
        let slot = look_up(&mut self.slots, id, |group| {
            if let Kind::Write(frame) = &request.kind {
                group.prefetch_for_write(frame.header::<RoutedRequestHeader>().client());
            }
        });
        let deadline = match (slot, &request.kind) {
            (Some(Slot::Running(group)), Kind::GetOffset(key)) => {
                let read = group.check_preconditions(&terms, cx);
                let read =
                    read.and_then(|()| group.get_offset(*key, cx).ok_or(status::NOT_ACCEPTED));
                let status = read.err().unwrap_or(0);
                let body = read.ok().flatten();
                let reply = OffsetReply { status, body };
                return cx.out.push(Output::OffsetReply { token, reply });
            }
            (Some(Slot::Running(group)), &Kind::Poll(query))
                if !(query.auto_commit && group.is_paused_for_conversion()) =>
            {
                let ((), next) = call(group, cx, |it, cx| it.poll(token, query, &terms, cx));
                return self.reschedule(id, next);
            }
            (Some(Slot::Running(group)), _) if !group.parks_requests() => {
                if let Kind::Write(frame) = request.kind {
                    let ((), next) = call(group, cx, |it, cx| it.submit(token, frame, terms, cx));
                    self.reschedule(id, next);
                }
                return;
            }
            // The group stays closed, so waiting would not help.
            (Some(Slot::Refused(_)), _) => return request.refuse(&mut cx.out),
            (_, Kind::Write(_)) | (Some(Slot::Running(_)), _) => {
                // A parked write is refused after `park_passes` whole periods of `reconcile_ticks`.
                let period = cx.limits.reconcile_ticks.max(1);
                opened_by.max((cx.now / period + 1 + u64::from(cx.limits.park_passes)) * period)
            }
            _ if terms.open_ticks > 0 => opened_by,
            // The folder may have messages, so the poll waits for the group to open.
            (Some(slot), Kind::Poll(_)) if slot.parks_polls() => NEVER,
            (None, Kind::Poll(query)) if !query.primary_only => {
                let reply = PollReply::empty(id.unpack().map_or(u32::MAX, |it| it.partition), 0);
                return cx.out.push(Output::PollReply { token, reply });
            }
            (None, Kind::GetOffset(_)) => {
                let reply = OffsetReply {
                    status: 0,
                    body: None,
                };
                return cx.out.push(Output::OffsetReply { token, reply });
            }
            // A partition that exists but does not run may have messages, so an empty answer would
            // be wrong.
            _ => return request.refuse(&mut cx.out),
        };
        if let Err(parked) =
            self.parking
                .park(id, Parked::Request(request.into(), deadline), &cx.limits)
        {
            parked.refuse(&mut cx.out);
        }
        // A dormant group creates its files now, and then releases what is parked.
        self.call_group(id, Group::create_files);
    }

    /// Routes a peer's frame to its group, parks it until the group can handle it, or drops it.
    fn on_frame(&mut self, from: ReplicaId, frame: ReplicaFrame) {
        let Some(group) = frame.route().filter(|group| group.unpack().is_some()) else {
            return;
        };
        if let ReplicaFrame::StateTransferTarget(it) = &frame
            && self.on_query_answer(from, group, it.header())
        {
            return;
        }
        let slot = look_up(&mut self.slots, group, |it| it.prefetch_for_frame(&frame));
        let spec = slot.as_deref().and_then(Slot::spec);
        if !self.cx.barriers.admits(from, spec) {
            return;
        }
        // A replica whose messages a purge may have removed ignores frames until current metadata
        // rules that out.
        let parks = match slot {
            Some(Slot::Running(running)) if running.may_have_purged_messages(&mut self.cx) => false,
            Some(Slot::Running(running)) => {
                let Partition { spec, replica, .. } = running.part();
                // The guard drops frames whose view suggests another incarnation of the partition.
                let guard = &mut self.cx.incarnation_guard;
                let own = replica.view();
                let admits = match &frame {
                    // The replica takes its view from this answer, so that view is checked like the
                    // view of a `DoViewChange`.
                    ReplicaFrame::StateTransferTarget(it) if replica.is_answer(it.header()) => {
                        guard.admits_view_change(group, own, it.header().frame.view())
                    }
                    _ => guard.admits(group, (spec.created_view, own), &frame),
                };
                if admits && !running.parks_frame(&frame) {
                    let cx = &mut self.cx;
                    let ((), next) = call(running, cx, |it, cx| it.on_frame(from, frame, cx));
                    return self.reschedule(group, next);
                }
                admits
            }
            Some(Slot::Refused(_)) => return self.on_refused_frame(from, &frame),
            _ if self.closed_groups.contains(&group) => false,
            // The group's folder has yet to be read.
            Some(Slot::Reading(reading)) => reading.parks(&frame),
            _ => matches!(frame, ReplicaFrame::Prepare(_)),
        };
        if parks {
            // A frame that does not fit is dropped. The peer resends it, or repair fetches it.
            let parked = Parked::Frame { from, frame };
            let _ = self.parking.park(group, parked, &self.cx.limits);
            self.call_group(group, |group, cx| {
                group.create_files(cx);
                group.on_parked_for_conversion(from, cx);
            });
        }
    }

    /// Handles a `StateTransferTarget` that answers the peer query of a handover or a read barrier.
    /// Returns false for any other.
    fn on_query_answer(
        &mut self,
        from: ReplicaId,
        group: GroupId,
        answer: &StateTransferTargetHeader,
    ) -> bool {
        let spec = self.slots.get(&group).and_then(Slot::spec);
        if !self.cx.barriers.admits(from, spec) {
            return false;
        }
        if self.on_handover_answer(group, answer) {
            return true;
        }
        let is_for_read = vsr::PeerQuery::answers_read(answer);
        if is_for_read {
            self.read_barriers
                .on_answer(answer, &mut self.slots, &mut self.cx);
        }
        is_for_read
    }

    /// Replays what was parked for the group, in the order of arrival. Some of it may be parked
    /// again.
    fn release_parked(&mut self, group: GroupId) {
        for parked in self.parking.take(group) {
            // The host counts these bytes against its memory budget.
            self.cx.record_loaded(group, parked.footprint());
            match parked {
                Parked::Request(request, _) => self.request(group, *request),
                Parked::Frame { from, frame } => self.on_frame(from, frame),
            }
        }
    }

    fn on_disk(&mut self, done: DiskCompletion) {
        let Some(queues) = Queues::owner(done.queue) else {
            return;
        };
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.on_disk_progress(self.cx.now);
        }
        if let Some(count) = self.open_disk_requests.get_mut(&queues) {
            *count -= 1;
            if *count == 0 {
                self.open_disk_requests.remove(&queues);
            }
        }
        if TailLog::owns(done.queue) {
            return self
                .step_tail_log(|tail, context, backlog| tail.complete(&done, context, backlog));
        }
        if queues == Queues::SHARED {
            return self.on_shared_file(&done);
        }
        let Some(group) = self.queue_owners.get(&queues).copied() else {
            return self.on_background_removal(&done);
        };
        if let Some(Slot::Running(running)) = look_up(&mut self.slots, group, Group::prefetch)
            && running.part().queues == queues
        {
            let ((), next) = call(running, &mut self.cx, |it, cx| it.on_disk(done, cx));
            self.reschedule(group, next);
        } else {
            self.on_slot_disk(group, queues, &done);
        }
    }

    fn advance_time(&mut self, wall_micros: u64) {
        let now = self.cx.now + 1;
        self.cx.now = now;
        self.cx.wall_micros = wall_micros;
        self.cx.tick_micros = self.cx.stamp_micros();
        self.cx.budgets.begin_tick();
        self.reopen_diverged_groups();
        self.tick_shared_files();
        for group in self.cx.budgets.elections.next_queued(now) {
            self.tick_group(group);
        }
        for group in self.schedule.take(now) {
            self.tick_group(group);
        }
        // This comes after the groups' ticks: a group must have had this tick before a state
        // transfer reads from it.
        self.tick_transfer_provider();
        self.tick_handovers();
        self.tick_conversions();
        // Limit the list of possible data losses that the host has not collected.
        self.cx.findings.bound_losses(self.slots.len());
        self.tick_scrub();
        for group in &self.opening_or_closing {
            if let Some(slot) = self.slots.get_mut(group) {
                slot.tick(&mut self.cx);
            }
        }
        for removal in &mut self.background_removals {
            removal.tick(&mut self.cx);
        }
        self.tick_tail_log();
        self.parking.tick(now, &mut self.cx.out);
        self.read_barriers.tick(&mut self.slots, &mut self.cx);
    }

    fn on_link_change(&mut self, replica: ReplicaId, connected: bool) {
        if connected {
            self.cx.read_index.on_peer_connected();
        } else {
            self.cx.barriers.forget_peer(replica);
        }
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.on_link(replica, &mut self.cx);
        }
        self.cx.peers.on_link_change(replica, connected);
        self.hash_scan.on_peer(connected, self.cx.now);
        for group in self.groups().collect::<Vec<_>>() {
            self.call_group(group, |group, cx| {
                group.on_link_change(replica, connected, cx)
            });
        }
    }

    /// Reports that a quorum has lost its links to `peer`. The groups that it leads then start an
    /// election without waiting for the heartbeat timeout. The host calls this once for each loss.
    pub fn note_gone(&mut self, peer: ReplicaId, out: &mut Outputs) {
        self.with_outputs(out, |plane| {
            for group in plane.groups().collect::<Vec<_>>() {
                plane.call_group(group, |group, _| group.on_peer_gone(peer));
            }
        });
    }

    /// Records whether a group allocates the disk space of a whole segment when it begins one.
    pub(super) fn record_preallocating(&mut self, group: GroupId, is_preallocating: bool) {
        self.cx.disk.set_preallocating(group, is_preallocating);
    }
}
