//! Human-readable output: one line per frame, one for anything that is not a frame, and the totals
//! at the end.

use std::fmt;
use std::io::{self, Write};

use biplane_wire::{FrameRef, Summary};

use super::stream::Found;
use super::{body, v12};

/// How many frames went by.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(in crate::tools) struct Tally {
    /// Whole frames.
    pub(in crate::tools) frames: u64,
    /// Frames that a receiver would not take.
    pub(in crate::tools) refused: u64,
    /// Lines about something that is no frame.
    pub(in crate::tools) notes: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            frames,
            refused,
            notes,
        } = self;
        write!(
            f,
            "{frames} frames, {refused} not acceptable, {notes} notes"
        )
    }
}

/// Prints and counts frames. A write error is saved, and [`Printer::check`] then fails so that the
/// caller stops.
pub(super) struct Printer<W> {
    /// Print every header field and what the body holds.
    full: bool,
    /// Largest frame in bytes.
    pub(super) size_max: u32,
    output: W,
    tally: Tally,
    failed: Option<io::Error>,
}

impl<W: Write> Printer<W> {
    /// A printer that has written nothing.
    pub(super) fn new(full: bool, size_max: u32, output: W) -> Self {
        Self {
            full,
            size_max,
            output,
            tally: Tally::default(),
            failed: None,
        }
    }

    /// Prints what was found at a place.
    pub(super) fn found(&mut self, place: &dyn fmt::Display, found: &Found<'_>) {
        match (found, found.note()) {
            (Found::Frame(_, frame), _) => self.frame(place, *frame),
            (_, Some(note)) => self.note(place, &note),
            (_, None) => {}
        }
    }

    /// Prints a line about something that is no frame.
    pub(super) fn note(&mut self, place: &dyn fmt::Display, text: &dyn fmt::Display) {
        self.tally.notes += 1;
        let place = place.to_string();
        self.write(format_args!("{place:<12} ! {text}\n"));
    }

    fn frame(&mut self, place: &dyn fmt::Display, frame: FrameRef<'_>) {
        let summary = Summary::from(frame);
        let verdict = v12::check_frame(frame.header_bytes(), frame.body());
        self.tally.frames += 1;
        self.tally.refused += u64::from(!verdict.is_acceptable());
        let place = place.to_string();
        let prefix = &frame.generic().frame;
        let numbers = summary.key_numbers();
        let details = v12::details(frame);
        self.write(format_args!(
            "{place:<12} {:<21} replica {} view {:<3} {:<12} op {:<6} commit {:<6} {:>7} B  \
             {}{}{}\n",
            prefix.command().to_string(),
            prefix.replica(),
            prefix.view().to_string(),
            or_dash(numbers.group),
            or_dash(numbers.op),
            or_dash(numbers.commit),
            frame.size(),
            verdict,
            if details.is_empty() { "" } else { " |" },
            details,
        ));
        if self.full {
            self.fields(frame);
            let mut lines = Vec::new();
            body::describe(frame, &mut |line| lines.push(line));
            for line in lines {
                self.write(format_args!("    {line}\n"));
            }
        }
    }

    fn fields(&mut self, frame: FrameRef<'_>) {
        let mut fields = Vec::new();
        Summary::from(frame)
            .visit_fields(&mut |name, value| fields.push((name, value.to_string())));
        v12::add_fields(frame, &mut fields);
        for (name, value) in fields {
            self.write(format_args!("    {name:<22} {value}\n"));
        }
    }

    fn write(&mut self, line: fmt::Arguments<'_>) {
        if self.failed.is_none()
            && let Err(error) = self.output.write_fmt(line)
        {
            self.failed = Some(error);
        }
    }

    /// Checks that the output still accepts lines.
    ///
    /// # Errors
    ///
    /// If an earlier write failed. [`Printer::finish`] returns that write's error.
    pub(super) fn check(&self) -> io::Result<()> {
        match &self.failed {
            None => Ok(()),
            Some(error) => Err(io::Error::from(error.kind())),
        }
    }

    /// Flushes the output and returns the totals.
    ///
    /// # Errors
    ///
    /// When the output failed, now or before.
    pub(super) fn finish(mut self) -> io::Result<Tally> {
        match self.failed.take() {
            Some(error) => Err(error),
            None => self.output.flush().map(|()| self.tally),
        }
    }
}

fn or_dash(number: Option<impl fmt::Display>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}
