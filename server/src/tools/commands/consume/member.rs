//! The output of a member of a group. The member stores an offset once the message has been read
//! from the output, and keeps its session alive while it waits for that.

use std::time::{Duration, Instant};

use super::backlog::Backlog;
use super::output::{Output, Written};
use super::reader::{Reader, Stored};
use crate::tools::connect::Outcome;
use crate::tools::deadline;

/// How often a member whose output is slow stores its offsets and shows that it is alive.
const KEEP_ALIVE_PERIOD: Duration = Duration::from_millis(500);
/// How long a member that is stopped tries to finish the message that it has begun to write.
const FINISH_LIMIT: Duration = Duration::from_secs(2);
/// How long a member that ends waits for its pipe to be read.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);
/// No event tells the writer of a pipe that it is empty, so the member asks this often.
const DRAIN_PERIOD: Duration = Duration::from_millis(2);
/// The part of `--timeout` that is kept for storing the offsets and leaving the group.
const LEAVE_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Member {
    /// When it noticed a signal or the timeout while it was writing.
    stopped: Option<Instant>,
}

impl Member {
    /// Writes the messages of a reply, and stores their offsets as it goes. Those that it leaves
    /// out are taken off `count`.
    pub(super) fn deliver(
        &mut self,
        mut backlog: Backlog<'_>,
        output: &mut Output,
        reader: &mut Reader<'_>,
        count: &mut u64,
        is_stopped: impl Fn() -> bool,
    ) -> Outcome<Written> {
        let earlier = output.length();
        let mut kept_alive_at = Instant::now();
        let mut is_refused = false;
        while !backlog.is_empty() {
            if output.write_some(&mut backlog)? == Written::Unread {
                // A reader that quits early, like `head`, has discarded most of its last read. So
                // no more of this reply is stored.
                reader.store(output.length_read().min(earlier))?;
                return Ok(Written::Unread);
            }
            reader.on_delivered(backlog.take_delivered());
            if is_stopped() {
                *count -= backlog.drop_unstarted();
                if self.stopped.get_or_insert_with(Instant::now).elapsed() >= FINISH_LIMIT {
                    break;
                }
            }
            if tend(&mut kept_alive_at, output, reader)? == Stored::Refused {
                *count -= backlog.drop_unstarted();
                is_refused = true;
            }
        }
        reader.store(output.length_read())?;
        if is_refused {
            reader.return_to_delivered();
        }
        Ok(Written::Taken)
    }

    /// Stores the last offsets. What is still in the pipe counts as read only if the reader keeps
    /// the pipe open throughout the wait: it may be one that reads after this process has ended.
    pub(super) fn finish(&self, output: &Output, reader: &mut Reader<'_>) -> Outcome<()> {
        let limit = self.drain_limit();
        let mut kept_alive_at = Instant::now();
        let length = loop {
            if output.length_read() == output.length() || output.is_closed(DRAIN_PERIOD) {
                break output.length_read();
            } else if Instant::now() >= limit {
                break output.length();
            }
            tend(&mut kept_alive_at, output, reader)?;
        };
        reader.store(length).map(drop)
    }

    /// The wait must neither make a finished command miss its `--timeout`, nor use up the grace
    /// period of one that has missed it.
    fn drain_limit(&self) -> Instant {
        let limit = self.stopped.unwrap_or_else(Instant::now) + DRAIN_LIMIT;
        match deadline::instant() {
            Some(at) if deadline::has_passed() => limit.min(at + FINISH_LIMIT),
            Some(at) => limit.min(at.checked_sub(LEAVE_TIME).unwrap_or(at)),
            None => limit,
        }
    }
}

fn tend(kept_alive_at: &mut Instant, output: &Output, reader: &mut Reader<'_>) -> Outcome<Stored> {
    if kept_alive_at.elapsed() < KEEP_ALIVE_PERIOD {
        return Ok(Stored::All);
    }
    reader.keep_alive()?;
    let stored = reader.store(output.length_read())?;
    *kept_alive_at = Instant::now();
    Ok(stored)
}
