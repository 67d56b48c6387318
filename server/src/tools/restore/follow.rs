//! `biplane restore --follow`: runs a round for each new generation, until it is told to end.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{process, thread};

use serde_json::json;

use super::gauges::Gauges;
use super::history::{self, Direction};
use super::round::{Outcome, Run, Standby};
use super::scrub::Scrub;
use super::space::Budget;
use super::target::{self, HANDOVER_PERIOD, State, Target};
use super::{Node, RestoreError, keys};
use crate::core::used_keys::UsedKeys;
use crate::driver::os::clock;
use crate::driver::os::signals::Interruption;
use crate::driver::print;
use crate::tools::archive::{Archive, ArchiveError};
use crate::tools::files::{self, At as _, FileError};
use crate::tools::progress::Progress;
use crate::tools::source::{Source, SourceError};
use crate::tools::store::{Access, Location, StoreError};
use crate::tools::terminal::Format;
use crate::tools::words;

/// The shortest pause between two polls of the backup.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A pause is this many times as long as the poll before it, which a large manifest makes costly.
const PAUSE_FACTOR: u32 = 20;
/// How often the standby's age, or an error that persists, is printed again.
const REMINDER: Duration = Duration::from_secs(60);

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
        let line = format!("{path} is finished, so it follows no more.");
        tell_event(node.format, "finished", &line);
        return Ok(());
    }
    end_on_request(node.data.clone(), interruption, node.format);
    let mut standby = Standby::open(node, target, Budget::beside_node(node))?;
    standby.target.begin(node)?;
    standby.record.is_followed = true;
    standby.commit()?;
    let mut follower = Follower {
        node,
        standby,
        gauges: Gauges::new(&node.data, metrics),
        scrub: Scrub::new(&node.config),
        generation: None,
        told_at: Instant::now(),
        trouble: None,
        checked_keys: None,
    };
    follower.gauges.publish(&follower.standby.record)?;
    let began = Instant::now();
    let mut has_been_there = false;
    let mut known: Option<Archive> = None;
    loop {
        let polled_at = Instant::now();
        let archive = match known.take() {
            Some(archive) => archive.refreshed(),
            None => Archive::over(location, &*store, Access::List),
        };
        let mut pause = (polled_at.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        has_been_there |= archive.is_ok();
        let archive = archive.map_err(RestoreError::from);
        match archive.and_then(|archive| follower.poll_backup(known.insert(archive))) {
            Ok(()) => follower.trouble = None,
            // A wrong address or key must not look like a standby that works.
            Err(error) if !has_been_there && (began.elapsed() > timeout || !is_absence(&error)) => {
                return Err(error);
            }
            Err(error) if follower.is_retryable(&error) => {
                if matches!(error, RestoreError::Unusable(..)) {
                    pause = PAUSE_MAX;
                }
                follower.record_trouble(&error);
            }
            Err(error) => return Err(RestoreError::Stopped(Box::new(error))),
        }
        follower.report();
        if print::has_failed() {
            return Ok(());
        }
        let rested = follower.rest(pause);
        rested.map_err(|error| RestoreError::Stopped(Box::new(error.into())))?;
    }
}

/// Ends the process when it is asked to stop. A round can be interrupted at any point, so this does
/// not wait for it.
fn end_on_request(root: PathBuf, interruption: Interruption, format: Format) {
    thread::spawn(move || {
        while !interruption.has_come() && !target::is_wanted(&root) {
            thread::sleep(HANDOVER_PERIOD);
        }
        if interruption.has_come() {
            let line = "The standby stops, and keeps what it has copied.";
            tell_event(format, "stopped", line);
        } else {
            let line = "The standby stops, because another `biplane restore` finishes it.";
            tell_event(format, "handed_over", line);
        }
        process::exit(print::has_failed().into());
    });
}

fn tell_event(format: Format, event: &str, line: &str) {
    format.show(&json!({ "event": event }), [line]);
}

/// Whether the error may only mean that the backup is being started at the same time.
fn is_absence(error: &RestoreError) -> bool {
    matches!(error, RestoreError::Store(error)
        if error.is_transient() || matches!(error, StoreError::NoBackup(_)))
}

struct Follower<'a> {
    node: &'a Node,
    standby: Standby,
    gauges: Gauges,
    scrub: Scrub,
    /// Name and metadata of the generation that this process has copied last. `None` makes the next
    /// poll run a round.
    generation: Option<(String, String)>,
    told_at: Instant,
    trouble: Option<(String, Instant)>,
    /// The backup's keys when the node's keys were last checked, and the time of that check.
    checked_keys: Option<(UsedKeys, Instant)>,
}

