//! Raises the target's limits after the source's, so that the target does not delete what the
//! source keeps.
//!
//! The copy changes only a value that it has set itself. Each such value has a
//! [record](super::records) with the subject `KEY-VALUE`, which is created before the value is set,
//! and deleted after the next one is. The absence of a limit needs no record, as it cannot rise.

use serde_json::json;

use super::description::Description;
use super::failure::Result;
use super::records::Records;
use super::target::Target;
use crate::core::options::{KEEP_UNREAD, RETENTION_MODE};
use crate::tools::commands::topic::declared::{EXPIRY, SIZE_LIMIT};
use crate::tools::commands::values::UNLIMITED;

const KEYS: [&str; 3] = [EXPIRY, SIZE_LIMIT, RETENTION_MODE];

fn record(records: &mut Records, target: &Target<'_>, key: &str, value: u64) -> Result<()> {
    match value {
        UNLIMITED => Ok(()),
        _ => records.add(target, &format!("{key}-{value}")),
    }
}

/// The recorded values of a limit, with the names of their records. Those of other copies count,
/// since a copy that starts over after a purge of its source has another checkpoint group.
fn recorded(records: &Records, key: &str) -> Vec<(u64, String)> {
    let value = |subject: &str| subject.strip_prefix(key)?.strip_prefix('-')?.parse().ok();
    let all = records.of_all_copies();
    all.filter_map(|(name, subject)| Some((value(subject)?, name.to_owned())))
        .collect()
}

/// Records the limits of a topic that the copy has created.
pub(super) fn record_all(
    records: &mut Records,
    target: &Target<'_>,
    created: &Description,
) -> Result<()> {
    KEYS.into_iter()
        .try_for_each(|key| record(records, target, key, created.limit(key)))
}

/// Raises each limit of the target that the copy has set, and that is below the source's.
/// `present` must be newer than `records`, or else a second run's change could be undone.
pub(super) fn follow(
    records: &mut Records,
    target: &Target<'_>,
    source: &Description,
    present: &Description,
) -> Result<()> {
    for key in KEYS {
        let (wanted, mut value) = (source.limit(key), present.limit(key));
        // Release 0.7.0 gave the target the source's limits, and did not record that.
        if !records.are_complete() && value == wanted {
            record(records, target, key, value)?;
        }
        let recorded = recorded(records, key);
        if value != UNLIMITED && recorded.iter().all(|(it, _)| *it != value) {
            continue;
        }
        if wanted > value {
            record(records, target, key, wanted)?;
            target.alter(&match key {
                RETENTION_MODE => json!({ key: KEEP_UNREAD }),
                _ => json!({ key: wanted }),
            })?;
            // A second run may have set a higher value just before, and deleted this record.
            records.refresh(target)?;
            record(records, target, key, wanted)?;
            value = wanted;
        }
        for (_, name) in recorded.iter().filter(|(it, _)| *it < value) {
            target.delete_group(name)?;
        }
    }
    Ok(())
}
