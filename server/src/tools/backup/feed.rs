//! The *feed*, `biplane backup --every`: repeats the backup until a generation is final.
//!
//! Work that grows with the whole backup is done seldom: listing its files, and searching for
//! unused ones. Between runs the feed holds no lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::checks::Checks;
use super::client::{Client, Failure};
use super::copy::Effort;
use super::freeze_watch::{ASK_EVERY, FreezeWatch};
use super::run::{self, Outcome, Plan};
use super::{BackupArgs, BackupError, incarnations, report, stop};
use crate::core::export::Incarnation;
use crate::driver::os::clock;
use crate::driver::print;
use crate::tools::archive::sweep::Sweep;
use crate::tools::archive::{Archive, ArchiveError, Part};
use crate::tools::progress::Progress;
use crate::tools::store::{Access, Location, Store, StoreError};
use crate::tools::words;

/// The least pause between runs, unless the interval is shorter. It lets another command get the
/// lock.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const COMPLAIN_EVERY: Duration = Duration::from_secs(60);
/// How often a run is thorough, also if the cluster is unchanged.
const THOROUGH_EVERY: Duration = Duration::from_secs(3600);
/// A sweep is due once there is one unused file per this many files in use.
const FILES_PER_UNUSED: usize = 8;
/// Fewer unused files wait for the next thorough run.
const UNUSED_MIN: usize = 16;

struct Feed<'a> {
    args: &'a BackupArgs,
    location: &'a Location,
    store: Arc<dyn Store>,
    last: Option<Outcome>,
    /// When the last thorough run was; `None` while a run may have left files that no manifest
    /// names.
    thorough_at: Option<Instant>,
    /// How many files await a sweep, by the number of the last generation that names them.
    files_dropped: BTreeMap<u64, usize>,
}

pub(super) fn feed(
    args: &BackupArgs,
    location: &Location,
    interval: Duration,
) -> Result<(), BackupError> {
    stop::listen()?;
    match repeat(args, location, interval) {
        Err(BackupError::Stopped) => {
            args.format
                .note("Stopped by a signal, without a final generation.");
            stop::end()
        }
        ended => ended,
    }
}

fn repeat(args: &BackupArgs, location: &Location, interval: Duration) -> Result<(), BackupError> {
    // The first connection is not retried, so that a wrong address fails at once.
    let mut connected = Some(Client::connect(args)?);
    let mut feed = Feed {
        args,
        location,
        store: location.connect(args.timeout)?,
        last: None,
        thorough_at: None,
        files_dropped: BTreeMap::new(),
    };
    let mut complained_at: Option<Instant> = None;
    loop {
        let began = Instant::now();
        let client = connected.take().map_or_else(|| Client::connect(args), Ok);
        let turn = client.and_then(|client| feed.turn(&client).map(|()| client));
        if feed
            .last
            .as_ref()
            .is_some_and(|last| last.manifest.is_final())
            || print::has_failed()
        {
            return Ok(());
        }
        let mut pause = interval.min(PAUSE_MIN);
        match turn {
            Ok(client) => {
                if complained_at.take().is_some() {
                    args.format.note("The backup is up to date again.");
                }
                pause = pause.max(interval.saturating_sub(began.elapsed()));
                connected = Some(client);
            }
            Err(error) if is_transient(&error) => {
                if complained_at.is_none_or(|at| at.elapsed() >= COMPLAIN_EVERY) {
                    complained_at = Some(Instant::now());
                    words::complain(format_args!("{error}; trying again"));
                }
                feed.thorough_at = None;
            }
            Err(error) => return Err(error),
        }
        rest(pause, connected.as_ref())?;
    }
}

/// Sleeps for `pause`, or until the cluster is frozen.
fn rest(pause: Duration, client: Option<&Client>) -> Result<(), BackupError> {
    let began = Instant::now();
    loop {
        stop::check()?;
        if began.elapsed() >= pause || client.is_some_and(Client::is_frozen) {
            return Ok(());
        }
        thread::sleep(ASK_EVERY.min(pause.saturating_sub(began.elapsed())));
    }
}

