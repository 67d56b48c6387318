//! What the world looks at after each step: commits, promises, and rare events worth counting.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::DiskOp;
use biplane_vsr::{Replica, Status, StatusView, TransferStage};
use biplane_wire::{
    Checksum, Command, DoViewChangeHeader, GroupId, Message, Op, Operation, PrepareHeader,
    StartViewHeader, Typed,
};

use super::World;
use super::outages::Moment;
use crate::machine::{Effect, GroupFacts, Machine, commit_min};
use crate::options::MachineKind;
use crate::oracle::committed::Commit;
use crate::oracle::conversion::ConvertedLog;
use crate::oracle::messages::{Partition, is_stored_plain};
use crate::oracle::{GroupKey, Violation};
use crate::time::{MICROSECOND, WALL_START};

/// What was seen of a group on a node at its last step.
#[derive(Clone, Debug)]
struct Seen {
    incarnation: u64,
    purges: u64,
    status: StatusView,
    identity: Option<Checksum>,
    /// The prepares that the replica had above the applied op. One may be applied and evicted in a
    /// single step.
    ahead: Vec<Message>,
}

/// What was seen of all groups of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    seen: BTreeMap<(u8, GroupId), Seen>,
}

impl Watch {
    /// A group begins anew on a node.
    pub(super) fn reopens(&mut self, node: u8, group: GroupId) {
        self.seen.remove(&(node, group));
    }

    /// Groups that ran on a node, and do not now. It has `count` that do.
    fn stopped<'a>(
        &'a self,
        node: u8,
        count: usize,
        machine: &'a dyn Machine,
    ) -> impl Iterator<Item = (GroupId, u64)> + 'a {
        let seen = self
            .seen
            .range((node, GroupId(0))..=(node, GroupId(u64::MAX)));
        // Otherwise all of them were looked at in this step.
        let has_more = seen.clone().count() > count || count == 0;
        let seen = seen.take_while(move |_| has_more);
        seen.map(|((_, group), seen)| (*group, seen.incarnation))
            .filter(|(group, _)| {
                machine.replica(*group).is_none() || machine.facts(*group).is_none()
            })
    }

    /// Those of them that were deleted.
    fn gone(&self, node: u8, count: usize, machine: &dyn Machine) -> Vec<(GroupId, u64)> {
        let stopped = self.stopped(node, count, machine);
        stopped
            .filter(|(group, _)| machine.facts(*group).is_none())
            .collect()
    }

    /// Those that open again from a folder that has just been converted, each with its record.
    fn closed(
        &self,
        node: &super::Node,
        count: usize,
        machine: &dyn Machine,
    ) -> Vec<(GroupId, ConvertedLog)> {
        let converted = |(group, incarnation)| {
            let facts = machine
                .facts(group)
                .filter(|it| it.incarnation == incarnation)?;
            Some((group, ConvertedLog::read(&node.disk, &facts)?))
        };
        let stopped = self.stopped(node.id, count, machine);
        stopped.filter_map(converted).collect()
    }
}

/// Whether messages leave a disk with the file they are in.
fn is_segment_removal(effect: &Effect) -> bool {
    matches!(effect, Effect::Disk(request)
        if matches!(&request.op, DiskOp::Remove { path } if path.as_str().ends_with(".log")))
}

/// Commits of one group found in one step.
struct Found {
    key: GroupKey,
    facts: GroupFacts,
    messages: Vec<Message>,
    /// The applied op before that step and its identity, if the group was open.
    before: Option<(Op, Option<Checksum>)>,
}

