//! Connects segment repair and the scrub to the rest of a group, so that they leave the files alone
//! while a purge or a state transfer uses them. The same code reads the local segments whose
//! digests an incoming state transfer needs.

use std::cmp::Ordering;

use biplane_journal::DiskCompletion;
use biplane_state_transfer::artifact_kind;
use biplane_vsr::{self as vsr, Unready};
use biplane_wire::{
    Manifest, ManifestEntry, ReplicaFrame, ReplicaId, StateTransferTargetHeader, Typed,
};

use super::Group;
use crate::format::range_request;
use crate::healing::{Healing, Scrubbed, Standing, Turn};
use crate::node::context::{Context, while_busy};
use crate::transfer::pull::Pull;

impl Group {
    /// Describes what the group's other state machines are doing, for segment repair.
    fn standing(&self) -> Standing {
        let (part, purge) = (&self.part, &self.purge);
        Standing {
            lineage: range_request::lineage(part.spec.created_revision, purge.applied()),
            is_locked: self.is_moving_files(),
            is_foreign: part.replica.is_detached() || purge.is_wanted(),
            is_pulling: self.transfer.puller().stage() == vsr::TransferStage::Fetching,
            is_in_step: part.replica.is_normal() && !self.may_lack_messages(),
        }
    }

    /// Advances segment repair, as part of every [`Group::settle`]. Its state is allocated only
    /// while it has work.
    pub(super) fn heal(&mut self, cx: &mut Context) {
        if self.healing.is_none() && self.held_target.is_none() && !Healing::is_needed(&self.part) {
            return;
        }
        let (standing, part) = (self.standing(), &mut self.part);
        let healing = self.healing.get_or_insert_default();
        healing.advance(standing, part, &mut self.storage, cx);
        self.healing.take_if(|healing| healing.is_idle(part));
        if part.faults.unchecked.is_empty()
            && let Some(held) = self.held_target.take()
        {
            self.pull(Pull::Target(held.0, &held.1), cx);
        }
    }

    /// Returns the next tick that segment repair or a waiting offer needs.
    pub(super) fn healing_wake(&self) -> u64 {
        match &self.healing {
            Some(healing) => healing.wake(&self.part),
            None if self.held_target.is_some() => 0,
            None => while_busy(Healing::is_needed(&self.part)),
        }
    }

    pub(super) fn damage_reason(&self) -> Option<Unready> {
        self.healing.as_ref()?.unready(&self.part)
    }

    pub(super) fn heal_frame(&mut self, from: ReplicaId, frame: &ReplicaFrame, cx: &mut Context) {
        let (standing, healing) = (self.standing(), self.healing.get_or_insert_default());
        // A peer may ask for messages whose flush is deferred.
        self.storage.held.release();
        healing.on_frame((from, frame), standing, &mut self.part, &self.storage, cx);
    }

    /// Offers a disk completion to segment repair. Returns `false` if it belongs to another state
    /// machine.
    pub(super) fn heal_disk(&mut self, done: &DiskCompletion, cx: &mut Context) -> bool {
        let standing = self.healing.is_some().then(|| self.standing());
        let machines = self.healing.as_mut().zip(standing);
        machines.is_some_and(|(it, standing)| it.on_disk(done, standing, &mut self.part, cx))
    }

    /// Performs one read of the scrub.
    pub(crate) fn scrub(&mut self, turn: Turn, cx: &mut Context) -> Scrubbed {
        if self.standing().is_locked {
            return Scrubbed::Waiting;
        }
        let scrubbed = self
            .healing
            .get_or_insert_default()
            .scrub(turn, &mut self.part, cx);
        self.healing.take_if(|healing| healing.is_idle(&self.part));
        scrubbed
    }

    /// Delays a peer's state transfer offer until the local segments that it lists have digests,
    /// and returns whether it did. Segments with equal digests are not fetched again, and for the
    /// last segment only the missing end is fetched.
    pub(super) fn awaits_digests(
        &mut self,
        from: ReplicaId,
        target: &Typed<StateTransferTargetHeader>,
    ) -> bool {
        let is_awaited = self.transfer.puller().awaits_target(from, target.header());
        let (Ok(manifest), true) = (Manifest::decode(target.body()), is_awaited) else {
            return false;
        };
        let is_segment = |entry: &ManifestEntry| entry.kind == artifact_kind::SEGMENT_LOG;
        let mut listed: Vec<_> = manifest.iter().filter(is_segment).collect();
        let part = &mut self.part;
        let last = part.stored_segments().next_back().map(|it| it.start);
        listed.retain(|entry| {
            let own = part.segments.get(entry.frontier);
            own.is_some_and(|own| match own.size.cmp(&entry.length) {
                Ordering::Equal => own.digest.is_none(),
                Ordering::Less => Some(own.start) == last && part.current_prefix().is_none(),
                Ordering::Greater => false,
            }) && !part.faults.affects(entry.frontier)
        });
        let starts = listed.iter().map(|entry| entry.frontier);
        part.faults.unchecked.extend(starts);
        self.held_target = (!listed.is_empty()).then(|| Box::new((from, target.clone())));
        self.held_target.is_some()
    }
}