impl Feed<'_> {
    fn turn(&mut self, client: &Client) -> Result<(), BackupError> {
        client.forget_history();
        let is_frozen = client.is_frozen();
        let effort = match self.thorough_at {
            Some(at) if is_frozen || at.elapsed() < THOROUGH_EVERY => Effort::Light,
            _ => Effort::Thorough,
        };
        if effort == Effort::Light && !is_frozen && self.confirm_last(client)? {
            return Ok(());
        }
        let mut archive = Archive::over(self.location, &*self.store, Access::Write)?;
        let watch = FreezeWatch::new(client);
        let outcome = run::run(client, &mut archive, &self.plan(effort), &watch)?;
        if self.last.is_none() || outcome.manifest.is_final() {
            report::in_full(&outcome, self.location, self.args.format)
        } else {
            report::in_brief(&outcome, self.location, self.args.format)
        }
        outcome.tidy(&archive, self.sweep_after(&outcome, effort), &watch);
        if effort == Effort::Thorough {
            self.thorough_at = Some(Instant::now());
        }
        self.last = Some(outcome);
        Ok(())
    }

    /// `--replace` and `--check-all` apply only until the first generation is committed.
    fn plan(&self, effort: Effort) -> Plan {
        let single = Plan::single(self.args);
        let is_first = self.last.is_none();
        Plan {
            replace: single.replace && is_first,
            checks: match single.checks {
                Checks::Lengths => Checks::Lengths,
                Checks::All if is_first => Checks::All,
                _ => Checks::ByTime,
            },
            effort,
            start_progress: if is_first {
                Progress::start
            } else {
                Progress::start_quietly
            },
            ..single
        }
    }

    fn sweep_after(&mut self, outcome: &Outcome, effort: Effort) -> Sweep {
        let manifest = &outcome.manifest;
        let parts = manifest.partitions.values();
        let named = outcome.kept * parts.map(|part| part.chunks.len()).sum::<usize>();
        self.files_dropped
            .insert(manifest.number - 1, outcome.files_dropped);
        let is_readable = |number: &u64| manifest.superseded.contains_key(number);
        let unused = self
            .files_dropped
            .iter()
            .filter(|(number, _)| !is_readable(number));
        let unused: usize = unused.map(|(_, files)| files).sum();
        let is_worth = unused >= UNUSED_MIN.max(named / FILES_PER_UNUSED);
        if !is_worth && effort == Effort::Light {
            return Sweep::Later;
        }
        self.files_dropped.retain(|number, _| is_readable(number));
        Sweep::Now
    }

    /// Returns whether the cluster still equals the last generation, and if so records that in the
    /// store.
    fn confirm_last(&self, client: &Client) -> Result<bool, BackupError> {
        let now = clock::wall_micros();
        let (_, snapshot) = client.metadata()?;
        let Some(last) = self
            .last
            .as_ref()
            .filter(|last| last.state == snapshot.state)
        else {
            return Ok(false);
        };
        let wanted = incarnations(&snapshot.state);
        let primaries = client.primaries(&snapshot, &wanted)?;
        let unused = Part::default();
        let is_same = |partition: &Incarnation| {
            let part = last.manifest.partitions.get(&partition.group);
            let part = part.unwrap_or(&unused);
            primaries.get(partition).is_some_and(|primary| {
                let lead = &primary.lead;
                (lead.first, lead.end, &lead.offsets) == (part.first, part.end, &part.offsets)
            })
        };
        let has_same_past = client.history().id == last.manifest.history
            && client.keys() == last.manifest.keys()
            && client.restores().is_subset(&last.manifest.restores);
        if !wanted.iter().all(is_same) || !has_same_past {
            return Ok(false);
        }
        match last.manifest.confirm(&*self.store, now) {
            Err(StoreError::NoBackup(_)) => return Ok(false),
            confirmed => confirmed?,
        }
        client.announce_completion();
        Ok(true)
    }
}

/// Whether a later run may succeed without an operator. The run after a failure logs in again,
/// which detects wrong credentials and another cluster at the address.
fn is_transient(error: &BackupError) -> bool {
    match error {
        // The settings were good at the start, so it is a name that does not resolve now.
        BackupError::Stalled(_) | BackupError::Connect(_) => true,
        BackupError::Cluster(Failure::Other(error)) => error.is_transient(),
        BackupError::Cluster(failure) => matches!(
            failure,
            Failure::NoAnswer(_) | Failure::NoBatch | Failure::Unexpected(..)
        ),
        BackupError::Store(error) | BackupError::Archive(ArchiveError::Store(error)) => {
            error.is_transient()
        }
        _ => false,
    }
}
