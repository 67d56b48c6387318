//! The *commit mark*: an extension of the record in `segments.end`, which a partition has while it
//! uses [shared commits](crate::shared_commits).
//!
//! Both slots of the file have the mark before the partition's first shared commit. So a start can
//! tell the folder that the redo files have writes for from any other copy at the same path, and
//! `biplane recover adopt` can tell that a folder is incomplete without them.

use super::segment_manifest;

/// The content of the extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CommitMark {
    /// Identifies the run of the node that wrote the record.
    pub(crate) run_id: u32,
    /// Whether later commits than this record may exist. A stop clears it once they are all synced
    /// in their own files, and the redo files are gone.
    pub(crate) is_open: bool,
}

impl CommitMark {
    pub(super) fn to_word(self) -> u64 {
        u64::from(self.run_id) | u64::from(self.is_open) << 32
    }

    pub(super) fn of_word(word: u64) -> Self {
        Self {
            run_id: word as u32,
            is_open: word >> 32 & 1 == 1,
        }
    }

    /// Returns the mark of the newest intact record of this `segments.end`.
    fn newest_in(end_file: &[u8]) -> Option<Self> {
        let marks = segment_manifest::commit_marks(end_file);
        marks.max_by_key(|(sequence, _)| *sequence)?.1
    }

    pub(crate) fn is_open_in(end_file: &[u8]) -> bool {
        Self::newest_in(end_file).is_some_and(|mark| mark.is_open)
    }

    /// Whether a stop of this run has closed the mark, so that its commits are all in place.
    pub(crate) fn is_closed_by_run(end_file: &[u8], run_id: u32) -> bool {
        let is_open = false;
        Self::newest_in(end_file) == Some(Self { run_id, is_open })
    }

    /// Whether this `segments.end` has the mark of a run, or is too damaged to tell.
    pub(crate) fn may_be_of_run(end_file: &[u8], run_id: u32) -> bool {
        let marks = Vec::from_iter(segment_manifest::commit_marks(end_file));
        let is_of_run = |mark: &Option<Self>| mark.is_some_and(|mark| mark.run_id == run_id);
        marks.is_empty() || marks.iter().any(|(_, mark)| is_of_run(mark))
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::Op;

    use super::*;
    use crate::format::segment_manifest::EndRecord;
    use crate::format::segments::Segment;

    fn slot(commit_mark: Option<CommitMark>) -> Vec<u8> {
        let record = EndRecord {
            sequence: 2,
            page_cache_id: 0,
            first: 0,
            written: 0,
            synced: Segment::empty(0),
            sum: Some(u64::MAX),
            scrubbed: Default::default(),
            checkpoint_op: Op::ZERO,
            commit_mark,
        };
        let bytes = record.encode(7);
        assert_eq!(EndRecord::decode(&bytes, 7), Some(record));
        bytes
    }

    #[test]
    fn only_an_intact_record_shows_that_a_folder_is_another_copy() {
        let marked = slot(Some(CommitMark {
            run_id: 5,
            is_open: true,
        }));
        assert!(CommitMark::is_open_in(&marked) && !CommitMark::is_open_in(&slot(None)));
        assert!(!CommitMark::may_be_of_run(&marked, 6));
        assert!(!CommitMark::may_be_of_run(&slot(None), 5));
        for at in 0..marked.len() {
            let mut flipped = marked.clone();
            flipped[at] ^= 1;
            assert!(CommitMark::may_be_of_run(&flipped, 5), "flipped at {at}");
            assert!(CommitMark::may_be_of_run(&marked[..at], 5), "cut at {at}");
        }
    }
}
