//! Whether the cluster continues the backup that a run is about to replace.
//!
//! A scheduled run against a cluster that came back empty, or in an older state, must not erase
//! the only copy of what was lost. So a backup is replaced only on evidence, or on request.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::snapshot::Snapshot;
use biplane_metadata_plane::state::users::ROOT_USER_ID;
use biplane_partition_plane::{History, Kinship};
use biplane_wire::GroupId;

use super::client::Client;
use super::{BackupError, incarnations};
use crate::core::export::{Incarnation, PrimaryState};
use crate::tools::archive::generations::Generation;
use crate::tools::archive::{self, Archive, Manifest, Part};
use crate::tools::words;

/// The last run that can be read.
#[derive(Default)]
pub(super) struct Earlier {
    name: Option<Generation>,
    pub(super) began_at: u64,
    /// The run's metadata snapshot, with its hash.
    pub(super) snapshot: Option<(String, Snapshot)>,
    pub(super) parts: BTreeMap<u64, Part>,
    /// The partitions whose messages the cluster must continue, if it still has them.
    pub(super) continued: BTreeSet<Incarnation>,
    pub(super) restores: BTreeSet<String>,
}

impl Earlier {
    /// Whether a partition has another end or other consumer offsets than in that run.
    pub(super) fn differs(&self, partition: &Incarnation, now: &PrimaryState) -> bool {
        let unused = Part::default();
        let then = self.parts.get(&partition.group);
        let then = then.filter(|_| self.continued.contains(partition));
        let then = then.unwrap_or(&unused);
        (then.end, &then.offsets) != (now.end, &now.offsets)
    }

    /// The name of its generation, if one of its partitions has since been deleted or purged.
    pub(super) fn name_if_removed_from(&self, current: &[Incarnation]) -> Option<&Generation> {
        let (_, then) = self.snapshot.as_ref()?;
        let current = BTreeSet::from_iter(current);
        let has_all = incarnations(&then.state)
            .iter()
            .all(|it| current.contains(it));
        self.name.as_ref().filter(|_| !has_all)
    }

    pub(super) fn read(
        archive: &Archive,
        replace: bool,
        client: &Client,
        now: &Snapshot,
    ) -> Result<Self, BackupError> {
        let mut flaws = Vec::new();
        let mut intact = None;
        for generation in archive.generations() {
            match archive.read(generation) {
                Err(error) if error.is_damage() => flaws.push(error),
                read => {
                    intact = Some(read?);
                    break;
                }
            }
        }
        let unreadable = flaws.len();
        let earlier = match intact {
            None => Self::default(),
            Some((old, then)) if replace => Self {
                name: Some(old.generation()),
                began_at: old.began_at,
                snapshot: Some((old.metadata, then)),
                parts: old.partitions,
                ..Self::default()
            },
            Some((old, then)) => {
                check_origin(archive, client, &old)?;
                let kinship = client.history().compare(History::with_id(old.history));
                if !follows(now, &then)
                    || old.messages() > 0 && !is_one_history(kinship, now, &then)
                {
                    return Err(other_cluster(archive, &old));
                }
                Self {
                    name: Some(old.generation()),
                    parts: old.partitions,
                    continued: incarnations(&then.state).into_iter().collect(),
                    restores: old.restores,
                    began_at: old.began_at,
                    snapshot: Some((old.metadata, then)),
                }
            }
        };
        let Some(flaw) = flaws.into_iter().next() else {
            return Ok(earlier);
        };
        let may_have_been_complete = archive.may_have_been_complete()?;
        let is_continued = replace
            || if may_have_been_complete {
                continues_remains(archive, unreadable, client, now)?
            } else {
                continues_first_run(archive, client, now)?
            };
        if !is_continued {
            return Err(BackupError::UnknownHistory(flaw));
        }
        if may_have_been_complete {
            words::complain(format_args!("{flaw}; this run replaces it"));
        }
        Ok(earlier)
    }
}

/// Checks that the manifest is of this cluster, as far as that can be told without its snapshot.
fn check_origin(archive: &Archive, client: &Client, old: &Manifest) -> Result<(), BackupError> {
    // Both runs got answers from a majority, so at least one node answered both.
    let restores = client.restores();
    if !restores.is_empty() && restores.is_disjoint(&old.restores) {
        let when = words::time(old.began_at);
        let why = format!("this cluster was restored, and is not the one backed up at {when}");
        return Err(BackupError::OtherHistory(why));
    }
    let kinship = client.history().compare(History::with_id(old.history));
    if old.cluster == client.cluster() && kinship != Kinship::Other {
        Ok(())
    } else {
        Err(other_cluster(archive, old))
    }
}

