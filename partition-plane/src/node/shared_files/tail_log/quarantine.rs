//! Copies tail log records that a restart cannot replay, because of damage, into a `.fenced` file.
//!
//! They may be the only copy of lost messages, so their original files stay until the copy is
//! durable.

use biplane_journal::retry::Backoff;
use biplane_journal::{DiskCompletion, DiskPath};

use super::file::{MAINTENANCE, TailContext};
use crate::format::paths;
use crate::format::tail_log::{Name, Record};
use crate::recovery::tail_log::log_quarantined;

/// The records whose copy is not durable yet, and the write that copies them.
#[derive(Debug, Default)]
pub(super) struct Quarantine {
    waiting: Vec<Record>,
    /// The write in flight: its token, its file and its number of records.
    write: Option<(u64, DiskPath, usize)>,
    backoff: Backoff,
}

impl Quarantine {
    pub(super) fn add(&mut self, records: Vec<Record>) {
        self.waiting.extend(records);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether a graceful stop need not wait for the copy. If the disk refuses it, the records stay
    /// in the tail log.
    pub(super) fn is_quiescent(&self) -> bool {
        self.write.is_none() && (self.is_empty() || self.backoff.failures() > 0)
    }

    pub(super) fn tick(&mut self, cx: &mut TailContext<'_>) {
        if self.write.is_none()
            && self.backoff.is_over(cx.now)
            && let Some(name) = Name::for_copy_of(&self.waiting)
        {
            // The name is derived from the records, so a repeated copy replaces the same file.
            let write = paths::replace(name.quarantine_path(), name.encode_file(&self.waiting));
            let token = cx.submit(MAINTENANCE, write);
            self.write = Some((token, name.quarantine_path(), self.waiting.len()));
        }
    }

    /// Handles a disk completion, and ignores it unless it belongs to the copy.
    pub(super) fn complete(&mut self, done: &DiskCompletion, cx: &TailContext<'_>) {
        let Some((_, path, count)) = self.write.take_if(|(token, ..)| *token == done.token) else {
            return;
        };
        if let Err(error) = &done.result {
            self.backoff.fail(cx.now, cx.limits.disk_backoff());
            if self.backoff.failures().is_power_of_two() {
                tracing::warn!(%error, "cannot quarantine records of the tail log; will retry");
            }
        } else {
            self.waiting.drain(..count);
            self.backoff.succeed();
            log_quarantined(&path);
        }
    }
}
