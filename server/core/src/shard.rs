//! A shard: a subset of the node's partition groups, in a partition plane of their own, with their
//! recovery and their part of the memory budget. Shards let a busy node use several threads.
//!
//! A shard borrows nothing and knows neither metadata nor connections. Requests, questions and
//! topology changes reach it as owned values, and results leave it the same way, so it can move to
//! another thread.

pub(super) mod export;
mod forwards;
mod job;
mod prepare_budget;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use biplane_journal::{DiskCompletion, DiskView, Overlay};
use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_partition_plane::{
    self as plane, BarrierEnd, Conditions, ConsumerKey, History, Lead, Log, Loss, PartitionPlane,
    PartitionStats, PollQuery, Recency, RecoveryJob, RecoveryResult, Rows, SealedEnd, Skip, Terms,
    TopicSurvey, WatchReport,
};
use biplane_wire::{GroupId, ReplicaFrame, ReplicaId, View};

use self::export::ExportTask;
use self::forwards::{ForwardBuffer, is_acknowledgement};
pub use self::job::{ShardDone, ShardJob};
use self::prepare_budget::PrepareBudget;
pub(super) use self::prepare_budget::ShardMemory;
use super::budget::Shares;
use super::invariants::{Leak, first_leak};

/// Returns the shard of a group. Consecutive partitions, topics and streams go to consecutive
/// shards.
pub(super) fn index_of(group: GroupId, count: usize) -> usize {
    match group.unpack() {
        Some(key) if count > 1 => {
            (key.stream as usize + key.topic as usize + key.partition as usize) % count
        }
        _ => 0,
    }
}

pub(super) enum Input {
    Plane(plane::Input),
    /// A client's request.
    Request {
        token: u64,
        group: GroupId,
        preconditions: Terms,
        input: plane::Input,
    },
    /// The client of the writes with these tokens is gone.
    CancelWrites(GroupId, Vec<u64>),
    Ask(u64, Question),
    /// Starts a read barrier. A `BarrierEnd` with this token answers it when the replica has caught
    /// up, or time is up.
    ReadBarrier(u64, GroupId, Recency),
    /// Begins the watch with this token, or ends it.
    Watch(u64, GroupId, Option<(PollQuery, Terms)>),
    /// A query of `biplane backup`, with its number. It is a survey, or a read of batches.
    Export(u64, Box<ExportTask>),
    Tick(Box<Conditions>),
    /// A completion for the group commit, which batches the synced writes of all partitions of the
    /// node. Its answers reach a shard as inputs of its plane.
    Disk(DiskCompletion),
    /// Creates a partition.
    Create(Box<Log>),
    /// Opens a partition that may already have a folder.
    OpenExisting(Box<Log>),
    Update(Box<Log>),
    Close(GroupId),
    /// The group's Apache Iggy primary has no messages.
    ConfirmEmpty(GroupId),
    /// Replaces the topology: these are all groups that exist.
    Replace(Vec<Log>),
    /// Gives the plane this node's history id, by which it recognises its own folders.
    History(History),
    /// Removes or quarantines the folders of partitions that do not exist at this topology
    /// revision.
    RemoveUnknownFolders(u64),
    /// Deletes the offsets of a deleted consumer group.
    ForgetConsumerGroup {
        stream: u32,
        topic: u32,
        id: u32,
    },
    TopicSurvey(Arc<TopicSurvey>),
    Recovered(Recovered),
    /// Only the groups that were created up to this topology revision may exchange frames with this
    /// peer. `None` allows all.
    SharedRevision(ReplicaId, Option<u64>),
    /// A quorum has lost its links to this peer.
    PeerGone(ReplicaId),
    /// Begins a graceful stop.
    BeginStop(Lead),
    /// Writes and syncs all committed data without the usual delays.
    SyncAll,
    /// Changes (`Rows`) of the files that all partitions share. The first shard writes them, and
    /// any other shard learns that they were written.
    SharedFileRows(Rows),
    /// Lets the first shard write the shared files, since all shards have read their folders.
    AllowSharedFileWrites,
}

