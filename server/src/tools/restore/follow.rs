//! `biplane restore --follow`: runs a round for each new generation, until it is told to end.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{process, thread};

use super::history::{self, Direction};
use super::record::Reached;
use super::round::{AtDamage, Standby};
use super::target::{self, HANDOVER_PERIOD, METRICS, State, Target};
use super::{Node, RestoreError};
use crate::driver::os::clock;
use crate::driver::os::signals::Interruption;
use crate::tools::archive::{Archive, ArchiveError};
use crate::tools::files::{self, At as _, FileError};
use crate::tools::progress::Progress;
use crate::tools::source::{Source, SourceError};
use crate::tools::store::{Access, Location, StoreError};
use crate::tools::words;

/// Between two looks at the backup.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A pause is so many times as long as the look before it, which a large manifest makes costly.
const PAUSE_FACTOR: u32 = 20;
/// After so long the age, or the same trouble, is told again.
const REMINDER: Duration = Duration::from_secs(60);
const METRICS_PERIOD: Duration = Duration::from_secs(1);

pub(super) fn follow(
    node: &Node,
    location: &Location,
    timeout: Duration,
    metrics: Option<&Path>,
) -> Result<(), RestoreError> {
    let interruption = Interruption::defer().at(&node.data)?;
    if let Some(path) = location.other_folder()
        && !files::list(path)?.is_empty()
    {
        return Err(RestoreError::NotBackup(path.to_owned(), "--follow"));
    }
    let store = location.connect(timeout)?;
    let target = Target::lock(node, location.folder(), None)?;
    if target.state == State::Unused {
        let path = node.data.display();
        words::say(format_args!("{path} is finished, so it follows no more."));
        return Ok(());
    }
    end_on_request(node.data.clone(), interruption);
    let mut standby = Standby::open(target)?;
    standby.target.begin(node)?;
    standby.record.is_followed = true;
    standby.commit()?;
    let mut follower = Follower {
        node,
        standby,
        metrics: metrics.map_or_else(|| node.data.join(METRICS), Path::to_owned),
        generation: None,
        current_at: 0,
        checked_at: 0,
        told_at: Instant::now(),
        published_at: Instant::now(),
        trouble: None,
    };
    follower.publish()?;
    let began = Instant::now();
    let mut has_been_there = false;
    let mut known: Option<Archive> = None;
    loop {
        let looked_at = Instant::now();
        let archive = match known.take() {
            Some(archive) => archive.refreshed(),
            None => Archive::over(location, &*store, Access::List),
        };
        let mut pause = (looked_at.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        has_been_there |= archive.is_ok();
        let archive = archive.map_err(RestoreError::from);
        match archive.and_then(|archive| follower.look(known.insert(archive))) {
            Ok(()) => follower.trouble = None,
            // A wrong address or key must not look like a standby that works.
            Err(error) if !has_been_there && (began.elapsed() > timeout || !is_absence(&error)) => {
                return Err(error);
            }
            Err(error) if follower.may_pass(&error) => {
                if matches!(error, RestoreError::Unusable(..)) {
                    pause = PAUSE_MAX;
                }
                follower.note_trouble(&error);
            }
            Err(error) => return Err(RestoreError::Stopped(Box::new(error))),
        }
        follower.report();
        thread::sleep(pause);
    }
}

/// A round may be cut short anywhere, so nothing has to wait for it.
fn end_on_request(root: PathBuf, interruption: Interruption) {
    thread::spawn(move || {
        while !interruption.has_come() && !target::is_wanted(&root) {
            thread::sleep(HANDOVER_PERIOD);
        }
        words::say(match interruption.has_come() {
            true => "The standby stops, and keeps what it has copied.",
            false => "The standby stops, because another `biplane restore` finishes it.",
        });
        process::exit(0);
    });
}

/// Whether the backup may only be starting at the same time.
fn is_absence(error: &RestoreError) -> bool {
    matches!(error, RestoreError::Store(error)
        if error.is_passing() || matches!(error, StoreError::NoBackup(_)))
}

struct Follower<'a> {
    node: &'a Node,
    standby: Standby,
    metrics: PathBuf,
    /// Name and metadata of the generation that this process has copied last.
    generation: Option<(String, String)>,
    /// The folder has all that was acknowledged before this time, in microseconds since the epoch.
    current_at: u64,
    /// When it last had the latest generation.
    checked_at: u64,
    told_at: Instant,
    published_at: Instant,
    trouble: Option<(String, Instant)>,
}

