//! O3, O4 and O10: what leaves a node is kept by its disk, and a quorum has what commits.
//!
//! View messages and acknowledgements leave only when the durable superblock has the view; an
//! acknowledgement only while the prepare is stored as its policy asks; at the first commit of an
//! op a replication quorum has it. After a restart a replica still has, or knows to be
//! damaged, what it acknowledged under a durable policy. All of it is judged from logs in
//! memory and from durable bytes, never from what a node says of itself.

mod recorded;

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{DiskPath, SuperblockCopy};
use biplane_vsr::{Durability, Replica};
use biplane_wire::{
    Checksum, Command, CommitHeader, DoViewChangeHeader, GroupId, Message, Op, PrepareHeader,
    PrepareOkHeader, StartViewChangeHeader, StartViewHeader, View,
};

use self::recorded::Announced;
pub(crate) use self::recorded::OpenRecord;
use super::committed::describe;
use super::conversion::ConvertedLog;
use super::durable::DurableReader;
use super::files::Promise;
use super::{GroupKey, Look, Violation, replication_quorum};
use crate::disk::{SECTOR, VirtualDisk};
use crate::machine::GroupFacts;

/// What nodes promised.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    reader: DurableReader,
    /// Durable acknowledgements by node and group.
    given: BTreeMap<(u8, GroupKey), BTreeMap<Op, Checksum>>,
    /// The nodes that acknowledged a prepare and no longer have it, by group, op and identity: a
    /// crash took it from memory, or its record was corrupted.
    from_memory: BTreeMap<(GroupKey, Op, Checksum), BTreeSet<u8>>,
    /// The corrupted records, by node, group, op and identity.
    went_bad: BTreeSet<(u8, GroupKey, Op, Checksum)>,
    /// The identity a primary prepared, by group, view and op.
    prepared: BTreeMap<(GroupKey, View, Op), (u8, Checksum)>,
    /// The prepares that votes have named, by group, op and the view that prepared them. A primary
    /// that was cut off has never sent its own.
    voted: BTreeSet<(GroupKey, Op, View, Checksum)>,
    /// The highest view in a node's view messages and acknowledgements, by node and group.
    said: BTreeMap<(u8, GroupKey), View>,
    /// Views seen by node and group: view, then log view.
    views: BTreeMap<(u8, GroupKey), (View, View)>,
    /// What the first announcement of a view named above its commit point, by group and view.
    announced: BTreeMap<(GroupKey, View), Vec<Announced>>,
    /// The latest view of each group that was announced, and the head that it started with.
    started: BTreeMap<GroupKey, (View, Op)>,
    /// Views compared with disks.
    pub views_checked: u64,
    /// Recorded log views compared with what they stand for.
    pub log_views_checked: u64,
    /// Commits at which the replicas that have the op were counted.
    pub quorums_checked: u64,
    /// Acknowledgements compared with logs.
    pub acks_checked: u64,
    /// Acknowledgements looked for after a restart.
    pub restarts_checked: u64,
}

fn identity_at(replica: &Replica, op: Op) -> Option<Checksum> {
    Some(replica.log().header(op)?.frame.checksum())
}

impl Promises {
    /// A frame leaves a node.
    ///
    /// # Errors
    ///
    /// The promise in it that the node cannot keep.
    pub(crate) fn send(&mut self, look: Look<'_>, message: &Message) -> Result<(), Violation> {
        let view = message.generic().frame.view();
        match message.command() {
            Command::PrepareOk => {
                let header: &PrepareOkHeader = message.header();
                self.view(look, header.group(), view, true, "PrepareOk")?;
                self.acknowledge(look, header)
            }
            Command::StartViewChange => {
                let header: &StartViewChangeHeader = message.header();
                self.view(look, header.group(), view, false, "StartViewChange")
            }
            Command::DoViewChange => {
                let header: &DoViewChangeHeader = message.header();
                self.note_vote(look, message);
                self.view(look, header.group(), view, false, "DoViewChange")
            }
            Command::StartView => {
                let header: &StartViewHeader = message.header();
                self.view(look, header.group(), view, true, "StartView")?;
                self.announce(look, message);
                self.log_view(look, header.group())
            }
            Command::Commit => {
                let header: &CommitHeader = message.header();
                self.view(look, header.group(), view, true, "Commit")
            }
            Command::Prepare => self.prepare(look, message.header()),
            _ => Ok(()),
        }
    }

    fn view(
        &mut self,
        look: Look<'_>,
        group: GroupId,
        view: View,
        normal: bool,
        what: &str,
    ) -> Result<(), Violation> {
        let Some(facts) = look.facts(group) else {
            return Ok(());
        };
        let durable = self.reader.views(look.node, look.disk, &facts.superblock);
        self.views_checked += 1;
        let said = self
            .said
            .entry((look.node, GroupKey::of(group, &facts)))
            .or_default();
        *said = (*said).max(view);
        if durable.view < view || normal && durable.log_view < view {
            let node = look.node;
            let text = format!("n{node} sends {what} of view {view}; its disk has {durable:?}");
            return Err(Violation::new("O3 durable view before vote", group, text));
        }
        Ok(())
    }

