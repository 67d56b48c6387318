//! What replicas of partitions remember, and what a view that starts has lost: the world's side of
//! O21 and O22. After a permitted loss every oracle goes back to the ops that are left.

use std::collections::BTreeSet;

use biplane_partition_plane::{Loss, LossCause};
use biplane_vsr::{Durability, Replica, StatusView, TransferStage};
use biplane_wire::{
    Checksum, GroupId, Message, Op, Operation, PrepareHeader, PrepareOkHeader, View,
};

use super::World;
use crate::disk::CrashMode;
use crate::machine::{Machine, commit_min};
use crate::options::MachineKind;
use crate::oracle::committed::is_stand_in;
use crate::oracle::losses::{DiskHealth, Forgetting, Start};
use crate::oracle::messages::{base_offset, is_jump};
use crate::oracle::positions::{self, State};
use crate::oracle::{GroupKey, Violation, show_group};
use crate::time::TICK;

/// View change timeouts for which an election waits for absent replicas: twelve, on a clock that
/// may be fast.
const ABSENCE_TIMEOUTS: u64 = 9;

/// Whether a group has no log on disk.
pub(super) fn is_memory_only(machine: &dyn Machine, group: GroupId) -> bool {
    let operations = [Operation::SendMessages, Operation::StoreConsumerOffset];
    operations.map(|it| machine.durability(group, it)) == [Durability::Memory; 2]
}

/// The purge generation and the next offset of a partition.
fn end_of(machine: &dyn Machine, group: GroupId) -> (u64, u64) {
    (
        machine.purge_generation(group),
        machine.next_offset(group).unwrap_or(0),
    )
}

impl World {
    pub(crate) fn machine(&self, node: u8) -> Option<&dyn Machine> {
        self.nodes[usize::from(node)].machine.as_deref()
    }

    pub(super) fn key_on(&self, node: u8, group: GroupId) -> Option<GroupKey> {
        Some(GroupKey::of(group, &self.machine(node)?.facts(group)?))
    }

    /// The key of a group that is replicated and has no log on disk.
    pub(super) fn memory_only(&self, node: u8, group: GroupId) -> Option<GroupKey> {
        let is_one = self.nodes.len() > 1 && is_memory_only(self.machine(node)?, group);
        is_one.then(|| self.key_on(node, group))?
    }

    fn memory_only_replicas(&self, node: u8) -> Vec<(GroupKey, StatusView)> {
        let of = |group| {
            Some((
                self.memory_only(node, group)?,
                self.replica(node, group)?.status(),
            ))
        };
        self.groups(node).into_iter().filter_map(of).collect()
    }

    fn is_canonical(&self, key: GroupKey, op: Op, identity: Option<Checksum>) -> bool {
        let canon = self.oracles.committed.canon(key);
        let known = canon.and_then(|canon| canon.identity(op));
        op == Op::ZERO || known.is_some() && identity.is_none_or(|it| Some(it) == known)
    }

    /// Whether a replica has applied ops that its group has lost, or is detached from the group's
    /// log.
    pub(super) fn has_lost_ops(&self, node: u8, group: GroupId) -> bool {
        let found = self.memory_only(node, group).zip(self.replica(node, group));
        found.is_some_and(|(key, it)| {
            it.is_detached() || !self.is_canonical(key, it.commit_min(), it.applied_identity())
        })
    }

    fn disk_health(&mut self, node: u8) -> DiskHealth {
        let options = self.options.disk;
        let this = &mut self.nodes[usize::from(node)];
        let planes = this.planes();
        let hangs = planes
            .as_ref()
            .is_some_and(|planes| planes.has_node_fault());
        let is_full = planes.is_some_and(|planes| planes.counts_as_full()) || this.disk.is_full();
        let has_errors = options.has_errors() || this.disk.accesses.failures() > 0;
        let loses_data = has_errors || self.options.faults.rot.is_some();
        let is_held_up = this.paused || this.slow.is_some();
        if loses_data || is_full || is_held_up {
            DiskHealth::Unbound
        } else if hangs || options.slow_parts > 0 || self.options.variation.disk_speed.is_some() {
            DiskHealth::Slow
        } else {
            DiskHealth::KeepsUp
        }
    }

    /// A node acknowledges something that it has only in memory.
    pub(super) fn apply_flush_bounds(&mut self, node: u8) {
        let tick = self.nodes[usize::from(node)].clock.tick_interval();
        if self.disk_health(node) != DiskHealth::Unbound {
            self.losses.on_memory_ack(node, self.queue.now(), tick);
        }
    }

