//! How the messages that a replica has stored relate to its group's log.

use crate::format::batch::BatchHeader;
use crate::recovery::scan::BatchMark;

/// What elections and installs have shown of the messages. The three facts are independent.
#[derive(Debug, Default)]
pub(crate) struct History {
    is_incomplete: bool,
    is_diverged: bool,
    has_base: bool,
}

impl History {
    pub(crate) fn recovered(is_incomplete: bool) -> Self {
        Self {
            is_incomplete,
            ..Self::default()
        }
    }

    /// An install was cut short, so the messages are only a part of some state.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// The messages are not the group's: those that an install replaces are quarantined.
    pub(crate) fn is_diverged(&self) -> bool {
        self.is_diverged
    }

    /// The state at op 0 was not empty: the log continues that of an older primary.
    pub(crate) fn has_base(&self) -> bool {
        self.has_base
    }

    /// The replica has given up its position.
    pub(crate) fn on_detached(&mut self, is_diverged: bool) {
        self.is_diverged = is_diverged;
    }

    /// The replica takes its messages for the state at op 0.
    pub(crate) fn on_attached(&mut self) {
        self.is_diverged = false;
        self.note_base();
    }

    pub(crate) fn note_base(&mut self) {
        self.has_base = true;
    }

    /// The messages are the group's now, by an election or a whole install.
    pub(crate) fn confirm(&mut self) {
        self.is_incomplete = false;
        self.is_diverged = false;
    }
}

/// Whether committed batches may repeat what the segments had at a start or an install.
#[derive(Debug)]
pub(crate) enum Replay {
    Over,
    /// With base offset and checksum of the last batches on disk: what is delivered again must be
    /// the same.
    Against(Vec<BatchMark>),
}

impl Replay {
    pub(super) fn is_over(&self) -> bool {
        matches!(self, Self::Over)
    }

    /// Whether a committed batch below the end of the segments may be the one that is there.
    pub(super) fn repeats(&self, batch: &BatchHeader) -> bool {
        let Self::Against(marks) = self else {
            return false;
        };
        match marks.binary_search_by_key(&batch.base_offset, |mark| mark.0) {
            Ok(at) => marks[at].1 == batch.checksum,
            // Nothing is known of what lies before the first mark.
            Err(0) => marks
                .first()
                .is_none_or(|first| first.0 >= batch.meta().next_offset()),
            Err(_) => false,
        }
    }
}
