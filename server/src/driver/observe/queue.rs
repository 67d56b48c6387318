//! A bounded queue of lines in front of a writer that may block: a pipe, a terminal, a file.
//!
//! Writing to the queue never waits for the writer. A line that does not fit is dropped, and
//! counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing_subscriber::fmt::MakeWriter;

/// Bytes that may wait for one writer.
pub(crate) const QUEUE_BYTES_MAX: usize = 4 << 20;
/// A flush gives up on a writer that takes no line for this long.
const STALL_LIMIT: Duration = Duration::from_secs(1);
/// Pause before a non-blocking descriptor is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The writing end; each `write` is one line.
#[derive(Debug, Clone)]
pub(super) struct LineQueue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    arrived: Condvar,
    written: Condvar,
    dropped: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// With the line that is being written.
    bytes: usize,
    /// Lines dropped since the last one that was queued.
    gap: u64,
    /// A flush has given up, and no line was written since.
    is_stalled: bool,
}

impl State {
    fn push(&mut self, line: Vec<u8>) {
        self.bytes += line.len();
        self.lines.push_back(line);
    }
}

impl LineQueue {
    /// Starts the thread that writes to `sink`.
    pub(super) fn start(name: &str, mut sink: impl Write + Send + 'static) -> io::Result<Self> {
        let queue = Self(Arc::default());
        let shared = Arc::clone(&queue.0);
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let mut state = shared.state.lock();
                loop {
                    let Some(line) = state.lines.pop_front() else {
                        shared.arrived.wait(&mut state);
                        continue;
                    };
                    drop(state);
                    if write_line(&mut sink, &line).is_err() {
                        shared.dropped.fetch_add(1, Ordering::Relaxed);
                    }
                    state = shared.state.lock();
                    state.bytes -= line.len();
                    state.is_stalled = false;
                    shared.written.notify_all();
                }
            })?;
        Ok(queue)
    }

    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.0.state.lock();
        if state.bytes > 0 && state.bytes + line.len() > QUEUE_BYTES_MAX {
            state.gap += 1;
            self.0.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if state.gap > 0 {
            let gap = std::mem::take(&mut state.gap);
            state.push(format!("biplane: {gap} lines were dropped here\n").into_bytes());
        }
        state.push(line.to_vec());
        self.0.arrived.notify_one();
    }

    /// Waits until all lines are written, while the writer makes progress and `limit` has not
    /// passed. Returns whether they are.
    pub(super) fn drain(&self, limit: Duration) -> bool {
        let end = std::time::Instant::now() + limit;
        let mut state = self.0.state.lock();
        while state.bytes > 0 && !state.is_stalled && std::time::Instant::now() < end {
            state.is_stalled = self.0.written.wait_for(&mut state, STALL_LIMIT).timed_out();
        }
        state.bytes == 0
    }

    pub(super) fn dropped(&self) -> u64 {
        self.0.dropped.load(Ordering::Relaxed)
    }
}

/// One call for each line, so that lines of several processes in one pipe do not mix.
fn write_line(sink: &mut impl Write, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match sink.write(line) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => line = &line[count..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(RETRY_PAUSE);
            }
            Err(error) => return Err(error),
        }
    }
    sink.flush()
}

impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LineQueue {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> &'a Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufRead as _;

    use super::*;

    #[test]
    fn every_line_is_written_or_counted_and_the_gap_is_marked() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = LineQueue::start("test", writer).unwrap();
        let line = format!("{}\n", "x".repeat(1023));
        (0..6_000).for_each(|_| queue.push(line.as_bytes()));
        let dropped = queue.dropped();
        assert!((1..2_000).contains(&dropped), "{dropped}");
        let mut lines = io::BufReader::new(reader).lines().map(Result::unwrap);
        let (mut written, mut marked) = (0, 0);
        let mut note = |line: String| match line.split(' ').nth(1) {
            Some(gap) => marked += gap.parse::<u64>().unwrap(),
            None => written += 1,
        };
        lines.by_ref().take(100).for_each(&mut note);
        queue.push(b"last\n");
        lines.take_while(|line| line != "last").for_each(note);
        assert_eq!((written, marked), (6_000 - dropped, dropped));
        // A drain gives up on a writer that has not run for `STALL_LIMIT`.
        let limit = Duration::from_secs(60);
        let is_writing = |state: &mut State| state.bytes > 0;
        let mut state = queue.0.state.lock();
        queue
            .0
            .written
            .wait_while_for(&mut state, is_writing, limit);
        drop(state);
        assert!(queue.drain(limit));
    }
}
