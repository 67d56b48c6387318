//! O21: a memory-only group loses a committed op only as the guarantees say.
//!
//! A node *keeps* an op that it has acknowledged or applied, until it crashes; then it keeps what
//! it had applied long enough ago to be on its disk. A view may start without a committed op only
//! if the nodes that do not keep it are a view change quorum, the others were out of the new
//! primary's reach for long, and a node reports a possible loss. The op and all later ones then
//! leave the canonical log. They may come back, if a replica that has them wins a later election.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use biplane_wire::{Checksum, Message, Op, PrepareHeader, View};

use super::committed::{describe, is_stand_in};
use super::{GroupKey, Violation, view_change_quorum};
use crate::time::{Nanos, SECOND};

const NAME: &str = "O21 permitted losses";

/// Age from which a disk that keeps up has an applied op written, and synced.
const WRITTEN_AFTER: Nanos = SECOND;
const SYNCED_AFTER: Nanos = 7 * SECOND;
/// The documented bounds, in a node's ticks: on any disk, it acknowledges nothing while an op that
/// it applied so long ago is not written, or not synced.
const WRITE_BOUND_TICKS: u64 = 25;
const SYNC_BOUND_TICKS: u64 = 525;

/// Which bound the oracle puts on a node's unwritten and unsynced ops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskHealth {
    /// Ops are written after [`WRITTEN_AFTER`], and synced after a fixed time too.
    KeepsUp,
    /// Only the documented bounds apply, whenever the node acknowledges something.
    Slow,
    /// No bound applies: the disk loses writes or is full, or its node is paused or slow.
    Unbound,
}

/// How a replica loses its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forgetting {
    /// The process is killed: what it wrote stays.
    Kill,
    /// What it synced stays.
    PowerCut,
    /// Its files are gone, or being replaced.
    Everything,
}

/// The ops that one replica must still have.
#[derive(Debug, Default)]
struct Memory {
    /// It keeps the canonical log up to here.
    applied: Op,
    /// The same after a kill, and after a power cut.
    written: Op,
    synced: Op,
    /// `applied` at earlier times, since which its disk has never been [`DiskHealth::Unbound`].
    earlier: VecDeque<(Nanos, Op)>,
    acknowledged: BTreeSet<Checksum>,
    has_caught_up: bool,
    /// By peer: when it last worked in a view with a link to that peer.
    together: BTreeMap<u8, Nanos>,
}

impl Memory {
    /// Counts the ops that were applied `written_after` before `now` as written, and likewise for
    /// syncs.
    fn keep_older(&mut self, now: Nanos, written_after: Nanos, synced_after: Nanos) {
        let applied_before = |age| {
            let count = self.earlier.partition_point(|(at, _)| at + age <= now);
            count
                .checked_sub(1)
                .map_or(Op::ZERO, |last| self.earlier[last].1)
        };
        let written = applied_before(written_after);
        let synced = applied_before(synced_after);
        self.written = self.written.max(written);
        self.synced = self.synced.max(synced);
        while self.earlier.front().is_some_and(|(_, op)| *op <= synced) {
            self.earlier.pop_front();
        }
    }
}

/// The start of a view.
#[derive(Debug, Default)]
pub(crate) struct Start {
    pub(crate) view: View,
    pub(crate) primary: u8,
    /// The prepares of its log above the canonical one.
    pub(crate) inherited: BTreeSet<Checksum>,
    /// Nodes that its primary has waited for as long as it must.
    pub(crate) absent: BTreeSet<u8>,
    /// The inherited op that counts as committed, so that the pipeline has capacity for a jump.
    pub(crate) forced_commit: Option<Checksum>,
    /// Nodes that refill, or have crashed and do not hold the head of the view that they are in.
    /// The guarantees count them as failed, so they keep only what they have synced.
    pub(crate) catching_up: BTreeSet<u8>,
}

#[derive(Debug, Default)]
struct Group {
    replicas: BTreeMap<u8, Memory>,
    /// Every op that was lost, also if it came back.
    lost: BTreeMap<Checksum, Message>,
    /// The highest view that has started.
    start: Start,
    /// Its primary went down before it could announce it, and may start it again.
    is_start_void: bool,
    /// The view that had started when a possible loss was last reported, until a later one commits.
    reported_after: Option<View>,
    /// Whether a report covers what `start` lacks.
    is_start_reported: bool,
    unreported: Option<String>,
}

/// The memory of all replicas of memory-only groups.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    groups: BTreeMap<GroupKey, Group>,
    /// Nodes that have lost their memory at some time.
    crashed: BTreeSet<u8>,
    pub(crate) checked: u64,
}

