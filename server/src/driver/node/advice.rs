//! Advice for the operator of a node that fails to start or halts. It ends the last line that the
//! process prints.

use std::io::{self, ErrorKind};

use biplane_journal::{
    DiskError, DiskErrorKind, OpenError as JournalError, ReadFileError, ReplayError,
    SuperblockDecodeError, SuperblockError,
};
use biplane_metadata_plane::OpenError;
use biplane_metadata_plane::io::HaltReason;
use biplane_metadata_plane::snapshot::SnapshotError;
use biplane_partition_plane::recovery::IggyRefusal;
use rustix::io::Errno;

use crate::config::ConfigError;
use crate::core::boot::{FRESH_UNFINISHED, OrderKind, RESTORE_UNFINISHED, levels};
use crate::driver::net::tls::TlsError;
use crate::driver::node::BootError;
use crate::driver::node::encryption;
use crate::driver::observe::LoggingError;
use crate::driver::storage::boot_folder::RestoredNearby;
use crate::driver::storage::file_disk::FolderError;

const REPLACE: &str = "the data folder is damaged. If the other nodes are a majority, move it away \
    and start again: this node recovers its data from them (docs/operations.md, \"Replace a dead \
    node\"). A single node needs its backup";
const FOREIGN: &str = "this data folder belongs to another node or another cluster: compare \
     --replica-id, --data, cluster.name and the number of [[cluster.nodes]] with those it was \
     started with before";
const NEWER: &str = "the data was written by a newer release, or is damaged: start the release \
     that was running before; docs/operations.md, \"Replace a dead node\", if that does not help";
const REPORT: &str = "keep the data folder and the log, and report this: it should not be \
     possible. If the other nodes are a majority, the cluster goes on without this one";
const ROOM: &str = "free space on the disk of the data folder, or raise its quota, and start \
    again: nothing that was acknowledged is lost";
const PERMISSION: &str = "give the folder and all that is in it to the user that runs the node \
    (chown -R), and check that the file system is not read-only";
const CONFIGURATION: &str = "correct it; `biplane config check FILE` lists every problem of a \
     file at once";
const FILE: &str = "let --config or IGGY_CONFIG_PATH name a file that this user can read; \
    `biplane config example` prints a configuration to begin with";
const KIND: &str = "there is a file where a folder should be, or the other way round: choose \
    another data folder, or move away what does not belong there";
const DISK: &str = "the disk of the data folder is failing or missing: check the kernel log and \
    the mount, then start again. If the disk is lost, see docs/operations.md, \"Replace a dead \
    node\"";
const UNSUPPORTED: &str = "the file system of the data folder lacks an operation that a node \
    needs. Network shares and the shared folders of virtual machines often cannot sync a folder: \
    put the data on a local disk or a block device (docs/deployment.md, \"Disks\")";
pub(crate) const LIMITS: &str = "the system refuses threads or descriptors: raise its limits \
     (ulimit -n, ulimit -u, LimitNOFILE= of the unit) and start again";

fn of_io(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => PERMISSION,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => ROOM,
        ErrorKind::NotADirectory | ErrorKind::IsADirectory | ErrorKind::AlreadyExists => KIND,
        ErrorKind::NotFound => {
            "a parent folder is missing: create it, or mount what should be there"
        }
        _ => of_error_code(error.raw_os_error()),
    }
}

fn of_error_code(code: Option<i32>) -> &'static str {
    if is_unsupported(code) {
        UNSUPPORTED
    } else {
        DISK
    }
}

/// Tells a file system that lacks an operation from a disk that fails.
pub(crate) fn is_unsupported(code: Option<i32>) -> bool {
    // `fsync` answers `EINVAL` for a file that it does not support.
    let unsupported = [
        Errno::INVAL,
        Errno::NOSYS,
        Errno::NOTSUP,
        Errno::OPNOTSUPP,
        Errno::NOLCK,
    ];
    unsupported.iter().any(|it| Some(it.raw_os_error()) == code)
}

