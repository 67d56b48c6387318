//! The file of a group's checkpoints: appending to it, syncing it, and replacing it.
//!
//! On a busy disk even the sync of one block takes longer than a flush may wait. So a round syncs
//! in the background queue, and writes the successor of a long file there, as a *draft*. Flushes
//! pause only while the draft gets the newest entries and the file's name, which needs no sync.

use std::collections::VecDeque;

use biplane_journal::{Chunk, DiskCompletion, DiskOp, DiskPath, QueueId};

use crate::format::{paths, removal};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::queues;

/// A start removes it.
const DRAFT_FILE: &str = "checkpoints.tmp";

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Intact,
    /// The folder is of an older release, which wrote none.
    Absent,
    /// No entry can follow the last one.
    Broken,
    /// Entries wait, and so do flushes.
    Replacing,
}

/// What a sync round waits for.
#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    /// The appends that it has to make durable.
    Appending,
    /// The draft, with this entry.
    Drafting(Vec<u8>),
    /// The newest entries, which bring the draft to this length.
    Completing(u64),
    /// The other requests of a draft that has failed.
    DroppingDraft,
    /// The new name of a draft of this length.
    Renaming(u64),
    /// The last requests.
    Syncing,
}

/// The methods of a sync return the requests that the round waits for. It then calls
/// [`Self::continue_sync`], until that returns none.
#[derive(Debug, Default)]
pub(super) struct File {
    condition: Condition,
    len: u64,
    is_unsynced: bool,
    step: Step,
    requests: Vec<u64>,
    /// The appends among them, each with the tick at which it began.
    appends: VecDeque<(u64, u64)>,
}

impl File {
    pub(super) fn new(condition: Condition, len: u64, is_unsynced: bool) -> Self {
        Self {
            condition,
            len,
            is_unsynced,
            ..Self::default()
        }
    }