impl Losses {
    fn memory(&mut self, node: u8, key: GroupKey) -> &mut Memory {
        let group = self.groups.entry(key).or_default();
        group.replicas.entry(node).or_default()
    }

    pub(crate) fn acknowledged(&mut self, node: u8, key: GroupKey, identity: Checksum) {
        self.memory(node, key).acknowledged.insert(identity);
    }

    /// A replica has applied the canonical log up to `op`.
    pub(crate) fn applied(&mut self, node: u8, key: GroupKey, op: Op, has_caught_up: bool) {
        let memory = self.memory(node, key);
        memory.applied = memory.applied.max(op);
        memory.has_caught_up |= has_caught_up;
    }

    /// The op up to which a replica keeps the canonical log.
    pub(crate) fn kept(&mut self, node: u8, key: GroupKey) -> Op {
        self.memory(node, key).applied
    }

    /// Records that a replica works in a view at `now`, with links to `peers`.
    pub(crate) fn works(&mut self, node: u8, key: GroupKey, now: Nanos, peers: &BTreeSet<u8>) {
        let together = &mut self.memory(node, key).together;
        together.extend(peers.iter().map(|peer| (*peer, now)));
    }

    /// The peers with which a replica has worked in no view after `since`.
    pub(crate) fn apart(
        &mut self,
        node: u8,
        key: GroupKey,
        count: u8,
        since: Nanos,
    ) -> BTreeSet<u8> {
        let together = &self.memory(node, key).together;
        let is_apart =
            |peer: &u8| *peer != node && together.get(peer).is_none_or(|at| *at <= since);
        (0..count).filter(is_apart).collect()
    }

    /// Time passes on a replica, whose disk has been like this since the last call.
    pub(crate) fn age(&mut self, node: u8, key: GroupKey, now: Nanos, disk: DiskHealth) {
        let memory = self.memory(node, key);
        if disk == DiskHealth::Unbound {
            return memory.earlier.clear();
        }
        if memory.earlier.back().is_none_or(|it| it.1 < memory.applied) {
            memory.earlier.push_back((now, memory.applied));
        }
        if disk == DiskHealth::KeepsUp {
            memory.keep_older(now, WRITTEN_AFTER, SYNCED_AFTER);
        }
    }

    fn memories(&mut self, node: u8) -> impl Iterator<Item = &mut Memory> {
        let groups = self.groups.values_mut();
        groups.filter_map(move |group| group.replicas.get_mut(&node))
    }

    /// A node acknowledges something from memory, so its older ops must be on its disk. `tick` is
    /// the length of its ticks.
    pub(crate) fn on_memory_ack(&mut self, node: u8, now: Nanos, tick: Nanos) {
        for memory in self.memories(node) {
            memory.keep_older(now, WRITE_BOUND_TICKS * tick, SYNC_BOUND_TICKS * tick);
        }
    }

    /// A node has started, and so has synced what it found.
    pub(crate) fn synced_all(&mut self, node: u8) {
        for memory in self.memories(node) {
            memory.synced = memory.synced.max(memory.written);
        }
    }

    /// A node goes down; it forgets nothing if it has stopped gracefully.
    pub(crate) fn down(&mut self, node: u8, how: Option<Forgetting>) {
        self.crashed.extend(how.map(|_| node));
        for key in self.groups.keys().copied().collect::<Vec<_>>() {
            match how {
                Some(how) => self.forget(node, key, how),
                None => self.memory(node, key).earlier.clear(),
            }
        }
    }

    /// Records that a replica keeps its ops, but must assume that it has lost some.
    pub(crate) fn doubt(&mut self, node: u8, key: GroupKey) {
        self.crashed.insert(node);
        self.memory(node, key).has_caught_up = false;
    }

    /// The same for every replica of a node.
    pub(crate) fn doubt_all(&mut self, node: u8) {
        for key in self.groups.keys().copied().collect::<Vec<_>>() {
            self.doubt(node, key);
        }
    }

    /// One replica loses its memory.
    pub(crate) fn forget(&mut self, node: u8, key: GroupKey, how: Forgetting) {
        self.crashed.insert(node);
        let memory = self.memory(node, key);
        let left = match how {
            Forgetting::Kill => memory.written,
            Forgetting::PowerCut => memory.synced,
            Forgetting::Everything => Op::ZERO,
        };
        *memory = Memory {
            applied: left,
            written: left,
            synced: left.min(memory.synced),
            together: std::mem::take(&mut memory.together),
            ..Memory::default()
        };
    }

    /// Whether a fault has taken a replica's memory, and it has not had the whole log since.
    pub(crate) fn may_have_forgotten(&self, node: u8, key: GroupKey) -> bool {
        let memory = self
            .groups
            .get(&key)
            .and_then(|group| group.replicas.get(&node));
        self.crashed.contains(&node) && !memory.is_some_and(|memory| memory.has_caught_up)
    }

