//! Encodes and decodes a shared file with one row for each partition. The file is a series of
//! numbered batches of changes, each with its own checksum.
//!
//! Each batch names its cluster and replica, so that a file from another node is refused.
//! `docs/protocol/storage.md` has the layout.
//!
//! A *batch* here is a list of changes that are written together, and has no messages. An *entry*
//! is one encoded change.

use std::collections::BTreeMap;

use biplane_wire::{GroupId, xxh3};

use super::{Change, Row};
use crate::config::spec::NodeIdentity;

const HEADER_BYTES: usize = 40;
const ENTRY_BYTES: usize = 32;
const CHECKSUM_BYTES: usize = 8;
/// The kinds of a change: it stores a row, or removes one.
const KEEP: u8 = 1;
const DROP: u8 = 2;

/// The most changes in one batch.
pub(super) const CHANGES_MAX: usize = 1 << 20;

/// Why a file cannot be trusted. `Foreign` means that another node wrote it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum FormatError {
    #[error("batch {batch} at byte {at} is damaged")]
    Damaged { batch: u64, at: usize },
    #[error("it belongs to another replica, cluster or cluster size")]
    Foreign,
}

/// Encodes one batch, with the number `batch`.
pub(super) fn encode<R: Row>(identity: NodeIdentity, batch: u64, changes: &[Change<R>]) -> Vec<u8> {
    assert!(changes.len() <= CHANGES_MAX, "a batch has a limit");
    let mut out = Vec::with_capacity(HEADER_BYTES + changes.len() * ENTRY_BYTES + CHECKSUM_BYTES);
    out.extend_from_slice(R::MAGIC);
    out.extend_from_slice(&batch.to_le_bytes());
    out.extend_from_slice(&identity.cluster.0.to_le_bytes());
    out.extend_from_slice(&[identity.replica.0, identity.replica_count, 0, 0]);
    let count = u32::try_from(changes.len()).unwrap_or(u32::MAX);
    out.extend_from_slice(&count.to_le_bytes());
    for change in changes {
        let (kind, value) = change.row.map_or((DROP, 0), |row| (KEEP, row.encode()));
        out.extend_from_slice(&change.group.0.to_le_bytes());
        out.extend_from_slice(&change.revision.to_le_bytes());
        let value = value.to_le_bytes();
        out.extend_from_slice(&value[..8]);
        out.push(kind);
        out.extend_from_slice(&value[8..15]);
    }
    out.extend_from_slice(&xxh3(&out).to_le_bytes());
    out
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let field = bytes.get(at..)?.first_chunk::<8>()?;
    Some(u64::from_le_bytes(*field))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let field = bytes.get(at..)?.first_chunk::<4>()?;
    Some(u32::from_le_bytes(*field))
}

/// Returns the number, the header and the entries of the batch at the start of `bytes`, if it is
/// intact.
fn intact_batch<R: Row>(bytes: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    if !bytes.starts_with(R::MAGIC) {
        return None;
    }
    let number = u64_at(bytes, 8)?;
    let count = usize::try_from(u32_at(bytes, 36)?).ok()?;
    if count > CHANGES_MAX {
        return None;
    }
    let end = HEADER_BYTES + count * ENTRY_BYTES;
    (xxh3(bytes.get(..end)?) == u64_at(bytes, end)?)
        .then(|| (number, &bytes[..HEADER_BYTES], &bytes[HEADER_BYTES..end]))
}

/// Decodes one entry.
fn change<R: Row>(entry: &[u8]) -> Option<Change<R>> {
    let group = GroupId(u64_at(entry, 0)?);
    let revision = u64_at(entry, 8)?;
    let value = u128::from(u64_at(entry, 16)?) | u128::from(u64_at(entry, 24)? >> 8) << 64;
    let row = match entry[24] {
        KEEP => Some(R::decode(revision, value)?),
        DROP => None,
        _ => return None,
    };
    Some(Change {
        group,
        revision,
        row,
    })
}