    pub(super) fn is(&self, condition: Condition) -> bool {
        self.condition == condition
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_unsynced(&self) -> bool {
        self.is_unsynced
    }

    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn writing_since(&self) -> Option<u64> {
        self.appends.front().map(|(_, tick)| *tick)
    }

    /// Its entries lead to another state than the group has.
    pub(super) fn give_up(&mut self) {
        self.condition = Condition::Broken;
    }

    /// The step that leaves only `entry` in the file. The caller submits it.
    pub(super) fn restart_with(&mut self, entry: Vec<u8>, part: &Partition) -> DiskOp {
        self.condition = Condition::Intact;
        self.len = entry.len() as u64;
        self.is_unsynced = false;
        paths::replace(part.paths.checkpoints(), entry)
    }

    pub(super) fn append(&mut self, entry: Chunk, part: &Partition, cx: &mut Context) {
        let offset = self.len;
        self.len += entry.len() as u64;
        self.is_unsynced = true;
        let write = paths::write(part.paths.checkpoints(), offset, vec![entry], false);
        let token = cx.submit(part.queues.files(), write);
        self.requests.push(token);
        self.appends.push_back((token, cx.now));
    }

    /// Begins to make all that was appended durable.
    pub(super) fn sync(&mut self, part: &Partition, cx: &mut Context) -> Vec<u64> {
        let Some((last, _)) = self.appends.back() else {
            return self.sync_written(None, part, cx);
        };
        self.step = Step::Appending;
        vec![*last]
    }

    /// The same through a successor that starts with the full entry `base`.
    pub(super) fn draft(&mut self, base: Vec<u8>, part: &Partition, cx: &mut Context) -> Vec<u64> {
        let writes = [
            // The entries of an earlier draft would verify behind this one's.
            removal::discard(draft_path(part)),
            paths::write(draft_path(part), 0, vec![Chunk::from(base.clone())], true),
        ];
        self.submit(Step::Drafting(base), part.queues.spool(), writes, cx)
    }

    /// The same for a broken file. Flushes wait for it, since they would have no entry.
    pub(super) fn replace(
        &mut self,
        entries: Vec<u8>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        if std::mem::take(&mut self.is_unsynced) {
            // A full disk refuses the new file, and the old entries must last all the same.
            cx.submit(
                part.queues.files(),
                DiskOp::Sync {
                    path: part.paths.checkpoints(),
                },
            );
        }
        self.condition = Condition::Replacing;
        self.len = entries.len() as u64;
        let replace = paths::replace(part.paths.checkpoints(), entries);
        self.submit(Step::Syncing, part.queues.files(), [replace], cx)
    }

    /// `beyond` gives the entries that lead from the base of a draft to what the file says now.
    pub(super) fn continue_sync(
        &mut self,
        beyond: impl FnOnce(&[u8]) -> Vec<Chunk>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        let step = std::mem::take(&mut self.step);
        match self.condition {
            Condition::Broken | Condition::Absent => return Vec::new(),
            Condition::Intact | Condition::Replacing => self.condition = Condition::Intact,
        }
        match step {
            Step::Idle | Step::Syncing => Vec::new(),
            Step::Appending => self.sync_written(None, part, cx),
            Step::Drafting(base) => self.complete_draft(base.len() as u64, beyond(&base), part, cx),
            Step::DroppingDraft => self.sync(part, cx),
            Step::Completing(len) => self.rename_draft(len, part, cx),
            Step::Renaming(len) => {
                self.len = len;
                self.sync_written(Some(part.paths.sync_dir()), part, cx)
            }
        }
    }

    /// With these entries a kill after the rename takes no more than one before it.
    fn complete_draft(
        &mut self,
        offset: u64,
        entries: Vec<Chunk>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        if entries.is_empty() {
            return self.rename_draft(offset, part, cx);
        }
        self.condition = Condition::Replacing;
        self.is_unsynced = true;
        let step = Step::Completing(offset + Chunk::total(&entries));
        let write = paths::write(draft_path(part), offset, entries, false);
        self.submit(step, part.queues.files(), [write], cx)
    }

    fn rename_draft(&mut self, len: u64, part: &Partition, cx: &mut Context) -> Vec<u64> {
        // Should the rename fail, an entry behind it would land in the middle of the old file.
        self.condition = Condition::Replacing;
        let rename = removal::put_in_place(draft_path(part), part.paths.checkpoints());
        self.submit(Step::Renaming(len), part.queues.files(), [rename], cx)
    }

    fn sync_written(
        &mut self,
        sync_of_name: Option<DiskOp>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<u64> {
        let sync_of_entries = self.is_unsynced.then(|| DiskOp::Sync {
            path: part.paths.checkpoints(),
        });
        // The sync may overtake those.
        self.is_unsynced = !self.appends.is_empty();
        let syncs = sync_of_entries.into_iter().chain(sync_of_name);
        self.submit(Step::Syncing, part.queues.spool(), syncs, cx)
    }

    fn submit(
        &mut self,
        step: Step,
        queue: QueueId,
        ops: impl IntoIterator<Item = DiskOp>,
        cx: &mut Context,
    ) -> Vec<u64> {
        let tokens: Vec<u64> = ops.into_iter().map(|op| cx.submit(queue, op)).collect();
        self.requests.extend(&tokens);
        self.step = step;
        tokens
    }

    /// A completion that may be of this file.
    pub(super) fn complete(&mut self, done: &DiskCompletion, part: &Partition) {
        if !queues::take_token(&mut self.requests, done.token) {
            return;
        }
        let is_append = self.appends.iter().any(|(token, _)| *token == done.token);
        self.appends.retain(|(token, _)| *token != done.token);
        let Err(error) = &done.result else {
            return;
        };
        tracing::debug!(group = %part.id(), %error, "a checkpoint was not written");
        match self.step {
            // The file stays long until the next round.
            Step::Drafting(_) | Step::Completing(_) | Step::DroppingDraft if !is_append => {
                self.step = Step::DroppingDraft;
            }
            _ => self.condition = Condition::Broken,
        }
    }
}

fn draft_path(part: &Partition) -> DiskPath {
    part.paths.file(DRAFT_FILE)
}
