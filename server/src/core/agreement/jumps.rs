//! Whether partitions may skip offsets after a possible loss, kept across restarts.
//!
//! It is needed right after all nodes have crashed, when one that stays down cannot report.

use biplane_journal::{DiskOp, DiskPath, DiskRequest, DiskView, QueueId};

use super::peers::Support;

pub(super) const QUEUE: QueueId = QueueId(1 << 60 | 3);
/// Exists once every node has reported that it knows jumps, until one is seen that does not.
const FILE: &str = "roster.jumps";
/// Ticks until a write that failed is repeated.
const RETRY_TICKS: u64 = 100;

#[derive(Debug)]
pub(in crate::core) struct Jumps {
    are_known: bool,
    is_stored: bool,
    writing: Option<bool>,
    retry_at: u64,
}

fn path() -> DiskPath {
    DiskPath::new(FILE).expect("letters and a dot")
}

impl Jumps {
    pub(in crate::core) fn read(disk: &dyn DiskView) -> Self {
        let is_stored = disk.len(&path()).is_ok_and(|len| len.is_some());
        Self {
            are_known: is_stored,
            is_stored,
            writing: None,
            retry_at: 0,
        }
    }

    /// Takes what the peers have reported; the write that is due.
    pub(super) fn update(&mut self, support: Support, now: u64) -> Option<DiskRequest> {
        if support != Support::Unknown {
            self.are_known = support == Support::Present;
        }
        if self.are_known == self.is_stored || self.writing.is_some() || now < self.retry_at {
            return None;
        }
        self.writing = Some(self.are_known);
        let op = match self.are_known {
            true => DiskOp::Replace {
                path: path(),
                data: Vec::new(),
            },
            false => DiskOp::Remove { path: path() },
        };
        Some(DiskRequest {
            queue: QUEUE,
            token: 0,
            op,
        })
    }

    pub(super) fn are_known(&self) -> bool {
        self.are_known
    }

    pub(super) fn note_written(&mut self, is_done: bool, now: u64) {
        match self.writing.take() {
            Some(exists) if is_done => self.is_stored = exists,
            _ => self.retry_at = now + RETRY_TICKS,
        }
    }
}
