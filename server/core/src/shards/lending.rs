//! Decides whether the inputs of a shard run inline, wait in its queue, or go to another thread
//! together with the shard. A hop to another thread pays only for enough work, so each input has a
//! *weight*, an estimate of its work, and a shard is lent once its queue is heavy enough.
//!
//! *Inline* means on the node's loop. A *batch* here is the inputs that the driver passes to the
//! core in one turn of that loop. To *drain* a queue is to run or lend its inputs.

use std::collections::VecDeque;

use biplane_journal::DiskReply;
use biplane_partition_plane as plane;

use super::{Shards, StartupPhase};
use crate::budget::Shares;
use crate::shard::{Input, Output, ShardDone, ShardJob};

/// Any request, frame or completion takes about as long as verifying this many bytes.
const INPUT_BYTES: usize = 2 << 10;

/// Returns the work that an input brings, in bytes to verify.
fn weight(input: &Input) -> usize {
    let (Input::Plane(input) | Input::Request { input, .. }) = input else {
        return 0;
    };
    INPUT_BYTES
        + match input {
            plane::Input::Submit { request, .. } => request.size(),
            plane::Input::Frame { frame, .. } => frame.message().size(),
            plane::Input::Disk(done) => match &done.result {
                Ok(DiskReply::Data(bytes)) => bytes.len(),
                _ => 0,
            },
            _ => 0,
        }
}

fn frame_bytes(input: &Input) -> usize {
    match input {
        Input::Plane(plane::Input::Frame { frame, .. }) => frame.message().size(),
        _ => 0,
    }
}

/// The inputs that wait for one shard.
#[derive(Default)]
pub(super) struct Queue {
    inputs: VecDeque<Input>,
    weight: usize,
    frame_bytes: usize,
    /// The number of inputs that open or close groups. They run inline, so that no such change is
    /// hidden in a lent shard when the core checks whether its partitions are ready.
    topology_changes: usize,
}

impl Queue {
    fn count_input(&mut self, input: &Input) {
        self.weight += weight(input);
        self.frame_bytes += frame_bytes(input);
        self.topology_changes += usize::from(input.changes_groups());
    }

    fn push_back(&mut self, input: Input) {
        self.count_input(&input);
        self.inputs.push_back(input);
    }

    pub(super) fn push_front(&mut self, input: Input) {
        self.count_input(&input);
        self.inputs.push_front(input);
    }

    fn pop(&mut self) -> Option<Input> {
        let input = self.inputs.pop_front()?;
        self.weight -= weight(&input);
        self.frame_bytes -= frame_bytes(&input);
        self.topology_changes -= usize::from(input.changes_groups());
        Some(input)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    pub(super) fn check_invariants(&self) {
        let mut counted = Self::default();
        self.inputs
            .iter()
            .for_each(|input| counted.count_input(input));
        assert_eq!(
            (self.weight, self.frame_bytes, self.topology_changes),
            (
                counted.weight,
                counted.frame_bytes,
                counted.topology_changes
            ),
            "the sums of a queue are those of its inputs"
        );
    }
}

pub(super) struct Lending {
    /// Threads that the driver offers, the core's own included.
    threads: usize,
    /// The weight from which on lending pays.
    weight_min: usize,
    /// Bytes of frames that may wait in all queues.
    frame_bytes_max: usize,
    /// More inputs may follow in this batch, so a queue below `weight_min` waits for them.
    is_batching: bool,
    /// The core wants to read all shards, so none is lent.
    is_paused: bool,
    pub(super) is_stopping: bool,
}

impl Lending {
    pub(super) fn new(weight_min: usize, memory: Option<Shares>) -> Self {
        Self {
            threads: 1,
            weight_min: weight_min.max(1),
            frame_bytes_max: memory.map_or(usize::MAX, |shares| shares.from_peers / 2),
            is_batching: true,
            is_paused: false,
            is_stopping: false,
        }
    }
}

impl Shards {
    #[inline]
    pub(crate) fn set_threads(&mut self, threads: usize) {
        self.lending.threads = threads.max(1);
    }

    /// Whether so many frames wait for shards that the driver should pass on no more.
    pub(crate) fn is_backlogged(&self) -> bool {
        let waiting = self.slots.iter().map(|slot| slot.queue.frame_bytes);
        waiting.sum::<usize>() > self.lending.frame_bytes_max
    }

    /// Whether every shard has been given all openings and closings of groups.
    #[inline]
    pub(crate) fn have_all_topology_changes(&self) -> bool {
        self.slots
            .iter()
            .all(|slot| slot.queue.topology_changes == 0)
    }