impl Input {
    pub(super) fn changes_groups(&self) -> bool {
        matches!(
            self,
            Self::Create(_)
                | Self::OpenExisting(_)
                | Self::Close(_)
                | Self::Replace(..)
                | Self::RemoveUnknownFolders(_)
                | Self::Recovered(_)
        )
    }
}

pub(super) enum Output {
    Plane(plane::Output),
    Watched(WatchReport),
    /// The memory budget has no capacity for the request with this token.
    OutOfMemory(u64),
    Answer(u64, Answer),
    /// The shard has added its groups to this survey of `biplane backup`.
    Surveyed(u64, Box<ExportTask>),
    SharedFileRows(Rows),
    /// The shard itself, to be lent to another thread.
    Job(ShardJob),
    Recover(Recovery),
    /// A replica reports a possible loss of data, for the operator.
    Lost(Loss),
    /// Strict retention has deleted unread messages.
    Skipped(Vec<Skip>),
    /// Retention waits for a round of the metadata's read index, which proves that the topic
    /// options by which it deletes are current.
    WantsReadIndex,
}

/// A query about partitions from the rest of the node.
pub(super) enum Question {
    Stats(Vec<GroupId>),
    Primary(GroupId),
    /// The view and primary of a partition. The answer repeats the incarnation.
    Route((GroupId, u64)),
    /// The offset at which this many of the oldest sealed segments end, for a request to delete
    /// them. The answer repeats the revision of the topology.
    SealedEnd((GroupId, u64), u32),
    /// Whether each of these partitions has committed the op of its last purge.
    PurgeCommitted(Vec<GroupId>),
    /// The stored offset of each of these consumers.
    StoredOffsets(Vec<Cursor>),
}

/// A consumer or a consumer group at one partition.
pub(super) type Cursor = (GroupId, ConsumerKey);

#[derive(Debug)]
pub(super) enum Answer {
    Stats(BTreeMap<GroupId, PartitionStats>),
    Primary(GroupId, Option<ReplicaId>),
    Route((GroupId, u64), Option<(View, ReplicaId)>),
    /// The last field has the offsets of the oldest segment.
    SealedEnd((GroupId, u64), SealedEnd, Option<RangeInclusive<u64>>),
    PurgeCommitted(bool),
    ReadBarrier(BarrierEnd),
    StoredOffsets(Vec<(Cursor, Option<u64>)>),
}

/// A job that reads partition folders from the disk, in order to open their groups.
#[derive(Debug)]
pub struct Recovery {
    shard: usize,
    job: Box<RecoveryJob>,
    /// Writes that are still in the redo files alone. The job reads the folders as if they had
    /// these writes.
    overlay: Overlay,
}

/// What a [`Recovery`] found.
#[derive(Debug)]
pub struct Recovered {
    pub(super) shard: usize,
    result: Box<RecoveryResult>,
}

impl Recovery {
    /// Reads the folders. Blocks on the disk.
    pub fn run(self, disk: &dyn DiskView) -> Recovered {
        Recovered {
            shard: self.shard,
            result: Box::new(self.job.run(&self.overlay.view(disk))),
        }
    }
}

pub(super) struct Shard {
    index: usize,
    count: usize,
    plane: PartitionPlane,
    /// Accounts for the prepares in memory and refuses inputs that exceed the shard's share, if the
    /// node has a memory budget.
    prepare_budget: Option<PrepareBudget>,
    /// The questions that wait while folders are read, since partitions would look empty until
    /// then.
    questions: Vec<(u64, Question)>,
    reading: Reading,
    /// The prepares that a backup collects, to forward them together to the last node of the ring.
    forwards: ForwardBuffer,
    wall_micros: u64,
    plane_out: Vec<plane::Output>,
}

/// Whether partition folders remain to be read. One recovery runs at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    Idle,
    Wanted,
    Running,
}

