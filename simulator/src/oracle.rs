//! The oracles: claims about the whole cluster, checked while it runs.
//!
//! Oracles send no requests. They inspect the logs in memory, the durable bytes of the disks, and
//! the frames that leave a node. They draw nothing and change nothing. Each counts its comparisons,
//! so that an oracle that checked nothing can be told from one that is satisfied.

pub(crate) mod acknowledged;
pub(crate) mod bounds;
pub(crate) mod committed;
pub(crate) mod convergence;
pub(crate) mod conversion;
pub(crate) mod cursors;
pub(crate) mod durable;
pub(crate) mod exactly_once;
pub(crate) mod faithful;
pub(crate) mod fencing;
pub(crate) mod files;
pub(crate) mod grants;
pub(crate) mod isolation;
pub(crate) mod losses;
pub(crate) mod messages;
pub(crate) mod node;
pub(crate) mod order;
pub(crate) mod positions;
pub(crate) mod promises;
pub(crate) mod removals;
pub(crate) mod sends;
pub(crate) mod truncation;
pub(crate) mod v12;
pub(crate) mod work;

use std::collections::BTreeMap;
use std::fmt;

use biplane_vsr::Replica;
use biplane_wire::GroupId;

use self::acknowledged::Acknowledged;
use self::bounds::Bounds;
use self::committed::Committed;
use self::conversion::Conversions;
use self::exactly_once::ExactlyOnce;
use self::faithful::Faithful;
use self::fencing::Fencing;
use self::files::Files;
use self::isolation::Isolation;
use self::messages::Messages;
use self::promises::Promises;
use self::truncation::Truncation;
use crate::disk::VirtualDisk;
use crate::machine::{GroupFacts, Machine};

/// A claim that did not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which claim.
    pub oracle: &'static str,
    /// In which group.
    pub group: Option<GroupId>,
    /// What was seen.
    pub text: String,
}

impl Violation {
    /// A violation in a group.
    #[must_use]
    pub fn new(oracle: &'static str, group: GroupId, text: String) -> Self {
        Self {
            oracle,
            group: Some(group),
            text,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.oracle)?;
        if let Some(group) = self.group {
            write!(f, "group {}: ", show_group(group))?;
        }
        f.write_str(&self.text)
    }
}

/// A group as people read it.
#[must_use]
pub(crate) fn show_group(group: GroupId) -> String {
    match group.unpack() {
        Some(key) => format!("{}/{}/{}", key.stream, key.topic, key.partition),
        None if group.is_metadata() => "metadata".into(),
        None => format!("{:#x}", group.0),
    }
}

/// A group and which incarnation of its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupKey {
    /// The id.
    pub group: GroupId,
    /// The incarnation.
    pub incarnation: u64,
}

impl GroupKey {
    pub(crate) const METADATA: Self = Self {
        group: GroupId::METADATA,
        incarnation: 0,
    };

    pub(crate) fn of(group: GroupId, facts: &GroupFacts) -> Self {
        let incarnation = facts.incarnation;
        Self { group, incarnation }
    }

    /// The log of a group on a node. A lone replica numbers the ops of a partition anew at each
    /// start: its segments carry none.
    #[must_use]
    pub(crate) fn of_log(group: GroupId, incarnation: u64, replicas: usize, boot: u32) -> Self {
        let anew = replicas == 1 && !group.is_metadata();
        let incarnation = if anew {
            incarnation << 20 | u64::from(boot)
        } else {
            incarnation
        };
        Self { group, incarnation }
    }
}

/// A node as oracles see it: what runs, if it runs, and what is on its disk.
#[derive(Clone, Copy)]
pub(crate) struct Look<'a> {
    /// Its number.
    pub node: u8,
    /// How often it was started.
    pub boot: u32,
    /// What runs.
    pub machine: Option<&'a dyn Machine>,
    /// Its disk.
    pub disk: &'a VirtualDisk,
}

impl<'a> Look<'a> {
    fn replica(self, group: GroupId) -> Option<&'a Replica> {
        self.machine?.replica(group)
    }

    fn facts(self, group: GroupId) -> Option<GroupFacts> {
        self.machine?.facts(group)
    }

    /// A group that is open here.
    fn open(self, group: GroupId) -> Option<(&'a Replica, GroupFacts)> {
        self.replica(group).zip(self.facts(group))
    }

    fn groups(self) -> impl Iterator<Item = (GroupKey, GroupFacts)> {
        let groups = self.machine.into_iter().flat_map(Machine::groups);
        groups.filter_map(move |group| self.facts(group).map(|it| (GroupKey::of(group, &it), it)))
    }

    fn open_groups(self) -> impl Iterator<Item = (GroupKey, &'a Replica, GroupFacts)> {
        self.groups()
            .filter_map(move |(key, facts)| Some((key, self.replica(key.group)?, facts)))
    }
}

