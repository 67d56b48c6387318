//! `biplane backup --list`: the generations of a backup or a standby, one on each line.

use std::time::Duration;

use super::BackupError;
use crate::tools::archive::{Archive, ArchiveError, Manifest};
use crate::tools::restore::held::{Finished, StandbyReader};
use crate::tools::store::{Access, Location};
use crate::tools::words;

/// Shows all that can be read, and then fails if one cannot.
pub(super) fn list(location: &Location, timeout: Duration) -> Result<(), BackupError> {
    if let Some(standby) = StandbyReader::open(location, None, Finished::AsGeneration)? {
        show(standby.manifest(), standby.is_final());
        return Ok(());
    }
    let archive = Archive::open(location, Access::List, timeout)?;
    let mut failure = None;
    // The freeze of the newest generation that can be read.
    let mut last_freeze = None;
    for generation in archive.generations() {
        match archive.manifest(generation) {
            Ok(manifest) => {
                let last = last_freeze.get_or_insert_with(|| manifest.freeze.clone());
                show(&manifest, manifest.freeze == *last);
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

fn show(manifest: &Manifest, is_still_frozen: bool) {
    let mark = match (manifest.is_final(), is_still_frozen) {
        (false, _) => "",
        (true, true) => ", final",
        (true, false) => ", its freeze was undone",
    };
    words::say(format_args!(
        "{}  {}  cluster {:?}, {}, {}{mark}",
        manifest.generation(),
        words::time(manifest.began_at),
        manifest.cluster,
        words::messages(manifest.messages()),
        words::bytes(manifest.bytes()),
    ));
}
