//! Saves a partition's receipts when the node stops.
//!
//! Receipts record the last send of each session, so that a client's retry is recognised after the
//! restart. The write is neither synced nor repeated, because losing it costs only what a crash
//! does: a retry is answered with an error, which says that the send may or may not be stored.

use biplane_journal::{Chunk, DiskCompletion};

use crate::format::paths::{self, RECEIPTS};
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The progress of that one write.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReceiptWriter {
    #[default]
    Idle,
    Due,
    /// The write with this token is in flight.
    Writing(u64),
}

impl ReceiptWriter {
    /// Starts the write, if there is anything to save. All applied messages must be written
    /// already.
    pub(super) fn start(&mut self, part: &Partition, cx: &mut Context) {
        // The file has a hash of the segments' state, so that it counts only for these messages.
        let file = part.state.receipts.save(part.messages_hash());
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
