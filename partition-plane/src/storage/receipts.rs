//! Writing the receipts of a group at a stop. A failure costs only what a crash does: a retry is
//! reported as uncertain.

use biplane_journal::{Chunk, DiskCompletion};

use crate::format::paths::{self, RECEIPTS};
use crate::log::partition::Partition;
use crate::node::context::Context;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReceiptWriter {
    #[default]
    Idle,
    Due,
    Writing(u64),
}

impl ReceiptWriter {
    /// Call it while all applied messages are written.
    pub(super) fn start(&mut self, part: &Partition, cx: &mut Context) {
        let file = part.state.receipts.save(part.messages_identity());
        *self = file.map_or(Self::Idle, |bytes| {
            let write = paths::write(
                part.paths.file(RECEIPTS),
                0,
                vec![Chunk::from(bytes)],
                false,
            );
            Self::Writing(cx.submit(part.queues.files(), write))
        });
    }

    pub(crate) fn complete(&mut self, done: &DiskCompletion) {
        if *self == Self::Writing(done.token) {
            *self = Self::Idle;
        }
    }
}
