//! Recognises the files that have acknowledged data, or that a start needs in order to find it.
//!
//! These are the kinds of `core::file_kinds` that a node cannot rebuild. The names here are exact,
//! unlike the patterns there, so that an operator may delete a `notes.log` or a copy `0.bak/`.

use biplane_journal::DiskPath;

use crate::driver::storage::compression::names::plain_name;

/// What a path below the data folder names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DataPath {
    /// A folder that may have such files, directly or further down.
    Folder,
    Segment,
    OtherFile,
}

impl DataPath {
    pub(super) fn of(path: &DiskPath) -> Option<Self> {
        let parts: Vec<&str> = path.as_str().split('/').collect();
        match parts[..] {
            ["" | "commits" | "kept-writes" | "metadata" | "streams"] => Some(Self::Folder),
            ["partitions.known"]
            | ["commits", "redo.0" | "redo.1" | "redo.a" | "redo.b"]
            | ["metadata", "journal.wal" | "snapshot.bin"]
            | ["metadata", "superblock.a" | "superblock.b"]
            | ["metadata", "recovering" | "restored" | "refilled"]
            | ["streams", "dormant.superblocks" | "views.superblocks"] => Some(Self::OtherFile),
            ["kept-writes", name] if !name.contains('.') => Some(Self::OtherFile),
            ["streams", name] if name.ends_with(".tail") => Some(Self::OtherFile),
            ["streams", id, ref rest @ ..] if is_number(id) => Self::in_stream(rest),
            _ => None,
        }
    }

    fn in_stream(parts: &[&str]) -> Option<Self> {
        match parts {
            [] | ["topics"] => Some(Self::Folder),
            ["topics", id] | ["topics", id, "partitions"] if is_number(id) => Some(Self::Folder),
            ["topics", topic, "partitions", id, rest @ ..] if is_number(topic) && is_number(id) => {
                Self::in_partition(rest)
            }
            _ => None,
        }
    }

    fn in_partition(parts: &[&str]) -> Option<Self> {
        let is_log_folder = |name: &str| name.strip_prefix("prepares-").is_some_and(is_number);
        let is_segment = |name: &str| plain_name(name).strip_suffix(".log").is_some_and(is_number);
        match parts {
            [] | ["offsets"] | ["offsets", "consumers" | "groups"] => Some(Self::Folder),
            [name] if is_log_folder(name) => Some(Self::Folder),
            [name] if is_segment(name) => Some(Self::Segment),
            ["superblock.a" | "superblock.b" | "checkpoints"]
            | ["purge.gen" | "purge.floor" | "refills" | "install.begun"] => Some(Self::OtherFile),
            [name] if name.ends_with(".tail") => Some(Self::OtherFile),
            [folder, "prepares.wal"] if is_log_folder(folder) => Some(Self::OtherFile),
            ["offsets", "consumers" | "groups", id] if is_number(id) => Some(Self::OtherFile),
            _ => None,
        }
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::boot::CLEAN_STOP;
    use crate::core::file_kinds::{FILE_KINDS, Role};

    const PARTITION: &str = "streams/1/topics/2/partitions/3/";

    fn kind_of(path: &str) -> Option<DataPath> {
        DataPath::of(&DiskPath::new(&path.replace("P/", PARTITION)).unwrap())
    }

    #[test]
    fn the_kinds_of_files_that_cannot_be_rebuilt_are_recognised_and_no_others() {
        use Role::{Log, Offset, Segment, Snapshot, State};
        for kind in FILE_KINDS {
            for pattern in kind.pattern.split(' ') {
                let name = pattern.replace("superblock.*", "superblock.a");
                let name = name.replace("**", "*").replace(['*', '#'], "0");
                let has_data = matches!(kind.role, Log | Offset | Segment | Snapshot | State);
                // No running node has these markers.
                let expected = has_data && ![CLEAN_STOP, "fresh.unfinished"].contains(&&*name);
                assert_eq!(kind_of(&name).is_some(), expected, "{pattern}");
            }
        }
    }
}
