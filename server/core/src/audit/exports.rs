//! Sums up the exports to `biplane backup` for the audit log.
//!
//! A backup makes a request for every few megabytes, and a feed never stops. So a caller's first
//! export gets a line at once, and the later ones get one line for each period. Every export is
//! counted in some line, and no caller can hide the first line of another.

use std::collections::VecDeque;

use biplane_vsr::constants::ticks_from_secs;

use super::{Actor, AuditEvent};

const PERIOD_TICKS: u64 = ticks_from_secs(600);
/// The most series at a time. A further one ends the period of the oldest early.
const SERIES_MAX: usize = 64;

/// The exports of one kind to one user, token and IP address, since their last line.
#[derive(Debug)]
struct Series {
    actor: Actor,
    event: AuditEvent,
    requests: u64,
    bytes: u64,
    ends_at: u64,
}

impl Series {
    fn is_of(&self, actor: &Actor, event: &AuditEvent) -> bool {
        let host = |actor: &Actor| actor.address.map(|address| address.ip());
        self.event.action == event.action
            && self.actor.user == actor.user
            && self.actor.token == actor.token
            && host(&self.actor) == host(actor)
    }

    /// Passes what is counted to `write`, and counts anew. Returns whether there was anything.
    fn report(&mut self, write: &mut impl FnMut(&Actor, &AuditEvent)) -> bool {
        if self.requests == 0 {
            return false;
        }
        self.event.detail = format!("requests={} bytes={}", self.requests, self.bytes);
        write(&self.actor, &self.event);
        (self.requests, self.bytes) = (0, 0);
        true
    }
}

/// The series whose period runs, in the order in which their periods end.
#[derive(Debug, Default)]
pub(super) struct Exports(VecDeque<Series>);

impl Exports {
    pub(super) fn record(
        &mut self,
        actor: &Actor,
        event: &AuditEvent,
        bytes: u64,
        now: u64,
        mut write: impl FnMut(&Actor, &AuditEvent),
    ) {
        if let Some(series) = self.0.iter_mut().find(|it| it.is_of(actor, event)) {
            series.actor.address = actor.address;
            series.requests += 1;
            series.bytes += bytes;
            return;
        }
        if self.0.len() == SERIES_MAX
            && let Some(mut oldest) = self.0.pop_front()
        {
            oldest.report(&mut write);
        }
        let mut series = Series {
            actor: actor.clone(),
            event: event.clone(),
            requests: 1,
            bytes,
            ends_at: now + PERIOD_TICKS,
        };
        series.report(&mut write);
        self.0.push_back(series);
    }

    /// Ends the periods that are over. A series without an export in its period is forgotten.
    pub(super) fn on_tick(&mut self, now: u64, mut write: impl FnMut(&Actor, &AuditEvent)) {
        while self.0.front().is_some_and(|series| series.ends_at <= now)
            && let Some(mut series) = self.0.pop_front()
        {
            if series.report(&mut write) {
                series.ends_at = now + PERIOD_TICKS;
                self.0.push_back(series);
            }
        }
    }

    /// Reports all that is counted, because the node stops.
    pub(super) fn flush(&mut self, mut write: impl FnMut(&Actor, &AuditEvent)) {
        for series in &mut self.0 {
            series.report(&mut write);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(number: usize) -> Actor {
        Actor {
            user: number.to_string(),
            ..Actor::default()
        }
    }

    #[test]
    fn a_feed_gets_one_line_for_each_period_and_one_at_once_after_a_pause() {
        let (mut exports, event) = (Exports::default(), AuditEvent::new("backup", ""));
        let mut lines = Vec::new();
        for now in 0..=4 * PERIOD_TICKS {
            let mut write = |_: &Actor, it: &AuditEvent| lines.push((now, it.detail.clone()));
            exports.on_tick(now, &mut write);
            if now % (PERIOD_TICKS / 4) == 0 && now < 2 * PERIOD_TICKS || now == 4 * PERIOD_TICKS {
                exports.record(&user(0), &event, 10, now, &mut write);
            }
        }
        let expected = [(0, 1), (1, 3), (2, 4), (4, 1)].map(|(period, count)| {
            let detail = format!("requests={count} bytes={count}0");
            (period * PERIOD_TICKS, detail)
        });
        assert_eq!(lines, expected);
    }

    #[test]
    fn many_callers_take_bounded_memory_and_no_export_is_left_out() {
        let (mut exports, event) = (Exports::default(), AuditEvent::new("backup", ""));
        let mut lines = 0;
        for number in 0..3 * SERIES_MAX {
            for _ in 0..2 {
                exports.record(&user(number), &event, 1, 0, |_, _| lines += 1);
            }
        }
        assert_eq!(exports.0.len(), SERIES_MAX);
        exports.flush(|_, _| lines += 1);
        assert_eq!(lines, 6 * SERIES_MAX);
    }
}
