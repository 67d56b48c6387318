//! What a run says when it is complete.

use serde_json::{Value, json};

use super::run::Outcome;
use crate::tools::archive::Manifest;
use crate::tools::archive::retention::{DAYS, Keep};
use crate::tools::store::Location;
use crate::tools::terminal::Format;
use crate::tools::words;

pub(super) fn in_full(outcome: &Outcome, location: &Location, format: Format) {
    let manifest = &outcome.manifest;
    let mut lines = vec![format!(
        "The backup of cluster {:?} in {location} is complete: {}. Copied in this run: {}.",
        manifest.cluster,
        content(outcome),
        copied(outcome),
    )];
    match outcome.changes.as_deref() {
        None => {}
        Some([]) => lines.push("Nothing has changed since the last run.".to_owned()),
        Some(kinds) => {
            let kinds = Vec::from_iter(kinds.iter().map(|kind| kind.words())).join("; ");
            lines.push(format!("Changed since the last run: {kinds}."));
        }
    }
    lines.extend(compression(manifest));
    let name = manifest.generation();
    lines.push(match manifest.keep {
        Keep::Daily => {
            format!("It is generation {name}; the latest of each of the last {DAYS} days is kept.")
        }
        Keep::Newest(1) => format!("It is generation {name}; no other is kept."),
        Keep::Newest(keep) => format!("It is generation {name}; the newest {keep} are kept."),
    });
    if manifest.is_final() {
        lines.push(format!(
            "It is final: the cluster was frozen throughout. Finish each new node with \
             `biplane restore {location} --generation {name}`."
        ));
    }
    // Other names come last, because scripts take the first one for that of this run.
    lines.extend(before_removal(outcome));
    if !outcome.replaced.is_empty() {
        let names = replaced(outcome).join(", ");
        lines.push(format!("Deleted from the backup: {names}."));
    }
    format.show(&to_json(outcome, location), lines);
}

fn before_removal(outcome: &Outcome) -> Option<String> {
    let name = outcome.before_removal.as_ref()?;
    Some(format!(
        "Kept for {DAYS} days, as the last one before a deletion or purge: {name}."
    ))
}

fn compression(manifest: &Manifest) -> Option<String> {
    let stored = words::bytes(manifest.stored_bytes());
    if manifest.compresses {
        Some(format!(
            "The messages take {stored}. Runs compress new files until one has --no-compress."
        ))
    } else if manifest.has_compressed_chunks() {
        Some(format!(
            "The messages take {stored}. New files are plain, but older ones are still \
             compressed."
        ))
    } else {
        None
    }
}

/// Prints a short report, for the frequent runs of `--every`.
pub(super) fn in_brief(outcome: &Outcome, location: &Location, format: Format) {
    let line = format!(
        "Generation {}: {}; copied {}.",
        outcome.manifest.generation(),
        content(outcome),
        copied(outcome)
    );
    format.show(
        &to_json(outcome, location),
        [line].into_iter().chain(before_removal(outcome)),
    );
}

fn to_json(outcome: &Outcome, location: &Location) -> Value {
    let manifest = &outcome.manifest;
    json!({
        "location": location.to_string(),
        "cluster": manifest.cluster,
        "generation": manifest.generation().to_string(),
        "began_at": manifest.began_at,
        "final": manifest.is_final(),
        "partitions": outcome.state.topology().count(),
        "messages": manifest.messages(),
        "bytes": manifest.bytes(),
        "stored_bytes": manifest.stored_bytes(),
        "compress": manifest.compresses,
        "copied_bytes": outcome.message_bytes_copied,
        "changes": outcome.changes,
        "keep": match manifest.keep {
            Keep::Daily => outcome.kept,
            Keep::Newest(keep) => keep,
        },
        "keep_days": (manifest.keep == Keep::Daily).then_some(DAYS),
        "deleted_generations": replaced(outcome),
    })
}

fn replaced(outcome: &Outcome) -> Vec<String> {
    outcome.replaced.iter().map(ToString::to_string).collect()
}

fn content(outcome: &Outcome) -> String {
    let partitions = outcome.state.topology().count() as u64;
    format!(
        "{}, {}, {}",
        words::counted(partitions, "partition"),
        words::messages(outcome.manifest.messages()),
        words::bytes(outcome.manifest.bytes()),
    )
}

/// Scripts wait for "0 B", so a run that has found any change must not say that.
fn copied(outcome: &Outcome) -> String {
    match (outcome.message_bytes_copied, outcome.changes.as_deref()) {
        (0, Some([_, ..])) => {
            let bytes = outcome.snapshot_bytes + outcome.manifest.encode().len() as u64;
            format!("{} of metadata", words::bytes(bytes))
        }
        (bytes, _) => words::bytes(bytes),
    }
}
