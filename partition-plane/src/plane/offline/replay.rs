//! Applies the ops that a stopped node has only in a log to the contents of its partition.

use std::ops::ControlFlow;

use biplane_wire::{Message, PrepareHeader};

use super::{Contents, Sink};
use crate::format::batch::{self, BatchHeader};
use crate::format::marker::Marker;
use crate::format::offset_request::OffsetRequest;
use crate::format::own_request::AUTO_COMMIT_CLIENT;
use crate::log::lease::Lease;

/// Returns what remains of `contents` after the ops of `log` and a purge.
pub(super) fn then_purge(log: &[&Message], mut contents: Contents) -> Contents {
    for prepare in log {
        match BatchHeader::of_prepare(prepare) {
            // Only the end counts, so a purged batch may be damaged or follow a hole.
            Some(batch) => contents.end = contents.end.max(batch.meta().next_offset()),
            None => apply_other(prepare, &mut contents),
        }
    }
    Contents::purged(if contents.offsets.is_empty() {
        0
    } else {
        contents.end
    })
}

/// Applies a prepare to `contents`, unless the files already have its batch.
pub(super) fn apply(
    prepare: &Message,
    contents: &mut Contents,
    sink: &mut Sink<'_>,
) -> Result<ControlFlow<()>, String> {
    if let Some(batch) = BatchHeader::of_prepare(prepare) {
        if batch.base_offset < contents.end {
            return Ok(ControlFlow::Continue(()));
        }
        if batch.base_offset > contents.end || batch::verify(prepare.body()).is_err() {
            let end = contents.end;
            return Err(format!("the prepare log does not continue at offset {end}"));
        }
        contents.end = batch.meta().next_offset();
        return Ok(sink(&batch, prepare.body()));
    }
    apply_other(prepare, contents);
    Ok(ControlFlow::Continue(()))
}

/// Applies a prepare that is no batch.
fn apply_other(prepare: &Message, contents: &mut Contents) {
    let header = prepare.header::<PrepareHeader>();
    if let Some(Marker::Jump { to }) = Marker::of(header, prepare.body()) {
        // A jump skips at most the length of a lease, which ends at `to`.
        if Lease::default().skipped_by_jump(to).contains(&contents.end) {
            contents.end = to;
        }
    } else if let Ok(OffsetRequest { key, offset }) =
        OffsetRequest::decode(header.operation(), prepare.body())
    {
        // Changing one of a consumer group's two mutually exclusive keys deletes the other.
        if let Some(other_key) = key.mutually_exclusive_key() {
            contents.offsets.remove(&other_key);
        }
        let stored = contents.offsets.remove(&key);
        let offset = match header.client().0 {
            // An auto-commit never moves an offset back.
            AUTO_COMMIT_CLIENT => offset.map(|offset| offset.max(stored.unwrap_or(0))),
            _ => offset,
        };
        contents.offsets.extend(offset.map(|offset| (key, offset)));
    }
}
