//! What replicas of partitions remember, and what a view that starts has lost: the world's side of
//! O21 and O22. After a permitted loss every oracle goes back to the ops that are left.

use std::collections::BTreeSet;

use biplane_partition_plane::LossCause;
use biplane_vsr::{Durability, Replica, StatusView, TransferStage};
use biplane_wire::{Checksum, GroupId, Message, Op, Operation, PrepareHeader, PrepareOkHeader};

use super::World;
use crate::disk::CrashMode;
use crate::machine::Machine;
use crate::options::MachineKind;
use crate::oracle::losses::{Forgetting, Start};
use crate::oracle::positions::{self, State};
use crate::oracle::{GroupKey, Violation, show_group};
use crate::time::TICK;

/// View change timeouts for which an election waits for absent replicas: twelve, on a clock that
/// may be fast.
const PATIENCE_TIMEOUTS: u64 = 9;

/// Whether a group has no log on disk.
pub(super) fn is_memory_only(machine: &dyn Machine, group: GroupId) -> bool {
    let operations = [Operation::SendMessages, Operation::StoreConsumerOffset];
    operations.map(|it| machine.durability(group, it)) == [Durability::Memory; 2]
}

impl World {
    pub(crate) fn machine(&self, node: u8) -> Option<&dyn Machine> {
        self.nodes[usize::from(node)].machine.as_deref()
    }

    fn key_on(&self, node: u8, group: GroupId) -> Option<GroupKey> {
        let incarnation = self.machine(node)?.facts(group)?.incarnation;
        Some(GroupKey { group, incarnation })
    }

    /// The key of a group that is replicated and has no log on disk.
    pub(super) fn memory_only(&self, node: u8, group: GroupId) -> Option<GroupKey> {
        let is_one = self.nodes.len() > 1 && is_memory_only(self.machine(node)?, group);
        is_one.then(|| self.key_on(node, group))?
    }

    fn memory_only_replicas(&self, node: u8) -> Vec<(GroupKey, StatusView)> {
        let groups = self.machine(node).map(Machine::groups).unwrap_or_default();
        let of = |group| {
            Some((
                self.memory_only(node, group)?,
                self.replica(node, group)?.status(),
            ))
        };
        groups.into_iter().filter_map(of).collect()
    }

    fn is_canonical(&self, key: GroupKey, op: Op, identity: Option<Checksum>) -> bool {
        let canon = self.oracles.committed.canon(key);
        let known = canon.and_then(|canon| canon.identity(op));
        op == Op::ZERO || known.is_some() && identity.is_none_or(|it| Some(it) == known)
    }

    /// Whether a replica has applied ops that its group has lost.
    pub(super) fn is_astray(&self, node: u8, group: GroupId) -> bool {
        let found = self.memory_only(node, group).zip(self.replica(node, group));
        found.is_some_and(|(key, it)| {
            !self.is_canonical(key, it.commit_min(), it.applied_identity())
        })
    }

    /// Time passes for the promises that depend on it.
    pub(super) fn age_memories(&mut self) {
        let (now, disk) = (self.queue.now(), self.options.disk);
        let is_sound =
            !disk.has_errors() && disk.slow_parts == 0 && self.options.faults.rot.is_none();
        for node in 0..self.options.replicas {
            for (key, status) in self.memory_only_replicas(node) {
                let this = &self.nodes[usize::from(node)];
                let is_held_up = this.paused || this.slow.is_some() || this.disk.is_full();
                let is_idle = status.transfer_stage == TransferStage::Idle;
                self.losses
                    .age(node, key, now, is_sound && is_idle && !is_held_up);
                if status.status == biplane_vsr::Status::Normal {
                    self.losses.works(node, key, now, &this.links);
                }
            }
        }
    }

