//! What a member of a group has fetched and not yet written. It never blocks in a write for long,
//! because the member must show that it is alive, however slowly its output is read.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, Write as _};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::driver::os::platform::PIPE_BYTES;

const WAIT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// A message in the backlog.
struct Entry {
    bytes: std::ops::Range<usize>,
    partition: u32,
    offset: u64,
}

#[derive(Default)]
pub(super) struct Backlog {
    bytes: Vec<u8>,
    written: usize,
    entries: VecDeque<Entry>,
    /// The last offset that is written whole, by partition.
    delivered: BTreeMap<u32, u64>,
}

impl Backlog {
    pub(super) fn push(
        &mut self,
        partition: u32,
        offset: u64,
        render: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        let start = self.bytes.len();
        render(&mut self.bytes)?;
        self.entries.push_back(Entry {
            bytes: start..self.bytes.len(),
            partition,
            offset,
        });
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Writes what `file` takes soon, in whole messages where they fit.
    pub(super) fn write_some(&mut self, mut file: &File, may_block: bool) -> io::Result<()> {
        let mut end = self
            .entries
            .back()
            .map_or(self.written, |entry| entry.bytes.end);
        if may_block {
            match poll(&mut [PollFd::new(file, PollFlags::OUT)], Some(&WAIT)) {
                Ok(0) | Err(rustix::io::Errno::INTR) => return Ok(()),
                ready => ready?,
            };
            let limit = end.min(self.written + PIPE_BYTES);
            let ends = self.entries.iter().map(|entry| entry.bytes.end);
            end = ends.take_while(|end| *end <= limit).last().unwrap_or(limit);
        }
        file.write_all(&self.bytes[self.written..end])?;
        self.written = end;
        let whole = self.entries.partition_point(|entry| entry.bytes.end <= end);
        self.delivered.extend(
            self.entries
                .drain(..whole)
                .map(|entry| (entry.partition, entry.offset)),
        );
        Ok(())
    }

    /// Drops the messages of which nothing is written, and counts them.
    pub(super) fn cut(&mut self) -> u64 {
        let begun = self
            .entries
            .partition_point(|entry| entry.bytes.start < self.written);
        self.entries.drain(begun..).count() as u64
    }

    pub(super) fn take_delivered(&mut self) -> BTreeMap<u32, u64> {
        std::mem::take(&mut self.delivered)
    }
}