    /// The machine of a node that is down loses power.
    pub(super) fn lose_power(&mut self, node: u8) {
        self.losses.down(node, Some(Forgetting::PowerCut));
        if self.nodes.len() == 1 {
            self.oracles.messages.lone_power_cut();
        }
    }

    /// Time passes for the promises that depend on it.
    pub(super) fn age_memories(&mut self) {
        let now = self.queue.now();
        for node in 0..self.options.replicas {
            let disk = self.disk_health(node);
            for (key, status) in self.memory_only_replicas(node) {
                let this = &self.nodes[usize::from(node)];
                let is_idle = status.transfer_stage == TransferStage::Idle;
                let disk = if is_idle { disk } else { DiskHealth::Unbound };
                self.losses.age(node, key, now, disk);
                if status.status == biplane_vsr::Status::Normal {
                    self.losses.works(node, key, now, &this.links);
                    // A replica that reaches its primary can take part in commits.
                    if this.links.contains(&status.primary.0) {
                        let primary = &self.nodes[usize::from(status.primary.0)];
                        self.losses.works(node, key, now, &primary.links);
                    }
                }
            }
        }
    }

    /// A process is about to end. Only a stop with exit status 0 forgets nothing.
    pub(super) fn lose_memory(&mut self, node: u8, mode: CrashMode, is_clean: bool) {
        let has_exited = self
            .machine(node)
            .is_some_and(Machine::has_exited_with_success);
        let has_failed = !has_exited
            && self
                .machine(node)
                .is_some_and(|it| it.is_flushed() && it.metadata().is_some());
        self.counters.add("stops that failed", has_failed.into());
        let how = match mode {
            _ if has_exited => None,
            CrashMode::KeepAll => Some(Forgetting::Kill),
            _ => Some(Forgetting::PowerCut),
        };
        for (key, status) in self.memory_only_replicas(node) {
            if status.log_view_durable < status.log_view {
                self.losses.unrecorded(node, key, status.log_view);
            }
            // A stop that has not opened every partition leaves the doubts of the crash before it.
            if !is_clean {
                self.losses.doubt(node, key);
            }
            if how.is_some() && status.transfer_stage == TransferStage::Installing {
                self.losses.forget(node, key, Forgetting::Everything);
            }
        }
        match how {
            Some(Forgetting::PowerCut) => self.lose_power(node),
            _ => self.losses.down(node, how),
        }
    }

    /// A node quarantines the files of a group.
    pub(super) fn set_aside(&mut self, node: u8, group: GroupId) {
        let look = self.nodes[usize::from(node)].look();
        self.oracles.promises.set_aside(look, group);
        self.watch.reopens(node, group);
        if let Some(key) = self.memory_only(node, group) {
            self.losses.forget(node, key, Forgetting::Everything);
        }
    }

    pub(super) fn note_acknowledgement(&mut self, node: u8, header: &PrepareOkHeader) {
        if let Some(key) = self.memory_only(node, header.group()) {
            self.losses
                .acknowledged(node, key, header.prepare_checksum());
            self.apply_flush_bounds(node);
        }
    }

    /// Judges the losses that a node has reported in its last step.
    pub(super) fn judge_losses(&mut self, node: u8) {
        let Some(machine) = &mut self.nodes[usize::from(node)].machine else {
            return;
        };
        for loss in machine.take_losses() {
            let group = loss.group;
            self.log(|| format!("n{node} {}: {loss}", show_group(group)));
            self.counters.add("losses reported", 1);
            let has_diverged = loss.cause == LossCause::Diverged;
            let judged = match self.memory_only(node, group) {
                None if self.key_on(node, group).is_none() => Ok(()),
                None if self.explains_file(node, &loss) => Ok(()),
                None if self.explains_lone(node, &loss) => Ok(()),
                None if self.explains_offset(node, &loss) => Ok(()),
                None if self.explains_forced_lead(&loss) => Ok(()),
                // A replica that was converted late may still have had ops of a lost log.
                None if has_diverged && self.has_lost_any(node, group) => Ok(()),
                Some(key) if !has_diverged => self.losses.reported(node, key),
                Some(key) if self.losses.all_lost(key).next().is_some() => {
                    self.counters.add("replicas that gave up lost ops", 1);
                    Ok(())
                }
                _ => {
                    let text = format!("n{node} reports a loss that nothing explains: {loss}");
                    Err(Violation::new("O21 permitted losses", group, text))
                }
            };
            self.judge(judged);
        }
    }

    fn has_lost_any(&self, node: u8, group: GroupId) -> bool {
        let key = self.key_on(node, group);
        key.is_some_and(|key| self.losses.all_lost(key).next().is_some())
    }

