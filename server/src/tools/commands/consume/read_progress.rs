//! How much of the output its reader has taken, as far as the kernel tells. Every doubt makes the
//! result smaller, because a member stores the offsets of what counts as read.

use std::fs::{File, FileType};
use std::os::unix::fs::FileTypeExt as _;

use crate::driver::os::platform;

/// Where written bytes wait for the reader.
#[derive(Clone, Copy, PartialEq)]
enum Queue {
    Pipe,
    Socket,
    /// A file or a terminal, where all that is written counts as read.
    None,
}

pub(super) struct ReadProgress {
    queue: Queue,
    read: u64,
    /// The length of the output and the size of the queue at the last measurement.
    measured: (u64, u64),
    /// The part of the queue that ends with this process's last byte, or more.
    ahead: u64,
    /// A write has failed, and may have taken the socket's error with it.
    is_broken: bool,
}

impl ReadProgress {
    pub(super) fn new(kind: Option<FileType>) -> Self {
        let queue = match kind {
            Some(kind) if kind.is_fifo() => Queue::Pipe,
            Some(kind) if kind.is_socket() => Queue::Socket,
            _ => Queue::None,
        };
        Self {
            queue,
            read: 0,
            measured: (0, 0),
            ahead: 0,
            is_broken: false,
        }
    }

    pub(super) fn on_failed_write(&mut self) {
        self.is_broken = true;
    }

    /// Returns how many of the `length` bytes that were written to `file` are read.
    pub(super) fn measure(&mut self, file: &File, length: u64) -> u64 {
        let queued = match self.queue {
            Queue::Pipe => Some(platform::unread_in_pipe(file)),
            Queue::Socket if self.is_broken => None,
            Queue::Socket => platform::unread_in_socket(file),
            Queue::None => Some(0),
        };
        if let Some(queued) = queued {
            // Other writers may keep the queue from ever being empty. But it shrinks only at its
            // front, so their later bytes need not be waited for.
            let (earlier_length, earlier_queued) = self.measured;
            self.ahead = if length == earlier_length {
                let taken = earlier_queued.saturating_sub(queued);
                self.ahead.saturating_sub(taken)
            } else {
                queued
            };
            self.measured = (length, queued);
            self.read = self.read.max(length.saturating_sub(self.ahead));
        }
        self.read
    }
}
