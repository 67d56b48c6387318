//! The files of a backup, which are the same in a folder and in a bucket.
//!
//! ```text
//!   backup.manifest              a line with format and checksum, then JSON that names all else
//!   backup.lock                  marks the place; in a folder it is locked while in use
//!   pulse.json                   until when `backup --every` has found the cluster unchanged
//!   generations/NAME.manifest    the manifests of earlier runs that are kept
//!   superseded/N.manifest        those of the last runs of a feed, for its readers
//!   restores/…                   an empty file for each node that was restored from the backup
//!   metadata/HASH.snapshot       a metadata snapshot without sessions
//!   messages/S-T-P/….batches     runs of batches, as the nodes store them
//!   messages/S-T-P/….batches.zst the same, compressed
//! ```
//!
//! A *run* is one execution of the backup. It commits a *generation*: a manifest and the files that
//! it names. A *feed* is `backup --every`, which runs repeatedly.
//!
//! Files are named after their content and never change, so generations share them. A run adds
//! files, replaces the manifest atomically, and only then removes the files that no kept manifest
//! names. So every generation stays complete, wherever a run is interrupted.

pub(super) mod chunk;
mod compression;
mod confirmation;
pub(super) mod generations;
pub(super) mod merged;
pub(super) mod restores;
pub(super) mod retention;
pub(super) mod superseded;
pub(super) mod sweep;
pub(super) mod transfers;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use biplane_metadata_plane::snapshot::{Snapshot, decode_snapshot};
use biplane_wire::GroupId;
use serde::{Deserialize, Serialize};

use self::chunk::{Chunk, Flaw};
use self::generations::Generation;
use self::retention::{BeforeRemovals, Keep};
use self::superseded::Superseded;
use super::store::{Access, Fetched, Location, MANIFEST, Store, StoreError};
use crate::core::export::Offsets;
use crate::core::used_keys::UsedKeys;

const SNAPSHOT: &str = ".snapshot";
const METADATA: &str = "metadata";
const MESSAGES: &str = "messages";
const MAGIC: &str = "biplane-backup";
const FORMAT: &str = "1";
/// The format of a backup with encrypted messages, which builds without encryption must not
/// restore.
const FORMAT_ENCRYPTED: &str = "2";
/// The format of a backup that keeps earlier generations, whose files builds without them would
/// remove.
const FORMAT_GENERATIONS: &str = "3";
/// The format of a backup whose key has changed, which builds with one key would restore as half
/// readable.
const FORMAT_KEYS: &str = "4";
/// The format of a backup that has or gets compressed chunks, which builds without compression
/// would take for damage, and replace.
const FORMAT_COMPRESSED: &str = "5";
const FORMATS: [&str; 5] = [
    FORMAT,
    FORMAT_ENCRYPTED,
    FORMAT_GENERATIONS,
    FORMAT_KEYS,
    FORMAT_COMPRESSED,
];

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "the backup in {0} is incomplete: it has no {MANIFEST}, so the first `biplane backup` \
         has not ended or was interrupted, or the directory was not copied whole"
    )]
    Incomplete(String),
    #[error("the backup is damaged: {0}: {1}")]
    Damaged(String, String),
    #[error("the backup in {0} has format {1}, which needs a newer release")]
    Newer(String, String),
    #[error("the backup in {0} has no generation {1}; `biplane backup --list` shows which it has")]
    Unknown(String, Generation),
    #[error("a run of `biplane backup` has removed generation {1} from {0} meanwhile")]
    Removed(String, Generation),
}

impl ArchiveError {
    /// Whether a generation is damaged or incomplete, as opposed to a wrong or unreachable
    /// location.
    pub(super) fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged(..) | Self::Incomplete(_))
    }
}