    /// Whether a partition with a prepare log may have been forced to lead. No crash loses its ops.
    fn explains_forced_lead(&self, loss: &Loss) -> bool {
        loss.cause == LossCause::QuorumRestarted && self.counters.get("operator: force-lead") > 0
    }

    /// Whether the run has damaged the file that a node reports. A crash alone must not look like
    /// that.
    fn explains_file(&self, node: u8, loss: &Loss) -> bool {
        let damaged = &self.nodes[usize::from(node)].damaged_state;
        loss.file.as_ref().is_some_and(|file| {
            damaged.iter().any(|path| path.as_str() == file)
                || file.starts_with("commits/") && self.counters.get("redo files salvaged") > 0
        })
    }

    /// Whether a consumer offset is lost because its file is damaged and no peer has come as far.
    fn explains_offset(&mut self, node: u8, loss: &Loss) -> bool {
        let (group, applied) = (loss.group, |it: &dyn Machine| commit_min(it, loss.group));
        let own = self.machine(node).map(applied);
        let lacks = |it: &dyn Machine| Some(applied(it)) < own || it.lacks_consumer_offset(group);
        let mut peers = (0..self.options.replicas).filter(|peer| *peer != node);
        let consumers = |machine: &dyn Machine| -> BTreeSet<_> {
            let offsets = machine.consumer_offsets(group).into_iter();
            offsets.map(|(consumer, _)| consumer).collect()
        };
        let own_consumers = self.machine(node).map(consumers).unwrap_or_default();
        let has_copy = |peer: &dyn Machine| {
            Some(applied(peer)) == own && !lacks(peer) && !consumers(peer).is_subset(&own_consumers)
        };
        // The first replica to give a lost offset up shows no damage afterwards.
        let key = self.key_on(node, group);
        let is_repeated = key.is_some_and(|key| self.positions.has_forgotten(key))
            && !peers
                .clone()
                .filter_map(|peer| self.machine(peer))
                .any(has_copy);
        let is_explained = loss.cause == LossCause::ConsumerOffsetLost
            && self.counters.get("damaged: offset files") > 0
            && (is_repeated || peers.all(|peer| self.machine(peer).is_some_and(lacks)));
        if let Some(key) = key.filter(|_| is_explained) {
            self.positions.forget(key);
        }
        is_explained
    }

    /// Whether a lone replica may have lost writes.
    fn explains_lone(&mut self, node: u8, loss: &Loss) -> bool {
        let key = self
            .key_on(node, loss.group)
            .filter(|_| self.nodes.len() == 1);
        key.is_some_and(|key| {
            let disk = self.nodes[0].disk.counts();
            let may_have_lost = self.nodes[0].power_cuts + disk.errors + disk.refused > 0;
            let policy =
                |it: &dyn Machine| it.durability(key.group, Operation::StoreConsumerOffset);
            match loss.cause {
                LossCause::WritesLost => self.oracles.messages.lone_report(key, loss.next_offset),
                LossCause::ConsumerOffsetLost
                    if self.machine(0).map(policy) == Some(Durability::Memory) => {}
                _ => return false,
            }
            may_have_lost
        })
    }

    /// If a node has started a view, makes its log the canonical one. `applied` is what it applied
    /// in this step; the ops that its group had lost before come first in it afterwards.
    pub(super) fn follow_view(
        &mut self,
        node: u8,
        group: GroupId,
        applied: &mut Vec<Message>,
    ) -> Result<(), Violation> {
        let leader = self.replica(node, group).filter(|it| it.leads());
        let Some((replica, key)) = leader.and_then(|it| Some((it, self.memory_only(node, group)?)))
        else {
            return Ok(());
        };
        let (view, commit_min) = (replica.view(), replica.commit_min());
        let first_view = self.machine(node).and_then(|it| it.facts(group));
        if self.losses.has_started(key, view) || first_view.is_some_and(|it| view <= it.first_view)
        {
            return Ok(());
        }
        let (root, above) = self.branch(key, replica, applied);
        let forced_commit = self.forced_commit_for_jump(key, &above, replica);
        let count = self.options.replicas;
        let timeout = u64::from(self.options.timers.view_change_status) * TICK;
        let absent = match self.queue.now().checked_sub(ABSENCE_TIMEOUTS * timeout) {
            Some(since) => self.losses.apart(node, key, count, since),
            None => BTreeSet::new(),
        };
        let identity = |it: &Message| it.header::<PrepareHeader>().frame.checksum();
        // Only a fault makes a replica count as catching up. Its own state can end that, but not
        // cause it.
        let is_catching_up = |peer: &u8| {
            self.losses.may_have_forgotten(*peer, key)
                && self.replica(*peer, group).is_some_and(|replica| {
                    let resume = replica.suspend();
                    replica.is_amnesic() || !resume.is_member && resume.view < resume.log_view
                })
        };
        let start = Start {
            view,
            primary: node,
            inherited: above.iter().map(identity).collect(),
            absent,
            forced_commit,
            catching_up: (0..count).filter(is_catching_up).collect(),
        };
        self.losses.started(key, start);
        *applied = above;
        applied.retain(|it| it.header::<PrepareHeader>().op() <= commit_min);
        match root {
            (op, Some(identity)) if !self.is_canonical(key, op, Some(identity)) => {
                self.rebase(node, key, (op, identity), view)
            }
            (prefix, _) => {
                let judged = self.lose_above(node, key, prefix);
                self.oracles.messages.rewind(key, prefix);
                judged
            }
        }
    }