impl World {
    /// Looks at a node after a step, before its effects reach anyone. `of` is the group of the
    /// frame that caused it.
    pub(crate) fn watch_step(&mut self, node: u8, of: Option<GroupId>, effects: &[Effect]) {
        if self.script.lacks_history {
            return;
        }
        self.watch_groups(node, of);
        let removals = effects.iter().filter(|effect| is_segment_removal(effect));
        self.counters
            .add("segments removed", removals.count() as u64);
        let mut judged = Ok(());
        for effect in effects {
            if let (Effect::Disk(request), Ok(())) = (effect, &judged) {
                let look = self.nodes[usize::from(node)].look();
                judged = self.oracles.conversions.write(look, &request.op);
                judged = judged.and_then(|()| self.judge_removal(node, &request.op));
            }
            if let (Effect::Send { to, message }, Ok(())) = (effect, &judged) {
                self.mark_log(message);
                if message.command() == Command::PrepareOk {
                    self.note_acknowledgement(node, message.header());
                }
                let look = self.nodes[usize::from(node)].look();
                judged = self.oracles.conversions.send(look, *to, message);
                judged = judged.and_then(|()| self.oracles.promises.send(look, message));
                judged = judged.and_then(|()| self.judge_log(node, message));
            }
        }
        self.judge(judged);
    }

    /// Checks by O11 that a `DoViewChange` or a `StartView` drops no op without proof.
    fn judge_log(&mut self, node: u8, message: &Message) -> Result<(), Violation> {
        let group = match message.command() {
            Command::DoViewChange => message.header::<DoViewChangeHeader>().group(),
            Command::StartView => message.header::<StartViewHeader>().group(),
            _ => return Ok(()),
        };
        let Some(facts) = self.machine(node).and_then(|it| it.facts(group)) else {
            return Ok(());
        };
        let key = self.log_key(node, group, &facts);
        // This `StartView` is of a superseded view. O21 has checked what that view lacks.
        let is_late = message.generic().frame.view() < self.losses.view(key);
        if is_late && message.command() == Command::StartView {
            return Ok(());
        }
        let (truncation, promises) = (&mut self.oracles.truncation, &self.oracles.promises);
        if message.command() == Command::DoViewChange {
            let Ok(vote) = Typed::decode(message.clone()) else {
                return Ok(());
            };
            let given = |op| {
                let identity = promises.given(node, key, op)?;
                (!promises.is_superseded(key, op, identity)).then_some(identity)
            };
            truncation.vote(node, key, &vote, given)
        } else {
            let Ok(announcement) = Typed::decode(message.clone()) else {
                return Ok(());
            };
            let canon = self.oracles.committed.canon(key);
            truncation.announcement(node, key, &announcement, canon)
        }
    }

    /// Metadata that came by transfer is what others have at the same op.
    fn judge_installed(&mut self) -> Result<(), Violation> {
        let group = GroupId::METADATA;
        for installed in self.oracles.faithful.pending() {
            let machine = |node: u8| self.nodes[usize::from(node)].machine.as_deref();
            let Some(own) = machine(installed) else {
                continue;
            };
            let op = commit_min(own, group);
            let others = (0..self.options.replicas).filter(|&node| node != installed);
            let mut running = others.filter_map(|node| Some((node, machine(node)?)));
            let Some((other, theirs)) = running.find(|(_, it)| commit_min(*it, group) == op) else {
                continue;
            };
            let digests = (own.digest(group), theirs.digest(group));
            let key = GroupKey::METADATA;
            let faithful = &mut self.oracles.faithful;
            faithful.state(key, op, (installed, digests.0), (other, digests.1))?;
        }
        Ok(())
    }

    /// A frame for one group changes no other, unless metadata was applied.
    fn judge_isolation(
        &mut self,
        node: u8,
        of: GroupId,
        changed: &[(GroupId, Option<StatusView>, StatusView)],
        groups: usize,
    ) {
        let applies = |(group, before, after): &(GroupId, Option<StatusView>, StatusView)| {
            group.is_metadata() && before.is_none_or(|it| it.commit_min != after.commit_min)
        };
        // The frame that ends the handover of a stop ends the transfers of all groups.
        if changed.iter().any(applies) || self.nodes[usize::from(node)].stopping {
            return;
        }
        let known = changed.iter().filter(|(_, before, _)| before.is_some());
        let ids = known.map(|(group, ..)| *group);
        let judged = self.oracles.isolation.frame(node, of, groups, ids);
        self.judge(judged);
    }

