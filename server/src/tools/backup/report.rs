//! What a run says when it is complete.

use super::run::Outcome;
use crate::tools::store::Location;
use crate::tools::words;

pub(super) fn in_full(outcome: &Outcome, location: &Location) {
    let manifest = &outcome.manifest;
    words::say(format_args!(
        "The backup of cluster {:?} in {location} is complete: {}. Copied in this run: {}.",
        manifest.cluster,
        content(outcome),
        copied(outcome),
    ));
    match outcome.changes.as_deref() {
        None => {}
        Some([]) => words::say("Nothing has changed since the last run."),
        Some(kinds) => words::say(format_args!(
            "Changed since the last run: {}.",
            kinds.join("; ")
        )),
    }
    let name = manifest.generation();
    words::say(match manifest.keep {
        0 | 1 => format!("It is generation {name}; no other is kept."),
        keep => format!("It is generation {name}; the newest {keep} are kept."),
    });
    if manifest.is_final() {
        words::say(format_args!(
            "It is final: the cluster was frozen throughout. Finish each new node with \
             `biplane restore {location} --generation {name}`."
        ));
    }
}

/// For the many runs of `--every`.
pub(super) fn in_brief(outcome: &Outcome) {
    words::say(format_args!(
        "Generation {}: {}; copied {}.",
        outcome.manifest.generation(),
        content(outcome),
        copied(outcome)
    ));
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
