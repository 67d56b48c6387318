//! A backup directory.
//!
//! ```text
//!   backup.manifest              a line with format and checksum, then JSON that names all else
//!   backup.lock                  held by the process that writes or reads
//!   metadata/HASH.snapshot       a metadata snapshot without sessions
//!   messages/S-T-P/….batches     runs of batches, as the nodes store them
//! ```
//!
//! Files are named after their content and never change. A run adds files, replaces the manifest in
//! one step, and only then removes what that no longer names. So the directory holds one whole
//! backup, or none, wherever a run is interrupted.

pub(super) mod chunk;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use biplane_metadata_plane::snapshot::{Snapshot, decode_snapshot};
use biplane_wire::GroupId;
use serde::{Deserialize, Serialize};

use self::chunk::Chunk;
use super::files::{self, At as _, FileError, Lock};
use crate::core::export::Offsets;

const MANIFEST: &str = "backup.manifest";
const LOCK: &str = "backup.lock";
const METADATA: &str = "metadata";
const MESSAGES: &str = "messages";
const MAGIC: &str = "biplane-backup";
const FORMAT: &str = "1";
/// Of a backup with encrypted messages, which builds without encryption must not restore.
const FORMAT_ENCRYPTED: &str = "2";

/// Why a directory cannot be used as a backup.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} is in use by another `biplane backup`, `restore` or `verify`", .0.display())]
    InUse(PathBuf),
    #[error("{} holds files that are not a backup: name an empty or a new directory", .0.display())]
    Foreign(PathBuf),
    #[error(
        "the backup in {} is incomplete: it has no {MANIFEST}, so `biplane backup` was interrupted \
         or the directory was not copied whole",
        .0.display()
    )]
    Incomplete(PathBuf),
    #[error("the backup is damaged: {}: {}", .0.display(), .1)]
    Damaged(PathBuf, String),
    #[error("the backup in {} has format {}, which needs a newer release", .0.display(), .1)]
    Newer(PathBuf, String),
}

/// What one complete run copied.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) cluster: String,
    /// When the run began, in microseconds since the epoch.
    pub(super) began_at: u64,
    /// Of the key that the messages are encrypted with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key_fingerprint: Option<String>,
    /// The ids that `biplane restore` gave to the nodes, if it made this cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) restores: BTreeSet<String>,
    /// BLAKE3 of the snapshot.
    pub(super) metadata: String,
    /// By group id. A partition that never had a message is left out.
    pub(super) partitions: BTreeMap<u64, Part>,
}

/// One partition.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Part {
    /// Offset of the oldest message. The first chunk may begin with older ones.
    pub(super) first: u64,
    /// Offset after the last message.
    pub(super) end: u64,
    pub(super) offsets: Offsets,
    pub(super) chunks: Vec<Chunk>,
}

impl Manifest {
    pub(super) fn bytes(&self) -> u64 {
        let chunks = self.partitions.values().flat_map(|part| &part.chunks);
        chunks.map(|chunk| chunk.bytes).sum()
    }
}

/// The directory, locked.
pub(super) struct Archive {
    root: PathBuf,
    _lock: Lock,
}

impl Archive {
    /// Whether `biplane backup` has written to this directory.
    pub(super) fn is_at(root: &Path) -> bool {
        [LOCK, MANIFEST].iter().any(|it| root.join(it).exists())
    }

    pub(super) fn for_reading(root: &Path) -> Result<Self, ArchiveError> {
        Self::locked(root, Lock::shared(&root.join(LOCK))?)
    }

    /// Creates the directory if it is missing.
    pub(super) fn for_writing(root: &Path) -> Result<Self, ArchiveError> {
        if !Self::is_at(root) && !files::list(root)?.is_empty() {
            return Err(ArchiveError::Foreign(root.to_owned()));
        }
        files::create_dirs(root)?;
        let archive = Self::locked(root, Lock::exclusive(&root.join(LOCK))?)?;
        files::sync_dir(root)?;
        Ok(archive)
    }

    fn locked(root: &Path, lock: Option<Lock>) -> Result<Self, ArchiveError> {
        let root = root.to_owned();
        match lock {
            Some(lock) => Ok(Self { root, _lock: lock }),
            None => Err(ArchiveError::InUse(root)),
        }
    }