impl Shard {
    /// Creates shard `index` of `count`.
    pub(super) fn new(
        index: usize,
        count: usize,
        plane: PartitionPlane,
        memory: Option<Shares>,
    ) -> Self {
        Self {
            index,
            count,
            plane,
            prepare_budget: memory.map(|shares| PrepareBudget::new(shares, count)),
            questions: Vec::new(),
            reading: Reading::Idle,
            forwards: ForwardBuffer::default(),
            wall_micros: 0,
            plane_out: Vec::new(),
        }
    }

    pub(super) fn index(&self) -> usize {
        self.index
    }

    #[inline]
    pub(super) fn plane(&self) -> &PartitionPlane {
        &self.plane
    }

    #[inline]
    pub(super) fn prepare_budget(&self) -> Option<&PrepareBudget> {
        self.prepare_budget.as_ref()
    }

    /// Returns what the shard's groups keep in memory.
    #[inline]
    pub(super) fn memory_use(&self) -> ShardMemory {
        self.prepare_budget()
            .map_or_else(ShardMemory::default, PrepareBudget::memory_use)
    }

    /// Sets the time for the next steps, and the memory that the other shards use meanwhile.
    #[inline]
    pub(super) fn set_time_and_memory(&mut self, wall_micros: u64, other_shards: ShardMemory) {
        self.wall_micros = wall_micros;
        if let Some(prepare_budget) = &mut self.prepare_budget {
            prepare_budget.other_shards = other_shards;
        }
    }