impl Follower<'_> {
    /// Copies the latest generation, unless the folder has it.
    fn look(&mut self, archive: &Archive) -> Result<(), RestoreError> {
        let manifest = archive.manifest(None).map_err(SourceError::from)?;
        let generation = (manifest.generation().to_string(), manifest.metadata.clone());
        let current_at = archive.current_at(&manifest)?;
        drop(manifest);
        let mut copied = None;
        if self.generation.as_ref() != Some(&generation) {
            let (node, standby) = (self.node, &mut self.standby);
            let outcome = Source::with_backup(archive, None, |source| {
                history::check(
                    &standby.target,
                    &standby.record,
                    &source,
                    Direction::Forward,
                )?;
                let progress = |total| Progress::start_quietly("Copying", total, words::bytes);
                standby.round(node, &source, AtDamage::GoOn, progress)
            })??;
            copied = Some(outcome.copied_bytes);
            self.generation = Some(generation);
        }
        self.current_at = current_at;
        self.checked_at = clock::wall_micros();
        if let Some(bytes) = copied {
            self.publish_or_complain();
            self.tell(&format!(" Copied: {}.", words::bytes(bytes)));
        }
        Ok(())
    }

    /// Whether a later look may succeed without an operator.
    fn may_pass(&self, error: &RestoreError) -> bool {
        match error {
            RestoreError::Source(SourceError::Archive(error)) => match error {
                ArchiveError::Store(_) | ArchiveError::Removed(..) => true,
                // The first run of the backup is still under way.
                ArchiveError::Incomplete(_) => self.standby.record.basis.is_none(),
                _ => false,
            },
            RestoreError::Source(SourceError::Store(_))
            | RestoreError::Store(_)
            | RestoreError::Unread(_)
            | RestoreError::Removed(_)
            | RestoreError::Unusable(..) => true,
            _ => false,
        }
    }

    fn note_trouble(&mut self, error: &RestoreError) {
        let text = match error {
            RestoreError::Unread(text) | RestoreError::Removed(text) => text.clone(),
            RestoreError::Unusable(_, state, text, _) => format!("the backup is {state}: {text}"),
            other => other.to_string(),
        };
        let is_known = |(known, at): &(String, Instant)| *known == text && at.elapsed() < REMINDER;
        if !self.trouble.as_ref().is_some_and(is_known) {
            words::complain(format_args!("{text}. The standby tries again"));
            self.trouble = Some((text, Instant::now()));
        }
    }

    fn report(&mut self) {
        if self.published_at.elapsed() >= METRICS_PERIOD {
            self.publish_or_complain();
        }
        if self.told_at.elapsed() >= REMINDER {
            self.tell("");
        }
    }

    /// With the time up to which it has all.
    fn reached(&self) -> Option<(&Reached, u64)> {
        let reached = self.standby.record.reached.as_ref()?;
        Some((reached, reached.began_at.max(self.current_at)))
    }

    fn tell(&mut self, more: &str) {
        self.told_at = Instant::now();
        let Some((reached, current_at)) = self.reached() else {
            return words::say("The standby has no complete generation yet.");
        };
        let age = clock::wall_micros().saturating_sub(current_at) / 1_000_000;
        let (messages, bytes) = (self.standby.record.all_pieces()).fold((0, 0), |sum, piece| {
            (sum.0 + piece.messages(), sum.1 + piece.size)
        });
        words::say(format_args!(
            "The standby has generation {}, which is {age} s old: {}, {}.{more}{}",
            reached.generation,
            words::messages(messages),
            words::bytes(bytes),
            if reached.is_final {
                " It is final."
            } else {
                ""
            },
        ));
    }

    /// A monitor's folder that is full or gone is no reason to stop copying.
    fn publish_or_complain(&mut self) {
        if let Err(error) = self.publish() {
            words::complain(error);
        }
    }

    /// Writes the text format of Prometheus.
    fn publish(&mut self) -> Result<(), FileError> {
        self.published_at = Instant::now();
        let reached = self.reached();
        let gauges = [
            (
                "current_timestamp_seconds",
                "The standby has all that was acknowledged before this time.",
                reached.map_or(0, |(_, current_at)| current_at / 1_000_000),
            ),
            (
                "checked_timestamp_seconds",
                "When the standby last had the latest generation.",
                self.checked_at / 1_000_000,
            ),
            (
                "final",
                "1 if the standby has a final generation.",
                reached.is_some_and(|(reached, _)| reached.is_final).into(),
            ),
        ];
        let text = gauges.map(|(name, help, value)| {
            let name = format!("biplane_standby_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}\n")
        });
        target::replace_unsynced(&self.metrics, text.concat().as_bytes())
    }
}
