//! The state that only a backup has, and that is dropped when its role changes: prepares that
//! arrived out of order, and a pool of `PrepareOk` frames that saves an allocation for each
//! acknowledgement.

use std::collections::VecDeque;

use biplane_wire::{HEADER_SIZE, Message, PrepareOkHeader, prefetch};

use super::early_prepares::EarlyPrepares;
use crate::constants::ACKNOWLEDGEMENT_FRAMES_MAX;

/// The buffers of a backup.
#[derive(Debug, Default)]
pub(crate) struct Backup {
    /// The prepares that arrived before their predecessors.
    pub(crate) early_prepares: EarlyPrepares,
    /// The `PrepareOk` frames that were sent, oldest first. Each is reused once all other
    /// references to it are dropped.
    sent: VecDeque<Message>,
    /// Whether a `PrepareOk` was built since the last heartbeat.
    has_sent: bool,
}

impl Backup {
    /// Builds a `PrepareOk` frame with its seal, reusing the oldest buffer if it is free.
    pub(crate) fn acknowledgement(&mut self, mut header: PrepareOkHeader) -> Message {
        self.has_sent = true;
        header.frame.set_size(HEADER_SIZE as u32);
        biplane_wire::seal(&mut header);
        if let Some(mut oldest) = self.sent.pop_front() {
            if oldest.reuse_for(&header) {
                self.sent.push_back(oldest.clone());
                return oldest;
            }
            self.sent.push_front(oldest);
        }
        let message = Message::from_parts(header, &[]);
        if self.sent.len() < ACKNOWLEDGEMENT_FRAMES_MAX {
            self.sent.push_back(message.clone());
        }
        message
    }

    /// Frees the pool if it was not used since the last call, so that thousands of idle groups keep
    /// no buffers.
    pub(crate) fn release_idle_frames(&mut self) {
        if !std::mem::take(&mut self.has_sent) {
            self.sent = VecDeque::new();
        }
    }

    pub(crate) fn prefetch(&self) {
        prefetch::optional(self.sent.front());
    }
}