    pub(super) fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        if let Some(prepare_budget) = &mut self.prepare_budget
            && !prepare_budget.admits(&input, &mut self.plane, out)
        {
            return;
        }
        self.plane.set_wall_clock(self.wall_micros);
        if let Some(prepare_budget) = &mut self.prepare_budget {
            // Frees the memory of the groups that the budget has chosen to shrink.
            prepare_budget.release(&mut self.plane, &mut self.plane_out);
        }
        let is_prepare_with_three_replicas = self.is_prepare_with_three_replicas(&input);
        match input {
            Input::Plane(input) => self.step_plane(input),
            Input::Request {
                preconditions,
                input,
                ..
            } => self.plane.serve(input, preconditions, &mut self.plane_out),
            Input::Watch(token, group, Some((query, preconditions))) => {
                self.plane.watch(token, group, query, preconditions)
            }
            Input::Watch(token, group, None) => self.plane.unwatch(token, group),
            Input::CancelWrites(group, tokens) => {
                self.plane.withdraw(group, &tokens, &mut self.plane_out)
            }
            Input::Ask(token, question) => self.questions.push((token, question)),
            Input::ReadBarrier(token, group, recency) => {
                self.plane
                    .begin_read_barrier(token, group, recency, &mut self.plane_out)
            }
            Input::Export(number, task) => {
                let survey = task.run(number, &mut self.plane, &mut self.plane_out);
                out.extend(survey.map(|it| Output::Surveyed(number, it)));
            }
            Input::Tick(conditions) => {
                self.plane.tick(&conditions, &mut self.plane_out);
                out.extend(self.plane.wants_round().then_some(Output::WantsReadIndex));
                // A group is unavailable while its folder cannot be read.
                if self.reading == Reading::Idle && self.plane.retry_unavailable() {
                    self.reading = Reading::Wanted;
                }
            }
            Input::Disk(_) => unreachable!("the group commit takes completions"),
            Input::Create(log) => {
                self.plane.create(*log, &mut self.plane_out);
                self.want_recovery();
            }
            Input::OpenExisting(log) => self.open_existing(*log),
            Input::Update(log) => {
                if let Err(error) = self.plane.update(*log, &mut self.plane_out) {
                    tracing::error!(%error, "a partition refuses its topic's options");
                }
            }
            Input::Close(group) => self.step_plane(plane::Input::CloseGroup { group }),
            Input::ConfirmEmpty(group) => self.plane.confirm_empty(group, &mut self.plane_out),
            Input::Replace(logs) => self.replace(logs),
            Input::History(history) => self.plane.set_history(history),
            Input::RemoveUnknownFolders(revision) => {
                let Self { index, count, .. } = *self;
                self.plane
                    .sweep(revision, move |group| index_of(group, count) == index);
                self.want_recovery();
            }
            Input::ForgetConsumerGroup { stream, topic, id } => {
                let groups = self.plane.opened_groups();
                let groups = groups.filter(|group| {
                    group
                        .unpack()
                        .is_some_and(|key| (key.stream, key.topic) == (stream, topic))
                });
                for group in groups.collect::<Vec<GroupId>>() {
                    let external = ConsumerKey::of_group(id, Meaning::External);
                    for key in [ConsumerKey::Group(id)].into_iter().chain(external) {
                        self.step_plane(plane::Input::ForgetOffset { group, key });
                    }
                }
            }
            Input::TopicSurvey(survey) => self.plane.apply_survey(&survey),
            Input::Recovered(Recovered { result, .. }) => {
                self.reading = Reading::Wanted;
                self.plane.finish_recovery(*result, &mut self.plane_out);
            }
            Input::SharedRevision(peer, revision) => {
                self.plane
                    .set_shared_revision(peer, revision, &mut self.plane_out)
            }
            Input::PeerGone(peer) => self.plane.note_gone(peer, &mut self.plane_out),
            Input::BeginStop(lead) => self.plane.begin_stop_toward(lead, &mut self.plane_out),
            Input::SyncAll => self.plane.sync_all(&mut self.plane_out),
            Input::SharedFileRows(rows) if self.index == 0 => {
                self.plane.write_rows(rows, &mut self.plane_out);
            }
            Input::SharedFileRows(rows) => self.plane.note_rows_written(rows, &mut self.plane_out),
            Input::AllowSharedFileWrites => self.plane.release_rows(&mut self.plane_out),
        }
        // This backup's acknowledgement completes the quorum, so no client waits for the prepare
        // that it forwards. That is buffered until any other input releases it.
        if is_prepare_with_three_replicas {
            self.forwards.buffer(&mut self.plane_out)
        } else {
            self.forwards.release(&mut self.plane_out)
        }
        self.collect_outputs(out);
    }

    /// Whether this is a prepare for a group in which one backup completes the quorum.
    fn is_prepare_with_three_replicas(&self, input: &Input) -> bool {
        let Input::Plane(plane::Input::Frame { frame, .. }) = input else {
            return false;
        };
        matches!(frame, ReplicaFrame::Prepare(_)) && self.plane.identity().replica_count == 3
    }

    pub(super) fn is_reading_folders(&self) -> bool {
        self.reading != Reading::Idle
    }

    #[inline]
    pub(super) fn wants_recovery(&self) -> bool {
        self.reading == Reading::Wanted
    }

    /// Returns the next folders to read, for a shard that [wants a recovery](Self::wants_recovery).
    pub(super) fn take_recovery(
        &mut self,
        commit: &super::shards::Commit,
        out: &mut Vec<Output>,
    ) -> Option<Recovery> {
        let job = self.plane.take_recovery_job();
        self.reading = match job {
            Some(_) => Reading::Running,
            None => Reading::Idle,
        };
        self.collect_outputs(out);
        job.map(|job| Recovery {
            shard: self.index,
            job: Box::new(job),
            overlay: commit.overlay(),
        })
    }

    fn step_plane(&mut self, input: plane::Input) {
        self.plane.step(input, &mut self.plane_out);
    }

    /// Opens a group from its folder. A running group of the same incarnation is only updated.
    fn open_existing(&mut self, log: Log) {
        self.plane.rejoin(log, &mut self.plane_out);
        self.want_recovery();
    }

    fn want_recovery(&mut self) {
        if self.reading == Reading::Idle {
            self.reading = Reading::Wanted;
        }
    }

    fn replace(&mut self, logs: Vec<Log>) {
        let wanted: BTreeSet<GroupId> = logs.iter().map(|log| log.group).collect();
        let gone = self
            .plane
            .opened_groups()
            .filter(|group| !wanted.contains(group));
        for group in gone.collect::<Vec<GroupId>>() {
            self.step_plane(plane::Input::CloseGroup { group });
        }
        logs.into_iter().for_each(|log| self.open_existing(log));
    }

    /// Passes on the plane's outputs, and answers the questions that can be answered.
    fn collect_outputs(&mut self, out: &mut Vec<Output>) {
        // Acknowledgements go first: a client waits for them, but not yet for the prepares that are
        // forwarded along the ring.
        if self.plane_out.iter().skip(1).any(is_acknowledgement) {
            self.plane_out
                .sort_by_key(|output| !is_acknowledgement(output));
        }
        if !self.plane_out.is_empty() {
            for output in self.plane_out.drain(..) {
                out.push(Output::Plane(output));
            }
        }
        for report in self.plane.take_watch_reports() {
            out.push(Output::Watched(report));
        }
        for end in self.plane.take_barrier_ends() {
            out.push(Output::Answer(end.token, Answer::ReadBarrier(end)));
        }
        if let Some(rows) = self.plane.take_rows() {
            out.push(Output::SharedFileRows(rows));
        }
        let losses = self.plane.take_losses();
        if !losses.is_empty() {
            out.extend(losses.into_iter().map(Output::Lost));
        }
        if let Some(skips) = self.plane.take_skips() {
            out.push(Output::Skipped(skips));
        }
        if self.reading == Reading::Idle && !self.questions.is_empty() {
            for (token, question) in std::mem::take(&mut self.questions) {
                out.push(Output::Answer(token, self.answer(question)));
            }
        }
    }

    fn answer(&self, question: Question) -> Answer {
        let plane = &self.plane;
        match question {
            Question::Stats(groups) => {
                // A partition that is still opening is about to have its first segment.
                let new = PartitionStats {
                    segments_count: 1,
                    ..PartitionStats::default()
                };
                let stats = groups
                    .into_iter()
                    .map(|group| (group, plane.stats(group).unwrap_or(new)));
                Answer::Stats(stats.collect())
            }
            Question::Primary(group) => {
                let status = plane.status(group).filter(|status| !status.transferring);
                Answer::Primary(group, status.map(|status| status.primary))
            }
            Question::Route(asked) => Answer::Route(asked, plane.route(asked.0)),
            Question::SealedEnd(asked, count) => {
                let oldest = plane.oldest_segment(asked.0);
                Answer::SealedEnd(asked, plane.sealed_end(asked.0, count), oldest)
            }
            Question::PurgeCommitted(groups) => Answer::PurgeCommitted(
                !groups.iter().any(|group| plane.awaits_purge_marker(*group)),
            ),
            Question::StoredOffsets(cursors) => {
                let read = |(group, key)| ((group, key), plane.stored_offset(group, key));
                Answer::StoredOffsets(cursors.into_iter().map(read).collect())
            }
        }
    }

    pub(super) fn check_invariants(&self) {
        let is_own = |group| index_of(group, self.count) == self.index;
        assert!(
            self.count == 1 || self.plane.opened_groups().all(is_own),
            "a group is in the shard that its inputs go to"
        );
        assert!(self.plane_out.is_empty(), "a shard passes all outputs on");
        assert!(
            self.questions.is_empty() || self.is_reading_folders(),
            "a question waits only while folders are read"
        );
        self.forwards.check_invariants();
        self.prepare_budget
            .iter()
            .for_each(PrepareBudget::check_invariants);
    }

    /// Names what is still kept for clients, which is a leak once all clients are gone.
    pub(super) fn find_leak(&self) -> Leak {
        let queues = self.plane.queue_uses();
        let writes = queues.map(|(_, queue)| queue.sends + queue.offset_writes + queue.waiting);
        first_leak([
            ("a write in a partition", writes.sum()),
            ("a watch", self.plane.watch_count()),
            ("a question to a shard", self.questions.len()),
        ])
        .or(self.prepare_budget().and_then(PrepareBudget::find_leak))
    }
}

/// Checks at compile time that a shard, its inputs and its outputs can move to another thread.
const _: fn() = || {
    fn is_send<T: Send + 'static>() {}
    is_send::<(Shard, Input, Output)>();
};
