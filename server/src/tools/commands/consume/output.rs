//! Messages on standard output: unchanged into a pipe or a file, as harmless text on a terminal,
//! or as one JSON object a line.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::backlog::Backlog;
use super::read_progress::ReadProgress;
use super::rendering::Rendering;
pub(super) use crate::driver::messages::Delivery;
use crate::tools::connect::Outcome;
use crate::tools::files;

pub(super) const BUFFER_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Format {
    Lines,
    Raw,
    Json,
}

#[derive(PartialEq)]
pub(super) enum Written {
    Taken,
    /// The reader of the pipe or socket has gone.
    Unread,
}

pub(super) struct Output {
    writer: BufWriter<File>,
    format: Format,
    is_terminal: bool,
    /// Whether the output is not a regular file, so that a write may wait for the reader.
    output_can_block: bool,
    read_progress: ReadProgress,
    /// The bytes that [`Self::write_some`] has written.
    length: u64,
    /// The part of `length` that is synced, if the output is a regular file.
    synced: u64,
    /// The first failure since the last flush.
    failure: Option<io::Error>,
}

impl Output {
    pub(super) fn new(format: Format) -> Outcome<Self> {
        // The standard library would look for line ends in all that is written.
        let file = io::stdout()
            .as_fd()
            .try_clone_to_owned()
            .map_err(unwritable)?;
        let file = File::from(file);
        let kind = file.metadata().ok().map(|metadata| metadata.file_type());
        Ok(Self {
            is_terminal: file.is_terminal(),
            output_can_block: !kind.is_some_and(|kind| kind.is_file()),
            read_progress: ReadProgress::new(kind),
            length: 0,
            synced: 0,
            writer: BufWriter::with_capacity(BUFFER_BYTES, file),
            format,
            failure: None,
        })
    }

    pub(super) fn write(&mut self, message: Delivery<'_>) {
        if self.failure.is_none() {
            let rendering = Rendering::new(message, self.format, self.is_terminal);
            self.failure = rendering.write_whole(&mut self.writer).err();
        }
    }

    pub(super) fn flush(&mut self) -> Outcome<Written> {
        written(self.failure.take().map_or_else(|| self.writer.flush(), Err))
    }

    /// Keeps a message for [`Self::write_some`].
    pub(super) fn enqueue<'a>(&self, message: Delivery<'a>, backlog: &mut Backlog<'a>) {
        backlog.push(Rendering::new(message, self.format, self.is_terminal));
    }

    pub(super) fn write_some(&mut self, backlog: &mut Backlog<'_>) -> Outcome<Written> {
        let file = self.writer.get_ref();
        let result = backlog.write_some(file, self.output_can_block, &mut self.length);
        written(result.inspect_err(|_| self.read_progress.on_failed_write()))
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    /// [`Self::length`] without the bytes that may still wait in a pipe or socket. It syncs a
    /// regular file, because the group stores the offsets within that length.
    pub(super) fn length_read(&mut self) -> Outcome<u64> {
        if !self.output_can_block && self.synced < self.length {
            sync()?;
            self.synced = self.length;
        }
        let file = self.writer.get_ref();
        Ok(self.read_progress.measure(file, self.length))
    }

    /// Whether the reader closes its end within `wait`. This needs no write, so that `consume
    /// --follow | head -1` ends on a quiet topic too.
    pub(super) fn is_closed(&self, wait: Duration) -> bool {
        let mut asked = [PollFd::new(self.writer.get_ref(), PollFlags::empty())];
        let is_told = poll(
            &mut asked,
            Some(&Timespec::try_from(wait).unwrap_or_default()),
        )
        .is_ok();
        is_told
            && asked[0]
                .revents()
                .intersects(PollFlags::ERR | PollFlags::HUP)
    }
}

/// Must succeed before a group moves past messages that may be only in a local file.
pub(super) fn sync() -> Outcome<()> {
    Ok(files::sync_output().map_err(unwritable)?)
}

fn written(result: io::Result<()>) -> Outcome<Written> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset};
    match result {
        Ok(()) => Ok(Written::Taken),
        Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => Ok(Written::Unread),
        Err(error) => Err(unwritable(error).into()),
    }
}

fn unwritable(error: io::Error) -> String {
    format!("cannot write to standard output: {error}")
}
