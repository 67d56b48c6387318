//! Finishes a standby from its own folder. This must work when the backup is lost.
//!
//! The backup is only asked whether it has a later generation. That happens on another thread,
//! because even a file access hangs if the path leads to a file server of the lost site.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::complete_generation::CompleteGeneration;
use super::jumps::Earlier;
use super::retry_limit::RetryLimit;
use super::round::Standby;
use super::space::Budget;
use super::standby_reader::StandbyReader;
use super::target::{State, Target};
use super::{Node, RestoreArgs, RestoreError, check_loss, copy_and_finish, from_source};
use crate::tools::archive::{Archive, Manifest};
use crate::tools::store::{Access, Location};
use crate::tools::words;

/// How long the backup has to name its latest generation.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// What a finish does if the folder's own copy is known to be damaged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnDamage {
    LeaveToSource,
    Read,
}

/// Finishes a standby that holds `whole`. It reads the source only for what the folder lacks.
pub(super) fn finish(
    node: &Node,
    location: &Location,
    mut complete: CompleteGeneration,
    args: &RestoreArgs,
) -> Result<(), RestoreError> {
    let stored_generation = complete.manifest.generation();
    let Some(wanted) = &args.choice.generation else {
        if State::of(node)? == State::Unused {
            return Err(RestoreError::NotEmpty(node.data.clone()));
        }
        let latest = ask(location).map(|latest| latest.generation());
        let latest = latest.map_or(String::new(), |name| format!("; the latest is {name}"));
        let names = format!("; it holds {stored_generation}{latest}");
        return Err(RestoreError::NeedsGeneration(node.data.clone(), names));
    };
    if *wanted != stored_generation {
        return from_source(node, location, args).map_err(|error| match error {
            RestoreError::Source(_) => RestoreError::NotHeld(Box::new(error), stored_generation),
            other => other,
        });
    }
    let latest = ask(location);
    if let Some(latest) = &latest {
        if latest.generation() == stored_generation && !complete.is(latest) {
            return from_source(node, location, args);
        }
        complete.record_latest(latest);
    }
    check_loss(&complete.manifest, complete.later(), args)?;
    let backup = latest.as_ref().map(|_| (location, &complete.manifest));
    let earlier = Earlier::find(node, backup, args)?;
    let known = (latest.as_ref(), &earlier);
    if from_folder(node, args, known, OwnDamage::LeaveToSource)? {
        return Ok(());
    }
    match from_source(node, location, args) {
        Err(error @ (RestoreError::Source(_) | RestoreError::InsideSource(_))) => {
            words::complain(format_args!("the standby cannot be repaired: {error}"));
            let is_finished = from_folder(node, args, known, OwnDamage::Read)?;
            is_finished.then_some(()).ok_or(error)
        }
        other => other,
    }
}

/// Tries to finish without the source, and returns whether it did. The follower may have copied a
/// later generation before it stopped.
fn from_folder(
    node: &Node,
    args: &RestoreArgs,
    (latest, earlier): (Option<&Manifest>, &Earlier),
    own_damage: OwnDamage,
) -> Result<bool, RestoreError> {
    let target = Target::lock(node, None, Some(args.choice.timeout))?;
    // The budget is unlimited, because a round that freed space first would delete its own source.
    let mut standby = Standby::open(node, target, Budget::unlimited(node))?;
    let record = &mut standby.record;
    let is_usable = own_damage == OwnDamage::Read || record.intact().is_some();
    if !is_usable || record.generation() != args.choice.generation {
        return Ok(false);
    }
    if let Some((complete, latest)) = record.whole.as_mut().zip(latest) {
        complete.record_latest(latest);
    }
    let reader = StandbyReader::of(&node.data, record.clone(), None)?;
    copy_and_finish(
        standby,
        node,
        (&reader.source()?, earlier),
        args,
        &mut RetryLimit::default(),
    )?;
    Ok(true)
}

/// Asks the backup for its latest generation; `None` unless `location` is a backup that answers in
/// time.
fn ask(location: &Location) -> Option<Manifest> {
    let location = location.clone();
    let read = move || {
        let archive = Archive::open(&location, Access::List, ANSWER_TIMEOUT).ok()?;
        archive.head().ok()
    };
    let (sender, answers) = mpsc::channel();
    thread::spawn(move || drop(sender.send(read())));
    answers.recv_timeout(ANSWER_TIMEOUT).ok()?
}
