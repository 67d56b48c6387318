//! Decides whether a send is a retry although its message ids differ from the stored batch.
//!
//! An idempotent producer may rebuild a batch for a retry, with new ids (chapter 12 section 12.4).
//! The primary then reads the stored batch as a poll does, and compares the messages.
//!
//! As in Kafka, such a producer numbers its batches within a *producer epoch*.

use biplane_wire::v12::status::PRODUCER_OUT_OF_ORDER;
use biplane_wire::{Batch, FrameBuffer, Verify};

use crate::format::batch::BatchHeader;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::poll::Strategy;
use crate::format::poll_reply::PollReply;
use crate::format::status;
use crate::log::receipts::BatchLocation;
use crate::node::io::PollQuery;

/// A send that waits for a read of the stored batch with the same epoch, sequence number and count.
#[derive(Debug)]
pub(crate) struct PossibleDuplicate {
    pub(super) token: u64,
    /// The request, not yet encrypted. Its body is only the batch, without the fields that named
    /// the stream, topic and partition.
    pub(super) request: FrameBuffer,
    /// The op and the base offset of the stored batch.
    pub(super) location: BatchLocation,
}

impl PossibleDuplicate {
    pub(super) fn new(token: u64, request: FrameBuffer, location: BatchLocation) -> Box<Self> {
        Box::new(Self {
            token,
            request,
            location,
        })
    }

    /// Returns the poll that reads the stored batch. Its consumer key is a placeholder.
    pub(super) fn query(&self) -> PollQuery {
        PollQuery {
            key: ConsumerKey::Consumer(0),
            strategy: Strategy::Offset(self.location.base_offset),
            count: BatchHeader::read(self.request.body()).map_or(0, |batch| batch.count),
            auto_commit: false,
            primary_only: false,
        }
    }

    /// Succeeds if the poll returned the same messages. Other messages give
    /// `PRODUCER_OUT_OF_ORDER`, the status for a wrong sequence number. An unreadable batch gives
    /// `NOT_ACCEPTED`: if it were reported as different, the producer would send it again in a new
    /// epoch.
    pub(super) fn compare(&self, stored: &PollReply) -> Result<(), u32> {
        match &stored.body[..] {
            _ if stored.status != 0 => Err(status::NOT_ACCEPTED),
            [_prefix, batch] if contents(batch.as_bytes()).eq(contents(self.request.body())) => {
                Ok(())
            }
            _ => Err(PRODUCER_OUT_OF_ORDER),
        }
    }
}

/// Returns the payload and the application's headers of each message in the first batch of these
/// bytes.
fn contents(batch: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    Batch::decode_prefix(batch, Verify::Layout)
        .into_iter()
        .flat_map(|(batch, _)| batch.frames())
        .map(|frame| (frame.payload, frame.user_headers))
}
