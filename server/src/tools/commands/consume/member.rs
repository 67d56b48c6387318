//! The output of a member of a group. The member stores an offset once the message has been read
//! from the output, and keeps its session alive while it waits for that.

use std::time::{Duration, Instant};

use super::backlog::Backlog;
use super::output::{Output, Written};
use super::reader::{Reader, Stored};
use crate::tools::connect::Outcome;
use crate::tools::{deadline, words};

/// How often a member whose output is slow stores its offsets and shows that it is alive.
const KEEP_ALIVE_PERIOD: Duration = Duration::from_millis(500);
/// How long a member that is stopped tries to finish the message that it has begun to write.
const FINISH_LIMIT: Duration = Duration::from_secs(2);
/// How long a member waits after a signal for its output to be read.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);
/// No event tells the writer of a pipe that it is empty, so the member asks this often.
const DRAIN_PERIOD: Duration = Duration::from_millis(2);
/// How long the reader may take nothing before a member that is done says what it waits for.
const NOTICE_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Member {
    /// When it noticed a signal or the timeout.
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
                reader.store(output.length_read()?.min(earlier))?;
                return Ok(Written::Unread);
            }
            reader.on_delivered(backlog.take_delivered());
            if is_stopped() {
                *count -= backlog.drop_unstarted();
                if self.time_stopped() >= FINISH_LIMIT {
                    break;
                }
            }
            if tend(&mut kept_alive_at, output, reader)? == Stored::Refused {
                *count -= backlog.drop_unstarted();
                is_refused = true;
            }
        }
        reader.store(output.length_read()?)?;
        if is_refused {
            reader.return_to_delivered();
        }
        Ok(Written::Taken)
    }

    /// Waits until the output is read, its reader has gone, or the command is stopped. Then it
    /// stores the offsets of what is read.
    pub(super) fn finish(
        &mut self,
        output: &mut Output,
        reader: &mut Reader<'_>,
        is_stopped: impl Fn() -> bool,
    ) -> Outcome<()> {
        let mut kept_alive_at = Instant::now();
        let mut read = output.length_read()?;
        // `None` once the notice is printed.
        let mut read_at = Some(Instant::now());
        while read < output.length() && !output.is_closed(DRAIN_PERIOD) {
            // The grace period of a timeout must also suffice for leaving the group.
            let limit = if deadline::has_passed() {
                FINISH_LIMIT
            } else {
                DRAIN_LIMIT
            };
            if is_stopped() && self.time_stopped() >= limit {
                words::complain("some output is unread, so the group gets those messages again");
                break;
            }
            tend(&mut kept_alive_at, output, reader)?;
            if std::mem::replace(&mut read, output.length_read()?) < read {
                read_at = read_at.map(|_| Instant::now());
            } else if !is_stopped() && read_at.take_if(|at| at.elapsed() >= NOTICE_DELAY).is_some()
            {
                words::complain("waiting until the output is read, to store its offsets");
            }
        }
        reader.store(output.length_read()?).map(drop)
    }

    /// The time since the first call, which follows a signal or the timeout.
    fn time_stopped(&mut self) -> Duration {
        self.stopped.get_or_insert_with(Instant::now).elapsed()
    }
}

fn tend(
    kept_alive_at: &mut Instant,
    output: &mut Output,
    reader: &mut Reader<'_>,
) -> Outcome<Stored> {
    if kept_alive_at.elapsed() < KEEP_ALIVE_PERIOD {
        return Ok(Stored::All);
    }
    reader.keep_alive()?;
    let stored = reader.store(output.length_read()?)?;
    *kept_alive_at = Instant::now();
    Ok(stored)
}