    /// See [`Start::forced_commit`].
    pub(crate) fn is_forced_commit(&self, key: GroupKey, identity: Checksum) -> bool {
        let group = self.groups.get(&key);
        group.is_some_and(|group| group.start.forced_commit == Some(identity))
    }

    /// A node reports that a group may have lost ops.
    pub(crate) fn reported(&mut self, node: u8, key: GroupKey) -> Result<(), Violation> {
        self.checked += 1;
        let group = self.groups.entry(key).or_default();
        group.reported_after = Some(group.start.view);
        group.unreported = None;
        group.is_start_reported = true;
        let has_caught_up = |node| group.replicas.get(node).is_some_and(|it| it.has_caught_up);
        if self.crashed.iter().all(has_caught_up) {
            let text = format!("n{node} reports a possible loss, and no replica has forgotten");
            return Err(Violation::new(NAME, key.group, text));
        }
        Ok(())
    }

    /// The highest view that has started.
    pub(crate) fn view(&self, key: GroupKey) -> View {
        self.groups.get(&key).map_or(View(0), |it| it.start.view)
    }

    /// Whether the start of `view` has been judged, or that of a later one.
    pub(crate) fn has_started(&self, key: GroupKey, view: View) -> bool {
        let is_void = self
            .groups
            .get(&key)
            .is_some_and(|group| group.is_start_void);
        view < self.view(key) || view == self.view(key) && !is_void
    }

    /// A node goes down in a view that it has not recorded as its log view.
    pub(crate) fn unrecorded(&mut self, node: u8, key: GroupKey, view: View) {
        let group = self.groups.entry(key).or_default();
        group.is_start_void |= (group.start.primary, group.start.view) == (node, view);
    }

    pub(crate) fn started(&mut self, key: GroupKey, start: Start) {
        self.checked += 1;
        let group = self.groups.entry(key).or_default();
        group.start = start;
        group.is_start_void = false;
        group.is_start_reported = group.reported_after.is_some();
    }

    /// An op joins the canonical log.
    pub(crate) fn committed(&mut self, key: GroupKey, header: &PrepareHeader) {
        if let Some(group) = self.groups.get_mut(&key) {
            group.reported_after.take_if(|it| *it < header.frame.view());
        }
    }

    /// Whether a prepare that is not canonical belongs to a view that a later one has superseded.
    pub(crate) fn is_left_behind(&self, key: GroupKey, header: &PrepareHeader) -> bool {
        self.groups.get(&key).is_some_and(|Group { start, .. }| {
            header.frame.view() < start.view && !start.inherited.contains(&header.frame.checksum())
        })
    }

    /// The op of this identity, if it was ever lost.
    pub(crate) fn lost(&self, key: GroupKey, identity: Checksum) -> Option<&Message> {
        self.groups.get(&key)?.lost.get(&identity)
    }

    /// Every op of a group that was ever lost.
    pub(crate) fn all_lost(&self, key: GroupKey) -> impl Iterator<Item = &PrepareHeader> {
        let group = self.groups.get(&key).into_iter();
        group.flat_map(|it| it.lost.values().map(|message| message.header()))
    }

    /// The highest view lacks these ops, which leave the canonical log of `count` replicas.
    pub(crate) fn lose(
        &mut self,
        key: GroupKey,
        count: u8,
        ops: &[Message],
    ) -> Result<(), Violation> {
        let group = self.groups.entry(key).or_default();
        let headers = ops.iter().map(|it| it.header::<PrepareHeader>());
        let catching_up = group.start.catching_up.clone();
        let judged = headers.clone().try_for_each(|header| {
            let op = header.op();
            group.judge(key, count, header, |node, memory| {
                if catching_up.contains(&node) {
                    memory.synced >= op
                } else {
                    memory.applied >= op
                }
            })
        });
        if let Some(prefix) = headers.clone().next().and_then(|it| it.op().previous()) {
            group.remove(prefix, ops.to_vec());
        }
        judged
    }

    /// These ops leave the canonical log, and their messages stay.
    pub(crate) fn renumber(&mut self, key: GroupKey, prefix: Op, ops: Vec<Message>) {
        self.groups.entry(key).or_default().remove(prefix, ops);
    }

    /// A deposed primary commits an op that the highest view lacks.
    pub(crate) fn lose_late(
        &mut self,
        (node, count): (u8, u8),
        key: GroupKey,
        op: &Message,
    ) -> Result<(), Violation> {
        let group = self.groups.entry(key).or_default();
        let header: &PrepareHeader = op.header();
        let judged = group.judge(key, count, header, |other, _| other == node);
        group.lost.insert(header.frame.checksum(), op.clone());
        judged
    }