fn of_disk(error: &DiskError) -> &'static str {
    match error.kind {
        DiskErrorKind::NoSpace => ROOM,
        DiskErrorKind::Permission => PERMISSION,
        DiskErrorKind::WrongKind => KIND,
        DiskErrorKind::NotFound => REPLACE,
        DiskErrorKind::Io(code) => of_error_code(code),
    }
}

fn of_file(error: &ReadFileError) -> &'static str {
    match error {
        ReadFileError::Disk(error) => of_disk(error),
        ReadFileError::TooLong { .. } => REPLACE,
    }
}

fn of_superblock(error: &SuperblockError) -> &'static str {
    match error {
        SuperblockError::Disk(error) => of_disk(error),
        SuperblockError::IdentityMismatch { .. } => FOREIGN,
        SuperblockError::Unverifiable {
            error: SuperblockDecodeError::Version(_),
            ..
        } => NEWER,
        _ => REPLACE,
    }
}

fn of_metadata(error: &OpenError) -> &'static str {
    match error {
        OpenError::Limit(_) => CONFIGURATION,
        OpenError::Superblock(error) => of_superblock(error),
        OpenError::SnapshotRead(error) => of_file(error),
        OpenError::Journal(JournalError::Disk(error)) => of_disk(error),
        OpenError::Journal(JournalError::Foreign { .. }) => FOREIGN,
        OpenError::Snapshot(SnapshotError::Version(_) | SnapshotError::NewerRelease(_))
        | OpenError::Undecodable { .. } => NEWER,
        OpenError::SnapshotFile(_)
        | OpenError::Snapshot(_)
        | OpenError::Pairing(_)
        | OpenError::Journal(JournalError::OpOutOfReach { .. }) => REPLACE,
        OpenError::Replica(biplane_vsr::OpenError::SingleDamaged { .. }) => {
            "no other node has that operation. Restore a backup, or run `biplane recover \
             force-lead metadata`, which gives up that operation and all later ones"
        }
        OpenError::Replica(_) | OpenError::Path(_) => REPORT,
    }
}

fn of_listen(source: &io::Error) -> &'static str {
    match source.kind() {
        ErrorKind::AddrInUse => {
            "another process listens there, perhaps this node already: stop it (`ss -ltnp` names \
             it), or choose another port"
        }
        ErrorKind::AddrNotAvailable => {
            "the address does not belong to this host: correct it, or start again once the host \
             has it. To listen on all interfaces use 0.0.0.0 in the transport's `address`. If it \
             is the node's roster ip, such as a public address behind NAT, set \
             cluster.replica_bind_ip to an address of this host or to 0.0.0.0"
        }
        ErrorKind::PermissionDenied => {
            "ports below 1024 are privileged: choose a higher one, or give the process \
             CAP_NET_BIND_SERVICE"
        }
        _ => LIMITS,
    }
}

fn of_tls(error: &TlsError) -> &'static str {
    match error {
        TlsError::Unreadable { .. } => {
            "correct the path, and check that the node's user can read the file"
        }
        TlsError::Invalid { .. } | TlsError::Refused { .. } => {
            "name a certificate and its key, both PEM and matching each other"
        }
        TlsError::Mint(_) => REPORT,
    }
}

