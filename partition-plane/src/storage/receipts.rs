//! Saves a partition's receipts when the node stops.
//!
//! Receipts record the last send of each session, so that a client's retry is recognised after the
//! restart. The write is neither synced nor repeated, because losing the file is no worse than a
//! crash: a retry is answered with an error, which says that the send may or may not be stored.

use biplane_journal::{Chunk, DiskCompletion};

use crate::format::paths::{self, RECEIPTS};
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The progress of the single write of the receipts file.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReceiptWriter {
    #[default]
    Idle,
    /// The node is stopping, and the write starts once all applied messages are written.
    Due,
    /// The write with this token is in flight.
    Writing(u64),
}

impl ReceiptWriter {
    /// Starts the write, if there is anything to save. All applied messages must be written
    /// already.
    pub(super) fn start(&mut self, part: &Partition, cx: &mut Context) {
        // The file includes a hash that identifies the segments' content, so that a restart uses
        // the receipts only if it finds the same messages.
        let file = part.state.receipts.save(part.messages_hash());
        *self = file.map_or(Self::Idle, |bytes| {
            // The write is not synced.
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
