//! Frees space in a full store, where the files of failed runs would block every later run.

use std::collections::BTreeSet;

use biplane_wire::GroupId;

use super::client::Client;
use super::history::Earlier;
use super::run::Plan;
use super::{BackupError, incarnations};
use crate::tools::archive::chunk::Chunk;
use crate::tools::archive::generations::Generation;
use crate::tools::archive::{self, Archive};
use crate::tools::words;

/// Removes what no kept generation names and a run cannot reuse. It removes nothing unless the
/// cluster continues the backup. `is_still_full` says that an earlier call has not sufficed.
/// Returns the generations that it has given up.
pub(super) fn free(
    client: &Client,
    archive: &mut Archive,
    plan: &Plan,
    is_still_full: bool,
) -> Result<Vec<Generation>, BackupError> {
    let (payload, snapshot) = client.metadata()?;
    let earlier = Earlier::read(archive, plan.replace, client, &snapshot)?;
    let stored = archive.chunks()?;
    let compresses = plan.compresses(archive)?;
    let mut reusable = BTreeSet::new();
    // The bytes that the run has yet to store, and those that it or the latest generation needs.
    let (mut remaining, mut needed) = (0, 0);
    for (partition, primary) in client.primaries(&snapshot, &incarnations(&snapshot.state))? {
        let group = GroupId(partition.group);
        let last = earlier
            .parts
            .get(&group.0)
            .and_then(|part| part.chunks.last());
        // A damaged batch cannot be compared, and the backup may have its only good copy.
        let is_on_primary = |chunk: &Chunk| {
            if primary.is_damaged_at(chunk.last_batch.0) {
                Ok(primary.may_have_end_of(chunk))
            } else {
                client.has_end_of(chunk, partition, &primary)
            }
        };
        let mut copied_end = 0;
        if let Some(last) = last.filter(|last| primary.lead.first < last.end) {
            if is_on_primary(last)? {
                copied_end = last.end;
            } else if earlier.continued.contains(&partition) {
                // Retention may have overtaken the survey.
                let now = client.primaries(&snapshot, &[partition])?;
                if now.values().any(|primary| primary.lead.first < last.end) {
                    let name = words::partition(&snapshot.state, group);
                    let why = format!("it has messages of {name} that the cluster has lost");
                    return Err(BackupError::OtherHistory(why));
                }
            }
        }
        let mut newest = last.filter(|_| copied_end > 0);
        for chunk in stored
            .get(&archive::folder_name(group))
            .into_iter()
            .flatten()
        {
            let has_usable_form = compresses || !chunk.is_compressed();
            if has_usable_form && chunk.end > copied_end && is_on_primary(chunk)? {
                reusable.insert(chunk.file(group));
                needed += chunk.stored_bytes();
                newest = newest.into_iter().chain([chunk]).max_by_key(|it| it.end);
            }
        }
        if let Some(chunk) = newest {
            let messages = primary.lead.count(chunk.end..primary.lead.end);
            remaining += messages * (chunk.stored_bytes() / (chunk.end - chunk.first).max(1));
        }
    }
    needed += stored_bytes(earlier.parts.values().flat_map(|part| &part.chunks));
    let snapshots = (archive.count() * payload.len()) as u64;
    let obtainable = stored_bytes(stored.values().flatten()).saturating_sub(needed)
        + snapshots
        + archive.free_bytes();
    // The estimate assumes that later messages are as large as the last ones that were stored.
    let may_fit = remaining / 2 <= obtainable;
    let given_up = archive.give_up_generations(plan.keep(archive)?, is_still_full && may_fit)?;
    // The run may still fail, and then prints no report.
    for name in &given_up {
        words::complain(format_args!(
            "the store is full, so generation {name} was deleted"
        ));
    }
    match archive.free_space(&reusable) {
        Err(error) if error.is_damage() => {
            words::complain(format_args!("files of an earlier run remain: {error}"));
        }
        freed => freed?,
    }
    Ok(given_up)
}

fn stored_bytes<'a>(chunks: impl Iterator<Item = &'a Chunk>) -> u64 {
    chunks.map(Chunk::stored_bytes).sum()
}
