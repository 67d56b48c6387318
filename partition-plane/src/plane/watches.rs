//! Watches support long polls: the host registers a poll, and the plane reports whenever the range
//! of offsets that it would find changes (chapter 12 section 13).
//!
//! A watch is checked again only after its group has handled an input or a tick, so it never keeps
//! an idle group ticking.

use std::collections::BTreeMap;

use biplane_wire::GroupId;
use biplane_wire::v12::status::NOT_PRIMARY;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::preconditions::Prospect;
use crate::node::io::PollQuery;
use crate::node::requests::preconditions::Terms;

/// The first or a changed result of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchReport {
    /// The token given to [`PartitionPlane::watch`].
    pub token: u64,
    /// The partition.
    pub group: GroupId,
    /// The offset range that the poll would find, or the status with which it is refused.
    pub found: Result<Prospect, u32>,
}

struct Watch {
    query: PollQuery,
    terms: Terms,
    reported: Option<Result<Prospect, u32>>,
}

#[derive(Default)]
pub(super) struct Watches {
    all: BTreeMap<(GroupId, u64), Watch>,
    reports: Vec<WatchReport>,
}

impl PartitionPlane {
    /// Reports what this poll would find, now and whenever that changes.
    pub fn watch(&mut self, token: u64, group: GroupId, query: PollQuery, terms: Terms) {
        if let Some(running) = self.slots.get(&group).and_then(Slot::running) {
            // Counts the poll for operators if it starts beyond the end of the partition.
            running.record_out_of_range_poll(&query, &terms, &mut self.cx);
        }
        let watch = Watch {
            query,
            terms,
            reported: None,
        };
        self.watches.all.insert((group, token), watch);
        self.report(group, token, token);
    }

    /// Ends a watch.
    pub fn unwatch(&mut self, token: u64, group: GroupId) {
        self.watches.all.remove(&(group, token));
    }

    /// Returns the reports since the last call.
    #[inline]
    pub fn take_watch_reports(&mut self) -> impl Iterator<Item = WatchReport> {
        let reports = &mut self.watches.reports;
        let any = (!reports.is_empty()).then(|| reports.drain(..));
        any.into_iter().flatten()
    }

    /// Returns the number of active watches.
    pub fn watch_count(&self) -> usize {
        self.watches.all.len()
    }

    pub(super) fn update_watches(&mut self, group: GroupId) {
        if !self.watches.all.is_empty() {
            self.report(group, 0, u64::MAX);
        }
    }

    /// Reports the changed results among a group's watches with the tokens `first..=last`.
    fn report(&mut self, group: GroupId, first: u64, last: u64) {
        let running = self.slots.get(&group).and_then(Slot::running);
        for (&(_, token), watch) in self.watches.all.range_mut((group, first)..=(group, last)) {
            let running = running.ok_or(NOT_PRIMARY);
            let found = running.and_then(|it| it.poll_range(&watch.query, &watch.terms, &self.cx));
            if watch.reported.replace(found) != Some(found) {
                self.watches.reports.push(WatchReport {
                    token,
                    group,
                    found,
                });
            }
        }
    }
}
