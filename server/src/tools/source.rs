//! What `restore` and `verify` read: a backup, or the data folder of a stopped node.

mod backup;
mod foreign;
mod node;
mod older;

use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::time::Duration;

use biplane_metadata_plane::snapshot::Snapshot;
use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::Log;
use biplane_partition_plane::offline::{Contents, Sink};
use biplane_wire::GroupId;
use serde_json::{Value, json};

pub(super) use self::backup::{Checked, read_backup_chunk};
pub(super) use self::foreign::Foreign;
pub(super) use self::node::current_partitions;
use super::archive::generations::Generation;
use super::archive::{Archive, ArchiveError, Manifest};
use super::deadline::parse_timeout;
use super::files::{self, At as _, FileError};
use super::progress::Progress;
use super::store::{Access, Location, StoreError};
use super::words;
use crate::core::group_specs;
use crate::core::monitor::group_number;
use crate::core::used_keys::UsedKeys;
use crate::driver::storage::boot_folder::FINGERPRINT;
use crate::driver::storage::file_disk::FileView;

// The flags with which `restore` and `verify` open a backup. A doc comment would become their help.
#[derive(Debug, clap::Args)]
pub(super) struct Choice {
    /// A generation of the backup, as `biplane backup --list` names it
    #[arg(long, value_name = "NAME", value_parser = Generation::parse)]
    pub(super) generation: Option<Generation>,
    /// Give up when a request to a bucket has failed for this long
    #[arg(long, default_value = "60s", value_parser = parse_timeout)]
    pub(super) timeout: Duration,
}

/// Why a directory cannot be read at all.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{} is not a backup, so --generation does not apply", .0.display())]
    NoGenerations(PathBuf),
    #[error("{} is neither a backup nor the data folder of a node", .0.display())]
    Unknown(PathBuf),
    #[error("a node is running on {}: stop it first, or use `biplane backup`", .0.display())]
    Running(PathBuf),
    #[error("{} is partly deleted: a start with --fresh was interrupted", .0.display())]
    PartlyDeleted(PathBuf),
    #[error(
        "{} holds an interrupted restore or a standby: run `biplane restore` into it again",
        .0.display()
    )]
    Unfinished(PathBuf),
}

impl SourceError {
    /// Whether a run has removed the generation since the backup was opened.
    pub(super) fn is_removal(&self) -> bool {
        matches!(self, Self::Archive(ArchiveError::Removed(..)))
    }

    /// Whether the source is damaged or incomplete, as opposed to a wrong or unreachable location.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Self::Archive(error) => error.is_damage(),
            other => matches!(other, Self::Unfinished(_)),
        }
    }
}

/// What a finding means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Severity {
    /// Damage to messages, consumer offsets or metadata.
    Data,
    /// The end of a partition cannot be read. A crash of an earlier release leaves that too.
    Tail,
    /// A single node has lost these messages in a crash, before it had synced them.
    Unsynced,
    /// The folder seems to have files of an earlier copy beside those of a later one.
    Leftover,
    /// Damage to a file that a restore does not need.
    Bookkeeping,
    /// Nothing is damaged, but the node had not received all of it yet.
    Incomplete,
    /// Nothing is damaged, but the node would not open the partition's folder.
    Misplaced,
    /// A file could not be read from a bucket, for a reason other than damage.
    Unread,
    /// A run has removed the generation and these messages while they were read.
    Removed,
}

impl Severity {
    /// The word that precedes a finding in the output of `verify`, and its `kind` in JSON.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Data | Self::Tail | Self::Bookkeeping => "damaged",
            Self::Unsynced => "unsynced",
            Self::Leftover => "leftover",
            Self::Misplaced => "misplaced",
            Self::Incomplete => "incomplete",
            Self::Unread | Self::Removed => "unreadable",
        }
    }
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
    pub(super) fn new(severity: Severity, group: Option<GroupId>, text: impl ToString) -> Self {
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
        if place.is_empty() {
            self.text.clone()
        } else {
            format!("{}: {}", place.join(", "), self.text)
        }
    }

    /// Without `state`, the names of stream and topic are null.
    pub(super) fn to_json(&self, state: Option<&MetadataState>) -> Value {
        let key = self.group.and_then(|group| group.unpack());
        let stream = key.and_then(|key| state?.streams().by_id().get(&key.stream));
        let topic = key.and_then(|key| stream?.topics().get(&key.topic));
        let offsets = self.offsets.as_ref();
        let bounded = offsets.filter(|offsets| offsets.end != u64::MAX);
        json!({
            "kind": self.severity.label(),
            "group": self.group.map(group_number),
            "stream": stream.map(|stream| stream.name.to_string()),
            "topic": topic.map(|topic| topic.name.to_string()),
            "partition": key.map(|key| key.partition),
            "first_offset": offsets.map(|offsets| offsets.start),
            "last_offset": bounded.map(|offsets| offsets.end.saturating_sub(1).max(offsets.start)),
            "text": self.text,
        })
    }
}

/// The partitions of a source.
pub(super) trait Partitions {
    /// Bytes that hold the partition's messages.
    fn bytes(&self, spec: &Log) -> u64;

