//! The table of all kinds of files in a data folder. For each it says how damage and absence are
//! detected, and how the content is recovered, so that no file is added without such a plan.
//!
//! Tests fail when a real or simulated folder has a file that this table lacks, and when
//! docs/protocol/storage.md differs from it. The simulator chooses its damage by [`Role`], and
//! `--fresh` deletes only what the table names.
//!
//! The files whose names do not explain them are:
//!
//! - `fresh.unfinished`: exists while `--fresh` deletes the data.
//! - `runtime/shared-with-other-files`: the runtime folder had a user's files before any start.
//! - `*.order`: an *order*, which is an operator's command that waits for the next start.
//! - `disk.probe`: the target of the writes that test the disk.
//! - `reserve.*`: the disk space and the inodes of the reserve.
//! - `runtime/format.*`, `runtime/levels`, `roster.jumps`: empty files that `boot::migrate` reads.
//! - `stopped.cleanly`: exists from a stop that synced everything until the next start.
//! - `roster.progress`: the counters that detect an old copy.
//! - `partitions.view`: the view floor.
//! - `restore.*`, `metadata/restored`: the id, the origin and the progress of a restore.
//! - `metadata/refilled`: the topology revision when the metadata's refill ended. A partition
//!   created up to then may have run on this node before it lost its data.
//! - `encryption.*`: the record of which encryption keys are and were in use.
//! - `quic-reset.key`: the secret for QUIC's stateless resets.
//! - `root.password`: the password that a single node has generated for root, for the operator.
//! - `standby.prom`: the metrics of a standby.
//! - `redo.in-use`, `redo.mirrored`, `*.kept`: exist only while the redo files of a cluster or of a
//!   single node, or a file of kept writes, do.
//! - `dormant.superblocks`, `views.superblocks`: the views of dormant and of other partitions.
//! - `*.tail`, `tail.manifest`: the tail log's files, and their list.
//! - `*.deleted.*`: a partition folder that is being removed.
//! - `offsets/*/*.deleted`: the tombstone of a deleted consumer offset.
//! - `*.zst`: the compressed form of the segment without that suffix.
//! - `checkpoints`: which op the segments of a partition without a prepare log are the result of.
//! - `durability`: exists in a partition that was converted to `persisted`.
//! - `owner`: the incarnation and the history that a partition's folder belongs to.
//! - `refills`: how often the node has replaced a lost folder of the partition.
//! - `install.begun`: exists while an install is unfinished.

use std::sync::LazyLock;

/// Stands for the folder of any partition in a [`FileKind::pattern`].
const PARTITION: &str = "P/";
/// The pattern of that folder.
const PARTITION_FOLDER: &str = "streams/#/topics/#/partitions/#/";
/// The table's name for the folder of the log files, wherever the configuration puts it.
pub const LOGS: &str = "logs";
/// What else belongs to a node: a file of Apache Iggy, the temporary file of a restore by
/// 0.7.0 or earlier, and anything in the folder of a partition, whichever server wrote it.
const ALSO_OWN: [&str; 3] = [
    "state/log",
    "restore.tmp",
    "streams/#/topics/#/partitions/**",
];

/// What a node loses with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Prepares that the node may have acknowledged.
    Log,
    /// The record of what a log must have.
    Witness,
    /// The metadata state that the ops before the log's first entry produced.
    Snapshot,
    /// Messages.
    Segment,
    /// A consumer offset.
    Offset,
    /// Nothing: the node rebuilds the file from others, or does without it.
    Derived,
    /// What a start needs to know of the last run, such as views or the newest ops.
    State,
    /// What the nodes have agreed on outside the logs, or an operator command.
    Setting,
    /// Nothing: no start relies on its content.
    Scratch,
}

/// One row of the table.
#[derive(Debug)]
pub struct FileKind {
    /// Paths below the data folder, separated by spaces. `*` stands for any part of a name, `**`
    /// for any part of a path, `#` for a number, and `P/` for the folder of a partition.
    pub pattern: &'static str,
    /// What a node loses with it.
    pub role: Role,
    /// What detects a flipped bit, or a file that is truncated or empty.
    pub damage: &'static str,
    /// What detects that the file is missing.
    pub absence: &'static str,
    /// What brings its content back.
    pub recovery: &'static str,
}

impl FileKind {
    /// Returns the kind of the file at this path below a data folder.
    pub fn of(path: &str) -> Option<&'static Self> {
        FILE_KINDS.iter().find(|kind| kind.matches(path))
    }

    fn matches(&self, path: &str) -> bool {
        // Takes `NAME` from `streams/S/topics/T/partitions/P/NAME`.
        let in_partition = path.splitn(7, '/').nth(6);
        self.pattern
            .split(' ')
            .any(|pattern| match pattern.strip_prefix(PARTITION) {
                Some(name) => in_partition.is_some_and(|rest| matches(name, rest)),
                None => matches(pattern, path),
            })
    }
}