/// What one complete run copied.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) cluster: String,
    /// When the run began, in microseconds since the epoch.
    pub(super) began_at: u64,
    /// Counts the runs from 1. Releases without generations wrote neither this nor `keep`.
    #[serde(default)]
    pub(super) number: u64,
    /// Which generations stay.
    #[serde(default)]
    pub(super) keep: Keep,
    /// Those that [`Keep::Daily`] keeps whatever their day. Releases up to 0.7.0 write none.
    #[serde(default)]
    pub(super) before_removals: Option<BeforeRemovals>,
    /// Whether its run has compressed new chunks. Chunks of earlier runs keep their form.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) compresses: bool,
    /// The fingerprint of the key that the messages are encrypted with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key_fingerprint: Option<String>,
    /// The cluster's encryption keys, if the key has ever changed; see [`Manifest::keys`].
    #[serde(default, skip_serializing_if = "UsedKeys::is_unchanged")]
    pub(super) used_keys: UsedKeys,
    /// The ids that `biplane restore` gave to the nodes, if it made this cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) restores: BTreeSet<String>,
    /// The id of the cluster's history. Earlier releases wrote none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<u64>,
    /// The [place](Location::place) to which its run wrote, and where its restores are recorded.
    /// Releases up to 0.8.0 write none, and record no restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) place: Option<u64>,
    /// The freeze of the cluster that spanned the whole run, if one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) freeze: Option<String>,
    /// Whether a feed without `--keep` has made it. An interim generation does not count towards
    /// [`Keep::Newest`], so the frequent runs of a feed do not push out the older generations.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_interim: bool,
    /// Recent generations that are no longer kept, but that readers can still open by name.
    #[serde(default, skip_serializing_if = "Superseded::is_empty")]
    pub(super) superseded: Superseded,
    /// BLAKE3 of the snapshot.
    pub(super) metadata: String,
    /// By group id. A partition that never had a message is left out.
    pub(super) partitions: BTreeMap<u64, Part>,
}

/// What a generation has of one partition.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Part {
    /// Offset of the oldest message. The first chunk may begin with older ones.
    pub(super) first: u64,
    /// Offset that the next message gets.
    pub(super) end: u64,
    /// The view of the partition's primary. Earlier releases wrote none.
    #[serde(default)]
    pub(super) view: u32,
    pub(super) offsets: Offsets,
    pub(super) chunks: Vec<Chunk>,
}

impl Part {
    pub(super) fn push(&mut self, chunk: Chunk) {
        self.end = chunk.end;
        self.chunks.push(chunk);
    }

    pub(super) fn messages(&self) -> u64 {
        self.messages_from(0)
    }

    pub(super) fn messages_from(&self, offset: u64) -> u64 {
        let first = offset.max(self.first);
        let count = |chunk: &Chunk| chunk.end.saturating_sub(chunk.first.max(first));
        self.chunks.iter().map(count).sum()
    }

    /// The end as a poll reports it, without the skipped offsets behind the last message.
    pub(super) fn messages_end(&self) -> u64 {
        self.chunks.last().map_or(self.end, |chunk| chunk.end)
    }
}

impl Manifest {
    /// All keys that its cluster has used.
    pub(super) fn keys(&self) -> UsedKeys {
        self.used_keys.clone().with(&self.key_fingerprint)
    }

    fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.partitions.values().flat_map(|part| &part.chunks)
    }

    /// The plain bytes of its messages.
    pub(super) fn bytes(&self) -> u64 {
        self.chunks().map(|chunk| chunk.bytes).sum()
    }

    /// The bytes that its messages take in the store.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.chunks().map(Chunk::stored_bytes).sum()
    }

    pub(super) fn has_compressed_chunks(&self) -> bool {
        self.chunks().any(Chunk::is_compressed)
    }

    /// The manifest that the same runs would have written without compression. Releases without
    /// compression can parse it.
    pub(super) fn to_plain(&self) -> Self {
        let mut plain = self.clone();
        plain.compresses = false;
        let parts = plain.partitions.values_mut();
        for chunk in parts.flat_map(|part| &mut part.chunks) {
            *chunk = chunk.to_plain();
        }
        plain
    }

    pub(super) fn highest_view(&self) -> u32 {
        let views = self.partitions.values().map(|part| part.view);
        views.max().unwrap_or(0)
    }

    pub(super) fn messages(&self) -> u64 {
        self.partitions.values().map(Part::messages).sum()
    }

    /// Whether the cluster was frozen throughout the run. The generation then has every
    /// acknowledged write, unless the freeze is undone later.
    pub(super) fn is_final(&self) -> bool {
        self.freeze.is_some()
    }

    pub(super) fn generation(&self) -> Generation {
        Generation::new(self.number, self.began_at)
    }

    /// Returns the content of the manifest's file.
    pub(super) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("its keys are numbers") + "\n";
        let format = match self.key_fingerprint {
            _ if self.compresses || self.has_compressed_chunks() => FORMAT_COMPRESSED,
            _ if !self.used_keys.is_unchanged() => FORMAT_KEYS,
            _ if self.keep != Keep::Newest(1) => FORMAT_GENERATIONS,
            Some(_) => FORMAT_ENCRYPTED,
            None => FORMAT,
        };
        format!("{}\n{json}", first_line(format, &json)).into_bytes()
    }
}

