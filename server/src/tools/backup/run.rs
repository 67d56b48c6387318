//! One run: from the cluster as it is now to a committed generation.

use std::collections::{BTreeMap, HashSet};

use biplane_metadata_plane::snapshot::Snapshot;
use biplane_metadata_plane::state::MetadataState;

use super::changes::Change;
use super::checks::{Checks, Share};
use super::client::Client;
use super::copy::{Copier, Effort};
use super::freeze_watch::FreezeWatch;
use super::history::{Earlier, follows};
use super::{BackupArgs, BackupError, changes, incarnations, space, stop};
use crate::core::export::Incarnation;
use crate::core::freeze::UNREADABLE_ID;
use crate::driver::os::clock;
use crate::tools::archive::generations::Generation;
use crate::tools::archive::retention::{BeforeRemovals, Keep};
use crate::tools::archive::superseded::Superseded;
use crate::tools::archive::sweep::Sweep;
use crate::tools::archive::{Archive, ArchiveError, Manifest, Part};
use crate::tools::progress::Progress;
use crate::tools::words;

/// The most passes over the partitions. After each pass that found one deleted or purged, the
/// metadata is taken anew. Partitions that only the last metadata has are younger than the run, and
/// empty in the backup.
const PASSES_MAX: usize = 3;

/// [`Progress::start`], or its quiet form.
type StartProgress = fn(&'static str, u64, fn(u64) -> String) -> Progress;

/// What a run is asked to do.
pub(super) struct Plan {
    pub(super) replace: bool,
    pub(super) keep: Option<Keep>,
    /// Whether new chunks are compressed; `None` for the choice of the last run.
    pub(super) compress: Option<bool>,
    pub(super) checks: Checks,
    pub(super) effort: Effort,
    pub(super) start_progress: StartProgress,
    /// Whether this is a run of `--every`.
    pub(super) is_feed: bool,
}

impl Plan {
    /// Returns the plan for a run that has no predecessor in this process.
    pub(super) fn single(args: &BackupArgs) -> Self {
        Self {
            replace: args.replace,
            keep: args.keep,
            compress: (args.compress || args.no_compress).then_some(args.compress),
            checks: match (args.quick, args.check_all) {
                (true, _) => Checks::Lengths,
                (_, true) => Checks::All,
                _ => Checks::ByNumber,
            },
            effort: Effort::Thorough,
            start_progress: Progress::start,
            is_feed: args.every.is_some(),
        }
    }

    pub(super) fn keep(&self, archive: &Archive) -> Result<Keep, ArchiveError> {
        self.keep.map_or_else(|| archive.keep(), Ok)
    }

    pub(super) fn compresses(&self, archive: &Archive) -> Result<bool, ArchiveError> {
        self.compress.map_or_else(|| archive.compresses(), Ok)
    }
}

/// The latest generation after a run.
pub(super) struct Outcome {
    pub(super) manifest: Manifest,
    pub(super) state: MetadataState,
    pub(super) message_bytes_copied: u64,
    pub(super) snapshot_bytes: u64,
    /// What clients have changed since the last run, if there was one.
    pub(super) changes: Option<Vec<Change>>,
    /// The generations that the backup had before this run, and no longer keeps.
    pub(super) replaced: Vec<Generation>,
    /// The number of generations that it keeps, this one included.
    pub(super) kept: usize,
    /// The last generation, if it stays because this run has found a deletion or a purge.
    pub(super) before_removal: Option<Generation>,
    /// Files that the last generation named, and this one does not.
    pub(super) files_dropped: usize,
}

impl Outcome {
    /// Removes what is no longer kept. The backup is complete without that.
    pub(super) fn tidy(&self, archive: &Archive, sweep: Sweep, watch: &FreezeWatch<'_>) {
        // Applications wait for the end of a final run, so it does not search for unused files.
        let sweep = if self.manifest.is_final() {
            Sweep::Later
        } else {
            sweep
        };
        let must_end = || stop::check().is_err() || watch.has_seen_freeze();
        if let Err(error) = archive.remove_unused(&self.manifest, sweep, &must_end) {
            words::complain(format_args!("files of an earlier run remain: {error}"));
        }
    }
}

/// What the cluster contained.
struct Content {
    payload: Vec<u8>,
    snapshot: Snapshot,
    parts: BTreeMap<Incarnation, Part>,
}

/// In a full store it frees space, and tries again for as long as it gives up generations.
pub(super) fn run(
    client: &Client,
    archive: &mut Archive,
    plan: &Plan,
    watch: &FreezeWatch<'_>,
) -> Result<Outcome, BackupError> {
    let frugal = Plan {
        effort: Effort::SpaceSaving,
        ..*plan
    };
    let mut given_up = Vec::new();
    let mut is_still_full = false;
    let mut result = attempt(client, archive, plan, watch);
    while matches!(&result, Err(BackupError::Store(error)) if error.is_full()) {
        let names = space::free(client, archive, plan, is_still_full)?;
        if is_still_full && names.is_empty() {
            break;
        }
        given_up.splice(..0, names);
        is_still_full = true;
        result = attempt(client, archive, &frugal, watch);
    }
    let mut outcome = result?;
    outcome.replaced.append(&mut given_up);
    Ok(outcome)
}

fn attempt(
    client: &Client,
    archive: &Archive,
    plan: &Plan,
    watch: &FreezeWatch<'_>,
) -> Result<Outcome, BackupError> {
    let began_at = clock::wall_micros();
    let keep = plan.keep(archive)?;
    let freeze = client.freeze();
    let (payload, snapshot) = client.metadata()?;
    let earlier = Earlier::read(archive, plan.replace, client, &snapshot)?;

    let share = match plan.checks {
        Checks::All => Share::ALL,
        Checks::Lengths => Share::NONE,
        // Applications wait for this run, so it reads no chunks back.
        _ if freeze.is_some() => Share::NONE,
        Checks::ByNumber => Share::by_number(archive.next_number(), &earlier.parts),
        Checks::ByTime => Share::by_time(earlier.began_at, began_at),
    };
    let copier = Copier::new(
        client,
        archive,
        &earlier,
        plan,
        share,
        freeze.is_some(),
        watch,
    )?;
    let Content {
        payload,
        snapshot,
        mut parts,
    } = copy(client, &copier, payload, snapshot)?;

    let current = incarnations(&snapshot.state);
    let has_all = current.iter().all(|wanted| parts.contains_key(wanted));
    let freeze = freeze.filter(|id| has_all && client.freeze().as_ref() == Some(id));
    let partitions = current
        .iter()
        .filter_map(|wanted| Some((wanted.group, parts.remove(wanted)?)))
        .filter(|(_, part)| part.end > 0 || !part.offsets.by_key().is_empty());
    // A snapshot includes the time when it was taken. The earlier one is reused if the metadata is
    // equal, or each run would write another file.
    let same_snapshot = earlier.snapshot.as_ref().filter(|(_, then)| {
        plan.effort == Effort::Light && (then.op, &then.state) == (snapshot.op, &snapshot.state)
    });
    let before_removal = earlier
        .name_if_removed_from(&current)
        .filter(|_| keep == Keep::Daily);
    let mut manifest = Manifest {
        cluster: client.cluster().to_owned(),
        began_at,
        number: archive.next_number(),
        keep,
        before_removals: Some(match keep {
            Keep::Daily => archive.next_before_removals(before_removal, began_at)?,
            Keep::Newest(_) => BeforeRemovals::new(),
        }),
        compresses: copier.compresses,
        key_fingerprint: client.keys().latest(),
        used_keys: client.keys(),
        restores: &earlier.restores | &client.restores(),
        history: client.history().id,
        place: Some(archive.location().place()),
        // Otherwise a feed would push out the generations of nightly runs within minutes.
        is_interim: plan.is_feed && plan.keep.is_none() && freeze.is_none(),
        superseded: if plan.replace || plan.effort == Effort::SpaceSaving {
            Superseded::new()
        } else {
            archive.next_superseded(clock::wall_micros(), plan.is_feed)
        },
        freeze,
        metadata: match same_snapshot {
            Some((hash, _)) => hash.clone(),
            None => blake3::hash(&payload).to_string(),
        },
        partitions: partitions.collect(),
    };
    let mut changes = earlier.snapshot.as_ref().map(|(_, then)| {
        changes::between(
            (&then.state, &earlier.parts),
            (&snapshot.state, &manifest.partitions),
            |hash| client.is_first_root_hash(hash),
        )
    });
    // Within one freeze only the cluster itself changes anything, as when a session ends.
    let names_one_freeze = manifest.freeze.as_deref() != Some(UNREADABLE_ID);
    let may_stay = manifest.is_final()
        && copier.copied_bytes() == 0
        && (names_one_freeze || changes.as_ref().is_some_and(Vec::is_empty))
        && plan.checks != Checks::All
        && !plan.replace;
    let same_freeze = may_stay.then(|| latest_of_same_freeze(archive, &manifest));
    let (replaced, kept) = match same_freeze.flatten() {
        Some(latest) => {
            manifest = latest;
            changes = Some(Vec::new());
            (Vec::new(), archive.count())
        }
        None => {
            archive.commit(&manifest, same_snapshot.is_none().then_some(&payload[..]))?;
            let replaced = archive.replaced_by(&manifest);
            let kept = archive.count() + 1 - replaced.len();
            (replaced, kept)
        }
    };
    client.announce_completion();
    Ok(Outcome {
        files_dropped: dropped(&earlier, &manifest),
        message_bytes_copied: copier.copied_bytes(),
        snapshot_bytes: payload.len() as u64,
        state: snapshot.state,
        manifest,
        changes,
        replaced,
        kept,
        before_removal: before_removal.cloned(),
    })
}

fn copy(
    client: &Client,
    copier: &Copier<'_>,
    mut payload: Vec<u8>,
    mut snapshot: Snapshot,
) -> Result<Content, BackupError> {
    let mut parts = BTreeMap::new();
    for _ in 0..PASSES_MAX {
        let mut wanted = incarnations(&snapshot.state);
        wanted.retain(|partition| !parts.contains_key(partition));
        parts.extend(copier.copy(&snapshot, &wanted)?);
        if wanted.iter().all(|partition| parts.contains_key(partition)) {
            break;
        }
        let (bytes, now) = client.metadata()?;
        if !follows(&now, &snapshot) {
            return Err(BackupError::Replaced);
        }
        (payload, snapshot) = (bytes, now);
    }
    Ok(Content {
        payload,
        snapshot,
        parts,
    })
}

/// The latest generation, if it is of the same freeze. It is not replaced, since some nodes may
/// already have been restored from it, and the others need the same.
fn latest_of_same_freeze(archive: &Archive, new: &Manifest) -> Option<Manifest> {
    let (latest, _) = archive.read(None).ok()?;
    let has_same_choices = (latest.keep, latest.compresses) == (new.keep, new.compresses);
    (latest.freeze == new.freeze && has_same_choices).then_some(latest)
}

fn dropped(earlier: &Earlier, new: &Manifest) -> usize {
    let in_partition = |(group, old): (&u64, &Part)| {
        let chunks = new.partitions.get(group).map(|part| &part.chunks);
        let named: HashSet<_> = chunks.into_iter().flatten().collect();
        let gone = old.chunks.iter().filter(|chunk| !named.contains(chunk));
        gone.count()
    };
    let has_other_snapshot = earlier
        .snapshot
        .as_ref()
        .is_some_and(|(hash, _)| *hash != new.metadata);
    earlier.parts.iter().map(in_partition).sum::<usize>() + usize::from(has_other_snapshot)
}