/// The patterns that name a place. Those that begin with `**` would match a user's files too.
static OWN_PATTERNS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let listed = FILE_KINDS.iter().flat_map(|kind| kind.pattern.split(' '));
    let anchored = listed.filter(|pattern| !pattern.starts_with("**"));
    let all = ALSO_OWN.into_iter().chain(anchored);
    all.map(|it| it.replace(PARTITION, PARTITION_FOLDER))
        .collect()
});

/// Whether Biplane or Apache Iggy writes a file at this path below a data folder.
pub fn is_own_file(path: &str) -> bool {
    let is_listed = |path: &str| OWN_PATTERNS.iter().any(|it| matches(it, path));
    // A temporary or quarantined file has the name of its original, and a suffix.
    let mut originals = path.match_indices('.').map(|(dot, _)| &path[..dot]);
    is_listed(path) || FileKind::of(path).is_some() && originals.any(is_listed)
}

/// Whether such a file can lie below this folder.
pub fn is_own_folder(path: &str) -> bool {
    OWN_PATTERNS.iter().any(|pattern| {
        let mut folders = pattern.match_indices('/').map(|(end, _)| &pattern[..end]);
        folders.any(|folder| matches(folder, path))
    })
}

fn matches(pattern: &str, path: &str) -> bool {
    let Some(wildcard) = pattern.find(['*', '#']) else {
        return pattern == path;
    };
    let (prefix, rest) = pattern.split_at(wildcard);
    let Some(path) = path.strip_prefix(prefix) else {
        return false;
    };
    let (rest, mut lengths) = if let Some(rest) = rest.strip_prefix("**") {
        (rest, 0..=path.len())
    } else if let Some(rest) = rest.strip_prefix('#') {
        (
            rest,
            1..=path.bytes().take_while(u8::is_ascii_digit).count(),
        )
    } else {
        (&rest[1..], 0..=path.find('/').unwrap_or(path.len()))
    };
    lengths.any(|skipped| path.get(skipped..).is_some_and(|left| matches(rest, left)))
}

