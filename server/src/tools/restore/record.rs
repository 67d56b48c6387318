//! The progress of a restore. The record is stored in the marker file of an unfinished restore, so
//! the two change atomically.
//!
//! ```text
//!   biplane-restore FORMAT BLAKE3 | line feed | JSON | line feed | the metadata of the basis
//! ```
//!
//! During a round the metadata of the [complete generation](super::complete_generation) follows.
//!
//! Invariants: the record names only bytes that were durable before it was written, and no file is
//! removed while the record names it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::complete_generation::CompleteGeneration;
use super::segmentation::{SegmentRecord, Segmentation};
use crate::core::used_keys::UsedKeys;
use crate::tools::archive::Manifest;

const MAGIC: &str = "biplane-restore";
const FORMAT: u32 = 2;
/// The format of a folder that may have compressed segments. Builds without compression refuse it,
/// and would otherwise remove those files.
const FORMAT_COMPRESSED: u32 = 3;
/// The older format, without a complete generation or partitions in a temporary directory.
const FIRST_FORMAT: u32 = 1;

/// By group id.
pub(super) type PartitionRecords = BTreeMap<u64, PartitionRecord>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// `--follow` has run on the folder, so its content is kept after any failure.
    pub(super) is_followed: bool,
    /// Names this folder among the [restores](crate::tools::archive::restores) of its backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<u64>,
    /// Whether the format is [`FORMAT_COMPRESSED`].
    #[serde(skip)]
    pub(super) may_have_compressed: bool,
    /// `None` before the first round, and for the copy of a node.
    pub(super) basis: Option<Basis>,
    /// The last generation that was copied completely. `None` until the first round has ended, and
    /// during a round that had to delete it to make space.
    pub(super) whole: Option<CompleteGeneration>,
    /// The segments that have been copied for the generation in `basis`.
    pub(super) partitions: PartitionRecords,
}

/// The generation of the last round, whether that has ended or not.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Basis {
    pub(super) cluster: String,
    pub(super) number: u64,
    pub(super) began_at: u64,
    pub(super) key_fingerprint: Option<String>,
    #[serde(default, skip_serializing_if = "UsedKeys::is_unchanged")]
    pub(super) used_keys: UsedKeys,
    pub(super) restores: BTreeSet<String>,
    pub(super) history: Option<u64>,
    #[serde(skip)]
    pub(super) snapshot: Vec<u8>,
}

impl Basis {
    pub(super) fn of(manifest: &Manifest, snapshot: Vec<u8>) -> Self {
        Self {
            cluster: manifest.cluster.clone(),
            number: manifest.number,
            began_at: manifest.began_at,
            key_fingerprint: manifest.key_fingerprint.clone(),
            used_keys: manifest.used_keys.clone(),
            restores: manifest.restores.clone(),
            history: manifest.history,
            snapshot,
        }
    }
}

/// What the folder has of one partition.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PartitionRecord {
    pub(super) created_revision: u64,
    pub(super) purge_generation: u64,
    pub(super) cuts: Segmentation,
    /// The folder has all messages from this offset up to `end`, and perhaps a few before them.
    pub(super) first: u64,
    pub(super) end: u64,
    /// Damaged messages of the source were left out, so the next round must not reuse this copy.
    pub(super) lacks_messages: bool,
    pub(super) pieces: Vec<SegmentRecord>,
}

impl PartitionRecord {
    /// Within one incarnation an offset always means the same message.
    pub(super) fn incarnation(&self) -> (u64, u64) {
        (self.created_revision, self.purge_generation)
    }

    /// The index of the segment that begins at this offset.
    pub(super) fn position(&self, start: u64) -> Option<usize> {
        self.pieces
            .binary_search_by_key(&start, |segment| segment.start)
            .ok()
    }
}

impl Record {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = serde_json::to_vec(self).expect("its keys are numbers");
        body.push(b'\n');
        body.extend(self.basis.iter().flat_map(|basis| &basis.snapshot));
        let kept = self.whole.iter().flat_map(|complete| &complete.kept);
        body.extend(kept.flat_map(|kept| &kept.snapshot));
        let format = if self.may_have_compressed {
            FORMAT_COMPRESSED
        } else {
            FORMAT
        };
        [first_line(format, &body).as_bytes(), b"\n", &body].concat()
    }

    /// `None` if it is damaged, or of a later format. A restore begins with an empty one.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let (head, body) = split_line(bytes)?;
        let format = [FORMAT, FORMAT_COMPRESSED, FIRST_FORMAT]
            .into_iter()
            .find(|format| head == first_line(*format, body).as_bytes())?;
        let (json, mut snapshot) = split_line(body)?;
        let mut record: Self = serde_json::from_slice(json).ok()?;
        record.may_have_compressed = format == FORMAT_COMPRESSED;
        if let Some(kept) = record
            .whole
            .as_mut()
            .and_then(|complete| complete.kept.as_mut())
        {
            let start = snapshot.len().checked_sub(kept.snapshot_bytes)?;
            kept.snapshot = snapshot[start..].to_vec();
            snapshot = &snapshot[..start];
        }
        if let Some(basis) = &mut record.basis {
            basis.snapshot = snapshot.to_vec();
        }
        Some(record)
    }

    pub(super) fn segments(&self, group: u64) -> &[SegmentRecord] {
        let partition = self.partitions.get(&group);
        partition.map_or(&[], |partition| &partition.pieces)
    }

    pub(super) fn all_segments(&self) -> impl Iterator<Item = &SegmentRecord> {
        self.partitions
            .values()
            .flat_map(|partition| &partition.pieces)
    }
}

fn first_line(format: u32, body: &[u8]) -> String {
    format!("{MAGIC} {format} {}", blake3::hash(body))
}

fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((&bytes[..end], &bytes[end + 1..]))
}