/// Decodes a file into its rows.
///
/// An incomplete last batch is a torn write, and is ignored. A bad batch that is followed by an
/// intact one is damage. No row can be trusted then, because the node may have told its peers what
/// that batch recorded.
pub(super) fn decode<R: Row>(
    bytes: &[u8],
    identity: NodeIdentity,
) -> Result<BTreeMap<GroupId, R>, FormatError> {
    let mut rows: BTreeMap<GroupId, R> = BTreeMap::new();
    let mut at = 0;
    let mut batch = 0;
    while at < bytes.len() {
        let damaged = FormatError::Damaged { batch, at };
        let Some((number, header, entries)) = intact_batch::<R>(&bytes[at..]) else {
            let follows =
                (at + 1..bytes.len()).any(|next| intact_batch::<R>(&bytes[next..]).is_some());
            // The first batch replaces the file atomically, so it cannot be torn.
            if follows || batch == 0 {
                return Err(damaged);
            }
            break;
        };
        let (cluster, members) = header[16..].split_at(16);
        let own = [identity.replica.0, identity.replica_count, 0, 0];
        if cluster != identity.cluster.0.to_le_bytes() || members[..4] != own {
            return Err(FormatError::Foreign);
        }
        if number != batch {
            return Err(damaged);
        }
        for entry in entries.as_chunks::<ENTRY_BYTES>().0 {
            change(entry).ok_or(damaged.clone())?.apply(&mut rows);
        }
        at += HEADER_BYTES + entries.len() + CHECKSUM_BYTES;
        batch += 1;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use biplane_wire::{ClusterId, ReplicaId, View};

    use super::*;
    use crate::node::shared_files::rows::DormantViews;

    // The tests use the rows that store the view and log view of dormant partitions.
    type Change = super::Change<DormantViews>;

    fn decode(
        bytes: &[u8],
        identity: NodeIdentity,
    ) -> Result<BTreeMap<GroupId, DormantViews>, FormatError> {
        super::decode(bytes, identity)
    }

    const OWN: NodeIdentity = NodeIdentity {
        cluster: ClusterId(0xC1),
        replica: ReplicaId(1),
        replica_count: 3,
    };

    fn keep(group: u64, revision: u64, view: u32, log_view: u32) -> Change {
        Change {
            group: GroupId(group),
            revision,
            row: Some(DormantViews {
                revision,
                view: View(view),
                log_view: View(log_view),
            }),
        }
    }

    fn removal_of(group: u64, revision: u64) -> Change {
        Change::removal(GroupId(group), revision)
    }

    fn file() -> Vec<u8> {
        let batches = [
            vec![keep(1, 10, 2, 2), keep(2, 11, 2, 2), keep(3, 12, 2, 2)],
            vec![keep(2, 11, 5, 2), removal_of(3, 12)],
            vec![removal_of(1, 9)],
        ];
        let encoded = batches.iter().zip(0..);
        encoded
            .flat_map(|(changes, batch)| encode(OWN, batch, changes))
            .collect()
    }

    #[test]
    fn later_changes_win_and_rows_of_another_incarnation_stay() {
        let found = decode(&file(), OWN).unwrap();
        let views: Vec<_> = found
            .iter()
            .map(|(group, row)| (group.0, row.revision, row.view.0, row.log_view.0))
            .collect();
        assert_eq!(views, [(1, 10, 2, 2), (2, 11, 5, 2)]);
    }

    #[test]
    fn a_torn_last_batch_is_ignored_and_any_other_defect_is_damage() {
        let bytes = file();
        let last = bytes.len() - (HEADER_BYTES + ENTRY_BYTES + CHECKSUM_BYTES);
        for cut in last..bytes.len() {
            let found = decode(&bytes[..cut], OWN).unwrap();
            assert_eq!(found.len(), 2, "cut at {cut}");
        }
        for at in 0..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[at] ^= 0x10;
            let read = decode(&bytes, OWN);
            assert_eq!(read.is_ok(), at >= last, "flip at {at}: {read:?}");
        }
        let first = HEADER_BYTES + 3 * ENTRY_BYTES + CHECKSUM_BYTES;
        assert!(decode(&bytes[..first - 1], OWN).is_err(), "never torn");
        assert!(decode(&bytes[first..], OWN).is_err(), "a batch is missing");
        assert!(decode(&[], OWN).unwrap().is_empty());
    }

    #[test]
    fn the_file_of_another_node_is_refused() {
        for other in [
            NodeIdentity {
                replica: ReplicaId(2),
                ..OWN
            },
            NodeIdentity {
                replica_count: 5,
                ..OWN
            },
            NodeIdentity {
                cluster: ClusterId(0xC2),
                ..OWN
            },
        ] {
            assert_eq!(decode(&file(), other), Err(FormatError::Foreign));
        }
    }
}