    /// A primary prepares one identity per view and op.
    fn prepare(&mut self, look: Look<'_>, header: &PrepareHeader) -> Result<(), Violation> {
        let Some((replica, facts)) = look.open(header.group()) else {
            return Ok(());
        };
        if !replica.is_primary() || replica.view() != header.frame.view() {
            return Ok(());
        }
        let place = (
            GroupKey::of(header.group(), &facts),
            header.frame.view(),
            header.op(),
        );
        let identity = header.frame.checksum();
        let known = self
            .prepared
            .entry(place)
            .or_insert((look.node, identity))
            .1;
        if known != identity {
            let text = format!(
                "n{} prepares {} and there was {:016x} in this view before",
                look.node,
                describe(header),
                known.0
            );
            return Err(Violation::new(
                "O3 one primary per view",
                header.group(),
                text,
            ));
        }
        Ok(())
    }

    /// An acknowledgement leaves: the prepare is stored as its policy asks.
    fn acknowledge(&mut self, look: Look<'_>, header: &PrepareOkHeader) -> Result<(), Violation> {
        let group = header.group();
        // One job of a shard may acknowledge, and then close a partition that was deleted.
        let Some((machine, (_, facts))) = look.machine.zip(look.open(group)) else {
            return Ok(());
        };
        self.acks_checked += 1;
        let entry = (header.op(), header.prepare_checksum());
        let policy = machine.durability(group, header.operation());
        if !self.holds(look, group, entry, policy) {
            let text = format!(
                "n{} acknowledges op {} ({:016x}) without holding it ({policy:?})",
                look.node, entry.0, entry.1.0
            );
            return Err(Violation::new("O10 acknowledgement is held", group, text));
        }
        if policy == Durability::Disk {
            let given = self
                .given
                .entry((look.node, GroupKey::of(group, &facts)))
                .or_default();
            given.insert(entry.0, entry.1);
        } else {
            let place = (GroupKey::of(group, &facts), entry.0, entry.1);
            self.from_memory.entry(place).or_default().insert(look.node);
        }
        Ok(())
    }

    /// Whether a node has a prepare in memory or in durable bytes, by inspection.
    pub(crate) fn holds(
        &mut self,
        look: Look<'_>,
        group: GroupId,
        entry: (Op, Checksum),
        policy: Durability,
    ) -> bool {
        let Some(replica) = look.replica(group) else {
            return false;
        };
        if replica.commit_min() >= entry.0 {
            return true;
        }
        match policy {
            Durability::Memory => identity_at(replica, entry.0) == Some(entry.1),
            Durability::Disk => self.holds_durably(look, group, entry),
        }
    }

    fn holds_durably(&mut self, look: Look<'_>, group: GroupId, entry: (Op, Checksum)) -> bool {
        let Some((log, overhead)) = look.facts(group).and_then(|facts| facts.prepare_log) else {
            return false;
        };
        self.reader
            .holds(look.node, look.disk, &log, overhead, entry)
    }

