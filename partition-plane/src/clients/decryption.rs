//! Decrypts the batches of a poll in pieces, so that a large poll does not block the host's thread.
//!
//! Each decrypted piece replaces its encrypted batches, so a reply is never in memory twice.

use std::collections::VecDeque;

use crate::format::batch::BATCH_HEADER;
use crate::format::cipher::{self, Cipher};
use crate::format::poll::{PREFIX_BYTES, Start};
use crate::format::poll_reply::{BodyPart, PollReply};
use crate::log::state::LogState;

/// A piece ends with the batch that brings it to this size.
const PIECE_BYTES: usize = 512 << 10;

/// The encrypted and the decrypted batches of one reply.
#[derive(Debug, Default)]
pub(super) struct Decryption {
    /// The batches that are still encrypted, as they are on disk.
    stored: VecDeque<BodyPart>,
    plain: Vec<BodyPart>,
    /// The offset of the first message that does not decrypt.
    failed_at: Option<u64>,
}

impl Decryption {
    pub(super) fn add(&mut self, stored: Vec<BodyPart>) {
        self.stored.extend(stored);
    }

    pub(super) fn is_done(&self) -> bool {
        self.stored.is_empty() || self.failed_at.is_some()
    }

    /// Decrypts the next piece, if there is one.
    pub(super) fn advance(&mut self, cipher: &dyn Cipher) {
        if self.is_done() {
            return;
        }
        let mut piece = Vec::new();
        let mut bytes = 0;
        while bytes < PIECE_BYTES
            && let Some(part) = self.stored.pop_front()
        {
            // If the poll returns only some messages of a batch, the header and those messages are
            // two parts. Keep them in one piece.
            let is_header = part.as_bytes().len() == BATCH_HEADER;
            let messages = is_header.then(|| self.stored.pop_front()).flatten();
            for part in std::iter::once(part).chain(messages) {
                bytes += part.as_bytes().len();
                piece.push(part);
            }
        }
        match cipher::decrypt_batches(cipher, &piece) {
            Ok(plain) => self.plain.push(plain),
            Err(offset) => self.failed_at = Some(offset),
        }
    }

    /// Decrypts the remaining batches, including those still in `reply`, and puts all decrypted
    /// batches into `reply`. The error is the offset of the first message that does not decrypt.
    pub(super) fn finish(
        mut self,
        cipher: &dyn Cipher,
        mut reply: PollReply,
    ) -> Result<PollReply, u64> {
        // The first part is the reply's prefix, which has no batch and is not encrypted.
        self.stored.extend(reply.body.drain(1..));
        while !self.is_done() {
            self.advance(cipher);
        }
        let bytes: usize = self.plain.iter().map(|part| part.as_bytes().len()).sum();
        reply.body_len = PREFIX_BYTES + bytes;
        reply.body.append(&mut self.plain);
        self.failed_at.map_or(Ok(reply), Err)
    }
}

/// Whether a poll of `count` messages may need more than one piece.
pub(crate) fn needs_several_pieces(state: &LogState, start: Start, count: u32) -> bool {
    let mut end = None;
    let mut bytes = 0;
    for batch in state.batches_from(start) {
        let first = match start {
            Start::Offset(offset) => offset.max(batch.base_offset),
            Start::Timestamp(_) | Start::Nothing => batch.base_offset,
        };
        if batch.base_offset >= *end.get_or_insert(first.saturating_add(count.into())) {
            break;
        }
        if bytes >= PIECE_BYTES {
            return true;
        }
        bytes += batch.message.body().len();
    }
    false
}