    /// The op that needs no quorum, because a view inherits a full pipeline and begins with a jump.
    fn forced_commit_for_jump(
        &self,
        key: GroupKey,
        above: &[Message],
        primary: &Replica,
    ) -> Option<Checksum> {
        let mut nodes = 0..self.options.replicas;
        let may_jump = nodes.any(|node| self.losses.may_have_forgotten(node, key));
        let jump = above.iter().rposition(is_jump).filter(|_| may_jump)?;
        let oldest = jump.checked_sub(primary.config().limits.prepare_queue.into())?;
        Some(above[oldest].header::<PrepareHeader>().frame.checksum())
    }

    fn lose_above(&mut self, node: u8, key: GroupKey, prefix: Op) -> Result<(), Violation> {
        let lost = self.rewind(key, prefix);
        if lost.is_empty() {
            return Ok(());
        }
        self.log(|| {
            format!(
                "n{node} {} loses the ops above {prefix}",
                show_group(key.group)
            )
        });
        self.counters.add("views that lost committed ops", 1);
        self.oracles.conversions.lose(key, prefix)?;
        lost.iter().for_each(|it| self.history.lost(it.header()));
        self.losses.lose(key, self.options.replicas, &lost)
    }

    /// A primary without a position calls its state the result of an op of its own choice. It has
    /// lost the ops whose messages it lacks.
    fn rebase(
        &mut self,
        node: u8,
        key: GroupKey,
        (op, identity): (Op, Checksum),
        view: View,
    ) -> Result<(), Violation> {
        self.counters.add("views that began without a position", 1);
        self.log(|| format!("n{node} {} begins anew at op {op}", show_group(key.group)));
        let end = self
            .machine(node)
            .map_or((0, 0), |it| end_of(it, key.group));
        let last = self.oracles.committed.last(key);
        let beyond = self.oracles.messages.first_beyond(key, end);
        let kept = beyond.and_then(Op::previous).unwrap_or(last);
        let judged = self.lose_above(node, key, kept);
        // That op names a random parent, so the one below it is not of this log either.
        let prefix = kept.min(Op(op.0.saturating_sub(2)));
        let renumbered = self.rewind(key, prefix);
        self.losses.renumber(key, prefix, renumbered);
        self.oracles.committed.skip_to(key, op, identity, view);
        self.cursors.rewind(key.group, end.1);
        self.oracles.messages.rebase(key, (prefix, op), end);
        judged
    }

    /// The last op of a replica's log that is canonical or that no known prepare made, and the
    /// prepares above it.
    fn branch(
        &self,
        key: GroupKey,
        replica: &Replica,
        applied: &[Message],
    ) -> ((Op, Option<Checksum>), Vec<Message>) {
        let mut op = replica.op_head();
        let mut above = Vec::new();
        let mut identity = match replica.log().header(op) {
            Some(head) => Some(head.frame.checksum()),
            None => replica
                .applied_identity()
                .filter(|_| op == replica.commit_min()),
        };
        while !self.is_canonical(key, op, identity) {
            let is_it =
                |it: &&Message| Some(it.header::<PrepareHeader>().frame.checksum()) == identity;
            let held = replica.log().get(op).into_iter().chain(applied).find(is_it);
            let prepare = held.or_else(|| self.losses.lost(key, identity?));
            let Some(prepare) = prepare.filter(|it| !is_stand_in(it.header())) else {
                break;
            };
            (op, identity) = (
                Op(op.0 - 1),
                Some(prepare.header::<PrepareHeader>().parent()),
            );
            above.push(prepare.clone());
        }
        above.reverse();
        ((op, identity), above)
    }