    fn watch_groups(&mut self, node: u8, of: Option<GroupId>) {
        let Some(machine) = &self.nodes[usize::from(node)].machine else {
            return;
        };
        let mut found = Vec::new();
        let mut changed = Vec::new();
        let mut looked = Vec::new();
        let (mut metadata_moved, mut metadata_installed) = (false, false);
        let groups = machine.groups();
        let count = groups.len();
        for group in groups {
            let (Some(replica), Some(facts)) = (machine.replica(group), machine.facts(group))
            else {
                continue;
            };
            let status = replica.status();
            let known = self.watch.seen.get(&(node, group));
            let known = known.filter(|known| known.incarnation == facts.incarnation);
            if known.is_some_and(|it| it.status == status && it.purges == facts.purges) {
                continue;
            }
            let before = known.map_or(Op::ZERO, |known| known.status.commit_min);
            let ahead = known.map_or(&[][..], |known| &known.ahead);
            let mut gone = ahead.iter();
            let mut messages = Vec::new();
            let mut next = replica.log().next_held(before.next(), status.commit_min);
            let mut done = before;
            while let Some(op) = next {
                let missed = |message: &&Message| {
                    let at = message.header::<PrepareHeader>().op();
                    at > done && at < op
                };
                messages.extend(gone.by_ref().filter(missed).cloned());
                messages.extend(replica.log().get(op).cloned());
                done = op;
                next = replica.log().next_held(op.next(), status.commit_min);
            }
            let above = replica.log().iter().rev();
            let above = above
                .take_while(|message| message.header::<PrepareHeader>().op() > status.commit_min);
            let mut ahead: Vec<Message> = above.cloned().collect();
            ahead.reverse();
            let key = self.log_key(node, group, &facts);
            changed.push((group, known.map(|known| known.status), status));
            let installed = known.is_some_and(|known| {
                known.status.transfer_stage == TransferStage::Installing
                    && status.transfer_stage == TransferStage::Idle
            });
            metadata_moved |= group.is_metadata();
            metadata_installed |= group.is_metadata() && installed;
            let seen = Seen {
                incarnation: facts.incarnation,
                purges: facts.purges,
                status,
                identity: replica.applied_identity(),
                ahead,
            };
            looked.push((node, group, seen));
            found.push(Found {
                key,
                facts,
                messages,
                before: known.map(|it| (it.status.commit_min, it.identity)),
            });
        }
        for (node, group, seen) in looked {
            self.watch.seen.insert((node, group), seen);
        }
        let gone = self.watch.gone(node, count, machine.as_ref());
        for (group, log) in
            self.watch
                .closed(&self.nodes[usize::from(node)], count, machine.as_ref())
        {
            self.counters.add("partitions that closed to open again", 1);
            self.set_aside(node, group);
            if log == ConvertedLog::Discarded
                && let Some(key) = self.key_on(node, group)
            {
                self.healed.give_up(node, key);
            }
        }
        if metadata_installed {
            self.oracles.faithful.installed(node);
        }
        if metadata_moved {
            let judged = self.judge_installed();
            self.judge(judged);
        }
        if let Some(of) = of {
            self.judge_isolation(node, of, &changed, count);
        }
        for (group, incarnation) in gone {
            self.watch.seen.remove(&(node, group));
            self.oracles
                .promises
                .deleted(node, GroupKey { group, incarnation });
        }
        for (group, before, after) in changed {
            self.count_change(node, group, before, &after);
            let look = self.nodes[usize::from(node)].look();
            let judged = self.oracles.conversions.step(look, group, before.is_none());
            let judged = judged.and_then(|()| self.oracles.promises.step(look, group));
            self.judge(judged);
        }
        for mut found in found {
            let group = found.key.group;
            let before = found.before;
            let judged = match before {
                None => self.judge_lone_start(group, &found.messages),
                Some(_) => Ok(()),
            };
            let judged = judged.and(self.follow_view(node, group, &mut found.messages));
            self.judge(judged);
            let judged = self.commits(node, &found);
            self.judge(judged);
            self.judge(self.judge_amnesia(node, found.key));
            let judged = self.judge_position(node, group, before);
            self.judge(judged);
        }
    }