    /// Reads every byte of the partition, and lists all damage.
    fn check(&self, spec: &Log, progress: &Progress) -> Vec<Finding>;

    /// Says which reads come next, in this order.
    fn plan(&self, _reads: &mut dyn Iterator<Item = (GroupId, Range<u64>)>) {}

    /// Gives `sink` the batches that begin at these `offsets`, in order. They are all of them and
    /// intact only if this returns `Ok` and `sink` did not break. Damaged messages are skipped
    /// where that is possible and `accept` agrees.
    fn read(
        &self,
        spec: &Log,
        offsets: Range<u64>,
        accept: &mut dyn FnMut(&Finding) -> bool,
        sink: &mut Sink<'_>,
    ) -> Result<Contents, Finding>;
}

/// The kind of a source.
pub(super) enum Origin<'a> {
    /// A generation, in a backup or in the folder of a standby.
    Backup {
        manifest: &'a Manifest,
        /// Name and freeze of the latest generation, if that is another one.
        later: Option<(Generation, Option<String>)>,
    },
    Node {
        path: &'a Path,
        /// Whether it is a single node that has stopped cleanly, and so has all that it has served.
        is_final: bool,
    },
}

/// An open backup or data folder. No node or backup can write to a directory meanwhile.
pub(super) struct Source<'a> {
    /// Such as "backup of cluster …".
    pub(super) title: String,
    pub(super) origin: Origin<'a>,
    /// The metadata, as far as it can be read.
    pub(super) metadata: Snapshot,
    /// What is wrong outside the partitions.
    pub(super) findings: Vec<Finding>,
    pub(super) partitions: &'a dyn Partitions,
}

impl Source<'_> {
    /// Opens `location` and calls `work` with it. Of a backup it opens the chosen generation, or
    /// the latest.
    pub(super) fn with<T>(
        location: &Location,
        choice: &Choice,
        access: Access,
        work: impl FnOnce(Source<'_>) -> T,
    ) -> Result<T, SourceError> {
        if let Some(path) = location.other_folder() {
            return match choice.generation {
                Some(_) => Err(SourceError::NoGenerations(path.to_owned())),
                None => Source::with_node(path, work),
            };
        }
        let archive = Archive::open(location, access, choice.timeout)?;
        let _pin = archive.pin();
        Source::with_backup(&archive, choice.generation.as_ref(), work)
    }

    /// Opens a generation, or the latest, for the time of `work`.
    pub(super) fn with_backup<T>(
        archive: &Archive,
        generation: Option<&Generation>,
        work: impl FnOnce(Source<'_>) -> T,
    ) -> Result<T, SourceError> {
        backup::with(archive, generation, &Checked::default(), work)
    }

    /// Calls `work` with each generation, or only with the chosen one, until it breaks. Checks skip
    /// the chunks in `checked`.
    pub(super) fn with_each(
        location: &Location,
        choice: &Choice,
        checked: &Checked,
        mut work: impl FnMut(Result<Source<'_>, SourceError>) -> ControlFlow<()>,
    ) -> Result<(), SourceError> {
        if choice.generation.is_some() || location.other_folder().is_some() {
            let work = |source: Source<'_>| work(Ok(source));
            return Source::with(location, choice, Access::Read, work).map(drop);
        }
        let archive = Archive::open(location, Access::Read, choice.timeout)?;
        let _pin = archive.pin();
        for generation in archive.generations() {
            let flow = backup::with(&archive, generation, checked, |source| work(Ok(source)));
            if flow.unwrap_or_else(|error| work(Err(error))).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Opens the data folder of a stopped node for the time of `work`.
    pub(super) fn with_node<T>(
        path: &Path,
        work: impl FnOnce(Source<'_>) -> T,
    ) -> Result<T, SourceError> {
        path.read_dir().at(path)?;
        node::with(path, work)
    }

    /// Whether it is a final generation whose freeze is not known to be undone.
    pub(super) fn is_final(&self) -> bool {
        let Origin::Backup { manifest, later } = &self.origin else {
            return false;
        };
        // Nothing changes during a freeze, so a later run that is not of the same freeze means that
        // it was undone.
        manifest.is_final() && later.iter().all(|(_, freeze)| *freeze == manifest.freeze)
    }

    /// Returns the content of the file with which a restored node refuses to start without the
    /// source's encryption key.
    pub(super) fn key_fingerprint(&self) -> Result<Option<Vec<u8>>, FileError> {
        match &self.origin {
            Origin::Backup { manifest, .. } => Ok(manifest
                .key_fingerprint
                .as_ref()
                .map(|text| format!("{text}\n").into_bytes())),
            Origin::Node { path, .. } => files::read(&path.join(FINGERPRINT)),
        }
    }

    pub(super) fn used_keys(&self) -> UsedKeys {
        match &self.origin {
            Origin::Backup { manifest, .. } => manifest.keys(),
            Origin::Node { path, .. } => UsedKeys::read(&FileView::of(path)),
        }
    }

    pub(super) fn manifest(&self) -> Option<&Manifest> {
        match self.origin {
            Origin::Backup { manifest, .. } => Some(manifest),
            Origin::Node { .. } => None,
        }
    }

    pub(super) fn specs(&self) -> Vec<Log> {
        group_specs(&self.metadata.state)
    }
}