    /// The directory of a partition's chunks.
    pub(super) fn folder(&self, group: GroupId) -> PathBuf {
        self.root.join(Self::folder_name(group))
    }

    /// The same below the root.
    pub(super) fn folder_name(group: GroupId) -> String {
        let key = group.unpack().map(|it| (it.stream, it.topic, it.partition));
        let (stream, topic, partition) = key.unwrap_or_default();
        format!("{MESSAGES}/{stream}-{topic}-{partition}")
    }

    fn snapshot_path(&self, hash: &str) -> PathBuf {
        self.root.join(METADATA).join(format!("{hash}.snapshot"))
    }

    /// The manifest and the metadata of the last complete run, both verified.
    pub(super) fn read(&self) -> Result<(Manifest, Snapshot), ArchiveError> {
        let damaged = |path: &Path, why: &str| ArchiveError::Damaged(path.into(), why.into());
        let path = self.root.join(MANIFEST);
        let bytes = files::read(&path)?;
        let bytes = bytes.ok_or_else(|| ArchiveError::Incomplete(self.root.clone()))?;
        let text = String::from_utf8_lossy(&bytes);
        let (head, json) = text.split_once('\n').unwrap_or_default();
        let format = head.split(' ').nth(1).unwrap_or_default();
        if head != first_line(format, json) {
            return Err(damaged(&path, "its checksum does not match"));
        }
        if ![FORMAT, FORMAT_ENCRYPTED].contains(&format) {
            return Err(ArchiveError::Newer(self.root.clone(), format.to_owned()));
        }
        let manifest: Manifest =
            serde_json::from_str(json).map_err(|error| damaged(&path, &error.to_string()))?;
        let hash = blake3::Hash::from_hex(&manifest.metadata);
        let hash = hash.map_err(|error| damaged(&path, &error.to_string()))?;
        let path = self.snapshot_path(&manifest.metadata);
        let payload = files::read(&path)?.ok_or_else(|| damaged(&path, "the file is missing"))?;
        if blake3::hash(&payload) != hash {
            return Err(damaged(&path, "its checksum does not match"));
        }
        let snapshot =
            decode_snapshot(&payload).map_err(|error| damaged(&path, &error.to_string()))?;
        Ok((manifest, snapshot))
    }

    /// Makes this the backup. Its chunks must be durable.
    pub(super) fn commit(&self, manifest: &Manifest, snapshot: &[u8]) -> Result<(), FileError> {
        files::create_dirs(&self.root.join(METADATA))?;
        files::replace(&self.snapshot_path(&manifest.metadata), snapshot)?;
        let path = self.root.join(MANIFEST);
        let json = serde_json::to_string(manifest);
        let json = json.map_err(io::Error::other).at(&path)? + "\n";
        let format = match manifest.key_fingerprint {
            Some(_) => FORMAT_ENCRYPTED,
            None => FORMAT,
        };
        let text = format!("{}\n{json}", first_line(format, &json));
        files::replace(&path, text.as_bytes())
    }

    /// Removes the files of earlier runs that the committed `manifest` does not name.
    pub(super) fn remove_unused(&self, manifest: &Manifest) -> Result<(), FileError> {
        let mut used = BTreeSet::from([self.snapshot_path(&manifest.metadata)]);
        for (group, part) in &manifest.partitions {
            let folder = self.folder(GroupId(*group));
            used.extend(part.chunks.iter().map(|it| folder.join(it.name())));
        }
        let messages = self.root.join(MESSAGES);
        let folders = files::list(&messages)?;
        let folders = folders.iter().map(|name| messages.join(name));
        for folder in folders.chain([self.root.join(METADATA)]) {
            if !folder.is_dir() {
                continue;
            }
            for name in files::list(&folder)? {
                let is_ours = [chunk::SUFFIX, ".snapshot", ".tmp"].map(|it| name.ends_with(it));
                let path = folder.join(name);
                if is_ours.contains(&true) && !used.contains(&path) {
                    fs::remove_file(&path).at(&path)?;
                }
            }
            // Fails unless it is empty.
            let _ = fs::remove_dir(&folder);
        }
        Ok(())
    }
}

/// The checksum covers the format too, so damage is never taken for a newer release.
fn first_line(format: &str, json: &str) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(format.as_bytes()).update(json.as_bytes());
    format!("{MAGIC} {format} {}", hasher.finalize())
}