    /// At the end: every loss was reported.
    pub(crate) fn check(&self) -> Result<(), Violation> {
        self.groups.iter().try_for_each(|(key, group)| {
            let unreported = group.unreported.clone();
            unreported.map_or(Ok(()), |text| Err(Violation::new(NAME, key.group, text)))
        })
    }
}

impl Group {
    fn remove(&mut self, prefix: Op, ops: Vec<Message>) {
        for memory in self.replicas.values_mut() {
            let marks = [&mut memory.applied, &mut memory.written, &mut memory.synced];
            let earlier = memory.earlier.iter_mut().map(|it| &mut it.1);
            marks
                .into_iter()
                .chain(earlier)
                .for_each(|op| *op = prefix.min(*op));
        }
        let identity = |it: &Message| it.header::<PrepareHeader>().frame.checksum();
        self.lost
            .extend(ops.into_iter().map(|it| (identity(&it), it)));
    }

    fn judge(
        &mut self,
        key: GroupKey,
        count: u8,
        header: &PrepareHeader,
        has_applied: impl Fn(u8, &Memory) -> bool,
    ) -> Result<(), Violation> {
        let identity = header.frame.checksum();
        // Its loss is known to the operator already.
        if self.lost.contains_key(&identity) || is_stand_in(header) {
            return Ok(());
        }
        let keeps = |(node, memory): &(&u8, &Memory)| {
            has_applied(**node, memory)
                || memory.acknowledged.contains(&identity) && !self.start.catching_up.contains(node)
        };
        let keepers: BTreeSet<u8> = self.replicas.iter().filter(keeps).map(|it| *it.0).collect();
        let (view, primary, absent) = (self.start.view, self.start.primary, &self.start.absent);
        let text = format!("n{primary} starts view {view} without {}", describe(header));
        let is_quorum = usize::from(count) - keepers.len() >= view_change_quorum(count);
        if !is_quorum || !keepers.is_subset(absent) {
            let text = format!("{text}, which {keepers:?} keep; it has waited for {absent:?}");
            return Err(Violation::new(NAME, key.group, text));
        }
        if !self.is_start_reported {
            let text = format!("{text}, and no node reports a possible loss");
            self.unreported.get_or_insert(text);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Command, GroupId, Operation, prepare};

    use super::*;

    const KEY: GroupKey = GroupKey {
        group: GroupId(1),
        incarnation: 1,
    };

    fn op() -> Message {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.set_op(Op(1));
        header.set_timestamp(1);
        header.set_operation(Operation::SendMessages);
        prepare::build_with_body(header, &[])
    }

    /// Nodes 0 and 1 apply an op, and node 1 goes down `age` later. Node 2 starts a view without
    /// the op, after it has waited for `absent`.
    fn lose(age: Nanos, how: Option<Forgetting>, absent: &[u8]) -> (Losses, bool) {
        let mut losses = Losses::default();
        for node in 0..2 {
            losses.applied(node, KEY, Op(1), true);
            losses.age(node, KEY, 0, DiskHealth::KeepsUp);
            losses.age(node, KEY, age, DiskHealth::KeepsUp);
        }
        losses.down(1, how);
        let start = Start {
            view: View(2),
            primary: 2,
            absent: absent.iter().copied().collect(),
            ..Start::default()
        };
        losses.started(KEY, start);
        let is_permitted = losses.lose(KEY, 3, &[op()]).is_ok();
        (losses, is_permitted)
    }

    #[test]
    fn an_op_is_lost_only_if_one_holder_forgets_it_and_the_other_is_waited_for() {
        use Forgetting::{Everything, Kill, PowerCut};
        for (age, how, absent, is_permitted) in [
            (0, Some(Kill), &[0][..], true),
            (0, Some(Kill), &[], false),
            (0, None, &[0, 1], false),
            (WRITTEN_AFTER, Some(Kill), &[0], false),
            (WRITTEN_AFTER, Some(PowerCut), &[0], true),
            (SYNCED_AFTER, Some(PowerCut), &[0], false),
            (SYNCED_AFTER, Some(Everything), &[0], true),
        ] {
            assert_eq!(lose(age, how, absent).1, is_permitted, "{age} {how:?}");
        }
    }

    #[test]
    fn a_loss_needs_a_report_and_a_report_needs_a_replica_that_forgot() {
        let (mut losses, _) = lose(0, Some(Forgetting::Kill), &[0]);
        assert!(losses.check().is_err());
        losses.reported(2, KEY).expect("node 1 forgot");
        losses.check().expect("reported");
        losses.applied(1, KEY, Op::ZERO, true);
        assert!(losses.reported(2, KEY).is_err());
    }
}