/// All oracles of a run.
#[derive(Debug, Default)]
pub(crate) struct Oracles {
    /// One log for all.
    pub committed: Committed,
    /// Nothing acknowledged is lost.
    pub acknowledged: Acknowledged,
    /// Nothing is promised that the disk does not keep.
    pub promises: Promises,
    /// No request twice, and none before its time.
    pub exactly_once: ExactlyOnce,
    /// Offsets and what readers saw of them.
    pub messages: Messages,
    /// Sessions fence each other.
    pub fencing: Fencing,
    /// Nothing is dropped without proof.
    pub truncation: Truncation,
    /// What is repaired or transferred is the same.
    pub faithful: Faithful,
    /// Groups do not touch each other.
    pub isolation: Isolation,
    /// Nothing exceeds its limit.
    pub bounds: Bounds,
    /// A crash leaves what was promised.
    pub files: Files,
    /// O37.
    pub conversions: Conversions,
    /// Comparisons made at the end.
    pub converged: u64,
}

impl Oracles {
    /// How many comparisons each oracle made.
    #[must_use]
    pub(crate) fn comparisons(&self) -> BTreeMap<&'static str, u64> {
        BTreeMap::from([
            ("O1 committed prefix", self.committed.compared),
            ("O2 hash chain", self.committed.chained),
            ("O3 durable view before vote", self.promises.views_checked),
            ("O3 log view is held", self.promises.log_views_checked),
            ("O4 quorum holds at commit", self.promises.quorums_checked),
            ("O5 acknowledged kept", self.acknowledged.checked),
            ("O6 offsets", self.messages.assigned),
            ("O7 polls", self.messages.polled),
            ("O8 exactly once", self.exactly_once.checked),
            ("O9 session fencing", self.fencing.checked),
            ("O11 truncation", self.truncation.checked),
            ("O12 faithful repair", self.faithful.bodies),
            ("O12 faithful transfer", self.faithful.states),
            ("O13 isolation", self.isolation.checked),
            ("O15 bounds", self.bounds.checked),
            ("O16 files", self.files.checked),
            (
                "O10 acknowledged kept at restart",
                self.promises.restarts_checked,
            ),
            ("O10 acknowledgement is held", self.promises.acks_checked),
            ("O14 convergence", self.converged),
            ("O37 conversion", self.conversions.checked),
        ])
    }
}

/// Acknowledgements a group of `count` replicas needs (chapter 03 section 4); the oracle's own
/// copy, so that a core that counts wrongly does not judge itself.
#[must_use]
pub(crate) fn replication_quorum(count: u8) -> usize {
    match count {
        2 => 2,
        _ => usize::from(count.div_ceil(2).min(3)),
    }
}

/// The `DoViewChange` messages that a view change needs; also the oracle's own copy.
#[must_use]
pub(crate) fn view_change_quorum(count: u8) -> usize {
    match count {
        2 => 2,
        _ => usize::from(count) - replication_quorum(count) + 1,
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Checksum, Command, Message, Op, Operation, PrepareHeader, prepare};

    use super::*;

    /// A prepare of the metadata group.
    pub(super) fn entry(op: u64, parent: Checksum, timestamp: u64, body: &[u8]) -> Message {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.set_op(Op(op));
        header.set_parent(parent);
        header.set_timestamp(timestamp);
        header.set_group(GroupId::METADATA);
        header.set_operation(Operation::CreateStream);
        prepare::build_with_body(header, body)
    }

    pub(super) fn identity(message: &Message) -> Checksum {
        message.header::<PrepareHeader>().frame.checksum()
    }

    #[test]
    fn quorums_are_those_of_the_table_and_intersect() {
        let table = [
            (1, 1, 1),
            (2, 2, 2),
            (3, 2, 2),
            (4, 2, 3),
            (5, 3, 3),
            (6, 3, 4),
            (9, 3, 7),
        ];
        for (count, replication, view_change) in table {
            assert_eq!(replication_quorum(count), replication, "{count}");
            assert_eq!(view_change_quorum(count), view_change, "{count}");
            assert!(replication + view_change > usize::from(count));
        }
    }
}