fn of_folder(error: &FolderError) -> &'static str {
    match error {
        FolderError::Unusable { path, source }
            if path.ends_with(OrderKind::ForceLead.file())
                && source.kind() == ErrorKind::InvalidData =>
        {
            "delete the file, and run `biplane recover force-lead` again if it is still needed"
        }
        FolderError::Unusable { path, source }
            if path.ends_with(FRESH_UNFINISHED) && source.kind() == ErrorKind::InvalidData =>
        {
            "start with --fresh again, which deletes the rest"
        }
        FolderError::Unusable { path, .. } if path.ends_with(RESTORE_UNFINISHED) => {
            "run `biplane restore` into this folder again; a standby is finished with --generation"
        }
        FolderError::Unusable { path, source }
            if path.ends_with(OrderKind::AcceptDamage.file())
                && source.kind() == ErrorKind::InvalidData =>
        {
            "delete the file, and run `biplane recover accept-damage` again if it is still needed"
        }
        FolderError::Unusable { path, source }
            if path.ends_with(levels::RECORD_FILE) && source.kind() == ErrorKind::InvalidData =>
        {
            "keep the folder, which is not damaged, and install the newer release again. A feature \
             level never falls"
        }
        FolderError::Unusable { source, .. }
            if source.get_ref().is_some_and(|it| it.is::<RestoredNearby>()) =>
        {
            "give `serve` and `restore` the same --data, or move the restored files away"
        }
        FolderError::Unusable { source, .. } => {
            match source.get_ref().and_then(|it| it.downcast_ref()) {
                Some(IggyRefusal::NotStopped(_)) => {
                    "start Apache Iggy on its folder unless it runs, stop it with SIGTERM, wait \
                     until it has exited, and copy the folder again"
                }
                Some(_) => {
                    "start this node on an empty folder, and the other nodes refill it \
                     (docs/reference/apache-iggy.md)"
                }
                None => of_io(source),
            }
        }
        FolderError::InUse { .. } => {
            "a node runs on it: stop that one, or give this one a folder of its own with --data"
        }
    }
}

pub(crate) fn of_config(error: &ConfigError) -> &'static str {
    match error {
        ConfigError::Unreadable { .. } => FILE,
        ConfigError::DotEnv { .. } => {
            "correct the file, one NAME=value a line, or check that this user can read it; \
             IGGY_ENV_PATH=/dev/null reads no file"
        }
        ConfigError::Foreign { .. } => {
            "if you trust the file, give its full path in IGGY_ENV_PATH for variables, or in \
             IGGY_CONFIG_PATH for a configuration; /dev/null in either reads no file"
        }
        ConfigError::Refused { .. } => CONFIGURATION,
        ConfigError::Rule { key, .. } if key.starts_with(encryption::SECTION) => encryption::ADVICE,
        ConfigError::Rule { .. } => "correct the command line or the configuration",
    }
}

pub(crate) fn of_boot(error: &BootError) -> &'static str {
    match error {
        BootError::Config(error) => of_config(error),
        BootError::Folder(error) => of_folder(error),
        BootError::Root(error) => error.advice().unwrap_or_else(|source| of_io(source)),
        BootError::Metadata { reason, .. } => of_metadata(reason),
        BootError::Redo {
            reason: ReplayError::Read(error),
            ..
        } => of_file(error),
        BootError::Redo { .. } => REPLACE,
        BootError::Secret(_) => {
            "all nodes need the same secret of at least 32 bytes, best in the environment: \
             IGGY_CLUSTER_AUTH_SHARED_SECRET"
        }
        BootError::Tls(error) => of_tls(error),
        BootError::Listen(error) => of_listen(&error.source),
        BootError::System(_) => LIMITS,
    }
}

pub(crate) fn of_logging(error: &LoggingError) -> &'static str {
    match error {
        LoggingError::Level { .. } => {
            "correct it: `info`, `debug`, or more finely `info,biplane_server=debug`"
        }
        LoggingError::Files(_) => {
            "check that the node's user can write there and that the disk has free space, or set \
             logging.file_enabled = false"
        }
    }
}