const fn kind(
    pattern: &'static str,
    role: Role,
    [damage, absence, recovery]: [&'static str; 3],
) -> FileKind {
    FileKind {
        pattern,
        role,
        damage,
        absence,
        recovery,
    }
}

const CHECKSUM: &str = "checksum";
const UNREAD: [&str; 3] = ["nothing reads it", "not needed", "not needed"];
const EMPTY: &str = "it has no content";
const NORMAL: &str = "nothing: absence is normal";
const ANY_START: &str = "each start";
const PEERS: &str = "the peers";

/// All kinds of files. The first row that matches a path counts.
#[rustfmt::skip]
pub static FILE_KINDS: &[FileKind] = &[
    kind("**.fenced **.fenced.zst **.fenced.*/**", Role::Scratch, UNREAD),
    kind("**.tmp streams/#/topics/#/partitions/*.deleted.*/**", Role::Scratch, UNREAD),
    kind("biplane.lock disk.probe logs/iggy-server.log* reserve.space reserve.inodes/* \
          standby.prom restore.handover restore.readers runtime/current_config.toml", Role::Scratch,
        ["nothing relies on its content", "not needed", "created again"]),
    kind("runtime/format.# runtime/levels", Role::Derived,
        [EMPTY, ANY_START, "written again; see [older builds](#older-builds)"]),
    kind("runtime/shared-with-other-files", Role::Setting,
        [EMPTY, NORMAL, "none: the next start empties the runtime folder"]),
    kind("fresh.unfinished", Role::State,
        ["only its name counts", NORMAL, "another start with `--fresh`"]),
    kind("stopped.cleanly", Role::State,
        [EMPTY, NORMAL, "the node starts as after a crash"]),
    kind("roster.level roster.jumps roster.history roster.progress partitions.view", Role::Setting,
        [CHECKSUM, NORMAL, "the reports of the peers"]),
    kind("roster.freeze", Role::Setting,
        ["checksum; the node then counts as frozen", NORMAL, "the peers, or `biplane freeze`"]),
    kind("force-lead.order accept-damage.order root-password.order", Role::Setting,
        ["its syntax, or a checksum", NORMAL, "the operator gives the order again"]),
    kind("restore.id restore.origin restore.unfinished restore.unused", Role::Setting,
        ["comparison with the peers or the backup", NORMAL, "a copy from a peer, or a restore"]),
    kind("streams/restore.aside/**", Role::Scratch,
        ["the record of the restore", "the record of the restore", "copied again from the backup"]),
    kind("encryption.fingerprint encryption.keys", Role::Setting,
        ["comparison with the keys", "a start with a key", "written again from the keys"]),
    kind("quic-reset.key", Role::Derived,
        ["its length", ANY_START, "a new random key"]),
    kind("partitions.known", Role::State,
        [CHECKSUM, "the metadata", PEERS]),
    kind("commits/redo.a commits/redo.b", Role::State,
        ["checksums, and the other file", "`redo.mirrored`", "the other file"]),
    kind("commits/redo.*", Role::State,
        ["checksums, and the length in its first block", "`redo.in-use`", PEERS]),
    kind("kept-writes/*", Role::State,
        [CHECKSUM, "its `.kept` marker", PEERS]),
    kind("redo.in-use redo.mirrored streams-*.kept streams/tail.manifest", Role::Derived,
        ["a checksum, where it has entries", NORMAL, "written again"]),
    kind("metadata/root.user", Role::Setting,
        ["`root.checksums`", ANY_START, "the snapshot, a copy from a peer, or the environment"]),
    kind("root.password", Role::Scratch,
        ["nothing reads it", "not needed", "`biplane recover root-password` sets another"]),
    kind("metadata/root.checksums", Role::Derived,
        [CHECKSUM, ANY_START, "written again"]),
    kind("metadata/recovering metadata/restored metadata/refilled", Role::State,
        ["its content", NORMAL, PEERS]),
    kind("metadata/journal.wal", Role::Log,
        ["checksums and the witness", "the witness and `partitions.known`", PEERS]),
    kind("metadata/journal.witness P/prepares-*/prepares.witness", Role::Witness,
        [CHECKSUM, "its log", "written again from its log"]),
    kind("metadata/snapshot.bin", Role::Snapshot,
        [CHECKSUM, "the superblock", PEERS]),
    kind("metadata/superblock.* P/superblock.*", Role::State,
        [CHECKSUM, "the other copy", PEERS]),
    kind("streams/dormant.superblocks streams/views.superblocks", Role::State,
        [CHECKSUM, "`partitions.known`", PEERS]),
    kind("streams/*.tail P/*.tail", Role::State,
        ["checksums and `tail.manifest`", "`tail.manifest`", PEERS]),
    kind("P/*.log", Role::Segment,
        ["checksums and `segments.end`", "`segments.table` and `segments.end`", PEERS]),
    kind("P/*.log.zst", Role::Segment,
        ["a checksum in each frame and table", "`segments.table` and `segments.end`", PEERS]),
    kind("P/*.index", Role::Derived,
        ["comparison with its segment", "its segment", "rebuilt from its segment"]),
    kind("P/segments.end P/segments.table", Role::Derived,
        [CHECKSUM, ANY_START, "rebuilt from the segments"]),
    kind("P/offsets/*/*.deleted", Role::Scratch,
        ["only its name counts", "it looks like a missing offset file", "not needed"]),
    kind("P/offsets/consumers/* P/offsets/groups/*", Role::Offset,
        [CHECKSUM, "`segments.table` or `checkpoints`", "`checkpoints`, or the peers"]),
    kind("P/checkpoints", Role::State,
        ["checksums and `segments.end`", "`segments.end`", "the tail log and the peers"]),
    kind("P/prepares-*/prepares.wal", Role::Log,
        ["checksums and the witness", "`segments.end`", PEERS]),
    kind("P/purge.gen P/purge.floor", Role::State,
        ["the checksum of `purge.floor`", "the other file", "the other file, or the log"]),
    kind("P/owner P/receipts", Role::Derived,
        [CHECKSUM, NORMAL, "written again"]),
    kind("P/durability", Role::Derived,
        [CHECKSUM, "the prepare log, or the topic's options", "written again"]),
    kind("P/refills P/install.begun", Role::State,
        ["`partitions.known`", "`partitions.known`", PEERS]),
    kind("P/*.staging P/*.staging.zst", Role::Scratch,
        ["the manifest of the transfer", "not needed", "fetched again"]),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stays_within_a_name_and_two_stars_do_not() {
        let role = |path: &str| FileKind::of(path).map(|kind| kind.role);
        let partition = "streams/1/topics/20/partitions/3";
        assert_eq!(role(&format!("{partition}/07.log")), Some(Role::Segment));
        assert_eq!(role(&format!("{partition}/other/07.log")), None);
        let quarantined = format!("{partition}.fenced.1/offsets/groups/7");
        assert_eq!(role(&quarantined), Some(Role::Scratch));
        assert_eq!(role("roster.unknown"), None);
    }
}