    /// Takes the ops above `prefix` out of the canonical log.
    fn rewind(&mut self, key: GroupKey, prefix: Op) -> Vec<Message> {
        self.oracles.acknowledged.rewind(key, prefix);
        self.oracles.exactly_once.rewind(key, prefix);
        self.readiness.rewind(key, prefix);
        self.oracles.committed.rewind(key, prefix)
    }

    /// Whether an op that a node applies is one that the highest view lacks.
    pub(super) fn applies_lost(
        &mut self,
        node: u8,
        key: GroupKey,
        message: &Message,
    ) -> Result<bool, Violation> {
        let header: &PrepareHeader = message.header();
        if !self.losses.is_left_behind(key, header)
            || self.is_canonical(key, header.op(), Some(header.frame.checksum()))
        {
            return Ok(false);
        }
        self.history.lost(header);
        self.oracles.messages.lost(key, message);
        let count = self.options.replicas;
        self.losses.lose_late((node, count), key, message)?;
        Ok(true)
    }

    /// Judges what a lone replica opens with, before what it has `applied` in the same step.
    pub(super) fn judge_lone_start(
        &mut self,
        group: GroupId,
        applied: &[Message],
    ) -> Result<(), Violation> {
        let key = self
            .key_on(0, group)
            .filter(|it| self.nodes.len() == 1 && it.incarnation > 0);
        let Some((key, machine)) = key.zip(self.machine(0)) else {
            return Ok(());
        };
        let (generation, next) = end_of(machine, group);
        let end = (
            generation,
            applied.iter().find_map(base_offset).unwrap_or(next),
        );
        let is_synced = machine.durability(group, Operation::SendMessages) == Durability::Disk;
        self.oracles.messages.lone_start(key, end, is_synced)
    }

    /// Judges where a replica of a partition stands, and stood `before` unless it has just opened.
    pub(super) fn judge_position(
        &mut self,
        node: u8,
        group: GroupId,
        before: Option<(Op, Option<Checksum>)>,
    ) -> Result<(), Violation> {
        let is_partition = self.options.machine == MachineKind::Planes
            && !group.is_metadata()
            && self.nodes.len() > 1;
        let machine = self.nodes[usize::from(node)].machine.as_deref();
        let Some(machine) = machine.filter(|_| is_partition) else {
            return Ok(());
        };
        let (Some(key), Some(replica)) = (self.key_on(node, group), machine.replica(group)) else {
            return Ok(());
        };
        let end = end_of(machine, group);
        let last = self.oracles.committed.last(key);
        let (op, identity) = (replica.commit_min(), replica.applied_identity());
        let wrong = |text| Err(Violation::new(positions::NAME, group, text));
        if let Some((from, was)) = before.filter(|it| op < it.0) {
            if !replica.is_detached() || self.is_canonical(key, from, was) {
                return wrong(format!("n{node} goes back from op {from} to {op}"));
            }
            self.counters.add("replicas that diverged", 1);
            self.losses.forget(node, key, Forgetting::Everything);
        }
        if is_memory_only(machine, group) {
            let kept = self.losses.kept(node, key);
            let head = replica.op_head();
            if before.is_none() && head < kept {
                // Damage behind the recorded end of a segment looks like a torn write.
                let damaged = &self.nodes[usize::from(node)].damaged_partitions;
                let is_damaged = machine
                    .facts(group)
                    .is_some_and(|it| damaged.contains(&it.superblock));
                if !is_damaged || replica.is_member() {
                    return wrong(format!(
                        "n{node} opens at op {head}; it had applied op {kept}"
                    ));
                }
                self.losses.forget(node, key, Forgetting::Everything);
            }
            if !replica.is_detached() && self.is_canonical(key, op, identity) {
                let logged = self.oracles.messages.end_at(key, op);
                if before.is_none() && end != logged {
                    return wrong(format!(
                        "n{node} opens at op {op} with (generation, offset) {end:?}; the log has \
                         {logged:?}"
                    ));
                }
                let has_caught_up = replica.unready().is_none() && head >= last;
                // A replica that is marked as amnesic may not lead, whatever it holds.
                if !replica.is_amnesic() {
                    self.losses.applied(node, key, op, has_caught_up);
                }
            }
        } else if before.is_none() {
            self.positions.replays(node, key, last);
        }
        let has_moved = before.is_none_or(|it| it != (op, identity));
        let is_installing = replica.transfer_stage() == TransferStage::Installing;
        match identity
            .filter(|_| has_moved && !is_installing)
            .and_then(|it| Some((it, State::of(machine, group)?)))
        {
            Some((identity, state)) => self.positions.stands(node, (key, op, identity), state),
            None => Ok(()),
        }
    }
}
