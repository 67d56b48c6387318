//! O22: the state of a partition is the result of its log up to the applied op.
//!
//! Replicas that stand at the same prepare have the same messages, consumer offsets and purge
//! generation, however they came there: by applying it, by a transfer, or by a start.

use std::collections::BTreeMap;

use biplane_partition_plane::ConsumerKey;
use biplane_wire::{Checksum, GroupId, Op};

use super::{GroupKey, Violation};
use crate::machine::Machine;

pub(crate) const NAME: &str = "O22 state follows the log";

/// What applying ops changes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) generation: u64,
    pub(crate) next_offset: u64,
    consumers: Vec<(ConsumerKey, u64)>,
}

impl State {
    pub(crate) fn of(machine: &dyn Machine, group: GroupId) -> Option<Self> {
        Some(Self {
            next_offset: machine.next_offset(group)?,
            generation: machine.purge_generation(group),
            consumers: machine.consumer_offsets(group),
        })
    }
}

/// The first state seen at each prepare, and where.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    states: BTreeMap<(GroupKey, Op, Checksum), (u8, State)>,
    pub(crate) checked: u64,
}

impl Positions {
    /// A replica stands at a prepare.
    pub(crate) fn stands(
        &mut self,
        node: u8,
        place: (GroupKey, Op, Checksum),
        state: State,
    ) -> Result<(), Violation> {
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