fn other_cluster(archive: &Archive, old: &Manifest) -> BackupError {
    BackupError::OtherCluster(
        archive.location().clone(),
        old.cluster.clone(),
        old.began_at,
    )
}

/// Whether the remaining files of the `unreadable` newest generations belong to this cluster's
/// history. Those are the files that no older generation names.
fn continues_remains(
    archive: &Archive,
    unreadable: usize,
    client: &Client,
    now: &Snapshot,
) -> Result<bool, BackupError> {
    if let Ok(latest) = archive.manifest(None) {
        check_origin(archive, client, &latest)?;
    }
    let mut chunks = archive.chunks()?;
    let mut snapshots = archive.snapshots()?;
    let mut has_evidence = false;
    for generation in archive.generations().skip(unreadable) {
        let older = match archive.manifest(generation) {
            Err(error) if error.is_damage() => continue,
            read => read?,
        };
        has_evidence = true;
        snapshots.remove(&older.metadata);
        for (group, part) in &older.partitions {
            let stored = chunks
                .entry(archive::folder_name(GroupId(*group)))
                .or_default();
            for chunk in &part.chunks {
                stored.remove(chunk);
            }
        }
    }
    for hash in &snapshots {
        match archive.snapshot(hash) {
            Ok(then) if follows(now, &then) => has_evidence = true,
            Ok(_) => return Ok(false),
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error.into()),
        }
    }
    chunks.retain(|_, stored| !stored.is_empty());
    for (partition, primary) in client.primaries(now, &incarnations(&now.state))? {
        let stored = chunks.remove(&archive::folder_name(GroupId(partition.group)));
        if let Some(last) = stored.iter().flatten().max_by_key(|chunk| chunk.end) {
            if !client.has_end_of(last, partition, &primary)? {
                return Ok(false);
            }
            has_evidence = true;
        }
    }
    Ok(has_evidence && chunks.is_empty())
}

/// Whether files of messages without any manifest or snapshot are from this cluster. Retention and
/// deletions go on after an interrupted run, so one partition is evidence enough.
fn continues_first_run(
    archive: &Archive,
    client: &Client,
    now: &Snapshot,
) -> Result<bool, BackupError> {
    let chunks = archive.chunks()?;
    if chunks.is_empty() {
        return Ok(true);
    }
    let mut has_evidence = false;
    for (partition, primary) in client.primaries(now, &incarnations(&now.state))? {
        let stored = chunks.get(&archive::folder_name(GroupId(partition.group)));
        let Some(last) = stored.into_iter().flatten().max_by_key(|chunk| chunk.end) else {
            continue;
        };
        if primary.lead.end < last.end {
            return Ok(false);
        }
        has_evidence = has_evidence || client.has_end_of(last, partition, &primary)?;
    }
    Ok(has_evidence)
}

/// Whether two states are known to be of one history. Where an id is missing, a stream or a user
/// that both have, created in the same microsecond, is the evidence.
pub(in crate::tools) fn is_one_history(kinship: Kinship, now: &Snapshot, then: &Snapshot) -> bool {
    let creations = |Snapshot { state, .. }: &Snapshot| -> BTreeSet<u64> {
        let streams = state.streams().by_id().values();
        let users = state.users().by_id().iter();
        let added_users = users.filter(|(id, _)| **id != ROOT_USER_ID);
        streams
            .map(|stream| stream.created_at)
            .chain(added_users.map(|(_, user)| user.created_at))
            .collect()
    };
    match kinship {
        Kinship::Unknown => !creations(now).is_disjoint(&creations(then)),
        known => known == Kinship::Same,
    }
}

/// Whether `now` can be a later state of `then`. Copies of a cluster share its history id and may
/// diverge, but revisions and purges only rise, and a partition keeps the revision and the time at
/// which it was created.
pub(in crate::tools) fn follows(now: &Snapshot, then: &Snapshot) -> bool {
    let (old, new) = (then.state.streams(), now.state.streams());
    let mut older = now
        .state
        .topology()
        .filter(|spec| spec.created_revision <= old.revision());
    now.op >= then.op
        && new.revision() >= old.revision()
        && older.all(|spec| {
            let known = old.partition(spec.group);
            known.is_some_and(|(_, known)| {
                known.created_at == spec.created_at
                    && known.purge_generation <= spec.purge_generation
            })
        })
}
