//! What only a backup keeps.

use std::collections::VecDeque;

use biplane_wire::{HEADER_SIZE, Message, PrepareOkHeader};

use super::early::Early;
use crate::constants::ACKNOWLEDGEMENT_FRAMES_MAX;

#[derive(Debug, Default)]
pub(crate) struct Backup {
    pub(crate) early: Early,
    /// `PrepareOk` frames that were sent, oldest first. Each is reused when its receiver has
    /// dropped it, so that the one frame a backup makes for every op costs no allocation.
    sent: VecDeque<Message>,
    /// Whether one was made since the last heartbeat.
    has_sent: bool,
}

impl Backup {
    /// A sealed frame of this header.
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

    /// Frees the frames if none was needed since the last call: thousands of groups are idle.
    pub(crate) fn release_idle_frames(&mut self) {
        if !std::mem::take(&mut self.has_sent) {
            self.sent = VecDeque::new();
        }
    }
}
