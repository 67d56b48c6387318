//! Progress on standard error: a bar on a terminal, otherwise a plain line now and then.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const BAR_COLUMNS: u64 = 24;
const BAR_PERIOD: Duration = Duration::from_millis(100);
const LINE_PERIOD: Duration = Duration::from_secs(5);
/// Returns to the first column and erases the line.
const ERASE: &str = "\r\x1b[K";

/// Shared by the threads that do the work.
pub(super) struct Progress {
    verb: &'static str,
    unit: fn(u64) -> String,
    is_terminal: bool,
    state: Mutex<State>,
}

struct State {
    done: u64,
    total: u64,
    shown_at: Instant,
    has_shown: bool,
}

impl Progress {
    /// `unit` puts an amount into words.
    pub(super) fn start(verb: &'static str, total: u64, unit: fn(u64) -> String) -> Self {
        let progress = Self::start_quietly(verb, total, unit);
        progress.show(&mut progress.state.lock());
        progress
    }

    /// Like [`Self::start`], but shows nothing for work that ends soon.
    pub(super) fn start_quietly(verb: &'static str, total: u64, unit: fn(u64) -> String) -> Self {
        Self {
            verb,
            unit,
            is_terminal: io::stderr().is_terminal(),
            state: Mutex::new(State {
                done: 0,
                total,
                shown_at: Instant::now(),
                has_shown: false,
            }),
        }
    }

    pub(super) fn add(&self, amount: u64) {
        let mut state = self.state.lock();
        state.done = state.done.saturating_add(amount).min(state.total);
        let period = if self.is_terminal && state.has_shown {
            BAR_PERIOD
        } else {
            LINE_PERIOD
        };
        if state.shown_at.elapsed() >= period {
            self.show(&mut state);
        }
    }

    /// Erases the bar so that other output can be printed. The bar returns with the next step.
    pub(super) fn clear(&self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "{ERASE}");
        }
    }

    pub(super) fn finish(self) {
        let mut state = self.state.lock();
        if !state.has_shown {
            return;
        }
        state.done = state.total;
        self.show(&mut state);
        if self.is_terminal {
            let _ = writeln!(io::stderr());
        }
    }

    fn show(&self, state: &mut State) {
        state.shown_at = Instant::now();
        state.has_shown = true;
        let share = |of: u64| {
            let share = (u128::from(state.done) * u128::from(of)).checked_div(state.total.into());
            share.map_or(of, |share| share as u64)
        };
        let verb = self.verb;
        let percent = share(100);
        let amounts = format!(
            "{} of {}",
            (self.unit)(state.done),
            (self.unit)(state.total)
        );
        // The work goes on when standard error is closed.
        let _ = if self.is_terminal {
            let (bar, width) = (
                "#".repeat(share(BAR_COLUMNS) as usize),
                BAR_COLUMNS as usize,
            );
            write!(
                io::stderr(),
                "{ERASE}{verb} [{bar:<width$}] {percent:3}% {amounts}"
            )
        } else {
            writeln!(io::stderr(), "{verb}: {percent}%, {amounts}")
        };
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
