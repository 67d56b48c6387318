//! Connects segment repair and the scrub to the rest of a group, so that they leave the files alone
//! while a purge or a state transfer uses them. Segment repair also reads the local segments whose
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
use crate::node::context::{Context, while_busy};
use crate::segment_repair::{RepairConditions, ScrubMode, ScrubStep, SegmentRepair};
use crate::transfer::pull::PullCommand;

impl Group {
    /// Describes what the group's other state machines are doing, for segment repair.
    fn repair_conditions(&self) -> RepairConditions {
        let part = &self.part;
        let purge = &self.purge;
        RepairConditions {
            generation_tag: range_request::generation_tag(
                part.spec.created_revision,
                purge.applied(),
            ),
            is_locked: self.are_files_locked(),
            has_obsolete_messages: part.replica.is_detached() || purge.has_unapplied(),
            is_pulling: self.transfer.puller().stage() == vsr::TransferStage::Fetching,
            // A replica may lack messages from before its log until it has compared its own with
            // the group's.
            is_up_to_date: part.replica.is_normal() && !self.may_lack_messages(),
        }
    }

    /// Advances segment repair, as part of every [`Group::settle`]. Its state is allocated only
    /// while it has work.
    pub(super) fn advance_segment_repair(&mut self, cx: &mut Context) {
        if self.segment_repair.is_none()
            && self.pending_offer.is_none()
            && !SegmentRepair::is_needed(&self.part)
        {
            return;
        }
        let repair_context = self.repair_conditions();
        let part = &mut self.part;
        let segment_repair = self.segment_repair.get_or_insert_default();
        segment_repair.advance(repair_context, part, &mut self.storage, cx);
        self.segment_repair
            .take_if(|segment_repair| segment_repair.is_idle(part));
        // The offer may go on once no segment awaits verification.
        if part.faults.to_verify.is_empty()
            && let Some(offer) = self.pending_offer.take()
        {
            self.step_transfer(PullCommand::Target(offer.0, &offer.1), cx);
        }
    }

    /// Returns the next tick that segment repair or a waiting offer needs.
    pub(super) fn segment_repair_wake(&self) -> u64 {
        match &self.segment_repair {
            Some(segment_repair) => segment_repair.wake(&self.part),
            None if self.pending_offer.is_some() => 0,
            None => while_busy(SegmentRepair::is_needed(&self.part)),
        }
    }

    /// Returns the damage, if any, for which the node's readiness check reports the group as not
    /// ready.
    pub(super) fn damage_reason(&self) -> Option<Unready> {
        if self.unrepaired_batches().next().is_some() {
            return Some(Unready::DamageUnrepaired);
        }
        self.segment_repair.as_ref()?.unready(&self.part)
    }

    pub(super) fn on_segment_repair_frame(
        &mut self,
        from: ReplicaId,
        frame: &ReplicaFrame,
        cx: &mut Context,
    ) {
        let repair_context = self.repair_conditions();
        let segment_repair = self.segment_repair.get_or_insert_default();
        // A peer may ask for messages whose flush is deferred, so start that flush.
        self.storage.deferred.release();
        segment_repair.on_frame(
            (from, frame),
            repair_context,
            &mut self.part,
            &self.storage,
            cx,
        );
    }

    /// Offers a disk completion to segment repair. Returns `false` if it belongs to another state
    /// machine.
    pub(super) fn on_segment_repair_disk(
        &mut self,
        done: &DiskCompletion,
        cx: &mut Context,
    ) -> bool {
        let repair_context = self
            .segment_repair
            .is_some()
            .then(|| self.repair_conditions());
        let repair = self.segment_repair.as_mut().zip(repair_context);
        repair.is_some_and(|(it, repair_context)| {
            it.on_disk(done, repair_context, &mut self.part, cx)
        })
    }

    /// Performs one read of the scrub. `mode` says where the scrub starts, and whether it records
    /// its progress.
    pub(crate) fn scrub(&mut self, mode: ScrubMode, cx: &mut Context) -> ScrubStep {
        if self.repair_conditions().is_locked {
            return ScrubStep::Waiting;
        }
        let scrubbed = self
            .segment_repair
            .get_or_insert_default()
            .scrub(mode, &mut self.part, cx);
        self.segment_repair
            .take_if(|segment_repair| segment_repair.is_idle(&self.part));
        scrubbed
    }

    /// Delays a peer's state transfer offer until the local segments that it lists have digests,
    /// and returns whether it did. Segments with equal digests are not fetched again, and for the
    /// last segment only the missing end is fetched.
    pub(super) fn delay_offer_for_digests(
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
        // Only the segments that must be read remain. Those that `faults` lists are left out.
        listed.retain(|entry| {
            let own = part.segments.get(entry.frontier);
            own.is_some_and(|own| match own.size.cmp(&entry.length) {
                Ordering::Equal => own.digest.is_none(),
                // The peer's segment is longer. The local one needs a current digest, to compare it
                // with the beginning of the peer's.
                Ordering::Less => {
                    Some(own.start) == last && part.current_verified_prefix().is_none()
                }
                Ordering::Greater => false,
            }) && !part.faults.affects(entry.frontier)
        });
        let starts = listed.iter().map(|entry| entry.frontier);
        part.faults.to_verify.extend(starts);
        self.pending_offer = (!listed.is_empty()).then(|| Box::new((from, target.clone())));
        self.pending_offer.is_some()
    }
}