/// A backup, with the generations that it had when it was opened.
pub(super) struct Archive {
    location: Location,
    store: Arc<dyn Store>,
    /// The content of [`MANIFEST`].
    latest: Option<Vec<u8>>,
    /// The store's tag for that content.
    latest_tag: Option<String>,
    /// The name of the latest generation; `None` if its manifest cannot be read.
    latest_name: Option<Generation>,
    /// The latest manifest without its partitions.
    head: Option<Manifest>,
    /// The kept generations before the latest, the newest first.
    earlier: Vec<Generation>,
}

impl Archive {
    pub(super) fn open(
        location: &Location,
        access: Access,
        timeout: Duration,
    ) -> Result<Self, StoreError> {
        Self::over(location, &*location.connect(timeout)?, access)
    }

    /// Opens the archive over the connections of `store`, for a command that polls it repeatedly.
    pub(super) fn over(
        location: &Location,
        store: &dyn Store,
        access: Access,
    ) -> Result<Self, StoreError> {
        let opened = store.open(access)?;
        let latest = opened.fetch(MANIFEST, None)?;
        let mut archive = Self::with_latest(location, opened, latest)?;
        let is_fed = archive
            .head
            .as_ref()
            .is_some_and(|head| head.is_interim || !head.superseded.is_empty());
        if access == Access::Read && is_fed {
            // A reader's lock would stop the feed, and with it the standbys.
            archive.store = store.open(Access::List)?;
        }
        Ok(archive)
    }

    /// The backup as it is now. While it is unchanged, that takes one conditional request.
    pub(super) fn refreshed(self) -> Result<Self, StoreError> {
        match self.store.fetch(MANIFEST, self.latest_tag.as_deref())? {
            Fetched::Unchanged => Ok(self),
            Fetched::Found { content, .. } if self.latest.as_ref() == Some(&content) => Ok(self),
            Fetched::NotFound => Self::over(&self.location, &*self.store, Access::List),
            changed => Self::with_latest(&self.location, self.store, changed),
        }
    }

    fn with_latest(
        location: &Location,
        store: Arc<dyn Store>,
        latest: Fetched,
    ) -> Result<Self, StoreError> {
        let (latest, latest_tag) = match latest {
            Fetched::Found { content, tag } => (Some(content), tag),
            Fetched::Unchanged | Fetched::NotFound => (store.read(MANIFEST)?, None),
        };
        let mut archive = Self {
            location: location.clone(),
            latest,
            latest_tag,
            latest_name: None,
            head: None,
            earlier: Generation::list(&*store)?,
            store,
        };
        archive.head = archive.manifest(None).ok().map(|latest| Manifest {
            partitions: BTreeMap::new(),
            ..latest
        });
        archive.latest_name = archive.head.as_ref().map(Manifest::generation);
        // A run that was interrupted in its commit has left the latest generation among the earlier
        // ones too.
        archive
            .earlier
            .retain(|name| Some(name) != archive.latest_name.as_ref());
        Ok(archive)
    }

    pub(super) fn location(&self) -> &Location {
        &self.location
    }

    /// The latest manifest without its partitions, at a cost that does not grow with the backup.
    pub(super) fn head(&self) -> Result<Manifest, ArchiveError> {
        self.head.clone().map_or_else(|| self.manifest(None), Ok)
    }

    fn is_latest_interim(&self) -> bool {
        self.head.as_ref().is_some_and(|head| head.is_interim)
    }

    /// Returns the argument of [`Self::read`] for each generation, the newest first.
    pub(super) fn generations(&self) -> impl Iterator<Item = Option<&Generation>> {
        [None].into_iter().chain(self.earlier.iter().map(Some))
    }

    /// The verified manifest of a generation, or of the latest.
    pub(super) fn manifest(&self, name: Option<&Generation>) -> Result<Manifest, ArchiveError> {
        let place = self.location.to_string();
        match name.filter(|_| name != self.latest_name.as_ref()) {
            None => {
                let latest = self.latest.as_ref();
                self.decode(MANIFEST, latest.ok_or(ArchiveError::Incomplete(place))?)
            }
            Some(name) if self.earlier.contains(name) => self.earlier_manifest(name),
            Some(name) if self.superseded().contains_key(&name.number()) => {
                let found = self.superseded_manifest(name.number())?;
                found
                    .filter(|manifest| manifest.generation() == *name)
                    .ok_or_else(|| ArchiveError::Unknown(place, name.clone()))
            }
            Some(name) => Err(ArchiveError::Unknown(place, name.clone())),
        }
    }

    fn earlier_manifest(&self, name: &Generation) -> Result<Manifest, ArchiveError> {
        let removed = || self.removed(name);
        let bytes = self.store.read(&name.file())?.ok_or_else(removed)?;
        self.decode(&name.file(), &bytes)
    }