    /// Makes queues that are too light to lend wait for more inputs again. Call it after everything
    /// that the end of a batch causes.
    #[inline]
    pub(crate) fn start_batching(&mut self) {
        self.lending.is_batching = true;
    }

    /// Runs the inputs that have waited for others, since no more follow in this batch.
    pub(crate) fn stop_batching(&mut self, out: &mut Vec<Output>) {
        self.lending.is_batching = false;
        self.drain_all_queues(out);
    }

    /// Stops or resumes lending. While `is_paused` is true no shard is lent, so all are soon
    /// back.
    pub(crate) fn pause_lending(&mut self, is_paused: bool, out: &mut Vec<Output>) {
        if std::mem::replace(&mut self.lending.is_paused, is_paused) && !is_paused {
            self.drain_all_queues(out);
        }
    }

    /// Takes back the shard of a finished job, and processes its outputs and queued inputs.
    pub(crate) fn take_back(&mut self, done: ShardDone, out: &mut Vec<Output>) {
        let ShardDone { shard, mut outputs } = done;
        let index = shard.index();
        self.slots[index].shard = Some(shard);
        self.shard_out.append(&mut outputs);
        self.route_outputs(index, out);
        self.drain_queue(index, out);
        // Deliver the inputs that shards have produced for each other, or through the redo file.
        self.relay_inputs(out);
    }

    /// Runs an input inline if the shard has nothing queued and cannot be lent, and else queues it.
    pub(super) fn deliver(&mut self, index: usize, input: Input, out: &mut Vec<Output>) {
        let slot = &self.slots[index];
        if slot.shard.is_some() && slot.queue.inputs.is_empty() && !self.may_lend(index) {
            return self.run_inline(index, input, out);
        }
        self.slots[index].queue.push_back(input);
        self.drain_queue(index, out);
    }

    /// Whether a shard may go to another thread. It may not if its thread is the loop's own, if the
    /// node is starting or stopping, or if it has groups to open or close, or partition folders to
    /// read (`wants_recovery`).
    #[inline]
    fn may_lend(&self, index: usize) -> bool {
        let slot = &self.slots[index];
        let lending = &self.lending;
        !index.is_multiple_of(lending.threads)
            && !lending.is_stopping
            && self.startup == StartupPhase::Done
            && slot.queue.topology_changes == 0
            && slot.shard.as_ref().is_some_and(|it| !it.wants_recovery())
    }

    fn drain_all_queues(&mut self, out: &mut Vec<Output>) {
        for index in 1..self.slots.len() {
            self.drain_queue(index, out);
        }
        self.relay_inputs(out);
    }

    /// Runs or lends the queued inputs of a shard, unless they should wait for more.
    fn drain_queue(&mut self, index: usize, out: &mut Vec<Output>) {
        while self.slots[index].shard.is_some() && !self.slots[index].queue.inputs.is_empty() {
            let mut inline_count = 1;
            if self.may_lend(index) {
                if self.slots[index].queue.weight < self.lending.weight_min {
                    if self.lending.is_batching {
                        return;
                    }
                } else if self.lending.is_paused {
                    return;
                } else {
                    let (count, weight) = self.lendable_prefix(index);
                    if weight >= self.lending.weight_min {
                        return self.lend(index, count, out);
                    }
                    inline_count = count + 1;
                }
            }
            for _ in 0..inline_count {
                if let Some(input) = self.slots[index].queue.pop() {
                    self.run_inline(index, input, out);
                }
            }
        }
    }

    /// Returns how many inputs at the front of a queue can run on another thread, and their weight.
    /// A poll can only if memory for the largest possible reply can be reserved now. On the other
    /// thread it cannot consult the memory budget (`polls`), and only the shard knows whether it
    /// needs less.
    fn lendable_prefix(&mut self, index: usize) -> (usize, usize) {
        let polls = &mut self.polls;
        let inputs = self.slots[index].queue.inputs.iter();
        let lendable_prefix = inputs.take_while(|input| {
            polls
                .as_mut()
                .is_none_or(|it| it.reserve_for_lending(input))
        });
        lendable_prefix.fold((0, 0), |(count, sum), it| (count + 1, sum + weight(it)))
    }

    fn lend(&mut self, index: usize, count: usize, out: &mut Vec<Output>) {
        self.update_time_and_memory(index);
        let slot = &mut self.slots[index];
        if let Some(shard) = slot.lend() {
            out.push(Output::Job(ShardJob {
                thread: index % self.lending.threads,
                shard,
                inputs: (0..count).filter_map(|_| slot.queue.pop()).collect(),
            }));
        }
    }
}
