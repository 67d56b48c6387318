//! What a node remembers of a full table of sessions, for its warning and its metric.

use crate::core::monitor::Notice;

/// Ticks for which an eviction is warned of.
const WARNING_TICKS: u64 = 6_000;

#[derive(Debug, Default)]
pub(in crate::core) struct Crowding {
    /// Refusals of the metadata plane that room was made for.
    refusals: u64,
    evicted: u64,
    /// The tick of the last eviction, and the user who had the most sessions then.
    last: Option<(u64, u32)>,
}

impl Crowding {
    /// How many of all `refusals` are new since the last call.
    pub(super) fn take_new(&mut self, refusals: u64) -> u64 {
        refusals - std::mem::replace(&mut self.refusals, refusals)
    }

    pub(super) fn note_full(&mut self, user_with_most: u32, now: u64) {
        self.last = Some((now, user_with_most));
    }

    pub(super) fn note_evicted(&mut self) {
        self.evicted += 1;
    }

    pub(in crate::core) fn evicted(&self) -> u64 {
        self.evicted
    }

    pub(in crate::core) fn warning(&self, now: u64) -> Option<Notice> {
        let (_, user) = self.last.filter(|(tick, _)| now < tick + WARNING_TICKS)?;
        Some(Notice::new(
            "sessions_full",
            format!("the table of sessions is full, and user {user} has the most"),
            "have that user's clients keep their connections and log out, or raise \
             metadata.clients_table_max",
        ))
    }
}
