//! Checks that a node's disk has the log of its recorded log view, and finds the acknowledged
//! records that faults may corrupt.

use std::ops::Range;

use biplane_journal::DiskPath;
use biplane_vsr::{Durability, Status};
use biplane_wire::{
    Checksum, DoViewChangeHeader, GroupId, Message, Op, Operation, StartViewHeader, Suffix, Typed,
    View,
};

use super::Promises;
use crate::oracle::{GroupKey, Look, Violation};

/// An acknowledged record, which may be the only proof of its op, and its place in the log file.
#[derive(Clone, Debug)]
pub(crate) struct OpenRecord {
    /// Its group.
    pub key: GroupKey,
    /// Its op.
    pub op: Op,
    /// Its identity.
    pub identity: Checksum,
    /// The log file.
    pub path: DiskPath,
    /// Its bytes there.
    pub bytes: Range<usize>,
}

/// An op that a view starts with and that is not known to be committed: its number, identity
/// and operation.
pub(super) type Announced = (Op, Checksum, Operation);

impl Promises {
    /// Remembers what a view started with.
    pub(super) fn announce(&mut self, look: Look<'_>, message: &Message) {
        let Ok(frame) = Typed::<StartViewHeader>::decode(message.clone()) else {
            return;
        };
        let header = frame.header();
        let facts = look.facts(header.group());
        let (Some(facts), Ok(suffix)) = (facts, Suffix::of_start_view(&frame)) else {
            return;
        };
        let place = (GroupKey::of(header.group(), &facts), header.frame.view());
        let start = (header.frame.view(), header.op());
        let latest = self.started.entry(place.0).or_insert(start);
        if latest.0 < start.0 {
            *latest = start;
        }
        self.announced.entry(place).or_insert_with(|| {
            let named = suffix.iter().filter_map(|entry| entry.header);
            let open = named.filter(|named| named.op() > header.commit());
            open.map(|named| (named.op(), named.frame.checksum(), named.operation()))
                .collect()
        });
    }

    /// Records the prepares that a `DoViewChange` names.
    pub(super) fn note_vote(&mut self, look: Look<'_>, message: &Message) {
        let Ok(frame) = Typed::<DoViewChangeHeader>::decode(message.clone()) else {
            return;
        };
        let group = frame.header().group();
        let (Some(facts), Ok(suffix)) = (look.facts(group), Suffix::of_do_view_change(&frame))
        else {
            return;
        };
        let key = GroupKey::of(group, &facts);
        let named = suffix.iter().filter_map(|entry| entry.header);
        self.voted
            .extend(named.map(|it| (key, it.op(), it.frame.view(), it.frame.checksum())));
    }

    /// The lowest op of an announced log at which a later view, below `elected`, started with
    /// another. From there on nothing of that log was committed, and the primary-elect of `elected`
    /// may cut it to free capacity for what it fetches, whether or not its view starts.
    fn first_replaced(&self, place: (GroupKey, View), elected: View) -> Option<Op> {
        let own = self.announced.get(&place)?;
        let later = self.announced.range(place..(place.0, elected));
        later
            .flat_map(|(_, named)| named)
            .filter(|(op, identity, _)| own.iter().any(|it| it.0 == *op && it.1 != *identity))
            .map(|(op, ..)| *op)
            .min()
    }

