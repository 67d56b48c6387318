//! What `restore` and `verify` read: a backup, or the data folder of a stopped node.

mod backup;
mod node;
mod older;

use std::ops::Range;
use std::path::{Path, PathBuf};

use biplane_metadata_plane::snapshot::Snapshot;
use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::GroupSpec;
use biplane_partition_plane::offline::{Contents, Sink};
use biplane_wire::GroupId;

use super::archive::{Archive, ArchiveError};
use super::files::{At as _, FileError};
use super::progress::Progress;
use super::words;
use crate::core::group_specs;

/// Why a directory cannot be read at all.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{} is neither a backup nor the data folder of a node", .0.display())]
    Unknown(PathBuf),
    #[error("a node is running on {}: stop it first, or use `biplane backup`", .0.display())]
    Running(PathBuf),
    #[error(
        "{} holds an interrupted restore: run `biplane restore` into it again",
        .0.display()
    )]
    Unfinished(PathBuf),
}

impl SourceError {
    /// Whether the directory is the right one, and is damaged or incomplete.
    pub(super) fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Archive(ArchiveError::Damaged(..) | ArchiveError::Incomplete(_))
                | Self::Unfinished(_)
        )
    }
}

/// What a finding means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Severity {
    /// Damage to messages, consumer offsets or metadata.
    Data,
    /// The end of a partition cannot be read. A crash of an earlier release leaves that too.
    Tail,
    /// Damage to a file that a restore does not need.
    Bookkeeping,
    /// Nothing is damaged, but the node had not received all of it yet.
    Incomplete,
}

/// Something that is wrong in a directory.
#[derive(Debug, Clone)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    /// `None` for what belongs to no partition.
    pub(super) group: Option<GroupId>,
    pub(super) offsets: Option<Range<u64>>,
    /// The file and what is wrong with it.
    pub(super) text: String,
}

impl Finding {
    fn new(severity: Severity, group: Option<GroupId>, text: impl ToString) -> Self {
        Self {
            severity,
            group,
            offsets: None,
            text: text.to_string(),
        }
    }

    pub(super) fn describe(&self, state: &MetadataState) -> String {
        let partition = self.group.map(|group| words::partition(state, group));
        let offsets = self.offsets.as_ref().map(words::offsets);
        let place: Vec<String> = partition.into_iter().chain(offsets).collect();
        match place.is_empty() {
            true => self.text.clone(),
            false => format!("{}: {}", place.join(", "), self.text),
        }
    }
}

/// The partitions of a source.
pub(super) trait Partitions {
    /// Bytes that hold the partition's messages.
    fn bytes(&self, spec: &GroupSpec) -> u64;

    /// Reads every byte of the partition, and lists all damage.
    fn check(&self, spec: &GroupSpec, progress: &Progress) -> Vec<Finding>;

    /// Gives `sink` the partition's batches in order. They are all of them and intact only if this
    /// returns `Ok` and `sink` did not break. A damaged tail is left out if it is `accepted`.
    fn read(
        &self,
        spec: &GroupSpec,
        accepted: bool,
        sink: &mut Sink<'_>,
    ) -> Result<Contents, Finding>;
}

/// An open directory. No node or backup can write to it meanwhile.
pub(super) struct Source<'a> {
    /// Such as "backup of cluster …".
    pub(super) title: String,
    pub(super) is_backup: bool,
    /// As far as it can be read.
    pub(super) metadata: Snapshot,
    /// What is wrong outside the partitions.
    pub(super) findings: Vec<Finding>,
    pub(super) partitions: &'a dyn Partitions,
}

impl Source<'_> {
    /// Opens `path` for the time of `work`.
    pub(super) fn with<T>(
        path: &Path,
        work: impl FnOnce(Source<'_>) -> T,
    ) -> Result<T, SourceError> {
        path.read_dir().at(path)?;
        if Archive::is_at(path) {
            backup::with(path, work)
        } else {
            node::with(path, work)
        }
    }

    pub(super) fn specs(&self) -> Vec<GroupSpec> {
        group_specs(&self.metadata.state)
    }
}