    /// See [`GroupKey::of_log`].
    pub(crate) fn log_key(&self, node: u8, group: GroupId, facts: &GroupFacts) -> GroupKey {
        let boot = self.nodes[usize::from(node)].boot;
        GroupKey::of_log(group, facts.incarnation, self.nodes.len(), boot)
    }

    fn commits(&mut self, node: u8, found: &Found) -> Result<(), Violation> {
        let key = GroupKey::of(found.key.group, &found.facts);
        if found.facts.purges > 0 {
            self.oracles.messages.purged(key, found.facts.purges);
            // Below the feature level, or once damage has taken the offsets, a purge restarts at 0.
            let machine = self.machine(node);
            let may_keep = machine.is_some_and(|it| it.may_keep_numbering(key.group));
            if !may_keep || self.counters.get("damaged: offset files") > 0 {
                self.oracles.messages.may_restart(key, found.facts.purges);
            }
        }
        for message in &found.messages {
            if self.applies_lost(node, found.key, message)? {
                continue;
            }
            let first = self.oracles.committed.commit(node, found.key, message)?;
            let header: &PrepareHeader = message.header();
            let op = header.op();
            if first == Commit::Again
                && let Some(canonical) = self.oracles.committed.canonical(found.key, op)
            {
                self.oracles
                    .faithful
                    .again(node, found.key, canonical, message)?;
            }
            if first == Commit::First {
                self.counters.add("ops committed", 1);
                self.mark_committed(header.operation());
                if let Some(view) = self.replica(node, found.key.group).map(Replica::view) {
                    self.oracles.committed.first_in(found.key, op, view);
                }
                if found.key.group.is_metadata() {
                    self.oracles.fencing.committed(header)?;
                    let machine = self.nodes[usize::from(node)].machine.as_deref();
                    if let Some(state) = machine.and_then(Machine::metadata) {
                        self.removals.on_metadata(state, self.queue.now());
                    }
                }
                if self.options.machine == MachineKind::Planes {
                    self.oracles.exactly_once.committed(found.key, header)?;
                }
                self.judge_v12_commit(node, key, header);
                self.judge_sdk_commit(message);
                let fresh = self.counters.get("node starts") <= u64::from(self.options.replicas)
                    && !self.is_row_evicted(found.key, header);
                let is_back = self.losses.lost(key, header.frame.checksum()).is_some();
                self.losses.committed(key, header);
                let repeats = self.oracles.messages.committed(key, message, fresh)?;
                if self.options.variation.has_cipher && is_stored_plain(message) {
                    let text = format!("op {op} stores a message without encryption");
                    return Err(Violation::new("O6 offsets", key.group, text));
                }
                if repeats {
                    self.counters.add("appends repeated", 1);
                    let (client, request) = (header.client(), header.request());
                    self.history.repeated(found.key.group, client, request);
                }
                let partition = self.oracles.messages.partition(key);
                let generation = partition.map(Partition::generation);
                let first = partition.map_or(0, Partition::resumed_at);
                if let (Operation::SendMessages, Some(generation)) =
                    (header.operation(), generation)
                {
                    let stamped = header
                        .timestamp()
                        .saturating_sub(WALL_START)
                        .saturating_mul(MICROSECOND);
                    let now = self.queue.now();
                    self.removals
                        .on_batch((key, generation), message, stamped.min(now), now);
                }
                if let Some(generation) = generation {
                    self.removals.on_commit((key, generation), message);
                }
                let place = (key.incarnation, generation.unwrap_or(0), first);
                self.history.placed(header, place);
                // The copies of an op that comes back were counted at its first commit.
                let needs_quorum =
                    !is_back && !self.losses.is_forced_commit(key, header.frame.checksum());
                let machine = self.machine(node).filter(|_| needs_quorum);
                let policy = machine.map(|it| it.durability(key.group, header.operation()));
                if let Some(policy) = policy {
                    self.with_looks(|looks, oracles| {
                        oracles
                            .promises
                            .first_commit(looks, &found.facts, header, policy)
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Whether others have filled the deduplication table since this request, the last of its
    /// log, first committed. Only a 0.11 send may then be stored again: O27 makes no exception.
    fn is_row_evicted(&self, key: GroupKey, header: &PrepareHeader) -> bool {
        let canon = self
            .oracles
            .committed
            .canon(key)
            .filter(|_| self.options.tiny_limits);
        let log = canon
            .into_iter()
            .flat_map(|it| it.iter())
            .map(Message::header::<PrepareHeader>);
        let since =
            log.skip_while(|it| (it.client(), it.request()) != (header.client(), header.request()));
        let clients: BTreeSet<_> = since
            .map(|it| it.client().0)
            .filter(|it| *it != u128::MAX)
            .collect();
        clients.len() > biplane_partition_plane::Limits::tiny().dedup_clients_max
    }

    fn count_change(
        &mut self,
        node: u8,
        group: GroupId,
        before: Option<StatusView>,
        after: &StatusView,
    ) {
        let Some(before) = before else {
            return;
        };
        let counters = &mut self.counters;
        if after.status == Status::ViewChange && before.view != after.view {
            counters.add("view changes begun", 1);
        }
        if after.is_primary && (!before.is_primary || before.view != after.view) {
            counters.add("views started", 1);
            if after.op_head > after.commit_max {
                counters.add("views started with uncommitted ops", 1);
            }
        }
        if before.is_primary && !after.is_primary && before.prepares_in_flight > 0 {
            counters.add("primaries deposed with work in flight", 1);
        }
        if after.op_head < before.op_head {
            counters.add("suffixes truncated", 1);
        }
        if after.commit_min > before.commit_min.next()
            && after.transfer_stage != before.transfer_stage
        {
            counters.add("transfers installed", 1);
        }
        if (before.transfer_stage, after.transfer_stage)
            == (TransferStage::Installing, TransferStage::Idle)
        {
            let plane = if group.is_metadata() {
                "transfers installed: metadata"
            } else {
                "transfers installed: partition"
            };
            counters.add(plane, 1);
        }
        if after.transfer_stage == TransferStage::Fetching
            && before.transfer_stage != TransferStage::Fetching
        {
            counters.add("transfers begun", 1);
        }
        if before.status == Status::Recovering && after.status == Status::Normal {
            counters.add("replicas readmitted", 1);
        }
        if after.transfer_stage == TransferStage::Installing
            && before.transfer_stage != after.transfer_stage
        {
            self.on_moment(node, Moment::Install);
        }
        self.log(|| {
            let role = match (after.status, after.is_primary) {
                (Status::Normal, true) => "primary",
                (Status::Normal, false) => "backup",
                (Status::ViewChange, _) => "change",
                (Status::Recovering, _) => "probing",
            };
            format!(
                "n{node} {:<9} {role:<7} {:?}v log {:?}v {}/{} h{} pipe{} wait{} {:?}",
                crate::oracle::show_group(group),
                after.view.0,
                after.log_view.0,
                after.commit_min,
                after.commit_max,
                after.op_head,
                after.prepares_in_flight,
                after.requests_queued,
                after.transfer_stage,
            )
        });
    }

    /// A node lost its memory.
    pub(crate) fn watch_crashed(&mut self, node: u8) {
        self.watch.seen.retain(|(owner, _), _| *owner != node);
    }

    /// A node came back: it must still have what it acknowledged.
    pub(crate) fn restarted(&mut self, node: u8) {
        for group in self.groups(node) {
            let look = self.nodes[usize::from(node)].look();
            let judged = self
                .oracles
                .promises
                .restart(look, group)
                .and_then(|()| self.oracles.promises.step(look, group));
            self.judge(judged);
        }
    }
}