impl Follower<'_> {
    /// Copies the latest generation, unless the folder has it.
    fn poll_backup(&mut self, archive: &Archive) -> Result<(), RestoreError> {
        let manifest = archive.head().map_err(SourceError::from)?;
        let generation = (manifest.generation().to_string(), manifest.metadata.clone());
        let current_at = archive.current_at(&manifest)?;
        self.check_keys(manifest.keys());
        let mut copied = None;
        if self.generation.as_ref() != Some(&generation) {
            let outcome = Source::with_backup(archive, None, |source| self.copy(&source))??;
            copied = Some(outcome.copied_bytes);
            self.generation = Some(generation);
        }
        self.gauges.confirm(current_at);
        if let Some(bytes) = copied {
            self.gauges.publish_or_complain(&self.standby.record);
            self.tell(Some(bytes));
        }
        Ok(())
    }

    /// Warns of encryption keys that the node lacks, whenever the backup's keys change, and again
    /// after each [`REMINDER`].
    fn check_keys(&mut self, used: UsedKeys) {
        let is_checked = |(known, at): &(UsedKeys, Instant)| {
            known.required().eq(used.required()) && at.elapsed() < REMINDER
        };
        if !self.checked_keys.as_ref().is_some_and(is_checked) {
            if let Some(warning) = keys::warning(self.node, &used) {
                words::complain(warning);
            }
            self.checked_keys = Some((used, Instant::now()));
        }
    }

    fn copy(&mut self, source: &Source<'_>) -> Result<Outcome, RestoreError> {
        let standby = &mut self.standby;
        history::check(&standby.target, &standby.record, source, Direction::Forward)?;
        if let Some((complete, latest)) = standby.record.whole.as_mut().zip(source.manifest()) {
            let was_final = complete.is_final();
            complete.record_latest(latest);
            // The round may take long, or never end.
            if was_final && !complete.is_final() {
                standby.commit()?;
                self.gauges.publish_or_complain(&standby.record);
                let line = "The freeze was undone, so the standby's generation is no longer final.";
                tell_event(self.node.format, "freeze_undone", line);
            }
        }
        let progress = |total| Progress::start_quietly("Copying", total, words::bytes);
        let round = |standby: &mut Standby| {
            standby.round(self.node, source, Run::Follower(&self.gauges), progress)
        };
        match round(standby) {
            // The messages may have shrunk less than expected, and the estimate is better now.
            Err(RestoreError::NoSpace(..)) if standby.compression.is_on() => round(standby),
            outcome => outcome,
        }
    }

    /// Uses the time until the next poll for removals and compression that were put off, and for
    /// the scrub.
    fn rest(&mut self, pause: Duration) -> Result<(), FileError> {
        self.standby.sweep_for(&Run::Follower(&self.gauges))?;
        let end = Instant::now() + pause;
        // The scrub gets the other half.
        self.standby.compress_backlog(Some(end - pause / 2));
        if self.scrub.run_until(&mut self.standby, end)? {
            self.generation = None;
            self.gauges.publish_or_complain(&self.standby.record);
        }
        thread::sleep(end.saturating_duration_since(Instant::now()));
        Ok(())
    }

    /// Whether a later poll may succeed without an operator.
    fn is_retryable(&self, error: &RestoreError) -> bool {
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

    fn record_trouble(&mut self, error: &RestoreError) {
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
        if self.gauges.is_due() {
            self.gauges.publish_or_complain(&self.standby.record);
        }
        if self.told_at.elapsed() >= REMINDER {
            self.tell(None);
        }
    }

    /// `copied_bytes` is `None` for a reminder, which follows no round.
    fn tell(&mut self, copied_bytes: Option<u64>) {
        self.told_at = Instant::now();
        let record = &self.standby.record;
        let Some(complete) = record.intact() else {
            let line = "The standby has no complete generation yet.";
            return tell_event(self.node.format, "waiting", line);
        };
        let current_at = self.gauges.current_at(complete);
        let age = clock::wall_micros().saturating_sub(current_at) / 1_000_000;
        let segments = record
            .complete_or_current_partitions()
            .values()
            .flat_map(|partition| &partition.pieces);
        let (messages, bytes) = segments.fold((0, 0), |sum, segment| {
            (sum.0 + segment.messages(), sum.1 + segment.size)
        });
        let status = json!({
            "event": "status",
            "generation": complete.manifest.generation().to_string(),
            "final": complete.is_final(),
            "current_at": current_at,
            "age_seconds": age,
            "messages": messages,
            "bytes": bytes,
            "copied_bytes": copied_bytes.unwrap_or(0),
        });
        let copied = copied_bytes.map_or(String::new(), |bytes| {
            format!(" Copied: {}.", words::bytes(bytes))
        });
        let line = format!(
            "The standby has generation {}, which is {age} s old: {}, {}.{copied}{}",
            complete.manifest.generation(),
            words::messages(messages),
            words::bytes(bytes),
            if complete.is_final() {
                " It is final. If the freeze is undone, start the feed again."
            } else {
                ""
            },
        );
        self.node.format.show(&status, [line]);
    }
}