    fn decode(&self, file: &str, bytes: &[u8]) -> Result<Manifest, ArchiveError> {
        let text = String::from_utf8_lossy(bytes);
        let (head, json) = text.split_once('\n').unwrap_or_default();
        let format = head.split(' ').nth(1).unwrap_or_default();
        if head != first_line(format, json) {
            return Err(self.damaged(file, "its checksum does not match"));
        }
        if !FORMATS.contains(&format) {
            let place = self.location.to_string();
            return Err(ArchiveError::Newer(place, format.to_owned()));
        }
        let manifest: Manifest =
            serde_json::from_str(json).map_err(|error| self.damaged(file, error))?;
        blake3::Hash::from_hex(&manifest.metadata).map_err(|error| self.damaged(file, error))?;
        Ok(manifest)
    }

    /// The manifest and the metadata of a generation, or of the latest, both verified.
    pub(super) fn read(
        &self,
        name: Option<&Generation>,
    ) -> Result<(Manifest, Snapshot), ArchiveError> {
        let manifest = self.manifest(name)?;
        let snapshot = self.snapshot(&manifest.metadata);
        if snapshot.as_ref().is_err_and(ArchiveError::is_damage) {
            self.check_kept(&manifest.generation())?;
        }
        Ok((manifest, snapshot?))
    }

    /// The verified metadata with this hash.
    pub(super) fn snapshot(&self, hash: &str) -> Result<Snapshot, ArchiveError> {
        let file = snapshot_name(hash);
        let Some(payload) = self.store.read(&file)? else {
            return Err(self.damaged(&file, "the file is missing"));
        };
        if blake3::hash(&payload).to_hex().as_str() != hash {
            return Err(self.damaged(&file, "its checksum does not match"));
        }
        decode_snapshot(&payload).map_err(|error| self.damaged(&file, error))
    }

    /// The hashes of the snapshots that are there.
    pub(super) fn snapshots(&self) -> Result<BTreeSet<String>, StoreError> {
        let entries = self.store.list(METADATA)?;
        let hashes = entries
            .iter()
            .filter_map(|entry| entry.name.split_once('/')?.1.strip_suffix(SNAPSHOT));
        Ok(hashes.map(str::to_owned).collect())
    }

    /// Whether it has any of the files that a run writes at its end.
    pub(super) fn may_have_been_complete(&self) -> Result<bool, StoreError> {
        Ok(self.latest.is_some() || !self.earlier.is_empty() || !self.snapshots()?.is_empty())
    }

    /// Checks that a generation still exists. A reader may hold no lock, so a missing file is
    /// damage only if no run has removed its generation meanwhile.
    pub(super) fn check_kept(&self, name: &Generation) -> Result<(), ArchiveError> {
        if Some(name) == self.latest_name.as_ref() && self.store.read(MANIFEST)? == self.latest {
            return Ok(());
        }
        self.earlier_manifest(name).map(drop)
    }

    /// The chunks that are there, by the folder of their partition. The plain ones have their
    /// length, and the compressed ones say which length they have.
    pub(super) fn chunks(&self) -> Result<BTreeMap<String, HashSet<Chunk>>, StoreError> {
        let mut found: BTreeMap<String, HashSet<Chunk>> = BTreeMap::new();
        for entry in self.store.list(MESSAGES)? {
            let (folder, name) = entry.name.rsplit_once('/').unwrap_or_default();
            if let Some(chunk) = Chunk::of_file(name, entry.bytes) {
                found.entry(folder.to_owned()).or_default().insert(chunk);
            }
        }
        Ok(found)
    }

    /// Reads every byte of a chunk. Returns it with the present length of its file.
    pub(super) fn check(&self, group: GroupId, chunk: &Chunk) -> Result<Chunk, Flaw> {
        chunk.check(&*self.store, group)
    }

    fn removed(&self, name: &Generation) -> ArchiveError {
        ArchiveError::Removed(self.location.to_string(), name.clone())
    }

    fn damaged(&self, file: &str, why: impl ToString) -> ArchiveError {
        ArchiveError::Damaged(self.location.show(file), why.to_string())
    }
}

/// The folder of a partition's chunks.
pub(super) fn folder_name(group: GroupId) -> String {
    let key = group.unpack().map(|it| (it.stream, it.topic, it.partition));
    let (stream, topic, partition) = key.unwrap_or_default();
    format!("{MESSAGES}/{stream}-{topic}-{partition}")
}

fn snapshot_name(hash: &str) -> String {
    format!("{METADATA}/{hash}{SNAPSHOT}")
}

/// The checksum covers the format too, so damage is never taken for a newer release.
fn first_line(format: &str, json: &str) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(format.as_bytes()).update(json.as_bytes());
    format!("{MAGIC} {format} {}", hasher.finalize())
}