    /// A process is about to end. Only a stop with exit status 0 forgets nothing.
    pub(super) fn lose_memory(&mut self, node: u8, mode: CrashMode) {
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
            if how.is_some() && status.transfer_stage == TransferStage::Installing {
                self.losses.forget(node, key, Forgetting::Everything);
            }
        }
        self.losses.down(node, how);
        if self.nodes.len() == 1 && how == Some(Forgetting::PowerCut) {
            self.oracles.messages.lone_power_cut();
        }
    }

    /// A node sets the files of a group aside.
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
            let has_diverged = matches!(loss.cause, LossCause::LogReplaced | LossCause::Diverged);
            let judged = match self.memory_only(node, group) {
                None if self.key_on(node, group).is_none() => Ok(()),
                Some(key) if !has_diverged => self.losses.reported(node, key),
                Some(key) if self.losses.all_lost(key).next().is_some() => {
                    self.counters.add("replicas that gave up lost ops", 1);
                    self.set_aside(node, group);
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
        if view <= self.losses.view(key) || first_view.is_some_and(|it| view <= it.first_view) {
            return Ok(());
        }
        let (prefix, above) = self.branch(key, replica, applied).map_err(|op| {
            let text = format!("n{node} starts view {view} with an op {op} that no log explains");
            Violation::new("O1 committed prefix", group, text)
        })?;
        let count = self.options.replicas;
        let timeout = u64::from(self.options.timers.view_change_status) * TICK;
        let absent = match self.queue.now().checked_sub(PATIENCE_TIMEOUTS * timeout) {
            Some(since) => self.losses.apart(node, key, count, since),
            None => BTreeSet::new(),
        };
        let identity = |it: &Message| it.header::<PrepareHeader>().frame.checksum();
        let start = Start {
            view,
            primary: node,
            inherited: above.iter().map(identity).collect(),
            absent,
        };
        self.losses.started(key, start);
        *applied = above;
        applied.retain(|it| it.header::<PrepareHeader>().op() <= commit_min);
        let lost = self.oracles.committed.rewind(key, prefix);
        if lost.is_empty() {
            return Ok(());
        }
        self.log(|| format!("n{node} {} loses the ops above {prefix}", show_group(group)));
        self.counters.add("views that lost committed ops", 1);
        self.rewind(key, prefix, &lost);
        self.losses.lose(key, count, &lost)
    }

    /// The last canonical op of a replica's log, and the prepares above it. The error is an op
    /// whose prepare nobody knows.
    fn branch(
        &self,
        key: GroupKey,
        replica: &Replica,
        applied: &[Message],
    ) -> Result<(Op, Vec<Message>), Op> {
        let (mut op, mut above) = (replica.op_head(), Vec::new());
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
            let prepare = held
                .or_else(|| self.losses.lost(key, identity?))
                .ok_or(op)?;
            (op, identity) = (
                Op(op.0 - 1),
                Some(prepare.header::<PrepareHeader>().parent()),
            );
            above.push(prepare.clone());
        }
        above.reverse();
        Ok((op, above))
    }

    fn rewind(&mut self, key: GroupKey, prefix: Op, lost: &[Message]) {
        let oracles = &mut self.oracles;
        oracles.acknowledged.rewind(key, prefix);
        oracles.exactly_once.rewind(key, prefix);
        oracles.messages.rewind(key, prefix);
        self.readiness.rewind(key, prefix);
        for message in lost {
            self.history.lost(message.header());
        }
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

    /// Judges where a replica of a partition stands; `before` is `None` if it has just opened.
    pub(super) fn judge_position(
        &mut self,
        node: u8,
        group: GroupId,
        before: Option<StatusView>,
    ) -> Result<(), Violation> {
        let is_partition = self.options.machine == MachineKind::Planes && !group.is_metadata();
        let machine = self.nodes[usize::from(node)].machine.as_deref();
        let Some(machine) = machine.filter(|_| is_partition) else {
            return Ok(());
        };
        let (Some(key), Some(replica)) = (self.key_on(node, group), machine.replica(group)) else {
            return Ok(());
        };
        let state = || State::of(machine, group);
        if self.nodes.len() == 1 {
            let Some(state) = before.is_none().then(state).flatten() else {
                return Ok(());
            };
            let is_synced = machine.durability(group, Operation::SendMessages) == Durability::Disk;
            let end = (state.generation, state.next_offset);
            return self.oracles.messages.lone_start(key, end, is_synced);
        }
        let (op, identity) = (replica.commit_min(), replica.applied_identity());
        let wrong = |text| Err(Violation::new(positions::NAME, group, text));
        if let Some(from) = before.map(|it| it.commit_min).filter(|from| op < *from) {
            return wrong(format!("n{node} goes back from op {from} to {op}"));
        }
        if is_memory_only(machine, group) {
            let (kept, head) = (self.losses.kept(node, key), replica.op_head());
            if before.is_none() && head < kept {
                return wrong(format!(
                    "n{node} opens at op {head}; it had applied op {kept}"
                ));
            }
            if self.is_canonical(key, op, identity) {
                let last = self.oracles.committed.canon(key).map(|it| it.last());
                let has_caught_up = replica.unready().is_none() && Some(head) >= last;
                self.losses.applied(node, key, op, has_caught_up);
            }
        }
        let has_moved = before.is_none_or(|it| it.commit_min != op);
        let is_installing = replica.transfer_stage() == TransferStage::Installing;
        match identity
            .filter(|_| has_moved && !is_installing)
            .and_then(|it| Some((it, state()?)))
        {
            Some((identity, state)) => self.positions.stands(node, (key, op, identity), state),
            None => Ok(()),
        }
    }
}