/// Returns why the metadata plane has halted, and what the operator should do.
pub(crate) fn metadata_halt(reason: &HaltReason) -> (String, &'static str) {
    use biplane_vsr::HaltReason as ReplicaHalt;
    match reason {
        HaltReason::SuperblockStuck => (
            "the superblock of the metadata group could not be written for longer than \
             cluster.superblock_wedged_fatal_timeout"
                .to_owned(),
            "the disk is failing: check the kernel log and the mount, then start again. Nothing \
             that was acknowledged is lost",
        ),
        HaltReason::Journal(error) => (
            format!("the log of the metadata group can no longer be written: {error}"),
            of_disk(&error.0),
        ),
        HaltReason::Replica(ReplicaHalt::AppendFailed { op }) => (
            format!(
                "operation {op} of the metadata group could be neither written nor rolled back"
            ),
            DISK,
        ),
        HaltReason::Replica(ReplicaHalt::ForkedLog { op }) => (
            format!(
                "log diverged: the primary's operation {op} of the metadata group does not \
                 chain to this node's log"
            ),
            REPORT,
        ),
        HaltReason::Undecodable { op, reason } => (
            format!("the committed operation {op} of the metadata group does not decode: {reason}"),
            "another node runs a newer release: start that one here, too",
        ),
    }
}

pub(crate) const OLD_COPY: &str = "start it again, and the other nodes refill it";

pub(crate) const FILE_LOST: &str = "keep cleanup jobs and other programs out of the data folder, \
    and start again. A node of a cluster gets the data from its peers; a single node needs a copy \
    of the file, or its backup (docs/operations.md, \"Files are deleted while a node runs\")";

/// What to do about two histories of the metadata group.
pub(crate) const CONFLICT: &str = "the other nodes formed a new cluster or were forced to lead; \
     this node's files are unchanged. If they run without their volumes, put those back, in any \
     order, and start this node again. If their folders are lost, follow docs/operations.md, \
     \"Restore a cluster from the copy of one node\", with this folder as the copy. Only to give \
     up this node's data, move its folder away and start again";

/// The same for a partition.
pub(crate) const PARTITION_HALT: &str = "if the reason is the disk, check its free space and the \
    kernel log, then start again; nothing that was acknowledged is lost. If it is not, keep the \
    data folder and report it";

/// For a stop that ended before the disk had everything.
pub(crate) const UNSAVED: &str = "free disk space or check the disk, then start again. Stop no \
    other node before this one is ready: its peers may have the only copy of the last messages";

#[cfg(test)]
mod tests {
    use biplane_journal::{DiskPath, DiskVerb, SuperblockCopy};

    use super::*;

    fn disk(kind: DiskErrorKind) -> DiskError {
        DiskError {
            verb: DiskVerb::Write,
            path: DiskPath::new("metadata/log").expect("a path"),
            kind,
        }
    }

    #[test]
    fn a_full_disk_is_told_from_a_broken_one_and_from_a_lost_file() {
        for (kind, word) in [
            (DiskErrorKind::NoSpace, "free space"),
            (DiskErrorKind::Permission, "chown"),
            (DiskErrorKind::Io(Some(5)), "kernel log"),
            (DiskErrorKind::NotFound, "move it away"),
            (DiskErrorKind::WrongKind, "choose another data folder"),
        ] {
            let error = HaltReason::Journal(biplane_journal::WalError(disk(kind)));
            let (reason, advice) = metadata_halt(&error);
            assert!(reason.contains("metadata/log"), "{reason}");
            assert!(advice.contains(word), "{kind:?}: {advice}");
            let error = OpenError::Superblock(SuperblockError::Disk(disk(kind)));
            assert!(of_metadata(&error).contains(word), "{kind:?}");
        }
    }

    #[test]
    fn only_damage_costs_a_node_its_data() {
        let copy = SuperblockCopy::A;
        let damaged = |error| OpenError::Superblock(SuperblockError::Unverifiable { copy, error });
        assert_eq!(of_metadata(&damaged(SuperblockDecodeError::Seal)), REPLACE);
        let newer = damaged(SuperblockDecodeError::Version(9));
        assert_eq!(of_metadata(&newer), NEWER);
        let release = OpenError::Snapshot(SnapshotError::NewerRelease(9));
        assert_eq!(of_metadata(&release), NEWER);
    }
}
