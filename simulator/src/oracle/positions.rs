//! O22: the state of a partition is the result of its log up to the applied op.
//!
//! Replicas that stand at the same prepare have the same messages and consumer offsets, however
//! they came there: by applying it, by a transfer, or by a start. A replica with a prepare log may
//! start below the op that its files have, and is compared once it has replayed its log.
//! So is a replica that has installed exactly the state that such a one had on its way.

use std::collections::{BTreeMap, BTreeSet};

use biplane_partition_plane::ConsumerKey;
use biplane_wire::{Checksum, GroupId, Op};

use super::{GroupKey, Violation};
use crate::machine::Machine;

pub(crate) const NAME: &str = "O22 state follows the log";

/// What applying ops changes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct State {
    next_offset: u64,
    consumers: Vec<(ConsumerKey, u64)>,
}

impl State {
    pub(crate) fn of(machine: &dyn Machine, group: GroupId) -> Option<Self> {
        if machine.lacks_consumer_offset(group) {
            return None;
        }
        Some(Self {
            next_offset: machine.next_offset(group)?,
            consumers: machine.consumer_offsets(group),
        })
    }
}

/// The first state seen at each prepare, and where.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    states: BTreeMap<(GroupKey, Op, Checksum), (u8, State)>,
    /// By replica with a prepare log: the last op that was committed when it opened.
    replays: BTreeMap<(u8, GroupKey), Op>,
    /// What those replicas had at a prepare of their replay, with the end of that replay.
    ahead: BTreeMap<(GroupKey, Op, Checksum), Vec<(State, Op)>>,
    /// The groups that [`Self::forget`] was told of.
    forgetful: BTreeSet<GroupKey>,
    pub(crate) checked: u64,
}

impl Positions {
    /// A replica with a prepare log opens, whose files may have the ops up to `last`.
    pub(crate) fn replays(&mut self, node: u8, key: GroupKey, last: Op) {
        self.replays.insert((node, key), last);
    }

    /// A group goes on without a consumer offset that its log has stored.
    pub(crate) fn forget(&mut self, key: GroupKey) {
        self.states.retain(|place, _| place.0 != key);
        self.forgetful.insert(key);
    }

    pub(crate) fn has_forgotten(&self, key: GroupKey) -> bool {
        self.forgetful.contains(&key)
    }

    /// Compares a replica's state at a prepare with the first state that was seen there.
    pub(crate) fn stands(
        &mut self,
        node: u8,
        place: (GroupKey, Op, Checksum),
        state: State,
    ) -> Result<(), Violation> {
        let replay = self.replays.get(&(node, place.0));
        if let Some(&last) = replay.filter(|last| place.1 < **last) {
            self.ahead.entry(place).or_default().push((state, last));
            return Ok(());
        }
        let is_known = self
            .states
            .get(&place)
            .is_some_and(|(_, known)| *known == state);
        let mut ahead = self.ahead.get(&place).into_iter().flatten();
        if let Some(&(_, last)) = ahead.find(|(offered, _)| !is_known && *offered == state) {
            self.replays(node, place.0, last);
            return Ok(());
        }
        let Some((first, known)) = self.states.get(&place) else {
            self.states.insert(place, (node, state));
            return Ok(());
        };
        self.checked += 1;
        if *known != state {
            let op = place.1;
            let text = format!("at op {op} n{node} has {state:?}, and n{first} had {known:?}");
            return Err(Violation::new(NAME, place.0.group, text));
        }
        Ok(())
    }
}