    /// The first commit of an op: count who holds it. `log` is where nodes that are down keep
    /// the group.
    ///
    /// # Errors
    ///
    /// Fewer than a replication quorum.
    pub(crate) fn first_commit(
        &mut self,
        looks: &[Look<'_>],
        facts: &GroupFacts,
        header: &PrepareHeader,
        policy: Durability,
    ) -> Result<(), Violation> {
        self.quorums_checked += 1;
        let group = header.group();
        let entry = (header.op(), header.frame.checksum());
        let place = (GroupKey::of(group, facts), entry.0, entry.1);
        let mut holders = self.from_memory.remove(&place).unwrap_or_default();
        for &look in looks {
            // A node that is down, or has not opened the group yet, has what its disk has.
            let runs = look.replica(group);
            let asleep = runs.is_none() && policy == Durability::Disk;
            let held = match (&facts.prepare_log, asleep) {
                (Some((log, overhead)), true) => self
                    .reader
                    .holds(look.node, look.disk, log, *overhead, entry),
                _ => self.holds(look, group, entry, policy),
            };
            if held {
                holders.insert(look.node);
            }
        }
        let needed = replication_quorum(looks.len() as u8);
        if holders.len() < needed {
            let text = format!(
                "{} committed while only {holders:?} hold it ({policy:?}), {needed} are needed",
                describe(header)
            );
            return Err(Violation::new("O4 quorum holds at commit", group, text));
        }
        Ok(())
    }

    /// After each step: views never fall.
    ///
    /// # Errors
    ///
    /// A view that fell, also over a restart.
    pub(crate) fn step(&mut self, look: Look<'_>, group: GroupId) -> Result<(), Violation> {
        let Some((replica, facts)) = look.open(group) else {
            return Ok(());
        };
        let status = replica.status();
        let now = (status.view, status.log_view);
        let place = (look.node, GroupKey::of(group, &facts));
        let known = self.views.entry(place).or_insert(now);
        if now.0 < known.0 || now.1 < known.1 {
            let text = format!("n{} goes from {known:?} back to {now:?}", look.node);
            return Err(Violation::new("O10 views rise", group, text));
        }
        let is_adopted = now.1 > known.1;
        *known = now;
        if is_adopted {
            // A quorum chose the log of the new view, so the promises of the ops that it dropped
            // are void.
            self.keep_held(place, replica);
        }
        self.log_view(look, group)
    }

    /// Forgets durable acknowledgements of what a replica does not hold any more.
    fn keep_held(&mut self, place: (u8, GroupKey), replica: &Replica) {
        if let Some(given) = self.given.get_mut(&place) {
            given.retain(|&op, &mut identity| {
                let held = identity_at(replica, op);
                // What was applied is what the cluster committed, and that may be another
                // prepare than the one that was acknowledged in a view before.
                let is_applied = replica.commit_min() >= op;
                is_applied && held.is_none_or(|held| held == identity)
                    || held == Some(identity) && replica.log().is_durable(op)
            });
        }
    }

    /// What a node acknowledged durably for `op` and is held to.
    #[must_use]
    pub(crate) fn given(&self, node: u8, key: GroupKey, op: Op) -> Option<Checksum> {
        self.given.get(&(node, key))?.get(&op).copied()
    }

    /// Whether a later view than the one in which `identity` was prepared started without it: its
    /// primary prepared another op of that number, or it is the latest view and started below that
    /// number. So the op was never committed, and a replica that learns of that view from a vote
    /// may drop the op before it follows.
    #[must_use]
    pub(crate) fn is_superseded(&self, key: GroupKey, op: Op, identity: Checksum) -> bool {
        let of_group = self
            .prepared
            .range((key, View(0), Op::ZERO)..=(key, View(u32::MAX), Op(u64::MAX)));
        let mut prepared_in = None;
        for ((_, view, _), (_, prepared)) in of_group.filter(|((_, _, number), _)| *number == op) {
            if *prepared == identity {
                prepared_in = Some(*view);
            } else if prepared_in.is_some() {
                return true;
            }
        }
        let Some(earlier) = prepared_in else {
            return false;
        };
        let last = (key, op, View(u32::MAX), Checksum(u128::MAX));
        let mut voted = self.voted.range((key, op, earlier, Checksum(0))..=last);
        let started = self.started.get(&key);
        voted.any(|(.., view, other)| *view > earlier && *other != identity)
            || started.is_some_and(|(latest, head)| earlier < *latest && *head < op)
    }

    /// What a node promised of each of its groups, above what it has applied.
    #[must_use]
    pub(crate) fn of_node(&self, look: Look<'_>) -> Vec<Promise> {
        let promises = look.open_groups().map(|(key, replica, facts)| {
            let place = (look.node, key);
            let above = replica.commit_min().next();
            let given = self.given.get(&place).into_iter();
            let given = given.flat_map(|given| given.range(above..));
            Promise {
                key,
                superblock: facts.superblock,
                view: self.said.get(&place).copied().unwrap_or_default(),
                log: facts.prepare_log,
                given: given.map(|(op, identity)| (*op, *identity)).collect(),
            }
        });
        promises.collect()
    }

    /// A node is about to crash. Acknowledgements of ops that it has rightly dropped no longer bind
    /// it.
    ///
    /// # Errors
    ///
    /// A log view on the disk whose log the node would lack after a restart.
    pub(crate) fn crash(&mut self, look: Look<'_>) -> Result<(), Violation> {
        let mut judged = Ok(());
        for (key, replica, facts) in look.open_groups() {
            let place = (look.node, key);
            self.keep_held(place, replica);
            judged = judged.and_then(|()| self.log_view(look, key.group));
            // Only what is durable binds the node after a restart.
            let durable = self.reader.views(look.node, look.disk, &facts.superblock);
            // A replica that has missed a conversion, and has had no op since, claims no log view.
            let is_empty = ConvertedLog::read(look.disk, &facts).is_some()
                && replica.is_partial()
                && replica.commit_min() == Op::ZERO
                && (replica.log().first()).is_none_or(|op| !replica.log().is_durable(op));
            let log_view = if is_empty { View(0) } else { durable.log_view };
            self.views.insert(place, (durable.view, log_view));
            // The reader sees through damage, and the node cannot. It restarts amnesic instead.
            if has_damaged_superblock(look.disk, &facts.superblock) {
                self.views.remove(&place);
            }
        }
        judged
    }

    /// A node has quarantined the files of a group: the group starts over there as after a crash,
    /// and without a log of its own.
    pub(crate) fn set_aside(&mut self, look: Look<'_>, group: GroupId) {
        let Some(facts) = look.facts(group) else {
            return;
        };
        let durable = self.reader.views(look.node, look.disk, &facts.superblock);
        let place = (look.node, GroupKey::of(group, &facts));
        // A node whose superblock was corrupted is no longer bound by its views, and is amnesic.
        if let Some(views) = self.views.get_mut(&place) {
            *views = (durable.view, View(0));
        }
    }

    /// A node came back: it has, or knows that it may lack, each op it acknowledged.
    ///
    /// # Errors
    ///
    /// An op it forgot.
    pub(crate) fn restart(&mut self, look: Look<'_>, group: GroupId) -> Result<(), Violation> {
        let Some((replica, facts)) = look.open(group) else {
            return Ok(());
        };
        let Some(given) = self.given.get(&(look.node, GroupKey::of(group, &facts))) else {
            return Ok(());
        };
        // The replica knows that an op at or below its commit point is missing: it never nacks that
        // op, and repairs it.
        let above = replica.commit_max().next();
        for (&op, &identity) in given.range(above..) {
            self.restarts_checked += 1;
            let held = identity_at(replica, op);
            // The replica does not nack an op that it cannot confirm yet.
            if held != Some(identity) && !replica.log().is_unsure(op) {
                let text = format!(
                    "n{} acknowledged op {op} as {:016x} and came back with {held:?}",
                    look.node, identity.0
                );
                return Err(Violation::new(
                    "O10 acknowledged kept at restart",
                    group,
                    text,
                ));
            }
        }
        Ok(())
    }

    /// A node applied the deletion of a group: its promises in it mean nothing any more, and an
    /// op that commits elsewhere by one of them was stored when the promise was given.
    pub(crate) fn deleted(&mut self, node: u8, key: GroupKey) {
        self.release(node, key);
        self.views.remove(&(node, key));
        self.said.remove(&(node, key));
        self.announced.retain(|(of, _), _| *of != key);
    }

    fn release(&mut self, node: u8, key: GroupKey) {
        for (op, identity) in self.given.remove(&(node, key)).unwrap_or_default() {
            let place = (key, op, identity);
            self.from_memory.entry(place).or_default().insert(node);
        }
    }

    /// A node lost its disk on purpose.
    pub(crate) fn wipe(&mut self, node: u8) {
        self.reader.forget(node);
        // An op may yet commit by an acknowledgement that was true when it was given.
        let of_node = self.given.keys().filter(|(owner, _)| *owner == node);
        for (_, key) in of_node.copied().collect::<Vec<_>>() {
            self.release(node, key);
        }
        self.views.retain(|(owner, _), _| *owner != node);
        self.said.retain(|(owner, _), _| *owner != node);
        self.went_bad.retain(|(owner, ..)| *owner != node);
    }
}

/// Whether a fault has corrupted a copy of the superblock in `folder`, and it is still in place.
fn has_damaged_superblock(disk: &VirtualDisk, folder: &DiskPath) -> bool {
    let copies = [SuperblockCopy::A, SuperblockCopy::B];
    let mut paths = copies.iter().flat_map(|copy| folder.join(copy.name()));
    paths.any(|path| disk.has_damage(&path, &(0..SECTOR)) || disk.has_unreadable_file(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: GroupKey = GroupKey::METADATA;

    #[test]
    fn a_later_view_supersedes_what_it_replaces_and_nothing_else() {
        let mut promises = Promises::default();
        let (old, new) = (Checksum(1), Checksum(2));
        let mut prepare = |view, op, identity| {
            promises
                .prepared
                .insert((KEY, View(view), Op(op)), (0, identity));
        };
        prepare(1, 40, old);
        prepare(1, 41, Checksum(3));
        prepare(2, 40, new);
        assert!(promises.is_superseded(KEY, Op(40), old));
        assert!(!promises.is_superseded(KEY, Op(40), new), "it is the later");
        assert!(!promises.is_superseded(KEY, Op(41), Checksum(3)));
        assert!(!promises.is_superseded(KEY, Op(40), Checksum(9)), "unknown");
        let other = GroupKey {
            incarnation: 1,
            ..KEY
        };
        assert!(!promises.is_superseded(other, Op(40), old));

        promises.voted.insert((KEY, Op(40), View(1), old));
        assert!(!promises.is_superseded(KEY, Op(40), new), "an earlier view");
        promises.voted.insert((KEY, Op(41), View(2), Checksum(4)));
        assert!(promises.is_superseded(KEY, Op(41), Checksum(3)));
    }
}
