//! O29: a read of protocol 0.12 is answered in time, within its limits and its context, and with
//! statuses that neither strand the reader nor make it skip messages.

use biplane_wire::v12::{FetchEntry, code};
use biplane_wire::{ClientId, GroupId, Op, View};

use super::incarnation;
use crate::machine::{Machine, PollFrom, commit_min};
use crate::oracle::messages::{Messages, offsets, polled_body};
use crate::oracle::{GroupKey, Violation};
use crate::time::TICK;
use crate::v12::{Read, Reply, status};

pub(crate) const NAME: &str = "O29 reads";
/// Ticks that a healthy node may take for a read that is due.
const LATE_TICKS: u64 = 150;

/// A read that a node has not answered.
#[derive(Debug)]
pub(crate) struct Waiting {
    key: ClientId,
    read: Read,
    /// The node's metadata op on arrival, and the view of each target of which it was a backup.
    applied: Op,
    backups: Vec<Option<View>>,
    ticks: u64,
    late_ticks: u64,
}

fn view_as_backup(machine: &dyn Machine, group: GroupId) -> Option<View> {
    let replica = machine.replica(group)?;
    (machine.is_ready() && replica.is_normal() && !replica.leads()).then(|| replica.view())
}

fn owns(machine: &dyn Machine, group: GroupId, consumer: u32, key: ClientId) -> Option<bool> {
    let (topic, partition) = machine.metadata()?.streams().partition(group)?;
    let (_, member) = topic.groups().get(&consumer.into())?.member_of(key)?;
    Some(member.may_poll(partition.id))
}

impl Waiting {
    pub(crate) fn new(machine: &dyn Machine, key: ClientId, read: Read) -> Self {
        Self {
            key,
            applied: commit_min(machine, GroupId::METADATA),
            backups: read
                .targets
                .iter()
                .map(|it| view_as_backup(machine, it.group))
                .collect(),
            read,
            ticks: 0,
            late_ticks: 0,
        }
    }

    pub(crate) fn cancel(&mut self) {
        self.read.wait = 0;
    }

    /// A tick in which no fault keeps the node from answering.
    pub(crate) fn tick(
        &mut self,
        machine: &dyn Machine,
        messages: &Messages,
    ) -> Result<(), Violation> {
        let ready = self.read.targets.iter().map(|it| match it.from {
            PollFrom::Offset(offset)
                if !messages.is_gone(machine, it.group, offset)
                    && machine.purge_generation(it.group) == it.context.incarnation >> 40 =>
            {
                machine
                    .next_offset(it.group)
                    .unwrap_or(0)
                    .saturating_sub(offset)
            }
            _ => 0,
        });
        self.ticks += 1;
        self.late_ticks += u64::from(
            self.ticks * TICK > self.read.wait || ready.sum::<u64>() >= self.read.min_count.into(),
        );
        if self.late_ticks > LATE_TICKS {
            Err(self.violation(0, "is due and gets no reply"))
        } else {
            Ok(())
        }
    }

    fn violation(&self, target: usize, text: &str) -> Violation {
        Violation::new(
            NAME,
            self.read.targets[target].group,
            format!("a read {text}: {:?}", self.read),
        )
    }

    /// O7 and O23 judge the messages and the stored offsets.
    pub(crate) fn answered(
        &self,
        machine: &dyn Machine,
        reply: &Reply,
        messages: &Messages,
    ) -> Result<(), Violation> {
        let entries = reply
            .entries(&self.read)
            .ok_or_else(|| self.violation(0, "gets a reply that does not decode"))?;
        let count: u32 = entries.iter().map(|it| it.0.messages_count).sum();
        let bytes: usize = entries.iter().map(|it| it.1.len()).sum();
        if count > self.read.query.count || count > 1 && bytes > self.read.max_bytes as usize {
            return Err(self.violation(0, &format!("gets {count} messages in {bytes} bytes")));
        }
        let is_per_target = self.read.code == code::FETCH && reply.status == 0;
        for (index, (entry, records)) in entries.iter().enumerate() {
            let fault = self.fault_of_status(machine, index, entry.status, is_per_target);
            let fault = fault.or_else(|| {
                (entry.status == 0)
                    .then(|| self.fault_of_records(machine, index, entry, records, messages))?
            });
            if let Some(fault) = fault {
                return Err(self.violation(index, &format!("{fault}, in {entry:?}")));
            }
        }
        Ok(())
    }

    /// A node judges by the metadata that it has applied, so that must not have changed meanwhile.
    fn fault_of_status(
        &self,
        machine: &dyn Machine,
        index: usize,
        status: u32,
        is_per_target: bool,
    ) -> Option<&'static str> {
        let (target, query) = (self.read.targets[index], self.read.query);
        let state = machine
            .metadata()
            .filter(|_| commit_min(machine, GroupId::METADATA) == self.applied)?;
        let (_, partition) = state.streams().partition(target.group)?;
        let is_current = target.context.incarnation
            == incarnation(partition.created_revision, partition.purge_generation);
        let is_owner =
            !query.as_group || owns(machine, target.group, query.consumer, self.key) == Some(true);
        let is_backup = self.backups[index].is_some()
            && self.backups[index] == view_as_backup(machine, target.group);
        match status {
            0 if !is_current => Some("is served in another incarnation"),
            0 if !is_owner => Some("is served a partition of another member"),
            status::NOT_OWNED if is_owner && is_current => {
                Some("loses a partition that is still assigned")
            }
            status::HISTORY_UNAVAILABLE if is_current => {
                Some("is refused in the current incarnation")
            }
            status::NOT_ACCEPTED if is_per_target && is_current && is_backup => {
                Some("is kept at a backup")
            }
            _ => None,
        }
    }

    fn fault_of_records(
        &self,
        machine: &dyn Machine,
        index: usize,
        entry: &FetchEntry,
        records: &[u8],
        messages: &Messages,
    ) -> Option<&'static str> {
        let target = self.read.targets[index];
        let (purges, revision) = (
            target.context.incarnation >> 40,
            target.context.incarnation % (1 << 40),
        );
        let partition = messages.partition(GroupKey {
            group: target.group,
            incarnation: revision,
        });
        if entry.context.incarnation != target.context.incarnation
            || partition.is_some_and(|it| it.is_of_another_generation(purges, records))
        {
            return Some("is served from another incarnation");
        }
        let next = match (offsets(&polled_body(entry, records)), target.from) {
            (Some((first, _)), PollFrom::Offset(from))
                if first < from
                    || first > from && !messages.is_gone(machine, target.group, first - 1) =>
            {
                return Some("begins at another offset");
            }
            (Some((_, last)), _) => last + 1,
            (None, PollFrom::Offset(from)) => from,
            (None, _) => return None,
        };
        (self.read.code == code::FETCH && entry.next_offset != next)
            .then_some("is told a wrong next offset")
    }
}
