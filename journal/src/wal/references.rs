//! Appends prepares as [references](crate::BodyLocation), and turns those back into whole records.
//!
//! The caller writes the body. The append keeps its turn among the log's work meanwhile, so a
//! truncation or a later append never overtakes it. To *inline* the references is to rewrite the
//! file with their prepares whole, from memory. Other rewrites keep the references, unless they are
//! from before the log was opened and their bodies are intact.

use biplane_wire::{Message, Op, PrepareHeader};

use super::work::Job;
use super::{AppendRefusal, Wal, WalOutput};
use crate::reference::{self, BodyLocation};

/// An append that is to become a reference.
#[derive(Clone, Debug)]
pub(super) struct PendingReference {
    append_id: u64,
    record: Message,
    is_body_durable: bool,
}

impl Wal {
    /// Works like [`Wal::append`] for a prepare above the log's last op, whose body the caller
    /// writes to `location` and syncs. The log waits for [`Wal::on_body_written`].
    ///
    /// The caller must keep those bytes until it has drained the op, or [`Wal::inline`] is done.
    /// The limits of the log count them as if they were in its file.
    ///
    /// # Errors
    ///
    /// As [`Wal::append`]. The log then expects no body.
    ///
    /// # Panics
    ///
    /// When the log has this op or a later one, or the body is shorter than its prefix.
    pub fn append_reference(
        &mut self,
        prepare: Message,
        location: &BodyLocation,
        out: &mut Vec<WalOutput>,
    ) -> Result<(), AppendRefusal> {
        let op = prepare.header::<PrepareHeader>().op();
        assert!(self.last_op() < Some(op), "a reference replaces no record");
        self.pending_references.push_back(PendingReference {
            append_id: self.append_id + 1,
            record: reference::encode(&prepare, location),
            is_body_durable: false,
        });
        self.append(prepare, out).inspect_err(|_| {
            self.pending_references.pop_back();
        })
    }

    /// Reports the oldest write of a body for `op` that the log waits for. If it is not durable,
    /// the log appends the whole prepare.
    pub fn on_body_written(&mut self, op: Op, is_durable: bool, out: &mut Vec<WalOutput>) {
        let is_awaited = |it: &PendingReference| {
            !it.is_body_durable && it.record.header::<PrepareHeader>().op() == op
        };
        match self.pending_references.iter().position(is_awaited) {
            Some(at) if is_durable => self.pending_references[at].is_body_durable = true,
            Some(at) => drop(self.pending_references.remove(at)),
            None => {}
        }
        self.pump(out);
    }

    /// Replaces the references that were appended so far with whole records. It is done once
    /// [`Wal::is_inlining`] is false. No crash can then bring back a reference to an op that is not
    /// drained, not even a truncated one.
    pub fn inline(&mut self, out: &mut Vec<WalOutput>) {
        self.inlinings += 1;
        self.jobs.extend([Job::Inline, Job::Inlined]);
        self.pump(out);
    }

    /// Whether a call of [`Wal::inline`] is not done yet.
    #[must_use]
    pub fn is_inlining(&self) -> bool {
        self.inlinings > 0
    }

    /// Whether the next job is an append whose body is still being written.
    pub(super) fn awaits_body(&self) -> bool {
        let Some(next) = self.pending_references.front() else {
            return false;
        };
        let Some(Job::Append { append_id, .. }) = self.jobs.front() else {
            return false;
        };
        !next.is_body_durable && *append_id == next.append_id
    }

    /// Returns the record of the append whose turn has come, if that is a reference.
    pub(super) fn take_reference(&mut self, append_id: u64) -> Option<Message> {
        let pending = &mut self.pending_references;
        Some(pending.pop_front_if(|it| it.append_id == append_id)?.record)
    }
}
