//! Decides which writes of the witness precede and follow each change of the log file.
//!
//! The witness never names a record that a crash could lose, or one that the log has dropped. So it
//! follows an append and precedes a cut. A rewrite changes both files, which cannot be done in one
//! step: meanwhile the witness names the surviving records without their places.

use super::file::Stored;
use super::in_flight::{AfterRewrite, InFlight};
use crate::disk::DiskOp;
use crate::path::DiskPath;
use crate::record::LogScope;
use crate::recovery::WitnessUpdate;
use crate::wal_config::WalConfig;
use crate::witness::{OFFSET_UNKNOWN, ROW_BYTES, Row, Witnessing, encode, path_of};

#[derive(Clone, Debug)]
pub(super) struct Witness {
    is_paired: bool,
    path: DiskPath,
    scope: LogScope,
    /// The records of the log file.
    rows: Vec<Row>,
    /// How many of them the witness file has; `None` when it has to be replaced.
    written: Option<usize>,
    exists: bool,
    /// The last process may have ended between its write and its sync.
    is_unsynced: bool,
}

impl Witness {
    pub(super) fn open(config: &WalConfig, update: &WitnessUpdate) -> Self {
        let is_kept = match update.witnessing {
            // The last process may have ended at a failed sync, which a second one does not undo.
            Witnessing::Strict => false,
            // Its rows are in the redo files too, and a node starts thousands of such logs.
            Witnessing::Paired => update.exists,
        };
        Self {
            is_paired: update.witnessing == Witnessing::Paired,
            path: path_of(&config.path),
            scope: config.scope,
            rows: update.rows.clone(),
            written: (update.is_current && is_kept).then_some(update.rows.len()),
            exists: update.exists,
            is_unsynced: true,
        }
    }

    /// Whether the file lacks rows, or may lose some.
    pub(super) fn is_behind(&self) -> bool {
        self.written != Some(self.rows.len()) || self.is_unsynced
    }

    /// What has to be durable before `work` begins.
    pub(super) fn before(&self, work: &InFlight) -> Option<DiskOp> {
        match work {
            InFlight::Cut { len, .. } => {
                let kept = self.kept(*len);
                self.names_more_than(kept)
                    .then(|| self.replace(self.rows[..kept].iter().copied()))
            }
            InFlight::Rewrite { written, then, .. } if self.exists => {
                let rows = written.iter().map(|(op, stored)| {
                    let is_replaced =
                        matches!(then, AfterRewrite::Replaced { op: it, .. } if it == op);
                    if is_replaced {
                        Row::of_either(*op)
                    } else {
                        Row::new(*op, stored.content.record(), OFFSET_UNKNOWN)
                    }
                });
                Some(self.replace(rows))
            }
            _ => None,
        }
    }

    /// What has to be durable after `work`, before it counts as done.
    pub(super) fn after(&self, work: &InFlight) -> Option<DiskOp> {
        match work {
            InFlight::Append { written, .. } => {
                Some(self.append(self.rows.len(), rows_of(written)))
            }
            InFlight::Rewrite { written, .. } => Some(self.replace(rows_of(written))),
            _ => None,
        }
    }

    /// The op of [`Self::after`], if it is submitted together with `work`.
    pub(super) fn paired(&self, work: &InFlight) -> Option<DiskOp> {
        let is_pair = self.is_paired && matches!(work, InFlight::Append { .. });
        is_pair.then(|| self.after(work))?
    }

    /// The request of [`InFlight::Witness`].
    pub(super) fn catch_up(&self) -> DiskOp {
        match self.written {
            Some(first) if first == self.rows.len() => DiskOp::Sync {
                path: self.path.clone(),
            },
            Some(first) => self.append(first, self.rows[first..].iter().copied()),
            None => self.replace(self.rows.iter().copied()),
        }
    }

    /// Updates the rows once all requests of `work` have completed.
    pub(super) fn on_work_done(&mut self, work: &InFlight) {
        let is_written = match work {
            InFlight::Append { written, .. } => {
                self.rows.extend(rows_of(written));
                true
            }
            InFlight::Cut { len, .. } => {
                let kept = self.kept(*len);
                self.rows.truncate(kept);
                self.names_more_than(kept)
            }
            InFlight::Rewrite { written, .. } => {
                self.rows = rows_of(written).collect();
                true
            }
            InFlight::Witness => true,
            InFlight::CreateDirs
            | InFlight::CreateFile
            | InFlight::Quarantine { .. }
            | InFlight::Sync => false,
        };
        if is_written {
            self.written = Some(self.rows.len());
            self.exists = true;
            self.is_unsynced = false;
        }
    }

    /// Rows that stay when the log file is cut to `len` bytes.
    fn kept(&self, len: u64) -> usize {
        self.rows.partition_point(|row| row.end <= len)
    }

    fn names_more_than(&self, rows: usize) -> bool {
        self.written.is_none_or(|written| written > rows)
    }

    fn append(&self, first: usize, rows: impl Iterator<Item = Row>) -> DiskOp {
        DiskOp::Write {
            path: self.path.clone(),
            offset: (first * ROW_BYTES) as u64,
            data: encode(self.scope, first, rows),
            sync: true,
        }
    }

    fn replace(&self, rows: impl Iterator<Item = Row>) -> DiskOp {
        DiskOp::Replace {
            path: self.path.clone(),
            data: encode(self.scope, 0, rows),
        }
    }
}

fn rows_of(written: &[(u64, Stored)]) -> impl Iterator<Item = Row> {
    let row = |(op, it): &(u64, Stored)| Row::new(*op, it.content.record(), it.place.end());
    written.iter().map(row)
}
