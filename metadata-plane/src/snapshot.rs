//! Encodes and decodes a snapshot of the metadata state and the client table, as MessagePack.
//!
//! A snapshot lets a replica drop the older part of its log. State transfer sends the encoded bytes
//! (the *payload*), and the snapshot file stores them in front of a trailer that verifies them.
//! This release writes version 5, and reads versions 3 to 5. Two replicas with the same state may
//! write different bytes, because the payload contains the writer's clock and the salted hash of
//! root's password (protocol specification, chapter 04, section 4.1).

mod convert;
mod fields;
mod records;

use std::collections::BTreeSet;

use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use thiserror::Error;

use crate::state::MetadataState;
use biplane_wire::Op;

/// Version that is written.
const VERSION: u32 = 5;
/// Oldest version that is read.
const VERSION_MIN: u32 = 3;
/// The Apache Iggy release that defines the format, 0.11.0, with its three numbers packed into one.
const WRITER_RELEASE: u32 = 0x2C00;

/// Why a snapshot is refused.
#[derive(Debug, Error)]
pub enum SnapshotError {
    /// This release cannot read the format version.
    #[error("snapshot version {0} is not supported")]
    Version(u64),
    /// The writer is newer than this release.
    #[error("the snapshot was written by the newer release {0}")]
    NewerRelease(u32),
    /// The bytes are not a snapshot.
    #[error("the snapshot does not decode: {0}")]
    Encoding(String),
    /// The records contradict each other or a limit.
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(&'static str),
}

/// An *image* of a session or a fence: the plain data that a snapshot stores, with only the newest
/// reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionImage {
    /// The client id.
    pub client: u128,
    /// The op of the `Register` that created the session.
    pub epoch: u64,
    /// The id of the session's user.
    pub user_id: u32,
    /// Highest committed request number.
    pub watermark: u64,
    /// The checksum of that request's content.
    pub watermark_checksum: u128,
    /// The newest reply as a whole frame. It is empty for a fence that has none.
    pub reply: Vec<u8>,
}

/// The image of the client table, as a snapshot stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableImage {
    /// The sessions, each with the index of its place (slot) in the table.
    pub slots: Vec<(u32, SessionImage)>,
    /// Fences, oldest first.
    pub fences: Vec<SessionImage>,
}

/// A snapshot, decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// Wall clock of the writer, microseconds.
    pub created_at: u64,
    /// The last op whose effects the state contains.
    pub op: Op,
    /// The streams, topics, partitions, consumer groups and users.
    pub state: MetadataState,
    /// The client table.
    pub table: TableImage,
}

/// Encodes a snapshot of `state` and `table` after `op`.
pub fn encode_snapshot(
    created_at: u64,
    op: Op,
    state: &MetadataState,
    table: &TableImage,
) -> Vec<u8> {
    // A login is stored only with its session.
    let sessions = table.slots.iter().map(|(_, it)| (it.client, it.epoch));
    let sessions = BTreeSet::from_iter(sessions);
    let mut access = state.access.clone();
    access.retain_sessions(|client, epoch| sessions.contains(&(client.0, epoch)));
    let top = records::Top {
        version: VERSION,
        created_at,
        sequence_number: op.0,
        users: Some(convert::users_record(state.users(), &access)),
        streams: Some(convert::streams_record(state.streams())),
        client_table: Some(convert::table_record(table)),
        writer_release: WRITER_RELEASE,
    };
    let encoded = rmp_serde::to_vec(&top);
    assert!(encoded.is_ok(), "records of plain values always encode");
    encoded.unwrap_or_default()
}

/// Decodes the payload of a snapshot.
///
/// # Errors
///
/// [`SnapshotError`]: no part of the snapshot can be used.
pub fn decode_snapshot(payload: &[u8]) -> Result<Snapshot, SnapshotError> {
    let encoding = |error: rmp_serde::decode::Error| SnapshotError::Encoding(error.to_string());
    // Check the version first, so that an unknown format is not reported as a decoding error.
    let LeadingVersion(version) = rmp_serde::from_slice(payload).map_err(encoding)?;
    if !(u64::from(VERSION_MIN)..=u64::from(VERSION)).contains(&version) {
        return Err(SnapshotError::Version(version));
    }
    let top: records::Top = rmp_serde::from_slice(payload).map_err(encoding)?;
    if top.writer_release > WRITER_RELEASE {
        return Err(SnapshotError::NewerRelease(top.writer_release));
    }
    let users = top.users.ok_or(SnapshotError::Inconsistent("no users"))?;
    let streams = top
        .streams
        .ok_or(SnapshotError::Inconsistent("no streams"))?;
    let (users, access) = convert::users(users)?;
    let mut state = MetadataState::restore(convert::streams(streams)?, users);
    state.access = access;
    Ok(Snapshot {
        created_at: top.created_at,
        op: Op(top.sequence_number),
        state,
        table: convert::table(top.client_table.unwrap_or_default()),
    })
}

/// The first element of the outermost array, which is the version in every format.
struct LeadingVersion(u64);

struct LeadingVersionVisitor;

impl<'de> Visitor<'de> for LeadingVersionVisitor {
    type Value = LeadingVersion;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an array that starts with a version")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<LeadingVersion, A::Error> {
        let first = seq.next_element::<u64>()?;
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        first
            .map(LeadingVersion)
            .ok_or_else(|| serde::de::Error::invalid_length(0, &self))
    }
}

impl<'de> Deserialize<'de> for LeadingVersion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(LeadingVersionVisitor)
    }
}
