//! The messages that a member of a consumer group has fetched and not yet printed. A write never
//! blocks for long, because the member must show that it is alive, however slowly its output is
//! read.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::output::BUFFER_BYTES;
use super::rendering::{Piece, Rendering};
use super::unstored::Delivered;
use crate::driver::os::platform::PIPE_BYTES;

const WAIT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// A message whose last byte is in the buffer, just before the index `end`.
struct Entry {
    end: usize,
    partition: u32,
    offset: u64,
}

#[derive(Default)]
pub(super) struct Backlog<'a> {
    buffer: Vec<u8>,
    written: usize,
    entries: VecDeque<Entry>,
    /// The messages that are not completely in the buffer yet. The buffer may end with pieces of
    /// the first.
    waiting: VecDeque<Rendering<'a>>,
    /// A part of the oldest message is written.
    is_within_message: bool,
    delivered: Vec<Delivered>,
}

impl<'a> Backlog<'a> {
    pub(super) fn push(&mut self, rendering: Rendering<'a>) {
        self.waiting.push_back(rendering);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.waiting.is_empty()
    }

    fn refill(&mut self) -> io::Result<()> {
        self.buffer.clear();
        self.written = 0;
        while self.buffer.len() < BUFFER_BYTES
            && let Some(next) = self.waiting.front_mut()
        {
            if next.write_piece(&mut self.buffer)? == Piece::Last {
                self.entries.push_back(Entry {
                    end: self.buffer.len(),
                    partition: next.message.partition,
                    offset: next.message.offset,
                });
                self.waiting.pop_front();
            }
        }
        Ok(())
    }

    /// Writes as much as `file` accepts without a long wait, in whole messages where they fit.
    /// `length` counts the bytes that were written to `file`.
    pub(super) fn write_some(
        &mut self,
        mut file: &File,
        output_can_block: bool,
        length: &mut u64,
    ) -> io::Result<()> {
        if self.written == self.buffer.len() {
            self.refill()?;
        }
        let mut end = self.buffer.len();
        if output_can_block {
            match poll(&mut [PollFd::new(file, PollFlags::OUT)], Some(&WAIT)) {
                Ok(0) | Err(rustix::io::Errno::INTR) => return Ok(()),
                ready => ready?,
            };
            let limit = end.min(self.written + PIPE_BYTES);
            let ends = self.entries.iter().map(|entry| entry.end);
            end = ends.take_while(|end| *end <= limit).last().unwrap_or(limit);
        }
        file.write_all(&self.buffer[self.written..end])?;
        *length += (end - self.written) as u64;
        self.written = end;
        self.is_within_message = true;
        let whole = self.entries.partition_point(|entry| entry.end <= end);
        for entry in self.entries.drain(..whole) {
            self.delivered.push(Delivered {
                partition: entry.partition,
                offset: entry.offset,
                end: *length - (end - entry.end) as u64,
            });
            self.is_within_message = entry.end < end;
        }
        Ok(())
    }

    /// Drops the messages of which nothing is written, and counts them.
    pub(super) fn drop_unstarted(&mut self) -> u64 {
        let begun = usize::from(self.is_within_message);
        let dropped = self.entries.len() + self.waiting.len() - begun;
        self.entries.truncate(begun);
        self.waiting.truncate(begun - self.entries.len());
        if self.waiting.is_empty() {
            let end = self.entries.front().map_or(self.written, |entry| entry.end);
            self.buffer.truncate(end);
        }
        dropped as u64
    }

    pub(super) fn take_delivered(&mut self) -> impl Iterator<Item = Delivered> {
        self.delivered.drain(..)
    }
}
