//! Watches: a host learns when a read that waits would find something else (chapter 12 section 13).
//!
//! A watch is looked at when its group was called anyway, so it keeps no group awake.

use std::collections::BTreeMap;

use biplane_wire::GroupId;
use biplane_wire::v12::status::NOT_PRIMARY;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::terms::Prospect;
use crate::node::io::PollQuery;
use crate::node::terms::Terms;

/// News of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchReport {
    /// That of [`PartitionPlane::watch`].
    pub token: u64,
    /// The partition.
    pub group: GroupId,
    /// The error is the status of a fetch target.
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
            running.note_overreach(&query, &terms, &mut self.cx);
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

    /// The reports since the last call.
    #[inline]
    pub fn take_watch_reports(&mut self) -> impl Iterator<Item = WatchReport> {
        let reports = &mut self.watches.reports;
        let any = (!reports.is_empty()).then(|| reports.drain(..));
        any.into_iter().flatten()
    }

    /// Watches that have not ended.
    pub fn watch_count(&self) -> usize {
        self.watches.all.len()
    }

    pub(super) fn review_watches(&mut self, group: GroupId) {
        if !self.watches.all.is_empty() {
            self.report(group, 0, u64::MAX);
        }
    }

    fn report(&mut self, group: GroupId, first: u64, last: u64) {
        let running = self.slots.get(&group).and_then(Slot::running);
        for (&(_, token), watch) in self.watches.all.range_mut((group, first)..=(group, last)) {
            let running = running.ok_or(NOT_PRIMARY);
            let found = running.and_then(|it| it.prospect(&watch.query, &watch.terms, &self.cx));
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
