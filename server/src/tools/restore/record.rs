//! How far a restore has come. This is the content of its marker, so the two change in one step.
//!
//! ```text
//!   biplane-restore FORMAT BLAKE3 | line feed | JSON | line feed | the metadata of the basis
//! ```
//!
//! It names only bytes that were durable before it was written, and no file goes while it names it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::cuts::{Cuts, Piece};

const MAGIC: &str = "biplane-restore 1";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// `--follow` has run on the folder, so no failure gives its content up.
    pub(super) is_followed: bool,
    /// `None` before the first round, and for the copy of a node.
    pub(super) basis: Option<Basis>,
    /// The last generation that the folder had whole.
    pub(super) reached: Option<Reached>,
    /// By group id.
    pub(super) partitions: BTreeMap<u64, Holding>,
}

/// The generation of the last round, whether that has ended or not.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Basis {
    pub(super) cluster: String,
    pub(super) number: u64,
    pub(super) began_at: u64,
    pub(super) key_fingerprint: Option<String>,
    pub(super) restores: BTreeSet<String>,
    pub(super) history: Option<u64>,
    #[serde(skip)]
    pub(super) snapshot: Vec<u8>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Reached {
    pub(super) generation: String,
    pub(super) began_at: u64,
    pub(super) is_final: bool,
}

/// What the folder has of one partition.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Holding {
    pub(super) created_revision: u64,
    pub(super) purge_generation: u64,
    pub(super) cuts: Cuts,
    /// It has all messages from this offset up to `end`, and perhaps a few before them.
    pub(super) first: u64,
    pub(super) end: u64,
    /// Damage was left out, which the next round must not take for granted.
    pub(super) lacks_messages: bool,
    pub(super) pieces: Vec<Piece>,
}

impl Record {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = serde_json::to_vec(self).expect("its keys are numbers");
        body.push(b'\n');
        body.extend(self.basis.iter().flat_map(|basis| &basis.snapshot));
        [first_line(&body).as_bytes(), b"\n", &body].concat()
    }

    /// `None` if it is damaged, or of a later format. A restore begins with an empty one.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let (head, body) = split_line(bytes)?;
        let (json, snapshot) = split_line(body).filter(|_| head == first_line(body).as_bytes())?;
        let mut record: Self = serde_json::from_slice(json).ok()?;
        if let Some(basis) = &mut record.basis {
            basis.snapshot = snapshot.to_vec();
        }
        Some(record)
    }

    pub(super) fn pieces(&self, group: u64) -> &[Piece] {
        let holding = self.partitions.get(&group);
        holding.map_or(&[], |holding| &holding.pieces)
    }

    pub(super) fn all_pieces(&self) -> impl Iterator<Item = &Piece> {
        (self.partitions.values()).flat_map(|holding| &holding.pieces)
    }
}

fn first_line(body: &[u8]) -> String {
    format!("{MAGIC} {}", blake3::hash(body))
}

fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((&bytes[..end], &bytes[end + 1..]))
}
