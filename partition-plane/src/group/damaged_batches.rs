//! Gives up a placed batch that is damaged on every replica, once an operator has accepted that.
//!
//! The segment has the only copy of such a batch, so its op is damaged too, and no election can
//! complete the log. But the log still has the headers of the prepare and of the batch, and the
//! identity of a partition's prepare does not cover its body. So a gap batch of the same size and
//! offsets can take the place of the body. The hash chain and all later ops stay, and the peers get
//! that prepare by journal repair.

use biplane_wire::{Message, PrepareHeader, prepare};

use super::Group;
use crate::config::options::{Loss, LossCause};
use crate::format::{batch, gap};
use crate::node::context::Context;
use crate::recovery::Recovered;
use crate::recovery::file_state::Damage;
use crate::recovery::prepare_log::DamagedBatch;

/// The placed batches that a start has found damaged.
#[derive(Debug)]
pub(super) struct DamagedBatches {
    /// Ascending by op, each with a peer's copy of its prepare, if one has come.
    batches: Vec<(DamagedBatch, Option<Message>)>,
    /// Whether an operator has accepted the loss of those that no peer has.
    accepts_loss: bool,
    /// Whether a copy has come since the last requests, so that more may follow.
    has_new_copy: bool,
}

impl DamagedBatches {
    pub(super) fn recovered(found: &Recovered, accepts_loss: bool) -> Option<Box<Self>> {
        let damaged = found.log.damaged_batches(found.applied_op());
        let batches = Vec::from_iter(damaged.map(|it| (it, None)));
        (!batches.is_empty()).then(|| {
            Box::new(Self {
                batches,
                accepts_loss,
                has_new_copy: false,
            })
        })
    }

    /// Keeps the prepare in a `RepairPrepare` if it is a copy of a damaged one.
    pub(super) fn on_repair(&mut self, frame: &Message, header: &PrepareHeader) {
        let mut lacking = self.batches.iter_mut().filter(|(_, copy)| copy.is_none());
        let identity = header.frame.checksum();
        if self.accepts_loss
            && let Some((own, copy)) = lacking.find(|it| it.0.prepare.frame.checksum() == identity)
            && frame.size() == own.prepare.frame.size() as usize
            && batch::verify(frame.body()).is_ok()
        {
            *copy = Some(prepare::build_with_body(own.prepare, frame.body()));
            self.has_new_copy = true;
        }
    }
}

impl Group {
    /// Handles a change of the replica's role. If the loss is accepted, each view change asks the
    /// peers for copies, until the elections have failed and no more copies come.
    pub(super) fn replace_damaged_batches(&mut self, cx: &mut Context) {
        let Some(damaged) = &mut self.damaged_batches else {
            return;
        };
        let part = &mut self.part;
        let replica = &mut part.replica;
        let is_needed = |op| op > replica.commit_min() && replica.log().is_damaged(op);
        damaged.batches.retain(|(it, _)| is_needed(it.prepare.op()));
        damaged.accepts_loss &= !replica.is_normal();
        let is_final = !std::mem::take(&mut damaged.has_new_copy) && replica.has_failed_to_elect();
        let (group, out) = (part.spec.group, &mut cx.scratch.vsr);
        for (own, copy) in damaged.batches.iter().filter(|_| damaged.accepts_loss) {
            let offsets = own.batch.base_offset..own.batch.meta().next_offset();
            let (first, next_offset) = (offsets.start, offsets.end);
            let (bytes, time) = (own.batch.length, own.batch.base_timestamp);
            if let Some(copy) = copy {
                replica.replace_damaged(copy.clone(), &mut part.state, out);
            } else if !is_final {
                replica.request_prepare(own.prepare.op(), own.prepare.frame.checksum(), out);
            } else if let Some(gap) = gap::batch_with_size(part.key.partition, offsets, bytes, time)
                && let prepare = prepare::build_with_body(own.prepare, &gap)
                && replica.replace_damaged(prepare, &mut part.state, out)
                // Segment repair reports the loss of a batch that the segments include.
                && first >= part.segments.next_offset()
            {
                cx.findings.record_loss(Loss {
                    group,
                    cause: LossCause::DamageAccepted,
                    next_offset,
                    file: None,
                });
            }
        }
    }

    /// Returns the damaged batches while the group elects no primary without an operator.
    pub(super) fn unrepaired_batches(&self) -> impl Iterator<Item = &DamagedBatch> {
        let replica = &self.part.replica;
        let damaged = self.damaged_batches.iter();
        let stuck = damaged.filter(|it| !it.accepts_loss && replica.has_failed_to_elect());
        stuck.flat_map(|it| &it.batches).map(|(own, _)| own)
    }

    /// Returns the damage that is known and not repaired yet.
    pub(crate) fn damage(&self) -> impl Iterator<Item = Damage> {
        let (group, faults) = (self.part.id(), &self.part.faults);
        let is_in_hole = |offset| faults.holes.iter().any(|it| it.offsets.contains(&offset));
        let batches = self.unrepaired_batches();
        let unlisted = batches.filter(move |it| !is_in_hole(it.batch.base_offset));
        faults.damage(group).chain(unlisted.map(move |it| Damage {
            offsets: Some(it.batch.base_offset..it.batch.meta().next_offset()),
            ..Damage::of_file(group, it.file.clone())
        }))
    }
}