    /// Checks a recorded log view. It states that the replica worked in that view, and that it has
    /// the uncommitted ops with which the view started. A restart relies on that.
    ///
    /// # Errors
    ///
    /// A record of a view that is still being formed, or of a log that is not on the disk.
    pub(super) fn log_view(&mut self, look: Look<'_>, group: GroupId) -> Result<(), Violation> {
        const ORACLE: &str = "O3 log view is held";
        let Some((machine, (replica, facts))) = look.machine.zip(look.open(group)) else {
            return Ok(());
        };
        let durable = self.reader.views(look.node, look.disk, &facts.superblock);
        let node = look.node;
        if replica.status().status == Status::ViewChange && durable.log_view >= replica.view() {
            let view = replica.view();
            let text = format!("n{node} has not started view {view}; its disk has {durable:?}");
            return Err(Violation::new(ORACLE, group, text));
        }
        // The primary of a view is still writing while it announces the view, and the first view
        // starts with an empty log.
        let count = replica.config().replica_count;
        let has_led = durable.log_view.primary(count).0 == node;
        if has_led || durable.log_view <= facts.first_view {
            return Ok(());
        }
        if replica.status().log_view != durable.log_view {
            // The replica is already adopting a later log, and may have dropped the ops of this
            // one.
            return Ok(());
        }
        let place = (GroupKey::of(group, &facts), durable.log_view);
        let open = self.announced.get(&place).cloned().unwrap_or_default();
        let mut since = (durable.log_view.0 + 1..=replica.view().0).map(View);
        let elected = since.rfind(|view| view.primary(count).0 == node);
        let replaced = elected.and_then(|view| self.first_replaced(place, view));
        for (op, identity, operation) in open {
            // The replica knows that a corrupted record is missing, and never nacks it. The disk
            // shows the damage until the repaired record is written.
            let bad = (node, place.0, op, identity);
            let is_bad = replica.log().is_damaged(op)
                || self.went_bad.contains(&bad) && !replica.log().is_durable(op);
            let is_owed = op > replica.commit_max()
                && !is_bad
                && replaced.is_none_or(|first| op < first)
                && machine.durability(group, operation) == Durability::Disk;
            if !is_owed {
                continue;
            }
            self.log_views_checked += 1;
            if !self.holds_durably(look, group, (op, identity)) {
                let text = format!(
                    "n{node} recorded {durable:?}; that log has op {op} ({:016x}), its disk not",
                    identity.0
                );
                return Err(Violation::new(ORACLE, group, text));
            }
        }
        Ok(())
    }

    /// The records that a node has acknowledged durably and may not know to be committed, of the
    /// ops for which `owns` holds.
    #[must_use]
    pub(crate) fn open_records(
        &mut self,
        look: Look<'_>,
        owns: impl Fn(GroupId, Op) -> bool,
    ) -> Vec<OpenRecord> {
        let mut found = Vec::new();
        for (key, replica, facts) in look.open_groups() {
            let Some((path, overhead)) = &facts.prepare_log else {
                continue;
            };
            let Some(given) = self.given.get(&(look.node, key)) else {
                continue;
            };
            for (&op, &identity) in given.range(replica.commit_max().next()..) {
                let place =
                    self.reader
                        .place(look.node, look.disk, path, *overhead, (op, identity));
                if let Some(bytes) = place.filter(|_| owns(key.group, op)) {
                    let path = path.clone();
                    found.push(OpenRecord {
                        key,
                        op,
                        identity,
                        path,
                        bytes,
                    });
                }
            }
        }
        found
    }

    /// All records in the logs of a node, of the ops for which `owns` holds.
    pub(crate) fn inner_records(
        &mut self,
        look: Look<'_>,
        owns: impl Fn(GroupId, Op) -> bool,
    ) -> Vec<OpenRecord> {
        let mut found = Vec::new();
        for (key, facts) in look.groups() {
            let Some((path, overhead)) = &facts.prepare_log else {
                continue;
            };
            let records = self.reader.records(look.node, look.disk, path, *overhead);
            let inner = records.into_iter().filter(|(op, ..)| owns(key.group, *op));
            found.extend(inner.map(|(op, identity, bytes)| OpenRecord {
                key,
                op,
                identity,
                path: path.clone(),
                bytes,
            }));
        }
        found
    }

    /// Whether any record is corrupted.
    pub(crate) fn has_bad_records(&self) -> bool {
        !self.went_bad.is_empty()
    }

    /// Whether a record of the same op is corrupted on another node.
    pub(crate) fn went_bad_elsewhere(&self, node: u8, record: &OpenRecord) -> bool {
        let is_same = |key, op| (key, op) == (record.key, record.op);
        let mut bad = self.went_bad.iter();
        bad.any(|(other, key, op, _)| *other != node && is_same(*key, *op))
    }

    /// Notes that a record is corrupted. It was stored when it was acknowledged, so that
    /// acknowledgement still counts for a commit.
    pub(crate) fn damaged(&mut self, node: u8, record: &OpenRecord) {
        let place = (record.key, record.op, record.identity);
        self.from_memory.entry(place).or_default().insert(node);
        let bad = (node, record.key, record.op, record.identity);
        self.went_bad.insert(bad);
    }
}
