//! The views of all partitions that have no files: one file and one sync for many groups.
//!
//! A partition that nobody has written to has nothing to keep but the views it promised. Folder,
//! first segment and superblock for each of them cost a dozen synced operations when a topic is
//! created, as many files to read at the next start, and a synced write each when a node fails
//! and all of them elect. So as long as a partition is *dormant*, its views are a line of the
//! file `streams/dormant.superblocks`. Its files are made before it takes part in the first
//! operation, and then the line is taken back.
//!
//! A damaged file may have said that this node voted, so no partition without files of its own is
//! opened then (chapter 04 section 5.5.2 for superblocks).

use biplane_journal::QueueId;
use biplane_wire::View;

use crate::context::Queues;
use crate::shared_file::{self, Row, SharedFile};

pub(crate) type SharedSuperblock = SharedFile<Line>;
pub(crate) type Change = shared_file::Change<Line>;

/// What one group promised.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Line {
    /// The incarnation: metadata revision that created the partition.
    pub(crate) revision: u64,
    pub(crate) view: View,
    pub(crate) log_view: View,
}

impl Row for Line {
    const NAME: &str = "streams/dormant.superblocks";
    const MAGIC: &[u8; 8] = b"bipldorm";

    fn queue() -> QueueId {
        Queues::shared().superblock()
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    fn encode(&self) -> u128 {
        u128::from(self.view.0) | u128::from(self.log_view.0) << 32
    }

    fn decode(revision: u64, value: u128) -> Option<Self> {
        let (view, log_view) = (View(value as u32), View((value >> 32) as u32));
        (log_view <= view).then_some(Self {
            revision,
            view,
            log_view,
        })
    }
}
