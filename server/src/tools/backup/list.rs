//! `biplane backup --list`: the generations of a backup or a standby, one on each line.

use std::time::Duration;

use serde_json::{Value, json};

use super::BackupError;
use crate::tools::archive::{Archive, ArchiveError, Manifest};
use crate::tools::restore::standby_reader::{Finished, StandbyReader};
use crate::tools::store::{Access, Location};
use crate::tools::terminal::Format;
use crate::tools::words;

/// What later runs have found out about a generation.
#[derive(Clone, Copy)]
struct Later {
    is_still_frozen: bool,
    has_removal: bool,
}

/// Prints every readable generation, and then fails if any was unreadable.
pub(super) fn list(
    location: &Location,
    timeout: Duration,
    format: Format,
) -> Result<(), BackupError> {
    let mut rows = Vec::new();
    let listed = for_each(location, timeout, &mut |manifest, later| {
        if format.json {
            rows.push(to_json(manifest, later));
        } else {
            show(manifest, later);
        }
    });
    if listed.is_ok() || !rows.is_empty() {
        format.show(&json!({ "generations": rows }), None::<&str>);
    }
    listed
}

/// Calls `visit` with each readable generation.
fn for_each(
    location: &Location,
    timeout: Duration,
    visit: &mut dyn FnMut(&Manifest, Later),
) -> Result<(), BackupError> {
    if let Some(standby) = StandbyReader::open(location, None, Finished::AsGeneration)? {
        let later = Later {
            is_still_frozen: standby.is_final(),
            has_removal: false,
        };
        visit(standby.manifest(), later);
        return Ok(());
    }
    let archive = Archive::open(location, Access::List, timeout)?;
    let mut failure = None;
    // The newest generation that can be read.
    let mut newest = None;
    for generation in archive.generations() {
        match archive.manifest(generation) {
            Ok(manifest) => {
                let newest = newest.get_or_insert_with(|| manifest.clone());
                let later = Later {
                    is_still_frozen: manifest.freeze == newest.freeze,
                    has_removal: newest.is_before_removal(&manifest.generation()),
                };
                visit(&manifest, later);
            }
            Err(ArchiveError::Removed(..)) => {}
            Err(error) if error.is_damage() => {
                if let Some(earlier) = failure.replace(error) {
                    words::complain(earlier);
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    failure.map_or(Ok(()), |error| Err(error.into()))
}

fn to_json(manifest: &Manifest, later: Later) -> Value {
    json!({
        "cluster": manifest.cluster,
        "generation": manifest.generation().to_string(),
        "began_at": manifest.began_at,
        "final": manifest.is_final() && later.is_still_frozen,
        "freeze_undone": manifest.is_final() && !later.is_still_frozen,
        "before_removal": later.has_removal,
        "messages": manifest.messages(),
        "bytes": manifest.bytes(),
        "stored_bytes": manifest.stored_bytes(),
        "compress": manifest.compresses,
    })
}

fn show(manifest: &Manifest, later: Later) {
    let mark = match (manifest.is_final(), later.is_still_frozen) {
        (false, _) => "",
        (true, true) => ", final",
        (true, false) => ", its freeze was undone",
    };
    let stored = if manifest.has_compressed_chunks() {
        format!(" compressed to {}", words::bytes(manifest.stored_bytes()))
    } else {
        String::new()
    };
    let removal = if later.has_removal {
        ", before a deletion or purge"
    } else {
        ""
    };
    words::say(format_args!(
        "{}  {}  cluster {:?}, {}, {}{stored}{removal}{mark}",
        manifest.generation(),
        words::time(manifest.began_at),
        manifest.cluster,
        words::messages(manifest.messages()),
        words::bytes(manifest.bytes()),
    ));
}
