//! Divides the disk reserve among the kinds of files. The reserve is space that a node sets apart,
//! and releases when its disk is full.
//!
//! Writes of messages are retried until they succeed, and would use up the reserve before an
//! operator could log in and delete a topic. But some of those writes must complete before the node
//! can free any space. So each kind of file may use the reserve down to its own *floor*: the bytes
//! that it must leave free.

use biplane_journal::DiskPath;

/// Whether a file contains messages or belongs to them: a segment, its index, a prepare log, the
/// tail log, or a file staged by a state transfer. A driver lets these use only a part of the space
/// that it has reserved for a full disk.
#[must_use]
pub fn holds_messages(path: &DiskPath) -> bool {
    let path = path.as_str();
    let patterns = [".log", ".index", "/prepares-", ".staging", ".tail"];
    path.starts_with("streams/") && patterns.iter().any(|mark| path.contains(mark))
}

/// Returns the bytes of a released `reserve` that must stay free when a request makes this file
/// grow. `is_replaced` says that the request rewrites the whole file.
#[must_use]
pub fn reserve_floor(path: &DiskPath, is_replaced: bool, reserve: u64) -> u64 {
    let name = path.as_str();
    // These are the redo files.
    if name.starts_with("commits/redo.") {
        reserve / 4
    } else if is_replaced || !holds_messages(path) {
        0
    } else if name.contains("/prepares-") {
        // Prepare logs get more than segments, because purges, deletions and retention markers must
        // be logged before they free space.
        reserve / 4
    } else if name.contains(".staging") || name.contains(".tail") {
        reserve
    } else {
        // Segments get a part, because a consumer offset is stored only after the messages that
        // were acknowledged before it.
        reserve / 2
    }
}

/// Returns the bytes of a `reserve` that prepare logs can use and segments cannot. This also limits
/// the writes that only the redo files have, so that they can still be copied to the prepare logs
/// when the disk is full.
pub(crate) fn redo_share(reserve: u64) -> u64 {
    reserve / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_leave_half_of_the_reserve_and_prepare_logs_a_quarter() {
        let floor = |name: &str, is_replaced| {
            let path = name.replace('@', "streams/0/topics/0/partitions/0");
            reserve_floor(&DiskPath::new(&path).unwrap(), is_replaced, 100)
        };
        assert_eq!(floor("streams/1-2.tail", false), 100);
        assert_eq!(floor("@/0.log.staging", false), 100);
        assert_eq!(floor("@/0.log", false), 50);
        assert_eq!(floor("@/0.index", false), 50);
        assert_eq!(floor("@/prepares-1/prepares.wal", false), 25);
        assert_eq!(floor("commits/redo.0", true), 25);
        assert_eq!(floor("@/prepares-1/prepares.wal", true), 0);
        assert_eq!(floor("@/checkpoints", false), 0);
        assert_eq!(floor("metadata/journal.wal", false), 0);
    }
}
